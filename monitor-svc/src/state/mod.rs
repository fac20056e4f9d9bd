//! The monitor's whole state: the peerset, metrics, pings, times of Raft messages, reservations and alerts.
//! `state_task` owns the state and passes in the current time, so all functions are synchronous and read no clock.
//!
//! This module updates the state. `allocation` and `verdicts` answer requests with it, `checks` raises alerts, and
//! `troubles` keeps what the peers report about themselves.

mod allocation;
mod checks;
#[cfg(test)]
mod tests;
mod troubles;
mod verdicts;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::metric::{FREESPACE, MAX_NAMES_PER_PEER, PING, REPOSIZE};
use pinfold_common::model::peerset::{PeerState, View};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::monitor::{ConnectionTest, PeerPing, PingDetail, PullReply, TroubleReport};
use pinfold_proto::types::{IpfsId, Metric};

use crate::alerts::Alerts;
use crate::allocator::{RepoUsage, Reservations};
use crate::clock::Now;
use crate::connectivity::truncate_tests;
use crate::error::MonitorError;
use crate::failure_detector::FailureDetector;
use crate::latest_metrics::{Delivery, LatestMetrics, ReceivedMetric, Update};
use crate::ping::{OwnPing, truncate_detail, truncate_ipfs};

/// Maximum number of metrics in one message.
const MAX_METRICS_PER_PUSH: usize = MAX_NAMES_PER_PEER + 1;
/// Time for which a [`LeaderReport`] is valid. consensus-svc repeats it at least once per second.
const LEADER_REPORT_TTL: Duration = Duration::from_secs(10);

/// What only the leader's consensus service knows. Empty if this peer does not lead.
#[derive(Clone, Debug, Default)]
pub struct LeaderReport {
    /// Why re-pinning has stopped. Empty if it has not.
    pub repin_stopped: String,
    /// The members that do not follow the log.
    pub stragglers: Vec<PeerId>,
}

/// The settings of the monitor's state.
#[derive(Clone, Debug)]
pub struct Settings {
    pub own: PeerId,
    pub peername: String,
    /// TTL of this peer's pings. Also the timeout for members that have not sent a ping yet.
    pub ping_ttl: Duration,
    pub allocate_by: Vec<String>,
    pub pinqueue_bucket: u64,
}

/// A member's last ping, and the time at which it was received.
#[derive(Clone, Debug)]
struct LastPing {
    detail: PingDetail,
    at: Instant,
    /// The times of the first and the last ping of the latest failure of the IPFS node or its connector.
    failure: Option<(Instant, Instant)>,
    /// Since when all pings have said that everything works.
    working_since: Option<Instant>,
    /// The last ping at which that had lasted for [`LastPing::CATCH_UP`].
    worked_at: Option<Instant>,
}

impl LastPing {
    /// A failure lasts until the node has worked for this time, so that a connector that crashes in a loop counts as down.
    const RECOVERY: Duration = Duration::from_secs(60);
    /// The time that a peer gets to carry out what it has missed. A longer pause between its pings counts as an outage.
    const CATCH_UP: Duration = Duration::from_secs(30);

    fn new(detail: PingDetail, at: Instant, before: Option<&LastPing>) -> LastPing {
        let has_recovered = |before: &&LastPing| {
            before
                .failure
                .is_some_and(|(_, last)| before.at > last && at.saturating_duration_since(last) > Self::RECOVERY)
        };
        let mut failure = before.filter(|before| !has_recovered(before)).and_then(|before| before.failure);
        if detail.ipfs_down || detail.degraded.iter().any(|service| service == ServiceKind::Connector.name()) {
            failure = Some((failure.map_or(at, |(first, _)| first), at));
        }

        let recent = before.filter(|before| at.saturating_duration_since(before.at) <= Self::CATCH_UP);
        let is_working = !detail.ipfs_down && detail.degraded.is_empty();
        let working_since = is_working.then(|| recent.and_then(|before| before.working_since).unwrap_or(at));
        let has_caught_up = working_since.is_some_and(|since| at.saturating_duration_since(since) >= Self::CATCH_UP);
        let worked_at = if has_caught_up { Some(at) } else { before.and_then(|before| before.worked_at) };
        LastPing { failure, working_since, worked_at, detail: truncate_detail(detail), at }
    }

    /// Returns how long the IPFS node had been down when the last ping was sent. What has happened since then is
    /// unknown.
    fn ipfs_down_for(&self) -> Duration {
        let lasting = self.failure.filter(|(_, last)| *last == self.at);
        lasting.map_or(Duration::ZERO, |(first, last)| last.saturating_duration_since(first))
    }
}

/// The last invalid metric received from a member.
#[derive(Clone, Debug)]
struct Rejection {
    why: String,
    at: Instant,
}

