//! Health, alerts and metrics, as reported by this peer's services.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::channel::call;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::peerset::{PeerState, View};
use pinfold_common::readiness::monitor_problem;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tls::ServiceKind;
use pinfold_common::{Code, Error, Result, systemd, zone};
use pinfold_doctor::Report;
use pinfold_proto::api;
use pinfold_proto::api::health_reply::Service as ServiceHealth;
use pinfold_proto::connector::NodeStatusCall;
use pinfold_proto::consensus::{ListBackupsCall, ReplicationCall, ReplicationReply};
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{Alert, AlertsCall, LatestMetricsCall, MetricNamesCall, Verdict, VerdictsCall};
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{Backup, Metric, RepinStatusCall};

use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::{Cluster, READ_DEADLINE, fanout};
use crate::webhook;

/// A service that does not answer within this time is reported as not ready.
const HEALTH_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for counting copies, which reads all pins of unavailable peers.
const COUNT_DEADLINE: Duration = Duration::from_secs(30);
/// Interval between readiness checks while the peer starts.
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of lost pins that a summary names.
const MAX_LOST_CIDS: usize = 10;

/// Groups of pins that [`Operations::summary`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Pins with fewer copies than their minimum.
    TooFewCopies,
    /// Pins that no longer have a complete copy on an available peer.
    Lost,
    /// Pins whose content has never arrived.
    Unavailable,
}

impl Operations {
    /// The readiness of each service of this peer.
    pub async fn health(&self, user: &User) -> Result<api::HealthReply> {
        user.require(Permission::Read)?;
        let (services, last_backup) = tokio::join!(service_health(&self.cluster), last_backup(&self.cluster));
        Ok(api::HealthReply { ready: services.iter().all(|service| service.ready), services, last_backup })
    }

    /// Alerts about all peers, newest first.
    pub async fn alerts(&self, user: &User) -> Result<Vec<api::Alert>> {
        user.require(Permission::Read)?;
        alerts(&self.cluster).await
    }

    /// Posts a test message from this peer.
    pub async fn test_webhook(&self, user: &User) -> Result<()> {
        user.require(Permission::Admin)?;
        let Some(webhook) = &self.webhook else {
            let (name, key) = (&self.cluster.peername, webhook::KEY);
            let why = format!("{name} has no webhook; run `ctl config set {key} <URL>` there, and restart it");
            return Err(Error::new(Code::Rejected, why));
        };
        let posted = webhook.post("Test: alerts will arrive here.").await;
        audit::record(user, "test the webhook", &audit::WHOLE, &posted);
        posted
    }

    /// The health of the whole cluster. If a service does not answer, the reply contains the error in place of its
    /// data.
    pub async fn summary(&self, user: &User) -> Result<api::SummaryReply> {
        user.require(Permission::Read)?;
        let mut pins = self.cluster.pins();
        let mut monitor = self.cluster.monitor();
        let counted = call("count copies", COUNT_DEADLINE, pins.replication(ReplicationCall { list: true }));
        let asked = call("read the health of the peers", READ_DEADLINE, monitor.verdicts(VerdictsCall {}));
        let peers = async {
            let verdicts = asked.await.map(|reply| reply.verdicts);
            let is_failed = |verdict: &&Verdict| matches!(verdict.state(), State::Suspect | State::Away);
            let failed: Vec<Vec<u8>> =
                verdicts.iter().flatten().filter(is_failed).map(|verdict| verdict.peer_id.clone()).collect();
            (fanout::count_held(&self.cluster, &failed).await, verdicts)
        };
        let (counted, alerts, (held, verdicts), repairs_paused) =
            tokio::join!(counted, alerts(&self.cluster), peers, are_repairs_paused(&self.cluster));
        let reported = verdicts.and_then(|verdicts| Ok((verdicts, alerts?)));
        let view = self.cluster.view();
        let missing_peers = self.min_copies.saturating_sub(view.peerset.storing().count() as u64);
        let summary = summarize(&view, &self.cluster.zone_tag, counted, reported, &held);
        Ok(api::SummaryReply { missing_peers, repairs_paused, ..summary })
    }

    /// Returns the CIDs of the pins in one of these groups. If there are more than 10,000, some are missing. The result
    /// is a condition for a search, which hides the pins of others from a tenant.
    pub async fn short_pins(&self, user: &User, shortage: Shortage) -> Result<BTreeSet<Vec<u8>>> {
        user.require_own(Permission::Read)?;
        let mut pins = self.cluster.pins();
        let listed = pins.replication(ReplicationCall { list: true });
        let reply = call("list the pins with too few copies", COUNT_DEADLINE, listed).await?;
        let cids = match shortage {
            Shortage::TooFewCopies => reply.under_replicated_cids,
            Shortage::Lost => reply.lost_cids,
            Shortage::Unavailable => reply.unavailable_cids,
        };
        Ok(cids.into_iter().collect())
    }

