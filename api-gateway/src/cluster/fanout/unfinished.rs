//! Finds the pins that do not have enough copies yet, by asking each peer which of its pins are not complete. The
//! answers can be large, so all requests of this gateway share the result.
//!
//! A pin is out of reach if none of the peers that hold it responds. consensus-svc lists these pins.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::call;
use pinfold_proto::connector::{UnfinishedCall, UnfinishedReply};
use pinfold_proto::consensus::HeldByOthersCall;
use pinfold_proto::types;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::copies::{Progress, combine, progress_of, progress_of_former};
use super::{Patience, Scope, is_former_holder, is_holder, storing};
use crate::cluster::{Cluster, READ_DEADLINE};

/// Maximum age of a shared result.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Maximum number of pins in a result. consensus-svc accepts no more CIDs in one search.
const MAX_PINS: usize = 10_000;
/// Creating the list of pins out of reach can take long. The list is then reused for this many times as long, and at
/// least for [`MAX_AGE`].
const COST_FACTOR: u32 = 10;

/// The progress of pins without enough copies, by CID. `None` if the progress is unknown until all holders are asked.
type Unfinished = HashMap<Vec<u8>, Option<Progress>>;

struct Latest {
    /// `None` if there are too many pins to list them.
    pins: Option<Arc<Unfinished>>,
    /// The result reflects the log up to this index.
    index: u64,
    at: Instant,
}

/// The pins that none of the peers in `answering` holds.
struct OutOfReach {
    answering: Vec<Vec<u8>>,
    /// `None` if there are too many pins to list them.
    cids: Option<Vec<Vec<u8>>>,
    at: Instant,
    /// Duration of the search.
    cost: Duration,
}

impl OutOfReach {
    /// Whether this result is still valid now that the peers in `answering` respond. These may be more peers than
    /// before, so the result may list pins that no longer belong there. This does no harm, because the progress of each
    /// listed pin is checked anyway.
    fn is_usable(&self, answering: &[Vec<u8>]) -> bool {
        self.at.elapsed() < MAX_AGE.max(self.cost * COST_FACTOR)
            && self.answering.iter().all(|peer| answering.contains(peer))
    }
}

/// The latest results. A refresh holds the lock, so only one runs at a time.
#[derive(Default)]
pub struct SharedUnfinished {
    latest: Mutex<Option<Latest>>,
    out_of_reach: Mutex<Option<OutOfReach>>,
}

impl SharedUnfinished {
    /// Returns the latest result. If it is too old or does not reflect the log up to `min_index`, awaits `refresh`.
    async fn get(&self, min_index: u64, refresh: impl Future<Output = Latest>) -> Option<Arc<Unfinished>> {
        let mut latest = self.latest.lock().await;
        if let Some(known) = &*latest
            && known.index >= min_index
            && known.at.elapsed() < MAX_AGE
        {
            return known.pins.clone();
        }
        latest.insert(refresh.await).pins.clone()
    }
}

/// Returns the progress of all pins without enough copies. The result may be up to [`MAX_AGE`] old, but reflects the
/// log up to `min_index`. Returns `None` if there are too many pins to list them.
pub async fn unfinished(cluster: &Cluster, min_index: u64) -> Option<Arc<Unfinished>> {
    cluster.unfinished.get(min_index, ask_all(cluster)).await
}

async fn ask_all(cluster: &Cluster) -> Latest {
    let members = storing(&cluster.view(), cluster.own, Scope::AllPeers);
    let index = cluster.min_index();
    let replies = join_all(members.iter().map(|peer| ask(cluster, peer, index))).await;
    let are_listed = replies.iter().flatten().all(|reply| !reply.more);
    let peers: Vec<(Vec<u8>, Option<UnfinishedReply>)> =
        members.iter().map(|peer| peer.peer_id.to_bytes()).zip(replies).collect();
    let answering = peers.iter().filter(|(_, reply)| reply.is_some()).map(|(peer, _)| peer.clone()).collect();
    let pins = match out_of_reach(cluster, answering, index).await {
        Some(cids) if are_listed => Some(merge(&peers, cids)).filter(|pins| pins.len() <= MAX_PINS),
        Some(_) | None => None,
    };
    Latest { pins: pins.map(Arc::new), index, at: Instant::now() }
}

