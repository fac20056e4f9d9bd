//! Finds the blocks below the recursive pins of the cluster, which Kubo calls indirect pins. As in Kubo, this reads every
//! block that can have links. Blocks that no peer returns are skipped, because a pin may still be fetching them.

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{ReadError, Traversal, Visited};
use ipfs_unixfs::{is_identity, is_leaf};
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Cid, Error, Result};

use crate::auth::User;
use crate::operations::{ClusterBlocks, Operations};

/// The tags of blocks that must not be reported, and of those whose links have been followed.
const REPORTED: u64 = 0;
const FOLLOWED: u64 = 1;

pub type Pins = BoxStream<'static, Result<(Cid, PinMode)>>;

/// Blocks below one pin.
pub struct Below {
    pub pin: Cid,
    pub blocks: Vec<Cid>,
}

pub struct Search {
    operations: Operations,
    user: User,
    memory: ReaderMemory,
    pins: Pins,
    current: Option<(Cid, Traversal<ClusterBlocks>)>,
    seen: Visited,
}

impl Search {
    pub fn new(operations: Operations, user: User, memory: ReaderMemory, pins: Pins) -> Search {
        Search { operations, user, memory, pins, current: None, seen: Visited::default() }
    }

    /// Leaves these pins out of the result.
    pub async fn exclude(&mut self, mut pins: Pins) -> Result<()> {
        while let Some((cid, _)) = pins.try_next().await? {
            self.seen.add_cid(&cid, REPORTED).map_err(too_many)?;
        }
        Ok(())
    }

    /// Returns every block once.
    pub fn into_stream(self) -> BoxStream<'static, Result<Below>> {
        let next = |mut search: Search| async move { Ok(search.next().await?.map(|below| (below, search))) };
        stream::try_unfold(self, next).boxed()
    }

    async fn next(&mut self) -> Result<Option<Below>> {
        loop {
            let Some((pin, traversal)) = &mut self.current else {
                let Some((root, mode)) = self.pins.try_next().await? else { return Ok(None) };
                if mode == PinMode::Recursive
                    && !is_leaf(&root)
                    && self.seen.add_cid(&root, FOLLOWED).map_err(too_many)?
                {
                    let blocks = self.operations.blocks(&self.user, self.memory.clone())?;
                    self.current = Some((root, Traversal::new(blocks, root)));
                }
                continue;
            };
            let (edge, block) = match traversal.next().await {
                Ok(Some(found)) => found,
                Err(ReadError::Source(_)) => continue,
                Err(error) => return Err(error.into()),
                Ok(None) => {
                    self.current = None;
                    continue;
                }
            };
            let mut blocks = Vec::new();
            let descended = traversal.descend(&edge, &block, |child| {
                if !is_identity(child) && self.seen.add_cid(child, REPORTED)? {
                    blocks.push(*child);
                }
                Ok(!is_leaf(child) && self.seen.add_cid(child, FOLLOWED)?)
            });
            match descended {
                Ok(()) | Err(ReadError::Invalid(_)) => traversal.set_caller_bytes(self.seen.size_bytes()),
                Err(error) => return Err(too_many(error)),
            }
            if !blocks.is_empty() {
                return Ok(Some(Below { pin: *pin, blocks }));
            }
        }
    }
}

fn too_many(error: ReadError) -> Error {
    Error::invalid(format!("too many indirect pins ({error}); ask for type=recursive"))
}
