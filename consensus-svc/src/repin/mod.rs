//! Detects failed peers and re-replicates their pins.
//!
//! The leader runs four loops. The first one reads the monitors' reports and marks failed peers as away. The second
//! one finds pins with too few copies and allocates them to other peers. The third one waits until the new holders have
//! the content, and then allows the former holders to delete their copies. The fourth one counts the complete copies,
//! and replaces holders that cannot complete theirs. When no copy is missing, the second loop spreads the copies that
//! share a failure domain. All decisions are pure functions in [`plan`].
//!
//! Each loop compares the replicated state with the desired one, so a new leader continues where the last one stopped.
//! Every command contains the expected revision of the pin, so two leaders cannot move the same pin twice. See
//! docs/reference/replication.md.

mod balancing;
pub mod contacts;
pub mod control;
pub mod counts;
mod inheriting;
mod monitors;
mod moving;
pub mod plan;
mod replacing;
mod scan;
mod settling;
mod spreading;
mod status;
mod walk;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use pinfold_common::byte_rate::ByteDebt;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use prost::Message;
use tokio::sync::watch;

use self::counts::Counter;
use self::plan::away::{Assessment, AwayDetector, Observations, Rules};
use self::plan::budget::{self, Allowance};
use self::plan::gate::Gate;
use self::plan::sites::Sites;
use self::plan::spread::Spread;
use self::plan::{BYTES_PER_SECOND, Holders};
use self::status::{Incoming, Status};
use crate::allocation::Allocator;
use crate::cluster::Cluster;
use crate::cluster::changes::group_by_size;
use crate::pinset::{ItemOutcome, Outcome, PeerTable};
use crate::raft::ProposeError;

/// Interval between checks for failed members.
const DETECTION_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a peer that does not lead counts the copies for its metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(15);

/// The state of re-pinning on this peer, which its loops and `control` share.
pub struct Repin {
    cluster: Arc<Cluster>,
    allocator: Arc<Allocator>,
    assessment: watch::Sender<Arc<Assessment>>,
    status: parking_lot::Mutex<Status>,
    /// Mean size of a pin, as last reported by the local monitor. 0: unknown.
    mean_item_bytes: AtomicU64,
    counter: tokio::sync::Mutex<Counter>,
    /// Number of lost pins in the last count.
    lost: AtomicU64,
    /// Whether that count was partial.
    is_count_partial: AtomicBool,
    /// The last count of badly spread pins. `None` before the first one.
    spread: parking_lot::Mutex<Option<Spread>>,
    /// The last answer of the local monitor.
    sites: parking_lot::Mutex<Arc<Sites>>,
    /// The moves that are ahead of the limit in bytes per second.
    debt: parking_lot::Mutex<ByteDebt>,
}

impl Repin {
    pub fn new(cluster: Arc<Cluster>, allocator: Arc<Allocator>) -> Repin {
        Repin {
            cluster,
            allocator,
            assessment: watch::Sender::new(Arc::default()),
            status: parking_lot::Mutex::default(),
            mean_item_bytes: AtomicU64::new(0),
            counter: tokio::sync::Mutex::default(),
            lost: AtomicU64::new(0),
            is_count_partial: AtomicBool::new(false),
            spread: parking_lot::Mutex::default(),
            sites: parking_lot::Mutex::default(),
            debt: parking_lot::Mutex::new(ByteDebt::new(Instant::now())),
        }
    }

    /// If re-pinning has stopped because too many members are away, returns the details.
    pub fn stopped(&self) -> Option<String> {
        match &self.status.lock().gate {
            Some(Gate::Stopped(why)) => Some(why.clone()),
            Some(
                Gate::Open | Gate::Disabled | Gate::Paused | Gate::Incomplete(_) | Gate::Waiting(_) | Gate::Replacing,
            )
            | None => None,
        }
    }

    /// Why pins cannot leave their peers, if waiting does not help.
    pub fn obstacle(&self) -> Option<String> {
        let status = self.status.lock();
        if matches!(status.gate, Some(Gate::Paused | Gate::Stopped(_) | Gate::Incomplete(_))) {
            return Some(status.phase().1);
        }
        if let Some(first) = status.unsatisfied.listed.values().next() {
            return Some(format!(
                "no other peer can take {} ({})",
                count(status.unsatisfied.total, "pin"),
                first.reason
            ));
        }
        let lost = self.latest_lost();
        (lost > 0).then(|| format!("no available peer has a copy of {}", count(lost, "pin")))
    }