/// Returns the pins that none of the peers in `answering` holds. Returns `None` if they cannot be listed.
async fn out_of_reach(cluster: &Cluster, answering: Vec<Vec<u8>>, min_index: u64) -> Option<Vec<Vec<u8>>> {
    if answering.is_empty() {
        return None;
    }
    let mut latest = cluster.unfinished.out_of_reach.lock().await;
    if let Some(known) = latest.as_ref().filter(|known| known.is_usable(&answering)) {
        return known.cids.clone();
    }
    let started = Instant::now();
    let request = HeldByOthersCall { peers: answering.clone(), min_index };
    let listed = call("list the pins out of reach", READ_DEADLINE, cluster.objects().held_by_others(request)).await;
    let listed = listed.inspect_err(|error| tracing::debug!(%error, "cannot list the pins out of reach")).ok();
    let cids = listed.filter(|reply| !reply.more).map(|reply| reply.cids);
    latest.insert(OutOfReach { answering, cids, at: Instant::now(), cost: started.elapsed() }).cids.clone()
}

/// Asks one peer for the pins that it has not completed. Returns `None` if it does not answer.
async fn ask(cluster: &Cluster, peer: &PeerInfo, min_index: u64) -> Option<UnfinishedReply> {
    if peer.state == PeerState::Away {
        return None;
    }
    let mut tracker = cluster.tracker(peer);
    let list = tracker.unfinished(UnfinishedCall { min_index });
    cluster.silent_peers.ask(&peer.peer_id, Patience::Short, "list unfinished pins", list).await.ok()
}

/// The pins that one peer must have, but has not completed.
struct List<'a> {
    /// The peer has processed the log up to this index.
    index: u64,
    unfinished: HashMap<&'a [u8], Progress>,
}

