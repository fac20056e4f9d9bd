//! TCP connections in the form that libp2p's libraries take, and the bytes that they have carried.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::io::BufReader;
use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;

/// Silence after which the kernel checks that the other side still exists. This also keeps the way through a NAT open.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

const READ_BUFFER_BYTES: usize = 64 * 1024;

pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// Bytes in both directions.
pub type Pipe = Box<dyn Duplex>;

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

struct Socket {
    tcp: TcpStream,
    traffic: Arc<Traffic>,
}

pub fn pipe(tcp: TcpStream, traffic: Arc<Traffic>) -> io::Result<Pipe> {
    tcp.set_nodelay(true)?;
    SockRef::from(&tcp).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE))?;
    Ok(Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, Socket { tcp, traffic })))
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(bytes);
        ready!(Pin::new(&mut self.tcp).poll_read(context, &mut buffer))?;
        self.traffic.received.total.fetch_add(buffer.filled().len() as u64, Ordering::Relaxed);
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.tcp).poll_write(context, bytes))?;
        self.traffic.sent.total.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