    fn assessment(&self) -> Arc<Assessment> {
        self.assessment.borrow().clone()
    }

    /// Returns for each member whether its copies count and whether it can get pins. Only the leader knows which IPFS
    /// nodes are down.
    pub fn holders(&self, peers: &PeerTable) -> Holders {
        let replaced = plan::heirs::replaced(peers, &self.cluster.state.facts().settings);
        Holders::new(peers, &self.assessment().ipfs_down).awaiting(replaced)
    }

    fn latest_lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    fn mean_item_bytes(&self) -> u64 {
        self.mean_item_bytes.load(Ordering::Relaxed)
    }

    pub fn spread(&self) -> Option<Spread> {
        *self.spread.lock()
    }

    /// Asks this peer's monitor for the failure domains and the disks of the peers.
    pub async fn read_sites(&self) -> pinfold_common::Result<Arc<Sites>> {
        let sites = Arc::new(monitors::sites(&self.cluster).await?);
        *self.sites.lock() = sites.clone();
        Ok(sites)
    }

    /// The failure domains by which former holders keep their copies. They are the last known ones if the monitor does
    /// not answer.
    async fn sites_for_settling(&self) -> Arc<Sites> {
        self.read_sites().await.unwrap_or_else(|_| self.sites.lock().clone())
    }

    /// Returns the limit for repairs and rebalancing: the value that an operator has set, or else the configured one. 0
    /// means none.
    pub fn bytes_per_second(&self) -> u64 {
        let set = self.cluster.state.facts().settings.get(BYTES_PER_SECOND).and_then(|rate| rate.parse().ok());
        set.unwrap_or(self.cluster.config.repin.bytes_per_second)
    }

    /// Returns what may move now, if the limit on pins per second allows `pins`.
    fn allowance(&self, pins: usize) -> Allowance {
        let config = &self.cluster.config.repin;
        let rate = self.bytes_per_second();
        let is_ahead = !self.debt.lock().wait(rate, Instant::now()).is_zero();
        let pins = if is_ahead { 0 } else { pins.min(budget::batch_size(config.max_unconfirmed_per_peer)) };
        Allowance::new(pins, rate, config.max_unconfirmed_bytes_per_peer)
    }

    /// Returns the peers that get no further pins until they have confirmed some.
    fn saturated(&self) -> Vec<PeerBytes> {
        let config = &self.cluster.config.repin;
        let limit = Incoming { pins: config.max_unconfirmed_per_peer, bytes: config.max_unconfirmed_bytes_per_peer };
        self.status.lock().saturated(limit)
    }

    async fn propose(&self, term: u64, kind: Kind) -> Result<Outcome, ProposeError> {
        self.cluster.propose(term, kind).await.map(|(_, outcome)| outcome)
    }

    /// Commits changes of pins, and returns how many succeeded. The loops retry the others.
    async fn change_pins<T: Message>(
        &self,
        term: u64,
        changes: Vec<T>,
        command: impl Fn(Vec<T>) -> Kind,
    ) -> Result<usize, ProposeError> {
        let mut changed = 0;
        // A pin that all peers held has as many former holders as the cluster has members. In a large cluster, a few
        // hundred such pins do not fit into one log entry.
        for group in group_by_size(changes.into_iter().map(|change| (change.encoded_len(), change))) {
            changed += match self.propose(term, command(group)).await? {
                Outcome::Items(items) => items.iter().filter(|item| matches!(item, ItemOutcome::Written(_))).count(),
                Outcome::Peer(_) | Outcome::Done | Outcome::Refused(_) => 0,
            };
        }
        Ok(changed)
    }

    /// Commits a replicated setting. An empty value deletes the setting.
    async fn set(&self, term: u64, key: &str, value: String) -> pinfold_common::Result<()> {
        if self.cluster.state.facts().settings.get(key).map_or("", String::as_str) == value {
            // Another peer may have become the leader a moment ago, and may have changed the setting.
            self.cluster.raft.read_index_in_term(term).await?;
            return Ok(());
        }
        self.propose(term, Kind::Setting(storage::Setting { key: key.to_owned(), value })).await?;
        Ok(())
    }
}

