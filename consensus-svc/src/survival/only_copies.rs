//! Counts and lists the pins that are lost if a member that does not answer never returns.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::requests::is_direct;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::connector::incomplete_copy::State as CopyState;
use pinfold_proto::consensus::OnlyCopiesReply;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::{Outage, Pin};
use prost::Message as _;
use tokio::time::Instant;

use super::outages::{IncompletePin, Member, Situation};
use super::{PAGE, ask_members, census, incomplete_pins, without};
use crate::cluster::holdings::{self, Proof};
use crate::cluster::{Cluster, unreadable};
use crate::copies::is_holder;

/// A reply ends after this time, or when it has this number of CIDs.
const REPLY_TIME: Duration = Duration::from_secs(3);
const REPLY_CIDS: usize = 20_000;

pub async fn count(cluster: &Cluster, peer_id: &PeerBytes) -> Result<Outage> {
    let mut loss = Loss::of(cluster, peer_id).await?;
    // The outage includes the pins that were moving to this peer. Those that are not reached in time stay in the count.
    let deadline = Instant::now() + REPLY_TIME;
    let mut after = 0;
    while loss.outage.unreadable_pins > 0 && Instant::now() < deadline {
        let page = cluster.state.allocated_to(peer_id, after, PAGE).await.map_err(unreadable)?;
        let Some(last) = page.last() else { break };
        after = last.row;
        let pins = page.into_iter().map(|held| held.pin);
        let counted: Vec<Pin> = pins.filter(|pin| pin.revision <= loss.index && loss.includes(pin)).collect();
        let held = loss.held_by_others(cluster, &counted).await;
        loss.outage.unreadable_pins = loss.outage.unreadable_pins.saturating_sub(held.len() as u64);
        loss.outage.unreadable_cids.retain(|cid| !held.contains(CidBytes::of(cid)));
    }
    Ok(loss.outage)
}

/// Lists the pins after a CID, in CID order.
pub async fn list(cluster: &Cluster, peer_id: &PeerBytes, after: Vec<u8>) -> Result<OnlyCopiesReply> {
    let loss = Loss::of(cluster, peer_id).await?;
    if loss.outage.unreadable_pins == 0 {
        return Ok(OnlyCopiesReply::default());
    }
    let deadline = Instant::now() + REPLY_TIME;
    let mut reply = OnlyCopiesReply { next: after, ..OnlyCopiesReply::default() };
    loop {
        let chunk = cluster.state.list(&reply.next, PAGE, &[]).await.map_err(unreadable)?;
        let mut pins = Vec::new();
        for bytes in chunk.pins {
            let pin = Pin::decode(bytes).map_err(|error| Error::internal(format!("list the only copies: {error}")))?;
            if loss.includes(&pin) {
                pins.push(pin);
            }
        }
        let held = loss.held_by_others(cluster, &pins).await;
        for pin in pins.into_iter().filter(|pin| !held.contains(pin.cid())) {
            let list = match (pin.stored, is_direct(pin.max_depth)) {
                (false, _) => &mut reply.unconfirmed_cids,
                (true, true) => &mut reply.direct_cids,
                (true, false) => &mut reply.cids,
            };
            list.push(pin.cid);
        }
        reply.next = chunk.next.unwrap_or_default();
        if reply.next.is_empty()
            || reply.cids.len() + reply.direct_cids.len() + reply.unconfirmed_cids.len() >= REPLY_CIDS
            || Instant::now() >= deadline
        {
            return Ok(reply);
        }
    }
}

struct Loss {
    situation: Situation,
    peer_id: PeerBytes,
    /// Of the lost member in `situation`.
    position: usize,
    outage: Outage,
    /// The peers that have reported an incomplete copy, for each pin that has one.
    reports: HashMap<CidBytes, Vec<(PeerBytes, CopyState)>>,
    /// The log index up to which the reports cover the pins.
    index: u64,
}

impl Loss {
    async fn of(cluster: &Cluster, peer_id: &PeerBytes) -> Result<Loss> {
        let census = census(cluster).await?;
        let index = census.index;
        let (mut members, answers) = ask_members(cluster, &cluster.state.facts().peers, true, index).await?;
        let incomplete = incomplete_pins(cluster, answers).await?;
        let position = members.iter().position(|member| *peer_id == member.placed.peer_id);
        let position = position.ok_or_else(|| Error::unavailable("the members have changed; try again"))?;
        members[position].assume_serving();
        let peer_id = peer_id.clone();
        let computing = tokio::task::spawn_blocking(move || {
            let situation = Situation::new(members, &without(census, &incomplete), &incomplete);
            let outage = situation.outage(Scope::Chosen, "", &[position]);
            let reports = incomplete.into_iter().map(|one| (one.pin.cid().clone(), one.reports)).collect();
            Loss { situation, peer_id, position, outage, reports, index }
        });
        computing.await.map_err(|error| Error::internal(format!("count the only copies: {error}")))
    }

    fn includes(&self, pin: &Pin) -> bool {
        // A repair has moved the pin since the reports, so its new holder has confirmed nothing.
        if pin.revision > self.index && pin.leaving().contains(&self.peer_id) {
            return true;
        }
        let reports = self.reports.get(pin.cid()).cloned().unwrap_or_default();
        self.situation.is_only_on(&IncompletePin { pin: pin.clone(), reports }, self.position)
    }

    /// Returns the pins of which another member confirms a complete copy. Its list does not show that if it is a former
    /// holder, if the pin has moved since, or if the list was too long.
    async fn held_by_others(&self, cluster: &Cluster, pins: &[Pin]) -> HashSet<CidBytes> {
        let peers = &cluster.state.facts().peers;
        let ask = async |peer: &PeerBytes| {
            let about: Vec<&Pin> = pins.iter().filter(|pin| may_hold(pin, self.reports.get(pin.cid()), peer)).collect();
            if about.is_empty() {
                return Vec::new();
            }
            // A peer that does not answer has confirmed nothing.
            let answers = holdings::ask(cluster, peers, peer, &about, Proof::Pinned).await.unwrap_or_default();
            let held = about.into_iter().zip(answers).filter(|(_, answer)| *answer == Answer::Held);
            held.map(|(pin, _)| pin.cid().clone()).collect()
        };
        let mut questions = Vec::new();
        for Member { placed, .. } in self.situation.members() {
            if placed.serves && *placed.peer_id() != self.peer_id {
                questions.push(ask(placed.peer_id()));
            }
        }
        join_all(questions).await.into_iter().flatten().collect()
    }
}

fn may_hold(pin: &Pin, reports: Option<&Vec<(PeerBytes, CopyState)>>, peer: &PeerBytes) -> bool {
    is_holder(pin, peer) && reports.into_iter().flatten().all(|(reporter, _)| reporter != peer)
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::PinOptions;

    use super::*;

    /// Otherwise, the disk of the lost member 3 would have to prove a copy that it may never have completed.
    #[test]
    fn every_holder_of_a_moving_pin_is_asked_unless_it_has_reported_an_incomplete_copy() {
        let options = Some(PinOptions { replication_factor_min: 2, replication_factor_max: 2, ..Default::default() });
        let pin = Pin { allocations: vec![vec![1], vec![2]], leaving: vec![vec![3]], options, ..Pin::default() };
        let reports = vec![(vec![2].into(), CopyState::Pending)];
        let asked = [1, 2, 3, 4].map(|peer| may_hold(&pin, Some(&reports), &vec![peer].into()));
        assert_eq!(asked, [true, false, true, false]);
    }
}
