//! The task that owns the monitor's state. gRPC handlers and background tasks send commands to it through a bounded
//! queue, using a [`StateHandle`]. The task answers from memory and never waits for another service, so it cannot
//! deadlock. It also creates this peer's pings, which `gossip` sends to the other members.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::idle::doze;
use pinfold_common::model::peerset::View;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::monitor::{
    ConnectionTest, PeerTroubles, PingDetail, PullReply, TroubleReport, Verdict, VerdictsReply,
};
use pinfold_proto::types::{IpfsId, Metric};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Interval, MissedTickBehavior};

use crate::alerts::Alert;
use crate::allocator::{Item, Outcome};
use crate::clock::Now;
use crate::error::MonitorError;
use crate::failure_detector::OBSERVE_INTERVAL;
use crate::latest_metrics::ReceivedMetric;
use crate::ping::OwnPing;
use crate::state::{LeaderReport, MonitorState};

/// Capacity of the command queue.
const QUEUE_SIZE: usize = 1024;
/// Maximum time to wait for space in the queue. Once a command is in the queue, it is answered within milliseconds.
const QUEUE_DEADLINE: Duration = Duration::from_secs(1);

/// The state of all members, and information about this monitor itself.
pub struct Verdicts {
    pub verdicts: Vec<Verdict>,
    /// Whether this monitor has just started and still lacks metrics of some peers.
    pub warming_up: bool,
    /// Mean size of a pinned item in bytes; 0 if unknown.
    pub mean_item_bytes: u64,
    /// Why no other member can connect to one of this peer's services. `None` if all services are reachable.
    pub unreachable: Option<String>,
    pub sites: Vec<pinfold_proto::types::Site>,
}

impl From<Verdicts> for VerdictsReply {
    fn from(reply: Verdicts) -> VerdictsReply {
        let Verdicts { verdicts, warming_up, mean_item_bytes, unreachable, sites } = reply;
        VerdictsReply { verdicts, warming_up, mean_item_bytes, unreachable: unreachable.unwrap_or_default(), sites }
    }
}

type Reply<T> = oneshot::Sender<T>;

enum Command {
    Publish {
        metrics: Vec<Metric>,
        ipfs: Option<IpfsId>,
        reply: Reply<Result<(), MonitorError>>,
    },
    Push {
        from: PeerId,
        metrics: Vec<Metric>,
        ping: Option<Box<PingDetail>>,
        reply: Reply<Result<Vec<ConnectionTest>, MonitorError>>,
    },
    Import {
        from: PeerId,
        reply: PullReply,
    },
    /// Whether this peer can connect to the services of `peer`.
    ConnectionTestsOf {
        peer: PeerId,
        tests: Vec<ConnectionTest>,
    },
    /// Whether `peer` can connect to the services of this peer.
    ConnectionTestsBy {
        peer: PeerId,
        tests: Vec<ConnectionTest>,
    },
    Export(Reply<PullReply>),
    Contacts {
        ages: Vec<(PeerId, Duration)>,
        report: LeaderReport,
    },
    ReportTroubles(TroubleReport),
    Troubles(Reply<Vec<PeerTroubles>>),
    Allocate {
        items: Vec<Item>,
        reply: Reply<Result<Vec<Outcome>, MonitorError>>,
    },
    LatestMetrics {
        name: String,
        reply: Reply<Vec<Metric>>,
    },
    MetricNames(Reply<Vec<String>>),
    Verdicts(Reply<Verdicts>),
    Alerts(Reply<Vec<Alert>>),
}

/// Handle to the task that owns the state. All clones refer to the same task.
#[derive(Clone)]
pub struct StateHandle(mpsc::Sender<Command>);

impl StateHandle {
    pub fn new() -> (StateHandle, Commands) {
        let (sender, receiver) = mpsc::channel(QUEUE_SIZE);
        (StateHandle(sender), Commands(receiver))
    }

    async fn send(&self, command: Command) -> Result<(), MonitorError> {
        self.0.send_timeout(command, QUEUE_DEADLINE).await.map_err(|error| match error {
            mpsc::error::SendTimeoutError::Timeout(_) => MonitorError::Busy,
            mpsc::error::SendTimeoutError::Closed(_) => MonitorError::Stopping,
        })
    }

