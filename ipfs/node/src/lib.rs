//! A small IPFS node inside this process, for machines without Kubo. It keeps blocks in `ipfs-blockstore`,
//! and fetches missing blocks from other peers, and then from outside of the cluster, over HTTP and bitswap.
//!
//! `dag/` walks and hashes the blocks of both kinds of node, and `fill.rs` fetches those that are missing.

mod cached;
mod config;
pub mod dag;
mod denied;
mod error;
mod fetched;
mod fill;
mod gc;
mod hashing;
mod heal;
mod identity;
mod local;
mod pin;
mod privacy;
mod race;
mod reader;
mod scrub;
mod sources;
mod task_stream;
mod types;
mod upkeep;
mod uploads;

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_network::swarm::identify::AGENT;
use ipfs_network::{Mode, Network};
use pinfold_base::Exposure;
use tokio::sync::watch;

use ipfs_blockstore::now;
use ipfs_blockstore::recent::RecentBlocks;
use ipfs_blockstore::store::{Enqueued, OpenHold, Options, Store, Usage};

use ipfs_network::exchange::{BlockExchange, Gateways, Want};
use ipfs_unixfs::content::check_in_background;
use ipfs_unixfs::{Verified, inline_data};
use multiaddr::Protocol;
use parking_lot::Mutex;

use pinfold_base::files::lock_folder;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::tasks::finite;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, PeerId, PinMode};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use self::fetched::FetchedBlocks;
use self::hashing::Hashing;
use self::race::Race;

pub use config::EmbeddedConfig;
pub use error::{NodeError, Result};
pub use gc::Goal;
pub use ipfs_blockstore::disks;
pub use ipfs_blockstore::store::{
    Awaited, DiskReport, Hold, Holding, Neighbours, Reader, Remainder, Removal, Rescued, Stage,
};
pub use ipfs_blockstore::{PinState, Release, commits, disk_errors};
pub use privacy::Seal;
pub use reader::{Caching, NodeBlocks, Reach};
pub use sources::Sources;
pub use task_stream::task_stream;
pub use types::{
    Audience, Block, Blocks, Check, Findings, GcEvent, GcEvents, Keep, Keeps, MAX_ORIGINS_DIALED, MissingBlock, NodeId,
    PinAdd, PinEvent, PinEvents, PinList, PinProgress, PutReport, RepoStat, Roots, VerifyEvent, VerifyEvents,
};
pub use uploads::{Measuring, Received, Upload};

/// Maximum number of blocks that an upload verifies and stores together.
const GROUP_BLOCKS: usize = 256;
/// Number of rows that a listing reads at a time.
const PINS_AT_ONCE: u32 = 1000;
/// Maximum number of rows that are read to tell whether a removed pin is still complete.
const MAX_REMAINDER_ROWS: u32 = 250_000;

const IDENTITY_FOLDER: &str = "identity";
const NETWORK_FOLDER: &str = "network";

/// The embedded node. All clones refer to the same node.
#[derive(Clone)]
pub struct EmbeddedNode(Arc<Inner>);

struct Inner {
    config: EmbeddedConfig,
    peer_id: PeerId,
    store: Store,
    /// Cache of small blocks that were read recently.
    recent: RecentBlocks,
    fetched: FetchedBlocks,
    /// The other peers of the cluster.
    peers: Sources,
    network: Option<Network>,
    /// Sources outside of the cluster: first the providers that routers name, then the configured gateways. Bitswap
    /// races against them.
    outside: Sources,
    /// All sources of pins: the cache, the other peers, and then those in `outside`.
    sources: Sources,
    /// The same without those in `outside`, for private content.
    home: Sources,
    seal: watch::Sender<Seal>,
    /// Whether other peers may have private content.
    cluster_has_private: AtomicBool,
    /// What must not come from `outside`, or from the cache.
    denied: denied::Denied,
    /// Held while a collection runs that somebody has asked for.
    collecting: tokio::sync::Mutex<()>,
    /// Signals damage that is not repaired at once.
    lasting_damage: Notify,
    /// Number of running pin requests for each CID.
    running: Mutex<HashMap<Cid, usize>>,
    /// The task that runs the workers.
    upkeep: Mutex<Option<AbortOnDropHandle<()>>>,
    collection: Worker,
    replacing: Worker,
    searching: Worker,
    converting: Worker,
    compacting: Worker,
    evacuating: Worker,
    scrubbing: Worker,
    scrub_due_at: Arc<AtomicI64>,
    /// Whether the store had to be converted when it was opened.
    is_converted: bool,
    /// Prevents other processes from using the folder.
    lock: Mutex<Option<File>>,
}