/// Runs all loops until `shutdown`.
pub async fn run(repin: Arc<Repin>, shutdown: Shutdown) {
    let work = async {
        tokio::join!(
            detect_failures(&repin),
            moving::run(&repin),
            settling::run(&repin),
            watch_copies(&repin),
            spreading::run(&repin)
        );
    };
    shutdown.race(work).await;
}

/// Counts the copies regularly, which updates the metrics. The leader also replaces holders that are stuck.
async fn watch_copies(repin: &Repin) {
    loop {
        match (repin.counted().await, repin.cluster.leading_term()) {
            (Ok(counted), Some(term)) => {
                if let Err(error) = replacing::move_batch(repin, term, &counted).await {
                    tracing::warn!(%error, "cannot move pins away from peers that cannot complete their copies");
                }
            }
            (Ok(_), None) => {}
            (Err(error), _) => tracing::warn!(%error, "cannot count the copies of pins"),
        }
        tokio::time::sleep(replacing::INTERVAL).await;
        if repin.cluster.leading_term().is_none() {
            tokio::time::sleep(METRICS_INTERVAL - replacing::INTERVAL).await;
        }
    }
}

async fn detect_failures(repin: &Repin) {
    let mut detector = AwayDetector::default();
    loop {
        pinfold_common::idle::doze(DETECTION_INTERVAL).await;
        match repin.cluster.leading_term() {
            Some(term) => detect_once(repin, term, &mut detector).await,
            None => {
                detector = AwayDetector::default();
                repin.assessment.send_if_modified(|known| {
                    let is_old = **known != Assessment::default();
                    *known = Arc::default();
                    is_old
                });
            }
        }
    }
}

async fn detect_once(repin: &Repin, term: u64, detector: &mut AwayDetector) {
    let facts = repin.cluster.state.facts();
    let reports = monitors::ask(&repin.cluster, &facts.peers).await;
    if let Some(bytes) = reports.mean_item_bytes {
        repin.mean_item_bytes.store(bytes, Ordering::Relaxed);
    }
    let config = &repin.cluster.config.repin;
    let contacts = repin.cluster.raft.contacts().all();
    let in_contact = contacts
        .into_iter()
        .filter(|(_, heard)| heard.elapsed() < config.contact_fresh)
        .map(|(node, _)| node)
        .collect();
    let assessment = detector.check(&Observations {
        now: Instant::now(),
        wall_seconds: Timestamp::now().seconds,
        term,
        own_node: repin.cluster.node_id,
        peers: &facts.peers,
        settings: &facts.settings,
        in_contact: &in_contact,
        own: reports.own.as_ref(),
        others: &reports.others,
        rules: Rules { grace: config.grace, ipfs_down_after: config.ipfs_down_after },
    });
    let commands = assessment.commands.clone();
    let zone_tag = pinfold_common::model::zone::tag_or_default(&config.failure_domain);
    let zones = plan::zones::changes(&facts.peers, &facts.settings, &assessment.tags, zone_tag);
    repin.assessment.send_replace(Arc::new(assessment));
    join_all(commands.into_iter().map(|kind| commit_verdict(repin, term, kind))).await;
    // The next check repeats what has failed.
    join_all(zones.into_iter().map(|zone| repin.propose(term, Kind::Setting(zone)))).await;
}

/// Commits a command of the failure detector. If that fails, the next check creates the command again.
async fn commit_verdict(repin: &Repin, term: u64, kind: Kind) {
    let (what, peer) = match &kind {
        Kind::PeerAway(away) => ("the peer is away", away.peer_id.clone()),
        Kind::PeerBack(back) => ("the peer is back", back.peer_id.clone()),
        _ => ("the maintenance of a peer has ended", Vec::new()),
    };
    let peer = peer_from_bytes(&peer).ok().map(|peer| peer.to_string());
    match repin.propose(term, kind).await {
        Ok(Outcome::Refused(refusal)) => tracing::debug!(peer, ?refusal, "{what}"),
        Ok(Outcome::Peer(_) | Outcome::Done | Outcome::Items(_)) => tracing::warn!(peer, "{what}"),
        Err(error) => tracing::debug!(peer, %error, "could not record this event in the log: {what}"),
    }
}