    /// Explains the problems of this peer, and the problems of the cluster that this peer can detect.
    pub async fn diagnose(&self, user: &User) -> Result<Report> {
        user.require(Permission::Read)?;
        self.doctor.examine().await
    }

    pub async fn metric_names(&self, user: &User) -> Result<Vec<String>> {
        user.require(Permission::Read)?;
        let reply =
            call("list metrics", READ_DEADLINE, self.cluster.monitor().metric_names(MetricNamesCall {})).await?;
        Ok(reply.names)
    }

    /// The latest value of a metric from each peer.
    pub async fn metrics(&self, user: &User, name: String) -> Result<Vec<Metric>> {
        user.require(Permission::Read)?;
        let request = LatestMetricsCall { name };
        Ok(call("read metrics", READ_DEADLINE, self.cluster.monitor().latest_metrics(request)).await?.metrics)
    }
}

/// Tells systemd when all services of this peer are ready. Until then, reports which service is not ready, and why.
pub async fn report_readiness(cluster: Arc<Cluster>, shutdown: Shutdown) {
    while systemd::is_listening() {
        match service_health(&cluster).await.iter().find(|service| !service.ready) {
            None => return systemd::ready("the peer is ready"),
            Some(service) => systemd::status(&format!("waiting for {}: {}", service.name, service.reason)),
        }
        if shutdown.race(tokio::time::sleep(STARTING_POLL_INTERVAL)).await.is_none() {
            return;
        }
    }
}

async fn service_health(cluster: &Cluster) -> Vec<ServiceHealth> {
    let (monitor, connector) = tokio::join!(monitor_health(cluster), connector_health(cluster));
    vec![consensus_health(cluster), monitor, connector, service(ServiceKind::Gateway, Ok(()))]
}

fn consensus_health(cluster: &Cluster) -> ServiceHealth {
    let view = cluster.view();
    service(ServiceKind::Consensus, if view.ready { Ok(()) } else { Err(view.not_ready_reason.clone()) })
}

async fn monitor_health(cluster: &Cluster) -> ServiceHealth {
    let answer =
        call("read the health of the peers", HEALTH_DEADLINE, cluster.monitor().verdicts(VerdictsCall {})).await;
    let health = match answer {
        Ok(reply) => monitor_problem(&reply).map_or(Ok(()), |problem| Err(problem.to_owned())),
        Err(error) => Err(error.message),
    };
    service(ServiceKind::Monitor, health)
}

async fn connector_health(cluster: &Cluster) -> ServiceHealth {
    match call("read the status of the IPFS node", HEALTH_DEADLINE, cluster.node().status(NodeStatusCall {})).await {
        Ok(reply) if reply.ready => {
            // Even a ready node can have a notice for the operator.
            let reason = reply.ipfs.unwrap_or_default().notice;
            ServiceHealth { reason, ..service(ServiceKind::Connector, Ok(())) }
        }
        Ok(reply) => service(ServiceKind::Connector, Err(reply.not_ready_reason)),
        Err(error) => service(ServiceKind::Connector, Err(error.message)),
    }
}

fn service(kind: ServiceKind, health: Result<(), String>) -> ServiceHealth {
    ServiceHealth { name: kind.name().to_owned(), ready: health.is_ok(), reason: health.err().unwrap_or_default() }
}

/// Only the leader knows. If it does not answer, the summary has other concerns.
async fn are_repairs_paused(cluster: &Cluster) -> bool {
    if cluster.view().leader.is_none() {
        return false;
    }
    let status =
        call("read the status of repairs", HEALTH_DEADLINE, cluster.repin().status(RepinStatusCall::default())).await;
    status.is_ok_and(|status| status.phase() == Phase::Paused)
}

/// The newest undamaged backup.
async fn last_backup(cluster: &Cluster) -> Option<Backup> {
    let answer = call("list backups", HEALTH_DEADLINE, cluster.state().list_backups(ListBackupsCall {})).await;
    answer.ok()?.backups.into_iter().find(|backup| backup.damage.is_empty())
}

async fn alerts(cluster: &Cluster) -> Result<Vec<api::Alert>> {
    let reply = call("list alerts", READ_DEADLINE, cluster.monitor().alerts(AlertsCall {})).await?;
    Ok(reply.alerts.into_iter().map(public_alert).collect())
}

fn public_alert(alert: Alert) -> api::Alert {
    let Alert { metric, triggered_at, resolved_at, what, peer_id, subject } = alert;
    api::Alert { peer_id, subject, what, metric, triggered_at, resolved_at }
}

