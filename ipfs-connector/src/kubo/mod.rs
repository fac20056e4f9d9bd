//! An IPFS node that is a Kubo daemon, used over its RPC.
//!
//! Kubo may hang at any time. Every call therefore has a deadline, and every stream has a maximum time without
//! progress.
//!
//! Kubo's garbage collection removes all blocks that no pin needs, even those of an upload that is not pinned yet.
//! Automatic garbage collection must therefore be off. `gc` makes a requested one safe.

mod circuit_breaker;
mod classify;
pub(crate) mod directory;
mod forward;
mod gateway;
mod gc;
mod gc_mode;
mod lines;
mod local;
mod pin;
mod put;
mod replace;
mod rpc;
mod stall;
mod stored;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_network::exchange::BlockExchange;
use ipfs_node::{Sources, dag, task_stream};
use ipfs_unixfs::{MAX_BLOCK_BYTES, check_bounds, inline_data};
use moka::sync::Cache;
use multiaddr::Multiaddr;
use multihash::Multihash;
use pinfold_common::ids::{parse_cid, parse_peer_id};
use pinfold_common::model::pin::PinMode;
use pinfold_common::program::workers::Worker;
use pinfold_common::{Cid, PeerId};
use serde::Deserialize;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use self::local::KuboBlocks;
use self::rpc::{Call, Rpc};
use self::stored::Stored;
use crate::node::{
    Blocks, Capabilities, Check, Disk, ForwardedCall, ForwardedReply, GcEvents, GcMode, IpfsNode, NodeError, NodeId,
    PinAdd, PinEvents, PinList, PinState, PutReport, RepoStat, Result, Roots, VerifyEvents,
};

/// Kubo's default of `Swarm.ConnMgr.HighWater`.
const DEFAULT_MAX_CONNECTIONS: u64 = 96;
/// Timeout for querying the capacity of the file system. It is short, because the connector can work without this
/// information.
const DISK_DEADLINE: Duration = Duration::from_secs(2);

/// Maximum number of bad blocks that are remembered, so that each is reported only once.
const MAX_REPORTED: u64 = 10_000;

/// The settings in `ipfs_connector.ipfshttp`.
#[derive(Clone, Debug)]
pub struct KuboConfig {
    pub api: Multiaddr,
    /// The credentials, if Kubo needs some.
    pub headers: http::HeaderMap,
    /// Default timeout of a call. For listings, the timeout applies to each entry.
    pub request_timeout: Duration,
    /// Maximum time without progress before a pin is given up.
    pub pin_timeout: Duration,
    pub unpin_timeout: Duration,
    /// Timeout of a whole garbage collection.
    pub gc_timeout: Duration,
    /// Maximum time that an upload waits for a garbage collection.
    pub max_wait_for_gc: Duration,
    /// An existing folder for the temporary files that the verification of a very large DAG needs.
    pub scratch: PathBuf,
}

impl KuboConfig {
    /// The default timeouts of IPFS Cluster.
    pub fn new(api: Multiaddr) -> KuboConfig {
        KuboConfig {
            api,
            headers: http::HeaderMap::new(),
            request_timeout: Duration::from_secs(5 * 60),
            pin_timeout: Duration::from_secs(2 * 60),
            unpin_timeout: Duration::from_secs(3 * 3600),
            gc_timeout: Duration::from_secs(24 * 3600),
            max_wait_for_gc: gc::COLLECTION_DEADLINE,
            scratch: std::env::temp_dir(),
        }
    }
}

/// A Kubo daemon. All clones refer to the same daemon.
#[derive(Clone)]
pub struct KuboNode(Arc<Shared>);

struct Shared {
    config: KuboConfig,
    rpc: Arc<Rpc>,
    collections: gc::Collections,
    flushes: replace::Flushes,
    /// The other peers of the cluster, from which damaged blocks are replaced.
    peers: Sources,
    /// The bad blocks that `damage` has signalled.
    reported: Cache<Multihash<64>, ()>,
    damage: Notify,
}

