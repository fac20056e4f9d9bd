//! The requests that an IPFS node takes, and its results.

use futures::stream::BoxStream;
use ipfs_blockstore::store::Rescued;
use multiaddr::Multiaddr;
use pinfold_base::Exposure;
use pinfold_base::byte_rate::ByteRate;
use pinfold_base::disk::Disk;
use pinfold_base::{Cid, PeerId, PinMode};

use crate::Result;

pub use ipfs_unixfs::Block;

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

/// What a collection of the embedded node must keep.
pub struct Keep {
    pub roots: Roots,
    pub rescued: Rescued,
}

/// A collection takes one item before it removes anything, and another one from time to time. An error ends it.
pub type Keeps = BoxStream<'static, Result<Keep>>;

/// The node's pins, in no particular order. If the stream ends with an error, the list is incomplete.
pub type PinList = BoxStream<'static, Result<(Cid, PinMode)>>;

/// The results of a garbage collection: removed blocks, and blocks that could not be removed. If the collection itself
/// fails, the last result is an `Err`.
pub type GcEvents = BoxStream<'static, Result<GcEvent>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeId {
    pub peer_id: PeerId,
    /// Multiaddresses, most of which end in `/p2p/<id>`. Those of the embedded node include its HTTP gateway.
    pub addresses: Vec<String>,
    /// Name and version, such as `kubo/0.44.0/`.
    pub agent: String,
    pub audience: Audience,
}

/// Who can fetch from an embedded node over libp2p.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    #[default]
    Cluster,
    Everybody,
    /// The node is public, and others have connected to it.
    Reachable,
    /// The same, because the router forwards the port on request.
    ByUpnp,
    /// The node is public, and others reach it through relays.
    ByRelay,
    /// The node is public, but nobody can connect to it.
    CutOff,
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
    /// Whether the node may have a pin of somebody else for this CID, whose name must stay.
    pub is_shared: bool,
    /// Limits how fast the embedded node fetches the blocks.
    pub rate: Option<ByteRate>,
    /// What earlier attempts have reported. The embedded node counts on from there if the DAG is too large to count.
    pub earlier: PinProgress,
    /// Whether the embedded node has this pin, and knows which of its blocks it lacks. It then does not read the others.
    pub is_refill: bool,
    /// Applies only if the embedded node does not have the pin yet. Kubo has no private pins.
    pub exposure: Exposure,
    /// Whether the embedded node asks only the other peers for the blocks.
    pub stays_home: bool,
}

/// Maximum number of origins that a node connects to for one pin.
pub const MAX_ORIGINS_DIALED: usize = 10;

impl PinAdd {
    /// Creates a request without origins or other hints.
    pub fn new(cid: Cid, mode: PinMode) -> PinAdd {
        PinAdd {
            cid,
            mode,
            origins: Vec::new(),
            pin_update: None,
            is_shared: false,
            rate: None,
            earlier: PinProgress::default(),
            is_refill: false,
            exposure: Exposure::All,
            stays_home: false,
        }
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
    pub(crate) fn add_block(&mut self, bytes: u64) {
        self.blocks += 1;
        self.bytes += bytes;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinEvent {
    Progress(PinProgress),
    /// No further block is complete, but only because a slow line is in use.
    Waiting,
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
    /// Some of these blocks, in the final result.
    pub some_missing: Vec<Cid>,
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
    /// The part of `size_bytes` that goes by itself when its space is needed.
    pub reclaimable_bytes: u64,
    /// Number of blocks; `None` if counting them takes too long, as in Kubo.
    pub blocks: Option<u64>,
    /// The file system that contains the blocks; `None` if unknown.
    pub disk: Option<Disk>,
}

impl RepoStat {
    /// The state after everything that is reclaimable has gone.
    pub fn after_reclaiming(self) -> RepoStat {
        let disk =
            self.disk.map(|disk| Disk { free_bytes: disk.free_bytes.saturating_add(self.reclaimable_bytes), ..disk });
        RepoStat {
            size_bytes: self.size_bytes.saturating_sub(self.reclaimable_bytes),
            reclaimable_bytes: 0,
            disk,
            ..self
        }
    }

    /// Space for new blocks. Both the node's own limit and the file system can restrict it.
    pub fn free_bytes(&self) -> u64 {
        let allowed = self.storage_max_bytes.saturating_sub(self.size_bytes);
        self.disk.map_or(allowed, |disk| allowed.min(disk.free_bytes))
    }
}
