//! TCP connections in the form that libp2p's libraries take, and the bytes that they have carried.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::io::BufReader;
use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::net::{TcpSocket, TcpStream};

const READ_BUFFER_BYTES: usize = 64 * 1024;

pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// Bytes in both directions.
pub type Pipe = Box<dyn Duplex>;

/// Returns a pipe whose reads go through `read`.
pub fn reading_with<F>(pipe: Pipe, read: F) -> Pipe
where
    F: FnMut(Pin<&mut Pipe>, &mut Context<'_>, &mut [u8]) -> Poll<io::Result<usize>> + Unpin + Send + 'static,
{
    Box::new(ReadingWith { pipe, read })
}

struct ReadingWith<F> {
    pipe: Pipe,
    read: F,
}

impl<F> AsyncRead for ReadingWith<F>
where
    F: FnMut(Pin<&mut Pipe>, &mut Context<'_>, &mut [u8]) -> Poll<io::Result<usize>> + Unpin,
{
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        let ReadingWith { pipe, read } = self.get_mut();
        read(Pin::new(pipe), context, bytes)
    }
}

impl<F: Unpin> AsyncWrite for ReadingWith<F> {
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

/// Counts the bytes of all connections in one direction.
#[derive(Debug, Default)]
pub struct Meter {
    total: AtomicU64,
    sample: Mutex<Sample>,
}

#[derive(Debug, Default)]
struct Sample {
    total: u64,
    /// The rate since the previous sample.
    per_second: f64,
}

impl Meter {
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub fn per_second(&self) -> f64 {
        self.sample.lock().per_second
    }

    pub(super) fn sample(&self, after: Duration) {
        let mut sample = self.sample.lock();
        let total = self.total();
        sample.per_second = (total - sample.total) as f64 / after.as_secs_f64();
        sample.total = total;
    }
}

#[derive(Debug, Default)]
pub struct Traffic {
    pub received: Meter,
    pub sent: Meter,
}

/// Returns a socket for a dial from a port, or from any port if that is 0. A hole punch can later dial from the same port.
/// Unlike `SO_REUSEPORT`, this shares no port on which a program listens.
pub fn bind_to_dial(target: SocketAddr, port: u16) -> io::Result<TcpSocket> {
    let (socket, any) = match target {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(any, port))?;
    Ok(socket)
}

/// A TCP connection that counts its bytes. The libraries of libp2p and those for WebSocket use different traits.
pub struct Socket {
    tcp: TcpStream,
    traffic: Arc<Traffic>,
}

impl Socket {
    pub fn new(tcp: TcpStream, traffic: Arc<Traffic>) -> io::Result<Socket> {
        tcp.set_nodelay(true)?;
        Ok(Socket { tcp, traffic })
    }

    pub fn into_pipe(self) -> Pipe {
        Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, self))
    }
}

impl tokio::io::AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.tcp).poll_read(context, buffer))?;
        self.traffic.received.total.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl tokio::io::AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.tcp).poll_write(context, bytes))?;
        self.traffic.sent.total.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(bytes);
        ready!(tokio::io::AsyncRead::poll_read(self, context, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        tokio::io::AsyncWrite::poll_write(self, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        tokio::io::AsyncWrite::poll_flush(self, context)
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        tokio::io::AsyncWrite::poll_shutdown(self, context)
    }
}
