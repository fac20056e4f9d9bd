//! Health checks of this peer's other services. Each check waits for a response, because even a suspended process still
//! accepts connections.

use std::time::Duration;

use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::NodeStatusCall;
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::consensus::StatusCall;
use pinfold_proto::consensus::peers_client::PeersClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Maximum interval between checks while all services respond. A shorter ping interval also applies to the checks.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks while a service does not respond.
pub const PROBE_INTERVAL_DEGRADED: Duration = Duration::from_secs(1);
/// Timeout of one check.
pub const PROBE_DEADLINE: Duration = Duration::from_secs(2);
/// Number of consecutive failed checks before a service is reported as degraded. Other peers therefore do not notice a
/// short restart.
pub const ROUNDS_BEFORE_DEGRADED: u32 = 2;

/// Addresses of this peer's other services, as host:port.
#[derive(Clone, Debug)]
pub struct LocalServices {
    pub own: PeerId,
    pub channels: Channels,
    pub consensus: String,
    pub connector: String,
    pub gateway: String,
}

const SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Connector, ServiceKind::Gateway];

impl LocalServices {
    /// Checks all services periodically, and sends the list of services that do not respond to the channel `degraded`.
    pub async fn watch(self, interval: Duration, degraded: watch::Sender<Vec<ServiceKind>>, shutdown: Shutdown) {
        let mut silent_rounds = [0_u32; SERVICES.len()];
        loop {
            let Some(answers) = shutdown.race(self.probe_all()).await else { return };
            for ((service, answer), silent) in SERVICES.iter().zip(answers).zip(&mut silent_rounds) {
                match answer {
                    Ok(()) => *silent = 0,
                    Err(error) => {
                        *silent = silent.saturating_add(1);
                        tracing::debug!(service = service.name(), %error, "service does not respond");
                    }
                }
                metrics::gauge!("pinfold_monitor_service_up", "service" => service.name()).set(if *silent == 0 {
                    1.0
                } else {
                    0.0
                });
            }
            let down = || SERVICES.iter().zip(silent_rounds).filter(|(_, silent)| *silent >= ROUNDS_BEFORE_DEGRADED);
            let services: Vec<ServiceKind> = down().map(|(service, _)| *service).collect();
            degraded.send_if_modified(|known| {
                let is_new = *known != services;
                known.clone_from(&services);
                is_new
            });
            let all_respond = silent_rounds.iter().all(|silent| *silent == 0);
            let pause = if all_respond { interval.min(PROBE_INTERVAL) } else { PROBE_INTERVAL_DEGRADED };
            if shutdown.race(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    async fn probe_all(&self) -> [Result<()>; SERVICES.len()] {
        let (consensus, connector, gateway) = tokio::join!(self.consensus(), self.connector(), self.gateway());
        [consensus, connector, gateway]
    }

    async fn consensus(&self) -> Result<()> {
        let channel = self.channels.to(ServiceKind::Consensus, &self.own, &self.consensus);
        let mut client = PeersClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        call("ask consensus-svc for its status", PROBE_DEADLINE, client.status(StatusCall {})).await.map(drop)
    }

    async fn connector(&self) -> Result<()> {
        let channel = self.channels.to(ServiceKind::Connector, &self.own, &self.connector);
        let mut client = NodeClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        call("ask ipfs-connector for its status", PROBE_DEADLINE, client.status(NodeStatusCall {})).await.map(drop)
    }

    /// Checks the health of the gateway. Any response is enough, because the public port may require TLS or
    /// credentials.
    async fn gateway(&self) -> Result<()> {
        let exchange = async {
            let mut stream = TcpStream::connect(&self.gateway).await?;
            let request = format!("GET /health HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.gateway);
            stream.write_all(request.as_bytes()).await?;
            stream.read(&mut [0; 1]).await
        };
        match tokio::time::timeout(PROBE_DEADLINE, exchange).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(Error::unavailable(format!("check the health of api-gateway: {error}"))),
            Err(_) => Err(Error::outcome_unknown("check the health of api-gateway: it does not answer")),
        }
    }
}