impl<'a> List<'a> {
    fn new(reply: &'a UnfinishedReply) -> List<'a> {
        let unfinished = reply.pins.iter().filter_map(|listed| {
            let progress = progress_of(TrackerStatus::from_proto(listed.status), listed.will_retry);
            Some((listed.pin.as_ref()?.cid.as_slice(), progress))
        });
        List { index: reply.index, unfinished: unfinished.collect() }
    }

    /// `unlisted` is the progress of a pin that the peer knows, but does not list.
    fn progress(&self, pin: &types::Pin, unlisted: Progress) -> Progress {
        match self.unfinished.get(pin.cid.as_slice()) {
            Some(progress) => *progress,
            // The peer does not know this version of the pin yet.
            None if self.index < pin.revision => Progress::Queued,
            None => unlisted,
        }
    }
}

/// Merges the replies of all peers. The reply of a peer that does not respond is `None`. `out_of_reach` contains the
/// pins that only such peers hold.
fn merge(peers: &[(Vec<u8>, Option<UnfinishedReply>)], out_of_reach: Vec<Vec<u8>>) -> Unfinished {
    let lists: Vec<(&[u8], Option<List>)> =
        peers.iter().map(|(peer, reply)| (peer.as_slice(), reply.as_ref().map(List::new))).collect();
    let mut latest: HashMap<&[u8], &types::Pin> = HashMap::new();
    let listed = peers.iter().filter_map(|(_, reply)| reply.as_ref()).flat_map(|reply| &reply.pins);
    for pin in listed.filter_map(|listed| listed.pin.as_ref()) {
        let known = latest.entry(&pin.cid).or_insert(pin);
        if known.revision < pin.revision {
            *known = pin;
        }
    }
    // The reply of a former holder does not show whether the holder still has a copy. Compute the progress for both
    // cases, and treat it as unknown if the results differ.
    let progress_if_former = |pin: &types::Pin, former: Progress| {
        let holders = lists.iter().filter(|(peer, _)| is_holder(pin, peer));
        let holders = holders.map(|(peer, list)| match is_former_holder(pin, peer) {
            true => progress_of_former(list.as_ref()?.progress(pin, former)),
            false => Some(list.as_ref()?.progress(pin, Progress::Pinned)),
        });
        combine(pin, &holders.collect::<Vec<Option<Progress>>>())
    };
    let incomplete = latest.into_values().filter_map(|pin| {
        let with_copies = progress_if_former(pin, Progress::Pinned);
        let without = progress_if_former(pin, Progress::Queued);
        let progress = (with_copies == without).then_some(without);
        // A request that needs fewer copies than the pin may be complete earlier.
        let is_same_for_all = pin.owner_options.len() <= 1;
        (progress != Some(Progress::Pinned)).then(|| (pin.cid.clone(), progress.filter(|_| is_same_for_all)))
    });
    incomplete.chain(out_of_reach.into_iter().map(|cid| (cid, None))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use pinfold_proto::connector::UnfinishedPin;

    use super::*;

    fn listed(cid: &[u8], revision: u64, status: TrackerStatus) -> UnfinishedPin {
        let options = Some(types::PinOptions { replication_factor_min: 2, ..types::PinOptions::default() });
        let allocations = [b"a", b"b", b"c"].map(|peer| peer.to_vec()).to_vec();
        let pin = types::Pin { cid: cid.to_vec(), allocations, revision, options, ..types::Pin::default() };
        UnfinishedPin { pin: Some(pin), status: status.to_proto().into(), will_retry: true }
    }

    #[test]
    fn only_pins_without_enough_copies_are_returned() {
        use TrackerStatus::{PinError, PinQueued, Pinning};
        let reply = |index: u64, pins: Vec<UnfinishedPin>| Some(UnfinishedReply { pins, more: false, index });
        let peers = vec![
            (b"a".to_vec(), reply(9, vec![listed(b"one", 1, PinError), listed(b"two", 1, Pinning)])),
            (b"b".to_vec(), reply(9, vec![listed(b"two", 1, PinQueued), listed(b"new", 9, PinQueued)])),
            // This peer has not received the newest pin yet.
            (b"c".to_vec(), reply(8, Vec::new())),
            (b"other".to_vec(), None),
        ];
        let expected = [
            (b"two".to_vec(), Some(Progress::Pinning)),
            (b"new".to_vec(), Some(Progress::Queued)),
            (b"lost".to_vec(), None),
        ];
        assert_eq!(merge(&peers, vec![b"lost".to_vec()]), HashMap::from(expected));
    }

    /// The former holder's reply does not say whether it still has a copy, so the pin may already be complete.
    #[test]
    fn the_progress_of_a_moving_pin_is_known_only_to_its_holders() {
        let mut moving = listed(b"moving", 1, TrackerStatus::Pinning);
        let pin = moving.pin.as_mut().unwrap();
        (pin.allocations, pin.leaving) = (vec![b"a".to_vec()], vec![b"b".to_vec()]);
        pin.options.as_mut().unwrap().replication_factor_min = 1;
        let reply = |pins: Vec<UnfinishedPin>| Some(UnfinishedReply { pins, more: false, index: 9 });
        let mut peers = vec![(b"a".to_vec(), reply(vec![moving])), (b"b".to_vec(), reply(Vec::new()))];
        assert_eq!(merge(&peers, Vec::new()), HashMap::from([(b"moving".to_vec(), None)]));
        peers[1].1 = None;
        assert_eq!(merge(&peers, Vec::new()), HashMap::from([(b"moving".to_vec(), Some(Progress::Pinning))]));
    }

    #[tokio::test(start_paused = true)]
    async fn pins_out_of_reach_are_searched_again_when_another_peer_fails() {
        let peers = [b"a".to_vec(), b"b".to_vec()];
        let cost = 5 * MAX_AGE;
        let known = OutOfReach { answering: peers[..1].to_vec(), cids: None, at: Instant::now(), cost };
        assert!(known.is_usable(&peers[..1]) && known.is_usable(&peers));
        assert!(!known.is_usable(&peers[1..]));
        tokio::time::advance(cost).await;
        assert!(known.is_usable(&peers), "the search was expensive");
        tokio::time::advance(COST_FACTOR * cost).await;
        assert!(!known.is_usable(&peers));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_result_that_is_recent_and_reflects_the_log() {
        let (shared, refreshes) = (SharedUnfinished::default(), AtomicU64::new(0));
        // Returns the number of refreshes so far. Each refresh sees one more log entry than the previous one.
        let get = async |min_index: u64| {
            let refresh = async {
                let index = refreshes.fetch_add(1, Ordering::Relaxed) + 1;
                tokio::task::yield_now().await;
                Latest { pins: None, index, at: Instant::now() }
            };
            shared.get(min_index, refresh).await;
            refreshes.load(Ordering::Relaxed)
        };
        assert_eq!(tokio::join!(get(0), get(1), get(0)), (1, 1, 1));
        assert_eq!(get(1).await, 1);
        assert_eq!(get(2).await, 2, "the first result does not include log entry 2");
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(get(0).await, 3, "the second result is too old");
    }
}
