//! Follows the links of pins through the catalog, and reads the blocks that were reached.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::{self, BoxStream, Fuse};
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
        if self.pins.len() < MAX_NAMED
            && let Ok(pin) = Cid::try_from(need.pin.as_slice())
        {
            self.pins.insert(pin);
        }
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
pub struct Links(Vec<Need>);

impl Links {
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
        self.0.extend(needs);
        if self.0.len() >= STEP as usize {
            self.flush(catalog).await?;
        }
        Ok(())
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
    let spans = stream::try_unfold(Spans { entries, leftover: None }, |mut spans| async move {
        let span = spans.next().await?;
        Ok::<_, Error>(span.map(|span| (span, spans)))
    });

    let read = move |span: Span| {
        let path = paths[span.pack].clone();
        let reading = AbortOnDropHandle::new(tokio::spawn(read_span(target.clone(), path, span)));
        async { reading.await.map_err(|error| Error::internal(format!("read a pack: {error}")))? }
    };
    spans.map_ok(read).try_buffered(PARALLEL_READS).boxed()
}

/// The entries of one pack that are read with one request.
struct Span {
    pack: usize,
    entries: Vec<Entry>,
    start: u64,
    end: u64,
}

/// Joins neighbouring entries into spans.
struct Spans<'a> {
    /// Entries with the numbers of their packs, in the order in which they are stored.
    entries: Fuse<BoxStream<'a, Result<(usize, Entry)>>>,
    /// The entry that did not fit into the previous span.
    leftover: Option<(usize, Entry)>,
}

impl Spans<'_> {
    async fn next(&mut self) -> Result<Option<Span>> {
        let first = match self.leftover.take() {
            Some(leftover) => Some(leftover),
            None => self.entries.try_next().await?,
        };
        let Some((pack, first)) = first else { return Ok(None) };

        let mut span = Span { pack, start: first.offset, end: first.offset + first.length, entries: vec![first] };
        while let Some((pack, entry)) = self.entries.try_next().await? {
            if pack != span.pack || entry.offset > span.end + MAX_GAP_BYTES {
                self.leftover = Some((pack, entry));
                break;
            }
            span.end = span.end.max(entry.offset + entry.length);
            span.entries.push(entry);
        }
        Ok(Some(span))
    }
}

async fn read_span(target: Target, path: String, span: Span) -> Result<Run> {
    let Span { pack, entries, start, end } = span;
    let bytes = if start < end { target.get_range(&path, start..end).await? } else { Bytes::new() };
    let mut blocks = Vec::with_capacity(entries.len());
    for entry in entries {
        let block = entry.block(&bytes, start);
        blocks.push((entry, block));
    }
    Ok(Run { pack, blocks })
}
