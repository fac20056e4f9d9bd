//! The monitor service collects metrics from all peers, detects failed members, raises alerts and chooses the peers for
//! each pin.
//!
//! The state is kept in memory; only the last known peerset is stored in a file. The monitor can only *suspect* that a
//! member has failed. The leader makes the decision, and records it in the Raft log. To avoid a deadlock, gRPC handlers
//! never call consensus-svc, because consensus-svc calls this service.
//!
//! `latest_metrics`, `failure_detector`, `allocator`, `alerts`, `connectivity` and `ping` contain pure functions, which
//! `state` combines. `state_task` owns the state. `probe` and `gossip` run in separate tasks, and `grpc` serves
//! requests.

mod alerts;
pub mod allocator;
mod clock;
mod config;
mod connectivity;
mod error;
pub mod failure_detector;
mod gossip;
mod grpc;
mod latest_metrics;
mod metric_help;
mod ping;
mod probe;
mod program;
mod state;
mod state_task;
mod text;

use std::sync::Arc;

pub use config::Config;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::program::server;
pub use pinfold_common::program::service::Listeners;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::{Result, files, telemetry};
use pinfold_http::serve_metrics;
pub use program::main;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Name of this service's folder inside the peer's folder.
const FOLDER: &str = "monitor";
const PEERSET_FILE: &str = "peerset.pb";

/// Runs the service until `shutdown`. A lock on its folder prevents a second instance.
pub async fn run(config: Config, listeners: Listeners, shutdown: Shutdown) -> Result<()> {
    telemetry::describe(metric_help::TEXTS);
    let folder = config.folder.join(FOLDER);
    let _lock = files::lock_folder(&folder)?;
    let channels = Channels::new(config.tls.clone());
    let file = folder.join(PEERSET_FILE);
    let own = config.tls.own();
    let peers = PeersHandle::follow(channels.clone(), own, config.consensus.clone(), file, shutdown.clone());
    run_with(config, listeners, channels, peers, shutdown).await
}

/// Like [`run`], but the caller supplies the peerset. This allows tests to run the service without consensus-svc.
pub async fn run_with(
    config: Config,
    listeners: Listeners,
    channels: Channels,
    peers: PeersHandle,
    shutdown: Shutdown,
) -> Result<()> {
    let own = config.tls.own();
    let (state, commands) = state_task::StateHandle::new();
    let (own_metrics, latest_own_metrics) = watch::channel(Arc::default());
    let (own_ping, latest_own_ping) = watch::channel(None);
    let (degraded, latest_degraded) = watch::channel(Vec::new());
    let settings = state::Settings {
        own,
        peername: config.peername,
        ping_ttl: config.ping_interval * 2,
        allocate_by: config.allocate_by,
        pinqueue_bucket: config.pinqueue_bucket,
    };
    let state_task = state_task::StateTask {
        state: state::MonitorState::new(settings, clock::Now::read()),
        commands,
        view: peers.subscribe(),
        degraded: latest_degraded,
        ping_interval: config.ping_interval,
        check_interval: config.check_interval,
        own_metrics,
        own_ping,
    };
    let services = probe::LocalServices {
        own,
        channels: channels.clone(),
        consensus: config.consensus,
        connector: config.connector,
        gateway: config.gateway,
    };
    let gossip = gossip::Gossip {
        own,
        channels,
        state: state.clone(),
        view: peers.subscribe(),
        own_metrics: latest_own_metrics,
        own_ping: latest_own_ping,
    };

    let mut tasks: JoinSet<()> = JoinSet::new();
    let stop = || shutdown.clone();
    tasks.spawn(essential("state", state_task.run(stop()), stop()));
    tasks.spawn(essential("service probe", services.watch(config.ping_interval, degraded, stop()), stop()));
    tasks.spawn(essential("gossip", gossip.run(stop()), stop()));
    if let Some(listener) = listeners.metrics {
        tasks.spawn(essential("metrics server", serve_metrics(listener, stop()), stop()));
    }
    let routes = grpc::routes(&state, &config.folder.join(FOLDER), &shutdown);
    let serving = server::serve(listeners.grpc, config.tls, Arc::new(peers), routes, stop());
    tasks.spawn(essential("gRPC server", serving, stop()));

    while tasks.join_next().await.is_some() {}
    shutdown.outcome()
}
