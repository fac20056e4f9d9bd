//! `pinfold.monitor.v1.Monitor`: gives the other services of this peer access to metrics, alerts, the state of all
//! members and the allocator.

use std::time::Duration;

use pinfold_common::Error;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::monitor::monitor_server::Monitor;
use pinfold_proto::monitor::{
    self as wire, AlertsCall, AlertsReply, AllocateReply, AllocateRequest, ContactReport, ContactsReply,
    LatestMetricsCall, LatestMetricsReply, MetricNamesCall, MetricNamesReply, PublishCall, PublishReply, VerdictsCall,
    VerdictsReply,
};
use tonic::{Request, Response, Status, Streaming};

use super::allocation::allocate;
use crate::alerts::Alert;
use crate::state::LeaderReport;
use crate::state_task::StateHandle;

/// Maximum time between two reports about received Raft messages. consensus-svc normally sends a report every second,
/// so it must have stopped if none arrives for this long.
const CONTACTS_SILENCE: Duration = Duration::from_secs(10);

pub(super) struct MonitorService {
    pub(super) state: StateHandle,
    pub(super) shutdown: Shutdown,
}

#[tonic::async_trait]
impl Monitor for MonitorService {
    async fn publish(&self, request: Request<PublishCall>) -> Result<Response<PublishReply>, Status> {
        let PublishCall { service, metrics, ipfs } = request.into_inner();
        tracing::debug!(service, metrics = metrics.len(), "received metrics from a local service");
        self.state.publish(metrics, ipfs).await?;
        Ok(Response::new(PublishReply {}))
    }

    async fn contacts(&self, request: Request<Streaming<ContactReport>>) -> Result<Response<ContactsReply>, Status> {
        let mut reports = request.into_inner();
        loop {
            let next = tokio::time::timeout(CONTACTS_SILENCE, reports.message());
            let Some(next) = self.shutdown.race(next).await else {
                return Err(Error::unavailable("receive Raft contacts: this monitor is stopping").into());
            };
            let Ok(report) = next else {
                return Err(Error::unavailable(format!(
                    "receive Raft contacts: no report within {CONTACTS_SILENCE:?}"
                ))
                .into());
            };
            let Some(ContactReport { contacts, repin_stopped, stragglers }) = report? else {
                return Ok(Response::new(ContactsReply {}));
            };
            // Skip invalid peer IDs.
            let ages = contacts.iter().filter_map(|contact| {
                Some((peer_from_bytes(&contact.peer_id).ok()?, Duration::from_millis(contact.age_ms)))
            });
            let stragglers = stragglers.iter().filter_map(|peer| peer_from_bytes(peer).ok()).collect();
            self.state.record_contacts(ages.collect(), LeaderReport { repin_stopped, stragglers }).await?;
        }
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateReply>, Status> {
        allocate(&self.state, request.into_inner()).await
    }

    async fn latest_metrics(
        &self,
        request: Request<LatestMetricsCall>,
    ) -> Result<Response<LatestMetricsReply>, Status> {
        let metrics = self.state.latest_metrics(request.into_inner().name).await?;
        Ok(Response::new(LatestMetricsReply { metrics }))
    }

    async fn metric_names(&self, _: Request<MetricNamesCall>) -> Result<Response<MetricNamesReply>, Status> {
        Ok(Response::new(MetricNamesReply { names: self.state.metric_names().await? }))
    }

    async fn verdicts(&self, _: Request<VerdictsCall>) -> Result<Response<VerdictsReply>, Status> {
        let verdicts = self.state.verdicts().await?;
        Ok(Response::new(verdicts.into()))
    }

    async fn alerts(&self, _: Request<AlertsCall>) -> Result<Response<AlertsReply>, Status> {
        let alerts = self.state.alerts().await?.into_iter().map(encode).collect();
        Ok(Response::new(AlertsReply { alerts }))
    }
}

fn encode(alert: Alert) -> wire::Alert {
    wire::Alert {
        metric: Some(alert.metric),
        triggered_at: Some(alert.triggered_at.into()),
        resolved_at: alert.resolved_at.map(Into::into),
        what: alert.what,
        peer_id: alert.peer.to_bytes(),
        subject: alert.subject,
    }
}
