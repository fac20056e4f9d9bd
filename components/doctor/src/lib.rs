//! Examines a peer and its cluster, and describes problems in plain words. Used by `ctl doctor`, which also works while
//! the peer is stopped, and by the gateway for clients on other machines.
//!
//! [`Doctor`] asks all services of all peers. The other modules turn the answers into findings.

mod certificates;
mod content;
mod finding;
mod ipfs;
mod machine;
mod network;
mod own;
mod peers;
#[cfg(test)]
mod tests;
mod zones;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use pinfold_common::channel::{Channels, MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::config::File;
use pinfold_common::member::RemovedMarker;
use pinfold_common::peerset::{PeerInfo, PeerSet, load_peerset};
use pinfold_common::time::Timestamp;
use pinfold_common::tls::ServiceKind;
use pinfold_common::{Error, PeerId, Result, address, files, zone};
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{NodeSettingsCall, NodeSettingsReply, NodeStatusCall};
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::consensus::{ListBackupsCall, ReplicationCall, ReplicationReply, StatusCall};
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::{AlertsCall, VerdictsCall};
use pinfold_proto::process::DescribeCall;
use pinfold_proto::process::process_client::ProcessClient;
use tokio::net::TcpStream;

pub use finding::{Finding, Severity};
use own::Own;
use peers::{Answer, AskedPeer, AskedService};

/// The services that answer other peers.
const SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];
/// Timeout of each request.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout for counting copies, which reads all pins of unavailable peers.
const COUNT_DEADLINE: Duration = Duration::from_secs(30);
const GATEWAY_DEADLINE: Duration = Duration::from_secs(2);
/// Number of requests that measure the round-trip time to a service. The fastest one counts, because a busy machine
/// delays some requests.
const ROUND_TRIPS: usize = 4;
/// Number of peers that are asked at the same time.
const PARALLEL: usize = 32;
/// Number of bytes at the end of a log that are searched for its last line.
const LOG_TAIL_BYTES: u64 = 64 * 1024;
/// Environment variable with addresses of a cluster to join.
const BOOTSTRAP_VARIABLE: &str = "PINFOLD_BOOTSTRAP";

/// Examines the peer to which a configuration belongs.
#[derive(Clone)]
pub struct Doctor {
    file: Arc<File>,
    channels: Channels,
}

/// The result of an examination.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The findings, the most urgent first.
    pub findings: Vec<Finding>,
    /// Names of the peers that were asked.
    pub peers: Vec<String>,
}

/// A peer with the known addresses of its services.
struct Target {
    peer_id: PeerId,
    name: String,
    is_voter: bool,
    addresses: Vec<(ServiceKind, String)>,
}

impl Doctor {
    /// `channels` must use the certificate of the peer to which `file` belongs.
    pub fn new(file: File, channels: Channels) -> Doctor {
        Doctor { file: Arc::new(file), channels }
    }

    /// Queries all peers and reports the problems that it finds. Takes a few seconds if a peer does not respond.
    pub async fn examine(&self) -> Result<Report> {
        let own_id = self.channels.own();
        let (own, alerts, backups) = tokio::join!(self.own(), self.alerts(), self.backups());
        let mut own = own?;
        let peerset = own.status.as_ref().and_then(|status| status.peerset.clone());
        let peerset = peerset.map(PeerSet::try_from).transpose()?.filter(|peerset| !peerset.peers.is_empty());
        let peerset = peerset.or_else(|| self.saved_peerset()).unwrap_or_default();
        if let Some(row) = peerset.get(&own_id) {
            own.peer.is_voter = row.voter;
            own.peer.name.clone_from(&row.name);
        }
        let targets = self.targets(&peerset)?;
        let asked = stream::iter(targets).map(|target| self.ask_peer(target)).buffered(PARALLEL);
        let (ids, others): (Vec<PeerId>, Vec<AskedPeer>) = asked.unzip().await;
        let counting = async { if own.status.is_some() { self.copies().await } else { None } };
        let (nodes, copies) = tokio::join!(self.ipfs_nodes(&peerset), counting);

        let is_silent = |peer: &AskedPeer| peer.services.iter().any(|asked| asked.answer.is_err());
        let silent = ids.iter().zip(&others).filter(|(_, peer)| is_silent(peer)).map(|(id, _)| id.to_bytes());
        let reported: Vec<Vec<u8>> = match is_silent(&own.peer) || own.node.as_ref().is_some_and(|node| !node.ready) {
            true => silent.chain([own_id.to_bytes()]).collect(),
            false => silent.collect(),
        };
        let mut findings = own::services(&own);
        if nodes.iter().any(|(name, node)| *name == own.peer.name && !node.absent_folder.is_empty()) {
            // The finding about the disk says the same, and what to do.
            findings.retain(|finding| finding.kind != "ipfs");
        }
        findings.extend(own::alerts(&alerts, &reported));
        findings.extend(copies.iter().flat_map(content::copies));
        if let Some(monitor) = &own.monitor {
            let tagged = zones::tagged_peers(&peerset, monitor);
            let zone_tag = zone::tag(&self.file)?;
            findings.extend(zones::missing(&tagged, &zone_tag, &zone::required_tags(&self.file)?));
            findings.extend(zones::majority(&tagged, &zone_tag));
        }
        let election_timeout = election_timeout(&own);
        let uptime = uptime(&own);
        let peers: Vec<AskedPeer> = std::iter::once(own.peer).chain(others).collect();
        findings.extend(peers::connections(&peers));
        findings.extend(peers::clocks(&peers));
        findings.extend(peers::raft_timing(&peers, election_timeout));
        findings.extend(peers::voters(&peers));
        findings.extend(peers::releases(&peers));
        for peer in &peers {
            findings.extend(machine::open_files(peer));
            findings.extend(machine::disks(peer));
        }
        let members = peerset.peers.len() as u64;
        findings.extend(nodes.iter().flat_map(|(name, node)| ipfs::settings(name, node, members)));
        for (name, node) in &nodes {
            if let Some(state) = &node.network {
                findings.extend(network::findings(name, state));
            }
        }
        if let Some(backups) = backups {
            let interval = self.file.duration("backup.interval")?;
            findings.extend(machine::backups(&backups, interval, uptime, Timestamp::now().seconds));
        }
        findings.extend(certificates::certificates(&self.file));
        findings.extend(self.file.repeated().iter().map(own::repeated_key));
        finding::sort(&mut findings);
        Ok(Report { findings, peers: peers.into_iter().map(|peer| peer.name).collect() })
    }

