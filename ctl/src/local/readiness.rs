//! Asks the services of a local peer whether they are ready. The check uses the peer's own certificate, so it needs no
//! API credentials.

use std::time::Duration;

use pinfold_common::config::File;
use pinfold_common::program::readiness::monitor_problem;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::api::{HealthReply, health_reply};
use pinfold_proto::connector::NodeStatusCall;
use pinfold_proto::connector::node_client::NodeClient;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::state_client::StateClient;
use pinfold_proto::consensus::{ListBackupsCall, StatusCall};
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::channels;

/// A service that does not answer within this time is not ready.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);

pub struct Services {
    channels: Channels,
    consensus: String,
    monitor: String,
    connector: String,
    gateway: Channel,
}

impl Services {
    /// `gateway` is a channel to the public API.
    pub fn new(file: &File, gateway: Channel) -> Result<Services> {
        Ok(Services {
            channels: channels(file)?,
            consensus: file.local(ServiceKind::Consensus)?,
            monitor: file.local(ServiceKind::Monitor)?,
            connector: file.local(ServiceKind::Connector)?,
            gateway,
        })
    }

    /// Returns the first service that is not ready, with the reason.
    pub async fn not_ready(&self) -> Option<String> {
        self.ask().await.into_iter().find_map(|(service, answer)| match answer {
            Ok(Answer { is_ready: true, .. }) => None,
            Ok(Answer { is_ready: false, reason }) => Some(format!("{service}: {reason}")),
            Err(Error { code: Code::Unavailable, .. }) => Some(format!("{service} does not respond yet")),
            Err(error) => Some(format!("{service}: {error}")),
        })
    }

    /// Describes the state of all services, in the same way as the API of the peer.
    pub async fn health(&self) -> HealthReply {
        let mut state = StateClient::new(self.channel(ServiceKind::Consensus, &self.consensus))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let backups = call("list backups", ANSWER_DEADLINE, state.list_backups(ListBackupsCall {}));
        let (answers, backups) = tokio::join!(self.ask(), backups);
        let services = answers.into_iter().map(|(service, answer)| {
            let Answer { is_ready, reason } =
                answer.unwrap_or_else(|error| Answer { is_ready: false, reason: error.message });
            health_reply::Service { name: service.name().to_owned(), ready: is_ready, reason }
        });
        let services: Vec<_> = services.collect();
        let backups = backups.map(|reply| reply.backups).unwrap_or_default();
        HealthReply {
            ready: services.iter().all(|service| service.ready),
            services,
            last_backup: backups.into_iter().find(|backup| backup.damage.is_empty()),
        }
    }

    async fn ask(&self) -> [(ServiceKind, Result<Answer>); 4] {
        let mut consensus = PeersClient::new(self.channel(ServiceKind::Consensus, &self.consensus))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut monitor = MonitorClient::new(self.channel(ServiceKind::Monitor, &self.monitor))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut connector = NodeClient::new(self.channel(ServiceKind::Connector, &self.connector));
        let mut gateway = HealthClient::new(self.gateway.clone());
        let (consensus, monitor, connector, gateway) = tokio::join!(
            call("read the status", ANSWER_DEADLINE, consensus.status(StatusCall {})),
            call("read the health of the peers", ANSWER_DEADLINE, monitor.verdicts(VerdictsCall {})),
            call("read the status of the IPFS node", ANSWER_DEADLINE, connector.status(NodeStatusCall {})),
            call("read the health", ANSWER_DEADLINE, gateway.check(HealthCheckRequest::default())),
        );
        let consensus = consensus.map(|reply| Answer { is_ready: reply.ready, reason: reply.not_ready_reason });
        let monitor = monitor.map(|reply| {
            let problem = monitor_problem(&reply);
            Answer { is_ready: problem.is_none(), reason: problem.unwrap_or_default().to_owned() }
        });
        let connector = connector.map(|reply| match reply.ready {
            true => Answer { is_ready: true, reason: reply.ipfs.unwrap_or_default().notice },
            false => Answer { is_ready: false, reason: reply.not_ready_reason },
        });
        let gateway = gateway.map(|reply| {
            let is_ready = reply.status() == ServingStatus::Serving;
            let reason = if is_ready { "" } else { "waiting for consensus-svc" };
            Answer { is_ready, reason: reason.to_owned() }
        });
        [
            (ServiceKind::Consensus, consensus),
            (ServiceKind::Monitor, monitor),
            (ServiceKind::Connector, connector),
            (ServiceKind::Gateway, gateway),
        ]
    }

    fn channel(&self, service: ServiceKind, address: &str) -> Channel {
        self.channels.to(service, &self.channels.own(), address)
    }
}

struct Answer {
    is_ready: bool,
    /// Why the service is not ready. For a ready service, a notice for the operator, or empty.
    reason: String,
}
