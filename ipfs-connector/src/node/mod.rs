//! Access to this peer's IPFS node, through the trait [`IpfsNode`]. There are two implementations: `kubo` talks to a
//! Kubo daemon over its RPC, and `embedded` is a small node inside this process.
//!
//! This module knows nothing about pinsets, allocations or retries. Each method makes one attempt and reports why it
//! failed. All methods can be cancelled safely by dropping the future or stream.

mod dag;
pub mod embedded;
mod error;
pub mod kubo;
mod sources;
mod task_stream;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use multiaddr::Multiaddr;
use pinfold_common::pin::PinMode;
use pinfold_common::{Cid, PeerId};

pub use error::{NodeError, Result};
pub use pinfold_common::disk::Disk;

/// Default time for which a new block is protected from garbage collection. Kubo has no such protection.
pub const DEFAULT_PROTECTION: Duration = Duration::from_secs(3600);

/// The data of a block, with its CID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub cid: Cid,
    pub data: Bytes,
}

/// Blocks to be stored. An error in the stream aborts the operation.
pub type Blocks = BoxStream<'static, Result<Block>>;

/// The events of one pin: any number of `PinEvent::Progress`, followed by one `PinEvent::Done` or one error. Dropping
/// the stream cancels the pin. Blocks that were already fetched may stay on the node's disk.
pub type PinEvents = BoxStream<'static, Result<PinEvent>>;

/// The events of one verification: any number of `VerifyEvent::Progress`, followed by one `VerifyEvent::Done` or one
/// error. Dropping the stream cancels the verification.
pub type VerifyEvents = BoxStream<'static, Result<VerifyEvent>>;

/// The roots of DAGs that a garbage collection must keep, as far as they are on disk. An error in the stream ends the
/// collection before it removes anything.
pub type Roots = BoxStream<'static, Result<Cid>>;

/// The node's pins, in no particular order. If the stream ends with an error, the list is incomplete.
pub type PinList = BoxStream<'static, Result<(Cid, PinMode)>>;

/// The results of a garbage collection: removed blocks, and blocks that could not be removed. If the collection itself
/// fails, the last result is an `Err`.
pub type GcEvents = BoxStream<'static, Result<GcEvent>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeId {
    pub peer_id: PeerId,
    /// Multiaddresses, most of which end in `/p2p/<id>`. The embedded node has only those of its HTTP gateway.
    pub addresses: Vec<String>,
    /// Name and version, such as `kubo/0.44.0/`.
    pub agent: String,
}

/// A request to pin a CID.
#[derive(Clone, Debug)]
pub struct PinAdd {
    pub cid: Cid,
    pub mode: PinMode,
    /// Addresses of IPFS nodes that may have the content. The node connects to the first `MAX_ORIGINS_DIALED` of them
    /// and ignores failures.
    pub origins: Vec<Multiaddr>,
    /// The root of a similar DAG. If it is already pinned, the node needs to fetch only the blocks that differ.
    pub pin_update: Option<Cid>,
}

/// Maximum number of origins that a node connects to for one pin.
pub const MAX_ORIGINS_DIALED: usize = 10;

impl PinAdd {
    /// Creates a request without origins or other hints.
    pub fn new(cid: Cid, mode: PinMode) -> PinAdd {
        PinAdd { cid, mode, origins: Vec::new(), pin_update: None }
    }
}

/// The number and total size of the DAG's blocks found on disk so far. Neither value decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinProgress {
    pub blocks: u64,
    /// Total size in bytes; 0 if the node does not report it.
    pub bytes: u64,
}

impl PinProgress {
    fn add_block(&mut self, bytes: u64) {
        self.blocks += 1;
        self.bytes += bytes;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinEvent {
    Progress(PinProgress),
    /// The pin is recorded, and all of its blocks are on the node's disk and have been hashed.
    Done(PinProgress),
}

/// How thoroughly a copy is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Look for a missing block, and end at the first one. Leaves need not be hashed.
    Presence,
    /// Hash every block, and end at the first one that is missing or damaged.
    Hashes,
    /// Hash every block, and fetch those that are missing or damaged.
    Repair,
    /// Like `Repair`, but also name the files that need blocks which cannot be fetched.
    RepairAndName,
}

/// What a verification has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The intact blocks, including repaired ones.
    pub progress: PinProgress,
    /// Number of blocks that were fetched.
    pub repaired: u64,
    /// Number of blocks that are missing or damaged. Blocks below them are not counted.
    pub missing: u64,
    pub first_missing: Option<MissingBlock>,
    /// The paths of files and directories that need the missing blocks.
    pub files: Vec<String>,
    /// Whether `files` is incomplete.
    pub more_files: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingBlock {
    pub cid: Cid,
    /// A message that names the block, and says why it could not be fetched.
    pub why: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifyEvent {
    Progress(Findings),
    Done(Findings),
}

/// Whether a CID is pinned on the node. Indirect pins count as not pinned, because finding them means searching all
/// recursive pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    NotPinned,
    Direct,
    Recursive,
}

impl PinState {
    pub fn is(self, mode: PinMode) -> bool {
        match (self, mode) {
            (PinState::Direct, PinMode::Direct) | (PinState::Recursive, PinMode::Recursive) => true,
            (PinState::NotPinned | PinState::Recursive, PinMode::Direct)
            | (PinState::NotPinned | PinState::Direct, PinMode::Recursive) => false,
        }
    }

    /// Like [`PinState::is`], but a recursive pin also counts as a direct one.
    pub fn covers(self, mode: PinMode) -> bool {
        self == PinState::Recursive || self.is(mode)
    }
}

/// The result of storing the blocks of an upload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutReport {
    /// Number and total size of the blocks.
    pub blocks: u64,
    pub bytes: u64,
    /// Whether a garbage collection ran at the same time, and may have removed some of the blocks.
    pub may_be_collected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GcEvent {
    Removed(Cid),
    /// An error message, for example about a block that could not be removed. The collection continues.
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepoStat {
    pub size_bytes: u64,
    pub storage_max_bytes: u64,
    /// Number of blocks; `None` if counting them takes too long, as in Kubo.
    pub blocks: Option<u64>,
    /// The file system that contains the blocks; `None` if unknown.
    pub disk: Option<Disk>,
}

impl RepoStat {
    /// Space for new blocks. Both the node's own limit and the file system can restrict it.
    pub fn free_bytes(&self) -> u64 {
        let allowed = self.storage_max_bytes.saturating_sub(self.size_bytes);
        self.disk.map_or(allowed, |disk| allowed.min(disk.free_bytes))
    }
}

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

    /// Returns the identity of the node. This call also serves as a health check.
    async fn id(&self) -> Result<NodeId>;

    /// Describes a problem that operators should solve even though the node works.
    fn warning(&self) -> Option<String> {
        None
    }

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

    /// Fetches missing and damaged blocks and pins the DAG, even if it is pinned already. Ends with `Stalled` if there
    /// is no progress for the configured time. A direct pin can be changed to a recursive one. The reverse change fails
    /// with `Refused`.
    fn pin_add(&self, request: PinAdd) -> PinEvents;

    /// Verifies the blocks of a DAG on the node's disk. Changes no pin.
    fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents;

    /// Waits until the node has found a bad block that it cannot replace at once. The node does not know which pins
    /// need the block. Only one task may wait.
    async fn damage_found(&self);

    /// Removes a direct or recursive pin. Succeeds even if the pin does not exist.
    async fn pin_rm(&self, cid: &Cid) -> Result<()>;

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
