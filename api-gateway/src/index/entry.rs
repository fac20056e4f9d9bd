//! Computes how an entry of the search index changes when the pinset or a status changes. Pure functions.
//!
//! Each part of an entry has the number of its last change. A part that has just changed gets the placeholder
//! [`CHANGED`], which the writer replaces with the number of the change. If an entry is equal to its predecessor,
//! nothing has changed.

use std::hash::{DefaultHasher, Hasher as _};

use pinfold_common::model::pin::known_size;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::{Viewer, parts_by_user};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::storage::{IndexedPin, IndexedReplica, IndexedUser};
use pinfold_proto::types::{self, PinInfo};
use prost::Message as _;

const CHANGED: u64 = 0;

/// Returns the entry of a pin that was added to the pinset or replaced. Peers that now need a copy count as queued
/// until they report a status.
pub fn put(before: Option<&IndexedPin>, pin: types::Pin, members: &[PeerBytes]) -> IndexedPin {
    let mut entry = before.cloned().unwrap_or_default();
    if entry.membership() == Membership::Pinned && entry.pin.as_ref() == Some(&pin) {
        return entry;
    }
    entry.replicas.retain(|replica| !replica.assumed || is_allocated(&pin, peer_of(replica)));
    for peer in members.iter().filter(|peer| is_allocated(&pin, peer)) {
        if let Err(at) = find(&entry, peer) {
            entry.replicas.insert(at, assumed(&pin, peer));
        }
    }
    let users = users(&pin, &entry);
    IndexedPin { pin: Some(pin), membership: Membership::Pinned.into(), pin_change: CHANGED, users, ..entry }
}

/// Describes what each user sees of a pin. Only users for whom that differs from `before` get a new change.
fn users(pin: &types::Pin, before: &IndexedPin) -> Vec<IndexedUser> {
    if pin.owners.is_empty() && pin.objects == 0 {
        return Vec::new();
    }
    let describe = |(user, part): (String, types::Pin)| {
        let mut hasher = DefaultHasher::new();
        hasher.write(&part.encode_to_vec());
        let digest = hasher.finish();
        let unchanged = user_of(before, &user).filter(|known| known.digest == digest);
        let change = unchanged.map_or(CHANGED, |known| known.change);
        let changed_seconds = part.timestamp.map_or(0, |time| time.seconds);
        IndexedUser { user, change, digest, changed_seconds, size_bytes: known_size(&part) }
    };
    parts_by_user(pin).into_iter().filter(|(user, _)| !user.is_empty()).map(describe).collect()
}

pub fn user_of<'a>(entry: &'a IndexedPin, user: &str) -> Option<&'a IndexedUser> {
    let at = entry.users.binary_search_by(|known| known.user.as_str().cmp(user)).ok()?;
    Some(&entry.users[at])
}

/// Returns the entry that tells a user of `before` that the user no longer has a request.
pub fn gone_for(before: &IndexedPin, user: &str) -> IndexedPin {
    let tenant = Viewer::Tenant(user.to_owned());
    let pin = before.pin.as_ref().and_then(|pin| Some(tenant.sees(pin)?.into_owned()));
    IndexedPin { pin, membership: Membership::Unpinned.into(), only_for: user.to_owned(), ..IndexedPin::default() }
}

/// Whether the entry's pin is newer than the log entry with this index.
pub fn is_newer(entry: &IndexedPin, index: u64) -> bool {
    entry.membership() == Membership::Pinned && entry.pin.as_ref().is_some_and(|pin| pin.revision > index)
}

/// Returns the entry of a pin that was removed from the pinset. The entry is kept until all peers have removed their
/// copies.
pub fn remove(before: &IndexedPin) -> Option<IndexedPin> {
    let mut entry = before.clone();
    if entry.membership() != Membership::Unpinned {
        entry.replicas.retain(|replica| !replica.assumed);
        entry.users.clear();
        entry.membership = Membership::Unpinned.into();
        entry.pin_change = CHANGED;
    }
    (!entry.replicas.is_empty()).then_some(entry)
}

/// Records the status that a peer has reported for a CID. `None` means that the peer does not know the CID.
pub fn report(
    before: Option<&IndexedPin>,
    cid: &CidBytes,
    peer: &PeerBytes,
    info: Option<PinInfo>,
) -> Option<IndexedPin> {
    let mut entry = before.cloned().unwrap_or_else(|| IndexedPin {
        pin: Some(types::Pin { cid: cid.to_vec(), ..types::Pin::default() }),
        ..IndexedPin::default()
    });
    let info = info.filter(|info| !is_absent(TrackerStatus::from_proto(info.status)));
    let is_unpin = info.as_ref().is_some_and(|info| is_unpin(TrackerStatus::from_proto(info.status)));
    if entry.membership() == Membership::Unconfirmed && is_unpin {
        entry.membership = Membership::Unpinned.into();
        entry.pin_change = CHANGED;
    }
    let pin = entry.pin.as_ref().filter(|_| entry.membership() == Membership::Pinned);
    let replica = match info {
        Some(info) => {
            let info = PinInfo { peer: peer.to_vec(), ..without_pin(info) };
            Some(IndexedReplica { info: Some(info), change: CHANGED, assumed: false })
        }
        // The peer has not seen the latest change of the pinset yet.
        None => pin.filter(|pin| is_allocated(pin, peer)).map(|pin| assumed(pin, peer)),
    };
    match (find(&entry, peer), replica) {
        (Ok(at), Some(replica)) if is_same(&entry.replicas[at], &replica) => {}
        (Ok(at), Some(replica)) => entry.replicas[at] = replica,
        (Err(at), Some(replica)) => entry.replicas.insert(at, replica),
        (Ok(at), None) => drop(entry.replicas.remove(at)),
        (Err(_), None) => {}
    }
    is_needed(&entry).then_some(entry)
}

