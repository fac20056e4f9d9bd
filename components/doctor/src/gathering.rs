//! Asks this peer's services for the [`Facts`]. An answer that does not come is recorded as an error.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use pinfold_common::config::File;
use pinfold_common::config::keys::Key;
use pinfold_common::ids::{peer_from_bytes, peers_from_bytes};
use pinfold_common::machine::member::RemovedMarker;
use pinfold_common::model::peerset::{PeerInfo, PeerSet, load_peerset};
use pinfold_common::model::zone;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::acme::{AcmeFiles, StoredCertificate};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result, files};
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{HeldCall, NodeSettingsCall, NodeStatusCall};
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::repin_client::RepinClient;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::consensus::{ListBackupsCall, ReadNamesCall, ReplicationCall, StatusCall};
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::monitor::troubles_client::TroublesClient;
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{AlertsCall, PeerTroubles, ReportsCall, TroubleReport, VerdictsCall};
use pinfold_proto::process::DescribeCall;
use pinfold_proto::process::process_client::ProcessClient;
use pinfold_proto::types::{RepinStatusCall, RepinStatusReply};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::facts::{Certificate, Facts, OwnFacts};
use crate::finding::Finding;
use crate::{Doctor, Place, SERVICES};

/// Timeout for an answer of this peer's services.
const OWN_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout for an answer that involves another peer. It is short, because people wait for the verdict.
const OTHER_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for counting copies, which reads all pins of unavailable peers.
const COUNT_DEADLINE: Duration = Duration::from_secs(30);
/// Number of peers that are asked at the same time.
const PARALLEL: usize = 256;
/// Number of bytes at the end of a log that are searched for its last line.
const LOG_TAIL_BYTES: u64 = 64 * 1024;

