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
//! - `data_folder.rs` tells a disk that is not mounted from a new one.
//! - `node/`: the trait `IpfsNode`, the adapter of the embedded node, and the other peers as a source of blocks.
//!   `kubo/` is the adapter of Kubo, and `health.rs` knows whether the node is up.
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

mod config;
mod data_folder;
mod error;
mod freeing;
mod gateway;
mod grpc;
mod health;
mod hold_table;
mod holds;
mod informer;
pub mod kubo;
mod metric_help;
mod names;
mod network;
pub mod node;
mod program;
mod providers;
mod receiving;
mod swarm;
pub mod take_over;
mod tracker;
mod trigger;

use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use config::{Backend, Config};
use data_folder::DataFolder;
use freeing::{Collector, purges, reclaim};
use gateway::{BesideKubo, GatewayPorts, Holders, Pinset};
use ipfs_gateway::Denylist;
use ipfs_network::Mode;
use ipfs_network::names::{Names, Records};
use ipfs_node::{EmbeddedConfig, EmbeddedNode, Reader, Sources};
use kubo::KuboNode;
use network::Participant;
use node::{AbsentNode, IpfsNode, PeerExchange};
use pinfold_common::byte_rate::ByteRate;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::program::server;
pub use pinfold_common::program::service::Listeners;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::{essential, finite};
use pinfold_common::{Error, Result, files, telemetry};
use pinfold_http::serve_metrics;
use pinfold_transfer::Arrivals;
pub use program::main;
use tokio::net::TcpListener;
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
    let data_folder = match &config.backend {
        Backend::Embedded(embedded) => Some(DataFolder::load(&embedded.folder, &config.folder, &folder)),
        Backend::Kubo(_) => None,
    };
    let surroundings =
        Surroundings { channels: channels.clone(), peers: peers.clone(), data_folder, denylist: Denylist::default() };
    let Some(listeners) = wait_for_disk(&config, listeners, &surroundings, &shutdown).await? else { return Ok(()) };

    let gateway = match &config.gateway {
        Some(gateway) => gateway.port.open(GatewayPorts::bind(gateway.clone())).await?,
        None => None,
    };
    if gateway.is_none() {
        config.turn_gateway_off();
    }
    let others = Arc::new(PeerExchange::new(channels.clone(), peers.clone()));
    let holders = Holders::new(channels.clone(), peers.clone());
    let address = listeners.grpc.local_addr().map_err(|error| Error::internal(format!("read a socket: {error}")))?;
    let arrivals = Arrivals::new(channels.clone(), peers.clone(), config.consensus.clone(), address.to_string());
    let pinset = Pinset::new(channels.to(ServiceKind::Consensus, &own, &config.consensus), arrivals);
    let names = || {
        pinfold_common::model::names::follow(
            channels.to(ServiceKind::Consensus, &own, &config.consensus),
            false,
            shutdown.clone(),
        )
    };
    let mut serving: JoinSet<()> = JoinSet::new();
    match config.backend.clone() {
        Backend::Kubo(kubo) => {
            let node = KuboNode::with_peers(kubo, vec![others.clone()])
                .map_err(|error| Error::from(error).context("ipfs_connector.ipfshttp.node_multiaddress"))?;
            let node = Arc::new(node);
            if let Some(ports) = gateway {
                let source = BesideKubo {
                    kubo: node.clone(),
                    peers: Arc::new(Sources::new(vec![others]).for_reader(Reader::Stranger)),
                    holders,
                    pinset,
                };
                let records = Records { routers: config.routers.clone(), network: None };
                let (denylist, gateway) = ports.prepare(source, records, names(), shutdown.clone()).await?;
                serving.spawn(essential("IPFS gateway", gateway, shutdown.clone()));
                serving.spawn(finite("denylists", denylist.watch(shutdown.clone()), shutdown.clone()));
            }
            let ran = run_with(config, listeners, node, None, surroundings, shutdown.clone()).await;
            shutdown.trigger();
            while serving.join_next().await.is_some() {}
            ran
        }
        Backend::Embedded(embedded) => {
            let embedded = EmbeddedConfig { routers: config.routers.clone(), shutdown: shutdown.clone(), ..embedded };
            let node = EmbeddedNode::open(embedded, vec![others.clone()]).await?;
            let names = gateway.is_some().then(names);
            let running = async {
                let denylist = match gateway.zip(names) {
                    Some((ports, names)) => {
                        let records = Records { routers: config.routers.clone(), network: node.network().cloned() };
                        let source = ports.source(node.clone(), holders, pinset);
                        let (denylist, gateway) = ports.prepare(source, records, names, shutdown.clone()).await?;
                        serving.spawn(essential("IPFS gateway", gateway, shutdown.clone()));
                        denylist
                    }
                    None => Denylist::load(config.denylists.clone()).await?,
                };
                serving.spawn(finite("denylists", denylist.clone().watch(shutdown.clone()), shutdown.clone()));
                let rules = denylist.clone();
                node.deny(move |cid| network::is_denied(&rules, cid));
                let surroundings = Surroundings { denylist: denylist.clone(), ..surroundings.clone() };
                let participant = node.network().cloned().map(|network| Participant {
                    node: node.clone(),
                    network,
                    others,
                    denylist,
                    web_address: config.web_address.clone(),
                });
                run_with(config, listeners, Arc::new(node.clone()), participant, surroundings, shutdown.clone()).await
            };
            let ran = running.await;
            // If `run_with` has failed, the gateway is still running and must be stopped.
            shutdown.trigger();
            while serving.join_next().await.is_some() {}
            if let Some(data_folder) = &surroundings.data_folder
                && let Err(error) = data_folder.note_if_used(&node)
            {
                tracing::warn!(%error, "cannot record the folder of the blocks");
            }
            node.close().await;
            ran
        }
    }
}

