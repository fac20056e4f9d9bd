//! Turns a background task into a stream. The task makes progress even while nobody polls the stream. Dropping the
//! stream aborts the task, so long operations such as pins can be cancelled.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{BoxStream, Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{NodeError, Result};

/// Maximum number of unread items. When the buffer is full, the task waits.
const BUFFERED_ITEMS: usize = 64;

struct TaskStream<T> {
    items: mpsc::Receiver<Result<T>>,
    task: Option<JoinHandle<()>>,
}

/// Runs `work` in a task and returns the items that the task sends. If the task fails, the last item is its error.
pub fn task_stream<T, F, Work>(work: F) -> BoxStream<'static, Result<T>>
where
    T: Send + 'static,
    F: FnOnce(mpsc::Sender<Result<T>>) -> Work,
    Work: Future<Output = Result<()>> + Send + 'static,
{
    let (sender, items) = mpsc::channel(BUFFERED_ITEMS);
    let last = sender.clone();
    let work = work(sender);
    let task = tokio::spawn(async move {
        if let Err(error) = work.await {
            // Sending fails only if the stream was dropped. Then nobody needs the error.
            let _ = last.send(Err(error)).await;
        }
    });
    TaskStream { items, task: Some(task) }.boxed()
}

impl<T> Stream for TaskStream<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        if let Some(item) = std::task::ready!(self.items.poll_recv(context)) {
            return Poll::Ready(Some(item));
        }
        let Some(task) = self.task.as_mut() else { return Poll::Ready(None) };
        let ended = std::task::ready!(Pin::new(task).poll(context));
        self.task = None;
        Poll::Ready(ended.err().map(|error| Err(NodeError::Other(format!("ipfs node: a task failed: {error}")))))
    }
}

impl<T> Drop for TaskStream<T> {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn an_error_is_the_last_item() {
        let mut stream = task_stream(|sender| async move {
            sender.send(Ok(1)).await.ok();
            Err(NodeError::Other("no more".into()))
        });
        assert_eq!(stream.next().await, Some(Ok(1)));
        assert_eq!(stream.next().await, Some(Err(NodeError::Other("no more".into()))));
        assert_eq!(stream.next().await, None);
    }

    #[tokio::test]
    async fn dropping_the_stream_aborts_the_task() {
        let held = Arc::new(());
        let weak = Arc::downgrade(&held);
        let stream = task_stream::<(), _, _>(|_sender| async move {
            let _held = held;
            std::future::pending().await
        });
        tokio::task::yield_now().await;
        drop(stream);
        while weak.upgrade().is_some() {
            tokio::task::yield_now().await;
        }
    }
}
