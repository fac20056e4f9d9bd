//! The records of uploads without a pin. There may be millions, so only their sums stay in memory.
//!
//! A peer gives up its copy only when the log tells it to. A record that is merely absent ends nothing.
//!
//! A record whose copies have all departed stays, but is neither listed nor charged. A disk that returns without its
//! index learns from it what to keep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::{account_of, id_text, is_kept, parse_id};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::upload_change::Change;
use pinfold_proto::storage::{ChangeUploads, Command, EndUpload, UploaderPin};
use pinfold_proto::types::{Pin, Reservation, UploadCopy, UploadEnd};

use super::{Outcome, View, reservations};

/// Begins the names of the settings that mark removed accounts until their last record has ended.
const REMOVED_ACCOUNT: &str = "uploads.removed.";
/// The setting with the Unix time at which a removed peer last took the only copy of a kept upload.
pub const DEPARTED_AT: &str = "uploads.departed_at";
/// Maximum number of copies on removed peers that a record remembers.
pub const MAX_DEPARTED: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    pub copies: u64,
    pub bytes: u64,
    /// The part of `bytes` that has no time limit.
    pub kept_bytes: u64,
    /// A log index after which no record has left this sum. Not part of the state.
    pub complete_since: u64,
}

/// Has no entry without copies.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sums {
    pub of_accounts: BTreeMap<u64, Sum>,
    pub of_peers: BTreeMap<PeerBytes, Sum>,
    /// By account, the number of records that have only departed copies.
    pub departed: BTreeMap<u64, u64>,
    /// The log index at which a copy has last ended that no pin has replaced. Not part of the state.
    pub withdrawn_at: u64,
}

impl Sums {
    /// Whether one account or any has a record, even if all its copies have departed.
    pub fn has_records(&self, account: Option<u64>) -> bool {
        match account {
            Some(account) => self.of_accounts.contains_key(&account) || self.departed.contains_key(&account),
            None => !self.of_accounts.is_empty() || !self.departed.is_empty(),
        }
    }

    pub fn add(&mut self, record: &Reservation, index: u64) {
        if record.copies.is_empty() {
            *self.departed.entry(record.account).or_default() += 1;
        }
        let new = Sum { complete_since: index, ..Sum::default() };
        for copy in &record.copies {
            let of_account = self.of_accounts.entry(record.account).or_insert(new);
            for sum in [of_account, self.of_peers.entry(copy.peer_id().clone()).or_insert(new)] {
                sum.copies += 1;
                sum.bytes = sum.bytes.wrapping_add(record.size_bytes);
                sum.kept_bytes = sum.kept_bytes.wrapping_add(kept_bytes(record));
            }
        }
    }

    fn subtract(&mut self, record: &Reservation, index: u64) {
        if let Some(count) = self.departed.get_mut(&record.account).filter(|_| record.copies.is_empty()) {
            *count -= 1;
            if *count == 0 {
                self.departed.remove(&record.account);
            }
        }
        for copy in &record.copies {
            subtract(&mut self.of_accounts, &record.account, record, index);
            subtract(&mut self.of_peers, copy.peer_id(), record, index);
        }
    }
}

fn kept_bytes(record: &Reservation) -> u64 {
    if is_kept(record) { record.size_bytes } else { 0 }
}

fn subtract<K: Ord>(sums: &mut BTreeMap<K, Sum>, key: &K, record: &Reservation, index: u64) {
    let Some(sum) = sums.get_mut(key) else { return };
    sum.copies -= 1;
    sum.bytes = sum.bytes.wrapping_sub(record.size_bytes);
    sum.kept_bytes = sum.kept_bytes.wrapping_sub(kept_bytes(record));
    sum.complete_since = index;
    if sum.copies == 0 {
        sums.remove(key);
    }
}

pub type HoldOfPeer = (PeerBytes, u64);

/// What must be written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// IDs of changed records.
    pub records: BTreeSet<u64>,
    /// Why the peer must end the hold. [`UploadEnd::Reported`] deletes the row.
    pub ended_holds: BTreeMap<HoldOfPeer, UploadEnd>,
    /// In log order.
    pub pins: Vec<PinChange>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum PinChange {
    Await(UploaderPin),
    Forget(UploaderPin),
}

/// IDs of the records that must be loaded before `command` is applied.
pub fn ids_of(command: &Command) -> impl Iterator<Item = u64> {
    let changes = if let Some(Kind::ChangeUploads(many)) = &command.command { &many.changes[..] } else { &[] };
    changes.iter().filter_map(|change| match change.change.as_ref()? {
        Change::Keep(record) | Change::Adopt(record) => Some(record.id),
        Change::End(end) => Some(end.id),
        Change::AwaitPin(_) | Change::ForgetPin(_) => None,
    })
}

