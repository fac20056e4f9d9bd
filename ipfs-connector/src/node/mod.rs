//! Access to this peer's IPFS node, through the trait [`IpfsNode`]. There are two implementations: `kubo` talks to a
//! Kubo daemon over its RPC, and `embedded` passes the calls to the node inside this process (`ipfs-node`). `absent`
//! takes its place while its disk is not mounted.
//!
//! This module knows nothing about pinsets, allocations or retries. Each method makes one attempt and reports why it
//! failed. All methods can be cancelled safely by dropping the future or stream.

mod absent;
mod embedded;
mod peer_exchange;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use ipfs_node::EmbeddedNode;
use multiaddr::Multiaddr;
use pinfold_common::model::pin::PinMode;
use pinfold_common::program::workers::Worker;
use pinfold_common::{Cid, PeerId};

pub use absent::AbsentNode;
pub use ipfs_node::{
    Audience, Block, Blocks, Check, Findings, GcEvent, GcEvents, MAX_ORIGINS_DIALED, MissingBlock, NodeError, NodeId,
    PinAdd, PinEvent, PinEvents, PinList, PinProgress, PinState, PutReport, Reader, RepoStat, Result, Roots,
    VerifyEvent, VerifyEvents,
};
pub use peer_exchange::PeerExchange;
pub use pinfold_common::disk::Disk;

/// Number of blocks that are read together by default. A block has up to 2 MiB.
const PARALLEL_READS: usize = 8;

/// A call to the node's own RPC API, as a client sent it.
pub struct ForwardedCall {
    /// Name of the call, such as `block/get`.
    pub command: String,
    /// Query string, without the question mark.
    pub query: String,
    /// The body with its media type. An error in the stream aborts the call.
    pub body: Option<(String, BoxStream<'static, Result<Bytes>>)>,
}

pub struct ForwardedReply {
    /// The HTTP status.
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: BoxStream<'static, Result<Bytes>>,
}

/// Differences between Kubo and the embedded node that callers have to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether `swarm_connect` has an effect.
    pub dials_peers: bool,
    /// Whether the node runs in this process, so that queries are fast.
    pub answers_at_once: bool,
    /// Whether the node gives every block to anybody, so that it must get no private content.
    pub publishes_everything: bool,
}

/// When the node runs its garbage collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GcMode {
    /// It is not known when the node collects garbage.
    #[default]
    Unknown,
    /// Garbage is collected only on request. New blocks are not removed before they are pinned.
    OnRequest,
    /// Garbage is collected automatically. New blocks may be removed before they are pinned.
    Automatic,
}

