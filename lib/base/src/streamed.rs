//! Response bodies that are produced while they are sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{BoxStream, Fuse};
use futures::{Stream, StreamExt as _};
use http_body::{Frame, SizeHint};

/// A stream of data as a response body.
struct Streamed<E> {
    /// The stream is fused, because the server may poll it again after its end.
    data: Fuse<BoxStream<'static, Result<Bytes, E>>>,
    /// Number of bytes that follow. `None` if unknown.
    left: Option<u64>,
}

/// Creates a response body. If its length is known, clients see the header `Content-Length`. After an error, the
/// connection is closed, so that clients notice that the response is incomplete.
pub fn streamed<E>(data: BoxStream<'static, Result<Bytes, E>>, length: Option<u64>) -> Body
where
    E: std::error::Error + Send + Sync + 'static,
{
    Body::new(Streamed { data: data.fuse(), left: length })
}

impl<E> http_body::Body for Streamed<E> {
    type Data = Bytes;
    type Error = E;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>> {
        let next = ready!(Pin::new(&mut self.data).poll_next(context));
        if let Some(Ok(data)) = &next {
            self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        }
        Poll::Ready(next.map(|result| result.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
