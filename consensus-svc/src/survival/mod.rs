//! Says what the cluster would survive. It asks all members on the spot, and takes the pins from the census, so the time
//! does not depend on their number. Works without a leader.

pub mod only_copies;
pub mod outages;
mod room;
pub mod selection;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::zone;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::incomplete_copy::State as CopyState;
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::standing_client::StandingClient;
use pinfold_proto::consensus::{IdentifyCall, ReadinessCall, ReadinessReply};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::peer::State;
use pinfold_proto::types::{Outage, Peer, Placed, SurvivalCall, SurvivalReply};
use tokio::time::{Instant, timeout};

use self::outages::{IncompletePin, MAX_NAMED, Member, Situation};
use crate::cluster::view::{self, List, Patience};
use crate::cluster::{Cluster, unreadable};
use crate::pinset::census::Census;
use crate::pinset::{PeerTable, machine_of};
use crate::repin::plan::sites::Sites;

/// Timeout for the answer of one service.
const ANSWER_DEADLINE: Duration = Duration::from_secs(2);
/// The same for a member that asks others first.
const STANDING_DEADLINE: Duration = Duration::from_secs(3);
/// Maximum time to wait until the pins have been counted after a start.
const CENSUS_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum time to search for pins to name, if the census has no examples.
const SEARCH_DEADLINE: Duration = Duration::from_secs(3);
/// Number of pins read at once.
const PAGE: usize = 500;

/// `is_ready` says whether this peer is ready.
pub async fn assess(cluster: &Cluster, is_ready: bool, request: SurvivalCall) -> Result<SurvivalReply> {
    let census = census(cluster).await?;
    let peers = &cluster.state.facts().peers;
    if peers.members().next().is_none() {
        return Err(Error::unavailable("this peer does not know the members of its cluster yet"));
    }
    let (mut members, answers) = ask_members(cluster, peers, is_ready, census.index).await?;
    if !is_ready && members.iter().any(|member| member.placed.follows) {
        return Err(Error::unavailable("this peer is behind the others, so it may not know all pins; ask another one"));
    }
    let stopped = selection::select(&members, &request.without)?;
    let placed = members.iter().map(|member| member.placed.clone()).collect();
    for at in &stopped {
        let member = &mut members[*at];
        if peers.member(member.placed.peer_id()).is_some_and(|row| row.state() != State::Away) {
            member.assume_serving();
        }
    }
    let incomplete = incomplete_pins(cluster, answers).await?;

    let chosen = stopped.clone();
    let computing = tokio::task::spawn_blocking(move || {
        let situation = Situation::new(members, &without(census, &incomplete), &incomplete);
        let outages = match chosen.as_slice() {
            [] => situation.single_outages(),
            chosen => vec![situation.outage(Scope::Chosen, "", chosen)],
        };
        (situation, outages)
    });
    let (situation, mut outages) =
        computing.await.map_err(|error| Error::internal(format!("compute the outages: {error}")))?;
    if let [outage] = outages.as_mut_slice()
        && outage.unreadable_pins > 0
        && outage.unreadable_cids.is_empty()
    {
        name_some_pins(cluster, &situation, &stopped, outage).await?;
    }
    let min_copies = usize::try_from(cluster.config.factors.min).unwrap_or(0);
    for outage in &mut outages {
        outage.new_pins_refused = situation.refuses_new_pins(outage, min_copies);
    }
    let members = situation.members();
    Ok(SurvivalReply {
        at_most: members.iter().any(|member| member.placed.serves && !member.has_confirmed),
        peers: placed,
        outages,
    })
}

async fn census(cluster: &Cluster) -> Result<Arc<Census>> {
    let census = timeout(CENSUS_DEADLINE, cluster.state.census()).await;
    census.map_err(|_| Error::unavailable("this peer is still counting its pins; try again"))?.map_err(unreadable)
}

/// A pin that has changed since the census stays in it, which can only make the result worse.
fn without(mut census: Arc<Census>, incomplete: &[IncompletePin]) -> Arc<Census> {
    let index = census.index;
    for IncompletePin { pin, .. } in incomplete.iter().filter(|incomplete| incomplete.pin.revision <= index) {
        Arc::make_mut(&mut census).change(Some(pin), None);
    }
    census
}

