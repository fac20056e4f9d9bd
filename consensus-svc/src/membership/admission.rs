//! Admits peers to this cluster, on the leader.

use std::collections::BTreeSet;

use pinfold_common::address::{multiaddr_of, parse_multiaddr};
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::rpc::wire_version;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::{JoinCall, JoinReply, LeaderAddress};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use super::checks::responding;
use super::secret_change::SecretChange;
use super::{Membership, clones, has_same_description, propose, rendezvous, replacement};
use crate::cluster::{Cluster, Origin, Route};
use crate::config::{KnownPeer, MAX_NAME_BYTES};
use crate::pinset::privacy;
use crate::pinset::{PeerTable, versions};
use crate::raft::Admitter;
use crate::store::Facts;

/// Maximum number of multiaddresses that a peer may announce.
const MAX_MULTIADDRESSES: usize = 32;

/// Admits the caller as a member, or updates its row in the peerset. If another peer leads, returns that peer's
/// address. The caller must then contact that peer, because only a direct connection proves the identity of the caller.
pub async fn admit(membership: &Membership, request: JoinCall, caller: PeerId) -> Result<JoinReply> {
    let cluster = &membership.cluster;
    let facts = cluster.state.facts();
    if facts.cluster_id.is_empty() {
        return Err(not_founded(cluster, &request, &caller));
    }
    check_joiner(&cluster.config.wire_version, &request, &facts, &caller)?;
    // If two peers joined each other's clusters at the same time, both clusters would be lost.
    if request.node_id == 0 && membership.is_joining_other_cluster() {
        return Err(membership.joining_other_cluster());
    }
    if let Some(original_address) = original_of(cluster, &facts.peers, &request, &caller).await {
        tracing::warn!(peer = %caller, original_address, "a clone of a running member has asked for its place");
        return Ok(JoinReply { original_address, ..JoinReply::default() });
    }
    connect_to_new_address(cluster, &facts.peers, &request, &caller);
    match cluster.route(Origin::Own).await? {
        Route::Local { term } => admit_here(membership, request, caller, term).await,
        Route::Remote(leader) => {
            let address = cluster.consensus_address(&leader)?;
            let leader = Some(LeaderAddress { peer_id: leader.to_bytes(), address });
            Ok(JoinReply { leader, ..JoinReply::default() })
        }
    }
}

/// The address of the caller's node, if another process runs there.
async fn original_of(cluster: &Cluster, peers: &PeerTable, request: &JoinCall, caller: &PeerId) -> Option<String> {
    let is_other_member = |row: &&types::Peer| row.peer_id == caller.to_bytes() && *caller != cluster.own;
    let row = peers.node(request.node_id).filter(is_other_member).filter(|_| request.instance != 0)?;
    let address = row.addresses.as_ref()?.consensus.clone();
    clones::has_other_instance(&cluster.channels, caller, &address, request.instance).await.then_some(address)
}

/// Makes Raft use a member's new address immediately. The new address enters the peerset only when a majority has
/// committed it, and without this member there may be no majority.
fn connect_to_new_address(cluster: &Cluster, peers: &PeerTable, request: &JoinCall, caller: &PeerId) {
    let Some(addresses) = &request.addresses else { return };
    let is_own = |row: &&types::Peer| row.peer_id == caller.to_bytes();
    let Some(row) = peers.node(request.node_id).filter(is_own) else { return };
    if row.addresses.as_ref().is_none_or(|known| known.consensus != addresses.consensus) {
        rendezvous::redirect(
            cluster,
            row.node_id,
            &KnownPeer { peer_id: *caller, host_port: addresses.consensus.clone() },
        );
    }
}

