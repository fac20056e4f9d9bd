//! Makes the pins of a mirror follow its part of a list. A list that cannot be read in full removes nothing.
//!
//! [`parts`] finds what the mirror can choose from, in the [`order`] of this mirror. [`plan`] compares that with its
//! pins, and [`loss`] says which removals wait for the operator.

mod loss;
mod order;
mod parts;
mod plan;

use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::{current, part_holder};
use pinfold_common::model::pin::{PinMode, PinOptions, PinRequest, known_size, label};
use pinfold_common::program::workers::Run;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{MirrorPins, Mirrored};
use pinfold_proto::types::{MirrorPart, Mirroring, Name};

use self::loss::{Amount, History};
use self::order::Order;
use self::parts::{Parts, Splitter};
use self::plan::{Held, Plan, Situation, budget, plan};
use super::Progress;
use super::pinset::pins;
use super::reading::{MAX_PINS, read_list};
use crate::operations::Operations;

const PINS_AT_ONCE: usize = 500;
/// The names of the direct pins that keep the blocks above the parts of a folder: its own, and those further down.
const FOLDER_BLOCK: &str = "first block of something large";
const PART_BLOCK: &str = "first block of a large part";
/// The name of the pins that keep the parts.
const PART: &str = "part of a large folder";
/// The key of the metadata in which such a pin has its position in the order of the mirror.
const RANK: &str = "rank";

/// Records the result in the name, also after a failure. `name` has been read at the log index `read_index`, or later.
pub async fn update(operations: &Operations, name: &Name, read_index: u64, run: &Run) -> Result<Progress> {
    let mirroring = name.mirroring.clone().unwrap_or_default();
    let mut mirror =
        Mirror { operations, name: name.clone(), read_index, part: mirroring.part.clone().unwrap_or_default() };
    let updated = mirror.update(&mirroring, run).await;
    let problem = updated.as_ref().err().map(|error| error.message.clone()).unwrap_or_default();
    mirror.report(MirrorPart { problem, ..mirror.part.clone() }).await?;
    updated
}

struct Mirror<'a> {
    operations: &'a Operations,
    /// As it was read, but with the last report.
    name: Name,
    read_index: u64,
    part: MirrorPart,
}

