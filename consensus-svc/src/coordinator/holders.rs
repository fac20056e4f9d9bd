//! Finds the holders that each request of a pin needs, so that one user does not move the copies of another. Pure
//! functions.

use std::collections::HashSet;

use pinfold_common::model::request::Copies;
use pinfold_common::model::requests::Requests;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::Pin;

use crate::pinset::census::is_chosen;

/// Returns the peers among `candidates` that some request needs. A request needs its chosen peers, and then the first
/// candidates, which are the oldest holders.
pub fn needed(requests: &Requests, candidates: &[PeerBytes]) -> Vec<PeerBytes> {
    let mut needed = HashSet::new();
    for request in requests.deciding_holders() {
        let copies = match request.needs.copies {
            Copies::Between { max, .. } => max as usize,
            Copies::Everywhere => usize::MAX,
        };
        let is_chosen = |peer: &&PeerBytes| request.chosen_peers.contains(peer);
        let others = candidates.iter().filter(|peer| !is_chosen(peer));
        needed.extend(candidates.iter().filter(is_chosen).chain(others).take(copies));
    }
    candidates.iter().filter(|peer| needed.remove(peer)).cloned().collect()
}

/// A peer that is named for an existing pin gets no copy if the pin has enough. If it still counted as chosen, a copy that
/// a repair places there later would never move to restore the spread.
pub fn forget_choices_without_effect(pin: &mut Pin, existing: &Pin) {
    let has_effect = |peer: &PeerBytes| pin.allocations().contains(peer) || is_chosen(existing, peer);
    let [request] = pin.owner_options.as_slice() else { return };
    if pin.allocations.is_empty() || request.chosen_peers().iter().all(has_effect) {
        return;
    }
    let mut requests = Requests::of(pin);
    requests.0.iter_mut().for_each(|request| request.chosen_peers.retain(has_effect));
    requests.record_in(pin);
}

/// Raises the maximum number of copies if users have chosen different peers.
pub fn make_room(pin: &mut Pin, holders: usize) {
    let options = pin.options.get_or_insert_default();
    if options.replication_factor_max > 0 {
        options.replication_factor_max = options.replication_factor_max.max(holders as i32);
    }
}

/// Makes a pin follow from its requests, with room for the present holders that they need.
pub fn derive(pin: &mut Pin, requests: &Requests) {
    requests.apply_to(pin);
    if requests.0.len() > 1 {
        make_room(pin, needed(requests, pin.allocations()).len());
        requests.record_in(pin);
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::request::{Owner, Request};

    use super::*;

    #[test]
    fn a_named_peer_that_gets_no_copy_does_not_count_as_chosen() {
        let existing = Pin { allocations: vec![vec![1], vec![3]], ..Pin::default() };
        let mut pin = existing.clone();
        let request =
            Request { chosen_peers: vec![vec![1].into(), vec![2].into()], ..Request::of_pin(&pin, Owner::Anonymous) };
        Requests(vec![request]).record_in(&mut pin);
        forget_choices_without_effect(&mut pin, &existing);
        assert!(is_chosen(&pin, &vec![1].into()) && !is_chosen(&pin, &vec![2].into()));
    }
}
