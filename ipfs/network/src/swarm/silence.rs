//! Measures for how long the other end of a pipe has sent nothing.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::socket::Pipe;

#[derive(Clone)]
pub struct Silence(Arc<Mutex<Instant>>);

impl Silence {
    pub fn of(pipe: Pipe) -> (Silence, Pipe) {
        let silence = Silence(Arc::new(Mutex::new(Instant::now())));
        (silence.clone(), Box::new(Watched { pipe, silence }))
    }

    pub fn duration(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

struct Watched {
    pipe: Pipe,
    silence: Silence,
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.pipe).poll_read(context, bytes))?;
        *self.silence.0.lock() = Instant::now();
        Poll::Ready(Ok(count))
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_close(context)
    }
}
