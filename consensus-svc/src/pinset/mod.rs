//! Applies committed commands to the pinset and the peerset.
//!
//! [`apply`] is a pure function, so the same log leads to the same state on every peer. Nothing here may depend on a
//! clock, a random number, the iteration order of a map, or a disk.
//!
//! The state machine loads the rows that a command needs ([`cids_of`], [`keys_of`]) into a [`View`], applies the log
//! entries, and writes all changes ([`Dirty`]) in one transaction. The leader has made all decisions before it proposes
//! a command. `apply` only checks that the pins and peers have not changed since then.

pub mod census;
mod keys;
pub mod names;
mod objects;
mod outcome;
pub mod owners;
mod peers;
pub mod privacy;
pub mod removals;
pub mod reservations;
pub mod share;
pub mod tally;
#[cfg(test)]
mod tests;
pub mod unpinned;
pub mod versions;
pub mod votes;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

pub use keys::{KEY_LIFE_SECONDS, KeyRange};
pub use outcome::{ItemOutcome, Outcome, Refusal, Stale};
pub use peers::{JOINER_BIT, PeerTable, machine_of};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

/// The setting that says that the pinset was imported, restored or recovered, and may have lost requests.
pub const RESTORED: &str = "restored";

/// An error that stops the process. The command must not be skipped, because the state of this peer would then differ
/// from that of the other peers forever.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Halt {
    #[error("cannot apply log entry {index}, which a later version of Pinfold has written: upgrade this peer")]
    UnknownCommand { index: u64 },
    #[error("apply entry {index}: malformed command: {what}")]
    Malformed { index: u64, what: &'static str },
    /// The state machine did not load a row that `cids_of` or `keys_of` lists. This is a bug.
    #[error("apply entry {index}: a row that the command needs was not loaded")]
    NotLoaded { index: u64 },
}

/// The `cause` of changes without a known request, such as those by re-pinning.
const NO_CAUSE: &[u8] = &[];

/// A committed change of the pinset, for clients that follow the pinset.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// `cause` identifies the trace of the request that caused the change (see `storage.Put`).
    Put {
        index: u64,
        pin: Arc<types::Pin>,
        cause: Vec<u8>,
    },
    Removed {
        index: u64,
        cid: CidBytes,
    },
}

impl Change {
    pub fn index(&self) -> u64 {
        match self {
            Change::Put { index, .. } | Change::Removed { index, .. } => *index,
        }
    }
}

/// What [`apply`] has changed since the last call of [`View::take_dirty`]. Sorted, so that rows are always written in
/// the same order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Dirty {
    /// CIDs of changed pins. If `View::pins` has `None` for a CID, its stored row must be deleted.
    pub pins: BTreeSet<CidBytes>,
    /// Node IDs of changed rows in `View::peers`. Rows are never deleted, not even those of removed peers.
    pub peers: BTreeSet<u64>,
    /// Names of changed settings. If `View::settings` does not contain a name, its stored row must be deleted.
    pub settings: BTreeSet<String>,
    /// Whether `View::accounts` changed.
    pub accounts: bool,
    /// Changed names. If `View::names` does not contain one, its stored row must be deleted.
    pub names: BTreeSet<String>,
    /// IDs of changed reservations. If `View::reservations` does not contain one, its stored row must be deleted.
    pub reservations: BTreeSet<u64>,
    pub unpinned: unpinned::Changes,
    /// In log order.
    pub links: Vec<LinkChange>,
    /// Ranges of timestamps. For each range, all stored request keys outside of it must be deleted before `keys` is
    /// written.
    pub prune_keys: Vec<KeyRange>,
    /// Changed pin objects by ID. `None`: the object was removed.
    pub objects: BTreeMap<i64, Option<types::PinObject>>,
    /// Changed request keys. If `View::keys` has `None` for a key, its stored row must be deleted.
    pub keys: BTreeSet<Vec<u8>>,
    /// The requests that have ended, in log order.
    pub removals: Vec<types::Removal>,
    /// The changes for clients that follow the pinset, in log order.
    pub changes: Vec<Change>,
}

/// A change of the used upload links, which are never loaded.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkChange {
    Use(storage::UseLink),
    /// Deletes the links that have expired before this Unix time.
    ForgetBefore(i64),
}

