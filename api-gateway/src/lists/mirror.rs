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
        operations
            .cluster
            .change_name(None, Change::Mirrored(Mirrored { name: name.name.clone(), part: Some(mirror.part) }))
            .await?;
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

impl Mirror<'_> {
    async fn update(&mut self, run: &Run) -> Result<bool> {
        let mirroring = self.name.mirroring.clone().unwrap_or_default();
        let holder = part_holder(self.name).user;
        // Spared pins would count beside their successors, so the same list is not judged again.
        let is_accepted =
            self.part.list == current(self.name) && self.part.held_removals == 0 && self.part.problem.is_empty();
        let (file_bytes, mut entries) = self.read_list().await?;
        let mut listed: Vec<(u64, u64)> = Vec::new();
        while let Some(entry) = entries.try_next().await? {
            if listed.len() == MAX_PINS {
                return Err(Error::invalid(format!("the list has more than {MAX_PINS} pins")));
            }
            listed.push((rank(&self.own, &entry.cid.to_bytes()), entry.size_bytes));
        }
        run.count(listed.len() as u64);
        let total = |pins: &[(u64, u64)]| {
            (pins.len() as u64, pins.iter().fold(0, |sum: u64, (_, size)| sum.saturating_add(*size)))
        };
        (self.part.list_pins, self.part.list_bytes) = total(&listed);
        let mut room = budget(mirroring.space_bytes, file_bytes);
        let chosen = choose(listed, room);
        let place = |own: &[u8], cid: &[u8]| chosen.binary_search_by_key(&rank(own, cid), |(rank, _)| *rank).ok();
        (self.part.list, (self.part.pins, self.part.bytes)) = (current(self.name).to_vec(), total(&chosen));

        let now = Timestamp::now().seconds;
        if now.abs_diff(self.part.recent_since_seconds) >= RECENT_SECONDS {
            (self.part.recent_removals, self.part.recent_since_seconds) = (0, now);
        }
        let mut loss =
            Loss { recently_removed_pins: self.part.recent_removals, new_bytes: self.part.bytes, ..Loss::default() };
        let mut is_pinned = vec![false; chosen.len()];
        let mut unwanted = Vec::new();
        let mut unfinished = Vec::new();
        let mut unwanted_bytes = 0;
        let free_bytes = room.saturating_sub(self.part.bytes);
        let mut lacking_bytes = self.part.bytes;
        let mut direct = HashSet::new();
        let mut pins = pins(self.operations).await?;
        while let Some(pin) = pins.try_next().await? {
            if !pin.owners.contains(&holder) {
                continue;
            }
            if pin.stored {
                (loss.pins, loss.bytes) = (loss.pins + 1, loss.bytes.saturating_add(pin.size_bytes));
            }
            match place(&self.own, &pin.cid) {
                Some(at) => {
                    (is_pinned[at], room) = (true, room.saturating_sub(chosen[at].1));
                    lacking_bytes = lacking_bytes.saturating_sub(if pin.stored { chosen[at].1 } else { 0 });
                    direct.extend((PinMode::of_depth(pin.max_depth) == PinMode::Direct).then_some(at));
                }
                None if pin.stored => {
                    unwanted_bytes += pin.size_bytes;
                    unwanted.push((pin.cid, pin.size_bytes));
                }
                None => unfinished.push(pin.cid),
            }
        }
        loss.removed_pins = unwanted.len() as u64;
        self.part.held_removals = 0;
        let mut is_waiting = false;
        if mirroring.approved == self.part.list {
            self.part.recent_removals = 0;
        } else if !is_accepted && loss.needs_approval() {
            (self.part.held_removals, room) = (loss.removed_pins, room.saturating_sub(unwanted_bytes));
            unwanted.clear();
        } else {
            // Any new pin may be the successor of an old one.
            is_waiting = lacking_bytes > 0 && spare(&mut unwanted, free_bytes);
            self.part.recent_removals += unwanted.len() as u64;
        }
        let removed: Vec<Vec<u8>> = unwanted.into_iter().map(|(cid, _)| cid).chain(unfinished).collect();
        stream::iter(removed).map(Ok).try_for_each_concurrent(PARALLEL_UNPINS, |cid| self.unpin(cid)).await?;

        let mut entries = self.read_list().await?.1;
        let mut batch = Vec::new();
        while let Some(entry) = entries.try_next().await? {
            let Some(at) = place(&self.own, &entry.cid.to_bytes()) else { continue };
            if !is_pinned[at] && chosen[at].1 <= room {
                (is_pinned[at], room) = (true, room - chosen[at].1);
                batch.push(self.request(&entry));
            } else if !entry.is_direct && direct.remove(&at) {
                batch.push(self.request(&entry));
            }
            if batch.len() == PINS_AT_ONCE {
                self.operations.cluster.pin_all(std::mem::take(&mut batch)).await?;
            }
        }
        self.operations.cluster.pin_all(batch).await.map(|()| is_waiting)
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
            Ok(Some((stream::iter(reader.feed(&piece)?.into_iter().map(Ok)), (pieces, reader))))
        });
        Ok((file.size_bytes(), entries.try_flatten().boxed()))
    }

    fn request(&self, entry: &Entry) -> PinRequest {
        let options = PinOptions {
            replication_factor_min: self.name.replication_factor_min,
            replication_factor_max: self.name.replication_factor_max,
            ..PinOptions::default()
        };
        let max_depth = if entry.is_direct { PinMode::Direct } else { PinMode::Recursive }.depth();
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
