//! Summarises the copies of a pin. Pure functions.

use pinfold_common::model::copies::{CopyState, Count, Purpose};
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::api::{FoundPin, PeerStatus};
use pinfold_proto::types;

use crate::api::web::controls::Tone;
use crate::api::web::text::count;

/// The colour and the text for the status of a copy.
pub fn label(status: TrackerStatus) -> (Tone, &'static str) {
    match status {
        TrackerStatus::Pinned => (Tone::Good, "complete"),
        TrackerStatus::Pinning => (Tone::Plain, "being fetched"),
        TrackerStatus::PinQueued => (Tone::Plain, "queued"),
        TrackerStatus::UnexpectedlyUnpinned => (Tone::Warning, "lost, will be fetched again"),
        TrackerStatus::PinError => (Tone::Bad, "failed"),
        TrackerStatus::UnpinError => (Tone::Bad, "removal failed"),
        TrackerStatus::ClusterError => (Tone::Warning, "no answer"),
        TrackerStatus::UnpinQueued | TrackerStatus::Unpinning => (Tone::Plain, "being removed"),
        TrackerStatus::Unpinned | TrackerStatus::Remote => (Tone::Plain, "no copy"),
        TrackerStatus::Sharded => (Tone::Plain, "sharded"),
        TrackerStatus::Undefined => (Tone::Plain, "unknown"),
    }
}

pub fn status_of(peer: &PeerStatus) -> TrackerStatus {
    TrackerStatus::from_proto(peer.status)
}

/// Returns the copies that the cluster wants to keep.
pub fn wanted<'a>(pin: Option<&types::Pin>, peers: &'a [PeerStatus]) -> Vec<&'a PeerStatus> {
    let is_wanted =
        |peer: &&PeerStatus| pin.is_none_or(|pin| pin.allocations.is_empty() || pin.allocations.contains(&peer.peer));
    peers.iter().filter(is_wanted).collect()
}

/// Describes all copies together, such as "1 of 2 copies".
pub fn summary(found: &FoundPin) -> (Tone, String) {
    if found.unpinned {
        return (Tone::Plain, "being removed".to_owned());
    }
    let peers = wanted(found.pin.as_ref(), &found.peers);
    let states = peers.iter().map(|peer| CopyState::of(status_of(peer)));
    let Count { complete, unknown, needed: all } = Count::of(-1, Purpose::Protection, states);
    if complete == all {
        return (if all == 0 { Tone::Warning } else { Tone::Good }, count(all as u64, "copy"));
    }
    let mut text = format!("{complete} of {}", count(all as u64, "copy"));
    if unknown > 0 {
        text += &format!(", {unknown} unknown");
    }
    match peers.iter().map(|peer| label(status_of(peer)).0).max() {
        // One copy is enough to read the content.
        Some(Tone::Bad) if complete > 0 => (Tone::Warning, text),
        Some(Tone::Bad | Tone::Warning) if complete == 0 => (Tone::Bad, text),
        Some(Tone::Warning) => (Tone::Warning, text),
        Some(Tone::Plain | Tone::Good | Tone::Bad) | None => (Tone::Plain, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_warns_if_a_copy_fails_and_more_so_if_there_is_no_other() {
        use TrackerStatus::{ClusterError, PinError, Pinned, Pinning};
        let of = |statuses: &[TrackerStatus]| {
            let peer = |status: &TrackerStatus| PeerStatus { status: status.to_proto().into(), ..Default::default() };
            summary(&FoundPin { peers: statuses.iter().map(peer).collect(), ..FoundPin::default() })
        };
        assert_eq!(of(&[Pinned, Pinned]), (Tone::Good, "2 copies".to_owned()));
        assert_eq!(of(&[Pinned, Pinning]), (Tone::Plain, "1 of 2 copies".to_owned()));
        assert_eq!(of(&[Pinned, PinError]), (Tone::Warning, "1 of 2 copies".to_owned()));
        assert_eq!(of(&[Pinned, ClusterError]), (Tone::Warning, "1 of 2 copies, 1 unknown".to_owned()));
        assert_eq!([of(&[ClusterError]).0, of(&[PinError, Pinning]).0], [Tone::Bad, Tone::Bad]);
        assert_eq!(summary(&FoundPin { unpinned: true, ..FoundPin::default() }).1, "being removed");
    }

    #[test]
    fn a_former_holder_that_does_not_respond_is_not_missing() {
        let peer = |id: u8, status: TrackerStatus| PeerStatus {
            peer: vec![id],
            status: status.to_proto().into(),
            ..PeerStatus::default()
        };
        let pin = types::Pin { allocations: vec![vec![1], vec![2]], ..types::Pin::default() };
        let peers =
            vec![peer(1, TrackerStatus::Pinned), peer(2, TrackerStatus::Pinned), peer(3, TrackerStatus::ClusterError)];
        let found = FoundPin { pin: Some(pin), peers, ..FoundPin::default() };
        assert_eq!(summary(&found), (Tone::Good, "2 copies".to_owned()));
    }
}
