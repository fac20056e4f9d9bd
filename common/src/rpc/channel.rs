//! gRPC clients for other services. [`Channels`] caches one mTLS connection per service, and [`call`] sends a request
//! with a deadline.

mod probe;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pinfold_base::calls::NotConnected;
pub use pinfold_base::calls::{call, explain, explain_call, no_reply};
pub use pinfold_proto::MAX_MESSAGE_BYTES;
pub use probe::Closed;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::ids::shorten;
use crate::rpc::line;
use crate::security::secret::Secrets;
use crate::security::tls::{ServiceKind, Tls, peer_of_certificate, server_name};
pub use crate::telemetry::trace::traced;
use crate::{Code, Error, PeerId, Result};

/// Maximum time to establish a connection, including the TLS handshake.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(3);
/// Age at which an attempt to connect begins again. A channel suspends the attempt when its call is cancelled, and the
/// next call would get a timeout, or a connection that the server has given up.
const OUTDATED_AFTER: Duration = CONNECT_DEADLINE.saturating_add(Duration::from_secs(1));
/// Maximum time to wait until the server closes its side of a connection.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);
/// HTTP/2 flow-control window of a stream that a client receives. Blocks come in many streams at once.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// HTTP/2 flow-control window of a connection. Received data occupies the window until it is read. If slow readers fill
/// the window, all other requests on the connection stop. The window therefore has room for 64 slow readers. Streams
/// whose readers can be slow should have connections of their own ([`Channels::separate`]).
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;
/// Each frame costs a write. A larger one would hold up other streams on a slow line for too long.
pub const MAX_FRAME_BYTES: u32 = 64 * 1024;
/// Prefix of the `user-agent` header. The rest of the header is the caller's wire version, which the server checks.
pub(crate) const AGENT_PREFIX: &str = "pinfold/";
/// Number of cached channels at which the cache is cleared.
const MAX_CHANNELS: usize = 4096;

/// Error messages end with this text if the server has a different cluster secret.
pub const DIFFERENT_SECRET: &str = "the server has a different cluster secret";

type Key = (ServiceKind, PeerId, String);

/// Alternative addresses (`host:port`) of the peers' consensus services, from the configuration.
pub type Hints = Arc<HashMap<PeerId, Vec<String>>>;

/// A cache of gRPC channels. Clones share the cache.
#[derive(Clone)]
pub struct Channels {
    tls: Arc<Tls>,
    hints: Hints,
    /// Changed addresses of consensus services. Existing channels use them when they reconnect.
    redirects: Arc<Mutex<HashMap<PeerId, String>>>,
    cache: Arc<Mutex<HashMap<Key, Channel>>>,
}

impl fmt::Debug for Channels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channels").field("tls", &self.tls).field("cached", &self.cache.lock().len()).finish()
    }
}

impl Channels {
    pub fn new(tls: Arc<Tls>) -> Channels {
        Channels::with_hints(tls, Hints::default())
    }

    /// Creates a cache. If a consensus service does not respond at its announced address, its channel tries the
    /// addresses in `hints`.
    pub fn with_hints(tls: Arc<Tls>, hints: Hints) -> Channels {
        Channels { tls, hints, redirects: Arc::default(), cache: Arc::default() }
    }

    /// Returns a cache for the same services, but with its own connections.
    pub fn separate(&self) -> Channels {
        Channels { cache: Arc::default(), ..self.clone() }
    }

    /// Sets a new address for the consensus service of `peer`. New connections try this address first.
    pub fn redirect(&self, peer: PeerId, host_port: String) {
        self.redirects.lock().insert(peer, host_port);
    }

    /// Peer ID of this process.
    pub fn own(&self) -> PeerId {
        self.tls.own()
    }

    /// The cluster secrets that apply to new connections.
    pub fn secrets(&self) -> Secrets {
        self.tls.secrets()
    }

