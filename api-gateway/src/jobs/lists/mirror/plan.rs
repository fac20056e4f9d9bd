//! Decides what a mirror pins and unpins next. Contains only pure functions.
//!
//! A mirror with room for the whole list gives up nothing before it has everything that is new. Another mirror has to
//! make room, and does so in steps, so that a source that fails costs it little.

use std::collections::HashSet;

use super::loss::{Amount, History};

/// To make room, a mirror lets its complete pins fall short of its budget by at most this share.
const RISK_DIVISOR: u64 = 8;

/// Something that the list asks for: one of its pins, or a part of a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub id: u64,
    pub rank: u64,
    pub size_bytes: u64,
    pub is_direct: bool,
    /// It lies in a folder that the mirror has as a whole.
    pub is_covered: bool,
    /// It lies in a split folder, and is no line of the list.
    pub is_part: bool,
}

/// A pin of the mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    pub id: u64,
    pub size_bytes: Option<u64>,
    pub is_complete: bool,
    pub is_direct: bool,
    /// It keeps the first block of something large, which the mirror reads to split it.
    pub is_folder_block: bool,
    /// It was pinned as a part of a split folder, or as the first block of such a part.
    pub is_part: bool,
    /// The rank that a part had when it was pinned. Its next version has the same.
    pub rank: Option<u64>,
}

pub struct Situation<'a> {
    /// Sorted by ID, as are `held` and `folders`.
    pub candidates: &'a [Candidate],
    pub held: &'a [Held],
    /// The IDs of the folders that are split, and of what is examined for that.
    pub folders: &'a [u64],
    /// How many of `folders` are lines of the list.
    pub listed_folders: u64,
    /// Whether all folders have been read. Otherwise, any pin may be a part of one.
    pub is_list_known: bool,
    pub budget_bytes: u64,
    pub is_approved: bool,
    pub history: &'a History,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Sorted IDs.
    pub pin: Vec<u64>,
    pub unpin: Vec<u64>,
    /// How many of `unpin` are complete and have left the list. A split folder counts as one.
    pub removed_pins: u64,
    /// How many such pins stay until the operator approves.
    pub held_removals: u64,
    /// They stay only because their successors do not fit beside them.
    pub lacks_room: bool,
    /// What the mirror keeps of the list afterwards.
    pub kept: Amount,
    /// Whether something is left to do when the running fetches end.
    pub is_waiting: bool,
}

/// The space for pins. The rest is for the block store's own data, and for two versions of the list.
pub fn budget(space_bytes: u64, list_bytes: u64) -> u64 {
    (space_bytes - space_bytes / 10).saturating_sub(list_bytes.saturating_mul(2))
}

/// Takes candidates in their order for as long as they fit. Returns their positions.
fn choose(candidates: &[Candidate], mut free_bytes: u64) -> Vec<usize> {
    let mut chosen: Vec<usize> = (0..candidates.len()).collect();
    chosen.sort_unstable_by_key(|at| (candidates[*at].rank, *at));
    chosen.retain(|at| {
        let rest = free_bytes.checked_sub(candidates[*at].size_bytes);
        free_bytes = rest.unwrap_or(free_bytes);
        rest.is_some()
    });
    chosen
}

/// The ID and the size of a pin.
type PinSize = (u64, u64);

/// The pins of a mirror, by what the list says about them.
#[derive(Default)]
struct Stock {
    /// The chosen pins that the mirror has, or is fetching.
    wanted: Amount,
    is_fetching: bool,
    /// How many of the wanted, missing and displaced pins are lines of the list.
    remaining_lines: u64,
    /// The chosen pins that it lacks, in its order.
    missing: Vec<PinSize>,
    /// Complete pins that are on the list, but no longer chosen.
    displaced: Vec<PinSize>,
    /// Complete pins that have left the list. The last one is the least loss.
    dropped: Vec<PinSize>,
    /// The blocks of folders that have left the list.
    old_folders: Vec<u64>,
    /// Incomplete pins that nobody needs.
    abandoned: Vec<u64>,
    used_bytes: u64,
    complete_bytes: u64,
    has_room_for_list: bool,
}

