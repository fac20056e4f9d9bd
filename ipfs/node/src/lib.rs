//! A small IPFS node inside this process, for machines without Kubo. It stores blocks in files, has an index in SQLite,
//! and fetches missing blocks from other peers, and then over HTTP from outside of the cluster. It does not use libp2p,
//! so it reaches only the part of the public IPFS network that speaks HTTP.

pub mod exchange;
mod files;
mod gc;
mod heal;
mod index;
mod journal;
mod key;
mod local;
mod pin;
mod reader;
mod recent;
mod store;
mod uploads;

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::task::AbortOnDropHandle;

use pinfold_common::config::keys::DEFAULT_FETCH_PARALLEL;
use pinfold_common::files::{lock_folder, read_small};
use pinfold_common::identity::{IDENTITY_FILE, Identity};
use pinfold_common::memory::ReaderMemory;
use pinfold_common::pin::PinMode;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::finite;
use pinfold_common::unixfs::{Verified, inline_data};
use pinfold_common::{Cid, PeerId};

use super::task_stream::task_stream;
use super::{
    Block, Blocks, Capabilities, Check, DEFAULT_PROTECTION, Disk, GcEvents, GcMode, IpfsNode, NodeError, NodeId,
    PinAdd, PinEvents, PinList, PinState, PutReport, RepoStat, Result, Roots, VerifyEvents, dag,
};
use crate::routers::Routers;
use exchange::{BlockExchange, Gateways, Providers, Sources};
use index::Index;
pub use reader::{NodeBlocks, Reach};
use recent::RecentBlocks;
use store::{Enqueued, Store};
use uploads::Uploads;

/// Default number of blocks that one pin fetches in parallel.
const FETCH_PARALLEL: usize = match usize::from_str_radix(DEFAULT_FETCH_PARALLEL, 10) {
    Ok(number) => number,
    Err(_) => panic!("the default is not a number"),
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
const MAX_IDENTITY_BYTES: u64 = 64 * 1024;

/// Settings of the embedded node.
#[derive(Clone, Debug)]
pub struct EmbeddedConfig {
    /// The node's folder, `<peer folder>/ipfs`. It is created if it does not exist.
    pub folder: PathBuf,
    /// Maximum total size of all blocks. By default, the current size plus `DEFAULT_SHARE_OF_FREE` percent of the free
    /// space at the start.
    pub storage_max_bytes: Option<u64>,
    /// Delegated routers, which name providers for content that no peer has. `None` prevents such look-ups.
    pub routers: Option<Routers>,
    /// URLs of trustless gateways, queried in this order after the other peers and the providers.
    pub gateways: Vec<String>,
    /// Number of blocks that one pin fetches in parallel; at least 1.
    pub fetch_parallel: usize,
    /// Maximum time without progress before a pin is given up.
    pub pin_timeout: Duration,
    /// Time for which a new block is protected from garbage collection.
    pub protection: Duration,
    /// URL of the IPFS gateway that serves this node's content.
    pub own_gateway: Option<String>,
    /// Addresses at which other IPFS nodes reach this peer's IPFS gateway.
    pub own_addresses: Vec<Multiaddr>,
    /// Triggered if a task of the node panics.
    pub shutdown: Shutdown,
}

impl EmbeddedConfig {
    pub fn new(folder: impl Into<PathBuf>) -> EmbeddedConfig {
        EmbeddedConfig {
            folder: folder.into(),
            storage_max_bytes: None,
            routers: None,
            gateways: Vec::new(),
            fetch_parallel: FETCH_PARALLEL,
            pin_timeout: Duration::from_secs(120),
            protection: DEFAULT_PROTECTION,
            own_gateway: None,
            own_addresses: Vec::new(),
            shutdown: Shutdown::new(),
        }
    }
}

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
        let peer_id = own_peer_id(&config.folder.join(IDENTITY_FOLDER)).map_err(|error| at(&error))?;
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
            recent: RecentBlocks::new(),
            peers: Sources::new(exchanges),
            outside: Sources::new(outside),
            sources: Sources::new(all),
            uploads: Uploads::default(),
            collecting: AtomicBool::new(false),
            running: Mutex::default(),
            repairing: Mutex::new(None),
            healing: Mutex::new(None),
            _lock: lock,
        });
        let shutdown = &inner.config.shutdown;
        if needs_repair {
            let repairing = finite("the repair of the embedded node", repair(Arc::downgrade(&inner)), shutdown.clone());
            *inner.repairing.lock() = Some(tokio::spawn(repairing));
        }
        let replacing = heal::run(Arc::downgrade(&inner), inner.store.found_damage());
        let healing = futures::future::join(replacing, heal::search_missing(Arc::downgrade(&inner))).map(drop);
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

