//! Reads content through the embedded node: from its disk, and from other sources if a block is not on the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _};
use ipfs_blockstore::store::Reader;
use ipfs_network::exchange::Want;
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::{BlockSource, ReadError, resolve};
use pinfold_base::ids::{parse_cid, shorten};
use pinfold_base::memory::ReaderMemory;
use pinfold_base::size::size_text;
use pinfold_base::{Cid, Error};

use super::Inner;
use crate::{NodeError, Result};

/// Timeout for fetching one block.
const BLOCK_DEADLINE: Duration = Duration::from_secs(30);
/// Number of blocks of one request that are fetched in parallel, if they come from peers or may come from outside.
const PARALLEL_PEER_FETCHES: usize = 64;
const PARALLEL_FETCHES: usize = 32;

/// Where a reader may look for blocks that are not on this node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Nowhere.
    Disk,
    /// The other peers of the cluster.
    Cluster,
    /// All sources of the node, including public gateways. One reader may fetch at most `max_outside_bytes` from
    /// outside the cluster.
    Everywhere { max_outside_bytes: u64 },
}

impl Reach {
    pub const UNLIMITED: Reach = Reach::Everywhere { max_outside_bytes: u64::MAX };
}

/// What a reader does with the cache of blocks from outside of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    Off,
    Read,
    ReadAndFill,
}

/// A block that was not on the disk.
enum Fetched {
    FromPeer(Verified),
    FromOutside(Verified),
}

/// The blocks of one DAG, as a [`BlockSource`]. Fetched blocks go at most to the cache.
#[derive(Clone)]
pub struct NodeBlocks {
    inner: Arc<Inner>,
    /// The root of the DAG. Peers that had a block of this DAG are asked first for further blocks.
    root: Cid,
    reach: Reach,
    reader: Reader,
    caching: Caching,
    memory: ReaderMemory,
    /// Number of bytes that came from outside of the cluster.
    outside_bytes: Arc<AtomicU64>,
}

impl NodeBlocks {
    pub(super) fn new(inner: Arc<Inner>, root: Cid, reach: Reach, reader: Reader, memory: ReaderMemory) -> NodeBlocks {
        NodeBlocks { inner, root, reach, reader, caching: Caching::Off, memory, outside_bytes: Arc::default() }
    }

    pub fn with_caching(self, caching: Caching) -> NodeBlocks {
        NodeBlocks { caching, ..self }
    }

    /// Also reads private blocks, and those of removed pins.
    pub fn for_member(self) -> NodeBlocks {
        NodeBlocks { reader: Reader::Member, ..self }
    }

    /// Counts a block towards the memory limit of the reader.
    fn hold(&self, block: Verified) -> Verified {
        let cid = *block.cid();
        Verified::unchanged(cid, self.memory.hold(block.into_data()))
    }

    async fn fetch_from_peers(&self, want: Want) -> Result<Verified> {
        if let Some(block) = self.inner.fetched.get(&want.cid) {
            return Ok(block);
        }
        let peers = self.inner.peers.for_reader(self.reader);
        let asked_at = Instant::now();
        let block = match self.reach {
            // While one of the peers is down, retries would delay every block from outside the cluster.
            Reach::Everywhere { .. } => peers.read_once(want, BLOCK_DEADLINE).await?,
            Reach::Disk | Reach::Cluster => peers.read(want, BLOCK_DEADLINE).await?,
        };
        if self.reader == Reader::Stranger {
            self.inner.fetched.add(&block, asked_at);
        }
        Ok(block)
    }

    async fn fetch(&self, cid: Cid) -> Result<Fetched> {
        let want = Want { cid, root: self.root };
        if self.reach == Reach::Disk {
            return Err(NodeError::NoProviders(format!("block {cid}: not on this node's disk")));
        }
        let from_peers = self.fetch_from_peers(want).await.map(Fetched::FromPeer);
        if let (Err(NodeError::NoProviders(why)), Reach::Cluster) = (&from_peers, self.reach)
            && cid == self.root
        {
            let advice = "the IPFS network is asked only if ipfs.gateway.content is any";
            return Err(NodeError::NoProviders(format!("{why}; {advice}")));
        }
        let (Err(of_peers), Reach::Everywhere { max_outside_bytes }) = (&from_peers, self.reach) else {
            return from_peers;
        };

        // A stranger must get the same answer as for content that does not exist.
        let is_uncertain = of_peers.is_node_trouble() && self.inner.cluster_has_private.load(Ordering::Relaxed);
        if self.reader == Reader::Member && (is_uncertain || self.inner.store.has_private(&[cid, self.root]).await?) {
            return from_peers;
        }
        if self.outside_bytes.load(Ordering::Relaxed) >= max_outside_bytes {
            let message = format!(
                "this content exceeds the limit of {} for data from outside the cluster",
                size_text(max_outside_bytes)
            );
            return Err(NodeError::Refused(message));
        }
        let block = match self.inner.outside.read(want, BLOCK_DEADLINE).await {
            // A peer that could not be asked may have the block.
            Err(NodeError::NoProviders(_)) if of_peers.is_node_trouble() => return from_peers,
            other => other?,
        };
        self.outside_bytes.fetch_add(block.data().len() as u64, Ordering::Relaxed);
        Ok(Fetched::FromOutside(block))
    }