/// The accounts whose records must all end.
pub fn removed_accounts(settings: &BTreeMap<String, String>) -> Vec<u64> {
    settings.keys().filter_map(|key| parse_id(key.strip_prefix(REMOVED_ACCOUNT)?).ok()).collect()
}

pub(super) fn change(view: &mut View, index: u64, command: &ChangeUploads) -> Outcome {
    for change in command.changes.iter().filter_map(|change| change.change.as_ref()) {
        match change {
            Change::Keep(record) => keep(view, index, record),
            Change::Adopt(record) => merge(view, index, record, usize::MAX),
            Change::End(order) => end(view, index, order),
            Change::AwaitPin(pin) => {
                view.dirty.unpinned.pins.push(PinChange::Await(UploaderPin { index, ..pin.clone() }))
            }
            Change::ForgetPin(pin) => view.dirty.unpinned.pins.push(PinChange::Forget(pin.clone())),
        }
    }
    reservations::delete(view, command.ends_reservation);
    Outcome::Done
}

/// The new copies replace earlier ones, so that a repeated upload costs nothing, wherever it has gone.
fn keep(view: &mut View, index: u64, new: &Reservation) {
    // Each copy has a privacy of its own, so no public one may stay.
    if new.private && record(view, new.id).is_some_and(|old| !old.private) {
        make_private(view, index, new);
    }
    let earlier = record(view, new.id).map_or(0, |record| record.copies.len());
    merge(view, index, new, earlier.max(new.copies.len()));
    replace_departed(view, index, new.id, new.copies.len().saturating_sub(earlier));
    if new.account != account_of(&view.accounts, &new.owner) {
        set_removed(view, new.account);
    }
}

/// Each added copy takes the place of a departed one, which would otherwise be charged too when it returns.
fn replace_departed(view: &mut View, index: u64, id: u64, added: usize) {
    let Some(mut record) = record(view, id).filter(|record| added > 0 && !record.departed.is_empty()) else { return };
    for copy in record.departed.split_off(record.departed.len().saturating_sub(added)) {
        end_hold(view, &copy, UploadEnd::Replaced);
    }
    replace(view, index, record);
}

/// Gives a public record the private copies of `new`, and ends its own.
fn make_private(view: &mut View, index: u64, new: &Reservation) {
    let Some(old) = record(view, new.id) else { return };
    for copy in old.copies.iter().chain(&old.departed).filter(|copy| new.copies.iter().all(|own| own.hold != copy.hold))
    {
        end_hold(view, copy, UploadEnd::Replaced);
    }
    replace(view, index, Reservation { copies: new.copies.clone(), departed: Vec::new(), private: true, ..old });
}

fn merge(view: &mut View, index: u64, new: &Reservation, max_copies: usize) {
    let mut merged = Reservation { revision: index, ..new.clone() };
    if let Some(old) = record(view, new.id) {
        merged.started_seconds = old.started_seconds;
        merged.size_bytes = new.size_bytes.max(old.size_bytes);
        merged.expire_at_seconds = later_expiry(new, &old);
        // A copy that returns is no later upload, so the pins that have followed it still replace it.
        let has_returned = new.copies.iter().all(|copy| old.departed.iter().any(|gone| gone.hold == copy.hold));
        if has_returned && merged.expire_at_seconds == old.expire_at_seconds {
            merged.revision = old.revision;
        }
        merged.departed = old.departed;
        merged.departed.retain(|gone| new.copies.iter().all(|copy| copy.hold != gone.hold));
        for mut copy in old.copies {
            let has_room = merged.copies.len() < max_copies;
            // The later hold of a peer stays, in whatever order the two are reported.
            match merged.copies.iter_mut().find(|other| other.peer_id == copy.peer_id) {
                Some(other) if other.hold == copy.hold => continue,
                Some(other) if other.hold < copy.hold => {
                    std::mem::swap(other, &mut copy);
                    merged.private = old.private && (new.private || new.copies.len() == 1);
                }
                Some(_) => {}
                None if has_room => {
                    merged.private &= old.private;
                    merged.copies.push(copy);
                    continue;
                }
                None => {}
            }
            end_hold(view, &copy, UploadEnd::Replaced);
        }
    }
    replace(view, index, merged);
}

pub fn later_expiry(one: &Reservation, other: &Reservation) -> i64 {
    if is_kept(one) || is_kept(other) { 0 } else { one.expire_at_seconds.max(other.expire_at_seconds) }
}