    /// Returns a channel to a service of a peer. The channel connects with the first request, and reconnects if the
    /// connection breaks. If the address is invalid, all requests on the channel fail. Must be called within a Tokio
    /// runtime.
    pub fn to(&self, service: ServiceKind, peer: &PeerId, host_port: &str) -> Channel {
        let key = (service, *peer, host_port.to_owned());
        let mut cache = self.cache.lock();
        if let Some(channel) = cache.get(&key) {
            return channel.clone();
        }
        if cache.len() >= MAX_CHANNELS {
            cache.clear();
        }
        let channel = self.new_channel(service, peer, host_port);
        cache.insert(key, channel.clone());
        channel
    }

    /// Tests whether a service is reachable: connects, verifies its certificate and disconnects.
    pub async fn test_connection(&self, service: ServiceKind, peer: &PeerId, host_port: &str) -> Result<()> {
        let target = self.target(service, peer, host_port);
        close(target.connect_at(host_port, &self.tls).await?).await;
        Ok(())
    }

    fn target(&self, service: ServiceKind, peer: &PeerId, host_port: &str) -> Target {
        let hints = self.hints.get(peer).filter(|_| service == ServiceKind::Consensus).cloned().unwrap_or_default();
        Target { service, peer: *peer, host_port: host_port.to_owned(), redirects: self.redirects.clone(), hints }
    }

    fn new_channel(&self, service: ServiceKind, peer: &PeerId, host_port: &str) -> Channel {
        let target = Arc::new(self.target(service, peer, host_port));
        let tls = self.tls.clone();
        // The connector below chooses the address. This URI is only used for the `:authority` header.
        let endpoint = Endpoint::from(Uri::from_static("http://pinfold.internal"));
        let agent = format!("{AGENT_PREFIX}{}", self.tls.wire_version());
        // If the wire version is not a valid header value, the header is omitted, and the server refuses the request.
        let endpoint = endpoint.clone().user_agent(agent).unwrap_or(endpoint);
        endpoint
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(MAX_FRAME_BYTES)
            .http2_keep_alive_interval(line::ping_interval())
            .keep_alive_timeout(line::ping_deadline())
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
                let target = target.clone();
                let tls = tls.clone();
                async move { target.connect(&tls).await.map(TokioIo::new) }
            }))
    }
}

/// Waits until the server has closed the connection too. Otherwise, the server logs an error.
async fn close(mut stream: TlsStream<TcpStream>) {
    let closing = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    if tokio::time::timeout(CLOSE_DEADLINE, closing).await.is_err() {
        tracing::debug!("a server did not close a connection in time");
    }
}

/// The service that a channel connects to.
struct Target {
    service: ServiceKind,
    peer: PeerId,
    host_port: String,
    redirects: Arc<Mutex<HashMap<PeerId, String>>>,
    /// Alternative addresses, tried in this order.
    hints: Vec<String>,
}

impl Target {
    async fn connect(&self, tls: &Tls) -> Result<TlsStream<TcpStream>, NotConnected> {
        let redirect = match self.service {
            ServiceKind::Consensus => self.redirects.lock().get(&self.peer).cloned(),
            ServiceKind::Monitor | ServiceKind::Connector | ServiceKind::Gateway | ServiceKind::Ctl => None,
        };
        let redirect = redirect.filter(|address| *address != self.host_port);
        if let Some(address) = &redirect
            && let Ok(stream) = self.connect_at(address, tls).await
        {
            return Ok(stream);
        }
        let error = match self.connect_at(&self.host_port, tls).await {
            Ok(stream) => {
                if let Some(outdated) = redirect {
                    self.redirects.lock().retain(|peer, address| *peer != self.peer || *address != outdated);
                }
                return Ok(stream);
            }
            Err(error) => error,
        };
        for hint in self.hints.iter().filter(|hint| **hint != self.host_port) {
            if let Ok(stream) = self.connect_at(hint, tls).await {
                return Ok(stream);
            }
        }
        // If all addresses fail, report the error for the announced address.
        Err(NotConnected(error))
    }

