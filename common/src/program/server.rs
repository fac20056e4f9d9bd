//! The gRPC server of every internal service. It accepts only mTLS connections of this cluster, and checks each request
//! with [`AudienceLayer`].

mod handshakes;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use handshakes::Handshakes;
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use crate::address::host_port;
use crate::program::systemd;
use crate::rpc::audience::{AudienceLayer, ConnectedPeer, Members};
use crate::rpc::channel::CONNECTION_WINDOW_BYTES;
use crate::rpc::line;
use crate::security::tls::{Tls, issuer_of, peer_of_certificate};
use crate::shutdown::Shutdown;
use crate::telemetry::trace::TraceLayer;
use crate::{Error, Result};

/// Maximum time for running requests to finish after a shutdown. After this time, their connections are closed.
pub const DRAIN_DEADLINE: Duration = Duration::from_secs(5);
/// HTTP/2 flow-control window of a stream that the server receives, such as an upload or a snapshot. It exceeds what TCP
/// keeps in flight with the default settings of Linux.
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Maximum duration of a TLS handshake.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of open connections. Above this limit, a new client is disconnected after its handshake, unless
/// another connection closes within [`HANDSHAKE_DEADLINE`].
pub const MAX_CONNECTIONS: usize = 1024;
/// Maximum number of concurrent requests per connection.
pub const MAX_CONCURRENT_STREAMS: u32 = 1024;
/// Maximum number of requests that a client may cancel on one connection before the server has started them. Above this
/// limit, the HTTP/2 library closes the connection. The limit must be high: after a pause of the network or of this
/// process, many requests that have already timed out arrive at once.
const MAX_CANCELLED_STREAMS: usize = 1024;
/// Maximum number of connections that wait for the HTTP/2 server after their TLS handshake.
const ACCEPTED_QUEUE: usize = 64;
/// Pause after a failed `accept`, which usually means that no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// Minimum interval between log messages about failed handshakes, so that strangers cannot flood the log.
const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Binds a TCP port. `key` is the configuration key of the address, for error messages.
pub async fn bind(key: &str, address: &Multiaddr) -> Result<TcpListener> {
    let host_port = host_port(address).map_err(|error| error.context(key))?;
    TcpListener::bind(&host_port).await.map_err(|error| bind_error(key, &host_port, &error))
}

fn bind_error(key: &str, host_port: &str, error: &io::Error) -> Error {
    let (host, port) = host_port.rsplit_once(':').unwrap_or((host_port, ""));
    match error.kind() {
        io::ErrorKind::AddrInUse => Error::unavailable(format!(
            "{key}: port {port} on {host} is in use by another program; stop it or choose another port"
        )),
        io::ErrorKind::AddrNotAvailable => {
            Error::invalid(format!("{key}: {host} is not an address of this machine; choose another address"))
        }
        io::ErrorKind::PermissionDenied => Error::invalid(format!(
            "{key}: this user may not listen on port {port} of {host}; choose a port above 1023"
        )),
        _ => Error::internal(format!("{key}: listen on {host_port}: {error}")),
    }
}

/// Serves `routes` until `shutdown`, then waits up to [`DRAIN_DEADLINE`] for running requests. Endless response streams
/// must end on `shutdown`. Otherwise, the server always waits for the whole deadline.
pub async fn serve(
    listener: TcpListener,
    tls: Arc<Tls>,
    members: Arc<dyn Members>,
    routes: tonic::service::Routes,
    shutdown: Shutdown,
) -> Result<()> {
    let closing = CancellationToken::new();
    let _close_on_return = closing.clone().drop_guard();
    let (accepted, incoming) = mpsc::channel(ACCEPTED_QUEUE);
    tokio::spawn(accept(listener, tls.clone(), accepted, closing.clone(), shutdown.clone()));
    systemd::ready("running");

    let serving = tonic::transport::Server::builder()
        .layer(TraceLayer)
        .layer(AudienceLayer::new(tls, members))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(crate::rpc::channel::MAX_FRAME_BYTES)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_CANCELLED_STREAMS))
        .http2_keepalive_interval(Some(line::ping_interval()))
        .http2_keepalive_timeout(Some(line::ping_deadline()))
        .serve_with_incoming_shutdown(
            routes,
            ReceiverStream::new(incoming).map(Ok::<_, io::Error>),
            shutdown.triggered(),
        );
    let overdue = async {
        shutdown.triggered().await;
        tokio::time::sleep(DRAIN_DEADLINE).await;
    };
    tokio::select! {
        served = serving => served.map_err(|error| Error::internal(format!("serve: {error}"))),
        () = overdue => {
            tracing::info!(deadline = ?DRAIN_DEADLINE, "closed connections with unfinished requests");
            Ok(())
        }
    }
}

