//! Writes the list of the pins that a name shares, and publishes it if it has changed.

use std::collections::HashSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::Block;
use ipfs_unixfs::content::inventory;
use pinfold_common::formats::shared_list::Entry;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::{current, holding_name};
use pinfold_common::model::pin::{PinMode, known_size, label};
use pinfold_common::model::pin_filter::{Condition, matching_parts};
use pinfold_common::model::viewer::Viewer;
use pinfold_common::program::workers::Run;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::{Name, Pin, PublishName};

use super::Progress;
use super::pinset::pins;
use super::writer::Writer;
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::AddContext;
use crate::operations::add::version::{self, Piece};

/// Maximum number of blocks of the current list that are remembered, so that they are not sent again.
const MAX_KNOWN_BLOCKS: usize = 1 << 20;

pub async fn update(operations: &Operations, name: &Name, all: &[Name], run: &Run) -> Result<Progress> {
    let mut encoder = Encoder {
        selection: Selection::new(name, all)?,
        known: known_blocks(operations, name).await?,
        writer: Some(Writer::new()),
        run,
    };
    // `None` marks the end of the pinset.
    let pins = pins(operations).await?.map_ok(Some).chain(stream::iter([Ok(None)]));
    let encode = |pin: Option<Pin>| {
        let pieces = match pin {
            Some(pin) => encoder.push(&pin),
            None => encoder.finish(),
        };
        stream::iter(pieces.into_iter().map(Ok))
    };
    let pieces = pins.map_ok(encode).try_flatten().boxed();

    let cluster = &operations.cluster;
    let context = AddContext::new(cluster.clone());
    let params = version::params(cluster, name).await?;
    let root = version::store(&context, &params, pieces).await?.to_bytes();
    if root == current(name) && name.pending.is_none() {
        return Ok(Progress::Done);
    }
    let publish = PublishName { name: name.name.clone(), cid: root, ..PublishName::default() };
    cluster.change_name_as_read(name, Change::PublishList(publish)).await?;
    Ok(Progress::Published)
}

/// Returns the binary CIDs of the blocks that need not be sent again.
async fn known_blocks(operations: &Operations, name: &Name) -> Result<HashSet<Vec<u8>>> {
    // If a version is stuck, it may lack one of these blocks.
    if name.pending.is_some() {
        return Ok(HashSet::new());
    }
    let Ok(root) = cid_from_bytes(current(name)) else { return Ok(HashSet::new()) };
    let blocks = operations.blocks(&User::Anyone, ReaderMemory::default())?;
    Ok(inventory(&blocks, root, MAX_KNOWN_BLOCKS).await.unwrap_or_default())
}

/// Decides which pins a name shares.
pub struct Selection<'a> {
    filters: Vec<Condition>,
    with_names: bool,
    /// The names of all shared lists. A list that listed itself would never stop changing.
    lists: HashSet<&'a str>,
}

impl<'a> Selection<'a> {
    pub fn new(name: &Name, all: &'a [Name]) -> Result<Selection<'a>> {
        let texts = name.sharing.iter().flat_map(|sharing| &sharing.filters);
        let filters: Vec<Condition> = texts.map(|text| text.parse().map_err(Error::invalid)).collect::<Result<_>>()?;
        let lists = all.iter().filter(|name| name.sharing.is_some()).map(|name| name.name.as_str()).collect();
        let with_names = name.sharing.as_ref().is_some_and(|sharing| sharing.with_names);
        Ok(Selection { filters, with_names, lists })
    }

    /// `None` if the pin is not shared.
    pub fn entry(&self, pin: &Pin) -> Option<Entry> {
        let pin = &*Viewer::Stranger.sees(pin)?;
        let is_list = pin.owners.iter().any(|owner| holding_name(owner).is_some_and(|name| self.lists.contains(name)));
        if is_list {
            return None;
        }
        // Each request counts by itself, so that no user takes a pin off the list, or widens it.
        let (_, pin) = &matching_parts(&self.filters, pin).into_iter().min_by_key(|(_, part)| part.max_depth)?;
        let size_bytes = known_size(pin)?;
        let cid = cid_from_bytes(&pin.cid).ok()?;
        let is_direct = PinMode::of_depth(pin.max_depth) == PinMode::Direct;
        let name = if self.with_names { label(pin).to_owned() } else { String::new() };
        Some(Entry { cid, size_bytes, is_direct, name })
    }
}

/// Turns the pinset into the pieces of an upload.
struct Encoder<'a> {
    selection: Selection<'a>,
    known: HashSet<Vec<u8>>,
    /// `None` after the end of the list.
    writer: Option<Writer>,
    run: &'a Run,
}

impl Encoder<'_> {
    fn push(&mut self, pin: &Pin) -> Vec<Piece> {
        self.run.count(1);
        let mut blocks = Vec::new();
        if let Some(writer) = &mut self.writer
            && let Some(entry) = self.selection.entry(pin)
        {
            writer.push(&entry, &mut blocks);
        }
        self.new_pieces(blocks)
    }

    fn finish(&mut self) -> Vec<Piece> {
        let Some(writer) = self.writer.take() else { return Vec::new() };
        let mut blocks = Vec::new();
        let root = writer.finish(&mut blocks);
        let mut pieces = self.new_pieces(blocks);
        pieces.push(Piece::Root(root));
        pieces
    }

    fn new_pieces(&self, blocks: Vec<Block>) -> Vec<Piece> {
        blocks.into_iter().filter(|block| !self.known.contains(&block.cid.to_bytes())).map(Piece::Block).collect()
    }
}