pub struct MonitorState {
    settings: Settings,
    /// Sequence number of this peer's next metric.
    next_sequence: u64,
    /// The content of this peer's pings: the status of its IPFS node, and its services that do not respond.
    own_ipfs: IpfsId,
    own_degraded: Vec<ServiceKind>,
    /// What this peer's gateway has last reported, and when.
    own_troubles: Option<(TroubleReport, Instant)>,
    view: Arc<View>,
    metrics: LatestMetrics,
    detector: FailureDetector,
    reservations: Reservations,
    last_pings: HashMap<PeerId, LastPing>,
    rejections: HashMap<PeerId, Rejection>,
    /// For each member, whether this peer can connect to its services.
    connection_tests_of: HashMap<PeerId, Vec<ConnectionTest>>,
    /// For each member, whether it can connect to the services of this peer, and when it reported the result.
    connection_tests_by: HashMap<PeerId, (Vec<ConnectionTest>, Instant)>,
    /// The last report of consensus-svc, and when it arrived.
    leader_report: Option<(LeaderReport, Instant)>,
    leader: Option<PeerId>,
    alerts: Alerts,
    /// False while allocations wait for the first metrics of all members after a start. Later, an allocation waits for
    /// the metrics of a new member only if there are too few other peers.
    is_warm: bool,
}

impl MonitorState {
    pub fn new(settings: Settings, now: Now) -> MonitorState {
        MonitorState {
            // Sequence numbers start at the wall clock, so that they are normally higher after a restart than before.
            next_sequence: u64::try_from(now.wall.unix_nanos() / 1000).unwrap_or(0),
            own_ipfs: IpfsId::default(),
            own_degraded: Vec::new(),
            own_troubles: None,
            metrics: LatestMetrics::default(),
            detector: FailureDetector::new(settings.own, settings.ping_ttl, now.instant),
            reservations: Reservations::new(now.instant),
            last_pings: HashMap::new(),
            rejections: HashMap::new(),
            connection_tests_of: HashMap::new(),
            connection_tests_by: HashMap::new(),
            leader_report: None,
            leader: None,
            alerts: Alerts::default(),
            view: Arc::new(View::default()),
            is_warm: false,
            settings,
        }
    }

    /// Updates the failure detector. Call it every `OBSERVE_INTERVAL` and before any other method.
    pub fn observe(&mut self, now: Now) {
        self.detector.observe(now.instant);
        if !self.is_warm {
            self.is_warm = self.warm_up_reason(now).is_none();
        }
    }

    /// Replaces the peerset with a newer version.
    pub fn set_view(&mut self, view: Arc<View>, now: Now) {
        if view.leader.is_some() && view.leader != self.leader {
            if self.leader.is_some() {
                self.detector.restart_timeouts(now.instant);
            }
            self.leader = view.leader;
        }
        self.view = view;
        let members = self.view.peerset.peers.iter().filter(|info| info.state != PeerState::Removed);
        self.detector.set_members(members.map(|info| info.peer_id), now.instant);
        self.drop_outdated(now);
        metrics::gauge!("pinfold_monitor_members").set(self.view.peerset.peers.len() as f64);
    }

    /// Drops data about former members, and data that has expired.
    fn drop_outdated(&mut self, now: Now) {
        let detector = &self.detector;
        let own = self.settings.own;
        let is_kept = |peer: &PeerId| *peer == own || detector.is_member(peer);
        self.metrics.retain(is_kept, now.instant);
        self.reservations.retain(is_kept);
        self.last_pings.retain(|peer, _| is_kept(peer));
        self.rejections.retain(|peer, _| is_kept(peer));
        self.connection_tests_of.retain(|peer, _| is_kept(peer));
        self.connection_tests_by.retain(|peer, _| is_kept(peer));
        checks::log_resolved(&self.alerts.resolve_where(now.wall, |peer, _| !is_kept(peer)));
    }

