//! Settings that let a connection between services work on a slow line with outages. They hold for the whole process.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::net::TcpStream;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the data that waits in the kernel without having been sent. A small request passes the rest.
const UNSENT_BYTES: u32 = 128 * 1024;

static TIMEOUT: OnceLock<Duration> = OnceLock::new();

/// Only the first call has an effect.
pub(crate) fn set_timeout(timeout: Duration) {
    let _ = TIMEOUT.set(timeout);
}

/// The length of an outage that a connection survives: the setting `consensus.raft.network_timeout`.
pub fn timeout() -> Duration {
    TIMEOUT.get().copied().unwrap_or(DEFAULT_TIMEOUT)
}

/// Idle time after which an HTTP/2 ping is sent.
pub fn ping_interval() -> Duration {
    timeout() / 2
}

/// Timeout for the reply to a ping. TCP doubles its pauses, so it may notice the end of an outage only after twice its
/// length, and must then send the lost data before the ping.
pub fn ping_deadline() -> Duration {
    timeout().saturating_mul(3)
}

/// Ends a connection whose data has not arrived within [`timeout`], so that a new one is made. After a longer outage, the
/// old one would stay silent until TCP's next retransmission. This suits calls that have failed by then anyway.
pub(crate) fn end_after_timeout(tcp: &TcpStream) {
    // Some sandboxes lack this option.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(timeout()));
}

pub(crate) fn tune(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    // Some sandboxes lack this option, and everything works without it.
    let _ = socket2::SockRef::from(tcp).set_tcp_notsent_lowat(UNSENT_BYTES);
    Ok(())
}
