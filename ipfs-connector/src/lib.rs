//! The IPFS connector makes this peer's IPFS node pin what the cluster has allocated to it. It is the only service that
//! talks to the IPFS node, which is either Kubo or the embedded node.
//!
//! The connector follows the committed pinset, keeps its work queue on disk, answers status requests, transfers blocks
//! between peers, and publishes metrics. It never changes the pinset, and unpins only what it has pinned itself.
//!
//! # Modules
//!
//! - `tracker/`: makes the IPFS node follow the pinset; see below. `verifier.rs` and `survey.rs` find damaged copies,
//!   and `adoption.rs` takes over the pins of an earlier peer.
//! - `receiving/`: stores the blocks of uploads, and checks that they are complete. `offers.rs` says which blocks need
//!   not be sent.
//! - `holds/`: keeps these blocks until a pin does, or until the log ends their record. `hold_table/` stores the holds.
//! - `freeing/`: tells garbage collection what to keep, collects by itself, and deletes purged pins.
//! - `disks.rs` tries the disks, and `data_folder.rs` tells one that is not mounted from a new one. `stages.rs` opens and
//!   closes the node accordingly. `layout/` adds and removes further disks, and moves the index.
//! - `node/`: the trait `IpfsNode`, the adapter of the embedded node, and the other peers as a source of blocks.
//!   `kubo/` is the adapter of Kubo, and `health.rs` knows whether the node is up.
//! - `privacy.rs`: makes the embedded node follow the privacy of pins and names.
//! - `gateway/`: the port and the settings of the IPFS gateway.
//! - `network/`: gives the IPFS network the content of the cluster. `choice.rs` picks who announces (pure).
//! - `names/`: publishes the IPNS records of names, and looks up followed ones.
//! - `informer/`: metrics. `swarm.rs` connects Kubo nodes.
//!
//! # The tracker
//!
//! 1. `follow.rs` copies the changes of the pinset to the table in `store/`, which is also the queue on disk.
//!    `plan/operation.rs` decides which operation is due (pure).
//! 2. `scheduler/` decides when an attempt starts (pure), and the task in `queue.rs` carries that out. `look_up.rs`
//!    records whether the cluster owns the node's pin, and `attempt.rs` asks the node to pin the CID.
//! 3. Progress is kept in memory; the result and the next retry are stored in the table. Under a quota, `meter.rs`
//!    reports the fetched bytes, and the leader stops a fetch that exceeds it.

mod cache_notices;
mod config;
mod data_folder;
mod disks;
mod error;
mod freeing;
mod gateway;
mod grpc;
mod health;
mod hold_table;
mod holds;
mod informer;
pub mod kubo;
mod layout;
mod metric_help;
mod names;
mod network;
pub mod node;
mod privacy;
mod program;
mod providers;
mod receiving;
mod stages;
mod swarm;
pub mod take_over;
mod tracker;
mod trigger;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use config::{Backend, Config};
use data_folder::DataFolder;
use disks::Disks;
use freeing::{Collector, purges, reclaim};
use futures::FutureExt as _;
use futures::future::OptionFuture;
use ipfs_gateway::Denylist;
use ipfs_network::Mode;
use ipfs_network::names::{Names, Records};
use ipfs_node::EmbeddedNode;
use layout::Layout;
use network::Participant;
use node::IpfsNode;
use pinfold_common::byte_rate::ByteRate;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::program::server;
pub use pinfold_common::program::service::Listeners;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::{Result, files, telemetry};
use pinfold_http::serve_metrics;
pub use program::main;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracker::plan::item::Operation;
use tracker::{follow, store};