/// Returns the members, and the lists of incomplete copies by peer ID. The lists cover the log up to `index`.
async fn ask_members(
    cluster: &Cluster,
    peers: &PeerTable,
    is_ready: bool,
    index: u64,
) -> Result<(Vec<Member>, Vec<(PeerBytes, Arc<List>)>)> {
    let ask = async |row: &Peer| {
        let is_own = row.node_id == cluster.node_id;
        if row.state() == State::Away && !is_own {
            return (ReadinessReply::default(), None);
        }
        let follows =
            async { if is_own { standing(cluster, is_ready).await } else { ask_standing(cluster, row).await } };
        let copies = async {
            if row.witness {
                None
            } else {
                view::update(cluster, peers, row.peer_id(), index, Patience::Full).await.ok()
            }
        };
        tokio::join!(follows, copies)
    };
    let mut monitor = cluster.own_monitor();
    let monitored =
        call("ask the monitor for the zones of the peers", ANSWER_DEADLINE, monitor.verdicts(VerdictsCall {}));
    let (monitored, answers) = tokio::join!(monitored, join_all(peers.members().map(ask)));
    let monitored = monitored?;
    let sites: Sites = monitored.sites.into_iter().collect();
    let zone_tag = zone::tag_or_default(&cluster.config.repin.failure_domain);

    let stragglers: Vec<PeerBytes> =
        answers.iter().flat_map(|(standing, _)| PeerBytes::from_list(standing.stragglers.clone())).collect();
    let mut members = Vec::new();
    let mut lists = Vec::new();
    for (row, (standing, copies)) in peers.members().zip(answers) {
        let follows = standing.ready && !stragglers.contains(row.peer_id());
        let verdict = monitored.verdicts.iter().find(|verdict| verdict.peer_id == row.peer_id);
        let copies = copies.filter(|copies| !copies.is_node_down && !verdict.is_some_and(|verdict| verdict.ipfs_down));
        let placed = Placed {
            peer_id: row.peer_id.clone(),
            peername: peers.name(row.peer_id()),
            machine: machine_of(row).to_owned(),
            zone: verdict.and_then(|verdict| zone::in_tags(&verdict.tags, zone_tag)).unwrap_or_default().to_owned(),
            voter: row.voter,
            witness: row.witness,
            follows,
            serves: copies.is_some(),
        };
        members.push(Member {
            placed,
            has_confirmed: copies.as_ref().is_some_and(|copies| copies.confirms(index)),
            room_bytes: peers.can_take(row.peer_id()).then(|| sites.room_bytes(row.peer_id())),
            unreachable: PeerBytes::from_list(standing.unreachable),
        });
        lists.extend(copies.map(|copies| (row.peer_id().clone(), copies)));
    }
    members.sort_by_cached_key(|Member { placed, .. }| {
        (placed.zone.clone(), placed.machine.clone(), placed.peername.clone())
    });
    Ok((members, lists))
}

/// What this peer answers when another one assesses the cluster.
pub async fn standing(cluster: &Cluster, is_ready: bool) -> ReadinessReply {
    let facts = cluster.state.facts();
    let is_voter = facts.peers.node(cluster.node_id).is_some_and(|own| own.voter);
    let is_tried = |row: &&Peer| is_voter && row.voter && row.node_id != cluster.node_id && row.state() != State::Away;
    let try_link = async |row: &Peer| {
        let channel = peer_from_bytes(&row.peer_id).and_then(|peer| cluster.consensus_channel(&peer)).ok()?;
        let asked =
            call("reach a voter", ANSWER_DEADLINE, MembershipClient::new(channel).identify(IdentifyCall {})).await;
        asked.is_err().then(|| row.peer_id.clone())
    };
    let unreachable =
        join_all(facts.peers.members().filter(is_tried).map(try_link)).await.into_iter().flatten().collect();
    let stragglers = cluster.stragglers().into_iter().map(|straggler| straggler.peer_id).collect();
    ReadinessReply { ready: is_ready, stragglers, unreachable }
}

async fn ask_standing(cluster: &Cluster, row: &Peer) -> ReadinessReply {
    let Ok(channel) = peer_from_bytes(&row.peer_id).and_then(|peer| cluster.consensus_channel(&peer)) else {
        return ReadinessReply::default();
    };
    let mut client = StandingClient::new(channel);
    let asked = call("ask a member whether it is ready", STANDING_DEADLINE, client.readiness(ReadinessCall {})).await;
    asked.unwrap_or_default()
}

async fn incomplete_pins(cluster: &Cluster, lists: Vec<(PeerBytes, Arc<List>)>) -> Result<Vec<IncompletePin>> {
    let mut reports: HashMap<CidBytes, Vec<(PeerBytes, CopyState)>> = HashMap::new();
    for (peer, list) in lists {
        for (cid, copy) in list.copies.iter() {
            reports.entry(cid.clone()).or_default().push((peer.clone(), copy.state()));
        }
    }
    let cids: Vec<CidBytes> = reports.keys().cloned().collect();
    let mut pins = Vec::with_capacity(cids.len());
    for page in cids.chunks(PAGE) {
        for (cid, pin) in cluster.state.get_many(page).await.map_err(unreadable)? {
            pins.push(IncompletePin { pin, reports: reports.remove(&cid).unwrap_or_default() });
        }
    }
    Ok(pins)
}

/// Reads the pins of the stopped peers until it finds some that would be unreadable.
async fn name_some_pins(
    cluster: &Cluster,
    situation: &Situation,
    stopped: &[usize],
    outage: &mut Outage,
) -> Result<()> {
    let deadline = Instant::now() + SEARCH_DEADLINE;
    for peer in &outage.peers {
        let mut after = 0;
        while Instant::now() < deadline {
            let page = cluster.state.allocated_to(peer, after, PAGE).await.map_err(unreadable)?;
            let found = page.iter().filter(|held| situation.depends_on(&held.pin, stopped));
            outage.unreadable_cids.extend(found.take(MAX_NAMED).map(|held| held.pin.cid.clone()));
            if !outage.unreadable_cids.is_empty() {
                return Ok(());
            }
            let Some(last) = page.last() else { break };
            after = last.row;
        }
    }
    Ok(())
}
