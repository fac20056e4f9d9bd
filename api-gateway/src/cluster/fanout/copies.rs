//! Decides whether pins have enough copies, based on the reports of the peers that hold them.

use std::collections::{HashMap, HashSet};

use futures::future::join_all;
use pinfold_common::model::copies::min_factor;
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::model::progress::Progress;
use pinfold_common::model::status::{TrackerStatus, explanation};
use pinfold_common::time::Timestamp;
use pinfold_proto::connector::TrackerStatusCall;
use pinfold_proto::{api, types};

use super::{Patience, Scope, error_entry, is_former_holder, is_holder, storing, tracker_entry};
use crate::cluster::Cluster;

/// Maximum number of peers that an explanation names.
const MAX_EXPLAINED: usize = 5;

/// Progress of a pin, and what the peers without a complete copy are doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies {
    pub progress: Progress,
    /// What each holder without a copy is doing. Empty if the pin has enough copies.
    pub explanation: String,
}

/// Asks the peers that hold these pins (at most 1000), and returns the progress of each pin.
pub async fn copies(cluster: &Cluster, pins: &[types::Pin], patience: Patience) -> Vec<Copies> {
    let members = storing(&cluster.view(), cluster.own, Scope::AllPeers);
    let min_index = pins.iter().map(|pin| pin.revision).max().unwrap_or(0);
    let answers = join_all(members.iter().map(|peer| infos(cluster, peer, pins, min_index, patience))).await;
    let peers: Vec<(Vec<u8>, &PeerInfo)> = members.iter().map(|peer| (peer.peer_id.to_bytes(), peer)).collect();
    pins.iter()
        .map(|pin| {
            let holders = peers.iter().zip(&answers).filter(|((id, _), _)| is_holder(pin, id));
            let holders: Vec<Holder> = holders
                .map(|((id, peer), answer)| Holder {
                    name: if peer.name.is_empty() { peer.peer_id.to_string() } else { peer.name.clone() },
                    is_former: is_former_holder(pin, id),
                    info: answer.as_ref().and_then(|infos| infos.get(&pin.cid)),
                })
                .collect();
            assess(pin, &holders)
        })
        .collect()
}

/// Returns the status of each of these pins (at most 1000) on its holders, as of the log index `min_index`.
pub async fn status_on_holders(
    cluster: &Cluster,
    pins: &[types::Pin],
    scope: Scope,
    min_index: u64,
) -> Vec<Vec<api::PeerStatus>> {
    let members = storing(&cluster.view(), cluster.own, scope);
    let asking = join_all(members.iter().map(|peer| infos(cluster, peer, pins, min_index, Patience::Full)));
    let (answers, directory) = tokio::join!(asking, cluster.directory());
    let entries = |pin: &types::Pin| {
        let holders = members.iter().zip(&answers).filter(|(peer, _)| is_holder(pin, &peer.peer_id.to_bytes()));
        let entry = |(peer, answer): (&PeerInfo, &Option<HashMap<Vec<u8>, types::PinInfo>>)| match answer
            .as_ref()
            .and_then(|infos| infos.get(&pin.cid))
        {
            Some(info) => tracker_entry(&peer.peer_id, info, &directory),
            None => error_entry(&peer.peer_id, "the peer does not respond", Timestamp::now(), &directory),
        };
        holders.map(entry).collect()
    };
    pins.iter().map(entries).collect()
}

/// Asks one peer about the pins that it holds. Returns `None` if it does not answer.
async fn infos(
    cluster: &Cluster,
    peer: &PeerInfo,
    pins: &[types::Pin],
    min_index: u64,
    patience: Patience,
) -> Option<HashMap<Vec<u8>, types::PinInfo>> {
    let id = peer.peer_id.to_bytes();
    let held: HashSet<&Vec<u8>> = pins.iter().filter(|pin| is_holder(pin, &id)).map(|pin| &pin.cid).collect();
    if held.is_empty() {
        return Some(HashMap::new());
    }
    if peer.state == PeerState::Away {
        return None;
    }
    let request = TrackerStatusCall { cids: held.into_iter().cloned().collect(), min_index, with_verified: false };
    let mut tracker = cluster.tracker(peer);
    let status = tracker.status(request);
    let reply = cluster.silent_peers.ask(&peer.peer_id, patience, "read the status of pins", status).await;
    let infos =
        reply.inspect_err(|error| tracing::debug!(peer = %peer.peer_id, %error, "no status of pins")).ok()?.infos;
    Some(infos.into_iter().map(|info| (info.cid.clone(), info)).collect())
}

/// A peer that must have a copy, or a former holder that may still have one.
struct Holder<'a> {
    name: String,
    is_former: bool,
    /// The status of the pin on this peer. `None` if the peer does not answer.
    info: Option<&'a types::PinInfo>,
}

impl Holder<'_> {
    fn progress(&self) -> Option<Progress> {
        let info = self.info?;
        let progress = progress_of(TrackerStatus::from_proto(info.status), info.next_try.is_some())?;
        if self.is_former { progress.of_former_holder() } else { Some(progress) }
    }

    /// Says what the peer is doing, in full sentences, with the error of its last attempt.
    fn explain(&self) -> String {
        let none =
            types::PinInfo { status: TrackerStatus::ClusterError.to_proto().into(), ..types::PinInfo::default() };
        let info = self.info.unwrap_or(&none);
        let status = TrackerStatus::from_proto(info.status);
        let reason = info.reason();
        let mut text = format!("{}: {}", self.name, explanation(status, reason, info.next_try.is_some()));
        if status == TrackerStatus::Pinning {
            text += &format!(" Blocks so far: {}.", info.blocks);
        }
        if let Some(at) = info.last_block {
            text += &format!(" Last block: {}.", Timestamp::from(at));
        }
        if !info.error.is_empty() {
            text += &format!(" Error: {}.", info.error);
        }
        if let Some(at) = info.next_try {
            text += &format!(" Next attempt: {}.", Timestamp::from(at));
        }
        text
    }
}

