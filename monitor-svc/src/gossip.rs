//! Exchanges metrics with the other monitors. Each member has its own task, so a slow member does not delay the others.
//!
//! A task sends this peer's ping and metrics to its member whenever one of them changes. When this monitor has just
//! started, the task also requests all metrics that the other monitor knows. At regular intervals, it tests whether the
//! member's services accept connections, and reports the result to the member.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::backoff::Backoff;
use pinfold_common::model::peerset::{PeerState, View};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::finite;
use pinfold_common::{PeerId, Result};
use pinfold_proto::monitor::gossip_client::GossipClient;
use pinfold_proto::monitor::{ConnectionTest, PullCall, PushCall};
use pinfold_proto::types::ServiceAddresses;
use tokio::sync::watch;

use crate::clock::Now;
use crate::latest_metrics::ReceivedMetric;
use crate::ping::OwnPing;
use crate::state_task::StateHandle;

/// Timeout of one push or pull.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Pause before the first retry. The pause doubles after each failure.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Longest pause between retries.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Maximum time to retry the request for another monitor's metrics. After this time, regular pings have delivered the
/// same data.
const PULL_BUDGET: Duration = Duration::from_secs(60);
/// Interval between connection tests while all services of a member are reachable.
const CONNECTION_TEST_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between connection tests while a service is unreachable.
const CONNECTION_TEST_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Number of consecutive failed tests before a service counts as unreachable. A single test may fail because the
/// service is being restarted.
const FAILED_TESTS_BEFORE_REPORT: u32 = 2;

/// Manages one [`MemberLink`] for each other member.
pub struct Gossip {
    pub own: PeerId,
    pub channels: Channels,
    pub state: StateHandle,
    pub view: watch::Receiver<Arc<View>>,
    pub own_metrics: watch::Receiver<Arc<Vec<ReceivedMetric>>>,
    pub own_ping: watch::Receiver<Option<Arc<OwnPing>>>,
}

impl Gossip {
    /// Starts and stops the tasks for members as the peerset changes.
    pub async fn run(mut self, shutdown: Shutdown) {
        let mut links: HashMap<PeerId, (ServiceAddresses, Shutdown)> = HashMap::new();
        loop {
            let view = self.view.borrow_and_update().clone();
            let wanted = self.addresses(&view);
            links.retain(|peer, (addresses, link)| {
                let is_kept = wanted.get(peer) == Some(addresses);
                if !is_kept {
                    link.trigger();
                }
                is_kept
            });
            for (peer, addresses) in wanted {
                links.entry(peer).or_insert_with(|| {
                    let stop = shutdown.child();
                    let link = self.link_to(peer, addresses.clone());
                    let stopped = stop.clone();
                    let running = async move {
                        stopped.race(link.run()).await;
                    };
                    tokio::spawn(finite("gossip link", running, shutdown.clone()));
                    (addresses, stop)
                });
            }
            match shutdown.race(self.view.changed()).await {
                Some(Ok(())) => {}
                // The peerset is no longer updated, because this service is shutting down.
                Some(Err(_)) | None => return,
            }
        }
    }

    /// Addresses of all other members with a monitor. Includes members that the leader has declared away, because they
    /// may have returned.
    fn addresses(&self, view: &View) -> HashMap<PeerId, ServiceAddresses> {
        let others = view.peerset.peers.iter().filter(|info| info.peer_id != self.own);
        others
            .filter(|info| info.state != PeerState::Removed)
            .filter(|info| info.address(ServiceKind::Monitor).is_some())
            .map(|info| (info.peer_id, info.addresses.clone()))
            .collect()
    }

    fn link_to(&self, peer: PeerId, addresses: ServiceAddresses) -> MemberLink {
        let channel = self.channels.to(ServiceKind::Monitor, &peer, &addresses.monitor);
        MemberLink {
            peer,
            channels: self.channels.clone(),
            addresses,
            client: GossipClient::new(channel)
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES),
            state: self.state.clone(),
            own_metrics: self.own_metrics.clone(),
            own_ping: self.own_ping.clone(),
        }
    }
}

