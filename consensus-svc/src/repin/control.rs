//! Lets clients see and control re-pinning. Changes are stored as replicated settings, so a new leader keeps them.

use std::time::Duration;

use pinfold_common::ids::peer_from_bytes;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::peer::State;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::{
    MaintainCall, MaintainReply, MoveCall, PeerRepin, Pin, Rebalance, RepinChangeCall, RepinStatusCall,
    RepinStatusReply, UnsatisfiedCall, UnsatisfiedItem, UnsatisfiedReply, peer_repin,
};

use super::plan::away::{maintained_until, maintenance_key};
use super::plan::sites::Sites;
use super::plan::{AWAITED, BYTES_PER_SECOND, Holders, PAUSED, PINS_PER_SECOND, REBALANCE, STOP_LIFTED, gate, moves};
use super::{Repin, balancing, moving};
use crate::cluster::{Origin, Retry, unreadable};
use crate::pinset::PeerTable;
use crate::pinset::unpinned::DEPARTED_AT;

/// Maximum number of pins in one answer that lists pins with too few copies.
const MAX_LISTED: usize = 1000;
/// Maximum time to wait until re-pinning has paused or resumed, and the interval between checks.
const PAUSE_DEADLINE: Duration = Duration::from_secs(1);
const PAUSE_POLL: Duration = Duration::from_millis(20);
/// Maximum time for which a peer can be in maintenance.
const MAX_MAINTENANCE: Duration = Duration::from_secs(365 * 24 * 3600);

pub async fn status(repin: &Repin, request: RepinStatusCall, origin: Origin) -> Result<RepinStatusReply> {
    repin.cluster.at_leader(origin, &request, Retry::Never, |_term| status_as_leader(repin, &request)).await
}

async fn status_as_leader(repin: &Repin, request: &RepinStatusCall) -> Result<RepinStatusReply> {
    let mut reply = local_status(repin);
    // The scan sees only allocations, and not whether the copies are complete.
    reply.lost = repin.latest_lost().max(reply.lost);
    if request.loads {
        reply.loads = balancing::plan(repin).await?;
    }
    Ok(reply)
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
        at_least: repin.is_count_partial.load(std::sync::atomic::Ordering::Relaxed),
        unsatisfied: status.unsatisfied.total,
        unconfirmed: status.leaving,
        moved: status.moved,
        settled: status.settled,
        peers: peers(repin),
        rebalance: Some(Rebalance {
            running: facts.settings.get(REBALANCE).is_some_and(|wish| !wish.is_empty()),
            moved: status.rebalanced,
            left: status.left_to_balance,
            moved_bytes: status.rebalanced_bytes,
        }),
        loads: Vec::new(),
        most_per_peer: repin.cluster.config.repin.max_unconfirmed_per_peer,
        bytes_per_second: repin.bytes_per_second(),
        mean_item_bytes: repin.mean_item_bytes(),
        missing: status.missing,
        uploads_departed_seconds: facts.settings.get(DEPARTED_AT).and_then(|time| time.parse().ok()).unwrap_or(0),
    }
}