impl EmbeddedNode {
    /// Opens the node's folder, which only one process can use at a time. Missing blocks are requested from `exchanges`
    /// first, and then outside of the cluster, as far as the configuration allows it.
    pub async fn open(config: EmbeddedConfig, exchanges: Vec<Arc<dyn BlockExchange>>) -> Result<EmbeddedNode> {
        let cannot_open = |error: &dyn std::fmt::Display| {
            NodeError::Other(format!("embedded node: cannot open {}: {error}", config.folder.display()))
        };
        let lock = (!config.is_read_only).then(|| lock_folder(&config.folder));
        let lock = lock.transpose().map_err(|error| cannot_open(&error))?;
        let key =
            identity::load_or_create(&config.folder.join(IDENTITY_FOLDER)).map_err(|error| cannot_open(&error))?;
        let store = Store::open(Options {
            folder: config.folder.clone(),
            disks: config.disks.clone(),
            peer: config.owner.clone(),
            predecessors: config.predecessors.clone(),
            grace: config.disk_grace,
            storage_max_bytes: config.storage_max_bytes,
            cache_bytes: config.cache_bytes,
            is_read_only: config.is_read_only,
            shutdown: config.shutdown.clone(),
        })
        .await?;

        let mut outside: Vec<Arc<dyn BlockExchange>> = Vec::new();
        let providers = config.providers().map_err(|error| cannot_open(&error))?.map(Arc::new);
        if let Some(providers) = &providers {
            outside.push(providers.clone());
        }
        if !config.gateways.is_empty() {
            outside.push(Arc::new(Gateways::new(&config.gateways)?));
        }
        let network = match config.network.clone().filter(|_| !config.is_read_only) {
            Some(settings) => {
                let opened =
                    Network::open(settings, &key, &config.folder.join(NETWORK_FOLDER), providers.clone()).await;
                Some(opened.map_err(|error| cannot_open(&error))?)
            }
            None => None,
        };
        if let Some(network) = &network {
            outside = vec![Arc::new(Race::new(outside, network.exchange(), providers))];
        }
        let denied = denied::Denied::default();
        outside = outside.into_iter().map(|source| denied.screen(source)).collect();
        let cache = cached::Cached { store: store.clone(), denied: denied.clone() };
        let cache = (config.cache_bytes > 0).then(|| Arc::new(cache) as Arc<dyn BlockExchange>);
        let home: Vec<_> = cache.iter().chain(&exchanges).cloned().collect();
        let all = home.iter().chain(&outside).cloned().collect();

        let inner = Arc::new(Inner {
            config,
            peer_id: key.public().to_peer_id(),
            network,
            is_converted: store.adoption().is_some(),
            store: store.clone(),
            recent: RecentBlocks::default(),
            fetched: FetchedBlocks::default(),
            peers: Sources::new(exchanges),
            outside: Sources::new(outside),
            sources: Sources::new(all),
            home: Sources::new(home),
            seal: watch::Sender::new(Seal::Open),
            cluster_has_private: AtomicBool::new(false),
            denied,
            collecting: tokio::sync::Mutex::new(()),
            lasting_damage: Notify::new(),
            running: Mutex::default(),
            upkeep: Mutex::new(None),
            collection: Worker::in_steps("collection", "block"),
            replacing: Worker::in_steps("healing", "damaged block"),
            searching: Worker::in_steps("missing-blocks", "block"),
            converting: Worker::in_steps("conversion", "block"),
            compacting: Worker::in_steps("compaction", "block"),
            evacuating: Worker::in_steps("evacuation", "block"),
            scrubbing: Worker::in_steps("scrub", "block").startable(),
            scrub_due_at: Arc::default(),
            lock: Mutex::new(lock),
        });
        start_upkeep(&inner, store);
        Ok(EmbeddedNode(inner))
    }

