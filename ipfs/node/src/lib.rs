//! A small IPFS node inside this process, for machines without Kubo. It stores blocks in files, has an index in SQLite,
//! and fetches missing blocks from other peers, and then over HTTP from outside of the cluster. It does not use libp2p,
//! so it reaches only the part of the public IPFS network that speaks HTTP.

mod config;
pub mod dag;
mod error;
mod gc;
mod heal;
mod identity;
mod local;
mod pin;
mod reader;
mod sources;
mod task_stream;
mod types;

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_blockstore::index::Index;
use ipfs_blockstore::recent::RecentBlocks;
use ipfs_blockstore::store::{Enqueued, Store};
use ipfs_blockstore::uploads::Uploads;
use ipfs_network::exchange::{BlockExchange, Gateways, Providers};
use ipfs_unixfs::{Verified, inline_data};
use multiaddr::Protocol;
use parking_lot::Mutex;
use pinfold_base::disk::Disk;
use pinfold_base::files::lock_folder;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::tasks::finite;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, PeerId, PinMode};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::task::AbortOnDropHandle;

pub use config::EmbeddedConfig;
pub use error::{NodeError, Result};
pub use ipfs_blockstore::PinState;
pub use reader::{NodeBlocks, Reach};
pub use sources::Sources;
pub use task_stream::task_stream;
pub use types::{
    Block, Blocks, Check, DEFAULT_PROTECTION, Findings, GcEvent, GcEvents, MAX_ORIGINS_DIALED, MissingBlock, NodeId,
    PinAdd, PinEvent, PinEvents, PinList, PinProgress, PutReport, RepoStat, Roots, VerifyEvent, VerifyEvents,
};

/// Maximum number of blocks that an upload verifies and stores together.
const GROUP_BLOCKS: usize = 64;
/// Number of rows that a listing reads at a time.
const PINS_AT_ONCE: u32 = 1000;
/// Percentage of the free space that the node may use if no limit is configured.
const DEFAULT_SHARE_OF_FREE: u64 = 90;
/// Interval between attempts to repair the index.
const REPAIR_INTERVAL: Duration = Duration::from_secs(600);
const IDENTITY_FOLDER: &str = "identity";

/// The embedded node. All clones refer to the same node.
#[derive(Clone)]
pub struct EmbeddedNode(Arc<Inner>);

struct Inner {
    config: EmbeddedConfig,
    peer_id: PeerId,
    store: Store,
    /// Cache of small blocks that were read recently.
    recent: RecentBlocks,
    /// The other peers of the cluster.
    peers: Sources,
    /// Sources outside of the cluster: first the providers that routers name, then the configured gateways.
    outside: Sources,
    /// All sources: first the other peers, then those in `outside`.
    sources: Sources,
    /// The running uploads.
    uploads: Uploads,
    /// Whether a garbage collection is running.
    collecting: AtomicBool,
    /// Number of running pin requests for each CID.
    running: Mutex<HashMap<Cid, usize>>,
    /// The task that repairs the index after a crash.
    repairing: Mutex<Option<JoinHandle<()>>>,
    /// The task that finds missing blocks, and replaces them and damaged ones.
    healing: Mutex<Option<AbortOnDropHandle<()>>>,
    collection: Worker,
    replacing: Worker,
    searching: Worker,
    /// Prevents other processes from using the folder.
    _lock: File,
}

