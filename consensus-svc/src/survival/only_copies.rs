//! Counts and lists the pins that are lost if a member that does not answer never returns.

use std::collections::HashMap;
use std::time::Duration;

use pinfold_common::{Error, Result};
use pinfold_proto::connector::incomplete_copy::State as CopyState;
use pinfold_proto::consensus::OnlyCopiesReply;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::{Outage, Pin};
use prost::Message as _;
use tokio::time::Instant;

use super::outages::{IncompletePin, Situation};
use super::{PAGE, ask_members, census, incomplete_pins, without};
use crate::cluster::{Cluster, unreadable};

/// A reply ends after this time, or when it has this number of CIDs.
const REPLY_TIME: Duration = Duration::from_secs(3);
const REPLY_CIDS: usize = 20_000;

pub async fn count(cluster: &Cluster, peer_id: &PeerBytes) -> Result<Outage> {
    Ok(Loss::of(cluster, peer_id).await?.outage)
}

/// Lists the pins after a CID, in CID order. Leaves out pins that were never fetched, because no disk has their content.
pub async fn list(cluster: &Cluster, peer_id: &PeerBytes, after: Vec<u8>) -> Result<OnlyCopiesReply> {
    let loss = Loss::of(cluster, peer_id).await?;
    if loss.outage.unreadable_pins == 0 {
        return Ok(OnlyCopiesReply::default());
    }
    let deadline = Instant::now() + REPLY_TIME;
    let mut reply = OnlyCopiesReply { cids: Vec::new(), next: after };
    loop {
        let chunk = cluster.state.list(&reply.next, PAGE, &[]).await.map_err(unreadable)?;
        for bytes in chunk.pins {
            let pin = Pin::decode(bytes).map_err(|error| Error::internal(format!("list the only copies: {error}")))?;
            let cid = pin.cid.clone();
            if pin.stored && loss.includes(pin) {
                reply.cids.push(cid);
            }
        }
        reply.next = chunk.next.unwrap_or_default();
        if reply.next.is_empty() || reply.cids.len() >= REPLY_CIDS || Instant::now() >= deadline {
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

    fn includes(&self, pin: Pin) -> bool {
        // A repair has moved the pin since the reports, so its new holder has confirmed nothing.
        if pin.revision > self.index && pin.leaving().contains(&self.peer_id) {
            return true;
        }
        let reports = self.reports.get(pin.cid()).cloned().unwrap_or_default();
        self.situation.is_only_on(&IncompletePin { pin, reports }, self.position)
    }
}
