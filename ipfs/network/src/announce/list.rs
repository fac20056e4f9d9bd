//! Finds the keys of pins: first the root, as soon as a member has a complete copy, and then what is below it.

use std::collections::HashSet;
use std::time::Duration;

use ipfs_unixfs::{Entity, EntityKind, Verified, codec, is_identity, stored_links};
use pinfold_base::worker::Run;
use pinfold_base::{Cid, Error, Result};
use tokio::time::timeout;

use super::store::{Lane, Pin, Stage};
use super::{Inner, failed, now};
use crate::exchange::Want;
use crate::{Content, Strategy};

/// Number of pins that are taken from the database together.
const PINS_AT_ONCE: u32 = 1000;

/// Number of keys that are written together. Keys are spread evenly, so a transaction rewrites a page for each of them
/// unless it is large.
const KEYS_AT_ONCE: usize = 50_000;

/// Number of blocks that are read together, and that are fetched from other members at the same time.
const BLOCKS_AT_ONCE: usize = 128;
const PARALLEL_MEMBER_FETCHES: usize = 8;

/// Number of blocks with links that a walk remembers, so that it does not follow them twice.
const MAX_SEEN: usize = 200_000;

/// Number of links that may wait in a walk.
const MAX_PENDING: usize = 500_000;

/// Interval at which pins whose blocks were missing are considered again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Inner {
    pub(super) async fn list_roots(&self, content: &dyn Content) -> Result<()> {
        let pins = self.store.unlisted(Stage::Nothing, now(), PINS_AT_ONCE).await.map_err(failed)?;
        if pins.is_empty() {
            // Both a new pin and the end of the interval lead to a new look.
            let _ = timeout(RETRY_INTERVAL, self.has_new_pins.notified()).await;
            return Ok(());
        }

        let cids: Vec<Cid> = pins.iter().map(|pin| pin.cid).collect();
        let complete = content.are_complete(&cids).await?;
        for (lane, is_new) in [(Lane::Roots, true), (Lane::Sweep, false)] {
            let mut keys = Vec::new();
            let mut stages = Vec::new();
            for (pin, is_complete) in pins.iter().zip(&complete).filter(|(pin, _)| pin.is_new == is_new) {
                if !is_complete || !content.allows(&pin.cid) {
                    stages.push((pin.id, None));
                    continue;
                }
                if !is_identity(&pin.cid) {
                    keys.push((pin.id, pin.cid));
                }
                let is_only_key = self.strategy == Strategy::Roots || pin.is_direct || pin.cid.codec() == codec::RAW;
                let stage = if is_only_key { Stage::All } else { Stage::Root };
                stages.push((pin.id, Some(stage)));
            }
            self.store.add(&keys, lane, &stages, now()).await.map_err(failed)?;
        }

        self.has_new_keys.notify_one();
        self.has_new_roots.notify_one();
        Ok(())
    }

    pub(super) async fn list_contents(&self, content: &dyn Content) -> Result<()> {
        let pins = self.store.unlisted(Stage::Root, now(), PINS_AT_ONCE).await.map_err(failed)?;
        if pins.is_empty() {
            let _ = timeout(RETRY_INTERVAL, self.has_new_roots.notified()).await;
            return Ok(());
        }

        let run = self.listing.begin().await;
        let mut listing = Listing { inner: self, content, run, keys: Vec::new(), stages: Vec::new() };
        let listed = listing.walk_all(pins).await;
        listing.run.finish(&listed);
        listed
    }
}

/// Keys and pins that have not been written yet.
struct Listing<'a> {
    inner: &'a Inner,
    content: &'a dyn Content,
    run: Run,
    keys: Vec<(i64, Cid)>,
    stages: Vec<(i64, Option<Stage>)>,
}

impl Listing<'_> {
    async fn walk_all(&mut self, pins: Vec<Pin>) -> Result<()> {
        for pin in pins {
            let is_complete = self.walk(pin).await?;
            self.stages.push((pin.id, is_complete.then_some(Stage::All)));
        }
        self.write().await
    }

    /// Returns false if a block is missing, because its holders are down or the pin has been removed.
    async fn walk(&mut self, pin: Pin) -> Result<bool> {
        let mut pending = vec![pin.cid];
        let mut seen = HashSet::new();
        while !pending.is_empty() {
            let batch: Vec<Cid> = pending.iter().rev().take(BLOCKS_AT_ONCE).copied().collect();
            let blocks = self.read(pin.cid, &batch).await?;
            pending.truncate(pending.len() - blocks.len());
            self.run.step(blocks.len() as u64).await;

            for block in blocks {
                let Some(block) = block else { return Ok(false) };
                let links = links_to_list(&block, self.inner.strategy);
                if links.is_empty() || !self.content.allows(block.cid()) || !seen.insert(*block.cid()) {
                    continue;
                }
                if seen.len() > MAX_SEEN || pending.len() > MAX_PENDING {
                    tracing::warn!(pin = %pin.cid, "a pin has too many directories; only a part of its files is announced");
                    return Ok(true);
                }
                self.keys.extend(links.iter().map(|link| (pin.id, *link)));
                pending.extend(links.into_iter().filter(|link| link.codec() != codec::RAW));
                if self.keys.len() >= KEYS_AT_ONCE {
                    self.write().await?;
                }
            }
        }
        Ok(true)
    }

    /// Reads the first blocks of a list, from the disk or from other members.
    async fn read(&self, root: Cid, cids: &[Cid]) -> Result<Vec<Option<Verified>>, Error> {
        let stored: Vec<_> = self.content.read(cids).await?.into_iter().take_while(Option::is_some).collect();
        if !stored.is_empty() {
            return Ok(stored);
        }
        let wants = cids.iter().take(PARALLEL_MEMBER_FETCHES).map(|cid| Want { cid: *cid, root });
        let fetches = wants.map(|want| self.content.fetch_from_member(want));
        Ok(futures::future::join_all(fetches).await)
    }

    async fn write(&mut self) -> Result<()> {
        self.inner.store.add(&self.keys, Lane::Sweep, &self.stages, now()).await.map_err(failed)?;
        self.keys.clear();
        self.stages.clear();
        self.inner.has_new_keys.notify_one();
        Ok(())
    }
}

/// The pieces of a file are left out, unless all blocks are announced.
fn links_to_list(block: &Verified, strategy: Strategy) -> Vec<Cid> {
    let is_file =
        || Entity::decode(block.cid(), block.data()).is_ok_and(|entity| matches!(entity.kind, EntityKind::File(_)));
    if strategy != Strategy::Blocks && is_file() {
        return Vec::new();
    }
    stored_links(block.cid(), block.data()).unwrap_or_default()
}