/// The connection to one other member.
struct MemberLink {
    peer: PeerId,
    channels: Channels,
    addresses: ServiceAddresses,
    client: GossipClient<tonic::transport::Channel>,
    state: StateHandle,
    own_metrics: watch::Receiver<Arc<Vec<ReceivedMetric>>>,
    own_ping: watch::Receiver<Option<Arc<OwnPing>>>,
}

impl MemberLink {
    async fn run(mut self) {
        let client = self.client.clone();
        let state = self.state.clone();
        let peer = self.peer;
        let testing = test_connections(self.channels.clone(), self.addresses.clone(), state.clone(), peer);
        tokio::join!(pull_until_answered(client, state, peer), testing, self.push_changes());
    }

    async fn push_changes(&mut self) {
        let mut backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
        loop {
            match self.push_latest().await {
                Ok(()) => {
                    backoff.reset();
                    if !self.changed().await {
                        return;
                    }
                }
                Err(error) => {
                    metrics::counter!("pinfold_monitor_push_failures_total").increment(1);
                    tracing::debug!(peer = %self.peer, %error, "cannot push metrics, retrying");
                    tokio::time::sleep(backoff.pause()).await;
                }
            }
        }
    }

    /// Sends this peer's ping and metrics, except for expired ones.
    async fn push_latest(&mut self) -> Result<()> {
        let now = Now::read();
        let mut message = PushCall::default();
        let entries = self.own_metrics.borrow_and_update().clone();
        let current = entries.iter().filter(|entry| !entry.is_expired(now.instant));
        message.metrics.extend(current.map(|entry| entry.forwarded(now.instant)));
        let own_ping = self.own_ping.borrow_and_update().clone();
        if let Some((metric, detail)) = own_ping.and_then(|ping| ping.to_send(now)) {
            message.metrics.push(metric);
            message.ping = Some(detail);
        }
        if message.metrics.is_empty() {
            return Ok(());
        }
        let reply = call("push metrics", CALL_DEADLINE, self.client.push(message)).await?;
        self.state.set_connection_tests_by(self.peer, reply.connection_tests).await?;
        Ok(())
    }

    /// Waits until this peer's ping or metrics change. Returns false if this service is shutting down.
    async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.own_metrics.changed() => changed.is_ok(),
            changed = self.own_ping.changed() => changed.is_ok(),
        }
    }
}

/// Regularly tries to connect to the services of a member, and stores the results. The member receives them in the
/// replies to its pings.
async fn test_connections(channels: Channels, addresses: ServiceAddresses, state: StateHandle, peer: PeerId) {
    let services = [
        (ServiceKind::Consensus, addresses.consensus),
        (ServiceKind::Monitor, addresses.monitor),
        (ServiceKind::Connector, addresses.connector),
    ];
    let mut failures = 0;
    loop {
        let mut tests = Vec::with_capacity(services.len());
        for (service, address) in services.iter().filter(|(_, address)| !address.is_empty()) {
            let tested = channels.test_connection(*service, &peer, address).await;
            let error = tested.err().map(|error| error.message).unwrap_or_default();
            tests.push(ConnectionTest { service: service.name().to_owned(), address: address.clone(), error });
        }
        let all_reachable = tests.iter().all(|test| test.error.is_empty());
        failures = if all_reachable { 0 } else { failures + 1 };
        if (all_reachable || failures >= FAILED_TESTS_BEFORE_REPORT)
            && let Err(error) = state.set_connection_tests_of(peer, tests).await
        {
            tracing::debug!(%peer, %error, "cannot store the result of a connection test");
        }
        tokio::time::sleep(if all_reachable { CONNECTION_TEST_INTERVAL } else { CONNECTION_TEST_RETRY_INTERVAL }).await;
    }
}

async fn pull_until_answered(mut client: GossipClient<tonic::transport::Channel>, state: StateHandle, peer: PeerId) {
    let started = Instant::now();
    let mut backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
    while started.elapsed() < PULL_BUDGET {
        match call("pull metrics", CALL_DEADLINE, client.pull(PullCall {})).await {
            Ok(reply) => {
                if let Err(error) = state.import(peer, reply).await {
                    tracing::debug!(%peer, %error, "cannot store pulled metrics");
                }
                return;
            }
            Err(error) => tracing::debug!(%peer, %error, "cannot pull metrics, retrying"),
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}
