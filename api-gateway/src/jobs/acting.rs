//! Decides which peer runs a job of the cluster. Contains only pure functions.
//!
//! Peers may disagree for a moment, so a job must be safe when two of them run it.

use pinfold_common::PeerId;
use pinfold_common::model::metric::PING;
use pinfold_common::model::peerset::{PeerInfo, View};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::monitor::Alert;

/// The leader acts. If it is not eligible, or while its monitor or its gateway is down, the first eligible peer acts whose
/// own are up. Peers on which another service is down come last.
pub fn acts(own: &PeerId, view: &View, alerts: &[Alert], is_eligible: impl Fn(&PeerInfo) -> bool) -> bool {
    acts_before(&[], own, view, alerts, is_eligible)
}

/// Like [`acts`]. The `limited` peers can do only a part of the job, and stand in only if no other peer can.
pub fn acts_before(
    limited: &[PeerId],
    own: &PeerId,
    view: &View,
    alerts: &[Alert],
    is_eligible: impl Fn(&PeerInfo) -> bool,
) -> bool {
    let has_alert = |peer: &PeerId, subjects: [&str; 2]| {
        let id = peer.to_bytes();
        let mut firing = alerts.iter().filter(|alert| alert.peer_id == id && alert.resolved_at.is_none());
        firing.any(|alert| subjects.contains(&alert.subject.as_str()))
    };
    let is_down = |peer: &PeerId| has_alert(peer, [PING, ServiceKind::Gateway.name()]);
    let is_impaired = |peer: &PeerId| has_alert(peer, [ServiceKind::Consensus.name(), ServiceKind::Connector.name()]);

    let Some(leader) = &view.leader else { return false };
    let eligible = view.peerset.peers.iter().filter(|peer| is_eligible(peer)).map(|peer| &peer.peer_id);
    let first =
        eligible.filter(|peer| !is_down(peer)).min_by_key(|peer| (is_impaired(peer), limited.contains(peer), **peer));
    let is_unable = is_down(leader) || view.peerset.get(leader).is_some_and(|leader| !is_eligible(leader));
    leader == own || is_unable && first == Some(own)
}

/// Whether a peer may stand in for the leader's gateway with lists and mirrors. Before 0.5.0, a peer never does, and a
/// leader does not know the conditions of changes.
pub fn may_stand_in_for_lists(peer: &PeerInfo, view: &View) -> bool {
    /// The minor wire version of `ChangeNameCall.as_read`.
    const CONDITIONS: u32 = 4;
    let knows_conditions = |peer: &PeerInfo| pinfold_common::rpc::wire_version::minor(&peer.wire_version) >= CONDITIONS;
    let leader = view.leader.as_ref().and_then(|leader| view.peerset.get(leader));
    knows_conditions(peer) && leader.is_some_and(knows_conditions)
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::peerset::PeerSet;
    use pinfold_common::security::identity::Identity;
    use pinfold_proto::types;

    use super::*;

    /// The positions of the peers that run the lists. The last peer leads.
    fn acting(wire_versions: [&str; 3], down: &[usize]) -> Vec<usize> {
        acting_beside(None, wire_versions, down)
    }

    /// The peer with the highest ID leads.
    fn view(wire_versions: [&str; 3]) -> View {
        let mut ids = [(); 3].map(|()| Identity::generate().peer_id);
        ids.sort();
        let row = |at: usize| types::Peer {
            peer_id: ids[at].to_bytes(),
            wire_version: wire_versions[at].to_owned(),
            ..types::Peer::default()
        };
        let peerset = PeerSet::try_from(types::PeerSet { peers: (0..3).map(row).collect(), ..Default::default() });
        View { leader: Some(ids[2]), peerset: peerset.unwrap(), ..View::default() }
    }

    /// `failed` is a further service that is down, with the position of its peer.
    fn acting_beside(failed: Option<(usize, ServiceKind)>, wire_versions: [&str; 3], down: &[usize]) -> Vec<usize> {
        let view = view(wire_versions);
        let ids: Vec<PeerId> = view.peerset.peers.iter().map(|peer| peer.peer_id).collect();
        let alert = |(at, service): (usize, ServiceKind)| Alert {
            peer_id: ids[at].to_bytes(),
            subject: service.name().to_owned(),
            ..Alert::default()
        };
        let alerts: Vec<Alert> = down.iter().map(|at| (*at, ServiceKind::Gateway)).chain(failed).map(alert).collect();
        let running = (0..3).filter(|at| !down.contains(at));
        running.filter(|at| acts(&ids[*at], &view, &alerts, |peer| may_stand_in_for_lists(peer, &view))).collect()
    }

    #[test]
    fn one_peer_stands_in_for_the_gateway_of_the_leader() {
        assert_eq!(acting(["1.4"; 3], &[]), [2]);
        assert_eq!(acting(["1.4"; 3], &[2]), [0]);
        assert_eq!(acting(["1.4"; 3], &[0, 2]), [1]);
        assert_eq!(acting(["1.3", "1.4", "1.4"], &[2]), [1]);
    }

    #[test]
    fn a_peer_that_lacks_a_service_stands_in_last() {
        for service in [ServiceKind::Consensus, ServiceKind::Connector] {
            assert_eq!(acting_beside(Some((0, service)), ["1.4"; 3], &[2]), [1]);
            assert_eq!(acting_beside(Some((0, service)), ["1.4"; 3], &[1, 2]), [0]);
        }
    }

    #[test]
    fn a_peer_that_can_do_only_a_part_of_the_job_stands_in_last() {
        let view = view(["1.4"; 3]);
        let ids: Vec<PeerId> = view.peerset.peers.iter().map(|peer| peer.peer_id).collect();
        let alerts = [Alert { peer_id: ids[2].to_bytes(), subject: PING.to_owned(), ..Alert::default() }];
        let acting = |limited: &[PeerId]| [0, 1].map(|at| acts_before(limited, &ids[at], &view, &alerts, |_| true));
        assert_eq!([acting(&ids[..1]), acting(&ids[..2])], [[false, true], [true, false]]);
    }

    #[test]
    fn a_leader_that_cannot_do_a_job_has_a_stand_in() {
        let view = view(["1.4"; 3]);
        let is_eligible = |peer: &PeerInfo| Some(peer.peer_id) != view.leader;
        let mut others = view.peerset.peers.iter().filter(|peer| is_eligible(peer));
        assert!(others.any(|peer| acts(&peer.peer_id, &view, &[], is_eligible)));
    }

    #[test]
    fn nobody_stands_in_for_a_leader_of_0_4_0() {
        assert!(acting(["1.4", "1.4", "1.3"], &[2]).is_empty());
    }
}