impl Doctor {
    /// Asks only this peer's services. Fails only if the configuration is invalid.
    pub async fn own_facts(&self) -> Result<OwnFacts> {
        let consensus = self.own_channel(ServiceKind::Consensus)?;
        let connector = self.own_channel(ServiceKind::Connector)?;
        let mut peers = PeersClient::new(consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut state = StateClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut monitor = self.monitor()?;
        let mut node = NodeClient::new(connector.clone());
        let mut tracker = TrackerClient::new(connector);
        let describe = async |service| {
            let mut process = ProcessClient::new(self.own_channel(service)?);
            call("ask for its state", OWN_DEADLINE, process.describe(DescribeCall {})).await
        };
        let monitored = async {
            let reply = call("read the health of the peers", OWN_DEADLINE, monitor.verdicts(VerdictsCall {})).await;
            (reply, Timestamp::now())
        };
        let (described, is_gateway_listening, status, (monitor, now), node, node_settings, backups) = tokio::join!(
            future::join_all(SERVICES.map(describe)),
            self.is_gateway_listening(),
            call("read the status", OWN_DEADLINE, peers.status(StatusCall {})),
            monitored,
            call("read the status of the IPFS node", OWN_DEADLINE, node.status(NodeStatusCall {})),
            call("read the settings of the IPFS node", OWN_DEADLINE, tracker.node_settings(NodeSettingsCall {})),
            call("list backups", OWN_DEADLINE, state.list_backups(ListBackupsCall {})),
        );

        let peer = self.channels.own();
        let current = status.as_ref().ok().and_then(|status| PeerSet::try_from(status.peerset.clone()?).ok());
        let peerset = current.filter(|peerset| !peerset.peers.is_empty()).or_else(|| self.saved_peerset());
        Ok(OwnFacts {
            peer,
            name: self.file.peername()?,
            folder: self.file.folder().to_owned(),
            now,
            peerset: peerset.unwrap_or_default(),
            services: SERVICES.into_iter().zip(described).collect(),
            is_gateway_listening: is_gateway_listening?,
            removed: RemovedMarker::load(self.file.folder())?,
            last_log_line: if status.is_err() { self.last_log_line() } else { None },
            status,
            monitor,
            node,
            node_settings,
            backups: backups.map(|reply| reply.backups),
            backup_interval: self.file.duration("backup.interval")?,
            certificates: certificates(&self.file),
            repeated_keys: self.file.repeated().to_vec(),
            webhook_problem: self.webhook_problem.borrow().clone(),
            exposure: (self.exposure)(),
        })
    }

    /// Takes about two seconds if a peer does not respond.
    pub async fn facts(&self) -> Result<Facts> {
        let consensus = self.own_channel(ServiceKind::Consensus)?;
        let mut of_names = NamesClient::new(consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut pins = PinsClient::new(consensus).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut monitor = self.monitor()?;
        let with_others = async {
            let own = self.own_facts().await?;
            let (repairs, held_unpins) = tokio::join!(self.repairs(&own), self.held_unpins(&own));
            Ok::<_, Error>((own, repairs, held_unpins))
        };
        let (with_others, copies, names) = tokio::join!(
            with_others,
            call("count copies", COUNT_DEADLINE, pins.replication(ReplicationCall { list: true })),
            call("read the names", OWN_DEADLINE, of_names.read(ReadNamesCall::default())),
        );
        let (own, repairs, held_unpins) = with_others?;
        let (alerts, reports) =
            tokio::join!(call("list alerts", OWN_DEADLINE, monitor.alerts(AlertsCall {})), self.reports());
        let copies_of = |(peer, report): (&PeerId, &TroubleReport)| (*peer, report.default_copies.clone());
        let default_copies = reports.iter().flatten().map(copies_of).collect();
        let duties = || reports.iter().flatten().filter_map(|(peer, report)| Some((*peer, report.duties.as_ref()?)));
        let unheard = duties()
            .map(|(peer, duties)| (peer, peers_from_bytes(&duties.unheard_peers).unwrap_or_default()))
            .collect();
        let without_webhook = duties().filter(|(_, duties)| !duties.has_webhook).map(|(peer, _)| peer).collect();
        let backing_up_without_keys =
            duties().filter(|(_, duties)| duties.backs_up_without_keys).map(|(peer, _)| peer).collect();
        let findings_of =
            |(peer, report): (PeerId, TroubleReport)| (peer, report.findings.into_iter().map(Finding::from).collect());
        let troubles = reports.map(|reports| reports.into_iter().map(findings_of).collect());
        Ok(Facts {
            default_copies,
            unheard,
            without_webhook,
            backing_up_without_keys,
            own,
            copies,
            names: names.map(|reply| reply.names),
            alerts: alerts.map(|reply| reply.alerts),
            troubles,
            repairs,
            held_unpins,
            min_copies: u64::try_from(self.file.int("cluster.replication_factor_min")?).unwrap_or(0),
            zone_tag: zone::tag(&self.file)?,
            required_tags: zone::required_tags(&self.file)?,
        })
    }

    pub(crate) fn own_channel(&self, service: ServiceKind) -> Result<Channel> {
        Ok(self.channels.to(service, &self.channels.own(), &self.file.local(service)?))
    }

    fn monitor(&self) -> Result<MonitorClient<Channel>> {
        Ok(MonitorClient::new(self.own_channel(ServiceKind::Monitor)?).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    async fn is_gateway_listening(&self) -> Result<bool> {
        if self.place == Place::Gateway {
            return Ok(true);
        }
        let connecting = TcpStream::connect(self.file.local(ServiceKind::Gateway)?);
        Ok(matches!(timeout(OTHER_DEADLINE, connecting).await, Ok(Ok(_))))
    }

    async fn reports(&self) -> Result<BTreeMap<PeerId, TroubleReport>> {
        let channel = self.own_channel(ServiceKind::Monitor)?;
        let mut client = TroublesClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let reply = call("read the reports of the peers", OWN_DEADLINE, client.reports(ReportsCall {})).await?;
        let decode = |peer: PeerTroubles| Ok((peer_from_bytes(&peer.peer_id)?, peer.report.unwrap_or_default()));
        reply.peers.into_iter().map(decode).collect()
    }

    async fn repairs(&self, own: &OwnFacts) -> Option<Result<RepinStatusReply>> {
        own.status.as_ref().ok().filter(|status| !status.leader.is_empty())?;
        let asked = async {
            let mut repin = RepinClient::new(self.own_channel(ServiceKind::Consensus)?);
            call("read the status of repairs", OTHER_DEADLINE, repin.status(RepinStatusCall::default())).await
        };
        Some(asked.await)
    }

    async fn held_unpins(&self, own: &OwnFacts) -> BTreeMap<PeerId, Result<u64>> {
        let has_failed = |peer: &PeerId| {
            own.monitored(peer).is_some_and(|verdict| matches!(verdict.state(), State::Suspect | State::Away))
        };
        let members = own.peerset.peers.iter().filter(|peer| !own.is_stopped() && !has_failed(&peer.peer_id));
        let asked: Vec<_> = members.map(|peer| async move { (peer.peer_id, self.held_by(peer).await) }).collect();
        stream::iter(asked).buffer_unordered(PARALLEL).collect().await
    }

    async fn held_by(&self, peer: &PeerInfo) -> Result<u64> {
        let channel = if peer.peer_id == self.channels.own() {
            self.own_channel(ServiceKind::Connector)?
        } else {
            self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector)
        };
        let mut tracker = TrackerClient::new(channel);
        let counting = async {
            let first = tracker.held(HeldCall { only_count: true }).await?.into_inner().message().await?;
            Ok(first.map_or(0, |reply| reply.count))
        };
        match timeout(OTHER_DEADLINE, counting).await {
            Ok(counted) => counted.map_err(explain),
            Err(_) => Err(Error::unavailable(format!("no answer within {OTHER_DEADLINE:?}"))),
        }
    }

    /// Returns the latest peerset that the services saved while the peer was running.
    fn saved_peerset(&self) -> Option<PeerSet> {
        let folders = ["monitor", "gateway"].map(|name| self.file.folder().join(name));
        let saved = folders.into_iter().filter_map(|folder| load_peerset(&folder.join("peerset.pb")).ok().flatten());
        saved.max_by_key(|peerset| (peerset.lineage, peerset.index))
    }

    fn last_log_line(&self) -> Option<String> {
        let log = self.file.log_file(ServiceKind::Consensus).ok()??;
        let tail = files::read_end(&log.path, LOG_TAIL_BYTES).ok()?;
        let tail = String::from_utf8_lossy(&tail);
        tail.lines().rev().map(str::trim).find(|line| !line.is_empty()).map(str::to_owned)
    }
}

fn certificates(file: &File) -> Vec<Certificate> {
    let keys = Key::all().filter(|key| key.path.ends_with(".ssl_cert_file"));
    let provided = keys.filter_map(|key| {
        let path = file.folder().join(file.string(key.path).ok().filter(|name| !name.is_empty())?);
        Some(Certificate::Provided { key: key.path, valid_until: expiry(&path), path })
    });
    let mut certificates: Vec<Certificate> = provided.collect();
    if let Ok(Some(files)) = file.acme_files() {
        certificates.push(automatic(&files, None));
        certificates
            .extend(files.domains().into_iter().map(|domain| automatic(&files.of_domain(&domain), Some(domain))));
    }
    certificates
}

fn automatic(files: &AcmeFiles, domain: Option<String>) -> Certificate {
    let problem = files.problem();
    // A gateway may serve thousands of domains, so their certificates are parsed only if something has gone wrong.
    let is_wanted = problem.is_some() || domain.is_none();
    let valid_until = is_wanted.then(|| files.stored()).flatten().map(|stored| stored.valid_until);
    Certificate::Automatic { domain, valid_until, problem }
}

/// Returns the Unix time at which the first certificate in a PEM file expires.
fn expiry(path: &Path) -> Result<i64, String> {
    let pem = pinfold_common::text::read_to_string(path).map_err(|error| error.to_string())?;
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| error.to_string())?;
    let parsed = StoredCertificate::parse(&certificate).ok_or("it is not an X.509 certificate")?;
    Ok(parsed.valid_until)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn the_expiry_of_a_certificate_is_read_only_from_whole_files() {
        let folder = tempfile::tempdir().unwrap();
        let files = AcmeFiles::new(folder.path(), "https://ca.example");
        std::fs::create_dir_all(files.folder()).unwrap();
        let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2030, 1, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        let end = Timestamp::parse("2030-01-31T00:00:00Z").unwrap().seconds;
        let read = |text: &str| {
            std::fs::write(files.certificate(), text).unwrap();
            let Certificate::Automatic { valid_until, .. } = automatic(&files, None) else { panic!() };
            (expiry(&files.certificate()).ok(), valid_until)
        };
        assert_eq!(read(&(key.serialize_pem() + &certificate)), (Some(end), Some(end)));
        assert_eq!(read(&certificate), (Some(end), None), "an automatic certificate needs its key");
        assert_eq!(read("damaged"), (None, None));
    }
}