/// An IPFS node. All methods may be called at any time, even while the node is down.
#[async_trait]
pub trait IpfsNode: Send + Sync + 'static {
    /// `kubo` or `embedded`.
    fn name(&self) -> &'static str;

    fn capabilities(&self) -> Capabilities;

    /// The embedded node knows the links between its blocks, so it can tell and do more than this trait asks.
    fn embedded(&self) -> Option<&EmbeddedNode> {
        None
    }

    /// Returns the identity of the node. This call also serves as a health check.
    async fn id(&self) -> Result<NodeId>;

    /// Describes a problem that operators should solve even though the node works.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Why the connector runs without the node.
    fn absence(&self) -> Option<String> {
        None
    }

    /// The maintenance that the node does, for operators.
    fn workers(&self) -> Vec<Worker>;

    /// Returns the URL at which the node's IPFS gateway listens. `None` if there is no gateway, or if its address is
    /// unknown.
    async fn gateway(&self) -> Option<String>;

    /// Stores the blocks of an upload under the given CIDs, and replaces damaged ones. On success, all blocks are on
    /// disk. Garbage collection leaves them alone until `blocks` has ended, unless the report says otherwise. Fails with
    /// `Refused` if a block does not match its CID or is too large.
    async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport>;

    /// Returns a block from the node's own disk, or `None` if it is missing or damaged. Never fetches the block from
    /// other nodes.
    async fn get_block_local(&self, cid: &Cid) -> Result<Option<Bytes>>;

    /// Like `get_block_local`, for the first blocks of a list. Returns at least one result, unless the list is empty.
    async fn get_run(&self, cids: &[Cid], _reader: Reader) -> Result<Vec<Option<Bytes>>> {
        let reads: Vec<_> = cids.iter().take(PARALLEL_READS).map(|cid| self.get_block_local(cid)).collect();
        futures::future::try_join_all(reads).await
    }

    /// Fetches missing and damaged blocks and pins the DAG, even if it is pinned already. Ends with `Stalled` if there
    /// is no progress for the configured time. A direct pin can be changed to a recursive one. The reverse change fails
    /// with `Refused`.
    fn pin_add(&self, request: PinAdd) -> PinEvents;

    /// Verifies the blocks of a DAG on the node's disk. Changes no pin.
    fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents;

    /// Waits until the node has found a bad block that it cannot replace at once. Only one task may wait.
    async fn damage_found(&self);

    /// Says that a pin has been removed from the cluster, whoever has its copies.
    fn forget_fetched_blocks(&self) {}

    /// Removes a direct or recursive pin. Succeeds even if the pin does not exist.
    async fn pin_rm(&self, cid: &Cid) -> Result<()>;

    /// Changes a recursive pin back to the direct pin that somebody else had made. Can be repeated after a failure.
    async fn narrow_pin(&self, cid: &Cid) -> Result<()> {
        self.pin_rm(cid).await?;
        self.pin_add(PinAdd::new(*cid, PinMode::Direct)).try_for_each(|_| std::future::ready(Ok(()))).await
    }

    /// Whether exactly this CID is pinned. CIDv0 and CIDv1 of the same block are two separate pins. An unfinished pin
    /// counts as `NotPinned`.
    async fn pin_state(&self, cid: &Cid) -> Result<PinState>;

    /// All pins of the given mode.
    fn pin_ls(&self, mode: PinMode) -> PinList;

    /// Removes blocks that neither a pin nor `keep` needs. The node reads `keep` before its own pins, and only when
    /// the uploads that have not ended yet are safe. Fails with `Refused` if a collection is already running.
    fn gc(&self, keep: Roots) -> GcEvents;

    /// The node's garbage collection mode; `Unknown` after an error. This call is cheap.
    async fn gc_mode(&self) -> GcMode;

    /// Number of connections above which the node closes some of them; `None` if there is no limit.
    async fn max_connections(&self) -> Result<Option<u64>>;

    /// Size and limits of the repository. This call is cheap.
    async fn repo_stat(&self) -> Result<RepoStat>;

    /// Resolves a path to a CID: `<cid>`, `/ipfs/<cid>` or `/ipfs/<cid>/a/b`, and `/ipns/<name>…` if the node supports
    /// IPNS. Fails with `NotFound` if a segment does not exist.
    async fn resolve(&self, path: &str) -> Result<Cid>;

    /// Connects to other IPFS nodes. Succeeds if at least one of them can be reached. If the node does not support this
    /// call (see `dials_peers`), the call does nothing and succeeds.
    async fn swarm_connect(&self, addresses: &[Multiaddr]) -> Result<()>;

    /// The IPFS nodes that this node is connected to.
    async fn swarm_peers(&self) -> Result<Vec<PeerId>>;

    /// Sends a call to the node's own RPC API. Fails with `Refused` if the node has none.
    async fn forward(&self, call: ForwardedCall) -> Result<ForwardedReply> {
        Err(NodeError::Refused(format!("{}: the {} node has no RPC API", call.command, self.name())))
    }
}

pub const KUBO_CANNOT_HIDE: &str = "this cluster has private content, and Kubo gives every block to anybody; set \
    ipfs.backend to embedded on this peer, or make all content public";
