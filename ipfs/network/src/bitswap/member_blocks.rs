//! Serves blocks that only other members have. They are asked only for blocks that are known to belong to a pin: its
//! root, what this node announces, and the links of blocks that were fetched from them before.

use std::sync::Arc;
use std::time::Duration;

use ipfs_unixfs::{Verified, stored_links};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use pinfold_base::{Cid, PinMode, Result};
use tokio::sync::Semaphore;

use super::message::Hash;
use crate::Content;
use crate::announce::Announcer;
use crate::exchange::Want;

/// Number of links that are remembered, and for how long.
const MAX_LINKS: u64 = 65_536;
const LINK_TTL: Duration = Duration::from_secs(600);

/// Time for which the members are not asked again for a block that none of them had.
const MISS_TTL: Duration = Duration::from_secs(5);
const MAX_MISSES: u64 = 4096;

/// Number of blocks that are fetched at the same time.
const PARALLEL_FETCHES: usize = 16;

pub struct MemberBlocks {
    content: Arc<dyn Content>,
    announcer: Option<Announcer>,
    /// The root of the pin to which each link belongs.
    links: Cache<Hash, Arc<Cid>>,
    misses: Cache<Hash, ()>,
    permits: Semaphore,
}

impl MemberBlocks {
    pub fn new(content: Arc<dyn Content>, announcer: Option<Announcer>) -> MemberBlocks {
        let links =
            Cache::builder().max_capacity(MAX_LINKS).time_to_live(LINK_TTL).eviction_policy(EvictionPolicy::lru());
        let misses =
            Cache::builder().max_capacity(MAX_MISSES).time_to_live(MISS_TTL).eviction_policy(EvictionPolicy::lru());
        MemberBlocks {
            content,
            announcer,
            links: links.build(),
            misses: misses.build(),
            permits: Semaphore::new(PARALLEL_FETCHES),
        }
    }

    /// Returns the root of a pin for each block that is worth asking the members for.
    pub async fn roots(&self, cids: &[Cid]) -> Result<Vec<Option<Cid>>> {
        if cids.is_empty() {
            return Ok(Vec::new());
        }
        let announced = match &self.announcer {
            Some(announcer) => announcer.roots_of(cids).await,
            None => vec![None; cids.len()],
        };

        let mut candidates = Vec::with_capacity(cids.len());
        for (cid, announced_root) in cids.iter().zip(announced) {
            let linked_root = self.links.get(cid.hash()).map_or(*cid, |root| *root);
            // A block can be a pin of its own, even if the pin through which it is known has been removed.
            candidates.push([*cid, linked_root, announced_root.unwrap_or(*cid)]);
        }

        let mut distinct = candidates.as_flattened().to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        let modes = self.content.pin_modes(&distinct).await?;
        let mode = |root: &Cid| modes[distinct.binary_search(root).ok()?];

        let root_of = |cid: &Cid, roots: &[Cid]| {
            let recursive = roots.iter().find(|root| mode(root) == Some(PinMode::Recursive));
            // A direct pin does not cover the blocks to which its root links.
            let direct = || roots.iter().find(|root| root.hash() == cid.hash() && mode(root).is_some());
            let root = *recursive.or_else(direct)?;
            if self.misses.contains_key(cid.hash()) { None } else { Some(root) }
        };
        Ok(cids.iter().zip(&candidates).map(|(cid, roots)| root_of(cid, roots)).collect())
    }

    pub async fn fetch(&self, want: Want) -> Option<Verified> {
        let _permit = self.permits.acquire().await;
        let Some(block) = self.content.fetch_from_member(want).await else {
            self.misses.insert(*want.cid.hash(), ());
            return None;
        };
        let root = Arc::new(want.root);
        // The first links are wanted first, so they should be the last to be forgotten.
        for link in stored_links(block.cid(), block.data()).unwrap_or_default().iter().rev() {
            self.links.insert(*link.hash(), root.clone());
        }
        Some(block)
    }
}