/// Returns the error for a peer that wants to join before this cluster exists. If the two peers have different lists in
/// `init_peerset`, the error says so.
fn not_founded(cluster: &Cluster, request: &JoinCall, caller: &PeerId) -> Error {
    if request.cluster_id.is_empty() || request.cluster_id == cluster.raft.cluster_id() {
        return Error::unavailable("this cluster does not exist yet, because its founders are still starting");
    }
    let list: Vec<String> = cluster.config.init_peerset.iter().map(PeerId::to_string).collect();
    Error::new(
        Code::Incompatible,
        format!(
            "peer {caller} founds cluster {} and peer {} founds cluster {}: consensus.raft.init_peerset must be the \
             same on all founders, and on peer {} it is [{}]",
            hex::encode(&request.cluster_id),
            cluster.own,
            hex::encode(cluster.raft.cluster_id()),
            cluster.own,
            list.join(", ")
        ),
    )
}

/// Checks a join request.
fn check_joiner(own_version: &str, request: &JoinCall, facts: &Facts, joiner: &PeerId) -> Result<()> {
    let Facts { cluster_id, peers, settings, .. } = facts;
    let theirs = shorten(&request.wire_version);
    if !wire_version::are_compatible(&request.wire_version, own_version) {
        return Err(Error::new(
            Code::Incompatible,
            format!("join: peer {joiner} speaks wire version {theirs} and this cluster speaks {own_version}"),
        ));
    }
    let required = versions::required(settings).max(versions::PREVIOUS_RELEASE);
    if wire_version::minor(&request.wire_version) < required {
        return Err(Error::new(
            Code::Incompatible,
            format!(
                "join: peer {joiner} speaks wire version {theirs}, but this cluster uses features that need at least \
                 minor version {required}: install the release of the other peers"
            ),
        ));
    }
    if request.stores_in_kubo && facts.has_private {
        let why =
            "this cluster has private content, and Kubo gives every block to anybody; set ipfs.backend to embedded";
        return Err(Error::new(
            Code::Incompatible,
            format!("join: peer {joiner} stores its blocks in Kubo, but {why}"),
        ));
    }
    check_description(request)?;
    if !request.cluster_id.is_empty() && request.cluster_id != *cluster_id {
        return Err(Error::new(
            Code::Incompatible,
            format!(
                "join: peer {joiner} belongs to cluster {} and this is cluster {}",
                hex::encode(&request.cluster_id),
                hex::encode(cluster_id)
            ),
        ));
    }
    if request.node_id != 0 && peers.is_removed(request.node_id) {
        return Err(Error::new(
            Code::Removed,
            format!("peer {joiner}, node {}, was removed from this cluster", request.node_id),
        ));
    }
    Ok(())
}

/// Checks the addresses, name and version that a peer announces. A peer with an unusable address could never become a
/// voter, and every request that goes to all peers would fail.
fn check_description(request: &JoinCall) -> Result<()> {
    let addresses = request.addresses.clone().unwrap_or_default();
    for (service, address) in [
        ("consensus", addresses.consensus),
        ("monitor", addresses.monitor),
        ("connector", addresses.connector),
        ("gateway", addresses.gateway),
    ] {
        multiaddr_of(&address).map_err(|error| error.context(format!("join: addresses.{service}")))?;
    }
    if request.multiaddresses.len() > MAX_MULTIADDRESSES {
        return Err(Error::invalid(format!(
            "join: multiaddresses: {} given, at most {MAX_MULTIADDRESSES} allowed",
            request.multiaddresses.len()
        )));
    }
    for text in &request.multiaddresses {
        parse_multiaddr(text).map_err(|error| error.context("join: multiaddresses"))?;
    }
    let texts = [&request.name, &request.machine, &request.version, &request.wire_version];
    let longest = texts.map(String::len).into_iter().max().unwrap_or(0);
    if longest > MAX_NAME_BYTES {
        return Err(Error::invalid(format!(
            "join: name, machine or version is {longest} bytes long, at most {MAX_NAME_BYTES} allowed"
        )));
    }
    Ok(())
}

