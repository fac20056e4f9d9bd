//! Aborts requests whose client has stopped sending, or sends so slowly that it only occupies the connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use super::activity::Activity;

/// Minimum number of bytes that a client must send within the stall timeout. Even a slow upload sends more.
const MIN_PROGRESS_BYTES: usize = 1024;

/// A request body that fails if the client makes no progress. Only the time spent waiting for the client counts, not
/// the time in which the server does not read.
pub struct RequestBody<B> {
    body: B,
    stall_timeout: Duration,
    activity: Arc<Activity>,
    /// Number of bytes received since the client last made progress. Each [`MIN_PROGRESS_BYTES`] bytes count as
    /// progress.
    received: usize,
    /// Time spent waiting for data since the client last made progress, excluding the current wait.
    waited: Duration,
    waiting_since: Option<Instant>,
    /// Wakes the task to check the timeout. It may do so too early, because it is not reset when data arrives.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<B> RequestBody<B> {
    pub fn new(body: B, stall_timeout: Duration, activity: Arc<Activity>) -> RequestBody<B> {
        RequestBody {
            body,
            stall_timeout,
            activity,
            received: 0,
            waited: Duration::ZERO,
            waiting_since: None,
            timer: None,
        }
    }

    fn end_wait(&mut self, received: usize) {
        if let Some(since) = self.waiting_since.take() {
            self.waited += since.elapsed();
        }
        self.received += received;
        if self.received >= MIN_PROGRESS_BYTES {
            self.received = 0;
            self.waited = Duration::ZERO;
            self.activity.note_upload();
        }
    }

    /// Completes when the client has made no progress for too long.
    fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let deadline = since + self.stall_timeout.saturating_sub(self.waited);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        loop {
            ready!(timer.as_mut().poll(context));
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
            timer.as_mut().reset(deadline);
        }
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            self.end_wait(data.map_or(0, Bytes::len));
            return Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)));
        }
        ready!(self.poll_stalled(context));
        let message = format!("the client sent almost nothing for {:?}", self.stall_timeout);
        Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, message))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream::{self, BoxStream};
    use futures::{Stream, StreamExt as _};
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A client that sends `bytes` in every interval.
    fn steady(bytes: usize, interval: Duration) -> impl Stream<Item = Bytes> + Send {
        stream::repeat(()).then(move |()| async move {
            sleep(interval).await;
            Bytes::from(vec![b'x'; bytes])
        })
    }

    type Frames = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

    fn body(data: impl Stream<Item = Bytes> + Send + 'static) -> RequestBody<Frames> {
        RequestBody::new(StreamBody::new(data.map(|data| Ok(Frame::data(data))).boxed()), TIMEOUT, Arc::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_but_steady_upload_completes() {
        for (bytes, interval) in [(20, 1), (1024, 59)] {
            let data = steady(bytes, Duration::from_secs(interval)).take(5000);
            let received = body(data).collect().await.unwrap().to_bytes();
            assert_eq!(received.len(), 5000 * bytes);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_sends_nothing_or_almost_nothing_is_cut_off() {
        let first = stream::once(async { Bytes::from(vec![b'x'; 100_000]) });
        for data in [stream::pending().boxed(), first.chain(stream::pending()).boxed(), steady(1, TIMEOUT / 9).boxed()]
        {
            let error = body(data).collect().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_which_the_server_does_not_read_does_not_count() {
        let mut upload = body(steady(20, Duration::from_secs(1)).take(1000));
        while let Some(frame) = upload.frame().await {
            frame.unwrap();
            sleep(2 * TIMEOUT).await;
        }
    }
}