fn amount<'a>(mut total: Amount, pins: impl IntoIterator<Item = &'a PinSize>) -> Amount {
    pins.into_iter().for_each(|(_, size_bytes)| total.add(*size_bytes));
    total
}

fn find(held: &[Held], id: u64) -> Option<&Held> {
    held.binary_search_by_key(&id, |held| held.id).ok().map(|at| &held[at])
}

impl Stock {
    fn of(situation: &Situation) -> Stock {
        let Situation { candidates, folders, .. } = situation;
        let chosen = choose(candidates, situation.budget_bytes);
        let mut stock = Stock { has_room_for_list: chosen.len() == candidates.len(), ..Stock::default() };
        let mut is_missing = vec![false; candidates.len()];
        for at in &chosen {
            is_missing[*at] = !candidates[*at].is_covered;
        }

        let mut complete_ranks = HashSet::new();
        for held in situation.held {
            let listed = candidates.binary_search_by_key(&held.id, |candidate| candidate.id).ok();
            let is_folder = folders.binary_search(&held.id).is_ok();
            // A direct pin of something that is listed as a whole is only the first block of it.
            let matching = listed.filter(|at| !held.is_direct || (candidates[*at].is_direct && !held.is_folder_block));
            let size_bytes = held.size_bytes.or(matching.map(|at| candidates[at].size_bytes)).unwrap_or(0);
            match matching {
                Some(at) if std::mem::take(&mut is_missing[at]) => {
                    stock.wanted.add(size_bytes);
                    stock.remaining_lines += u64::from(!candidates[at].is_part);
                    stock.is_fetching |= !held.is_complete;
                    complete_ranks.extend(held.rank.filter(|_| held.is_complete));
                }
                None if held.is_direct && (is_folder || listed.is_some()) => continue,
                None if held.is_folder_block => {
                    stock.old_folders.push(held.id);
                    continue;
                }
                Some(_) | None if !held.is_complete => {
                    if listed.is_some() || is_folder || situation.is_list_known {
                        stock.abandoned.push(held.id);
                    }
                    continue;
                }
                None if !is_folder => stock.dropped.push((held.id, size_bytes)),
                Some(_) | None => {
                    stock.displaced.push((held.id, size_bytes));
                    stock.remaining_lines += u64::from(!held.is_part && !is_folder);
                }
            }
            stock.used_bytes = stock.used_bytes.saturating_add(size_bytes);
            if held.is_complete {
                stock.complete_bytes = stock.complete_bytes.saturating_add(size_bytes);
            }
        }

        // If the source fails while a folder is being replaced, each part should be there in one of its versions.
        stock.dropped.sort_by_cached_key(|(id, _)| {
            let rank = find(situation.held, *id).and_then(|held| held.rank);
            (rank.is_some_and(|rank| complete_ranks.contains(&rank)), rank)
        });
        for candidate in chosen.into_iter().filter(|at| is_missing[*at]).map(|at| &candidates[at]) {
            stock.missing.push((candidate.id, candidate.size_bytes));
            stock.remaining_lines += u64::from(!candidate.is_part);
        }
        stock
    }

    /// The number of lines of earlier lists that the mirror still has. A split folder counts once, by its first block.
    /// Otherwise, a new version of one folder would look like the removal of many pins.
    fn dropped_lines(&self, held: &[Held]) -> u64 {
        let is_line = |id: &u64| find(held, *id).is_some_and(|held| !held.is_part);
        self.dropped.iter().map(|(id, _)| id).chain(&self.old_folders).filter(|id| is_line(id)).count() as u64
    }
}

/// Gives up pins so that others fit.
struct Room {
    budget_bytes: u64,
    used_bytes: u64,
    /// The size of the pins that may still be given up.
    risk_bytes: u64,
    /// The pins that may be given up, the last one first.
    spare: Vec<PinSize>,
    released: Vec<u64>,
}

