//! Reads and hashes the blocks that a walk has reached.

use std::sync::Arc;

use futures::stream::{self, BoxStream, Fuse};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::{Error, Result};
use tokio_util::task::AbortOnDropHandle;

use crate::catalog::{Catalog, Located, Pack};
use crate::pack::{Entry, pack_path};
use crate::salvage::{self, Salvaged};
use crate::target::{Target, is_withheld};

/// Blocks that are further apart in a pack are read by separate requests.
const MAX_GAP_BYTES: u64 = 512 << 10;
const PARALLEL_READS: usize = 3;

/// What has become of a block.
pub enum Found {
    Intact(Verified),
    /// It is damaged in its pack, but another pack has it too.
    Spare(Verified),
    Damaged,
}

impl Found {
    pub fn into_block(self) -> Option<Verified> {
        match self {
            Found::Intact(block) | Found::Spare(block) => Some(block),
            Found::Damaged => None,
        }
    }
}

/// Neighbouring blocks of one pack.
pub struct Run {
    pub pack: usize,
    pub blocks: Vec<(Located, Found)>,
    /// Why a part of the pack cannot be read.
    pub error: Option<Error>,
}

impl Run {
    /// Set if blocks only look damaged, because the server does not hand out their pack.
    pub fn withheld(&self) -> Option<Error> {
        self.error.clone().filter(is_withheld)
    }
}

/// Reads the reached blocks that `is_wanted` selects. A pack that cannot be read does not end the stream.
pub fn read_reached<'a>(
    target: &'a Target,
    catalog: &'a mut Catalog,
    is_wanted: impl Fn(&Located) -> bool + Send + 'a,
) -> BoxStream<'a, Result<Run>> {
    let packs = catalog.packs.clone();
    let blocks = catalog.reached().try_filter(move |block| std::future::ready(is_wanted(block))).boxed();
    read_blocks(target, packs, blocks)
}

/// Reads blocks in the given order, and those that follow each other in a pack together.
pub fn read_blocks<'a>(
    target: &'a Target,
    packs: Arc<[Pack]>,
    blocks: BoxStream<'a, Result<Located>>,
) -> BoxStream<'a, Result<Run>> {
    let spans = stream::try_unfold(Spans { blocks: blocks.fuse(), leftover: None }, |mut spans| async move {
        let span = spans.next().await?;
        Ok::<_, Error>(span.map(|span| (span, spans)))
    });

    let read = move |span: Span| {
        let reading = AbortOnDropHandle::new(tokio::spawn(read_span(target.clone(), packs.clone(), span)));
        async { reading.await.map_err(|error| Error::internal(format!("read a pack: {error}")))? }
    };
    spans.map_ok(read).try_buffered(PARALLEL_READS).boxed()
}

/// The blocks of one pack that are read with one request.
struct Span {
    pack: usize,
    blocks: Vec<Located>,
    start: u64,
    end: u64,
}

/// Joins neighbouring blocks into spans.
struct Spans<'a> {
    blocks: Fuse<BoxStream<'a, Result<Located>>>,
    /// The block that did not fit into the previous span.
    leftover: Option<Located>,
}

impl Spans<'_> {
    async fn next(&mut self) -> Result<Option<Span>> {
        let first = match self.leftover.take() {
            Some(leftover) => Some(leftover),
            None => self.blocks.try_next().await?,
        };
        let Some(first) = first else { return Ok(None) };

        let mut span =
            Span { pack: first.pack, start: first.entry.offset, end: first.entry.end(), blocks: vec![first] };
        while let Some(block) = self.blocks.try_next().await? {
            let is_near = (span.start..=span.end.saturating_add(MAX_GAP_BYTES)).contains(&block.entry.offset);
            if block.pack != span.pack || !is_near {
                self.leftover = Some(block);
                break;
            }
            span.end = span.end.max(block.entry.end());
            span.blocks.push(block);
        }
        Ok(Some(span))
    }
}

async fn read_span(target: Target, packs: Arc<[Pack]>, span: Span) -> Result<Run> {
    let Salvaged { bytes, error } = read_part(&target, &packs[span.pack], span.start, span.end).await?;
    let mut blocks = Vec::with_capacity(span.blocks.len());
    for located in span.blocks {
        let found = match located.entry.block(&bytes, span.start) {
            Some(block) => Found::Intact(block),
            None => read_spare(&target, &packs, &located).await?,
        };
        blocks.push((located, found));
    }
    Ok(Run { pack: span.pack, blocks, error })
}

async fn read_spare(target: &Target, packs: &[Pack], located: &Located) -> Result<Found> {
    for spare in &located.spares {
        let entry = Entry { offset: spare.offset, ..located.entry.clone() };
        let part = read_part(target, &packs[spare.pack], entry.offset, entry.end()).await?;
        if let Some(block) = entry.block(&part.bytes, entry.offset) {
            return Ok(Found::Spare(block));
        }
    }
    Ok(Found::Damaged)
}

/// A pack that is gone or cut off is shorter than its index says.
async fn read_part(target: &Target, pack: &Pack, start: u64, end: u64) -> Result<Salvaged> {
    salvage::read(target, &pack_path(&pack.name), start..end.min(pack.bytes)).await
}