/// The content of `identity.json`. `Identity::load` cannot be used here, because environment variables can make it
/// return the identity of the *peer*.
#[derive(Deserialize)]
struct IdentityFile {
    id: String,
    private_key: String,
}

/// Returns the node's own peer ID, which is created at the first start.
fn own_peer_id(folder: &Path) -> pinfold_common::Result<PeerId> {
    let broken = |error: &dyn std::fmt::Display| pinfold_common::Error::internal(format!("node identity: {error}"));
    std::fs::create_dir_all(folder).map_err(|error| broken(&error))?;
    match read_small(&folder.join(IDENTITY_FILE), MAX_IDENTITY_BYTES).map_err(|error| broken(&error))? {
        Some(bytes) => {
            // Drop the library's error, because it can quote the private key.
            let file: IdentityFile = serde_json::from_slice(&bytes)
                .map_err(|_| broken(&"expected a JSON object with the fields id and private_key"))?;
            Ok(Identity::parse(&file.id, &file.private_key)?.peer_id)
        }
        None => {
            let identity = Identity::generate();
            identity.save(folder)?;
            Ok(identity.peer_id)
        }
    }
}

#[async_trait]
impl IpfsNode for EmbeddedNode {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { dials_peers: false, answers_at_once: true }
    }

    async fn id(&self) -> Result<NodeId> {
        let agent = concat!("pinfold-embedded/", env!("CARGO_PKG_VERSION")).to_owned();
        let peer_id = self.0.peer_id;
        let own = self.0.config.own_addresses.iter().cloned();
        let addresses = own.map(|address| address.with(Protocol::P2p(peer_id)).to_string()).collect();
        Ok(NodeId { peer_id, addresses, agent })
    }

    fn warning(&self) -> Option<String> {
        self.0.store.warning()
    }

    async fn gateway(&self) -> Option<String> {
        self.0.config.own_gateway.clone()
    }

    async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport> {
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

    async fn get_block_local(&self, cid: &Cid) -> Result<Option<Bytes>> {
        match inline_data(cid) {
            Some(data) => Ok(Some(Bytes::copy_from_slice(data))),
            None => self.0.store.get(cid).await,
        }
    }

    fn pin_add(&self, request: PinAdd) -> PinEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move { pin::add(&inner, request, events).await })
    }

    fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move {
            dag::verify(&local::DiskBlocks::for_verification(&inner), cid, mode, check, &events).await.map(drop)
        })
    }

    async fn damage_found(&self) {
        self.0.store.lasting_damage().await;
    }

    async fn pin_rm(&self, cid: &Cid) -> Result<()> {
        self.0.store.index().pin_removed(cid).await
    }

    async fn pin_state(&self, cid: &Cid) -> Result<PinState> {
        Ok(self.0.store.index().pin(cid).await?.map_or(PinState::NotPinned, |row| row.state()))
    }

    fn pin_ls(&self, mode: PinMode) -> PinList {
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

    fn gc(&self, keep: Roots) -> GcEvents {
        let inner = self.0.clone();
        task_stream(move |events| async move { gc::collect(&inner, keep, events).await })
    }

    async fn max_connections(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn gc_mode(&self) -> GcMode {
        GcMode::OnRequest
    }

    async fn repo_stat(&self) -> Result<RepoStat> {
        let folder = &self.0.config.folder;
        // This is a single system call without disk access, so it needs no blocking thread.
        let disk = Disk::of(folder)
            .inspect_err(|error| tracing::debug!(folder = %folder.display(), %error, "cannot query the file system"))
            .ok();
        let store = &self.0.store;
        Ok(RepoStat {
            disk,
            size_bytes: store.index().size_bytes(),
            storage_max_bytes: store.storage_max_bytes(),
            blocks: Some(store.index().blocks()),
        })
    }

    async fn resolve(&self, path: &str) -> Result<Cid> {
        reader::resolve_path(&self.0, path).await
    }

    async fn swarm_connect(&self, _addresses: &[Multiaddr]) -> Result<()> {
        Ok(())
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>> {
        Ok(Vec::new())
    }
}