    async fn connect_at(&self, host_port: &str, tls: &Tls) -> Result<TlsStream<TcpStream>> {
        loop {
            let began = Instant::now();
            let connected = tokio::time::timeout(CONNECT_DEADLINE, self.connect_and_verify(host_port, tls)).await;
            if began.elapsed() > OUTDATED_AFTER {
                continue;
            }
            return connected.unwrap_or_else(|_| {
                Err(self.unavailable(format!(
                    "no connection within {CONNECT_DEADLINE:?}; is the machine running, and is this port open?"
                )))
            });
        }
    }

    async fn connect_and_verify(&self, host_port: &str, tls: &Tls) -> Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(host_port).await.map_err(|error| self.explain(&error))?;
        self.verify(tcp, host_port, tls).await
    }

    async fn verify(&self, tcp: TcpStream, host_port: &str, tls: &Tls) -> Result<TlsStream<TcpStream>> {
        let name = server_name(self.service, &self.peer)?;
        let connected = async {
            line::tune(&tcp)?;
            if self.service == ServiceKind::Consensus {
                line::end_after_timeout(&tcp);
            }
            TlsConnector::from(tls.client()).connect(name, tcp).await
        };
        let stream = connected.await.map_err(|error| self.explain(&error))?;
        // The TLS handshake checks only the name in the certificate. Because every member can issue a certificate with
        // any name, check the peer ID of the key too.
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let found = certificate.map(peer_of_certificate).transpose()?;
        if found != Some(self.peer) {
            let found = found.map_or_else(|| "nobody".to_owned(), |peer| format!("peer {peer}"));
            tracing::warn!(peer = %self.peer, address = host_port, %found, "a server poses as another peer");
            return Err(self.unavailable(format!("the certificate names peer {}, but belongs to {found}", self.peer)));
        }
        Ok(stream)
    }

    fn unavailable(&self, why: impl fmt::Display) -> Error {
        Error::unavailable(format!("connect to {} at {}: {why}", self.service, shorten(&self.host_port)))
    }

    /// Describes a failed connection. If the cluster secrets differ, the message says so instead of quoting a TLS
    /// error.
    fn explain(&self, error: &io::Error) -> Error {
        use rustls::{AlertDescription, CertificateError, Error as TlsError};
        match error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>()) {
            Some(
                TlsError::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
                | TlsError::AlertReceived(AlertDescription::UnknownCA),
            ) => Error::new(
                Code::Unauthenticated,
                format!("connect to {} at {}: {DIFFERENT_SECRET}", self.service, shorten(&self.host_port)),
            ),
            Some(TlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => self.unavailable(format!("the server is not the {} of peer {}", self.service, self.peer)),
            Some(TlsError::InvalidMessage(_)) => self.unavailable("the server does not use TLS"),
            Some(error) => self.unavailable(error),
            None if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.unavailable("connection refused; is the peer running there?")
            }
            None => self.unavailable(error),
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::security::identity::Identity;
    use crate::security::tls::ClusterSecret;

    #[tokio::test]
    async fn an_outage_ends_connections_to_consensus_but_not_those_that_carry_content() {
        let (secret, identity) = (ClusterSecret::generate(), Identity::generate());
        let channels = Channels::new(Tls::new(&secret, &identity, ServiceKind::Gateway).unwrap());

        for (service, expected) in [(ServiceKind::Consensus, Some(line::timeout())), (ServiceKind::Connector, None)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let target = channels.target(service, &identity.peer_id, &listener.local_addr().unwrap().to_string());
            let acceptor = TlsAcceptor::from(Tls::new(&secret, &identity, service).unwrap().server());
            let accepting = async { acceptor.accept(listener.accept().await.unwrap().0).await.unwrap() };
            let (connected, _accepted) = tokio::join!(target.connect(&channels.tls), accepting);

            let timeout = socket2::SockRef::from(connected.unwrap().get_ref().0).tcp_user_timeout().unwrap();

            assert_eq!(timeout, expected, "{service}");
        }
    }
}