/// Name of the connector's folder within the peer's folder.
const FOLDER: &str = "tracker";
const PEERSET_FILE: &str = "peerset.pb";
/// Interval between updates of the gauges.
const GAUGE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the connector until `shutdown`. A lock on its folder prevents a second instance.
pub async fn run(mut config: Config, listeners: Listeners, shutdown: Shutdown) -> Result<()> {
    telemetry::describe(metric_help::TEXTS);
    let folder = config.folder.join(FOLDER);
    let _lock = files::lock_folder(&folder)?;
    let channels = Channels::new(config.tls.clone());
    let own = config.tls.own();
    let file = folder.join(PEERSET_FILE);
    let peers = PeersHandle::follow(channels.clone(), own, config.consensus.clone(), file, shutdown.clone());
    let layout = match &config.backend {
        Backend::Embedded(node) => Some(Layout::new(&config.folder, config.fixed_keys.clone(), node)),
        Backend::Kubo(_) => None,
    };
    if let Some(layout) = &layout {
        layout.clear_old_index().await;
    }
    let mut has_moved = false;
    let ran = loop {
        let store_folder = config.backend.store_folder();
        let data_folder = layout
            .as_ref()
            .map(|layout| DataFolder::load(layout, own.to_string(), peers.clone(), &config.folder, &folder));
        if let Some(data_folder) = data_folder.as_ref().filter(|_| has_moved) {
            // A folder that has had the index before is empty if that is to be rebuilt.
            data_folder.accept_new_disk(data_folder.path())?;
        }
        let surroundings = Surroundings {
            channels: channels.clone(),
            peers: peers.clone(),
            data_folder,
            layout: layout.clone(),
            disks: Disks::new(store_folder, &folder),
            denylist: Denylist::default(),
        };
        let ran = tokio::select! {
            ran = stages::run_until_index_moves(&config, &listeners, &surroundings, &shutdown) => ran,
            () = surroundings.disks.watch() => Ok(()),
        };
        match (&mut config.backend, &layout) {
            (Backend::Embedded(node), Some(layout)) if ran.is_ok() && !shutdown.is_triggered() => {
                has_moved = node.folder != layout.index();
                node.folder = layout.index();
            }
            _ => break ran,
        }
    };
    shutdown.trigger();
    ran
}

/// What the connector needs besides its IPFS node.
#[derive(Clone)]
struct Surroundings {
    channels: Channels,
    peers: PeersHandle,
    /// `None` with Kubo.
    data_folder: Option<DataFolder>,
    layout: Option<Layout>,
    disks: Disks,
    denylist: Denylist,
}