/// Removes the status of a peer that has left the cluster.
pub fn forget_peer(before: &IndexedPin, peer: &PeerBytes) -> Option<IndexedPin> {
    let mut entry = before.clone();
    entry.replicas.retain(|replica| peer_of(replica) != peer);
    is_needed(&entry).then_some(entry)
}

/// Replaces [`CHANGED`] with the number of the change.
pub fn numbered(mut entry: IndexedPin, change: u64) -> IndexedPin {
    let of_replicas = entry.replicas.iter_mut().map(|replica| &mut replica.change);
    let of_users = entry.users.iter_mut().map(|user| &mut user.change);
    let numbers = of_replicas.chain(of_users).chain([&mut entry.pin_change]);
    numbers.filter(|number| **number == CHANGED).for_each(|number| *number = change);
    entry
}

/// Returns the last version of an entry that is being deleted.
pub fn gone(before: &IndexedPin, change: u64) -> IndexedPin {
    let membership = Membership::Unpinned.into();
    IndexedPin { pin: before.pin.clone(), membership, pin_change: change, ..IndexedPin::default() }
}

/// Returns the entry to which a late status is added if the same transaction has deleted `before`. A new entry would be
/// unconfirmed, and clients would then never learn that the pin was removed.
pub fn deleted(before: &IndexedPin) -> Option<IndexedPin> {
    (before.membership() != Membership::Unconfirmed).then(|| gone(before, CHANGED))
}

/// Returns when a user last changed the pin, in Unix seconds.
pub fn changed_at(entry: &IndexedPin) -> i64 {
    entry.pin.as_ref().and_then(|pin| pin.timestamp).map_or(0, |time| time.seconds)
}

pub fn peer_of(replica: &IndexedReplica) -> &PeerBytes {
    replica.info.as_ref().map_or(PeerBytes::EMPTY, |info| PeerBytes::of(&info.peer))
}

pub fn status_of(replica: &IndexedReplica) -> TrackerStatus {
    replica.info.as_ref().map_or(TrackerStatus::Undefined, |info| TrackerStatus::from_proto(info.status))
}

fn find(entry: &IndexedPin, peer: &PeerBytes) -> Result<usize, usize> {
    entry.replicas.binary_search_by(|replica| peer_of(replica).cmp(peer))
}

/// Whether a member of the cluster must have a copy. Without allocations, all members must.
fn is_allocated(pin: &types::Pin, peer: &PeerBytes) -> bool {
    pin.allocations.is_empty() || pin.allocations().iter().any(|holder| holder == peer)
}

fn assumed(pin: &types::Pin, peer: &PeerBytes) -> IndexedReplica {
    let status = TrackerStatus::PinQueued.to_proto().into();
    let info = PinInfo { peer: peer.to_vec(), status, timestamp: pin.timestamp, ..PinInfo::default() };
    IndexedReplica { info: Some(info), change: CHANGED, assumed: true }
}

/// The entry has these fields already, and they change with the request of each user.
fn without_pin(info: PinInfo) -> PinInfo {
    PinInfo {
        cid: Vec::new(),
        name: String::new(),
        allocations: Vec::new(),
        origins: Vec::new(),
        created: None,
        metadata: Vec::new(),
        owner_options: Vec::new(),
        ..info
    }
}

/// A copy that was complete and still is has no news.
fn is_same(one: &IndexedReplica, other: &IndexedReplica) -> bool {
    let is_complete = |replica: &IndexedReplica| {
        replica.info.as_ref().is_some_and(|info| TrackerStatus::from_proto(info.status) == TrackerStatus::Pinned)
    };
    (one.info == other.info || (is_complete(one) && is_complete(other))) && one.assumed == other.assumed
}

fn is_needed(entry: &IndexedPin) -> bool {
    entry.membership() == Membership::Pinned || !entry.replicas.is_empty()
}