/// The part of the state that is needed to apply the current log entries.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Loaded pins by CID. `None`: there is no such pin.
    pub pins: HashMap<CidBytes, Option<Arc<types::Pin>>>,
    /// All peers, including removed ones. Always loaded.
    pub peers: PeerTable,
    /// All settings. Always loaded.
    pub settings: BTreeMap<String, String>,
    /// The users and tokens of the APIs. Always loaded.
    pub accounts: Arc<types::Accounts>,
    /// All names. Always loaded.
    pub names: Arc<names::Names>,
    /// All reservations. Always loaded.
    pub reservations: Arc<reservations::Reservations>,
    /// Loaded records of uploads without a pin, by ID. `None`: there is no such record.
    pub unpinned: HashMap<u64, Option<types::Reservation>>,
    /// The sums of all these records. Always loaded.
    pub unpinned_sums: Arc<unpinned::Sums>,
    /// Loaded outcomes by request key. `None`: the key is unknown.
    pub keys: HashMap<Vec<u8>, Option<storage::StoredOutcome>>,
    /// The ID of the cluster. Empty until the command `Found` is applied.
    pub cluster_id: Vec<u8>,
    /// 0 until `Found` is applied.
    pub lineage: u64,
    /// Number of pins in the pinset.
    pub pin_count: u64,
    /// The minute in which expired request keys were last deleted, by the timestamps of commands.
    pub pruned_minute: i64,
    /// ID of the newest pin object that ever existed.
    pub last_object: i64,
    pub dirty: Dirty,
}

impl View {
    /// Returns the changes that must be written, and clears them.
    pub fn take_dirty(&mut self) -> Dirty {
        std::mem::take(&mut self.dirty)
    }

    /// Drops the loaded pins and keys to free memory. Changes to them must have been written before.
    pub fn forget_rows(&mut self) {
        debug_assert!(self.dirty.pins.is_empty() && self.dirty.keys.is_empty());
        self.pins.clear();
        self.keys.clear();
        self.unpinned.clear();
    }

    fn put(&mut self, index: u64, mut pin: types::Pin, cause: &[u8]) {
        normalise(&mut pin, index);
        let pin = Arc::new(pin);
        let before = self.pins.insert(pin.cid().clone(), Some(pin.clone()));
        if !matches!(before, Some(Some(_))) {
            self.pin_count += 1;
        }
        self.dirty.pins.insert(pin.cid().clone());
        self.dirty.changes.push(Change::Put { index, pin, cause: cause.to_vec() });
    }

    fn remove(&mut self, entry: &Entry, unpin: &storage::Unpin) -> Option<Arc<types::Pin>> {
        let index = entry.index;
        let cid = unpin.cid();
        let before = self.pins.insert(cid.clone(), None).flatten()?;
        self.dirty.removals.extend(removals::between(&before, None, unpin, entry.moment()));
        self.pin_count = self.pin_count.saturating_sub(1);
        self.dirty.pins.insert(cid.clone());
        self.dirty.changes.push(Change::Removed { index, cid: cid.clone() });
        Some(before)
    }
}

/// CIDs whose pins must be loaded before `command` is applied. May contain duplicates.
pub fn cids_of(command: &storage::Command) -> Vec<&CidBytes> {
    match &command.command {
        Some(Kind::PutMany(many) | Kind::PutObjects(many)) => many.puts.iter().flat_map(put_cids).collect(),
        Some(Kind::UnpinMany(many) | Kind::RemoveObjects(many)) => {
            many.unpins.iter().map(|unpin| unpin.cid()).collect()
        }
        Some(Kind::Reallocate(many)) => many.moves.iter().map(|change| change.cid()).collect(),
        Some(Kind::SettleMany(many)) => many.settles.iter().map(|settle| settle.cid()).collect(),
        Some(Kind::MarkStored(many)) => many.pins.iter().map(|pin| pin.cid()).collect(),
        Some(
            Kind::PeerJoin(_)
            | Kind::PeerAway(_)
            | Kind::PeerBack(_)
            | Kind::Drain(_)
            | Kind::Remove(_)
            | Kind::Setting(_)
            | Kind::SetAccounts(_)
            | Kind::SetName(_)
            | Kind::SetReservations(_)
            | Kind::ChangeUploads(_)
            | Kind::UseLink(_)
            | Kind::ForgetLinks(_)
            | Kind::Found(_)
            | Kind::RequireVersion(_),
        )
        | None => Vec::new(),
    }
}