    /// Returns the blocks up to the first one that cannot be fetched.
    async fn fetch_run(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let is_inside = self.reach == Reach::Cluster;
        let parallel = if is_inside { PARALLEL_PEER_FETCHES } else { PARALLEL_FETCHES };
        let mut fetches = stream::iter(cids).map(|cid| self.fetch(cid)).buffered(parallel);
        let mut blocks = Vec::new();
        let mut foreign = Vec::new();
        while let Some(fetched) = fetches.next().await {
            match fetched {
                Ok(Fetched::FromPeer(block)) => blocks.push(self.hold(block)),
                Ok(Fetched::FromOutside(block)) => {
                    foreign.push(block.clone());
                    blocks.push(self.hold(block));
                }
                Err(error) if blocks.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        if self.caching == Caching::ReadAndFill {
            self.inner.store.add_to_cache(foreign).await;
        }
        Ok(blocks)
    }
}

impl BlockSource for NodeBlocks {
    async fn blocks(&self, mut cids: Vec<Cid>) -> pinfold_base::Result<Vec<Verified>> {
        let hidings = self.inner.store.hidings();
        let may_use_memory = self.reader == Reader::Member || !self.inner.is_sealed().await;
        let recent = if may_use_memory { self.inner.recent.get_run(&cids, hidings) } else { Vec::new() };
        if !recent.is_empty() {
            return Ok(recent.into_iter().map(|block| self.hold(block)).collect());
        }

        let uses_cache = self.caching != Caching::Off;
        let cached = if uses_cache { self.inner.store.cached_run(&cids).await } else { Vec::new() };
        if !cached.is_empty() {
            return Ok(cached.into_iter().map(|block| self.hold(block)).collect());
        }

        let run = self.inner.read_run(&cids, self.reader).await?;
        // No other source may have the blocks that are here, and a search for them would take long.
        let is_here = |at: &usize| {
            run.get(*at).is_some_and(Option::is_some) || uses_cache && self.inner.store.is_cached(&cids[*at])
        };
        let absent = (1..cids.len()).find(is_here).unwrap_or(cids.len());
        let found: Vec<Verified> = run.into_iter().map_while(|block| block).collect();
        if !found.is_empty() {
            if self.reader == Reader::Stranger {
                self.inner.recent.add(&found, hidings);
            }
            return Ok(found.into_iter().map(|block| self.hold(block)).collect());
        }

        if self.reach != Reach::Cluster {
            cids.truncate(absent);
        }
        Ok(self.fetch_run(cids).await?)
    }

    fn memory(&self) -> ReaderMemory {
        self.memory.clone()
    }
}

/// Resolves a path such as `/ipfs/<cid>/a/b` to a CID.
pub async fn resolve_path(inner: &Arc<Inner>, path: &str, reach: Reach) -> Result<Cid> {
    let shown = shorten(path);
    let rest = match path.strip_prefix('/') {
        None => path,
        Some(rest) if rest.starts_with("ipns/") => {
            return Err(NodeError::Refused(format!("resolve {shown}: the embedded node does not support /ipns paths")));
        }
        Some(rest) => rest
            .strip_prefix("ipfs/")
            .or_else(|| rest.strip_prefix("ipld/"))
            .ok_or_else(|| NodeError::Refused(format!("resolve {shown}: not an /ipfs path")))?,
    };

    let mut segments = rest.split('/').filter(|segment| !segment.is_empty());
    let root = segments.next().unwrap_or_default();
    let root = parse_cid(root).map_err(|error| NodeError::Refused(format!("resolve {shown}: {error}")))?;
    let segments: Vec<String> = segments.map(str::to_owned).collect();

    let blocks = NodeBlocks::new(inner.clone(), root, reach, Reader::Member, ReaderMemory::default())
        .with_caching(Caching::Read);
    let resolved = match resolve(&blocks, root, &segments).await {
        Ok(resolved) => resolved,
        Err(error @ ReadError::NoSuchLink { .. }) => return Err(NodeError::NotFound(error.to_string())),
        Err(error @ (ReadError::Unsupported(_) | ReadError::Invalid(_))) => {
            return Err(NodeError::Refused(format!("resolve {shown}: {error}")));
        }
        Err(ReadError::Source(Error { message, .. })) => return Err(NodeError::NoProviders(message)),
    };
    if resolved.remainder.is_empty() {
        return Ok(resolved.cid);
    }
    Err(NodeError::NotFound(format!("the path ends inside block {}, not at a link", resolved.cid)))
}
