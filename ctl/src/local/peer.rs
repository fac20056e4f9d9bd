//! Runs one peer on this machine: starts its four services, checks their readiness and stops them in order.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pinfold_client::tls::{Connector, Trust};
use pinfold_common::config::{Args, File};
use pinfold_common::formats::gateway_url;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{PeerId, address};
use tonic::transport::{Channel, Endpoint};

use super::readiness::Services;
use super::service::{Log, MessageHandler, ProcessSpec, Service, State};
use super::{LocalError, Programs, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time for consensus-svc to stop after the peer has left the cluster.
const LEAVE_MARGIN: Duration = Duration::from_secs(30);
/// Timeout of a call to the gateway.
const CALL_DEADLINE: Duration = Duration::from_secs(2);

/// The services of a peer, in the order in which they start.
pub const SERVICES: [ServiceKind; 4] =
    [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway];

/// A running peer. Dropping it kills its processes.
pub struct Peer {
    pub folder: PathBuf,
    pub peer_id: PeerId,
    /// Address of the REST and gRPC API, as host:port.
    pub api: String,
    /// Address of the API for clients on this machine. In a container, for example, they may be unable to reach the
    /// announced address.
    local_api: String,
    /// Multiaddress of the peer's consensus service with /p2p/<peer ID>, for `--bootstrap` on other peers.
    pub bootstrap_address: String,
    /// Tells the user at which addresses other peers reach this one.
    pub address_description: String,
    /// Whether the API uses TLS.
    is_tls: bool,
    readiness: Services,
    /// Maximum duration of a clean stop if the peer leaves the cluster on shutdown; `None` if it stays a member.
    leave_deadline: Option<Duration>,
    services: Vec<(ServiceKind, Service)>,
}

impl Peer {
    /// Starts the four services. `on_message` receives messages for the user, such as warnings and restarts.
    pub fn start(folder: &Path, programs: &Programs, bootstrap: &[String], on_message: MessageHandler) -> Result<Peer> {
        let args = Args { folder: Some(folder.to_owned()), ..Args::default() };
        // Validate the configuration here, so that the user sees one error instead of four log files.
        let file = File::load(&args)?;
        if let Some(warning) = file.warning() {
            on_message("configuration", &warning);
        }
        file.secret()?;
        let identity = Identity::load(folder)?;
        let consensus = file.announce(ServiceKind::Consensus)?;
        let api = file.announce(ServiceKind::Gateway)?;
        let is_tls = file.port_certificate("api.restapi")?.is_some();
        let local_api = file.local(ServiceKind::Gateway)?;
        let readiness = services_of(&file)?;
        let leave_deadline = match file.bool("cluster.leave_on_shutdown")? {
            true => Some(file.positive_duration("cluster.leave_timeout")? + LEAVE_MARGIN),
            false => None,
        };
        let mut services = Vec::new();
        for kind in SERVICES {
            let mut arguments = vec!["--config".to_owned(), folder.display().to_string()];
            if kind == ServiceKind::Consensus && !bootstrap.is_empty() {
                arguments.extend(["--bootstrap".to_owned(), bootstrap.join(",")]);
            }
            let spec = ProcessSpec {
                name: kind.name().to_owned(),
                program: programs.path(kind.name())?,
                arguments,
                environment: memory_settings(),
                log: file.log_file(kind)?.map_or(Log::Stderr, |file| Log::OwnFile(file.path)),
            };
            services.push((kind, Service::start(spec, on_message.clone())));
        }
        Ok(Peer {
            folder: folder.to_owned(),
            peer_id: identity.peer_id,
            api,
            local_api,
            is_tls,
            readiness,
            bootstrap_address: format!("{}/p2p/{}", address::multiaddr_of(&consensus)?, identity.peer_id),
            address_description: describe_addresses(&file)?,
            leave_deadline,
            services,
        })
    }

    pub fn service(&self, kind: ServiceKind) -> Option<&Service> {
        self.services.iter().find(|(own, _)| *own == kind).map(|(_, service)| service)
    }

    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().map(|(_, service)| service)
    }

    /// Returns the exit code of consensus-svc after a clean stop.
    pub fn consensus_exit_code(&self) -> Option<i32> {
        self.service(ServiceKind::Consensus).and_then(Service::exit_code)
    }

    /// Returns the reason for the last failure of consensus-svc.
    pub fn consensus_failure(&self) -> Option<String> {
        self.service(ServiceKind::Consensus).and_then(Service::failure)
    }

    /// Whether consensus-svc has stopped because the peer was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.service(ServiceKind::Consensus).is_some_and(|service| service.state() == State::Removed)
    }

    /// URL of the web page, which is also the address of the REST API.
    pub fn url(&self) -> String {
        let url = format!("{}://{}", if self.is_tls { "https" } else { "http" }, self.api);
        format!("{}/", gateway_url::as_seen_from("127.0.0.1", &url).unwrap_or(url))
    }

    /// Returns a channel to the public API. The channel connects on first use.
    pub fn channel(&self) -> Result<Channel> {
        self.channel_with_deadline(CALL_DEADLINE)
    }

    /// Like [`Peer::channel`], for calls that may take longer than a check of the peer's health.
    pub fn channel_with_deadline(&self, deadline: Duration) -> Result<Channel> {
        channel(&self.local_api, self.is_tls, deadline)
    }

    /// Returns the reason why the peer is not ready, or `None` if it is ready. Fails if a service refuses to run.
    pub async fn not_ready(&self) -> Result<Option<String>> {
        for service in self.services() {
            match service.state() {
                State::Refused => {
                    return Err(LocalError::new(format!(
                        "{} refuses to run: {}",
                        service.name(),
                        service.failure().unwrap_or_else(|| "see its log".to_owned())
                    )));
                }
                State::Removed => {
                    return Err(LocalError::new(
                        service.failure().unwrap_or_else(|| "this peer was removed from the cluster".to_owned()),
                    ));
                }
                State::Starting | State::Running { .. } => {}
                State::BackingOff { why } => return Ok(Some(format!("{} {why}", service.name()))),
                State::Stopped => return Ok(Some(format!("{} is stopped", service.name()))),
            }
        }
        Ok(self.readiness.not_ready().await)
    }

    /// Waits until the peer is ready. `watch` is called with the reason whenever it changes.
    pub async fn wait_ready(&self, deadline: Duration, mut watch: impl FnMut(&str)) -> Result<()> {
        let started = Instant::now();
        let mut last_reason = String::new();
        loop {
            let Some(reason) = self.not_ready().await? else { return Ok(()) };
            if reason != last_reason {
                watch(&reason);
                last_reason = reason;
            }
            if started.elapsed() > deadline {
                return Err(LocalError::new(format!(
                    "peer {} is not ready after {deadline:?}: {last_reason}; see its log",
                    self.peer_id
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the services cleanly: the gateway first, so that no new requests arrive, and consensus-svc last.
    ///
    /// If the peer is configured to leave the cluster on shutdown, all services run until it has left, because other
    /// peers copy its content.
    pub async fn stop(&self) {
        if let (Some(deadline), Some(consensus)) = (self.leave_deadline, self.service(ServiceKind::Consensus)) {
            consensus.stop_within(deadline).await;
        }
        for kind in [ServiceKind::Gateway, ServiceKind::Connector, ServiceKind::Monitor, ServiceKind::Consensus] {
            if let Some(service) = self.service(kind) {
                service.stop().await;
            }
        }
    }

    /// Stops the services like [`stop`](Peer::stop), but the peer always stays a member of the cluster.
    pub async fn stop_without_leaving(&self) {
        if let (Some(_), Some(consensus)) = (self.leave_deadline, self.service(ServiceKind::Consensus)) {
            // On SIGTERM, consensus-svc would leave the cluster.
            consensus.kill().await;
        }
        self.stop().await;
    }

    /// Kills all services with SIGKILL. They stay stopped until `resume`.
    pub async fn kill(&self) {
        futures::future::join_all(self.services().map(Service::kill)).await;
    }

    pub async fn resume(&self) {
        futures::future::join_all(self.services().map(Service::resume)).await;
    }
}

/// Returns clients for the services of a peer that runs on this machine. They connect on first use.
pub fn services_of(file: &File) -> Result<Services> {
    let is_tls = file.port_certificate("api.restapi")?.is_some();
    Ok(Services::new(file, channel(&file.local(ServiceKind::Gateway)?, is_tls, CALL_DEADLINE)?)?)
}

fn channel(api: &str, is_tls: bool, deadline: Duration) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{api}"));
    let endpoint = endpoint.map_err(|error| LocalError::new(format!("{api}: {error}")))?;
    let endpoint = endpoint.connect_timeout(deadline).timeout(deadline);
    if !is_tls {
        return Ok(endpoint.connect_lazy());
    }
    // Accept any certificate, because the peer runs on this machine, and its certificate may be for another host name.
    let connector = Connector::new(Trust::Everything).map_err(LocalError::new)?;
    Ok(endpoint.connect_with_connector_lazy(connector.into_service()))
}

/// Returns a text that tells the user at which addresses other peers reach the internal services.
pub fn describe_addresses(file: &File) -> Result<String> {
    let mut text = String::from("other peers reach this one at:\n");
    let mut is_local = false;
    for service in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector] {
        let address = file.announce(service)?;
        is_local |= address.starts_with("127.") || address.starts_with("[::1]");
        text.push_str(&format!("  {:<15} {address} (listens on {})\n", service.name(), file.listen(service)?));
    }
    if is_local {
        text.push_str(
            "  peers on other machines cannot use loopback addresses: change them under services.* in service.json\n",
        );
    }
    Ok(text)
}

/// Limits each process to two malloc arenas of glibc, to save memory. A limit that the user has set takes precedence.
fn memory_settings() -> Vec<(String, String)> {
    const ARENA_LIMIT: &str = "MALLOC_ARENA_MAX";
    match std::env::var_os(ARENA_LIMIT) {
        Some(_) => Vec::new(),
        None => vec![(ARENA_LIMIT.to_owned(), "2".to_owned())],
    }
}
