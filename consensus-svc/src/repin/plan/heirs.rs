//! Gives the pins of a replaced peer to its heir, the peer that has taken its place. Contains only pure functions.

use std::collections::BTreeMap;

use pinfold_common::PeerId;
use pinfold_common::ids::parse_peer_id;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::{storage, types};

use crate::pinset::PeerTable;

/// Prefix of the replicated settings that name the heir of a node. The node ID in hexadecimal follows.
const PREFIX: &str = "heir.";

pub fn key(node_id: u64) -> String {
    format!("{PREFIX}{node_id:x}")
}

pub fn is_heir(settings: &BTreeMap<String, String>, node_id: u64, peer: &PeerId) -> bool {
    settings.get(&key(node_id)) == Some(&peer.to_string())
}

/// A record of an heir that can be settled now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inheritance {
    pub key: String,
    /// The IDs of the replaced peer and of its heir. `None` if there is nothing to hand over.
    pub peers: Option<(PeerBytes, PeerBytes)>,
}

fn records(settings: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    settings.range(PREFIX.to_owned()..).take_while(|(key, _)| key.starts_with(PREFIX))
}

fn old_node<'a>(peers: &'a PeerTable, key: &str) -> Option<&'a types::Peer> {
    peers.node(u64::from_str_radix(&key[PREFIX.len()..], 16).ok()?)
}

/// The replaced peers whose pins have not been handed over. Their copies may return with the heir.
pub fn replaced(peers: &PeerTable, settings: &BTreeMap<String, String>) -> Vec<PeerBytes> {
    let nodes = records(settings).filter_map(|(key, _)| old_node(peers, key));
    nodes.filter(|old| !old.witness).map(|old| old.peer_id().clone()).collect()
}

/// Whether a replaced peer has been removed, and neither its heir nor the peer itself has been admitted since.
pub fn is_one_joining(peers: &PeerTable, settings: &BTreeMap<String, String>) -> bool {
    records(settings).any(|(key, heir)| {
        let is_gone = old_node(peers, key).is_some_and(|old| peers.member(old.peer_id()).is_none());
        is_gone && parse_peer_id(heir).is_ok_and(|heir| peers.member(&heir.into()).is_none())
    })
}

/// Leaves out the records of joins that are not complete, and of heirs that take no pins at the moment.
pub fn due(peers: &PeerTable, settings: &BTreeMap<String, String>) -> Vec<Inheritance> {
    let judge = |(key, heir): (&String, &String)| {
        let settled = |peers| Some(Inheritance { key: key.clone(), peers });
        let old = old_node(peers, key);
        let (Some(old), Ok(heir)) = (old, parse_peer_id(heir).map(PeerBytes::from)) else {
            return settled(None);
        };
        if !peers.is_removed(old.node_id) {
            None
        } else if old.witness || peers.member(old.peer_id()).is_some() {
            peers.member(&heir).and_then(|_| settled(None))
        } else {
            peers.can_take(&heir).then(|| Inheritance { key: key.clone(), peers: Some((old.peer_id().clone(), heir)) })
        }
    };
    records(settings).filter_map(judge).collect()
}

/// Puts the heir in each place of the old peer. If the heir holds the pin already, the pin has one holder less.
pub fn handed_over(pin: &types::Pin, old: &PeerBytes, heir: &PeerBytes) -> storage::Move {
    let allocations = with_heir(pin.allocations(), old, heir);
    let mut leaving = with_heir(pin.leaving(), old, heir);
    leaving.retain(|peer| !allocations.contains(peer));
    storage::Move {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        allocations: PeerBytes::into_list(allocations),
        leaving: PeerBytes::into_list(leaving),
    }
}

