//! Finds out whether pins are complete enough to replace others.

use std::collections::HashSet;

use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::types::Pin;

use crate::cluster::Cluster;
use crate::holdings::{self, Proof};
use crate::pinset::PeerTable;
use crate::repin::plan::{Holders, factors};

/// Number of copies that a pin on all peers needs, provided that so many peers are available.
const COPIES_IF_EVERYWHERE: usize = 2;

pub fn is_holder(pin: &Pin, peer: &Vec<u8>) -> bool {
    factors(pin).is_none() || pin.allocations.contains(peer) || pin.leaving.contains(peer)
}

/// Returns the pins that have their minimum of complete copies. Asks one holder after the other, except for those in
/// `silent`, to which it adds the ones that do not answer.
pub async fn with_minimum<'p>(
    cluster: &Cluster,
    peers: &PeerTable,
    pins: Vec<&'p Pin>,
    silent: &mut HashSet<Vec<u8>>,
) -> Vec<&'p Pin> {
    let holders = Holders::new(peers, &Default::default());
    let everywhere = holders.live().count().clamp(1, COPIES_IF_EVERYWHERE);
    let mut missing: Vec<usize> = pins.iter().map(|pin| factors(pin).map_or(everywhere, |(min, _)| min)).collect();
    for peer in peers.storing().map(|row| &row.peer_id) {
        let open: Vec<usize> = (0..pins.len()).filter(|at| missing[*at] > 0 && is_holder(pins[*at], peer)).collect();
        if open.is_empty() || silent.contains(peer) || !holders.state_of(peer).has_copies() {
            continue;
        }
        let about: Vec<&Pin> = open.iter().map(|at| pins[*at]).collect();
        let Ok(answers) = holdings::ask(cluster, peers, peer, &about, Proof::Pinned).await else {
            silent.insert(peer.clone());
            continue;
        };
        for (at, answer) in open.into_iter().zip(answers) {
            if answer == Answer::Held {
                missing[at] -= 1;
            }
        }
    }
    pins.into_iter().zip(missing).filter_map(|(pin, missing)| (missing == 0).then_some(pin)).collect()
}

/// Asks the holders for the size of a complete pin. `None` if none of them knows it yet.
pub async fn size_of(cluster: &Cluster, peers: &PeerTable, pin: &Pin, silent: &HashSet<Vec<u8>>) -> Option<u64> {
    let holders = Holders::new(peers, &Default::default());
    for peer in peers.storing().map(|row| &row.peer_id) {
        if is_holder(pin, peer)
            && !silent.contains(peer)
            && holders.state_of(peer).has_copies()
            && let Ok(sizes) = holdings::measure(cluster, peers, peer, &[pin]).await
            && let Some(size) = sizes.first().filter(|size| size.pending || size.bytes.is_some())
        {
            return size.bytes;
        }
    }
    None
}