/// Accepts connections. Each TLS handshake runs in its own task, so that a slow client does not delay others.
async fn accept(
    listener: TcpListener,
    tls: Arc<Tls>,
    accepted: mpsc::Sender<Connection>,
    closing: CancellationToken,
    shutdown: Shutdown,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let handshakes = Arc::new(Mutex::new(Handshakes::default()));
    let failures = Arc::new(HandshakeLog::default());
    loop {
        let (tcp, remote) = match closing.run_until_cancelled(shutdown.race(listener.accept())).await.flatten() {
            None => return,
            Some(Ok(connection)) => connection,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let crowded_out = CancellationToken::new();
        let (id, oldest) = handshakes.lock().begin(remote.ip(), crowded_out.clone());
        if let Some(oldest) = oldest {
            oldest.cancel();
        }
        let tls = tls.clone();
        let permits = permits.clone();
        let accepted = accepted.clone();
        let closing = closing.clone();
        let handshakes = handshakes.clone();
        let failures = failures.clone();
        tokio::spawn(async move {
            let verified = async {
                let (stream, peer) = handshake(&tls, tcp).await?;
                let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
                Ok::<_, io::Error>((stream, peer, permit))
            };
            let verified = crowded_out.run_until_cancelled(tokio::time::timeout(HANDSHAKE_DEADLINE, verified)).await;
            handshakes.lock().end(id);
            match verified {
                Some(Ok(Ok((stream, peer, permit)))) => {
                    let closed = Box::pin(closing.cancelled_owned());
                    // Sending fails only after the server has stopped.
                    let _ = accepted.send(Connection { stream, peer, closed, _permit: permit }).await;
                }
                Some(Ok(Err(error))) => failures.record(remote, &explain_handshake(&error)),
                Some(Err(_)) => failures.record(remote, &format!("no handshake within {HANDSHAKE_DEADLINE:?}")),
                None => failures.record(remote, "too many unfinished handshakes"),
            }
        });
    }
}

async fn handshake(tls: &Tls, tcp: TcpStream) -> io::Result<(TlsStream<TcpStream>, ConnectedPeer)> {
    line::tune(&tcp)?;
    let stream = TlsAcceptor::from(tls.server()).accept(tcp).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = certificates.first().ok_or_else(|| io::Error::other("the client presented no certificate"))?;
    let peer = peer_of_certificate(certificate).map_err(io::Error::other)?;
    let issuer = issuer_of(certificate).map_err(io::Error::other)?;
    Ok((stream, ConnectedPeer { peer, issuer }))
}

/// Describes a failed handshake. The client reports the same cause (see `channel`).
fn explain_handshake(error: &io::Error) -> String {
    use rustls::{AlertDescription, CertificateError, Error as TlsError};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>()) {
        Some(
            TlsError::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
            | TlsError::AlertReceived(AlertDescription::UnknownCA),
        ) => "the client has a different cluster secret".to_owned(),
        Some(TlsError::InvalidMessage(_)) => "the client does not use TLS".to_owned(),
        Some(other) => other.to_string(),
        None => error.to_string(),
    }
}

/// Counts failed handshakes, and logs at most one per [`HANDSHAKE_LOG_INTERVAL`].
#[derive(Default)]
struct HandshakeLog(Mutex<Option<Instant>>);

impl HandshakeLog {
    fn record(&self, remote: SocketAddr, reason: &str) {
        metrics::counter!("pinfold_failed_handshakes_total").increment(1);
        let mut last = self.0.lock();
        if last.is_none_or(|at| at.elapsed() >= HANDSHAKE_LOG_INTERVAL) {
            *last = Some(Instant::now());
            tracing::warn!(%remote, reason, "refused a connection");
        }
    }
}

/// A connection after a successful handshake. Reads fail after the server has stopped.
struct Connection {
    stream: TlsStream<TcpStream>,
    peer: ConnectedPeer,
    /// Resolves when the server has stopped.
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Counts the connection against [`MAX_CONNECTIONS`].
    _permit: OwnedSemaphorePermit,
}

impl Connected for Connection {
    type ConnectInfo = ConnectedPeer;

    fn connect_info(&self) -> ConnectedPeer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
