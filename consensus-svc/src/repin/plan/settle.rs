//! Decides when the former holders of a pin may delete their copies, and when a returned peer gets the pin back.
//! Contains only pure functions.
//!
//! A former holder is a peer from which the pin was moved away. It keeps its copy until enough holders have hashed
//! theirs.

use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::{storage, types};

use super::{Holders, factors};

/// A change of a pin that has former holders.
#[derive(Clone, Debug, PartialEq)]
pub enum HolderChange {
    /// Allow the former holders to delete their copies, because enough new holders have the content.
    Release(storage::Settle),
    /// Allocate the pin to former holders again, because they have returned with their copies.
    TakeBack(storage::Move),
}

/// Returns the peers that are asked whether they have the pin's content: its holders, and the former holders that have
/// returned.
pub fn to_ask<'a>(pin: &'a types::Pin, holders: &'a Holders) -> impl Iterator<Item = &'a Vec<u8>> {
    let reachable = |peer: &&Vec<u8>| holders.state_of(peer).has_copies();
    let returned = pin.leaving.iter().filter(|peer| holders.has_returned(peer, pin));
    pin.allocations.iter().filter(reachable).chain(returned)
}

/// Decides what to do about a pin with former holders. For each peer in [`to_ask`], `answer` returns whether the peer
/// has the content.
pub fn next_change(pin: &types::Pin, holders: &Holders, answer: impl Fn(&[u8]) -> Answer) -> Option<HolderChange> {
    if pin.leaving.is_empty() {
        return None;
    }
    let Some((min, max)) = factors(pin) else { return Some(HolderChange::Release(release_all(pin))) };
    let mut returned = pin.leaving.iter().filter(|peer| holders.has_returned(peer, pin)).peekable();
    let has_room = pin.allocations.len() < max;
    if has_room && returned.peek().is_some_and(|peer| matches!(answer(peer), Answer::Unknown | Answer::Verifying)) {
        // Wait, because the peer has just returned and its connector will answer soon.
        return None;
    }
    let returned_with_copy: Vec<&Vec<u8>> = returned.filter(|peer| answer(peer) == Answer::Held).collect();
    if let Some(change) = take_back(pin, &returned_with_copy, max, holders, &answer) {
        return Some(change);
    }
    let counting = || pin.allocations.iter().filter(|peer| holders.state_of(peer).counts());
    let held = counting().filter(|peer| answer(peer) == Answer::Held).count();
    // If all former holders are healthy, the move is not urgent: it was caused by rebalancing, for example, and not by
    // a failure. The former holders then keep their copies until all new copies exist.
    let is_voluntary =
        pin.leaving.iter().all(|peer| holders.state_of(peer).counts() && !holders.has_returned(peer, pin));
    let needed = if is_voluntary { counting().count().max(min) } else { min };
    (held >= needed).then(|| HolderChange::Release(release_all(pin)))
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

/// Allocates the pin to returned peers again, up to its maximum number of copies. Further returned peers replace
/// holders that have no copy yet.
fn take_back(
    pin: &types::Pin,
    returned_with_copy: &[&Vec<u8>],
    max: usize,
    holders: &Holders,
    answer: &impl Fn(&[u8]) -> Answer,
) -> Option<HolderChange> {
    let mut allocations = pin.allocations.clone();
    for peer in returned_with_copy {
        if allocations.len() < max {
            allocations.push((*peer).clone());
            continue;
        }
        let is_without = |holder: &Vec<u8>| {
            matches!(answer(holder), Answer::No | Answer::Unfinished) && !returned_with_copy.contains(&holder)
        };
        let Some(position) = allocations.iter().rposition(is_without) else { break };
        allocations[position] = (*peer).clone();
    }
    if allocations == pin.allocations {
        return None;
    }
    let keeps = |peer: &&Vec<u8>| !allocations.contains(peer) && holders.is_member(peer);
    let leaving = pin.leaving.iter().filter(keeps).cloned().collect();
    Some(HolderChange::TakeBack(storage::Move {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        allocations,
        leaving,
    }))
}
