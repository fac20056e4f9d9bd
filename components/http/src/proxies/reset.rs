//! In HTTP/1.0, which nginx uses by default, a response without a length ends with its connection. Only a reset of that
//! connection tells the proxy that the response has broken off.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A connection that, once `needs_reset` is set, ends with a reset unless it is shut down. That holds even if this process
/// is killed.
pub struct Socket {
    pub tcp: TcpStream,
    needs_reset: Arc<AtomicBool>,
    is_armed: bool,
}

impl Socket {
    pub fn new(tcp: TcpStream, needs_reset: Arc<AtomicBool>) -> Socket {
        Socket { tcp, needs_reset, is_armed: false }
    }

    fn for_writing(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if !self.is_armed && self.needs_reset.load(Ordering::Relaxed) {
            SockRef::from(&self.tcp).set_linger(Some(Duration::ZERO))?;
            self.is_armed = true;
        }
        Ok(Pin::new(&mut self.tcp))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.for_writing()?.poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.for_writing()?.poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_armed {
            SockRef::from(&self.tcp).set_linger(None)?;
        }
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
