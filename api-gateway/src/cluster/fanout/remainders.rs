//! Asks the peers whether they still have the content of removed pins.

use futures::future::join_all;
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_proto::connector::RemaindersCall;
use pinfold_proto::connector::remainders_call::Item;
use pinfold_proto::types::{Pin, PinType, Removal, RemovedContent};

use super::{Patience, Scope, storing};
use crate::cluster::Cluster;

/// What is known about the content of one removed pin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remainder {
    pub content: RemovedContent,
    /// If the content is unknown: the names of the peers that may have it.
    pub unasked: Vec<String>,
}

/// Returns one result for each removal, in order. There may be up to 1,000.
pub async fn remainders(cluster: &Cluster, removals: &[Removal]) -> Vec<Remainder> {
    let pins: Vec<Pin> = removals.iter().map(|removal| removal.pin.clone().unwrap_or_default()).collect();
    let peers = storing(&cluster.view(), cluster.own, Scope::AllPeers);
    let mut results = vec![Remainder { content: RemovedContent::Gone, unasked: Vec::new() }; pins.len()];
    for (result, pin) in results.iter_mut().zip(&pins) {
        if pin.r#type() == PinType::Meta {
            result.content = RemovedContent::Present;
        }
    }

    // Other peers are asked only about what the former holders lack. They may have had a copy earlier.
    for are_holders in [true, false] {
        let open: Vec<usize> = (0..pins.len())
            .filter(|at| !removals[*at].purged && results[*at].content != RemovedContent::Present)
            .collect();
        let asked = peers.iter().map(|peer| {
            let about: Vec<usize> =
                open.iter().copied().filter(|at| has_held(&pins[*at], peer) == are_holders).collect();
            let pins = &pins;
            async move {
                let answers = ask(cluster, peer, about.iter().map(|at| &pins[*at]).collect()).await;
                (peer, about.into_iter().zip(answers))
            }
        });
        for (peer, answers) in join_all(asked).await {
            for (at, answer) in answers {
                results[at].add(answer, peer, are_holders);
            }
        }
    }

    for ((result, pin), removal) in results.iter_mut().zip(&pins).zip(removals) {
        if result.content == RemovedContent::Gone && has_never_arrived(pin, removal) && !removal.purged {
            result.content = RemovedContent::NeverStored;
        }
    }
    results
}

impl Remainder {
    fn add(&mut self, answer: RemovedContent, peer: &PeerInfo, is_holder: bool) {
        if answer == RemovedContent::Present {
            *self = Remainder { content: answer, unasked: Vec::new() };
        } else if answer == RemovedContent::Unknown && is_holder && self.content != RemovedContent::Present {
            self.content = answer;
            self.unasked.push(if peer.name.is_empty() { peer.peer_id.to_string() } else { peer.name.clone() });
        }
    }
}

/// The flag `stored` lags, so it says nothing about a pin that was removed soon after it was made.
fn has_never_arrived(pin: &Pin, removal: &Removal) -> bool {
    const LAG_SECONDS: i64 = 60;

    let pinned_at = pin.timestamp.unwrap_or_default().seconds;
    !pin.stored && removal.time.unwrap_or_default().seconds.saturating_sub(pinned_at) > LAG_SECONDS
}

fn has_held(pin: &Pin, peer: &PeerInfo) -> bool {
    let id = peer.peer_id.to_bytes();
    pin.allocations.is_empty() || pin.allocations.contains(&id) || pin.leaving.contains(&id)
}

/// Returns one answer for each pin, even if the peer does not respond.
async fn ask(cluster: &Cluster, peer: &PeerInfo, pins: Vec<&Pin>) -> Vec<RemovedContent> {
    let unknown = vec![RemovedContent::Unknown; pins.len()];
    if pins.is_empty() || peer.state == PeerState::Away {
        return unknown;
    }
    let items = pins.iter().map(|pin| Item { cid: pin.cid.clone(), max_depth: pin.max_depth }).collect();
    let mut holdings = cluster.streams().holdings(peer);
    let request = holdings.remainders(RemaindersCall { items });
    match cluster.silent_peers.ask(&peer.peer_id, Patience::Short, "ask for removed content", request).await {
        Ok(reply) if reply.contents.len() == pins.len() => reply.contents().collect(),
        Ok(_) | Err(_) => unknown,
    }
}