async fn admit_here(membership: &Membership, request: JoinCall, joiner: PeerId, term: u64) -> Result<JoinReply> {
    let cluster = &membership.cluster;
    // Hold this lock from the check below until the admission, so that no change of the cluster secret begins in
    // between.
    let _admitting = membership.admissions.lock().await;
    let facts = cluster.state.facts();
    let existing = facts.peers.member(&joiner.into());
    if existing.is_none() {
        let is_changing = SecretChange::of(&facts.settings).is_some_and(|change| change.is_running());
        if is_changing || cluster.tls.secrets().accepted.len() > 1 {
            return Err(Error::unavailable(
                "join: no new peer is admitted while the cluster secret is being changed; see ctl secret rotate",
            ));
        }
        let old = replacement::predecessor(&facts, &request, &joiner)?;
        refuse_taken_address(&facts.peers, &request, old)?;
        if let Some(old) = old {
            replacement::make_way(membership, old, &request, &joiner, term).await?;
        }
    }
    if let Some(row) = existing.filter(|row| request.node_id == 0 && row.node_id == request.renews) {
        replacement::make_way(membership, row, &request, &joiner, term).await?;
    } else if request.node_id == 0
        && let Some(row) = existing
        && has_had_data(cluster, row)
    {
        if responding(cluster, &BTreeSet::from([row.node_id]), 1).await == 1 {
            return Err(Error::rejected(format!(
                "join: a member with the identity {joiner} is running already; stop it first, or give each peer an \
                 identity.json of its own"
            )));
        }
        // A peer that lost its log must not vote under its old node ID, because it could contradict its earlier votes.
        // It becomes a new node.
        tracing::warn!(peer = %joiner, node = row.node_id, "the peer joins without its data: removing its old node");
        replacement::record_heir(cluster, term, row.node_id, &joiner).await?;
        let remove =
            storage::Remove { peer_id: row.peer_id.clone(), node_id: row.node_id, ..storage::Remove::default() };
        match propose(cluster, term, Kind::Remove(remove)).await {
            // Another request has removed the old node in the meantime.
            Err(error) if error.code == Code::Removed => {}
            removed => drop(removed?),
        }
    }
    if privacy::stores_in_kubo(&facts.settings, &joiner.into()) != request.stores_in_kubo {
        let mark = privacy::kubo_mark(&joiner.into(), request.stores_in_kubo);
        propose(cluster, term, Kind::Setting(mark)).await?;
    }
    if privacy::was_used(&facts.settings) && (existing.is_none() || request.node_id == 0) {
        propose(cluster, term, Kind::Setting(privacy::unlisted_mark(&joiner.into(), true))).await?;
    }

    let peer = types::Peer {
        peer_id: joiner.to_bytes(),
        node_id: request.node_id,
        name: request.name,
        addresses: request.addresses,
        multiaddresses: request.multiaddresses,
        version: request.version,
        wire_version: request.wire_version,
        witness: request.witness,
        machine: request.machine,
        ..types::Peer::default()
    };
    // If the row is unchanged, no log entry is needed.
    let row = match existing.filter(|row| has_same_description(row, &peer)) {
        Some(row) => row.clone(),
        None => {
            let admitted = propose(cluster, term, Kind::PeerJoin(storage::PeerJoin { peer: Some(peer) })).await?;
            admitted.ok_or_else(|| Error::internal("join: the command returned no row"))?
        }
    };
    let facts = cluster.state.facts();
    let own = Admitter {
        identity: &cluster.config.identity,
        node_id: cluster.node_id,
        proof: &cluster.raft.introduction().proof,
    };
    Ok(JoinReply {
        leader: None,
        cluster_id: facts.cluster_id.clone(),
        node_id: row.node_id,
        peerset: Some(facts.peers.to_set(&facts.cluster_id, facts.lineage)),
        proof: own.admit(&facts.cluster_id, row.node_id, &row.peer_id)?,
        term,
        original_address: String::new(),
    })
}