impl Mirror<'_> {
    async fn update(&mut self, mirroring: &Mirroring, run: &Run) -> Result<Progress> {
        let (file_bytes, listed) = self.measure_list().await?;
        run.count(listed.pins);
        let own = self.operations.cluster.view().peerset.cluster_id.clone();
        let order = Order::new(own, mirroring.slice, listed.bytes);
        let held = self.held(&order, run).await?;
        let is_approved = mirroring.approved == current(&self.name);
        let budget_bytes = budget(mirroring.space_bytes, file_bytes);

        let mut splitter = Splitter::new(&order, &held, budget_bytes, listed.bytes);
        if is_approved {
            splitter.break_up_whole_folders();
        }
        let (_, mut entries) = read_list(self.operations, current(&self.name)).await?;
        while let Some(entry) = entries.try_next().await? {
            splitter.push(&entry);
        }
        let parts = splitter.finish(self.operations).await?;
        run.count((parts.inner.len() + parts.folders.len()) as u64);
        let budget_bytes = budget_bytes.saturating_sub(parts.folder_bytes);

        let now = Timestamp::now().seconds;
        let mut history = if is_approved { History::default() } else { self.history(&held, now) };
        let mut folders: Vec<u64> = parts.folders.iter().map(|cid| order.id(&cid.to_bytes())).collect();
        folders.sort_unstable();
        let is_list_known = parts.unread_folders == 0;
        let candidates = &parts.candidates;
        let mut plan = plan(&Situation {
            candidates,
            held: &held,
            folders: &folders,
            listed_folders: parts.listed_folders.len() as u64,
            is_list_known,
            budget_bytes,
            is_approved,
            history: &history,
        });

        // The parts of these folders should not find the space taken by something that comes later in the order.
        let has_new_folders = self.pin_folders(&order, &parts, &held).await?;
        if has_new_folders && !is_list_known {
            self.describe(listed, &parts, budget_bytes);
            history.store(&mut self.part);
            self.part.held_removals = 0;
            return Ok(Progress::Advanced);
        }

        self.pin_parts(&order, &parts, &plan).await?;
        // Until the parts are pinned, only the whole folder keeps their blocks from the collection.
        let unfinished = held.iter().filter(|held| !held.is_complete).map(|held| &held.id);
        if unfinished.chain(&plan.pin).any(|id| parts.successors.contains(id)) {
            plan.unpin.retain(|id| folders.binary_search(id).is_err());
            plan.is_waiting = true;
        }
        let counted = if is_approved { 0 } else { plan.removed_pins };
        self.unpin_and_count(&order, &plan, counted, &mut history).await?;
        self.describe(listed, &parts, budget_bytes);
        history.store(&mut self.part);
        self.part.pins = plan.kept.pins;
        self.part.bytes = plan.kept.bytes;
        self.part.held_removals = plan.held_removals;
        self.part.lacks_room = plan.lacks_room;

        let has_changed = !plan.pin.is_empty() || !plan.unpin.is_empty();
        // A folder that has been unpinned as a whole needs its first block again.
        let is_open = plan.is_waiting || !is_list_known || (!plan.unpin.is_empty() && !folders.is_empty());
        Ok(match (is_open, has_changed) {
            (false, _) => Progress::Done,
            (true, false) => Progress::Waiting,
            (true, true) => Progress::Advanced,
        })
    }

    /// Returns the size of the list's file, and the sum of its lines.
    async fn measure_list(&self) -> Result<(u64, Amount)> {
        let (file_bytes, mut entries) = read_list(self.operations, current(&self.name)).await?;
        let mut listed = Amount::default();
        while let Some(entry) = entries.try_next().await? {
            if listed.pins == MAX_PINS {
                return Err(Error::invalid(format!("the list has more than {MAX_PINS} pins")));
            }
            listed.add(entry.size_bytes);
        }
        Ok((file_bytes, listed))
    }

    /// Returns the pins of this mirror, sorted by ID.
    async fn held(&self, order: &Order, run: &Run) -> Result<Vec<Held>> {
        let holder = part_holder(&self.name).user;
        let mut held = Vec::new();
        let mut pins = pins(self.operations).await?;
        while let Some(pin) = pins.try_next().await? {
            run.count(1);
            if pin.owners.contains(&holder) {
                let is_direct = PinMode::of_depth(pin.max_depth) == PinMode::Direct;
                let metadata = pin.options.iter().flat_map(|options| &options.metadata);
                let rank = metadata.filter(|entry| entry.key == RANK).find_map(|entry| entry.value.parse().ok());
                held.push(Held {
                    rank,
                    id: order.id(&pin.cid),
                    size_bytes: known_size(&pin),
                    is_complete: pin.stored,
                    is_direct,
                    is_folder_block: is_direct && [FOLDER_BLOCK, PART_BLOCK].contains(&label(&pin)),
                    is_part: [PART, PART_BLOCK].contains(&label(&pin)),
                });
            }
        }
        held.sort_unstable_by_key(|held| held.id);
        Ok(held)
    }

    /// If the list is new, notes what the mirror had of the previous one.
    fn history(&self, held: &[Held], now_seconds: i64) -> History {
        let mut history = History::of(&self.part, now_seconds);
        if self.part.list == current(&self.name) {
            return history;
        }
        let mut complete = Amount::default();
        for pin in held.iter().filter(|pin| pin.is_complete) {
            // A split folder counts as one pin.
            complete.pins += u64::from(!pin.is_part);
            if !pin.is_folder_block {
                complete.bytes = complete.bytes.saturating_add(pin.size_bytes.unwrap_or(0));
            }
        }
        // Old versions that wait for their successors must not count beside them.
        if self.part.held_removals == 0 {
            complete = Amount { pins: complete.pins.min(self.part.pins), bytes: complete.bytes.min(self.part.bytes) };
        }
        history.note_holdings(complete, now_seconds);
        history
    }

    fn describe(&mut self, listed: Amount, parts: &Parts, budget_bytes: u64) {
        self.part.list = current(&self.name).to_vec();
        self.part.list_pins = listed.pins;
        self.part.list_bytes = listed.bytes;
        self.part.list_parts = if parts.split_folders == 0 { 0 } else { parts.candidates.len() as u64 };
        self.part.unread_folders = parts.unread_folders;
        self.part.too_large = parts.candidates.iter().filter(|one| one.size_bytes > budget_bytes).count() as u64;
    }

    /// Returns whether there were folders without a pin.
    async fn pin_folders(&self, order: &Order, parts: &Parts, held: &[Held]) -> Result<bool> {
        let is_new = |cid: &&Cid| held.binary_search_by_key(&order.id(&cid.to_bytes()), |held| held.id).is_err();
        let new: Vec<&Cid> = parts.folders.iter().filter(is_new).collect();
        for batch in new.chunks(PINS_AT_ONCE) {
            let name = |cid: &Cid| if parts.listed_folders.contains(cid) { FOLDER_BLOCK } else { PART_BLOCK };
            self.pin_all(batch.iter().map(|cid| self.request(**cid, PinMode::Direct, name(cid))).collect()).await?;
        }
        Ok(!new.is_empty())
    }

    async fn pin_parts(&self, order: &Order, parts: &Parts, plan: &Plan) -> Result<()> {
        if plan.pin.is_empty() {
            return Ok(());
        }
        let (_, entries) = read_list(self.operations, current(&self.name)).await?;
        let inner = stream::iter(&parts.inner).map(|cid| cid_from_bytes(cid));
        let mut cids = entries.map_ok(|entry| entry.cid).chain(inner).boxed();
        let mut is_done = vec![false; plan.pin.len()];
        let mut batch = Vec::new();
        while let Some(cid) = cids.try_next().await? {
            let id = order.id(&cid.to_bytes());
            if let Ok(at) = plan.pin.binary_search(&id)
                && !std::mem::replace(&mut is_done[at], true)
                && let Ok(listed) = parts.candidates.binary_search_by_key(&id, |candidate| candidate.id)
            {
                let candidate = &parts.candidates[listed];
                let mode = if candidate.is_direct { PinMode::Direct } else { PinMode::Recursive };
                let mut request = self.request(cid, mode, "");
                if candidate.is_part {
                    PART.clone_into(&mut request.options.name);
                    request.options.metadata.insert(RANK.to_owned(), candidate.rank.to_string());
                }
                batch.push(request);
            }
            if batch.len() == PINS_AT_ONCE {
                self.pin_all(std::mem::take(&mut batch)).await?;
            }
        }
        self.pin_all(batch).await
    }

    /// A mirror that has got less space is full, so its peer is given no pins. But it can free space only when it has
    /// pinned the parts that stay. If it is a single peer, a copy on every peer is the same, and is never refused.
    async fn pin_all(&self, mut requests: Vec<PinRequest>) -> Result<()> {
        let cluster = &self.operations.cluster;
        match self.change_pins(requests.clone(), Vec::new()).await {
            Err(error) if error.code == Code::StorageFull && cluster.view().peerset.storing().count() == 1 => {
                for request in &mut requests {
                    request.options.replication_factor_min = -1;
                    request.options.replication_factor_max = -1;
                }
                self.change_pins(requests, Vec::new()).await
            }
            pinned => pinned,
        }
    }

    fn request(&self, cid: Cid, mode: PinMode, name: &str) -> PinRequest {
        let options = PinOptions {
            name: name.to_owned(),
            replication_factor_min: self.name.replication_factor_min,
            replication_factor_max: self.name.replication_factor_max,
            ..PinOptions::default()
        };
        PinRequest { options, max_depth: mode.depth(), ..PinRequest::new(cid) }
    }

    async fn report(&mut self, part: MirrorPart) -> Result<()> {
        if self.name.mirroring.as_ref().and_then(|mirroring| mirroring.part.as_ref()) != Some(&part) {
            let mirrored = Mirrored { name: self.name.name.clone(), part: Some(part.clone()) };
            self.operations.cluster.change_name_as_read(&self.name, Change::Mirrored(mirrored)).await?;
            self.name.mirroring.get_or_insert_default().part = Some(part);
        }
        Ok(())
    }

    /// Reports the `counted` removals before it makes them, so that no failure keeps them out of the daily count.
    async fn unpin_and_count(&mut self, order: &Order, plan: &Plan, counted: u64, history: &mut History) -> Result<()> {
        let now = Timestamp::now().seconds;
        if counted > 0 {
            let (mut planned, mut part) = (history.clone(), self.part.clone());
            planned.note_removals(counted, now);
            planned.store(&mut part);
            self.report(part).await?;
        }
        let mut sent = 0;
        let unpinned = self.unpin(order, plan, &mut sent).await;
        history.note_removals(if unpinned.is_ok() { counted } else { counted.min(sent) }, now);
        history.clone().store(&mut self.part);
        unpinned
    }

    /// Adds to `sent` the number of unpins that may have taken effect.
    async fn unpin(&self, order: &Order, plan: &Plan, sent: &mut u64) -> Result<()> {
        if plan.unpin.is_empty() {
            return Ok(());
        }
        let all = pins(self.operations).await?.map_ok(|pin| pin.cid);
        let cids: Vec<Vec<u8>> =
            all.try_filter(|cid| ready(plan.unpin.binary_search(&order.id(cid)).is_ok())).try_collect().await?;
        for batch in cids.chunks(PINS_AT_ONCE) {
            let unpinned = self.change_pins(Vec::new(), batch.to_vec()).await;
            // The leader rejects a batch before its first unpin.
            if !unpinned.as_ref().is_err_and(|error| error.code == Code::Rejected) {
                *sent += batch.len() as u64;
            }
            unpinned?;
        }
        Ok(())
    }

    async fn change_pins(&self, pins: Vec<PinRequest>, unpins: Vec<Vec<u8>>) -> Result<()> {
        let pins = pins.into_iter().map(Into::into).collect();
        let change = MirrorPins { name: self.name.name.clone(), pins, unpins, read_index: self.read_index };
        self.operations.cluster.change_name_as_read(&self.name, Change::MirrorPins(change)).await
    }
}