    /// Whether a folder contains a store, or what is left of one.
    pub fn has_store(folder: &Path) -> std::io::Result<bool> {
        Store::exists_in(folder)
    }

    /// The same for an index alone.
    pub fn has_index(folder: &Path) -> std::io::Result<bool> {
        Store::has_index(folder)
    }

    /// Returns the blocks of the DAG below `root` that strangers may read. Blocks in use count towards the limit of
    /// `memory`.
    pub fn blocks(&self, root: Cid, reach: Reach, memory: ReaderMemory) -> NodeBlocks {
        NodeBlocks::new(self.0.clone(), root, reach, Reader::Stranger, memory)
    }

    /// Shuts the node down. Later calls fail.
    pub async fn close(&self) {
        drop(self.0.upkeep.lock().take());
        if let Some(network) = self.network() {
            network.close().await;
        }
        self.0.store.close().await;
        // A clone may outlive this call, and must not keep the next node from the folder.
        drop(self.0.lock.lock().take());
    }
}

/// Starts the workers, which run until the node is closed or dropped.
fn start_upkeep(inner: &Arc<Inner>, store: Store) {
    let node = Arc::downgrade(inner);
    let replacing = inner.replacing.clone();
    let searching = inner.searching.clone();
    let converting = inner.converting.clone();
    let compacting = inner.compacting.clone();
    let evacuating = inner.evacuating.clone();
    let scrubbing = inner.scrubbing.clone();
    let scrub_due_at = inner.scrub_due_at.clone();
    let workers = async move {
        tokio::join!(
            replacing.supervise(|| heal::run(node.clone(), replacing.clone(), store.found_damage())),
            searching.supervise(|| heal::search_missing(node.clone(), searching.clone())),
            converting.supervise(|| upkeep::convert(store.clone(), converting.clone())),
            scrubbing.supervise(|| scrub::run(store.clone(), scrubbing.clone(), scrub_due_at.clone())),
            compacting.supervise(|| upkeep::compact(store.clone(), compacting.clone())),
            evacuating.supervise(|| upkeep::evacuate(store.clone(), evacuating.clone())),
            upkeep::keep_time(store.clone()),
        );
    };
    let workers = tokio::spawn(finite("the upkeep of the embedded node", workers, inner.config.shutdown.clone()));
    *inner.upkeep.lock() = Some(AbortOnDropHandle::new(workers));
}

impl Inner {
    /// Verifies and queues blocks. Blocks with an identity CID are not stored.
    async fn enqueue(&self, blocks: Vec<Result<Block>>, hold: &Arc<OpenHold>) -> Result<(PutReport, Enqueued)> {
        let (report, blocks) = self.check(blocks).await?;
        Ok((report, self.store.enqueue(blocks, Some(hold)).await?))
    }

    /// Returns the blocks of an upload that must be stored.
    async fn check(&self, blocks: Vec<Result<Block>>) -> Result<(PutReport, Vec<Verified>)> {
        self.set_busy();
        let checked = check_in_background(blocks.into_iter().collect::<Result<_>>()?).await;
        let mut blocks: Vec<Verified> = checked.into_iter().collect::<Result<_, _>>()?;
        blocks.retain(|block| inline_data(block.cid()).is_none());

        let bytes = blocks.iter().map(|block| block.data().len() as u64).sum();
        let report = PutReport { blocks: blocks.len() as u64, bytes, may_be_collected: false };
        Ok((report, blocks))
    }