fn put_cid(put: &storage::Put) -> Option<&CidBytes> {
    put.pin.as_ref().map(|pin| pin.cid())
}

/// The CIDs that a put changes.
fn put_cids(put: &storage::Put) -> impl Iterator<Item = &CidBytes> {
    put_cid(put).into_iter().chain(put.replaced.iter().map(|replaced| replaced.cid()))
}

/// Request keys that must be loaded before `command` is applied.
pub fn keys_of(command: &storage::Command) -> BTreeSet<&[u8]> {
    match &command.command {
        Some(Kind::PutMany(many) | Kind::PutObjects(many)) => {
            many.puts.iter().filter_map(|put| non_empty(&put.request_key)).collect()
        }
        Some(Kind::UnpinMany(many) | Kind::RemoveObjects(many)) => {
            many.unpins.iter().filter_map(|unpin| non_empty(&unpin.request_key)).collect()
        }
        Some(
            Kind::Reallocate(_)
            | Kind::SettleMany(_)
            | Kind::MarkStored(_)
            | Kind::PeerJoin(_)
            | Kind::PeerAway(_)
            | Kind::PeerBack(_)
            | Kind::Drain(_)
            | Kind::Remove(_)
            | Kind::Setting(_)
            | Kind::SetAccounts(_)
            | Kind::SetName(_)
            | Kind::SetReservations(_)
            | Kind::ChangeUploads(_)
            | Kind::UseLink(_)
            | Kind::ForgetLinks(_)
            | Kind::Found(_)
            | Kind::RequireVersion(_),
        )
        | None => BTreeSet::new(),
    }
}

fn non_empty(key: &[u8]) -> Option<&[u8]> {
    Some(key).filter(|key| !key.is_empty())
}

/// Applies one committed command. The rows that it needs must be loaded.
pub fn apply(view: &mut View, index: u64, command: &storage::Command) -> Result<Outcome, Halt> {
    let kind = command.command.as_ref().ok_or(Halt::UnknownCommand { index })?;
    if cids_of(command).into_iter().any(|cid| !view.pins.contains_key(cid))
        || keys_of(command).into_iter().any(|key| !view.keys.contains_key(key))
        || unpinned::ids_of(command).any(|id| !view.unpinned.contains_key(&id))
    {
        return Err(Halt::NotLoaded { index });
    }
    let at = command.at.unwrap_or_default();
    keys::prune(view, at.seconds);
    let entry = Entry { index, at_seconds: at.seconds, at_nanos: at.nanos };
    match kind {
        Kind::PutMany(many) | Kind::PutObjects(many) => apply_keyed_items(view, &entry, &many.puts, name_of_put, put),
        Kind::UnpinMany(many) | Kind::RemoveObjects(many) => {
            apply_keyed_items(view, &entry, &many.unpins, name_of_unpin, remove)
        }
        Kind::Reallocate(many) => apply_items(view, &entry, &many.moves, reallocate),
        Kind::SettleMany(many) => apply_items(view, &entry, &many.settles, settle),
        Kind::MarkStored(many) => apply_items(view, &entry, &many.pins, mark_stored),
        Kind::PeerJoin(join) if versions::is_too_old(view, join) => Ok(Outcome::Refused(Refusal::TooOld)),
        Kind::PeerJoin(join) => peers::join(view, index, join),
        Kind::PeerAway(away) => Ok(peers::away(view, index, away)),
        Kind::PeerBack(back) => Ok(peers::back(view, index, back)),
        Kind::Drain(drain) => Ok(peers::drain(view, index, drain)),
        Kind::Remove(remove) => Ok(peers::remove(view, index, remove)),
        Kind::Found(found) => Ok(peers::found(view, index, found)),
        Kind::Setting(setting) => Ok(change_setting(view, setting)),
        Kind::SetAccounts(change) => Ok(set_accounts(view, &entry, change)),
        Kind::SetName(change) => Ok(set_name(view, &entry, change)),
        Kind::SetReservations(changes) => Ok(reservations::set(view, index, changes)),
        Kind::ChangeUploads(changes) => Ok(unpinned::change(view, index, changes)),
        Kind::UseLink(used) => Ok(change_links(view, LinkChange::Use(used.clone()))),
        Kind::ForgetLinks(old) => Ok(change_links(view, LinkChange::ForgetBefore(old.expired_before_seconds))),
        Kind::RequireVersion(require) => versions::require(view, index, require),
    }
}

