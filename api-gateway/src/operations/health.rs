//! Health, alerts and metrics, as reported by this peer's services.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::program::readiness::monitor_problem;
use pinfold_common::program::systemd;
use pinfold_common::rpc::channel::call;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Code, Error, Result};
use pinfold_doctor::Report;
use pinfold_proto::api;
use pinfold_proto::api::health_reply::Service as ServiceHealth;
use pinfold_proto::connector::NodeStatusCall;
use pinfold_proto::consensus::{ListBackupsCall, ReplicationCall};
use pinfold_proto::monitor::{Alert, AlertsCall, LatestMetricsCall, MetricNamesCall, VerdictsCall};
use pinfold_proto::types::{Backup, Metric, NetworkStep, NetworkTrialCall};
use tonic::Streaming;

use super::{Operations, Permission, audit};
use crate::auth::User;
use crate::cluster::{Cluster, READ_DEADLINE};
use crate::webhook;

/// A service that does not answer within this time is reported as not ready.
const HEALTH_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout for counting copies, which reads all pins of unavailable peers.
const COUNT_DEADLINE: Duration = Duration::from_secs(30);
/// Interval between readiness checks while the peer starts.
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(500);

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
        let reply = call("list alerts", READ_DEADLINE, self.cluster.monitor().alerts(AlertsCall {})).await?;
        Ok(reply.alerts.into_iter().map(public_alert).collect())
    }

    /// Posts a test message from this peer.
    pub async fn test_webhook(&self, user: &User) -> Result<()> {
        user.require(Permission::Admin)?;
        let Some(webhook) = &self.webhook else {
            let (name, key) = (&self.cluster.peername, webhook::KEY);
            let why = format!("{name} has no webhook; run `ctl config set {key} <URL>` there, and restart it");
            return Err(Error::new(Code::Rejected, why));
        };
        let posted = webhook.post("Test: alerts will arrive here.").await.map_err(|failure| failure.error);
        audit::record(user, "test the webhook", &audit::WHOLE, &posted);
        posted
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

    /// The verdict, and what probing all peers adds to it.
    pub async fn diagnose(&self, user: &User) -> Result<Report> {
        user.require(Permission::Read)?;
        self.doctor.examine().await
    }

    /// Lets this peer's embedded node try the IPFS network.
    pub async fn try_network(&self, user: &User, request: NetworkTrialCall) -> Result<Streaming<NetworkStep>> {
        user.require(Permission::Admin)?;
        if !request.cid.is_empty() && self.is_secret(&cid_from_bytes(&request.cid)?).await? {
            return Err(Error::rejected("this CID is private, so no other node is asked for it"));
        }
        audit::started(user, "try the IPFS network", &audit::WHOLE);
        call("try the IPFS network", READ_DEADLINE, self.cluster.node().try_network(request)).await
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

/// The newest undamaged backup.
async fn last_backup(cluster: &Cluster) -> Option<Backup> {
    let answer = call("list backups", HEALTH_DEADLINE, cluster.state().list_backups(ListBackupsCall {})).await;
    answer.ok()?.backups.into_iter().find(|backup| backup.damage.is_empty())
}

pub(super) fn public_alert(alert: Alert) -> api::Alert {
    let Alert { metric, triggered_at, resolved_at, what, peer_id, subject } = alert;
    api::Alert { peer_id, subject, what, metric, triggered_at, resolved_at }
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
}