    fn take_sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence - 1
    }

    /// Stores metrics from this peer's own connector. If some are invalid, all others are stored, and the first error
    /// is returned.
    pub fn publish(&mut self, metrics: Vec<Metric>, now: Now) -> Result<(), MonitorError> {
        check_count(metrics.len())?;
        let mut outcome = Ok(());
        for metric in metrics {
            if metric.name == PING {
                let error = MonitorError::Metric { name: metric.name, why: "only the monitor publishes pings" };
                outcome = outcome.and(Err(error));
                continue;
            }
            let sent_at_ns = if metric.sent_at_ns == 0 { now.wall.unix_nanos() } else { metric.sent_at_ns };
            let metric = Metric { sequence: self.take_sequence(), sent_at_ns, ..metric };
            outcome = outcome.and(self.accept(self.settings.own, metric, Delivery::Direct, now).map(drop));
        }
        outcome
    }

    /// Sets the status of this peer's IPFS node. Returns whether it has changed.
    pub fn set_own_ipfs(&mut self, ipfs: IpfsId) -> bool {
        let ipfs = truncate_ipfs(ipfs);
        let is_new = self.own_ipfs != ipfs;
        self.own_ipfs = ipfs;
        is_new
    }

    /// Records which services of this peer do not respond.
    pub fn set_own_degraded(&mut self, services: Vec<ServiceKind>) {
        self.own_degraded = services;
    }

    /// Creates this peer's next ping, and records it like the pings of other peers.
    pub fn ping(&mut self, now: Now) -> OwnPing {
        let sequence = self.take_sequence();
        let Settings { peername, ping_ttl, .. } = &self.settings;
        let ping = OwnPing::new(peername, *ping_ttl, sequence, &self.own_ipfs, &self.own_degraded, now);
        let ping = ping.with_troubles(self.own_troubles(now).cloned());
        if let Some((metric, detail)) = ping.to_send(now) {
            self.record(self.settings.own, vec![metric], Some(detail), now);
        }
        ping
    }

    /// Returns this peer's own metrics that have not expired, to send them to other members.
    pub fn own_metrics(&self, now: Now) -> Vec<ReceivedMetric> {
        let own = self.metrics.of(&self.settings.own);
        let is_ours = |entry: &&ReceivedMetric| entry.metric().name != PING && entry.delivery() == Delivery::Direct;
        own.filter(is_ours).filter(|entry| !entry.is_expired(now.instant)).cloned().collect()
    }

    /// Stores the metrics and the ping of a member. Skips invalid metrics and counts them.
    pub fn push(
        &mut self,
        from: PeerId,
        metrics: Vec<Metric>,
        ping: Option<PingDetail>,
        now: Now,
    ) -> Result<(), MonitorError> {
        check_count(metrics.len())?;
        if self.detector.is_member(&from) {
            self.record(from, metrics, ping, now);
        }
        Ok(())
    }

    fn record(&mut self, from: PeerId, metrics: Vec<Metric>, ping: Option<PingDetail>, now: Now) {
        for metric in metrics {
            let is_ping = metric.name == PING;
            let ttl = Duration::from_millis(metric.ttl_ms);
            match self.accept(from, metric, Delivery::Direct, now) {
                Ok(Update::Stored) if is_ping => self.detector.record_ping(&from, now.instant, ttl),
                Ok(Update::Stored | Update::Outdated) => {}
                Err(error) => {
                    metrics::counter!("pinfold_monitor_metrics_refused_total").increment(1);
                    tracing::debug!(peer = %from, %error, "ignoring an invalid metric");
                    self.rejections.insert(from, Rejection { why: error.to_string(), at: now.instant });
                }
            }
        }
        if let Some(detail) = ping {
            let last_ping = LastPing::new(detail, now.instant, self.last_pings.get(&from));
            self.last_pings.insert(from, last_ping);
        }
    }

    fn accept(&mut self, peer: PeerId, metric: Metric, delivery: Delivery, now: Now) -> Result<Update, MonitorError> {
        let is_space = metric.name == FREESPACE || metric.name == REPOSIZE;
        let usage = RepoUsage { bytes: metric.used_bytes, items: metric.pinned_items };
        let update = self.metrics.accept(peer, metric, delivery, now.instant, now.wall.unix_nanos())?;
        if is_space && update == Update::Stored {
            self.reservations.update_usage(&peer, usage);
        }
        Ok(update)
    }

    /// Returns all data that another monitor needs when it has just started.
    pub fn export(&self, now: Now) -> PullReply {
        let pings = self.last_pings.iter().map(|(peer, last_ping)| PeerPing {
            peer_id: peer.to_bytes(),
            ping: Some(last_ping.detail.clone()),
            age_ms: millis(now.instant.saturating_duration_since(last_ping.at)),
        });
        PullReply {
            metrics: self.metrics.unexpired(now.instant).map(|entry| entry.forwarded(now.instant)).collect(),
            pings: pings.collect(),
            incidents: self.alerts.export(now.wall),
        }
    }

    /// Merges the data of another monitor. After a start, this monitor therefore need not wait for the next pings and
    /// metrics.
    pub fn import(&mut self, from: PeerId, reply: PullReply, now: Now) {
        let mut ping_ttls: HashMap<PeerId, Duration> = HashMap::new();
        let mut outdated_pings = Vec::new();
        for metric in reply.metrics {
            let Ok(peer) = peer_from_bytes(&metric.peer) else { continue };
            // The other monitor may have data about this peer from before a restart. This peer's old metrics are still
            // useful, but its old pings are not.
            let is_useful = peer != self.settings.own || metric.name != PING;
            if !is_useful || !self.detector.is_member(&peer) {
                continue;
            }
            let is_ping = metric.name == PING;
            if is_ping {
                ping_ttls.insert(peer, Duration::from_millis(metric.ttl_ms));
            }
            let delivery = if peer == from { Delivery::Direct } else { Delivery::Forwarded };
            match self.accept(peer, metric, delivery, now) {
                Ok(Update::Outdated) if is_ping => outdated_pings.push(peer),
                Ok(Update::Stored | Update::Outdated) => {}
                Err(error) => tracing::debug!(%from, %peer, %error, "ignoring an invalid metric from another monitor"),
            }
        }
        for PeerPing { peer_id, ping, age_ms } in reply.pings {
            let (Ok(peer), Some(detail)) = (peer_from_bytes(&peer_id), ping) else { continue };
            let Some(at) = now.instant.checked_sub(Duration::from_millis(age_ms)) else { continue };
            if peer == self.settings.own || !self.detector.is_member(&peer) {
                continue;
            }
            // The ping metric contains the remaining TTL. If there is no such metric, the ping has expired. The TTL is
            // limited, so that a faulty member cannot make a failed one look alive for long.
            let ttl =
                ping_ttls.get(&peer).map(|left| (*left).min(self.settings.ping_ttl) + now.instant.duration_since(at));
            self.detector.record_ping(&peer, at, ttl.unwrap_or(Duration::ZERO));
            // `at` is too late by the time that the reply took, so it cannot tell alone which ping is newer.
            if self.last_pings.get(&peer).is_none_or(|known| known.at < at && !outdated_pings.contains(&peer)) {
                self.last_pings.insert(peer, LastPing::new(detail, at, None));
            }
        }
        // Skip alerts that are still firing if this monitor cannot resolve them. Otherwise, they would fire forever.
        let mut incidents = reply.incidents;
        incidents.retain(|incident| incident.resolved || checks::can_resolve_imported(&incident.subject));
        self.alerts.import(incidents, now.wall);
        self.drop_outdated(now);
    }

    /// Records whether this peer can connect to the services of `peer`.
    pub fn set_connection_tests_of(&mut self, peer: PeerId, tests: Vec<ConnectionTest>) {
        if self.detector.is_member(&peer) {
            self.connection_tests_of.insert(peer, tests);
        }
    }

    pub fn connection_tests_of(&self, peer: &PeerId) -> Vec<ConnectionTest> {
        self.connection_tests_of.get(peer).cloned().unwrap_or_default()
    }

    /// Records whether `peer` can connect to the services of this peer.
    pub fn set_connection_tests_by(&mut self, peer: PeerId, tests: Vec<ConnectionTest>, now: Now) {
        if self.detector.is_member(&peer) {
            self.connection_tests_by.insert(peer, (truncate_tests(tests), now.instant));
        }
    }

    /// Records when each member last sent a Raft message, and what else consensus-svc has reported.
    pub fn record_contacts(&mut self, ages: &[(PeerId, Duration)], report: LeaderReport, now: Now) {
        self.leader_report = Some((report, now.instant));
        for (peer, age) in ages {
            if let Some(received_at) = now.instant.checked_sub(*age) {
                self.detector.record_contact(peer, received_at);
            }
        }
    }

    fn leader_report(&self, now: Now) -> Option<&LeaderReport> {
        self.leader_report.as_ref().filter(|(_, at)| now.instant < *at + LEADER_REPORT_TTL).map(|(report, _)| report)
    }

    fn is_straggler(&self, peer: &PeerId, now: Now) -> bool {
        self.leader_report(now).is_some_and(|report| report.stragglers.contains(peer))
    }

    /// The services of `peer` to which this peer cannot connect.
    fn closed_ports(&self, peer: &PeerId) -> Vec<ConnectionTest> {
        let tests = self.connection_tests_of.get(peer).into_iter().flatten();
        tests.filter(|test| !test.error.is_empty()).cloned().collect()
    }

    /// The newest usable metric of each member, with its remaining TTL, ordered by peer ID.
    pub fn latest_metrics(&self, name: &str, now: Now) -> Vec<Metric> {
        self.metrics.latest(name, now.instant).into_iter().map(|entry| entry.forwarded(now.instant)).collect()
    }

    pub fn metric_names(&self) -> Vec<String> {
        self.metrics.names()
    }

    pub fn alerts(&self) -> &Alerts {
        &self.alerts
    }
}

fn check_count(count: usize) -> Result<(), MonitorError> {
    match count {
        0..=MAX_METRICS_PER_PUSH => Ok(()),
        _ => Err(MonitorError::TooMany { what: "metrics in one message", count, limit: MAX_METRICS_PER_PUSH }),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
