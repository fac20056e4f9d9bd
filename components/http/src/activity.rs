//! Notices clients that no longer use their connection: they send no requests, or do not read their responses. With
//! HTTP/2, the socket does not show this, because client and server regularly exchange pings.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::connections::RunningRequest;

/// The requests and responses on a connection.
#[derive(Debug)]
pub struct Activity(Mutex<State>);

#[derive(Clone, Copy, Debug)]
struct State {
    /// Number of requests whose responses have not been sent completely.
    requests: usize,
    /// Number of pieces of response data that have not been sent completely.
    unsent: usize,
    /// Time of the last event: a response ended, the client sent or accepted data, or data began to wait for the client.
    last_progress: Instant,
}

/// Why a connection counts as unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unused {
    /// The client sends no requests.
    Idle,
    /// The client does not read its responses.
    Stalled,
}

impl Default for Activity {
    fn default() -> Activity {
        Activity(Mutex::new(State { requests: 0, unsent: 0, last_progress: Instant::now() }))
    }
}

impl Activity {
    /// Registers a request. It ends when the returned value and all data of the response have been dropped.
    pub fn begin(self: &Arc<Activity>, running: Option<RunningRequest>) -> Arc<Exchange> {
        self.0.lock().requests += 1;
        Arc::new(Exchange { activity: self.clone(), _running: running })
    }

    /// A client that is still sending a request need not read its response yet.
    pub fn note_upload(&self) {
        self.0.lock().last_progress = Instant::now();
    }

    /// Waits until the client has sent no request for `idle_timeout` (zero means no limit), or has not read its
    /// responses for `stall_timeout`.
    pub async fn unused(&self, idle_timeout: Duration, stall_timeout: Duration) -> Unused {
        // Check the state at least this often, because it determines which timeout applies.
        let interval = if idle_timeout.is_zero() { stall_timeout } else { stall_timeout.min(idle_timeout) };
        loop {
            let state = *self.0.lock();
            let running_timeout = if state.unsent > 0 {
                Some((stall_timeout, Unused::Stalled))
            } else if state.requests == 0 && !idle_timeout.is_zero() {
                Some((idle_timeout, Unused::Idle))
            } else {
                None
            };
            let elapsed = state.last_progress.elapsed();
            match running_timeout {
                Some((timeout, unused)) if elapsed >= timeout => {
                    self.0.lock().last_progress = Instant::now();
                    return unused;
                }
                Some((timeout, _)) => sleep(interval.min(timeout - elapsed)).await,
                None => sleep(interval).await,
            }
        }
    }
}

/// A request and its response.
#[derive(Debug)]
pub struct Exchange {
    activity: Arc<Activity>,
    /// `None` if the request was refused.
    _running: Option<RunningRequest>,
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.activity.0.lock();
        state.requests -= 1;
        state.last_progress = Instant::now();
    }
}

/// A response body that keeps its request registered until the data has been sent.
pub struct ResponseBody {
    body: Body,
    exchange: Arc<Exchange>,
}

impl ResponseBody {
    pub fn new(body: Body, exchange: Arc<Exchange>) -> ResponseBody {
        ResponseBody { body, exchange }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Unsent;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Unsent>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let count = |frame: Frame<Bytes>| frame.map_data(|data| Unsent::new(data, &self.exchange));
        Poll::Ready(frame.map(|frame| frame.map(count)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Response data. hyper calls [`advance`](Buf::advance) when it has sent a part of the data.
pub struct Unsent {
    data: Bytes,
    /// `None` if all data has been sent.
    waiting: Option<Waiting>,
}

/// Counts a piece of data as unsent until this value is dropped.
struct Waiting(Arc<Exchange>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.activity.0.lock().unsent -= 1;
    }
}

impl Unsent {
    fn new(data: Bytes, exchange: &Arc<Exchange>) -> Unsent {
        if data.is_empty() {
            return Unsent { data, waiting: None };
        }
        let mut state = exchange.activity.0.lock();
        if state.unsent == 0 {
            state.last_progress = Instant::now();
        }
        state.unsent += 1;
        Unsent { data, waiting: Some(Waiting(exchange.clone())) }
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.data.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.data
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
        if count > 0
            && let Some(Waiting(exchange)) = &self.waiting
        {
            exchange.activity.0.lock().last_progress = Instant::now();
        }
        if self.data.is_empty() {
            self.waiting = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
    const STALL_TIMEOUT: Duration = Duration::from_secs(120);

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_in_use_while_the_client_waits_for_a_response_or_reads_it_slowly() {
        let activity = Arc::<Activity>::default();
        let wait = || activity.unused(IDLE_TIMEOUT, STALL_TIMEOUT);
        assert_eq!(wait().await, Unused::Idle);

        let exchange = activity.begin(None);
        timeout(Duration::from_secs(86_400), wait()).await.expect_err("the client waits for the response");

        let mut data = Unsent::new(Bytes::from_static(&[0; 100]), &exchange);
        let slow_reader = async {
            while data.has_remaining() {
                sleep(STALL_TIMEOUT / 2).await;
                data.advance(1);
            }
        };
        tokio::select! {
            () = slow_reader => {}
            unused = wait() => panic!("{unused:?}"),
        }

        let unread = Unsent::new(Bytes::from_static(b"x"), &exchange);
        drop(exchange);
        assert_eq!(wait().await, Unused::Stalled);
        drop(unread);
        assert_eq!(wait().await, Unused::Idle);
    }
}