    async fn ask<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, MonitorError> {
        let (reply, answer) = oneshot::channel();
        self.send(command(reply)).await?;
        answer.await.map_err(|_| MonitorError::Stopping)
    }

    /// Stores metrics from this peer's connector. `ipfs` is the new status of the peer's IPFS node, or `None` if the
    /// status has not changed.
    pub async fn publish(&self, metrics: Vec<Metric>, ipfs: Option<IpfsId>) -> Result<(), MonitorError> {
        self.ask(|reply| Command::Publish { metrics, ipfs, reply }).await?
    }

    /// Stores the metrics and the ping that a member has sent. Returns whether this peer can connect to the member's
    /// services.
    pub async fn push(
        &self,
        from: PeerId,
        metrics: Vec<Metric>,
        ping: Option<PingDetail>,
    ) -> Result<Vec<ConnectionTest>, MonitorError> {
        self.ask(|reply| Command::Push { from, metrics, ping: ping.map(Box::new), reply }).await?
    }

    /// Records whether this peer can connect to the services of `peer`.
    pub async fn set_connection_tests_of(&self, peer: PeerId, tests: Vec<ConnectionTest>) -> Result<(), MonitorError> {
        self.send(Command::ConnectionTestsOf { peer, tests }).await
    }

    /// Records whether `peer` can connect to the services of this peer.
    pub async fn set_connection_tests_by(&self, peer: PeerId, tests: Vec<ConnectionTest>) -> Result<(), MonitorError> {
        self.send(Command::ConnectionTestsBy { peer, tests }).await
    }

    /// Merges the data of another monitor after this monitor has started.
    pub async fn import(&self, from: PeerId, reply: PullReply) -> Result<(), MonitorError> {
        self.send(Command::Import { from, reply }).await
    }

    /// Returns all data that another monitor needs when it has just started.
    pub async fn export(&self) -> Result<PullReply, MonitorError> {
        self.ask(Command::Export).await
    }

    /// Records how long ago each member last sent a Raft message, and what else consensus-svc has reported.
    pub async fn record_contacts(
        &self,
        ages: Vec<(PeerId, Duration)>,
        report: LeaderReport,
    ) -> Result<(), MonitorError> {
        self.send(Command::Contacts { ages, report }).await
    }

    /// Replaces what this peer reports about itself.
    pub async fn report_troubles(&self, report: TroubleReport) -> Result<(), MonitorError> {
        self.send(Command::ReportTroubles(report)).await
    }

    pub async fn troubles(&self) -> Result<Vec<PeerTroubles>, MonitorError> {
        self.ask(Command::Troubles).await
    }

    /// Chooses peers for a batch of pins.
    pub async fn allocate(&self, items: Vec<Item>) -> Result<Vec<Outcome>, MonitorError> {
        self.ask(|reply| Command::Allocate { items, reply }).await?
    }

    pub async fn latest_metrics(&self, name: String) -> Result<Vec<Metric>, MonitorError> {
        self.ask(|reply| Command::LatestMetrics { name, reply }).await
    }

    pub async fn metric_names(&self) -> Result<Vec<String>, MonitorError> {
        self.ask(Command::MetricNames).await
    }

    pub async fn verdicts(&self) -> Result<Verdicts, MonitorError> {
        self.ask(Command::Verdicts).await
    }

    /// Returns all alerts, newest first.
    pub async fn alerts(&self) -> Result<Vec<Alert>, MonitorError> {
        self.ask(Command::Alerts).await
    }
}

fn interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// The end of the command queue from which the task receives commands.
pub struct Commands(mpsc::Receiver<Command>);

/// The task that owns the state, with the channels that it reads and writes.
pub struct StateTask {
    pub state: MonitorState,
    pub commands: Commands,
    pub view: watch::Receiver<Arc<View>>,
    /// The services of this peer that do not respond.
    pub degraded: watch::Receiver<Vec<ServiceKind>>,
    pub ping_interval: Duration,
    pub check_interval: Duration,
    /// This peer's own metrics, which `gossip` sends to the other members.
    pub own_metrics: watch::Sender<Arc<Vec<ReceivedMetric>>>,
    /// This peer's last ping, which `gossip` sends to the other members.
    pub own_ping: watch::Sender<Option<Arc<OwnPing>>>,
}

