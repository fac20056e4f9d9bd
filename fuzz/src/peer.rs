//! Runs a cluster with a single peer in this process: consensus-svc, monitor-svc, and ipfs-connector with its IPFS
//! gateway. These services use real connections on loopback.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, TE};
use http_body_util::{BodyExt as _, Full};
use pinfold_common::config::File;
use pinfold_common::program::service::Listeners;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::transport::Channel;

/// Maximum time to wait for a gRPC response. Some streams never end, and some requests wait for another peer.
const RESPONSE_DEADLINE: Duration = Duration::from_millis(100);
const START_DEADLINE: Duration = Duration::from_secs(60);
/// Maximum time for a response of the IPFS gateway, which may search for content.
const GATEWAY_DEADLINE: Duration = Duration::from_secs(5);

struct Peer {
    runtime: Runtime,
    channels: Channels,
    /// Connections that authenticate with the cluster secret, but not as a member.
    strangers: Channels,
    services: Vec<(ServiceKind, String)>,
    /// Address of the IPFS gateway.
    gateway: String,
    _folder: TempDir,
}

impl Peer {
    fn start() -> Peer {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let folder = tempfile::tempdir().expect("a folder");
        let identity = Identity::generate();
        identity.save(folder.path()).expect("save the identity");
        let secret = ClusterSecret::generate();
        let mut file = File::defaults()
            .in_folder(folder.path())
            .with("cluster.secret", json!(secret.to_hex()))
            .with("ipfs.backend", json!("embedded"))
            .with("ipfs.routers", json!([]));
        let gateway = free_address().expect("a port");
        file =
            file.with("ipfs.gateway.http_listen_multiaddress", json!(format!("/ip4/127.0.0.1/tcp/{}", gateway.port())));
        let (mut services, mut listeners) = (Vec::new(), Vec::new());
        for kind in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector] {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
            let address = listener.local_addr().expect("an address");
            let key = pinfold_common::config::listen_key_name(kind);
            file = file.with(key, json!(format!("/ip4/127.0.0.1/tcp/{}", address.port())));
            services.push((kind, address.to_string()));
            listeners.push(Listeners { grpc: listener, metrics: None });
        }
        let [consensus, monitor, connector] = listeners.try_into().unwrap_or_else(|_| unreachable!("three services"));
        let config = consensus_svc::config::Config::from_file(&file, &[]).expect("a valid configuration");
        runtime.spawn(async { consensus_svc::run(config, consensus, Shutdown::new()).await.expect("consensus-svc") });
        let config = monitor_svc::Config::from_file(&file).expect("a valid configuration");
        runtime.spawn(async { monitor_svc::run(config, monitor, Shutdown::new()).await.expect("monitor-svc") });
        let config = ipfs_connector::Config::from_file(&file).expect("a valid configuration");
        runtime.spawn(async { ipfs_connector::run(config, connector, Shutdown::new()).await.expect("ipfs-connector") });
        let channels_of =
            |identity: &Identity, kind: ServiceKind| Channels::new(Tls::new(&secret, identity, kind).expect("TLS"));
        Peer {
            channels: channels_of(&identity, ServiceKind::Gateway),
            strangers: channels_of(&Identity::generate(), ServiceKind::Consensus),
            runtime,
            services,
            gateway: gateway.to_string(),
            _folder: folder,
        }
    }

    fn channel(&self, sender: Sender, kind: ServiceKind) -> Channel {
        let (_, address) = self.services.iter().find(|(service, _)| *service == kind).expect("a service of the peer");
        let channels = match sender {
            Sender::SamePeer => &self.channels,
            Sender::Stranger => &self.strangers,
        };
        channels.to(kind, &self.channels.own(), address)
    }
}

fn free_address() -> std::io::Result<SocketAddr> {
    std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()
}

/// Who sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// Another service of the receiving peer.
    SamePeer,
    /// A peer that has the cluster secret, but is not a member.
    Stranger,
}

static PEER: LazyLock<Arc<Peer>> = LazyLock::new(|| Arc::new(Peer::start()));

/// Sends a gRPC request with all its messages. Panics if the service no longer runs.
pub fn send(sender: Sender, path: &str, body: Vec<u8>) {
    let kind = match path.split('.').nth(1) {
        Some("consensus") => ServiceKind::Consensus,
        Some("monitor") => ServiceKind::Monitor,
        _ => ServiceKind::Connector,
    };
    PEER.runtime.block_on(async {
        let mut channel = PEER.channel(sender, kind);
        let ready = std::future::poll_fn(|context| channel.poll_ready(context)).await;
        ready.expect("the service accepts connections");
        let request = Request::post(format!("http://localhost{path}"))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(tonic::body::Body::new(Full::new(Bytes::from(body))))
            .expect("a request");
        let receiving = async {
            let mut response = channel.call(request).await.expect("a response").into_body();
            // Read only the first message of the response, because many streams never end.
            let _ = response.frame().await;
        };
        let _ = timeout(RESPONSE_DEADLINE, receiving).await;
    });
}

/// Sends an HTTP/1.1 request to the IPFS gateway, and returns everything that the gateway sends before it closes the
/// connection. Panics if the gateway does not accept connections.
pub fn ask_gateway(request: &[u8]) -> Vec<u8> {
    PEER.runtime.block_on(async {
        let connecting = async {
            loop {
                match TcpStream::connect(&PEER.gateway).await {
                    Ok(socket) => return socket,
                    // The gateway is still starting.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let mut socket = timeout(START_DEADLINE, connecting).await.expect("the gateway listens");
        let mut response = Vec::new();
        let exchange = async {
            socket.write_all(request).await?;
            socket.read_to_end(&mut response).await
        };
        let _ = timeout(GATEWAY_DEADLINE, exchange).await;
        response
    })
}
