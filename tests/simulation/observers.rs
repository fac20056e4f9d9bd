//! Helpers for simulated peers.

use std::time::Instant;

use monitor_svc::failure_detector::{FailureDetector, MemberState};
use pinfold_common::PeerId;
use pinfold_common::model::peerset::PeerState;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};

use consensus_svc::repin::plan::away::PeerReport;

/// Returns a peer ID that depends only on `number`. It does not contain a valid key.
pub fn peer_id(number: u64) -> PeerId {
    let mut bytes = vec![0, 36, 8, 1, 18, 32];
    bytes.extend([number as u8; 32]);
    PeerId::from_bytes(&bytes).expect("a peer ID")
}

/// Returns the command that creates a cluster with these peers as voters. Their node IDs are 1, 2, 3 and so on.
pub fn found_cluster(peers: &[PeerId]) -> Kind {
    let founder = |(node_id, peer): (u64, &PeerId)| types::Peer {
        peer_id: peer.to_bytes(),
        node_id,
        voter: true,
        ..types::Peer::default()
    };
    Kind::Found(storage::Found { cluster_id: b"c".to_vec(), founders: (1..).zip(peers).map(founder).collect() })
}

/// Returns what a monitor reports about a peer, or `None` if the monitor does not know the peer.
pub fn observation(
    detector: &FailureDetector,
    peer: &PeerId,
    logged: types::peer::State,
    now: Instant,
) -> Option<PeerReport> {
    let logged = match logged {
        types::peer::State::Away => PeerState::Away,
        types::peer::State::Healthy => PeerState::Healthy,
        types::peer::State::Draining => PeerState::Draining,
        types::peer::State::Removed => PeerState::Removed,
    };
    let verdict = detector.verdict(peer, logged, now)?;
    Some(PeerReport {
        is_alive: verdict.is_alive,
        is_suspect: verdict.state == MemberState::Suspect,
        ..PeerReport::default()
    })
}
