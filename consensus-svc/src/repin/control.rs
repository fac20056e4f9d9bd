//! Lets clients see and control re-pinning. Changes are stored as replicated settings, so a new leader keeps them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pinfold_common::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::repin_forward_client::RepinForwardClient;
use pinfold_proto::types::peer::State;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::{
    MaintainCall, MaintainReply, PeerLoad, PeerRepin, Rebalance, RepinChangeCall, RepinStatusCall, RepinStatusReply,
    UnsatisfiedCall, UnsatisfiedItem, UnsatisfiedReply, peer_repin,
};
use tonic::transport::Channel;

use super::plan::away::{maintained_until, maintenance_key};
use super::plan::balance::Loads;
use super::plan::{AWAITED, PAUSED, PINS_PER_SECOND, REBALANCE, STOP_LIFTED, gate};
use super::{Repin, balancing, moving};
use crate::cluster::{FORWARD_DEADLINE, Origin, Route, with_size};

/// Maximum number of pins in one answer that lists pins with too few copies.
const MAX_LISTED: usize = 1000;
/// Maximum time to wait until re-pinning has paused or resumed, and the interval between checks.
const PAUSE_DEADLINE: Duration = Duration::from_secs(1);
const PAUSE_POLL: Duration = Duration::from_millis(20);
/// Maximum time for which a peer can be in maintenance.
const MAX_MAINTENANCE: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns a client for the re-pinning service of the leader.
fn client(repin: &Repin, leader: &PeerId) -> Result<RepinForwardClient<Channel>> {
    let client = RepinForwardClient::new(repin.cluster.consensus_channel(leader)?);
    Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES))
}

pub async fn status(repin: &Repin, request: RepinStatusCall, origin: Origin) -> Result<RepinStatusReply> {
    match repin.cluster.route(origin).await? {
        Route::Local { .. } => {
            let mut reply = local_status(repin);
            // The scan sees only allocations, and not whether the copies are complete.
            reply.lost = repin.latest_lost().max(reply.lost);
            if request.loads {
                reply.loads = loads(repin).await?;
            }
            Ok(reply)
        }
        Route::Remote(leader) => {
            let mut client = client(repin, &leader)?;
            let status = client.status(with_size(request));
            call("get the re-pinning status from the leader", FORWARD_DEADLINE, status).await
        }
    }
}

fn local_status(repin: &Repin) -> RepinStatusReply {
    let facts = repin.cluster.state.facts();
    let status = repin.status.lock();
    let (phase, reason) = status.phase();
    RepinStatusReply {
        phase: phase as i32,
        reason,
        pins_per_second: moving::pins_per_second(repin, &facts),
        under_replicated: status.under_replicated,
        lost: status.lost,
        unsatisfied: status.unsatisfied.total,
        unconfirmed: status.leaving,
        moved: status.moved,
        settled: status.settled,
        peers: peers(repin),
        rebalance: Some(Rebalance {
            running: facts.settings.get(REBALANCE).is_some_and(|wish| !wish.is_empty()),
            moved: status.rebalanced,
            left: status.left_to_balance,
        }),
        loads: Vec::new(),
        most_per_peer: repin.most_per_peer(),
        mean_item_bytes: repin.mean_item_bytes(),
        missing: status.missing,
    }
}

/// Returns the number of pins on each member. If the member takes part in rebalancing, also returns how many pins it
/// should have.
async fn loads(repin: &Repin) -> Result<Vec<PeerLoad>> {
    let facts = repin.cluster.state.facts();
    let holders = repin.holders(&facts.peers);
    let failed = |error| Error::internal(format!("count the pins of each peer: {error}"));
    let part: BTreeSet<&Vec<u8>> = balancing::taking_part(&facts, &holders).collect();
    let mut counts = BTreeMap::new();
    for row in facts.peers.members() {
        counts.insert(&row.peer_id, repin.cluster.state.count_allocated_to(&row.peer_id).await.map_err(failed)?);
    }
    let even: Loads = counts.iter().filter(|(peer, _)| part.contains(*peer)).map(|(p, n)| ((*p).clone(), *n)).collect();
    let load = |(peer, pins): (&Vec<u8>, u64)| {
        let takes_part = part.contains(peer);
        let share = if takes_part { even.share_of(peer) } else { 0 };
        PeerLoad { peer_id: peer.clone(), pins, share, takes_part }
    };
    Ok(counts.into_iter().map(load).collect())
}

