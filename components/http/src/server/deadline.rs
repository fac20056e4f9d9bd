//! Applies the timeouts for a whole request and a whole response to their bodies.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

/// A body that fails at a deadline. The failure closes the connection.
struct BodyWithDeadline<B> {
    body: B,
    deadline: Pin<Box<Sleep>>,
}

pub fn body_with_deadline<B>(body: B, deadline: Instant) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    Body::new(BodyWithDeadline { body, deadline: Box::pin(sleep_until(deadline)) })
}

impl<B> http_body::Body for BodyWithDeadline<B>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        let is_over = self.deadline.as_mut().poll(context).is_ready();
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Ready(None) => Poll::Ready(None),
            // Fail even if more data is ready. Otherwise, the deadline would have no effect on clients that read
            // slowly.
            _ if is_over => Poll::Ready(Some(Err(std::io::ErrorKind::TimedOut.into()))),
            frame => frame.map_err(std::io::Error::other),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