impl EmbeddedNode {
    /// Opens the node's folder, which only one process can use at a time. Missing blocks are requested from `exchanges`
    /// first, and then outside of the cluster, as far as the configuration allows it.
    pub async fn open(config: EmbeddedConfig, exchanges: Vec<Arc<dyn BlockExchange>>) -> Result<EmbeddedNode> {
        let at = |error: &dyn std::fmt::Display| {
            NodeError::Other(format!("embedded node: cannot open {}: {error}", config.folder.display()))
        };
        let lock = lock_folder(&config.folder).map_err(|error| at(&error))?;
        let peer_id = identity::load_or_create(&config.folder.join(IDENTITY_FOLDER)).map_err(|error| at(&error))?;
        let index = Index::open(&config.folder, &config.shutdown).await?;
        let storage_max_bytes = match config.storage_max_bytes {
            Some(bytes) => bytes,
            None => {
                let free = Disk::of(&config.folder).map_err(|error| at(&error))?.free_bytes;
                index.size_bytes().saturating_add(free / 100 * DEFAULT_SHARE_OF_FREE)
            }
        };
        let store = Store::open(&config.folder, index, storage_max_bytes, &config.shutdown).await?;
        let needs_repair = !store.was_closed();
        let mut outside: Vec<Arc<dyn BlockExchange>> = Vec::new();
        if let Some(routers) = &config.routers {
            outside.push(Arc::new(Providers::new(routers.clone())));
        }
        if !config.gateways.is_empty() {
            outside.push(Arc::new(Gateways::new(&config.gateways)?));
        }
        let all = exchanges.iter().chain(&outside).cloned().collect();
        let inner = Arc::new(Inner {
            config,
            peer_id,
            store,
            recent: RecentBlocks::default(),
            peers: Sources::new(exchanges),
            outside: Sources::new(outside),
            sources: Sources::new(all),
            uploads: Uploads::default(),
            collecting: AtomicBool::new(false),
            running: Mutex::default(),
            repairing: Mutex::new(None),
            healing: Mutex::new(None),
            collection: Worker::in_steps("collection", "block"),
            replacing: Worker::in_steps("healing", "damaged block"),
            searching: Worker::in_steps("missing-blocks", "block"),
            _lock: lock,
        });
        let shutdown = &inner.config.shutdown;
        if needs_repair {
            let repairing = finite("the repair of the embedded node", repair(Arc::downgrade(&inner)), shutdown.clone());
            *inner.repairing.lock() = Some(tokio::spawn(repairing));
        }
        let replacing = heal::run(Arc::downgrade(&inner), inner.replacing.clone(), inner.store.found_damage());
        let searching = heal::search_missing(Arc::downgrade(&inner), inner.searching.clone());
        let healing = futures::future::join(replacing, searching).map(drop);
        let healing = tokio::spawn(finite("the replacement of damaged blocks", healing, shutdown.clone()));
        *inner.healing.lock() = Some(AbortOnDropHandle::new(healing));
        Ok(EmbeddedNode(inner))
    }

    /// Returns the blocks of the DAG below `root`, for reading files and directories. Blocks in use count towards the
    /// limit of `memory`.
    pub fn blocks(&self, root: Cid, reach: Reach, memory: ReaderMemory) -> NodeBlocks {
        NodeBlocks::new(self.0.clone(), root, reach, memory)
    }

    /// Shuts the node down cleanly, so that the next start needs no repair. Later calls fail.
    pub async fn close(&self) -> Result<()> {
        drop(self.0.healing.lock().take());
        let repairing = self.0.repairing.lock().take();
        match repairing {
            // The repair has not finished, so the next start has to repeat it.
            Some(repairing) if !repairing.is_finished() => repairing.abort(),
            // A task may have panicked before it had written the index, so the next start has to check it.
            Some(_) | None if self.0.config.shutdown.outcome().is_err() => {}
            Some(_) | None => self.0.store.close().await?,
        }
        Ok(())
    }
}

fn verify(block: Block) -> Result<Verified> {
    Ok(Verified::check(block.cid, block.data)?)
}

/// Repairs the index after a crash. If that fails, for example because the disk is full, it is tried again later.
async fn repair(inner: std::sync::Weak<Inner>) {
    loop {
        let Some(node) = inner.upgrade() else { return };
        match node.store.repair(node.config.protection).await {
            Ok(repaired) => {
                tracing::info!(repaired, "the embedded node was not shut down cleanly; its index has been checked");
                return;
            }
            Err(error) => tracing::error!(%error, "the embedded node was not shut down cleanly, and its repair failed"),
        }
        drop(node);
        tokio::time::sleep(REPAIR_INTERVAL).await;
    }
}