/// Like [`run`], but with an IPFS node and a peerset provided by the caller.
async fn run_with(
    config: Config,
    listeners: Listeners,
    node: Arc<dyn IpfsNode>,
    participant: Option<Participant>,
    surroundings: Surroundings,
    shutdown: Shutdown,
) -> Result<()> {
    let Surroundings { channels, peers, data_folder, layout, disks, denylist } = surroundings;
    let own = config.tls.own();
    let folder = config.folder.join(FOLDER);
    let store = store::Store::open(&folder, config.tracker.policy, shutdown.clone()).await?;
    let health = health::Health::default();
    let trigger = trigger::Trigger::every(config.informer_trigger_interval);
    let (caught_up, is_caught_up) = watch::channel(false);
    let causes = tracker::causes::Causes::default();
    let repair_rate = ByteRate::default();
    let hold_table = hold_table::Table::open(node.embedded().cloned(), &folder)?;
    let consensus = channels.to(ServiceKind::Consensus, &own, &config.consensus);
    let (queue, queue_task) = tracker::queue::create(tracker::queue::Dependencies {
        own,
        store: store.clone(),
        node: node.clone(),
        holds: hold_table.clone(),
        health: health.clone(),
        trigger: trigger.clone(),
        causes: causes.clone(),
        concurrent_pins: config.tracker.concurrent_pins,
        unpin_disable: config.tracker.unpin_disable,
        caught_up: is_caught_up.clone(),
        consensus: consensus.clone(),
        repair_rate: repair_rate.clone(),
        shutdown: shutdown.clone(),
    });
    let (verifier, verifier_task) = tracker::verifier::create(store.clone(), queue.clone(), node.clone());
    let survey = tracker::survey::Survey {
        store: store.clone(),
        node: node.clone(),
        health: health.clone(),
        verifier: verifier.clone(),
        interval: config.tracker.check_interval,
    };
    let tracker = tracker::Tracker {
        verifier,
        store: store.clone(),
        queue: queue.clone(),
        health: health.clone(),
        node: node.clone(),
        own: own.to_bytes().into(),
        consensus: consensus.clone(),
    };
    let holds = holds::Holds::new(hold_table, tracker.clone(), own, config.backend.store_folder());
    let collector = Collector::new(tracker.clone(), holds.clone(), channels.clone(), peers.clone());
    let records =
        Records { routers: config.routers.clone(), network: node.embedded().and_then(EmbeddedNode::network).cloned() };
    let is_public = records.network.as_ref().is_some_and(|network| network.config().mode == Mode::Public);
    let names = pinfold_common::model::names::follow(consensus.clone(), is_public, shutdown.clone());
    let resolver = Arc::new(Names::without_cache(records.clone()));
    let caching_resolver = Names::new(Default::default(), records.clone());
    let checker = (!config.tracker.is_witness).then(|| names::checker::Checker {
        names: names.clone(),
        resolver: resolver.clone(),
        node: node.clone(),
        consensus: consensus.clone(),
    });
    let notice_channels = channels.clone();
    let privacy = privacy::PrivacyFollower::new(tracker.clone(), holds.clone(), &config.folder);
    let privacy_names = names.clone();
    let privacy_interval = config.tracker.check_interval;
    let ipns = is_public.then(|| {
        let worker = Worker::in_one_step("ipns", "record").startable();
        names::publisher::Publisher { names, records, peers: peers.clone(), consensus, worker }
    });
    let unknown_pins = Arc::new(tokio::sync::Notify::new());
    let follower = follow::Follower {
        store: store.clone(),
        node: node.clone(),
        queue: queue.clone(),
        causes,
        channels: channels.clone(),
        own,
        is_witness: config.tracker.is_witness,
        consensus: config.consensus,
        peer_folder: config.folder.clone(),
        caught_up,
        unknown_pins: unknown_pins.clone(),
    };
    let rate_watch = follow::repair_rate(peers.subscribe(), repair_rate, shutdown.clone());
    let check = tracker::check::Check {
        store: store.clone(),
        queue: queue.clone(),
        node: node.clone(),
        health: health.clone(),
        interval: config.tracker.check_interval,
        caught_up: is_caught_up,
        unknown_pins,
    };
    let network = participant.map(|participant| {
        participant.run(store.clone(), channels.clone(), config.monitor.clone(), peers.clone(), shutdown.clone())
    });
    let publisher = informer::Publisher {
        own,
        channels: channels.clone(),
        monitor: config.monitor,
        informers: config.informers,
        peers: peers.clone(),
        node: node.clone(),
        health: health.clone(),
        store: store.clone(),
        trigger: trigger.clone(),
    };
    let swarm = swarm::SwarmConnect {
        own,
        node: node.clone(),
        health: health.clone(),
        channels,
        peers: peers.clone(),
        delay: config.connect_swarms_delay,
        renewal: swarm::RENEWAL,
        deadline: config.swarm_connect_deadline,
    };
    let shared = grpc::Shared {
        tracker: tracker.clone(),
        uploads: receiving::Uploads::new(tracker.clone(), holds.clone(), shutdown.clone()),
        privacy: privacy.clone(),
        collector: collector.clone(),
        changed_statuses: grpc::ChangedStatuses::default(),
        node: node.clone(),
        health: health.clone(),
        gateway_url: config.gateway.as_ref().map(|gateway| gateway.url.clone()),
        gateway_addresses: config
            .gateway
            .iter()
            .flat_map(|gateway| &gateway.addresses)
            .map(ToString::to_string)
            .collect(),
        routers: config.routers,
        resolver,
        caching_resolver,
        denylist,
        workers: node.workers().into_iter().chain(ipns.iter().map(|ipns| ipns.worker.clone())).collect(),
        data_folder: data_folder.clone(),
        layout: layout.clone(),
        disks: disks.clone(),
        rescued_copies: Default::default(),
        trigger,
        challenges: config.challenges,
        peername: config.peername,
        shutdown: shutdown.clone(),
    };

    let mut tasks: JoinSet<()> = JoinSet::new();
    let stop = || shutdown.clone();
    let identity = tracker::identity::NodeIdentity { store: store.clone(), queue, health: health.clone() };
    let probe = tracker::probe::Probe { node: node.clone(), health: health.clone(), identity, disks };
    let node_failures = tracker::node_failures::watch(store.clone(), health.clone(), stop());
    tasks.spawn(essential("node failures", node_failures, stop()));
    let (retried, members, end) = (tracker.clone(), peers.clone(), stop());
    let retrying = async move { end.race(tracker::new_sources::follow(&retried, &members)).await };
    tasks.spawn(essential("new sources", retrying.map(drop), stop()));
    if let Some(node) = node.embedded().cloned() {
        let (tracker, watched, end) = (tracker.clone(), node.clone(), stop());
        let following = async move {
            let tending = OptionFuture::from(layout.as_ref().map(|layout| layout.tend(&watched)));
            end.race(async { tokio::join!(tracker::lost_disks::follow(&tracker, &watched), tending) }).await;
        };
        tasks.spawn(essential("disks", following, stop()));
        let (private, members, end) = (node.clone(), peers.clone(), stop());
        let hiding = async move { end.race(privacy.run(&private, privacy_names, members, privacy_interval)).await };
        tasks.spawn(essential("privacy", hiding.map(drop), stop()));
        let (hider, others, members, end) = (node.clone(), notice_channels, peers.clone(), stop());
        let telling = async move { end.race(cache_notices::send(&hider, &others, members)).await };
        tasks.spawn(essential("cache notices", telling.map(drop), stop()));
        let maintenance = maintain(node, collector, folder.clone(), data_folder, stop());
        tasks.spawn(essential("automatic collection", maintenance, stop()));
    }
    if node.capabilities().publishes_everything && !config.tracker.is_witness {
        let (members, end) = (peers.clone(), stop());
        let refusing = async move { end.race(privacy::refuse_beside_kubo(members)).await.unwrap_or(Ok(())) };
        tasks.spawn(essential("privacy", refusing, stop()));
    }
    if let Some(network) = network {
        tasks.spawn(essential("IPFS network", network, stop()));
    }
    if let Some(checker) = checker {
        let end = stop();
        tasks.spawn(essential(
            "followed names",
            async move { end.race(checker.run()).await.unwrap_or_default() },
            stop(),
        ));
    }
    if let Some(ipns) = ipns {
        let end = stop();
        let publishing = async move { end.race(ipns.worker.supervise(|| ipns.run())).await.unwrap_or_default() };
        tasks.spawn(essential("IPNS", publishing, stop()));
    }
    let gc_watch = tracker::gc_mode::watch(node, health, stop());
    tasks.spawn(essential("GC watch", gc_watch, stop()));
    tasks.spawn(essential("health probe", probe.run(stop()), stop()));
    tasks.spawn(essential("follower", follower.run(stop()), stop()));
    tasks.spawn(essential("repair rate", rate_watch, stop()));
    tasks.spawn(essential("queue", queue_task.run(), stop()));
    tasks.spawn(essential("check", check.run(stop()), stop()));
    tasks.spawn(essential("verifier", verifier_task.run(stop()), stop()));
    tasks.spawn(essential("survey", survey.run(stop()), stop()));
    let end = stop();
    tasks.spawn(essential("holds", async move { end.race(holds.run()).await.unwrap_or_default() }, stop()));
    tasks.spawn(essential("informers", publisher.run(stop()), stop()));
    tasks.spawn(essential("swarm connect", swarm.run(stop()), stop()));
    tasks.spawn(essential("gauges", gauges(tracker, stop()), stop()));
    if let Some(listener) = listeners.metrics {
        tasks.spawn(essential("metrics server", serve_metrics(listener, stop()), stop()));
    }
    let serving = server::serve(listeners.grpc, config.tls, Arc::new(peers), grpc::routes(shared, &folder), stop());
    tasks.spawn(essential("gRPC server", serving, stop()));

    while tasks.join_next().await.is_some() {}
    store.close().await;
    shutdown.outcome()
}