/// What the connector needs besides its IPFS node.
#[derive(Clone)]
struct Surroundings {
    channels: Channels,
    peers: PeersHandle,
    /// `None` with Kubo.
    data_folder: Option<DataFolder>,
    denylist: Denylist,
}

/// Runs the connector without a node while the disk of the embedded node is absent. Returns the listeners when the node
/// can be opened, or `None` after `shutdown`.
async fn wait_for_disk(
    config: &Config,
    listeners: Listeners,
    surroundings: &Surroundings,
    shutdown: &Shutdown,
) -> Result<Option<Listeners>> {
    let Some(data_folder) = &surroundings.data_folder else { return Ok(Some(listeners)) };
    if !data_folder.is_absent() {
        data_folder.note_if_emptied();
        return Ok(Some(listeners));
    }

    let why = data_folder.absence_text();
    tracing::error!("{why}");
    let mut without_gateway = config.clone();
    without_gateway.turn_gateway_off();
    let end = Shutdown::new();
    let node = Arc::new(AbsentNode::new(why));
    let borrowed = duplicate(&listeners)?;
    let running = async {
        let ran = run_with(without_gateway, borrowed, node.clone(), None, surroundings.clone(), end.clone()).await;
        end.trigger();
        ran
    };
    let waiting = async {
        end.race(shutdown.race(data_folder.wait_until_present())).await;
        end.trigger();
    };
    tokio::join!(running, waiting, end.race(node.refuse_scrubs())).0?;
    Ok(if shutdown.is_triggered() { None } else { Some(listeners) })
}

fn duplicate(listeners: &Listeners) -> Result<Listeners> {
    let copy = |listener: &TcpListener| {
        let socket = listener.as_fd().try_clone_to_owned().and_then(|socket| TcpListener::from_std(socket.into()));
        socket.map_err(|error| Error::internal(format!("duplicate a socket: {error}")))
    };
    Ok(Listeners { grpc: copy(&listeners.grpc)?, metrics: listeners.metrics.as_ref().map(copy).transpose()? })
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
    let Surroundings { channels, peers, data_folder, denylist } = surroundings;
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
        unfinished_pins: tracker::UnfinishedPins::default(),
    };
    let store_folder = match &config.backend {
        Backend::Embedded(embedded) => Some(embedded.folder.as_path()),
        Backend::Kubo(_) => None,
    };
    let holds = holds::Holds::new(hold_table, tracker.clone(), own, store_folder);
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
        trigger,
        challenges: config.challenges,
        peername: config.peername,
        shutdown: shutdown.clone(),
    };

    let mut tasks: JoinSet<()> = JoinSet::new();
    let stop = || shutdown.clone();
    let identity = tracker::identity::NodeIdentity { store: store.clone(), queue, health: health.clone() };
    let probe = tracker::probe::Probe { node: node.clone(), health: health.clone(), identity };
    let node_failures = tracker::node_failures::watch(store.clone(), health.clone(), stop());
    tasks.spawn(essential("node failures", node_failures, stop()));
    if let Some(node) = node.embedded().cloned() {
        let maintenance = maintain(node, collector, folder.clone(), data_folder, stop());
        tasks.spawn(essential("automatic collection", maintenance, stop()));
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
