//! Follows the links of pins through the catalog.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use ipfs_unixfs::{inline_data, stored_links};
use pinfold_common::model::pin::{Pin, PinMode, PinType};
use pinfold_common::{Cid, Result};

use crate::catalog::{Catalog, Need};
use crate::pack::{Entry, key};

/// Number of blocks that a walk looks at together.
pub const STEP: u32 = 4096;
const MAX_NAMED: usize = 20;

/// What pins need, but a backup lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// The blocks below these are not counted.
    pub blocks: u64,
    /// Some of the pins that need them.
    pub pins: BTreeSet<Cid>,
}

impl Gaps {
    /// Counts a block that this pin needs.
    pub(crate) fn add(&mut self, pin: &[u8]) {
        self.blocks += 1;
        if self.pins.len() < MAX_NAMED
            && let Ok(pin) = Cid::try_from(pin)
        {
            self.pins.insert(pin);
        }
    }

    pub fn merge(&mut self, other: Gaps) {
        self.blocks += other.blocks;
        let free = MAX_NAMED.saturating_sub(self.pins.len());
        self.pins.extend(other.pins.into_iter().take(free));
    }
}

/// The blocks with which a pin begins.
pub fn roots(pin: &Pin) -> Vec<Need> {
    if pin.kind == PinType::Meta {
        return Vec::new();
    }
    let deep = pin.mode() == PinMode::Recursive;
    let cids = match inline_data(&pin.cid) {
        None => vec![pin.cid],
        Some(data) if deep => stored_links(&pin.cid, &Bytes::copy_from_slice(data)).unwrap_or_default(),
        Some(_) => Vec::new(),
    };
    let peer = pin.allocations.first().map(|peer| peer.to_bytes()).unwrap_or_default();
    cids.iter().map(|cid| Need { cid: key(cid), deep, pin: pin.cid.to_bytes(), peer: peer.clone() }).collect()
}

/// Collects the links of blocks, and adds them to the walk in batches.
#[derive(Default)]
pub struct Links<'a> {
    batch: Vec<Need>,
    /// Blocks that are not added to the walk, but to `postponed`.
    boundary: Option<&'a HashSet<Vec<u8>>>,
    postponed: Vec<Need>,
}

impl Links<'_> {
    /// Returns false if the links are needed, but cannot be read.
    pub async fn follow(&mut self, catalog: &mut Catalog, need: &Need, entry: Entry) -> Result<bool> {
        if !need.deep {
            return Ok(true);
        }
        let children =
            entry.links.into_iter().map(|cid| Need { cid, deep: true, pin: need.pin.clone(), peer: need.peer.clone() });
        self.add(catalog, children).await?;
        Ok(!entry.opaque)
    }

    pub async fn add(&mut self, catalog: &mut Catalog, needs: impl IntoIterator<Item = Need>) -> Result<()> {
        for need in needs {
            if self.boundary.is_some_and(|boundary| boundary.contains(&need.cid)) {
                self.postponed.push(need);
            } else {
                self.batch.push(need);
            }
        }
        if self.batch.len() >= STEP as usize {
            self.flush(catalog).await?;
        }
        Ok(())
    }

    pub async fn flush(&mut self, catalog: &mut Catalog) -> Result<()> {
        catalog.reach(&std::mem::take(&mut self.batch)).await
    }
}

/// Reaches what these pins need, as far as the indexes know it; only reading shows what is damaged. The walk stops at
/// the blocks in `boundary`. Returns the gaps, and the blocks at which it has stopped, for [`walk_on`].
pub async fn walk(
    catalog: &mut Catalog,
    pins: impl Iterator<Item = Result<Pin>>,
    boundary: &HashSet<Vec<u8>>,
) -> Result<(Gaps, Vec<Need>)> {
    let mut links = Links { boundary: Some(boundary), ..Links::default() };
    for pin in pins {
        links.add(catalog, roots(&pin?)).await?;
    }
    let gaps = follow_all(catalog, &mut links).await?;
    Ok((gaps, links.postponed))
}

/// Continues a walk beyond its boundary. A later backup may have added these blocks.
pub async fn walk_on(catalog: &mut Catalog, postponed: Vec<Need>) -> Result<Gaps> {
    catalog.end_required();
    let mut links = Links::default();
    links.add(catalog, postponed).await?;
    follow_all(catalog, &mut links).await
}

async fn follow_all(catalog: &mut Catalog, links: &mut Links<'_>) -> Result<Gaps> {
    let mut gaps = Gaps::default();
    loop {
        links.flush(catalog).await?;
        let next = catalog.next(STEP).await?;
        if next.is_empty() {
            return Ok(gaps);
        }
        for (need, entry) in next {
            let is_whole = match entry {
                Some(entry) => links.follow(catalog, &need, entry).await?,
                None => false,
            };
            if !is_whole {
                gaps.add(&need.pin);
            }
        }
    }
}