/// Records in the peerset which nodes are voters, after a change of Raft's configuration at `index`.
pub fn apply_membership(view: &mut View, index: u64, voters: &BTreeSet<u64>) {
    peers::set_voters(view, index, voters);
}

/// The log entry of the command that is being applied.
struct Entry {
    index: u64,
    at_seconds: i64,
    at_nanos: u32,
}

impl Entry {
    fn moment(&self) -> removals::Moment {
        removals::Moment { index: self.index, seconds: self.at_seconds }
    }
}

/// Applies the changes of a command in order. Each change concerns one pin.
fn apply_items<T>(
    view: &mut View,
    entry: &Entry,
    items: &[T],
    apply_item: impl Fn(&mut View, &Entry, &T) -> Result<ItemOutcome, Halt>,
) -> Result<Outcome, Halt> {
    items.iter().map(|item| apply_item(view, entry, item)).collect::<Result<_, _>>().map(Outcome::Items)
}

/// Like [`apply_items`], but a change whose request key was used before is not applied. Its result is the stored
/// outcome. `name` returns the CID and the request key of a change.
fn apply_keyed_items<T>(
    view: &mut View,
    entry: &Entry,
    items: &[T],
    name: impl Fn(&T) -> (&CidBytes, &[u8]),
    apply_item: impl Fn(&mut View, &Entry, &T) -> Result<ItemOutcome, Halt>,
) -> Result<Outcome, Halt> {
    let mut outcomes = Vec::with_capacity(items.len());
    // Keys that were new when this command began. They have no earlier outcomes to look up.
    let mut first_used: HashSet<&[u8]> = HashSet::new();
    for item in items {
        let (cid, key) = name(item);
        if !key.is_empty() && !first_used.contains(key) {
            if !keys::is_known(view, key, entry.at_seconds) {
                first_used.insert(key);
            } else if let Some(first) = keys::item(view, key, cid, entry.at_seconds) {
                outcomes.push(first);
                continue;
            }
        }
        let outcome = apply_item(view, entry, item)?;
        keys::keep_item(view, key, cid, entry.at_seconds, &outcome);
        outcomes.push(outcome);
    }
    Ok(Outcome::Items(outcomes))
}

fn name_of_put(put: &storage::Put) -> (&CidBytes, &[u8]) {
    (put_cid(put).unwrap_or(CidBytes::EMPTY), &put.request_key)
}

fn name_of_unpin(unpin: &storage::Unpin) -> (&CidBytes, &[u8]) {
    (unpin.cid(), &unpin.request_key)
}

/// Returns the pin with this CID, which must be loaded.
fn row(view: &View, cid: &CidBytes) -> Option<Arc<types::Pin>> {
    view.pins.get(cid).cloned().flatten()
}

fn put(view: &mut View, entry: &Entry, put: &storage::Put) -> Result<ItemOutcome, Halt> {
    let pin = checked_pin(put, entry.index)?;
    let existing = row(view, pin.cid());
    if existing.as_ref().map_or(0, |pin| pin.revision) != put.expected_revision {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    }
    let are_holders_allowed = if put.keeps_absent_holders {
        // The removal of a peer may have passed its last check.
        !pin.allocations().iter().any(|peer| view.peers.member(peer).is_some_and(|row| row.removing))
    } else {
        new_holders_can_take(view, existing.as_deref(), pin.allocations())
    };
    if !are_holders_allowed {
        return Ok(ItemOutcome::Stale(Stale::Peer));
    }
    if put.replaced.as_ref().is_some_and(|replaced| has_moved(view, replaced)) {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    }
    view.put(entry.index, pin.clone(), &put.cause);
    reservations::delete(view, put.ends_reservation);
    unpinned::await_new_requests(view, entry.index, existing.as_deref(), pin);
    if let Some((ending, before)) = put.ending.as_deref().zip(existing) {
        view.dirty.removals.extend(removals::between(&before, Some(pin), ending, entry.moment()));
        if ending.object != 0 {
            objects::delete(view, ending.object);
        }
    }
    if let Some(used) = &put.uses_link {
        change_links(view, LinkChange::Use(used.as_ref().clone()));
    }
    if let Some(object) = &put.object {
        objects::add(view, entry, object.as_ref().clone());
    }
    if let Some(replaced) = &put.replaced {
        if let Some(predecessor) = put.predecessor.as_deref().filter(|pin| pin.cid == replaced.cid) {
            view.put(entry.index, predecessor.clone(), NO_CAUSE);
        }
        objects::remove(view, entry, replaced);
    }
    Ok(ItemOutcome::Written(entry.index))
}