    /// Reads the first blocks of a list from the disk.
    async fn read_run(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Verified>>> {
        let stored = cids.iter().take_while(|cid| inline_data(cid).is_none()).count();
        if stored == 0 {
            return Ok(cids.iter().map_while(Verified::inline).map(Some).collect());
        }
        if reader == Reader::Member {
            self.set_busy();
        }
        // Without automatic collection, removed content is served until somebody collects it.
        let is_late = reader == Reader::Stranger && self.config.retention.is_none();
        self.read_stored(&cids[..stored], if is_late { Reader::LateStranger } else { reader }).await
    }

    /// Makes strangers on the IPFS network yield to the work of the cluster.
    fn set_busy(&self) {
        if let Some(network) = &self.network {
            network.set_busy();
        }
    }

    /// Counts a running pin request until the returned guard is dropped.
    fn running(&self, cid: Cid) -> Running<'_> {
        *self.running.lock().entry(cid).or_default() += 1;
        Running { inner: self, cid }
    }

    fn is_running(&self, cid: &Cid) -> bool {
        self.running.lock().contains_key(cid)
    }
}

struct Running<'a> {
    inner: &'a Inner,
    cid: Cid,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut running = self.inner.running.lock();
        if let Some(count) = running.get_mut(&self.cid) {
            *count -= 1;
            if *count == 0 {
                running.remove(&self.cid);
            }
        }
    }
}

/// Each method makes one attempt, and can be cancelled by dropping its future or stream.
impl EmbeddedNode {
    pub fn node_id(&self) -> NodeId {
        let peer_id = self.0.peer_id;
        let network = self.network();
        let own = network
            .into_iter()
            .flat_map(|network| network.swarm().addresses.all())
            .chain(self.0.config.own_addresses.clone());
        let addresses = own.map(|address| address.with(Protocol::P2p(peer_id)).to_string()).collect();
        let public = network.filter(|network| network.config().mode == Mode::Public);
        let audience = match public.map(|network| &network.swarm().addresses) {
            None => Audience::Cluster,
            Some(own) if own.is_cut_off() && own.relayed().is_empty() => Audience::CutOff,
            Some(own) if own.is_cut_off() => Audience::ByRelay,
            Some(own) if own.is_reachable().is_none() || own.is_only_self_checked() => Audience::Everybody,
            Some(own) if own.mapped_port().is_some() => Audience::ByUpnp,
            Some(_) => Audience::Reachable,
        };
        NodeId { peer_id, addresses, agent: AGENT.to_owned(), audience }
    }

    /// `None` if libp2p is off. The owner of the node has to [run](Network::run) it.
    pub fn network(&self) -> Option<&Network> {
        self.0.network.as_ref()
    }

    /// Fetches a block from outside of the cluster as a pin would, even if the node has it. The block is not stored.
    pub async fn fetch_from_outside(&self, cid: Cid, deadline: Duration) -> Result<Verified> {
        self.0.outside.read_once(Want { cid, root: cid }, deadline).await
    }

    pub fn warning(&self) -> Option<String> {
        let port = self.network().and_then(|network| network.swarm().addresses.problem.as_ref());
        let port = port.map(|problem| {
            format!("other IPFS nodes cannot connect: {problem}; change ipfs.embedded.listen_multiaddress")
        });
        self.0.store.warning().or(port)
    }

    pub fn workers(&self) -> Vec<Worker> {
        let inner = &self.0;
        let mut workers = vec![
            inner.collection.clone(),
            inner.compacting.clone(),
            inner.evacuating.clone(),
            inner.replacing.clone(),
            inner.searching.clone(),
            inner.scrubbing.clone(),
        ];
        if inner.is_converted {
            workers.push(inner.converting.clone());
        }
        if let Some(network) = self.network() {
            workers.extend(network.workers());
        }
        workers
    }

    /// The worker that moves blocks to other disks.
    pub fn evacuation_worker(&self) -> &Worker {
        &self.0.evacuating
    }

    pub fn collection_worker(&self) -> &Worker {
        &self.0.collection
    }

    pub fn own_gateway(&self) -> Option<String> {
        self.0.config.own_gateway.clone()
    }