/// Returns the members that are not healthy, are suspected to have failed, or are in maintenance.
fn peers(repin: &Repin) -> Vec<PeerRepin> {
    let facts = repin.cluster.state.facts();
    let assessment = repin.assessment();
    let now = Timestamp::now().seconds;
    let notable = facts.peers.members().filter_map(|row| {
        let suspected = assessment.suspected.get(&row.peer_id);
        let state = match row.state() {
            State::Away => peer_repin::State::Away,
            _ if suspected.is_some() => peer_repin::State::Doubted,
            State::Draining => peer_repin::State::Draining,
            State::Healthy if assessment.ipfs_down.contains(&row.peer_id) => peer_repin::State::IpfsDown,
            State::Healthy | State::Removed => peer_repin::State::Healthy,
        };
        let until = maintained_until(&facts.settings, row.node_id).filter(|until| *until > now).unwrap_or(0);
        let is_notable = state != peer_repin::State::Healthy || until > 0;
        is_notable.then(|| PeerRepin {
            peer_id: row.peer_id.clone(),
            state: state as i32,
            left_ms: suspected.map_or(0, |left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            maintenance_until_seconds: until,
        })
    });
    let mut notable: Vec<PeerRepin> = notable.collect();
    notable.sort_by(|left, right| left.peer_id.cmp(&right.peer_id));
    notable
}

pub async fn change(repin: &Repin, request: RepinChangeCall, origin: Origin) -> Result<RepinStatusReply> {
    let switch = Switch::try_from(request.switch).map_err(|_| Error::invalid("switch: unknown"))?;
    if request.default_rate && request.pins_per_second != 0 {
        return Err(Error::invalid("pins_per_second: cannot be combined with default_rate"));
    }
    let term = match repin.cluster.route(origin).await? {
        Route::Local { term } => term,
        Route::Remote(leader) => {
            let mut client = client(repin, &leader)?;
            let changed = client.change(with_size(request));
            return call("ask the leader to change re-pinning", FORWARD_DEADLINE, changed).await;
        }
    };
    match switch {
        Switch::Keep => {}
        Switch::Pause => repin.set(term, PAUSED, "true".to_owned()).await?,
        Switch::Resume => {
            repin.set(term, PAUSED, String::new()).await?;
            repin.set(term, AWAITED, String::new()).await?;
            repin.set(term, STOP_LIFTED, gate::lift(&repin.cluster.state.facts().peers)).await?;
        }
        Switch::Rebalance if repin.cluster.config.repin.is_disabled => {
            let why = "the leader has cluster.disable_repinning or cluster.follower_mode set";
            return Err(Error::new(Code::Rejected, format!("rebalance: pins cannot be moved: {why}")));
        }
        Switch::Rebalance => repin.set(term, REBALANCE, "true".to_owned()).await?,
        Switch::StopRebalance => repin.set(term, REBALANCE, String::new()).await?,
    }
    if request.pins_per_second != 0 {
        repin.set(term, PINS_PER_SECOND, request.pins_per_second.to_string()).await?;
    } else if request.default_rate {
        repin.set(term, PINS_PER_SECOND, String::new()).await?;
    }
    // If the loop that moves pins does not react in time, the answer still shows the previous phase.
    let _ = tokio::time::timeout(PAUSE_DEADLINE, pause_is_noticed(repin)).await;
    Ok(local_status(repin))
}

/// Waits until the loop that moves pins has noticed that an operator has paused or resumed it.
async fn pause_is_noticed(repin: &Repin) {
    let is_paused =
        repin.cluster.state.facts().settings.contains_key(PAUSED) && !repin.cluster.config.repin.is_disabled;
    while matches!(repin.status.lock().gate, Some(gate::Gate::Paused)) != is_paused {
        tokio::time::sleep(PAUSE_POLL).await;
    }
}

pub async fn maintain(repin: &Repin, request: MaintainCall, origin: Origin) -> Result<MaintainReply> {
    let peer = peer_from_bytes(&request.peer_id).map_err(|error| error.context("peer_id"))?;
    if request.seconds > MAX_MAINTENANCE.as_secs() {
        return Err(Error::invalid("seconds: maintenance can last for at most one year"));
    }
    let term = match repin.cluster.route(origin).await? {
        Route::Local { term } => term,
        Route::Remote(leader) => {
            let mut client = client(repin, &leader)?;
            let done = client.maintain(with_size(request));
            return call("tell the leader about maintenance", FORWARD_DEADLINE, done).await;
        }
    };
    let node_id = match repin.cluster.state.facts().peers.member(&request.peer_id) {
        Some(row) => row.node_id,
        None => return Err(Error::not_found(format!("peer {peer} is not a member of this cluster"))),
    };
    let until_seconds = match i64::try_from(request.seconds) {
        Ok(seconds @ 1..) => Timestamp::now().seconds + seconds,
        Ok(_) | Err(_) => 0,
    };
    let value = if until_seconds == 0 { String::new() } else { until_seconds.to_string() };
    repin.set(term, &maintenance_key(node_id), value).await?;
    Ok(MaintainReply { until_seconds })
}

pub async fn unsatisfied(repin: &Repin, request: UnsatisfiedCall, origin: Origin) -> Result<UnsatisfiedReply> {
    match repin.cluster.route(origin).await? {
        Route::Local { .. } => Ok(local_unsatisfied(repin, &request)),
        Route::Remote(leader) => {
            let mut client = client(repin, &leader)?;
            let listed = client.unsatisfied(with_size(request));
            call("get the unsatisfied pins from the leader", FORWARD_DEADLINE, listed).await
        }
    }
}

fn local_unsatisfied(repin: &Repin, request: &UnsatisfiedCall) -> UnsatisfiedReply {
    let limit = match usize::try_from(request.limit) {
        Ok(limit @ 1..=MAX_LISTED) => limit,
        Ok(_) | Err(_) => MAX_LISTED,
    };
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let status = repin.status.lock();
    let after = (std::ops::Bound::Excluded(request.after.clone()), std::ops::Bound::Unbounded);
    let mut rest = status.unsatisfied.listed.range(after);
    let listed = rest.by_ref().take(limit).map(|(cid, why)| UnsatisfiedItem {
        cid: cid.clone(),
        live: number(why.live),
        needed: number(why.needed),
        candidates: number(why.candidates),
        reason: why.reason.clone(),
    });
    UnsatisfiedReply { items: listed.collect(), more: rest.next().is_some(), total: status.unsatisfied.total }
}