/// Frees the space of the embedded node and watches its folder, until `shutdown`. Call this before the tracker moves.
fn maintain(
    node: EmbeddedNode,
    collector: Collector,
    folder: PathBuf,
    data_folder: Option<DataFolder>,
    shutdown: Shutdown,
) -> impl Future<Output = ()> {
    let start = collector.tracker.store.cursor();
    let purger =
        purges::Purger { node: node.clone(), collector: collector.clone(), file: folder.join(purges::FILE), start };
    let reclaimer =
        reclaim::Reclaimer { node: node.clone(), collector, lineage_file: folder.join(reclaim::LINEAGE_FILE) };
    async move {
        let worker = node.collection_worker();
        let watching = async {
            if let Some(data_folder) = &data_folder {
                data_folder.watch(&node).await;
            }
        };
        let reclaiming = worker.supervise(|| reclaimer.run());
        let purging = worker.supervise(|| purger.run());
        let work = async { tokio::join!(reclaiming, purging, watching) };
        shutdown.race(work).await;
    }
}

/// Publishes the numbers of pins by status.
async fn gauges(tracker: tracker::Tracker, shutdown: Shutdown) {
    loop {
        let count = |status| tracker.store.counts().of(status) as f64;
        let pinning = tracker.queue.running().count(Operation::Pin) as f64;
        let pinned = count(TrackerStatus::Pinned);
        let queued = count(TrackerStatus::PinQueued);
        let failed = count(TrackerStatus::PinError) + count(TrackerStatus::UnexpectedlyUnpinned);
        let elsewhere = count(TrackerStatus::Remote) + count(TrackerStatus::Sharded);
        metrics::gauge!("cluster_pins").set(pinned + queued + failed + elsewhere);
        metrics::gauge!("cluster_pins_ipfs_pins").set(pinned);
        metrics::gauge!("cluster_pins_pin_queued").set((queued - pinning).max(0.0));
        metrics::gauge!("cluster_pins_pinning").set(pinning);
        metrics::gauge!("cluster_pins_pin_error").set(count(TrackerStatus::PinError));
        metrics::gauge!("pinfold_pins_unpin_queued").set(count(TrackerStatus::UnpinQueued));
        metrics::gauge!("pinfold_pins_unpin_error").set(count(TrackerStatus::UnpinError));
        metrics::gauge!("pinfold_pin_slots").set(tracker.queue.running().pin_slots() as f64);
        metrics::gauge!("pinfold_pins_waiting_aside").set(tracker.queue.running().without_slot() as f64);
        if let Some(node) = tracker.node.embedded() {
            metrics::gauge!("pinfold_blocks_garbage_bytes").set(node.garbage_bytes() as f64);
            metrics::gauge!("pinfold_blocks_cached_bytes").set(node.cached_bytes() as f64);
            metrics::gauge!("pinfold_scrub_delay_seconds").set(node.scrub_delay().as_secs_f64());
        }
        if shutdown.race(tokio::time::sleep(GAUGE_INTERVAL)).await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
extern crate self as ipfs_connector; // `tests/kubo_sim` refers to this crate by name.

#[cfg(test)]
mod tests;