    /// Stores public blocks that nothing holds, so that they are garbage from the start.
    pub async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport> {
        self.put_garbage(blocks, Release::Expired).await
    }

    /// The same with another reason for the release.
    pub async fn put_garbage(&self, blocks: Blocks, why: Release) -> Result<PutReport> {
        let hold = self.0.store.open_hold();
        let report = self.put_under(&hold, blocks).await?;
        if why == Release::Expired {
            self.0.store.publish(&hold).await?;
        }
        self.0.store.end_holds(&[hold.id()], why).await?;
        Ok(report)
    }

    /// The store, for its holds.
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// See [`Store::end_holds`].
    pub async fn end_holds(&self, ids: &[u64], why: Release) -> Result<()> {
        self.0.store.end_holds(ids, why).await?;
        Ok(self.0.store.settle().await?)
    }

    async fn put_under(&self, hold: &Arc<OpenHold>, blocks: Blocks) -> Result<PutReport> {
        let mut groups = blocks.ready_chunks(GROUP_BLOCKS);
        let mut total = PutReport::default();
        let mut storing = FuturesUnordered::new();
        while let Some(group) = groups.next().await {
            let (report, group) = self.0.enqueue(group, hold).await?;
            total.blocks += report.blocks;
            total.bytes += report.bytes;
            storing.push(group.on_disk());
            // Stop at the first error, such as a full disk, so that the sender does not send the rest needlessly.
            while let Some(Some(stored)) = storing.next().now_or_never() {
                stored?;
            }
        }

        while let Some(stored) = storing.next().await {
            stored?;
        }
        Ok(total)
    }

    pub async fn get_block_local(&self, cid: &Cid) -> Result<Option<Bytes>> {
        match inline_data(cid) {
            Some(data) => Ok(Some(Bytes::copy_from_slice(data))),
            None => Ok(self.0.store.get(cid).await?.map(Verified::into_data)),
        }
    }