impl Inner {
    /// Verifies and queues blocks. Blocks with an identity CID are not stored.
    async fn enqueue(&self, blocks: Vec<Result<Block>>) -> Result<(PutReport, Enqueued)> {
        let verifying = spawn_blocking(move || blocks.into_iter().map(|block| verify(block?)).collect::<Result<_>>());
        let mut blocks: Vec<Verified> =
            verifying.await.map_err(|error| NodeError::Other(format!("embedded node: verify blocks: {error}")))??;
        blocks.retain(|block| inline_data(block.cid()).is_none());
        let bytes = blocks.iter().map(|block| block.data().len() as u64).sum();
        let report = PutReport { blocks: blocks.len() as u64, bytes, may_be_collected: false };
        Ok((report, self.store.enqueue(blocks, self.config.protection).await?))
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
        let agent = concat!("pinfold-embedded/", env!("CARGO_PKG_VERSION")).to_owned();
        let peer_id = self.0.peer_id;
        let own = self.0.config.own_addresses.iter().cloned();
        let addresses = own.map(|address| address.with(Protocol::P2p(peer_id)).to_string()).collect();
        NodeId { peer_id, addresses, agent }
    }

    pub fn warning(&self) -> Option<String> {
        self.0.store.warning()
    }

    pub fn workers(&self) -> Vec<Worker> {
        vec![self.0.collection.clone(), self.0.replacing.clone(), self.0.searching.clone()]
    }

    pub fn own_gateway(&self) -> Option<String> {
        self.0.config.own_gateway.clone()
    }

    pub async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport> {
        let _running = self.0.uploads.begin();
        let mut groups = blocks.ready_chunks(GROUP_BLOCKS);
        let mut total = PutReport::default();
        let mut storing = FuturesUnordered::new();
        while let Some(group) = groups.next().await {
            let (report, group) = self.0.enqueue(group).await?;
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
            None => Ok(self.0.store.get(cid).await?),
        }
    }

    pub fn pin_add(&self, request: PinAdd) -> PinEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move { pin::add(&inner, request, events).await })
    }

    pub fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move {
            dag::verify(&local::DiskBlocks::for_verification(&inner), cid, mode, check, &events).await.map(drop)
        })
    }

    pub async fn damage_found(&self) {
        self.0.store.lasting_damage().await;
    }

    pub async fn pin_rm(&self, cid: &Cid) -> Result<()> {
        Ok(self.0.store.index().pin_removed(cid).await?)
    }

    pub async fn pin_state(&self, cid: &Cid) -> Result<PinState> {
        Ok(self.0.store.index().pin(cid).await?.map_or(PinState::NotPinned, |row| row.state()))
    }

    pub fn pin_ls(&self, mode: PinMode) -> PinList {
        let inner = self.0.clone();
        task_stream(move |pins| async move {
            let mut after: Option<Cid> = None;
            loop {
                let rows = inner.store.index().pins_after(after.as_ref(), PINS_AT_ONCE).await?;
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

    pub fn gc(&self, keep: Roots) -> GcEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move { gc::collect(&inner, keep, events).await })
    }

    pub fn usage(&self) -> RepoStat {
        let folder = &self.0.config.folder;
        // This is a single system call without disk access, so it needs no blocking thread.
        let disk = Disk::of(folder)
            .inspect_err(|error| tracing::debug!(folder = %folder.display(), %error, "cannot query the file system"))
            .ok();
        let store = &self.0.store;
        RepoStat {
            disk,
            size_bytes: store.index().size_bytes(),
            storage_max_bytes: store.storage_max_bytes(),
            blocks: Some(store.index().blocks()),
        }
    }

    pub async fn resolve(&self, path: &str) -> Result<Cid> {
        reader::resolve_path(&self.0, path).await
    }
}
