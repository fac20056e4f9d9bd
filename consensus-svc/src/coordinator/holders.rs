//! Finds the holders that each request of a pin needs, so that one user does not move the copies of another. Pure
//! functions.

use std::collections::HashSet;

use pinfold_common::requests::Requests;
use pinfold_proto::types::Pin;

/// Returns the peers among `candidates` that some request needs. A request needs its chosen peers, and then the first
/// candidates, which are the oldest holders.
pub fn needed(requests: &Requests, candidates: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut needed = HashSet::new();
    for request in &requests.0 {
        let copies = usize::try_from(request.replication_factor_max).unwrap_or(usize::MAX);
        let is_chosen = |peer: &&Vec<u8>| request.chosen_peers.contains(peer);
        let others = candidates.iter().filter(|peer| !is_chosen(peer));
        needed.extend(candidates.iter().filter(is_chosen).chain(others).take(copies));
    }
    candidates.iter().filter(|peer| needed.remove(peer)).cloned().collect()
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
        make_room(pin, needed(requests, &pin.allocations).len());
        requests.record_in(pin);
    }
}