    async fn own(&self) -> Result<Own> {
        let id = self.channels.own();
        let local = |service| Ok((service, self.file.local(service)?));
        let addresses = SERVICES.into_iter().map(local).collect::<Result<Vec<_>>>()?;
        let target = Target { peer_id: id, name: self.file.peername()?, is_voter: false, addresses };
        let mut consensus = PeersClient::new(self.own_channel(ServiceKind::Consensus)?);
        consensus = consensus.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut monitor = MonitorClient::new(self.own_channel(ServiceKind::Monitor)?);
        monitor = monitor.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut connector = NodeClient::new(self.own_channel(ServiceKind::Connector)?);
        let gateway = self.file.local(ServiceKind::Gateway)?;
        let connecting = tokio::time::timeout(GATEWAY_DEADLINE, TcpStream::connect(gateway));
        let ((_, peer), status, verdicts, node, gateway) = tokio::join!(
            self.ask_peer(target),
            call("read the status", ANSWER_DEADLINE, consensus.status(StatusCall {})),
            call("read the health of the peers", ANSWER_DEADLINE, monitor.verdicts(VerdictsCall {})),
            call("read the status of the IPFS node", ANSWER_DEADLINE, connector.status(NodeStatusCall {})),
            connecting,
        );
        Ok(Own {
            peer: AskedPeer { is_own: true, ..peer },
            is_gateway_listening: matches!(gateway, Ok(Ok(_))),
            removed: RemovedMarker::load(self.file.folder())?,
            last_log_line: self.last_log_line(),
            status: status.ok(),
            monitor: verdicts.ok(),
            node: node.ok(),
        })
    }

    fn own_channel(&self, service: ServiceKind) -> Result<tonic::transport::Channel> {
        Ok(self.channels.to(service, &self.channels.own(), &self.file.local(service)?))
    }

    /// Returns the alerts of this peer's monitor, or an empty list if the monitor does not respond.
    async fn alerts(&self) -> Vec<pinfold_proto::monitor::Alert> {
        let Ok(channel) = self.own_channel(ServiceKind::Monitor) else { return Vec::new() };
        let mut monitor = MonitorClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let answer = call("list alerts", ANSWER_DEADLINE, monitor.alerts(AlertsCall {})).await;
        answer.map(|reply| reply.alerts).unwrap_or_default()
    }

    /// Returns the pins with too few copies, or `None` if consensus-svc cannot count them.
    async fn copies(&self) -> Option<ReplicationReply> {
        let channel = self.own_channel(ServiceKind::Consensus).ok()?;
        let mut pins = PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        call("count copies", COUNT_DEADLINE, pins.replication(ReplicationCall { list: true })).await.ok()
    }

    /// Returns the backups of this peer, newest first, or `None` if consensus-svc does not respond or has no cluster
    /// yet.
    async fn backups(&self) -> Option<Vec<pinfold_proto::types::Backup>> {
        let channel = self.own_channel(ServiceKind::Consensus).ok()?;
        let mut state = StateClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let answer = call("list backups", ANSWER_DEADLINE, state.list_backups(ListBackupsCall {})).await;
        answer.ok().map(|reply| reply.backups)
    }

    /// Returns the latest peerset that the services saved while the peer was running.
    fn saved_peerset(&self) -> Option<PeerSet> {
        let folders = ["monitor", "gateway"].map(|name| self.file.folder().join(name));
        let saved = folders.into_iter().filter_map(|folder| load_peerset(&folder.join("peerset.pb")).ok().flatten());
        saved.max_by_key(|peerset| (peerset.lineage, peerset.index))
    }

