//! Makes the pins of a mirror equal to its part of a list. A list that cannot be read in full removes nothing.

use std::collections::HashSet;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::{load, read_file};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::names::{current, part_holder};
use pinfold_common::pin::{PinMode, PinOptions, PinRequest};
use pinfold_common::time::Timestamp;
use pinfold_common::workers::Run;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{Mirrored, UnpinCall};
use pinfold_proto::types::{MirrorPart, Name};

use super::choice::{Loss, budget, choose, rank, spare};
use super::format::{Entry, Reader, not_a_list};
use super::pinset::pins;
use crate::auth::User;
use crate::operations::Operations;

/// A mirror needs 16 bytes of memory for each pin of a list.
const MAX_PINS: usize = 20_000_000;
/// A file can repeat a few blocks, and be larger than any disk.
const MAX_LIST_BYTES: u64 = 4 << 30;
const PINS_AT_ONCE: usize = 500;
const PARALLEL_UNPINS: usize = 32;
/// Time for which removals count towards a mass removal.
const RECENT_SECONDS: u64 = 24 * 3600;

/// Records the result in the name, also after a failure. Returns whether old pins wait until the new ones are complete.
pub async fn update(operations: &Operations, name: &Name, run: &Run) -> Result<bool> {
    let before = name.mirroring.as_ref().and_then(|mirroring| mirroring.part.clone());
    let mut mirror = Mirror {
        operations,
        name,
        own: operations.cluster.view().peerset.cluster_id.clone(),
        part: before.clone().unwrap_or_default(),
    };
    let updated = mirror.update(run).await;
    mirror.part.problem = updated.as_ref().err().map(|error| error.message.clone()).unwrap_or_default();
    if before.as_ref() != Some(&mirror.part) {
        let mirrored = Mirrored { name: name.name.clone(), part: Some(mirror.part) };
        operations.cluster.change_name(None, Change::Mirrored(mirrored)).await?;
    }
    updated
}

struct Mirror<'a> {
    operations: &'a Operations,
    name: &'a Name,
    /// The ID of the cluster, which stays the same if a mirror has several peers and another one leads.
    own: Vec<u8>,
    part: MirrorPart,
}

/// The pins of a list that the mirror keeps.
struct Selection {
    /// Pairs of rank and size, sorted by rank.
    pins: Vec<(u64, u64)>,
    /// The space that the mirror has for pins.
    budget_bytes: u64,
}

impl Selection {
    fn position(&self, mirror: &[u8], cid: &[u8]) -> Option<usize> {
        self.pins.binary_search_by_key(&rank(mirror, cid), |(rank, _)| *rank).ok()
    }

    fn size_bytes(&self, position: usize) -> u64 {
        self.pins[position].1
    }
}

/// How the pins that the mirror has differ from a [`Selection`].
#[derive(Default)]
struct Difference {
    loss: Loss,
    /// For each position in the selection, whether the mirror has that pin.
    is_pinned: Vec<bool>,
    /// The positions of the selected pins that the mirror has as direct pins.
    direct: HashSet<usize>,
    /// The CIDs and sizes of the complete pins that are not selected.
    unwanted: Vec<(Vec<u8>, u64)>,
    unwanted_bytes: u64,
    /// The CIDs of the incomplete pins that are not selected.
    unfinished: Vec<Vec<u8>>,
    /// The size of the selected pins that are not complete yet.
    lacking_bytes: u64,
    /// The part of the budget that is left for new pins.
    available_bytes: u64,
}

fn total_bytes(pins: &[(u64, u64)]) -> u64 {
    pins.iter().fold(0, |sum: u64, (_, size)| sum.saturating_add(*size))
}

