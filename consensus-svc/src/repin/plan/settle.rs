//! Decides when the former holders of a pin may delete their copies, and when a returned peer gets the pin back.
//! Contains only pure functions.
//!
//! A former holder is a peer from which the pin was moved away. It keeps its copy until enough holders have hashed
//! theirs. If its copy spreads the pin better than one of theirs, it gets the pin back instead, even after an outage.

use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{storage, types};

use super::sites::Sites;
use super::{HolderState, Holders, factors};

/// A change of a pin that has former holders.
#[derive(Clone, Debug, PartialEq)]
pub enum HolderChange {
    /// Allow the former holders to delete their copies, because enough new holders have the content.
    Release(storage::Settle),
    /// Allocate the pin to former holders again, because they have returned with their copies, or spread it better.
    TakeBack(storage::Move),
}

/// Whether the copy of a former holder would spread the pin better than that of a present one.
fn is_worth_keeping(pin: &types::Pin, former: &PeerBytes, holders: &Holders, sites: &Sites) -> bool {
    pin.stored
        && !holders.state_of(former).leaves_for_good()
        && sites.replaceable(pin, pin.allocations(), former).next().is_some()
}

/// Whether a former holder cannot be asked now, but may return with its copy.
pub fn is_absent(peer: &PeerBytes, holders: &Holders) -> bool {
    matches!(holders.state_of(peer), HolderState::Away | HolderState::IpfsDown)
}

/// Whether all former holders are absent, and keep their copies for their return. Nothing is released then, so no copy
/// needs to be hashed.
pub fn awaits_return(pin: &types::Pin, holders: &Holders, sites: &Sites) -> bool {
    pin.leaving().iter().all(|peer| is_absent(peer, holders) && is_worth_keeping(pin, peer, holders, sites))
}

/// Returns the peers that are asked whether they have the pin's content: its holders, and the former holders that may
/// get it back.
pub fn to_ask<'a>(pin: &'a types::Pin, holders: &'a Holders, sites: &'a Sites) -> impl Iterator<Item = &'a PeerBytes> {
    let reachable = |peer: &&PeerBytes| holders.state_of(peer).has_copies();
    let may_get_it_back = |peer: &&PeerBytes| {
        holders.has_returned(peer, pin)
            || holders.state_of(peer).counts() && is_worth_keeping(pin, peer, holders, sites)
    };
    pin.allocations().iter().filter(reachable).chain(pin.leaving().iter().filter(may_get_it_back))
}

/// Decides what to do about a pin with former holders. For each peer in [`to_ask`], `answer` returns whether the peer
/// has the content.
pub fn next_change(
    pin: &types::Pin,
    holders: &Holders,
    sites: &Sites,
    answer: impl Fn(&PeerBytes) -> Answer,
) -> Option<HolderChange> {
    if pin.leaving.is_empty() {
        return None;
    }
    let Some((min, max)) = factors(pin) else { return Some(HolderChange::Release(release_all(pin))) };
    let is_undecided = |peer: &PeerBytes| matches!(answer(peer), Answer::Unknown | Answer::Verifying);
    let mut returned = pin.leaving().iter().filter(|peer| holders.has_returned(peer, pin)).peekable();
    let has_room = pin.allocations.len() < max;
    if has_room && returned.peek().is_some_and(|peer| is_undecided(peer)) {
        // Wait, because the peer has just returned and its connector will answer soon.
        return None;
    }
    if let Some(change) = take_back(pin, max, holders, sites, &answer) {
        return Some(HolderChange::TakeBack(change));
    }
    let counting = || pin.allocations().iter().filter(|peer| holders.state_of(peer).counts());
    let held = counting().filter(|peer| answer(peer) == Answer::Held).count();
    // If all former holders are healthy, the move is not urgent: it was caused by rebalancing, for example, and not by
    // a failure. The former holders then keep their copies until all new copies exist.
    let is_voluntary =
        pin.leaving().iter().all(|peer| holders.state_of(peer).counts() && !holders.has_returned(peer, pin));
    let needed = if is_voluntary { counting().count().max(min) } else { min };
    if held < needed {
        return None;
    }
    let keeps_copy = |peer: &PeerBytes| is_undecided(peer) && is_worth_keeping(pin, peer, holders, sites);
    let drop: Vec<PeerBytes> = pin.leaving().iter().filter(|peer| !keeps_copy(peer)).cloned().collect();
    (!drop.is_empty())
        .then(|| HolderChange::Release(storage::Settle { drop: PeerBytes::into_list(drop), ..release_all(pin) }))
}

/// Whether nothing is lost with a peer, although no other one has a copy. `lacks` says whether the peer has neither the
/// root block nor a damaged copy. A part of content that has never been complete does not count.
pub fn has_nothing(pin: &types::Pin, answer: Answer, lacks: bool) -> bool {
    answer == Answer::No && (lacks || !pin.stored)
}

/// Returns the command that allows all former holders of a pin to delete their copies.
pub fn release_all(pin: &types::Pin) -> storage::Settle {
    storage::Settle { cid: pin.cid.clone(), expected_revision: pin.revision, drop: pin.leaving.clone() }
}

/// Allocates the pin to former holders that have their copies. A returned peer is added up to the maximum number of
/// copies, or replaces a holder that has no copy yet. Any former holder replaces one that spreads the pin worse.
fn take_back(
    pin: &types::Pin,
    max: usize,
    holders: &Holders,
    sites: &Sites,
    answer: &impl Fn(&PeerBytes) -> Answer,
) -> Option<storage::Move> {
    let lacks_copy = |holder: &PeerBytes| matches!(answer(holder), Answer::No | Answer::Unfinished);
    let mut allocations = pin.allocations().to_vec();
    for peer in pin.leaving().iter().filter(|peer| holders.state_of(peer).counts() && answer(peer) == Answer::Held) {
        let has_returned = holders.has_returned(peer, pin);
        if has_returned && allocations.len() < max {
            allocations.push(peer.clone());
            continue;
        }
        let is_no_better = |holder: &PeerBytes| {
            sites.crowding(peer, &allocations, holder) <= sites.crowding(holder, &allocations, holder)
        };
        let worse = sites.replaceable(pin, &allocations, peer).max_by_key(|holder| lacks_copy(holder));
        let unfinished = allocations.iter().rfind(|holder| has_returned && lacks_copy(holder) && is_no_better(holder));
        let Some(replaced) = worse.or(unfinished).cloned() else { continue };
        for holder in allocations.iter_mut().filter(|holder| **holder == replaced) {
            holder.clone_from(peer);
        }
    }
    if allocations == pin.allocations() {
        return None;
    }
    let former = pin.leaving().iter().chain(pin.allocations().iter().filter(|holder| !lacks_copy(holder)));
    let leaving =
        PeerBytes::into_list(former.filter(|peer| !allocations.contains(peer) && holders.is_member(peer)).cloned());
    let allocations = PeerBytes::into_list(allocations);
    Some(storage::Move { cid: pin.cid.clone(), expected_revision: pin.revision, allocations, leaving })
}