    /// Like [`get_block_local`](EmbeddedNode::get_block_local), for the first blocks of a list. Returns at least one
    /// result, unless the list is empty.
    pub async fn get_run(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Bytes>>> {
        Ok(self.0.read_run(cids, reader).await?.into_iter().map(|block| block.map(Verified::into_data)).collect())
    }

    /// See [`Store::needed`].
    pub async fn needed(&self, cids: &[Cid], reader: Reader) -> Result<Vec<(bool, Option<u64>)>> {
        if reader != Reader::Member && self.0.is_sealed().await {
            return Ok(vec![(false, None); cids.len()]);
        }
        Ok(self.0.store.needed(cids, reader).await?)
    }

    /// Reads the first blocks of a list for the IPFS network, which never gets private ones or those of removed pins.
    pub async fn read_public(&self, cids: &[Cid]) -> Result<Vec<Option<Verified>>> {
        match cids.first().and_then(Verified::inline) {
            Some(block) => Ok(vec![Some(block)]),
            None => self.0.read_stored(cids, Reader::Stranger).await,
        }
    }

    pub fn pin_add(&self, request: PinAdd) -> PinEvents {
        if let Some(network) = self.network().filter(|_| !request.stays_home) {
            network.set_origins(&request.cid, &request.origins);
        }
        let inner = self.0.clone();
        task_stream(move |events| async move { pin::add(&inner, request, events).await })
    }

    pub fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move {
            let mut blocks = local::DiskBlocks::new(&inner);
            if check == Check::Hashes && mode == PinMode::Recursive {
                blocks.hashing = Some(Hashing::begin(&inner.store, cid).await?);
            }
            let began = blocks.hashing.as_ref().map_or_else(now, |hashing| hashing.began_at);
            let missing = dag::verify(&blocks, cid, mode, check, &events).await?;
            let is_repaired = missing.is_none() && matches!(check, Check::Repair | Check::RepairAndName);
            if is_repaired && inner.store.has_damage() {
                // A block that counts as damaged may have been readable now, and only healing records that.
                inner.store.found_damage().notify_one();
            }
            if let Some(missing) = missing {
                inner.store.check_absence(&cid, &missing).await?;
            } else if check != Check::Presence && inner.store.pin(&cid).await?.is_some_and(|row| row.state().is(mode)) {
                // The result has been sent, and this only improves what `verified_at` knows.
                let inner = inner.clone();
                tokio::spawn(async move { inner.store.pin_verified(&cid, began).await });
            }
            Ok(())
        })
    }

    pub async fn damage_found(&self) {
        self.0.lasting_damage.notified().await;
    }

    /// The pins that need a damaged block. `None` if all pins have to be checked.
    pub async fn damaged_pins(&self) -> Option<Vec<Cid>> {
        let pins = self.0.store.damaged_pins().await.ok().flatten()?;
        // During a conversion, the links are not known yet.
        if self.0.store.adoption().is_some() {
            return None;
        }
        Some(pins)
    }

    /// Like [`damaged_pins`](EmbeddedNode::damaged_pins), but returns those that the index can name in any case.
    pub async fn recorded_damaged_pins(&self) -> Result<Vec<Cid>> {
        Ok(self.0.store.recorded_damaged_pins().await?)
    }

    /// Says whether a pin would find all of its blocks on the disk, even if they are garbage.
    pub async fn remainder(&self, root: &Cid, mode: PinMode) -> Result<Remainder> {
        Ok(self.0.store.remainder(root, mode, MAX_REMAINDER_ROWS).await?)
    }

    /// See [`Store::has_rescued`].
    pub async fn has_rescued(&self) -> Result<bool> {
        Ok(self.0.store.has_rescued().await?)
    }

    /// See [`Store::remains`].
    pub fn remains(&self) -> Vec<PathBuf> {
        self.0.store.remains()
    }

    /// See [`Store::running_time`].
    pub fn running_time(&self) -> i64 {
        self.0.store.running_time()
    }

    /// See [`Store::save_running_time`].
    pub async fn save_running_time(&self) -> Result<i64> {
        Ok(self.0.store.save_running_time().await?)
    }

    /// Returns a Unix time since which every block of a pin has been hashed, if one is known.
    pub async fn verified_at(&self, pin: &Cid) -> Result<Option<i64>> {
        Ok(self.0.store.verified_at(pin).await?)
    }

    /// For how long a pass of scrubbing has been due without being complete.
    pub fn scrub_delay(&self) -> Duration {
        let due_at = self.0.scrub_due_at.load(Ordering::Relaxed);
        if due_at <= 0 {
            return Duration::ZERO;
        }
        Duration::from_secs(u64::try_from(now() - due_at).unwrap_or(0))
    }

    /// The size of a pinned DAG, from the index. `None` while some of its blocks have not been hashed.
    pub async fn pin_size(&self, pin: &Cid) -> Result<Option<u64>> {
        let contents = self.0.store.contents(pin, u64::MAX).await?;
        Ok(contents.filter(|contents| contents.lacking == 0 && contents.blocks > 0).map(|contents| contents.bytes))
    }

    /// Lets an unfinished pin keep the stored blocks of its DAG if they have at most `max_bytes`, and otherwise only its
    /// root. The other blocks then become garbage, like those of a removed pin.
    pub async fn hold_unfinished(&self, cid: &Cid, max_bytes: u64, exposure: Exposure) -> Result<()> {
        let store = &self.0.store;
        let row = store.pin(cid).await?;
        let exposure = row.map_or(exposure, |row| row.exposure);
        if row.is_some_and(|row| row.pinned == Some(PinMode::Recursive)) {
            return Ok(());
        }
        if store.contents_below(cid, u64::MAX).await?.is_some_and(|found| found.stored_bytes <= max_bytes) {
            return Ok(store.pin_started(cid, PinMode::Recursive, exposure).await?);
        }
        if row.is_none_or(|row| row.pinned.is_none() && row.pinning == Some(PinMode::Recursive)) {
            store.pin_started(cid, PinMode::Recursive, exposure).await?;
            self.pin_rm(cid).await?;
        }
        Ok(store.pin_started(cid, PinMode::Direct, exposure).await?)
    }

    /// See [`Store::sharing_garbage`].
    pub async fn sharing_garbage(&self, roots: &[Cid]) -> Result<Neighbours> {
        Ok(self.0.store.sharing_garbage(roots).await?)
    }

    pub async fn pin_rm(&self, cid: &Cid) -> Result<()> {
        Ok(self.0.store.pin_removed(cid).await?)
    }

    /// Says that a pin has been removed from the cluster, whoever has its copies.
    pub fn forget_fetched_blocks(&self) {
        self.0.fetched.clear();
    }

    pub fn cached_bytes(&self) -> u64 {
        self.0.store.cached_bytes()
    }

    pub fn is_cached(&self, cid: &Cid) -> bool {
        self.0.store.is_cached(cid)
    }

    pub async fn remove_from_cache(&self, cid: Cid) {
        self.0.store.remove_from_cache(cid).await;
    }

    /// Deletes all that readers have fetched from outside of the cluster.
    pub async fn clear_cache(&self) {
        self.0.store.clear_cache().await;
    }

    pub async fn pin_state(&self, cid: &Cid) -> Result<PinState> {
        Ok(self.0.store.pin(cid).await?.map_or(PinState::NotPinned, |row| row.state()))
    }

    pub fn pin_ls(&self, mode: PinMode) -> PinList {
        let inner = self.0.clone();
        task_stream(move |pins| async move {
            let mut after: Option<Cid> = None;
            loop {
                let rows = inner.store.pins_after(after.as_ref(), PINS_AT_ONCE).await?;
                let Some(last) = rows.last() else { return Ok(()) };
                after = Some(last.cid);
                for row in rows.into_iter().filter(|row| row.pinned == Some(mode)) {
                    if pins.send(Ok((row.cid, mode))).await.is_err() {
                        return Ok(());
                    }
                }
            }
        })
    }

    /// Removes all garbage, except the DAGs below `roots`.
    pub fn gc(&self, roots: Roots) -> GcEvents {
        let keep = Keep { roots, rescued: Rescued::Expire };
        self.collect(futures::stream::iter([Ok(keep)]).boxed(), Goal::Everything)
    }

    pub fn collect(&self, keeps: Keeps, goal: Goal) -> GcEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move { gc::collect(&inner, keeps, goal, events).await })
    }

    /// The time after which garbage should be collected. `None` if that is done only on request.
    pub fn retention(&self) -> Option<Duration> {
        self.0.config.retention
    }

    pub fn garbage_bytes(&self) -> u64 {
        self.0.store.usage().garbage_bytes
    }

    pub async fn is_collection_due(&self) -> Result<bool> {
        gc::is_due(&self.0).await
    }

    /// Says why automatic collections are held up, or that they run. While they run, garbage counts as reclaimable, and
    /// new blocks wait for the space that it frees.
    pub fn hold_collections(&self, why: Option<&str>) {
        let is_collecting = why.is_none() && self.0.collection.status().pause().is_none();
        self.0.store.set_reclaiming(is_collecting);
        if let Some(why) = why {
            self.0.collection.fail(format_args!("held up, because {why}"));
        }
    }

    /// Waits until new blocks need a collection. Only one task may wait.
    pub async fn needs_room(&self) {
        self.0.store.wait_for_shortage().await;
    }

    pub fn usage(&self) -> RepoStat {
        let Usage { blocks, bytes, max_bytes, reclaimable_bytes, disk, .. } = self.0.store.usage();
        RepoStat { disk, size_bytes: bytes, storage_max_bytes: max_bytes, reclaimable_bytes, blocks: Some(blocks) }
    }

    pub async fn resolve(&self, path: &str) -> Result<Cid> {
        self.resolve_within(path, Reach::UNLIMITED).await
    }

    pub async fn resolve_within(&self, path: &str, reach: Reach) -> Result<Cid> {
        reader::resolve_path(&self.0, path, reach).await
    }
}