/// Like [`handed_over`], for a pin whose requests have chosen the old peer. They choose the heir instead, because the copy
/// could otherwise move away to restore the spread.
pub fn handed_over_with_choice(pin: &types::Pin, old: &PeerBytes, heir: &PeerBytes) -> storage::Put {
    let storage::Move { allocations, leaving, expected_revision, .. } = handed_over(pin, old, heir);
    let mut pin = types::Pin { allocations, leaving, ..pin.clone() };
    for request in &mut pin.owner_options {
        request.chosen_peers = PeerBytes::into_list(with_heir(request.chosen_peers(), old, heir));
    }
    storage::Put { pin: Some(pin), expected_revision, ..storage::Put::default() }
}

fn with_heir(peers: &[PeerBytes], old: &PeerBytes, heir: &PeerBytes) -> Vec<PeerBytes> {
    let mut replaced: Vec<PeerBytes> = Vec::new();
    for peer in peers.iter().map(|peer| if peer == old { heir } else { peer }) {
        if !replaced.contains(peer) {
            replaced.push(peer.clone());
        }
    }
    replaced
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pinfold_common::security::identity::Identity;
    use pinfold_proto::types::peer::State;

    use super::super::{Holders, moves};
    use super::*;

    #[test]
    fn the_heir_takes_each_place_of_the_old_peer_once() {
        let after = |allocations: &[u8], leaving: &[u8]| {
            let peers = |numbers: &[u8]| numbers.iter().map(|number| vec![*number]).collect();
            let pin = types::Pin { allocations: peers(allocations), leaving: peers(leaving), ..types::Pin::default() };
            let change = handed_over(&pin, &vec![1].into(), &vec![9].into());
            (change.allocations.concat(), change.leaving.concat())
        };
        assert_eq!(after(&[2, 1], &[]), (vec![2, 9], vec![]));
        assert_eq!(after(&[2, 3], &[1]), (vec![2, 3], vec![9]));
        assert_eq!(after(&[9, 1], &[]), (vec![9], vec![]));
        assert_eq!(after(&[2, 9], &[1]), (vec![2, 9], vec![]));
    }

    #[test]
    fn a_repair_between_the_removal_and_the_admission_lets_the_old_copy_stay() {
        let mut peers = PeerTable::default();
        for (number, state) in [(1, State::Removed), (2, State::Healthy)] {
            let row = types::Peer { node_id: number.into(), peer_id: vec![number], ..types::Peer::default() };
            peers.rows.insert(number.into(), types::Peer { state: state.into(), ..row });
        }
        let former_holders = |settings: &BTreeMap<String, String>| {
            let holders = Holders::new(&peers, &BTreeSet::new()).awaiting(replaced(&peers, settings));
            let pin = types::Pin { allocations: vec![vec![1]], ..types::Pin::default() };
            moves::to(&pin, vec![vec![2].into()], &holders).unwrap().leaving
        };
        assert_eq!(former_holders(&BTreeMap::from([(key(1), "heir".to_owned())])), [[1]]);
        assert!(former_holders(&BTreeMap::new()).is_empty());
    }

    #[test]
    fn pins_are_handed_over_only_after_the_removal_and_the_admission() {
        let heir = Identity::generate().peer_id;
        let settings = BTreeMap::from([(key(1), heir.to_string())]);
        let mut peers = PeerTable::default();
        assert_eq!(due(&peers, &settings), [Inheritance { key: key(1), peers: None }], "from before a recovery");

        let mut set = |node_id, peer_id: Vec<u8>, state: State| {
            peers.rows.insert(node_id, types::Peer { node_id, peer_id, state: state.into(), ..types::Peer::default() });
            due(&peers, &settings).into_iter().map(|inheritance| inheritance.peers).collect::<Vec<_>>()
        };
        assert_eq!(set(1, vec![1], State::Away), []);
        assert_eq!(set(1, vec![1], State::Removed), []);
        assert_eq!(set(2, heir.to_bytes(), State::Healthy), [Some((vec![1].into(), heir.into()))]);
        assert_eq!(set(3, vec![1], State::Healthy), [None], "the old peer has rejoined, and keeps its pins");
    }
}