/// Whether the pin has changed since the leader decided to remove the pin or one of its objects.
fn has_moved(view: &View, unpin: &storage::Unpin) -> bool {
    let revision = row(view, unpin.cid()).map_or(0, |pin| pin.revision);
    unpin.expected_revision != 0 && revision != unpin.expected_revision
}

fn checked_pin(put: &storage::Put, index: u64) -> Result<&types::Pin, Halt> {
    let pin = put.pin.as_ref().ok_or(Halt::Malformed { index, what: "a put without a pin" })?;
    if pin.cid.is_empty() {
        return Err(Halt::Malformed { index, what: "a put without a CID" });
    }
    Ok(pin)
}

/// Whether all newly allocated peers can take pins. Existing holders are not checked, because a pin can be changed even
/// while one of them is away. Re-pinning later replaces that holder.
fn new_holders_can_take(view: &View, existing: Option<&types::Pin>, allocations: &[PeerBytes]) -> bool {
    allocations
        .iter()
        .filter(|peer| !existing.is_some_and(|pin| pin.allocations().contains(peer)))
        .all(|peer| view.peers.can_take(peer))
}

fn remove(view: &mut View, entry: &Entry, unpin: &storage::Unpin) -> Result<ItemOutcome, Halt> {
    if let Some(owner) = &unpin.removed_owner {
        return Ok(purge_removed(view, entry, unpin, owner));
    }
    let Some(existing) = row(view, unpin.cid()) else { return Ok(ItemOutcome::Absent) };
    if has_moved(view, unpin) {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    }
    if unpin.object != 0 {
        return Ok(objects::remove(view, entry, unpin));
    }
    if existing.objects > 0 {
        // Only a leader with an older release, which does not know pin objects, tries to remove a pin that has some.
        return Ok(ItemOutcome::Stale(Stale::Moved));
    }
    view.remove(entry, unpin);
    Ok(ItemOutcome::Removed(existing))
}