/// Returns the members that are not healthy, are suspected to have failed, or are in maintenance.
fn peers(repin: &Repin) -> Vec<PeerRepin> {
    let facts = repin.cluster.state.facts();
    let assessment = repin.assessment();
    let now = Timestamp::now().seconds;
    let notable = facts.peers.members().filter_map(|row| {
        let suspected = assessment.suspected.get(row.peer_id());
        let state = match row.state() {
            State::Away => peer_repin::State::Away,
            _ if suspected.is_some() => peer_repin::State::Doubted,
            State::Draining => peer_repin::State::Draining,
            State::Healthy if assessment.ipfs_down.contains(row.peer_id()) => peer_repin::State::IpfsDown,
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
    let as_leader = |term| change_as_leader(repin, term, switch, &request);
    repin.cluster.at_leader(origin, &request, Retry::Never, as_leader).await
}

async fn change_as_leader(
    repin: &Repin,
    term: u64,
    switch: Switch,
    request: &RepinChangeCall,
) -> Result<RepinStatusReply> {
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
    if request.bytes_per_second.is_some() || request.default_bytes_per_second {
        let value = request.bytes_per_second.map(|rate| rate.to_string()).unwrap_or_default();
        repin.set(term, BYTES_PER_SECOND, value).await?;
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
    let as_leader = |term| maintain_as_leader(repin, term, peer, &request);
    repin.cluster.at_leader(origin, &request, Retry::Never, as_leader).await
}

async fn maintain_as_leader(repin: &Repin, term: u64, peer: PeerId, request: &MaintainCall) -> Result<MaintainReply> {
    let node_id = match repin.cluster.state.facts().peers.member(request.peer_id()) {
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
    let as_leader = |_term| async { Ok(local_unsatisfied(repin, &request)) };
    repin.cluster.at_leader(origin, &request, Retry::Never, as_leader).await
}

fn local_unsatisfied(repin: &Repin, request: &UnsatisfiedCall) -> UnsatisfiedReply {
    let limit = match usize::try_from(request.limit) {
        Ok(limit @ 1..=MAX_LISTED) => limit,
        Ok(_) | Err(_) => MAX_LISTED,
    };
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let status = repin.status.lock();
    let after = (std::ops::Bound::Excluded(CidBytes::from(request.after.clone())), std::ops::Bound::Unbounded);
    let mut rest = status.unsatisfied.listed.range(after);
    let listed = rest.by_ref().take(limit).map(|(cid, why)| UnsatisfiedItem {
        cid: cid.to_vec(),
        live: number(why.live),
        needed: number(why.needed),
        candidates: number(why.candidates),
        reason: why.reason.clone(),
    });
    UnsatisfiedReply { items: listed.collect(), more: rest.next().is_some(), total: status.unsatisfied.total }
}

/// Gives a pin to the peers that an operator has named.
pub async fn move_pin(repin: &Repin, request: MoveCall, origin: Origin) -> Result<Pin> {
    repin.cluster.at_leader(origin, &request, Retry::Never, |term| move_as_leader(repin, term, request.clone())).await
}

async fn move_as_leader(repin: &Repin, term: u64, mut request: MoveCall) -> Result<Pin> {
    request.peers.sort();
    request.peers.dedup();
    if request.peers.is_empty() {
        return Err(Error::invalid("peers: name at least one"));
    }

    let state = &repin.cluster.state;
    let read = || async { state.get(&request.cid).await.map_err(unreadable)?.ok_or_else(Error::not_in_pinset) };
    let facts = state.facts();
    let sites = repin.read_sites().await?;
    let pin = read().await?;
    let holders = repin.holders(&facts.peers);
    let named = PeerBytes::of_list(&request.peers);
    for peer in named.iter().filter(|peer| !pin.allocations().contains(peer)) {
        check_target(peer, &pin, &facts.peers, &holders, &sites)?;
    }

    let allocations = moves::named(&pin, named.to_vec(), &holders, &sites).map_err(Error::rejected)?;
    let change = moves::to(&pin, allocations, &holders);
    // The pin records the choice, because its copies would otherwise move back to restore the spread.
    let chosen = moves::with_choice(&pin, change, named);
    let put = storage::Put { pin: Some(chosen.clone()), expected_revision: pin.revision, ..Default::default() };
    if chosen == pin {
        // Nothing changes, but the answer is right only if this peer still leads.
        repin.cluster.raft.read_index_in_term(term).await?;
    } else if repin.change_pins(term, vec![put], |puts| Kind::PutMany(storage::PutMany { puts })).await? == 0 {
        return Err(Error::unavailable("the pin or its peers have just changed; try again"));
    }
    read().await
}

/// Fails if a peer cannot take a new copy of the pin.
fn check_target(peer: &PeerBytes, pin: &Pin, peers: &PeerTable, holders: &Holders, sites: &Sites) -> Result<()> {
    let name = peers.name(peer);
    let Some(row) = peers.member(peer) else {
        return Err(Error::not_found(format!("peer {name} is not a member of this cluster")));
    };
    if row.witness {
        return Err(Error::rejected(format!("{name} is a witness, which stores no content")));
    }
    if !holders.state_of(peer).counts() {
        return Err(Error::rejected(format!("{name} is away or draining, or its IPFS node is down")));
    }

    let has_blocks = pin.leaving().iter().any(|former| former == peer);
    let free_bytes = sites.free_bytes(peer);
    let is_full = sites.disk(peer).is_some_and(|disk| disk.full);
    if !has_blocks && (free_bytes < pin.size_bytes || is_full) {
        let size = size_text(pin.size_bytes);
        let free = size_text(free_bytes);
        return Err(Error::new(Code::StorageFull, format!("{name} has no room for {size}: it has {free} left")));
    }
    Ok(())
}