    /// Returns the other peers. If there is no peerset, returns the peers whose addresses are configured or were saved.
    fn targets(&self, peerset: &PeerSet) -> Result<Vec<Target>> {
        let own = self.channels.own();
        if !peerset.peers.is_empty() {
            return Ok(peerset.peers.iter().filter(|peer| peer.peer_id != own).map(target).collect());
        }
        let mut texts = self.file.strings("cluster.peer_addresses")?;
        let peerstore = self.file.folder().join(self.file.string("cluster.peerstore_file")?);
        texts.extend(pinfold_common::text::read_to_string(peerstore).unwrap_or_default().lines().map(str::to_owned));
        texts.extend(std::env::var(BOOTSTRAP_VARIABLE).unwrap_or_default().split(',').map(str::to_owned));
        let mut targets: Vec<Target> = Vec::new();
        for text in texts {
            let Ok(known) = address::parse_multiaddr(text.trim()) else { continue };
            let (Some(peer_id), Ok(host_port)) = (address::peer_of(&known), address::host_port(&known)) else {
                continue;
            };
            if peer_id != own && targets.iter().all(|target| target.peer_id != peer_id) {
                let name = host_port.clone();
                let addresses = vec![(ServiceKind::Consensus, host_port)];
                targets.push(Target { peer_id, name, is_voter: false, addresses });
            }
        }
        Ok(targets)
    }

    async fn ask_peer(&self, target: Target) -> (PeerId, AskedPeer) {
        let Target { peer_id, name, is_voter, addresses } = target;
        let asked = addresses.into_iter().map(|(service, address)| async move {
            let answer = self.ask_service(service, &peer_id, &address).await;
            AskedService { service, address, answer }
        });
        let services = futures::future::join_all(asked).await;
        (peer_id, AskedPeer { name, is_own: false, is_voter, services })
    }

    async fn ask_service(&self, service: ServiceKind, peer: &PeerId, address: &str) -> Result<Answer> {
        let mut client = ProcessClient::new(self.channels.to(service, peer, address));
        let mut fastest: Option<Answer> = None;
        for _ in 0..ROUND_TRIPS {
            let started = Instant::now();
            let sent = Timestamp::now();
            let described = match tokio::time::timeout(ANSWER_DEADLINE, client.describe(DescribeCall {})).await {
                Ok(reply) => reply.map_err(explain)?.into_inner(),
                Err(_) => {
                    let why = format!("no reply from {service} at {address} within {ANSWER_DEADLINE:?}");
                    return Err(Error::unavailable(why));
                }
            };
            let round_trip = started.elapsed();
            let clock = Timestamp::from(described.wall_clock.unwrap_or_default());
            let halfway_ns = sent.unix_nanos() + round_trip.as_nanos() as i64 / 2;
            let clock_ahead_ms = (clock.unix_nanos() - halfway_ns) / 1_000_000;
            if fastest.as_ref().is_none_or(|fastest| round_trip < fastest.round_trip) {
                fastest = Some(Answer { described, round_trip, clock_ahead_ms });
            }
        }
        fastest.ok_or_else(|| Error::internal("no request was sent"))
    }

    /// Returns the settings of all IPFS nodes that respond, with the names of their peers.
    async fn ipfs_nodes(&self, peerset: &PeerSet) -> Vec<(String, NodeSettingsReply)> {
        let asked = stream::iter(peerset.peers.clone()).map(|peer| async move {
            let channel = match peer.peer_id == self.channels.own() {
                true => self.own_channel(ServiceKind::Connector).ok()?,
                false => self.channels.to(ServiceKind::Connector, &peer.peer_id, peer.address(ServiceKind::Connector)?),
            };
            let mut tracker = TrackerClient::new(channel);
            let answer = call("read the settings", ANSWER_DEADLINE, tracker.node_settings(NodeSettingsCall {})).await;
            Some((peer.name, answer.ok()?))
        });
        asked.buffered(PARALLEL).filter_map(std::future::ready).collect().await
    }

    fn last_log_line(&self) -> Option<String> {
        let log = self.file.log_file(ServiceKind::Consensus).ok()??;
        let tail = files::read_end(&log.path, LOG_TAIL_BYTES).ok()?;
        let tail = String::from_utf8_lossy(&tail);
        tail.lines().rev().map(str::trim).find(|line| !line.is_empty()).map(str::to_owned)
    }
}

fn target(peer: &PeerInfo) -> Target {
    let addresses =
        SERVICES.into_iter().filter_map(|service| Some((service, peer.address(service)?.to_owned()))).collect();
    Target { peer_id: peer.peer_id, name: peer.name.clone(), is_voter: peer.voter, addresses }
}

fn election_timeout(own: &Own) -> Duration {
    Duration::from_millis(own.status.as_ref().map_or(0, |status| status.election_timeout_ms.into()))
}

/// How long consensus-svc has been running.
fn uptime(own: &Own) -> Duration {
    let consensus = own.peer.services.iter().find(|asked| asked.service == ServiceKind::Consensus);
    let answer = consensus.and_then(|asked| asked.answer.as_ref().ok());
    Duration::from_millis(answer.map_or(0, |answer| answer.described.uptime_ms))
}
