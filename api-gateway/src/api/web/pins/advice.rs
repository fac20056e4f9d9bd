//! Tells users what to do about a copy that is not complete. Pure functions.

use pinfold_common::model::phrases::needs_approval;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::api::PeerStatus;
use pinfold_proto::types::Reason;

use super::copies::status_of;

/// Returns an empty string if nothing is wrong.
pub fn advice(peer: &PeerStatus) -> &'static str {
    if needs_approval(peer) {
        return "Approve the removal under Activity, or pin the content again to keep it.";
    }
    match peer.reason() {
        Reason::NoProviders => {
            "Start an IPFS node that has the content and that this peer can reach, or add the files here. Then retry."
        }
        Reason::Stalled => {
            "Start an IPFS node that has the missing blocks, then retry. Blocks that have arrived are kept."
        }
        Reason::NodeDown if status_of(peer) == TrackerStatus::ClusterError => {
            "The Overview says what to do about the disk."
        }
        Reason::NodeDown => "Start the IPFS node of this peer. Copying then continues.",
        Reason::NodeTimeout => "Check the load and the log of this peer's IPFS node. Retries are automatic.",
        Reason::DiskFull => "Free disk space on this peer, or add another peer. Retries are automatic.",
        Reason::QueueFull => "No action is needed. This peer has many other pins to fetch first.",
        Reason::Refused => {
            "A denylist blocks the content, or the IPFS node does not support this CID or these options. See the error \
             message for details."
        }
        Reason::OverQuota => "Remove this pin or others, or ask an administrator for a larger quota. Then try again.",
        Reason::Damaged => {
            "Check the disk of this peer. If no other peer has a complete copy, add the same files again to repair it."
        }
        Reason::None => match status_of(peer) {
            TrackerStatus::ClusterError => {
                "Start this peer. If it stays down, the cluster makes new copies on other peers."
            }
            TrackerStatus::PinError | TrackerStatus::UnpinError => "You can retry now, or wait for the next attempt.",
            TrackerStatus::Undefined
            | TrackerStatus::Pinned
            | TrackerStatus::Pinning
            | TrackerStatus::Unpinning
            | TrackerStatus::Unpinned
            | TrackerStatus::Remote
            | TrackerStatus::PinQueued
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Sharded
            | TrackerStatus::UnexpectedlyUnpinned => "",
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_has_advice() {
        let peer = |status: TrackerStatus, reason: Reason| PeerStatus {
            status: status.to_proto().into(),
            reason: reason.into(),
            ..PeerStatus::default()
        };
        // Every number is tried, so that a new reason is included. With this status, only the reason can give advice.
        let reasons: Vec<Reason> = (1..1000).filter_map(|number| Reason::try_from(number).ok()).collect();
        assert!(reasons.contains(&Reason::OverQuota));
        for reason in reasons {
            assert!(advice(&peer(TrackerStatus::PinQueued, reason)).ends_with('.'), "{reason:?}");
        }
        assert!(!advice(&peer(TrackerStatus::ClusterError, Reason::None)).is_empty());
        assert!(advice(&peer(TrackerStatus::Pinned, Reason::None)).is_empty());
        let held = PeerStatus { error: "on hold".to_owned(), ..peer(TrackerStatus::UnpinQueued, Reason::None) };
        assert!(advice(&held).starts_with("Approve"));
    }
}
