//! Follows the links of pins through the catalog, and reads the blocks that were reached.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::{Verified, inline_data, stored_links};
use pinfold_common::pin::{Pin, PinMode, PinType};
use pinfold_common::{Cid, Error, Result};
use tokio_util::task::AbortOnDropHandle;

use crate::catalog::{Catalog, Need};
use crate::pack::{Entry, key, pack_path};
use crate::target::Target;

/// Number of blocks that a walk looks at together.
pub const STEP: u32 = 4096;
const MAX_NAMED: usize = 20;
/// Blocks that are further apart in a pack are read by separate requests.
const MAX_GAP_BYTES: u64 = 512 << 10;
const PARALLEL_READS: usize = 3;

/// What pins need, but a backup lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// The blocks below these are not counted.
    pub blocks: u64,
    /// Some of the pins that need them.
    pub pins: BTreeSet<Cid>,
}

impl Gaps {
    pub(crate) fn add(&mut self, need: &Need) {
        self.blocks += 1;
        if self.pins.len() < MAX_NAMED {
            self.pins.extend(Cid::try_from(need.pin.as_slice()));
        }
    }
}

/// The blocks with which a pin begins.
pub fn roots(pin: &Pin) -> Vec<Need> {
    let deep = pin.mode() == PinMode::Recursive;
    let cids = match inline_data(&pin.cid) {
        _ if pin.kind == PinType::Meta => Vec::new(),
        None => vec![pin.cid],
        Some(data) if deep => stored_links(&pin.cid, &Bytes::copy_from_slice(data)).unwrap_or_default(),
        Some(_) => Vec::new(),
    };
    let peer = pin.allocations.first().map(|peer| peer.to_bytes()).unwrap_or_default();
    cids.iter().map(|cid| Need { cid: key(cid), deep, pin: pin.cid.to_bytes(), peer: peer.clone() }).collect()
}

/// Collects the links of blocks, and adds them to the walk in batches.
#[derive(Default)]
pub struct Links(Vec<Need>);

impl Links {
    /// Returns false if the links are needed, but cannot be read.
    pub async fn follow(&mut self, catalog: &mut Catalog, need: &Need, entry: Entry) -> Result<bool> {
        if !need.deep {
            return Ok(true);
        }
        self.add(
            catalog,
            entry.links.into_iter().map(|cid| Need { cid, deep: true, pin: need.pin.clone(), peer: need.peer.clone() }),
        )
        .await?;
        Ok(!entry.opaque)
    }

    pub async fn add(&mut self, catalog: &mut Catalog, needs: impl IntoIterator<Item = Need>) -> Result<()> {
        self.0.extend(needs);
        if self.0.len() >= STEP as usize { self.flush(catalog).await } else { Ok(()) }
    }

    pub async fn flush(&mut self, catalog: &mut Catalog) -> Result<()> {
        catalog.reach(&std::mem::take(&mut self.0)).await
    }
}

/// Reaches everything that these pins need, as far as the target has it.
pub async fn walk(catalog: &mut Catalog, pins: impl Iterator<Item = Result<Pin>>) -> Result<Gaps> {
    let mut links = Links::default();
    let mut gaps = Gaps::default();
    for pin in pins {
        links.add(catalog, roots(&pin?)).await?;
    }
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
                gaps.add(&need);
            }
        }
    }
}

/// Neighbouring blocks of one pack. A damaged block is `None`.
pub struct Run {
    pub pack: usize,
    pub blocks: Vec<(Entry, Option<Verified>)>,
}

/// Reads and hashes the reached blocks of the packs that `is_wanted` selects.
pub fn read_reached<'a>(
    target: &'a Target,
    catalog: &'a mut Catalog,
    is_wanted: impl Fn(usize) -> bool + Send + 'a,
) -> BoxStream<'a, Result<Run>> {
    let paths: Vec<String> = catalog.packs.iter().map(|pack| pack_path(&pack.name)).collect();
    let entries = catalog.reached().try_filter(move |(pack, _)| std::future::ready(is_wanted(*pack))).boxed().fuse();
    let runs = stream::try_unfold((entries, None), async |(mut entries, mut next): (_, Option<(usize, Entry)>)| {
        if next.is_none() {
            next = entries.try_next().await?;
        }
        let Some((pack, first)) = next.take() else { return Ok(None) };
        let mut end = first.offset + first.length;
        let mut run = vec![first];
        while let Some((other, entry)) = entries.try_next().await? {
            if other != pack || entry.offset > end + MAX_GAP_BYTES {
                next = Some((other, entry));
                break;
            }
            end = end.max(entry.offset + entry.length);
            run.push(entry);
        }
        Ok::<_, Error>(Some(((pack, run, end), (entries, next))))
    });
    let read = move |(pack, run, end): (usize, Vec<Entry>, u64)| {
        let target = target.clone();
        let path = paths[pack].clone();
        let reading = AbortOnDropHandle::new(tokio::spawn(async move {
            let start = run[0].offset;
            let bytes = if start < end { target.get_range(&path, start..end).await? } else { Bytes::new() };
            let check = |entry: Entry| {
                let block = entry.block(&bytes, start);
                (entry, block)
            };
            Ok(Run { pack, blocks: run.into_iter().map(check).collect() })
        }));
        async { reading.await.map_err(|error| Error::internal(format!("read a pack: {error}")))? }
    };
    runs.map_ok(read).try_buffered(PARALLEL_READS).boxed()
}