fn summarize(
    view: &View,
    zone_tag: &str,
    counted: Result<ReplicationReply>,
    reported: Result<(Vec<Verdict>, Vec<api::Alert>)>,
    held: &HashMap<Vec<u8>, u64>,
) -> api::SummaryReply {
    let (counts, pins_error) = match counted {
        Ok(counts) => (counts, String::new()),
        Err(error) => (ReplicationReply::default(), error.message),
    };
    let ((verdicts, mut alerts), monitor_error) = match reported {
        Ok(reported) => (reported, String::new()),
        Err(error) => (Default::default(), error.message),
    };
    alerts.retain(|alert| alert.resolved_at.is_none());
    api::SummaryReply {
        pins: counts.pins,
        under_replicated: counts.under_replicated,
        over_replicated: counts.over_replicated,
        lost: counts.lost,
        unavailable: counts.unavailable,
        damaged: counts.damaged,
        copying: counts.copying,
        badly_spread: counts.badly_spread,
        backups: counts.backups,
        lost_cids: counts.lost_cids.into_iter().take(MAX_LOST_CIDS).collect(),
        at_least: counts.partial,
        pins_error,
        peers: peers_health(view, zone_tag, verdicts, held),
        leaderless: view.leader.is_none(),
        missing_peers: 0,
        repairs_paused: false,
        firing: alerts,
        monitor_error,
    }
}

fn peers_health(
    view: &View,
    zone_tag: &str,
    verdicts: Vec<Verdict>,
    held: &HashMap<Vec<u8>, u64>,
) -> Vec<api::PeerHealth> {
    let storing: BTreeSet<Vec<u8>> = view.peerset.storing().map(|peer| peer.peer_id.to_bytes()).collect();
    // `None` for a witness, and for a peer whose tags have not arrived.
    let has_zone = |verdict: &Verdict| {
        let is_known = storing.contains(&verdict.peer_id) && !verdict.tags.is_empty();
        is_known.then(|| zone::in_tags(&verdict.tags, zone_tag).is_some())
    };
    let has_zones = verdicts.iter().any(|verdict| has_zone(verdict) == Some(true));
    let health = |verdict: Verdict| {
        let lacks_zone = has_zones && has_zone(&verdict) == Some(false);
        api::PeerHealth { lacks_zone, ..peer_health(view, zone_tag, verdict, held) }
    };
    verdicts.into_iter().map(health).collect()
}

fn peer_health(view: &View, zone_tag: &str, verdict: Verdict, held: &HashMap<Vec<u8>, u64>) -> api::PeerHealth {
    let row = peer_from_bytes(&verdict.peer_id).ok().and_then(|peer| view.peerset.get(&peer));
    let is_draining = row.is_some_and(|row| row.state == PeerState::Draining);
    let state = match (verdict.state(), is_draining) {
        (State::Healthy | State::Unspecified, true) => "draining",
        (State::Healthy, false) => "healthy",
        (State::Suspect, _) => "suspect",
        (State::Away, _) => "away",
        (State::Unspecified, false) => "unknown",
    };
    api::PeerHealth {
        zone: zone::in_tags(&verdict.tags, zone_tag).unwrap_or_default().to_owned(),
        lacks_zone: false,
        public: verdict.ipfs.is_some_and(|ipfs| ipfs.public),
        held_unpins: held.get(&verdict.peer_id).copied().unwrap_or(0),
        peer_id: verdict.peer_id,
        peername: verdict.peername,
        state: state.to_owned(),
        ipfs_down: verdict.ipfs_down,
        degraded: verdict.degraded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_is_not_ready_has_a_reason() {
        assert!(service(ServiceKind::Monitor, Ok(())).ready);
        let failing = service(ServiceKind::Monitor, Err("away".to_owned()));
        assert_eq!((failing.ready, failing.reason.as_str(), failing.name.as_str()), (false, "away", "monitor-svc"));
    }

    /// If one service does not answer, the summary still contains the data of the other. Resolved alerts are left out.
    // guarantees: H10
    #[test]
    fn a_summary_without_one_service_has_the_data_of_the_other() {
        let counts = ReplicationReply { pins: 9, lost: 2, ..ReplicationReply::default() };
        let held = HashMap::from([(vec![1], 3)]);
        let summary =
            summarize(&View::default(), "group", Ok(counts), Err(Error::unavailable("monitor is away")), &held);
        assert_eq!((summary.pins, summary.lost, summary.monitor_error.as_str()), (9, 2, "monitor is away"));
        let resolved = api::Alert { resolved_at: Some(Default::default()), ..api::Alert::default() };
        let verdict = Verdict { peer_id: vec![1], state: State::Suspect as i32, ipfs_down: true, ..Verdict::default() };
        let reported = Ok((vec![verdict], vec![resolved, api::Alert::default()]));
        let summary =
            summarize(&View::default(), "group", Err(Error::unavailable("consensus is away")), reported, &held);
        assert_eq!((summary.firing.len(), summary.pins_error.as_str()), (1, "consensus is away"));
        let peer = &summary.peers[0];
        assert_eq!((peer.state.as_str(), peer.ipfs_down, peer.held_unpins), ("suspect", true, 3));
    }
}