/// Whether a peer with this status has no copy and needs none.
fn is_absent(status: TrackerStatus) -> bool {
    match status {
        TrackerStatus::Undefined | TrackerStatus::Unpinned | TrackerStatus::Remote => true,
        TrackerStatus::ClusterError
        | TrackerStatus::PinError
        | TrackerStatus::UnpinError
        | TrackerStatus::Pinned
        | TrackerStatus::Pinning
        | TrackerStatus::Unpinning
        | TrackerStatus::PinQueued
        | TrackerStatus::UnpinQueued
        | TrackerStatus::Sharded
        | TrackerStatus::UnexpectedlyUnpinned => false,
    }
}

/// Whether only CIDs that have been removed from the pinset can have this status.
fn is_unpin(status: TrackerStatus) -> bool {
    match status {
        TrackerStatus::UnpinError | TrackerStatus::Unpinning | TrackerStatus::UnpinQueued => true,
        TrackerStatus::Undefined
        | TrackerStatus::ClusterError
        | TrackerStatus::PinError
        | TrackerStatus::Pinned
        | TrackerStatus::Pinning
        | TrackerStatus::Unpinned
        | TrackerStatus::Remote
        | TrackerStatus::PinQueued
        | TrackerStatus::Sharded
        | TrackerStatus::UnexpectedlyUnpinned => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &[u8] = b"cid";
    const A: &[u8] = b"a";
    const B: &[u8] = b"b";

    fn pin(peers: &[&[u8]], revision: u64) -> types::Pin {
        let allocations = peers.iter().map(|peer| peer.to_vec()).collect();
        types::Pin { cid: CID.to_vec(), allocations, revision, ..types::Pin::default() }
    }

    fn members() -> Vec<PeerBytes> {
        vec![A.into(), B.into()]
    }

    fn info(status: TrackerStatus) -> Option<PinInfo> {
        Some(PinInfo { cid: CID.to_vec(), status: status.to_proto().into(), ..PinInfo::default() })
    }

    fn statuses(entry: &IndexedPin) -> Vec<(&[u8], TrackerStatus)> {
        entry.replicas.iter().map(|replica| (peer_of(replica).as_slice(), status_of(replica))).collect()
    }

    #[test]
    fn an_entry_follows_its_pin_from_the_queue_to_the_last_copy() {
        use TrackerStatus::{PinQueued, Pinned, Remote, UnpinQueued, Unpinned};
        let queued = numbered(put(None, pin(&[A], 1), &members()), 7);
        assert_eq!(statuses(&queued), [(A, PinQueued)]);
        assert_eq!(put(Some(&queued), pin(&[A], 1), &members()), queued, "nothing has changed");
        let pinned = numbered(report(Some(&queued), &CID.into(), &A.into(), info(Pinned)).unwrap(), 8);
        assert_eq!((pinned.pin_change, pinned.replicas[0].change), (7, 8));
        assert_eq!(report(Some(&pinned), &CID.into(), &A.into(), info(Pinned)).unwrap(), pinned);

        // The pin moves to another peer. The entry keeps the old peer until that peer reports that it has no copy.
        let moved = numbered(put(Some(&pinned), pin(&[B], 2), &members()), 9);
        assert_eq!(statuses(&moved), [(A, Pinned), (B, PinQueued)]);
        let left = report(Some(&moved), &CID.into(), &A.into(), info(Remote)).unwrap();
        assert_eq!(statuses(&left), [(B, PinQueued)]);
        let pinned = report(Some(&left), &CID.into(), &B.into(), info(Pinned)).unwrap();

        let removed = remove(&pinned).unwrap();
        assert_eq!((removed.membership(), statuses(&removed)), (Membership::Unpinned, vec![(B, Pinned)]));
        let waiting = report(Some(&removed), &CID.into(), &B.into(), info(UnpinQueued)).unwrap();
        assert_eq!(report(Some(&waiting), &CID.into(), &B.into(), info(Unpinned)), None);
        assert_eq!(forget_peer(&waiting, &B.into()), None);
    }

    /// A tracker that has never seen a pin does not report its removal.
    #[test]
    fn a_pin_that_is_removed_before_any_report_leaves_nothing() {
        assert_eq!(remove(&put(None, pin(&[], 1), &members())), None);
    }

    #[test]
    fn reports_may_arrive_before_the_pin_or_after_its_removal() {
        use TrackerStatus::{PinQueued, Pinning, UnpinError};
        let early = report(None, &CID.into(), &A.into(), info(Pinning)).unwrap();
        assert_eq!(early.membership(), Membership::Unconfirmed);
        assert_eq!(statuses(&put(Some(&early), pin(&[], 1), &members())), [(A, Pinning), (B, PinQueued)]);
        let late = report(None, &CID.into(), &A.into(), info(UnpinError)).unwrap();
        assert_eq!(late.membership(), Membership::Unpinned);
        assert_eq!(report(None, &CID.into(), &A.into(), None), None);
        // A peer that lags behind still needs the pin.
        let pinned = put(None, pin(&[A], 1), &members());
        assert_eq!(report(Some(&pinned), &CID.into(), &A.into(), None).unwrap(), pinned);
    }
}