impl StateTask {
    pub async fn run(mut self, shutdown: Shutdown) {
        let mut observation = std::pin::pin!(doze(OBSERVE_INTERVAL));
        let mut pings = interval(self.ping_interval);
        let mut checks = interval(self.check_interval);
        let view = self.view.borrow_and_update().clone();
        self.state.set_view(view, Now::read());
        let stop = shutdown.triggered();
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => return,
                Ok(()) = self.view.changed() => {
                    let view = self.view.borrow_and_update().clone();
                    let now = self.observe();
                    self.state.set_view(view, now);
                }
                Ok(()) = self.degraded.changed() => {
                    let degraded = self.degraded.borrow_and_update().clone();
                    self.state.set_own_degraded(degraded);
                    self.ping();
                }
                () = &mut observation => {
                    observation.set(doze(OBSERVE_INTERVAL));
                    self.observe();
                }
                _ = pings.tick() => self.ping(),
                _ = checks.tick() => {
                    let now = self.observe();
                    self.state.check(now);
                }
                command = self.commands.0.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return,
                },
            }
        }
    }

    /// Reads the clock and updates the failure detector. Call this function before any other use of the state.
    fn observe(&mut self) -> Now {
        let now = Now::read();
        self.state.observe(now);
        now
    }

    /// Sends a ping to all members.
    fn ping(&mut self) {
        let now = self.observe();
        self.own_ping.send_replace(Some(Arc::new(self.state.ping(now))));
        metrics::counter!("pinfold_monitor_pings_total").increment(1);
    }

    /// Runs one command. Ignores errors when it sends the answer, because the caller may have stopped waiting.
    fn handle(&mut self, command: Command) {
        let now = self.observe();
        match command {
            Command::Publish { metrics, ipfs, reply } => {
                let outcome = self.state.publish(metrics, now);
                // The ping goes first, so that no member has the metrics of a node without knowing the node.
                if ipfs.is_some_and(|ipfs| self.state.set_own_ipfs(ipfs)) {
                    self.ping();
                }
                self.own_metrics.send_replace(Arc::new(self.state.own_metrics(now)));
                let _ = reply.send(outcome);
            }
            Command::Push { from, metrics, ping, reply } => {
                let pushed = self.state.push(from, metrics, ping.map(|ping| *ping), now);
                let _ = reply.send(pushed.map(|()| self.state.connection_tests_of(&from)));
            }
            Command::Import { from, reply } => self.state.import(from, reply, now),
            Command::ConnectionTestsOf { peer, tests } => self.state.set_connection_tests_of(peer, tests),
            Command::ConnectionTestsBy { peer, tests } => self.state.set_connection_tests_by(peer, tests, now),
            Command::Export(reply) => {
                let _ = reply.send(self.state.export(now));
            }
            Command::Contacts { ages, report } => self.state.record_contacts(&ages, report, now),
            Command::ReportTroubles(report) => {
                if self.state.set_own_troubles(report, now) {
                    self.ping();
                }
            }
            Command::Troubles(reply) => {
                let _ = reply.send(self.state.troubles(now));
            }
            Command::Allocate { items, reply } => {
                let _ = reply.send(self.state.allocate(&items, now));
            }
            Command::LatestMetrics { name, reply } => {
                let _ = reply.send(self.state.latest_metrics(&name, now));
            }
            Command::MetricNames(reply) => {
                let _ = reply.send(self.state.metric_names());
            }
            Command::Verdicts(reply) => {
                let warming_up = self.state.is_warming_up();
                let mean_item_bytes = self.state.mean_item_bytes();
                let unreachable = self.state.unreachable(now);
                let verdicts = self.state.verdicts(now);
                let sites = self.state.sites(now);
                let _ = reply.send(Verdicts { verdicts, warming_up, mean_item_bytes, unreachable, sites });
            }
            Command::Alerts(reply) => {
                let _ = reply.send(self.state.alerts().newest_first().cloned().collect());
            }
        }
    }
}