fn end(view: &mut View, index: u64, order: &EndUpload) {
    if let Some(copy) = order.copy.as_ref().filter(|_| order.reason() == UploadEnd::Reported) {
        end_hold(view, copy, UploadEnd::Reported);
    }
    let is_unchanged = |record: &Reservation| order.up_to_index == 0 || record.revision <= order.up_to_index;
    let Some(mut record) = record(view, order.id).filter(is_unchanged) else { return };
    let is_meant = |copy: &mut UploadCopy| {
        order.copy.as_ref().is_none_or(|meant| meant.peer_id == copy.peer_id && meant.hold == copy.hold)
    };
    let is_member = |copy: &UploadCopy| view.peers.member(copy.peer_id()).is_some();
    let is_departure =
        order.reason() == UploadEnd::Reported && order.copy.as_ref().is_some_and(|copy| !is_member(copy));
    let ended: Vec<UploadCopy> = record.copies.extract_if(.., is_meant).collect();
    let forgotten: Vec<UploadCopy> = record.departed.extract_if(.., |copy| !is_departure && is_meant(copy)).collect();
    if ended.is_empty() && forgotten.is_empty() {
        return;
    }
    // A departed copy knows its own expiry, which may be later than that of a restored record.
    for copy in ended.iter().chain(forgotten.iter().filter(|_| order.reason() != UploadEnd::Expired)) {
        end_hold(view, copy, order.reason());
    }
    // Such a copy has not ended on its disk, which must learn it if the whole upload ends before that disk returns.
    if is_departure {
        let is_taken_over = |gone: &UploadCopy| record.copies.iter().any(|copy| copy.hold == gone.hold);
        let departed: Vec<UploadCopy> = ended.into_iter().filter(|gone| !is_taken_over(gone)).collect();
        record.departed.splice(..0, departed);
        record.departed.truncate(MAX_DEPARTED);
    }
    replace(view, index, record);
    if order.reason() != UploadEnd::Replaced {
        Arc::make_mut(&mut view.unpinned_sums).withdrawn_at = index;
    }
}

fn record(view: &View, id: u64) -> Option<Reservation> {
    view.unpinned.get(&id).cloned().flatten()
}

fn end_hold(view: &mut View, copy: &UploadCopy, reason: UploadEnd) {
    view.dirty.unpinned.ended_holds.insert((copy.peer_id().clone(), copy.hold), reason);
}

/// Deletes the record if it has no copies, not even departed ones.
fn replace(view: &mut View, index: u64, mut record: Reservation) {
    record.kept_bytes = record.size_bytes.saturating_mul(record.copies.len() as u64);
    let Reservation { id, account, .. } = record;
    let sums = Arc::make_mut(&mut view.unpinned_sums);
    let record = Some(record).filter(|record| !record.copies.is_empty() || !record.departed.is_empty());
    if let Some(record) = &record {
        sums.add(record, index);
    }
    if let Some(old) = view.unpinned.insert(id, record).flatten() {
        sums.subtract(&old, index);
    }
    view.dirty.unpinned.records.insert(id);

    let mark = removal_mark(account);
    if !sums.has_records(Some(account)) && view.settings.remove(&mark).is_some() {
        view.dirty.settings.insert(mark);
    }
}

/// Call this before the user leaves the accounts. The leader then ends the records in steps.
pub(super) fn remove_user(view: &mut View, user: &str) {
    set_removed(view, account_of(&view.accounts, user));
}

fn set_removed(view: &mut View, account: u64) {
    if view.unpinned_sums.has_records(Some(account)) {
        view.settings.insert(removal_mark(account), "true".to_owned());
        view.dirty.settings.insert(removal_mark(account));
    }
}

fn removal_mark(account: u64) -> String {
    format!("{REMOVED_ACCOUNT}{}", id_text(account))
}

/// Awaits a pin for the users who have records, and whose requests did not cover this much of it before.
pub(super) fn await_new_requests(view: &mut View, index: u64, before: Option<&Pin>, pin: &Pin) {
    if !view.unpinned_sums.has_records(None) {
        return;
    }
    let earlier = before.map(Requests::without_labels).unwrap_or_default();
    for request in &Requests::without_labels(pin).0 {
        let user = request.owner.payer();
        if earlier.of_user(user).any(|before| request.is_direct() || !before.is_direct()) {
            continue;
        }
        let account = account_of(&view.accounts, user);
        if view.unpinned_sums.has_records(Some(account)) {
            let pin = UploaderPin { account, user: user.to_owned(), cid: pin.cid.clone(), index, only_root: false };
            view.dirty.unpinned.pins.push(PinChange::Await(pin));
        }
    }
}

#[cfg(test)]
mod tests;
