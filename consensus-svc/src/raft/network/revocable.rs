//! A stream that its owner can take back from a reader in another task.

use std::sync::Arc;
use std::task::{Poll, Waker};

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;

struct Shared<T> {
    /// `None` after the revocation.
    source: Option<BoxStream<'static, T>>,
    reader: Option<Waker>,
}

/// When this is dropped, so is the source, at once. The reader then sees the end of the stream.
pub struct Revoker<T>(Arc<Mutex<Shared<T>>>);

impl<T> Drop for Revoker<T> {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        shared.source = None;
        if let Some(reader) = shared.reader.take() {
            reader.wake();
        }
    }
}

pub fn revocable<T: 'static>(
    source: impl Stream<Item = T> + Send + 'static,
) -> (impl Stream<Item = T> + Send + 'static, Revoker<T>) {
    let shared = Arc::new(Mutex::new(Shared { source: Some(source.boxed()), reader: None }));
    let revoker = Revoker(shared.clone());
    let lent = stream::poll_fn(move |context| {
        let mut shared = shared.lock();
        let Some(source) = &mut shared.source else { return Poll::Ready(None) };
        let polled = source.poll_next_unpin(context);
        if polled.is_pending() {
            shared.reader = Some(context.waker().clone());
        }
        polled
    });
    (lent, revoker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_waiting_reader_sees_the_end() {
        let (lent, revoker) = revocable(stream::iter([1]).chain(stream::pending()));
        let reader = tokio::spawn(lent.collect::<Vec<u8>>());
        tokio::task::yield_now().await;
        drop(revoker);
        assert_eq!(reader.await.unwrap(), [1]);
    }
}