impl Shared {
    fn report_damage(&self, cid: &Cid) {
        if self.reported.entry(*cid.hash()).or_insert(()).is_fresh() {
            metrics::counter!("pinfold_blocks_damaged_total").increment(1);
            tracing::error!(%cid, "a block of the IPFS node is damaged or missing");
            self.damage.notify_one();
        }
    }
}

impl KuboNode {
    /// Creates a client for the daemon. The client connects on first use. Fails if the address is invalid.
    pub fn new(config: KuboConfig) -> Result<KuboNode> {
        KuboNode::with_peers(config, Vec::new())
    }

    /// Like [`KuboNode::new`], but damaged blocks are replaced by those of `peers`.
    pub fn with_peers(config: KuboConfig, peers: Vec<Arc<dyn BlockExchange>>) -> Result<KuboNode> {
        Ok(KuboNode(Arc::new(Shared {
            rpc: Arc::new(Rpc::new(&config.api, config.headers.clone())?),
            config,
            collections: gc::Collections::default(),
            flushes: replace::Flushes::default(),
            peers: Sources::new(peers),
            reported: Cache::new(MAX_REPORTED),
            damage: Notify::new(),
        })))
    }

    /// Returns the capacity of the repository's file system. Kubo reports only the free space, so the size is assumed
    /// to be the free space plus the size of the repository.
    async fn disk(&self, repo_size_bytes: u64) -> Option<Disk> {
        let answer: Result<SystemAnswer> = self.0.rpc.ask(Call::new("diag/sys"), DISK_DEADLINE).await;
        match answer {
            Ok(answer) => answer.diskinfo.map(|DiskAnswer { available_bytes }| Disk {
                free_bytes: available_bytes,
                size_bytes: repo_size_bytes.saturating_add(available_bytes),
                inodes: None,
            }),
            Err(error) => {
                tracing::debug!(%error, "cannot query the file system of the ipfs node");
                None
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IdAnswer {
    #[serde(rename = "ID")]
    id: String,
    addresses: Option<Vec<String>>,
    agent_version: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StatAnswer {
    repo_size: u64,
    storage_max: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConnectionManagerAnswer {
    value: ConnectionManager,
}

/// The settings in `Swarm.ConnMgr`. A missing setting has its default value.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConnectionManager {
    #[serde(rename = "Type")]
    kind: Option<String>,
    high_water: Option<u64>,
}

#[derive(Deserialize)]
struct SystemAnswer {
    diskinfo: Option<DiskAnswer>,
}

#[derive(Clone, Copy, Deserialize)]
struct DiskAnswer {
    /// In spite of its name, Kubo's `total_space` is the space that is left for unprivileged processes.
    #[serde(rename = "total_space")]
    available_bytes: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ResolveAnswer {
    path: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PeersAnswer {
    peers: Option<Vec<PeerLine>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PeerLine {
    peer: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PinLine {
    cid: String,
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default)]
    name: String,
}

#[async_trait]
impl IpfsNode for KuboNode {
    fn name(&self) -> &'static str {
        "kubo"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { dials_peers: true, answers_at_once: false, publishes_everything: true }
    }

    async fn id(&self) -> Result<NodeId> {
        let answer: IdAnswer = self.0.rpc.ask(Call::probe("id"), self.0.config.request_timeout).await?;
        let peer_id =
            parse_peer_id(&answer.id).map_err(|error| NodeError::Other(format!("ipfs response (id): {error}")))?;
        Ok(NodeId {
            audience: crate::node::Audience::Cluster,
            peer_id,
            addresses: answer.addresses.unwrap_or_default(),
            agent: answer.agent_version.unwrap_or_default(),
        })
    }

    async fn gateway(&self) -> Option<String> {
        gateway::ask(&self.0.rpc).await
    }

    async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport> {
        let turn = self.0.collections.exclude(self.0.config.max_wait_for_gc).await;
        let shared = self.0.clone();
        let checked = blocks.map_ok(move |block| {
            let shared = shared.clone();
            async move {
                shared.reported.invalidate(block.cid.hash());
                replace::if_damaged(&shared, &block).await.map(|()| block)
            }
        });
        let blocks = checked.try_buffered(local::PARALLEL_CALLS).boxed();
        let report = put::put(&self.0.rpc, blocks, self.0.config.request_timeout).await?;
        Ok(PutReport { may_be_collected: turn.is_none(), ..report })
    }

    async fn get_block_local(&self, cid: &Cid) -> Result<Option<Bytes>> {
        if let Some(data) = inline_data(cid) {
            return Ok(Some(Bytes::copy_from_slice(data)));
        }
        match stored::read(&self.0, cid, MAX_BLOCK_BYTES).await? {
            Stored::Intact(data) => {
                check_bounds(cid, &data)?;
                Ok(Some(data))
            }
            Stored::Missing => Ok(None),
            Stored::Damaged => {
                self.0.report_damage(cid);
                Ok(None)
            }
        }
    }

    fn pin_add(&self, request: PinAdd) -> PinEvents {
        let shared = self.0.clone();
        task_stream(move |events| async move { pin::add(&shared, request, events).await })
    }

    fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents {
        let shared = self.0.clone();
        task_stream(move |events| async move {
            let missing = dag::verify(&KuboBlocks::new(&shared), cid, mode, check, &events).await?;
            // Other pins may need a block that cannot be replaced.
            if check == Check::Repair
                && let Some(block) = missing
            {
                shared.report_damage(&block);
            }
            Ok(())
        })
    }

    async fn damage_found(&self) {
        self.0.damage.notified().await;
    }

    async fn pin_rm(&self, cid: &Cid) -> Result<()> {
        let call = Call::new("pin/rm").arg(cid);
        match self.0.rpc.ask::<serde::de::IgnoredAny>(call, self.0.config.unpin_timeout).await {
            Err(error) if !classify::is_not_pinned(&error) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn narrow_pin(&self, cid: &Cid) -> Result<()> {
        // Between the two calls, nothing protects the block.
        let _turn = self.0.collections.exclude(self.0.config.max_wait_for_gc).await;
        if is_pinned(&self.0, cid, PinMode::Direct).await? {
            return Ok(());
        }
        let name = name_of_pin(&self.0, cid, PinMode::Recursive).await?.unwrap_or_default();
        self.pin_rm(cid).await?;
        let call = Call::new("pin/add").arg(cid).option("recursive", false).option("name", name);
        self.0.rpc.ask::<serde::de::IgnoredAny>(call, self.0.config.pin_timeout).await?;
        Ok(())
    }

    async fn pin_state(&self, cid: &Cid) -> Result<PinState> {
        pin_state(&self.0, cid).await
    }

    fn pin_ls(&self, mode: PinMode) -> PinList {
        let shared = self.0.clone();
        task_stream(move |pins| async move { list(&shared, mode, pins).await })
    }

    fn workers(&self) -> Vec<Worker> {
        vec![self.0.collections.worker.clone()]
    }

    fn gc(&self, keep: Roots) -> GcEvents {
        let shared = self.0.clone();
        task_stream(move |events| async move { gc::collect(&shared, keep, events).await })
    }

    async fn gc_mode(&self) -> GcMode {
        gc_mode::ask(&self.0.rpc).await
    }

    async fn max_connections(&self) -> Result<Option<u64>> {
        let call = Call::new("config").arg("Swarm.ConnMgr");
        let answer: ConnectionManagerAnswer = self.0.rpc.ask(call, self.0.config.request_timeout).await?;
        let ConnectionManager { kind, high_water } = answer.value;
        Ok((kind.as_deref() != Some("none")).then_some(high_water.unwrap_or(DEFAULT_MAX_CONNECTIONS)))
    }

    async fn repo_stat(&self) -> Result<RepoStat> {
        let call = Call::new("repo/stat").option("size-only", true);
        let answer: StatAnswer = self.0.rpc.ask(call, self.0.config.request_timeout).await?;
        let disk = self.disk(answer.repo_size).await;
        Ok(RepoStat {
            size_bytes: answer.repo_size,
            storage_max_bytes: answer.storage_max,
            blocks: None,
            disk,
            reclaimable_bytes: 0,
        })
    }

    async fn resolve(&self, path: &str) -> Result<Cid> {
        if let Ok(cid) = parse_cid(path.strip_prefix("/ipfs/").unwrap_or(path)) {
            return Ok(cid);
        }
        let call = Call::new("resolve").arg(path);
        let answer: ResolveAnswer = self.0.rpc.ask(call, self.0.config.request_timeout).await?;
        let leads_to = |why: &str| NodeError::Refused(format!("resolve {path}: leads to {}, {why}", answer.path));
        let Some(rest) = answer.path.strip_prefix("/ipfs/").or_else(|| answer.path.strip_prefix("/ipld/")) else {
            return Err(leads_to("which may change"));
        };
        parse_cid(rest.trim_end_matches('/')).map_err(|_| leads_to("which is not a CID"))
    }

    async fn swarm_connect(&self, addresses: &[Multiaddr]) -> Result<()> {
        pin::connect_any(&self.0.rpc, addresses, self.0.config.request_timeout).await
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>> {
        let answer: PeersAnswer = self.0.rpc.ask(Call::new("swarm/peers"), self.0.config.request_timeout).await?;
        let peers = answer.peers.unwrap_or_default();
        Ok(peers.iter().filter_map(|line| parse_peer_id(&line.peer).ok()).collect())
    }

    async fn forward(&self, call: ForwardedCall) -> Result<ForwardedReply> {
        forward::forward(&self.0.rpc, call, self.0.config.request_timeout).await
    }
}

/// Queries recursive and direct pins separately, because with `type=all`, Kubo would also search for indirect pins,
/// which is slow.
async fn pin_state(shared: &Shared, cid: &Cid) -> Result<PinState> {
    if is_pinned(shared, cid, PinMode::Recursive).await? {
        return Ok(PinState::Recursive);
    }
    Ok(if is_pinned(shared, cid, PinMode::Direct).await? { PinState::Direct } else { PinState::NotPinned })
}

/// Whether the CID is pinned in exactly this mode.
async fn is_pinned(shared: &Shared, cid: &Cid, mode: PinMode) -> Result<bool> {
    Ok(find_pin(shared, Call::new("pin/ls"), cid, mode).await?.is_some())
}

/// Returns the name of a pin in exactly this mode.
async fn name_of_pin(shared: &Shared, cid: &Cid, mode: PinMode) -> Result<Option<String>> {
    Ok(find_pin(shared, Call::new("pin/ls").option("names", true), cid, mode).await?.map(|pin| pin.name))
}

async fn find_pin(shared: &Shared, call: Call, cid: &Cid, mode: PinMode) -> Result<Option<PinLine>> {
    let call = call.option("stream", true).arg(cid).option("type", mode.name());
    let request = timeout(shared.config.request_timeout, async {
        let mut lines = shared.rpc.open(call).await?;
        let mut found = None;
        while let Some(line) = lines.next::<PinLine>().await? {
            if line.kind == mode.name() && parse_cid(&line.cid).is_ok_and(|pinned| pinned == *cid) {
                found = Some(line);
            }
        }
        Ok(found)
    });
    match request.await {
        Ok(Err(error)) if classify::is_not_pinned(&error) => Ok(None),
        Ok(answer) => answer,
        Err(_) => {
            let request_timeout = shared.config.request_timeout;
            Err(NodeError::Timeout(format!("ipfs node: pin/ls {cid}: no answer within {request_timeout:?}")))
        }
    }
}

async fn list(shared: &Shared, mode: PinMode, pins: mpsc::Sender<Result<(Cid, PinMode)>>) -> Result<()> {
    let request_timeout = shared.config.request_timeout;
    let silent = |_| NodeError::Timeout(format!("ipfs node: pin/ls: no data for {request_timeout:?}"));
    let call = Call::new("pin/ls").option("stream", true).option("type", mode.name());
    let mut lines = timeout(request_timeout, shared.rpc.open(call)).await.map_err(silent)??;
    while let Some(line) = timeout(request_timeout, lines.next::<PinLine>()).await.map_err(silent)?? {
        if line.kind != mode.name() {
            continue;
        }
        let cid = parse_cid(&line.cid).map_err(|error| NodeError::Other(format!("ipfs response (pin/ls): {error}")))?;
        if pins.send(Ok((cid, mode))).await.is_err() {
            break;
        }
    }
    Ok(())
}