/// Returns the progress of a pin on one peer, if it is known. `will_retry` says whether a peer that failed will try again.
fn progress_of(status: TrackerStatus, will_retry: bool) -> Option<Progress> {
    match status {
        TrackerStatus::ClusterError => None,
        TrackerStatus::Pinned => Some(Progress::Pinned),
        TrackerStatus::Pinning => Some(Progress::Pinning),
        TrackerStatus::PinError if !will_retry => Some(Progress::Failed),
        TrackerStatus::PinError
        | TrackerStatus::Undefined
        | TrackerStatus::UnpinError
        | TrackerStatus::Unpinning
        | TrackerStatus::Unpinned
        | TrackerStatus::Remote
        | TrackerStatus::PinQueued
        | TrackerStatus::UnpinQueued
        | TrackerStatus::Sharded
        | TrackerStatus::UnexpectedlyUnpinned => Some(Progress::Queued),
    }
}

fn assess(pin: &types::Pin, holders: &[Holder]) -> Copies {
    let progress = Progress::combine(min_factor(pin), &holders.iter().map(Holder::progress).collect::<Vec<_>>());
    if progress == Progress::Pinned {
        return Copies { progress, explanation: String::new() };
    }
    let stuck = holders.iter().filter(|holder| !holder.is_former && holder.progress() != Some(Progress::Pinned));
    let texts: Vec<String> = stuck.take(MAX_EXPLAINED).map(Holder::explain).collect();
    Copies { progress, explanation: texts.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(status: TrackerStatus, next_try: Option<types::Time>) -> types::PinInfo {
        let error = if status == TrackerStatus::PinError { "no providers" } else { "" };
        types::PinInfo {
            status: status.to_proto() as i32,
            error: error.to_owned(),
            attempt_count: 3,
            next_try,
            ..types::PinInfo::default()
        }
    }

    /// Each letter is a holder: `p`inned, `f`etching, `q`ueued, `r`etrying, `x` given up, `-` no answer. A former
    /// holder has a copy (`P`) or none (`N`).
    fn assessed(minimum: i32, holders: &str) -> Copies {
        let infos: Vec<Option<types::PinInfo>> = holders
            .chars()
            .map(|letter| match letter {
                'p' | 'P' => Some(info(TrackerStatus::Pinned, None)),
                'N' => Some(info(TrackerStatus::Remote, None)),
                'f' => Some(info(TrackerStatus::Pinning, None)),
                'q' => Some(info(TrackerStatus::PinQueued, None)),
                'r' => Some(info(TrackerStatus::PinError, Some(types::Time { seconds: 1_790_000_000, nanos: 0 }))),
                'x' => Some(info(TrackerStatus::PinError, None)),
                _ => None,
            })
            .collect();
        let options = types::PinOptions { replication_factor_min: minimum, ..types::PinOptions::default() };
        let pin = types::Pin { options: Some(options), ..types::Pin::default() };
        let numbered = (1..).zip(holders.chars()).zip(&infos);
        let all: Vec<Holder> = numbered
            .map(|((number, letter), info)| Holder {
                name: format!("p{number}"),
                is_former: letter.is_uppercase(),
                info: info.as_ref(),
            })
            .collect();
        assess(&pin, &all)
    }

    // guarantees: L5
    #[test]
    fn a_pin_with_enough_copies_is_pinned_even_if_other_holders_fail() {
        use Progress::{Failed, Pinned, Pinning, Queued};
        for (minimum, holders, expected) in [
            (2, "ppx", Pinned),
            (2, "pp-", Pinned),
            (2, "p--", Pinned),
            (2, "pxx", Failed),
            (2, "pqx", Queued),
            (2, "pfx", Pinning),
            (1, "rx", Queued),
            (1, "--", Queued),
            (1, "x-", Failed),
            (1, "fP", Pinned),
            (1, "fN", Pinning),
            (2, "p-N", Pinned),
            (-1, "pprrx", Queued),
            (-1, "ppprx", Pinned),
            (-1, "", Queued),
        ] {
            assert_eq!(assessed(minimum, holders).progress, expected, "{minimum} {holders}");
        }
    }

    #[test]
    fn an_explanation_names_the_holders_without_a_copy() {
        assert_eq!(assessed(1, "px").explanation, "");
        assert!(assessed(1, "Nf").explanation.starts_with("p2: "));
        assert_eq!(
            assessed(3, "prx-").explanation,
            "p2: The last attempt to pin the content failed. It will be retried. Error: no providers. Next attempt: \
             2026-09-21T14:13:20Z. p3: All attempts to pin the content failed, and no further retries are scheduled. \
             Error: no providers. p4: This peer did not respond: it is down or unreachable."
        );
    }

    /// A queued pin can have an error, for example because the IPFS node is down. This does not mean that an attempt
    /// has failed.
    #[test]
    fn a_queued_pin_is_not_explained_as_failed() {
        let info = types::PinInfo {
            status: TrackerStatus::PinQueued.to_proto().into(),
            reason: types::Reason::NodeDown.into(),
            error: "the IPFS node is down".to_owned(),
            ..types::PinInfo::default()
        };
        let text = Holder { name: "p1".to_owned(), is_former: false, info: Some(&info) }.explain();
        let expected = "p1: The content is queued for pinning. The IPFS node of this peer is down.";
        assert!(text.starts_with(expected) && !text.contains("failed"), "{text}");
    }
}