impl Mirror<'_> {
    async fn update(&mut self, run: &Run) -> Result<bool> {
        let mirroring = self.name.mirroring.clone().unwrap_or_default();
        // Spared pins would count beside their successors, so the same list is not judged again.
        let is_accepted =
            self.part.list == current(self.name) && self.part.held_removals == 0 && self.part.problem.is_empty();
        let selection = self.select(mirroring.space_bytes, run).await?;
        self.forget_old_removals();
        let mut difference = self.compare(&selection).await?;

        self.part.held_removals = 0;
        let mut is_waiting = false;
        if mirroring.approved == self.part.list {
            self.part.recent_removals = 0;
        } else if !is_accepted && difference.loss.needs_approval() {
            self.part.held_removals = difference.loss.removed_pins;
            difference.available_bytes = difference.available_bytes.saturating_sub(difference.unwanted_bytes);
            difference.unwanted.clear();
        } else {
            // Any new pin may be the successor of an old one.
            if difference.lacking_bytes > 0 {
                let free_bytes = selection.budget_bytes.saturating_sub(self.part.bytes);
                is_waiting = spare(&mut difference.unwanted, free_bytes);
            }
            self.part.recent_removals += difference.unwanted.len() as u64;
        }

        let mut removed: Vec<Vec<u8>> = difference.unwanted.drain(..).map(|(cid, _)| cid).collect();
        removed.append(&mut difference.unfinished);
        stream::iter(removed).map(Ok).try_for_each_concurrent(PARALLEL_UNPINS, |cid| self.unpin(cid)).await?;

        self.pin_missing(&selection, difference).await?;
        Ok(is_waiting)
    }

    /// Reads the list, chooses the pins that fit into `space_bytes`, and records the totals of both.
    async fn select(&mut self, space_bytes: u64, run: &Run) -> Result<Selection> {
        let (file_bytes, mut entries) = self.read_list().await?;
        let mut listed: Vec<(u64, u64)> = Vec::new();
        while let Some(entry) = entries.try_next().await? {
            if listed.len() == MAX_PINS {
                return Err(Error::invalid(format!("the list has more than {MAX_PINS} pins")));
            }
            listed.push((rank(&self.own, &entry.cid.to_bytes()), entry.size_bytes));
        }
        run.count(listed.len() as u64);
        self.part.list_pins = listed.len() as u64;
        self.part.list_bytes = total_bytes(&listed);

        let budget_bytes = budget(space_bytes, file_bytes);
        let chosen = choose(listed, budget_bytes);
        self.part.list = current(self.name).to_vec();
        self.part.pins = chosen.len() as u64;
        self.part.bytes = total_bytes(&chosen);
        Ok(Selection { pins: chosen, budget_bytes })
    }

    fn forget_old_removals(&mut self) {
        let now = Timestamp::now().seconds;
        if now.abs_diff(self.part.recent_since_seconds) >= RECENT_SECONDS {
            self.part.recent_removals = 0;
            self.part.recent_since_seconds = now;
        }
    }

    /// Reads the pinset, and compares the pins of this mirror with the selection.
    async fn compare(&self, selection: &Selection) -> Result<Difference> {
        let holder = part_holder(self.name).user;
        let mut difference = Difference {
            loss: Loss {
                recently_removed_pins: self.part.recent_removals,
                new_bytes: self.part.bytes,
                ..Loss::default()
            },
            is_pinned: vec![false; selection.pins.len()],
            lacking_bytes: self.part.bytes,
            available_bytes: selection.budget_bytes,
            ..Difference::default()
        };
        let mut pins = pins(self.operations).await?;
        while let Some(pin) = pins.try_next().await? {
            if !pin.owners.contains(&holder) {
                continue;
            }
            if pin.stored {
                difference.loss.pins += 1;
                difference.loss.bytes = difference.loss.bytes.saturating_add(pin.size_bytes);
            }
            match selection.position(&self.own, &pin.cid) {
                Some(at) => {
                    let size_bytes = selection.size_bytes(at);
                    difference.is_pinned[at] = true;
                    difference.available_bytes = difference.available_bytes.saturating_sub(size_bytes);
                    if pin.stored {
                        difference.lacking_bytes = difference.lacking_bytes.saturating_sub(size_bytes);
                    }
                    if PinMode::of_depth(pin.max_depth) == PinMode::Direct {
                        difference.direct.insert(at);
                    }
                }
                None if pin.stored => {
                    difference.unwanted_bytes += pin.size_bytes;
                    difference.unwanted.push((pin.cid, pin.size_bytes));
                }
                None => difference.unfinished.push(pin.cid),
            }
        }
        difference.loss.removed_pins = difference.unwanted.len() as u64;
        Ok(difference)
    }

    /// Pins the selected entries that the mirror lacks and has space for. Also makes a direct pin recursive if the list
    /// asks for that.
    async fn pin_missing(&self, selection: &Selection, mut difference: Difference) -> Result<()> {
        let (_, mut entries) = self.read_list().await?;
        let mut batch = Vec::new();
        while let Some(entry) = entries.try_next().await? {
            let Some(at) = selection.position(&self.own, &entry.cid.to_bytes()) else { continue };
            let size_bytes = selection.size_bytes(at);
            if !difference.is_pinned[at] && size_bytes <= difference.available_bytes {
                difference.is_pinned[at] = true;
                difference.available_bytes -= size_bytes;
                batch.push(self.request(&entry));
            } else if !entry.is_direct && difference.direct.remove(&at) {
                batch.push(self.request(&entry));
            }
            if batch.len() == PINS_AT_ONCE {
                self.operations.cluster.pin_all(std::mem::take(&mut batch)).await?;
            }
        }
        self.operations.cluster.pin_all(batch).await
    }

    /// Returns the size of the list's file, and its entries.
    async fn read_list(&self) -> Result<(u64, BoxStream<'static, Result<Entry>>)> {
        let blocks = self.operations.blocks(&User::Anyone, ReaderMemory::default())?;
        let EntityKind::File(file) = load(&blocks, &cid_from_bytes(current(self.name))?).await?.kind else {
            return Err(not_a_list());
        };
        if file.size_bytes() > MAX_LIST_BYTES {
            return Err(not_a_list());
        }
        let pieces = read_file(blocks, &file, 0..file.size_bytes()).boxed();
        let entries = stream::try_unfold((pieces, Reader::default()), |(mut pieces, mut reader)| async {
            let Some(piece) = pieces.try_next().await? else { return reader.finish().map(|()| None) };
            let entries = reader.feed(&piece)?;
            Ok(Some((stream::iter(entries.into_iter().map(Ok)), (pieces, reader))))
        });
        Ok((file.size_bytes(), entries.try_flatten().boxed()))
    }

    fn request(&self, entry: &Entry) -> PinRequest {
        let options = PinOptions {
            replication_factor_min: self.name.replication_factor_min,
            replication_factor_max: self.name.replication_factor_max,
            ..PinOptions::default()
        };
        let mode = if entry.is_direct { PinMode::Direct } else { PinMode::Recursive };
        let max_depth = mode.depth();
        PinRequest { options, max_depth, requester: Some(part_holder(self.name)), ..PinRequest::new(entry.cid) }
    }

    async fn unpin(&self, cid: Vec<u8>) -> Result<()> {
        let request = UnpinCall { cid, requester: Some(part_holder(self.name)), ..UnpinCall::default() };
        match self.operations.cluster.unpin(request).await {
            Err(error) if error.code != Code::NotFound => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}
