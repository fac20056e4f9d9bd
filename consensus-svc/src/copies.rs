//! Finds out whether pins are complete enough to replace others.

use std::collections::HashSet;

use pinfold_common::model::copies::{CopyState, Count, Purpose};
use pinfold_common::model::request::Needs;
use pinfold_common::model::requests::Requests;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::Pin;

use crate::cluster::Cluster;
use crate::cluster::holdings::{self, Extent, Proof};
use crate::pinset::PeerTable;
use crate::repin::plan::{Holders, factors};

pub fn is_holder(pin: &Pin, peer: &PeerBytes) -> bool {
    factors(pin).is_none() || pin.allocations().contains(peer) || pin.leaving().contains(peer)
}

/// A pin with the minimum number of copies that somebody waits for, or -1 for all peers.
#[derive(Clone, Copy)]
pub struct Awaited<'a> {
    pub pin: &'a Pin,
    pub min_copies: i32,
}

impl<'a> Awaited<'a> {
    /// An owner waits only for the copies of its own request, and without one for those of the whole pin.
    pub fn by(owner: &str, pin: &'a Pin) -> Awaited<'a> {
        let requests = Requests::without_labels(pin);
        let own = requests.of_owner(owner).map(|own| own.needs).or_else(|| Needs::of_all(requests.of_user(owner)));
        let of_pin = pin.options.as_ref().map_or(-1, |options| options.replication_factor_min);
        Awaited { pin, min_copies: own.map_or(of_pin, |own| own.copies.min_factor()) }
    }
}

/// Says for each pin whether it has the awaited number of complete copies. Asks one holder after the other, except for
/// those in `silent`, to which it adds the ones that do not answer.
pub async fn have_minimum(
    cluster: &Cluster,
    peers: &PeerTable,
    awaited: &[Awaited<'_>],
    silent: &mut HashSet<PeerBytes>,
) -> Vec<bool> {
    count_missing(cluster, peers, awaited, silent).await.into_iter().map(|missing| missing == 0).collect()
}

/// The number of complete copies of a pin on the peers that answer.
pub async fn count(cluster: &Cluster, peers: &PeerTable, pin: &Pin, silent: &mut HashSet<PeerBytes>) -> usize {
    let missing = count_missing(cluster, peers, &[Awaited { pin, min_copies: i32::MAX }], silent).await;
    missing.first().map_or(0, |missing| i32::MAX as usize - missing)
}

async fn count_missing(
    cluster: &Cluster,
    peers: &PeerTable,
    awaited: &[Awaited<'_>],
    silent: &mut HashSet<PeerBytes>,
) -> Vec<usize> {
    let holders = Holders::new(peers, &Default::default());
    let live = holders.live().count();
    let mut missing: Vec<usize> =
        awaited.iter().map(|awaited| Count::of(awaited.min_copies, Purpose::Succession, vec![CopyState::Unknown; live]).needed).collect();
    let pins: Vec<&Pin> = awaited.iter().map(|awaited| awaited.pin).collect();
    for peer in peers.storing().map(|row| row.peer_id()) {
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
    missing
}

/// Asks the holders for the size of a complete pin. `None` if none of them knows it yet.
pub async fn size_of(cluster: &Cluster, peers: &PeerTable, pin: &Pin, silent: &HashSet<PeerBytes>) -> Option<u64> {
    let holders = Holders::new(peers, &Default::default());
    for peer in peers.storing().map(|row| row.peer_id()) {
        if is_holder(pin, peer)
            && !silent.contains(peer)
            && holders.state_of(peer).has_copies()
            && let Ok(sizes) = holdings::measure(cluster, peers, peer, &[pin], Extent::Whole).await
            && let Some(size) = sizes.first().filter(|size| size.pending || size.bytes.is_some())
        {
            return size.bytes;
        }
    }
    None
}