fn purge_removed(view: &mut View, entry: &Entry, unpin: &storage::Unpin, owner: &str) -> ItemOutcome {
    let former = types::Pin { cid: unpin.cid.clone(), owners: vec![owner.to_owned()], ..types::Pin::default() };
    view.dirty.removals.extend(removals::between(&former, None, unpin, entry.moment()));
    if row(view, unpin.cid()).is_none() {
        // Connectors look for purges after each change.
        view.dirty.changes.push(Change::Removed { index: entry.index, cid: unpin.cid().clone() });
    }
    let options = Some(types::PinOptions::default());
    ItemOutcome::Removed(Arc::new(types::Pin { r#type: types::PinType::Data.into(), max_depth: -1, options, ..former }))
}

fn reallocate(view: &mut View, entry: &Entry, change: &storage::Move) -> Result<ItemOutcome, Halt> {
    let Some(existing) = row(view, change.cid()).filter(|pin| pin.revision == change.expected_revision) else {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    };
    if !new_holders_can_take(view, Some(&existing), change.allocations()) {
        return Ok(ItemOutcome::Stale(Stale::Peer));
    }
    let mut pin = existing.as_ref().clone();
    pin.allocations = change.allocations.clone();
    pin.leaving = change.leaving.clone();
    view.put(entry.index, pin, NO_CAUSE);
    Ok(ItemOutcome::Written(entry.index))
}

fn settle(view: &mut View, entry: &Entry, change: &storage::Settle) -> Result<ItemOutcome, Halt> {
    let Some(existing) = row(view, change.cid()).filter(|pin| pin.revision == change.expected_revision) else {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    };
    let mut pin = existing.as_ref().clone();
    pin.leaving.retain(|peer| !change.drop.contains(peer));
    view.put(entry.index, pin, NO_CAUSE);
    Ok(ItemOutcome::Written(entry.index))
}

/// Unlike all other changes of a pin, this one keeps the revision. It does not concern any holder, and a decision that
/// overwrites it does no harm, because the leader sets it again.
fn mark_stored(view: &mut View, entry: &Entry, change: &storage::Stored) -> Result<ItemOutcome, Halt> {
    let Some(existing) = row(view, change.cid()).filter(|pin| pin.revision == change.expected_revision) else {
        return Ok(ItemOutcome::Stale(Stale::Moved));
    };
    let mut pin = existing.as_ref().clone();
    if change.root_bytes.is_some() {
        pin.root_bytes = change.root_bytes;
    } else {
        pin.stored |= !change.unfinished;
        if !pin.measured {
            pin.size_bytes = if change.measured { change.size_bytes } else { pin.size_bytes.max(change.size_bytes) };
            pin.measured = change.measured;
        }
    }
    let pin = Arc::new(pin);
    if pin.stored != existing.stored || pin.measured != existing.measured || pin.root_bytes != existing.root_bytes {
        view.dirty.changes.push(Change::Put { index: entry.index, pin: pin.clone(), cause: Vec::new() });
    }
    view.pins.insert(change.cid().clone(), Some(pin));
    view.dirty.pins.insert(change.cid().clone());
    Ok(ItemOutcome::Written(existing.revision))
}

fn change_links(view: &mut View, change: LinkChange) -> Outcome {
    view.dirty.links.push(change);
    Outcome::Done
}

fn change_setting(view: &mut View, setting: &storage::Setting) -> Outcome {
    let changed = if setting.value.is_empty() {
        view.settings.remove(&setting.key).is_some()
    } else {
        view.settings.insert(setting.key.clone(), setting.value.clone()).as_ref() != Some(&setting.value)
    };
    if changed {
        view.dirty.settings.insert(setting.key.clone());
    }
    Outcome::Done
}

fn set_name(view: &mut View, entry: &Entry, change: &storage::SetName) -> Outcome {
    let is_in_use = |view: &View| view.names.get(&change.name).is_some_and(|name| !name.removed);
    let was_in_use = is_in_use(view);
    let outcome = names::set(view, entry.index, change);
    if was_in_use && !is_in_use(view) {
        reservations::cancel(view, entry.index, entry.at_seconds, |upload| upload.name == change.name);
    }
    outcome
}

fn set_accounts(view: &mut View, entry: &Entry, change: &storage::SetAccounts) -> Outcome {
    let index = entry.index;
    if view.accounts.revision != change.expected_revision {
        return Outcome::Refused(Refusal::AccountsChanged);
    }
    if !change.orphaning.is_empty() {
        unpinned::remove_user(view, &change.orphaning);
    }
    let accounts = change.accounts.clone().unwrap_or_default();
    view.accounts = Arc::new(types::Accounts { revision: index, ..accounts });
    view.dirty.accounts = true;
    if !change.orphaning.is_empty() {
        names::orphan(view, index, &change.orphaning);
        reservations::cancel(view, index, entry.at_seconds, |reservation| reservation.owner == change.orphaning);
    }
    Outcome::Done
}

/// Brings a pin into its canonical form: timestamps in whole seconds, sorted metadata, and no peer listed twice.
fn normalise(pin: &mut types::Pin, index: u64) {
    pin.revision = index;
    pin.timestamp = Some(types::Time { seconds: pin.timestamp.map_or(0, |at| at.seconds), nanos: 0 });
    let options = pin.options.get_or_insert_default();
    options.metadata.sort_by(|left, right| left.key.cmp(&right.key));
    options.metadata.dedup_by(|later, kept| later.key == kept.key);
    let mut seen = BTreeSet::new();
    pin.allocations.retain(|peer| seen.insert(peer.clone()));
    pin.leaving.retain(|peer| seen.insert(peer.clone()));
}