impl Room {
    /// Returns whether there is room for this size, which is then in use. Otherwise, nothing is given up.
    fn take(&mut self, size_bytes: u64) -> bool {
        let lacking_bytes = self.used_bytes.saturating_add(size_bytes).saturating_sub(self.budget_bytes);
        let mut freed_bytes: u64 = 0;
        let mut staying = self.spare.len();
        while freed_bytes < lacking_bytes && lacking_bytes <= self.risk_bytes && staying > 0 {
            staying -= 1;
            freed_bytes = freed_bytes.saturating_add(self.spare[staying].1);
        }
        if freed_bytes < lacking_bytes || freed_bytes > self.risk_bytes {
            // Another search for this much would fail too.
            self.risk_bytes = self.risk_bytes.min(lacking_bytes.saturating_sub(1));
            return false;
        }
        self.released.extend(self.spare.drain(staying..).map(|(id, _)| id));
        self.risk_bytes -= freed_bytes;
        self.used_bytes = self.used_bytes.saturating_sub(freed_bytes).saturating_add(size_bytes);
        true
    }
}

pub fn plan(situation: &Situation) -> Plan {
    let Situation { budget_bytes, is_approved, is_list_known, .. } = *situation;
    let mut stock = Stock::of(situation);
    let dropped = amount(Amount::default(), &stock.dropped);
    let remaining = amount(stock.wanted, stock.missing.iter().chain(&stock.displaced));
    let dropped_lines = stock.dropped_lines(situation.held);
    let lost = Amount { pins: dropped_lines.max(1), ..dropped };
    let remaining = Amount { pins: stock.remaining_lines + situation.listed_folders, ..remaining };
    let is_mass_removal =
        is_list_known && !is_approved && dropped.pins > 0 && situation.history.needs_approval(lost, remaining);
    let may_remove = is_list_known && !is_mass_removal;
    let has_everything = stock.missing.is_empty() && !stock.is_fetching;

    let mut plan = Plan { unpin: std::mem::take(&mut stock.abandoned), ..Plan::default() };
    if may_remove && (is_approved || has_everything) {
        plan.unpin.extend(stock.dropped.drain(..).map(|(id, _)| id));
        stock.used_bytes = stock.used_bytes.saturating_sub(dropped.bytes);
    }

    let floor_bytes = budget_bytes - budget_bytes / RISK_DIVISOR;
    let risk_bytes = if is_approved { u64::MAX } else { stock.complete_bytes.saturating_sub(floor_bytes) };
    let mut spare = stock.displaced.clone();
    if may_remove && !stock.has_room_for_list {
        spare.extend(&stock.dropped);
    }
    spare.retain(|(_, size_bytes)| *size_bytes <= risk_bytes);
    let mut room = Room { budget_bytes, used_bytes: stock.used_bytes, risk_bytes, spare, released: Vec::new() };
    if is_approved {
        room.take(0);
    }
    let (added, left): (Vec<PinSize>, Vec<PinSize>) = stock.missing.iter().partition(|(_, size)| room.take(*size));

    room.released.sort_unstable();
    for pins in [&mut stock.dropped, &mut stock.displaced] {
        pins.retain(|(id, _)| room.released.binary_search(id).is_err());
    }
    plan.unpin.append(&mut room.released);
    if is_list_known && stock.dropped.is_empty() {
        plan.unpin.append(&mut stock.old_folders);
    }
    plan.unpin.sort_unstable();
    plan.pin = added.iter().map(|(id, _)| *id).collect();
    plan.pin.sort_unstable();

    let is_fetching = stock.is_fetching || !added.is_empty();
    let has_dropped = !stock.dropped.is_empty();
    plan.lacks_room = may_remove && has_dropped && !left.is_empty() && (stock.has_room_for_list || !is_fetching);
    plan.removed_pins = dropped_lines - stock.dropped_lines(situation.held);
    plan.held_removals = if is_mass_removal || plan.lacks_room { stock.dropped.len() as u64 } else { 0 };
    plan.kept = amount(stock.wanted, added.iter().chain(&stock.displaced));
    plan.is_waiting = is_fetching && (has_dropped || !left.is_empty());
    plan
}

#[cfg(test)]
mod tests;