/// Refuses a peer that announces the address of a member. If that member is still running, it would receive the
/// requests for the new peer. `replaced` is about to be removed.
fn refuse_taken_address(peers: &PeerTable, request: &JoinCall, replaced: Option<&types::Peer>) -> Result<()> {
    let Some(address) = request.addresses.as_ref().map(|addresses| &addresses.consensus) else { return Ok(()) };
    let is_there = |row: &&types::Peer| row.addresses.as_ref().is_some_and(|own| own.consensus == *address);
    match peers.members().filter(|row| replaced.is_none_or(|old| old.node_id != row.node_id)).find(is_there) {
        None => Ok(()),
        Some(row) => Err(Error::rejected(format!(
            "join: {address} is the address of member {}; announce another one \
             (services.consensus.announce_multiaddress), or, if that peer no longer exists, take its place with the \
             invitation of `ctl peers invite --replace {0}`",
            peer_from_bytes(&row.peer_id)?
        ))),
    }
}

/// Whether the member has ever acknowledged a log entry. If not, it probably missed the answer to its first join
/// request, and may keep its node ID.
fn has_had_data(cluster: &Cluster, row: &types::Peer) -> bool {
    let status = cluster.raft.status().borrow().clone();
    row.voter
        || status.followers.get(&row.node_id).is_some_and(|follower| follower.matched.is_some_and(|index| index > 0))
}

#[cfg(test)]
mod tests {
    use pinfold_proto::WIRE_VERSION;
    use pinfold_proto::types::peer::State;

    use super::super::supervise::tests::{peer_id, table};
    use super::*;

    #[test]
    fn joiners_with_a_wrong_version_cluster_or_node_are_refused() {
        let peers = table(&[(1, State::Healthy), (3, State::Removed)]);
        let facts = Facts { cluster_id: b"here".to_vec(), peers, ..Facts::default() };
        let there = || "127.0.0.1:1".to_owned();
        let addresses =
            types::ServiceAddresses { consensus: there(), monitor: there(), connector: there(), gateway: there() };
        let good = JoinCall { wire_version: WIRE_VERSION.into(), addresses: Some(addresses), ..JoinCall::default() };
        let check =
            |request: JoinCall| check_joiner(WIRE_VERSION, &request, &facts, &peer_id(3)).map_err(|error| error.code);
        assert_eq!(check(good.clone()), Ok(()));
        assert_eq!(check(JoinCall { addresses: None, ..good.clone() }), Err(Code::InvalidArgument));
        assert_eq!(check(JoinCall { multiaddresses: vec!["/x".into()], ..good.clone() }), Err(Code::InvalidArgument));
        assert_eq!(check(JoinCall { wire_version: "0.9".into(), ..good.clone() }), Err(Code::Incompatible));
        let long = format!("1.{}9", "0".repeat(MAX_NAME_BYTES));
        assert_eq!(check(JoinCall { wire_version: long, ..good.clone() }), Err(Code::InvalidArgument));
        assert_eq!(check(JoinCall { cluster_id: b"there".into(), ..good.clone() }), Err(Code::Incompatible));
        assert_eq!(check(JoinCall { node_id: 3, ..good.clone() }), Err(Code::Removed));
        assert_eq!(check(JoinCall { wire_version: "1.5".into(), ..good.clone() }), Err(Code::Incompatible));
        // Once the cluster uses features that are new in this release, peers with the previous one can no longer join.
        let older = JoinCall { wire_version: format!("1.{}", versions::PREVIOUS_RELEASE), ..good };
        assert_eq!(check(older.clone()), Ok(()));
        let upgraded = Facts { settings: versions::settings_of_new_state(), ..facts.clone() };
        let refused = check_joiner(WIRE_VERSION, &older, &upgraded, &peer_id(3)).unwrap_err();
        assert!(refused.code == Code::Incompatible && refused.message.contains("minor version"), "{refused}");
    }
}
