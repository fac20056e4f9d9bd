//! Removes the node whose place a joining peer takes, on the leader.
//!
//! The leader first records the joining peer as the heir of that node. After a crash between the removal and the
//! admission, this record lets the same peer, and no other one, complete its join. It also makes `repin` hand over the pins.

use std::collections::BTreeSet;

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::consensus::JoinCall;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use super::checks::{check_others_are_majority, responding};
use super::departure::{Condition, remove_if_quorum_remains};
use super::{Membership, invitations, propose};
use crate::cluster::Cluster;
use crate::repin::plan::heirs;
use crate::store::Facts;
use crate::survival;

/// The member that a joining peer replaces: the one in its invitation, or one at its address that is being removed.
pub(super) fn predecessor<'a>(
    facts: &'a Facts,
    request: &JoinCall,
    joiner: &PeerId,
) -> Result<Option<&'a types::Peer>> {
    let peers = &facts.peers;
    let bytes = joiner.to_bytes();
    if request.node_id != 0 || peers.member(PeerBytes::of(&bytes)).is_some() {
        return Ok(None);
    }
    if request.renews != 0 {
        if heirs::is_heir(&facts.settings, request.renews, joiner) {
            return Ok(None);
        }
        return Err(Error::new(Code::Removed, format!("peer {joiner} was removed from this cluster")));
    }
    match peers.node(request.replaces) {
        Some(old) if !peers.is_removed(old.node_id) => {
            if invitations::is_valid(&facts.settings, old.node_id, request.invitation) {
                return Ok(Some(old));
            }
            Err(Error::rejected(format!(
                "join: this invitation has ended, because it was withdrawn, {0} has returned, the secret has changed, or the cluster was recovered; \
                 `ctl peers invite --replace {0}` prints a new one",
                old.name
            )))
        }
        // A former member may still have the invitation with which it has once joined.
        Some(old)
            if !heirs::is_heir(&facts.settings, old.node_id, joiner) && !peers.was_removed(PeerBytes::of(&bytes)) =>
        {
            Err(Error::rejected(format!(
                "join: {} has been replaced or removed already, so this invitation is used up; `ctl peers invite` \
                 prints a new one",
                old.name
            )))
        }
        Some(_) | None => {
            let address = request.addresses.as_ref().map(|addresses| &addresses.consensus);
            Ok(peers.members().find(|row| row.removing && row.addresses.as_ref().map(|own| &own.consensus) == address))
        }
    }
}

/// `old` is the node of another peer, or the joiner's own one.
pub(super) async fn make_way(
    membership: &Membership,
    old: &types::Peer,
    request: &JoinCall,
    joiner: &PeerId,
    term: u64,
) -> Result<()> {
    let cluster = &membership.cluster;
    let name = cluster.state.facts().peers.name(old.peer_id());
    let refused = |why: String| Error::rejected(format!("join: this peer cannot take the place of {name}: {why}"));
    if request.witness && !old.witness {
        return Err(refused("a witness stores no content".to_owned()));
    }
    if responding(cluster, &BTreeSet::from([old.node_id]), 1).await == 1 {
        return Err(refused("that peer is running; stop it first".to_owned()));
    }
    check_others_are_majority(cluster, old.node_id).await.map_err(|error| refused(error.message))?;
    if !request.may_give_up_copies && !old.witness && old.peer_id != joiner.to_bytes() {
        let outage = survival::only_copies::count(cluster, old.peer_id()).await?;
        if outage.unreadable_pins > 0 {
            let example = outage.unreadable_cids.first().and_then(|cid| cid_from_bytes(cid).ok());
            return Err(refused(format!(
                "it has the only copy of {}{}. Start the peers with other copies, or start this peer with every \
                 old data disk that has them, or give up these copies with `ctl peers invite --replace {name} --force`",
                count(outage.unreadable_pins, "pin"),
                example.map(|cid| format!(", such as {cid}")).unwrap_or_default()
            )));
        }
    }
    record_heir(cluster, term, old.node_id, joiner).await?;
    tracing::warn!(old = name, node = old.node_id, new = %joiner, "a joining peer takes the place of a node");
    remove_if_quorum_remains(membership, old, term, Condition::None).await
}

pub(super) async fn record_heir(cluster: &Cluster, term: u64, node_id: u64, heir: &PeerId) -> Result<()> {
    let record = storage::Setting { key: heirs::key(node_id), value: heir.to_string() };
    propose(cluster, term, Kind::Setting(record)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::peer::State;

    use super::super::supervise::tests::{peer_id, table};
    use super::*;

    #[test]
    fn an_invitation_replaces_one_node_once_and_a_removed_peer_does_not_renew_itself() {
        let mut facts =
            Facts { peers: table(&[(1, State::Healthy), (2, State::Away), (3, State::Removed)]), ..Facts::default() };
        let old = |facts: &Facts, request: JoinCall, joiner: u8| {
            let found = predecessor(facts, &request, &peer_id(joiner));
            found.map(|row| row.map(|row| row.node_id)).map_err(|error| error.code)
        };
        let replacing = |replaces| JoinCall { replaces, ..JoinCall::default() };
        let renewing = || JoinCall { renews: 3, ..JoinCall::default() };
        assert_eq!(old(&facts, replacing(2), 9), Ok(Some(2)));
        assert_eq!(old(&facts, replacing(2), 1), Ok(None), "a member has had its turn");
        assert_eq!(old(&facts, replacing(3), 9), Err(Code::Rejected));
        assert_eq!(old(&facts, renewing(), 3), Err(Code::Removed));

        facts.settings.insert(heirs::key(3), peer_id(9).to_string());
        assert_eq!(old(&facts, replacing(3), 9), Ok(None), "the leader has failed after the removal");
        assert_eq!(old(&facts, replacing(3), 8), Err(Code::Rejected));
        facts.settings.insert(heirs::key(3), peer_id(3).to_string());
        assert_eq!(old(&facts, renewing(), 3), Ok(None));

        let there = || JoinCall { addresses: facts.peers.rows[&2].addresses.clone(), ..JoinCall::default() };
        let (before, after) = (there(), there());
        assert_eq!(old(&facts, before, 9), Ok(None));
        facts.peers.rows.get_mut(&2).unwrap().removing = true;
        assert_eq!(old(&facts, after, 9), Ok(Some(2)));
    }
}
