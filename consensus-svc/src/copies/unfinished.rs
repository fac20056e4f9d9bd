//! Lists the pins that may not have enough copies yet, so that a search of the Pinning Service API by status need not
//! examine all the others. All searches share the result.
//!
//! A pin is out of reach if none of its holders confirms its copies.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::model::copies::{CopyState, min_factor};
use pinfold_common::model::progress::Progress;
use pinfold_proto::connector::incomplete_copy::Activity;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::peer::State;
use pinfold_proto::types::{Peer, Pin};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::is_holder;
use crate::cluster::Cluster;
use crate::cluster::view::{self, List, Patience};
use crate::store::Result;

/// Maximum age of a shared result.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Maximum number of pins in a result. A search accepts no more CIDs.
const MAX_PINS: usize = 10_000;
/// Maximum number of pins with an incomplete copy that are read for a result.
const MAX_READ: usize = 3 * MAX_PINS;
/// Number of pins read at once.
const PAGE: usize = 500;
/// Finding the pins out of reach can take long. They are then reused for this many times as long, and at least for
/// [`MAX_AGE`].
const COST_FACTOR: u32 = 10;

/// The progress of each pin. `None` if it is unknown until the holders are asked.
pub type Pins = HashMap<CidBytes, Option<Progress>>;

/// The storing members. A peer that has not answered has no list.
type Lists<'a> = [(&'a PeerBytes, Option<Arc<List>>)];

/// The latest results. A refresh holds the lock, so only one runs at a time.
#[derive(Default)]
pub struct Unfinished(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    latest: Option<Latest>,
    out_of_reach: Option<OutOfReach>,
}

struct Latest {
    pins: Option<Arc<Pins>>,
    /// The result reflects the log up to this index.
    index: u64,
    at: Instant,
}

/// The pins that none of the peers in `confirming` holds.
struct OutOfReach {
    confirming: Vec<Vec<u8>>,
    /// At most one more than [`MAX_PINS`].
    cids: Vec<CidBytes>,
    at: Instant,
    /// Duration of the search.
    cost: Duration,
}

impl OutOfReach {
    /// More peers may confirm than before. The result then lists too many pins, which are merely examined.
    fn is_usable(&self, confirming: &[Vec<u8>]) -> bool {
        self.at.elapsed() < MAX_AGE.max(self.cost * COST_FACTOR)
            && self.confirming.iter().all(|peer| confirming.contains(peer))
    }
}

impl Unfinished {
    /// The result may be up to [`MAX_AGE`] old, but reflects the log up to `min_index`, which this peer must have applied.
    /// `None` if the pins cannot be listed.
    pub async fn list(&self, cluster: &Cluster, min_index: u64) -> Result<Option<Arc<Pins>>> {
        let asked_at = Instant::now();
        let mut kept = self.0.lock().await;
        if let Some(latest) =
            kept.latest.as_ref().filter(|latest| latest.index >= min_index && asked_at < latest.at + MAX_AGE)
        {
            return Ok(latest.pins.clone());
        }
        let index = cluster.state.applied_index();
        let pins = kept.find(cluster, index).await?.filter(|pins| pins.len() <= MAX_PINS).map(Arc::new);
        kept.latest = Some(Latest { pins: pins.clone(), index, at: Instant::now() });
        Ok(pins)
    }
}

impl Kept {
    async fn find(&mut self, cluster: &Cluster, index: u64) -> Result<Option<Pins>> {
        let facts = cluster.state.facts();
        let rows: Vec<&Peer> = facts.peers.storing().collect();
        let ask = async |row: &Peer| {
            if row.state() == State::Away {
                return None;
            }
            view::update(cluster, &facts.peers, row.peer_id(), index, Patience::Short).await.ok()
        };
        let mut questions = Vec::new();
        for row in &rows {
            questions.push(ask(row));
        }
        let lists: Vec<_> = rows.iter().map(|row| row.peer_id()).zip(join_all(questions).await).collect();

        let mut confirming = Vec::new();
        let mut reported = HashSet::new();
        for (peer, list) in &lists {
            let Some(list) = list else { continue };
            if !list.covers(0) {
                return Ok(None);
            }
            if list.confirms(index) {
                confirming.push(peer.to_vec());
            }
            reported.extend(list.copies.keys().cloned());
        }
        if confirming.is_empty() || reported.len() > MAX_READ {
            return Ok(None);
        }

        let mut pins = Pins::new();
        for page in Vec::from_iter(reported).chunks(PAGE) {
            for (cid, pin) in cluster.state.get_many(page).await? {
                let progress = progress_of(&pin, &lists);
                if progress != Some(Progress::Pinned) {
                    pins.insert(cid, progress);
                }
            }
        }
        let out_of_reach = self.out_of_reach(cluster, confirming).await?;
        pins.extend(out_of_reach.into_iter().map(|cid| (cid, None)));
        Ok(Some(pins))
    }

    async fn out_of_reach(&mut self, cluster: &Cluster, confirming: Vec<Vec<u8>>) -> Result<Vec<CidBytes>> {
        if let Some(known) = self.out_of_reach.as_ref().filter(|known| known.is_usable(&confirming)) {
            return Ok(known.cids.clone());
        }
        let started = Instant::now();
        let cids = CidBytes::from_list(cluster.state.held_by_others(&confirming, MAX_PINS + 1).await?);
        self.out_of_reach =
            Some(OutOfReach { confirming, cids: cids.clone(), at: Instant::now(), cost: started.elapsed() });
        Ok(cids)
    }
}

/// `None` unless the lists alone decide it.
fn progress_of(pin: &Pin, lists: &Lists) -> Option<Progress> {
    let mut holders = Vec::new();
    for (peer, list) in lists.iter().filter(|(peer, _)| is_holder(pin, peer)) {
        let progress = match list {
            Some(list) => Some(progress_on(pin, list)?),
            None => None,
        };
        let is_former = pin.leaving().contains(peer);
        holders.push(if is_former { progress.and_then(Progress::of_former_holder) } else { progress });
    }
    // A request that needs fewer copies than the pin may be complete earlier.
    let is_same_for_all = pin.owner_options.len() <= 1;
    Some(Progress::combine(min_factor(pin), &holders))
        .filter(|progress| is_same_for_all || *progress == Progress::Pinned)
}

fn progress_on(pin: &Pin, list: &List) -> Option<Progress> {
    match list.state_of(pin) {
        CopyState::Complete => Some(Progress::Pinned),
        CopyState::Unknown => None,
        CopyState::Incomplete => match list.copies[pin.cid()].activity() {
            Activity::Unknown => None,
            Activity::Waiting => Some(Progress::Queued),
            Activity::Running => Some(Progress::Pinning),
            Activity::GivenUp => Some(Progress::Failed),
        },
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::connector::{IncompleteCall, IncompleteCopy, IncompleteReply};
    use pinfold_proto::types::PinOptions;

    use super::*;

    /// Each letter is a holder: `p`inned, `f`etching, `q`ueued, `x` given up, `b`ehind, `o`f 0.5.0 without a copy, `-` no
    /// answer. Capitals are former holders.
    fn progress(minimum: i32, holders: &str) -> Option<Progress> {
        let options = Some(PinOptions { replication_factor_min: minimum, ..PinOptions::default() });
        let mut pin = Pin { cid: vec![1], revision: 9, options, ..Pin::default() };
        let peers: Vec<PeerBytes> = (0..holders.len()).map(|number| vec![number as u8].into()).collect();
        let mut lists = Vec::new();
        for (peer, letter) in peers.iter().zip(holders.chars()) {
            if letter.is_uppercase() { &mut pin.leaving } else { &mut pin.allocations }.push(peer.to_vec());
            let activity = match letter.to_ascii_lowercase() {
                'f' => Some(Activity::Running),
                'q' => Some(Activity::Waiting),
                'x' => Some(Activity::GivenUp),
                'o' => Some(Activity::Unknown),
                _ => None,
            };
            let copy =
                |activity: Activity| IncompleteCopy { cid: vec![1], activity: activity.into(), ..Default::default() };
            let index = Some(if letter == 'b' { 8 } else { 9 });
            let reply = IncompleteReply { copies: Vec::from_iter(activity.map(copy)), index, ..Default::default() };
            let now = std::time::Instant::now();
            let list = List::new(now).after(&IncompleteCall { limit: 9, ..Default::default() }, reply, now);
            lists.push((peer, (letter != '-').then(|| Arc::new(list))));
        }
        progress_of(&pin, &lists)
    }

    #[test]
    fn the_lists_decide_the_progress_unless_a_copy_is_unknown() {
        use Progress::{Failed, Pinned, Pinning, Queued};
        for (minimum, holders, expected) in [
            (2, "ppx", Some(Pinned)),
            (2, "pfq", Some(Pinning)),
            (2, "pq-", Some(Queued)),
            (2, "pxx", Some(Failed)),
            (1, "fP", Some(Pinned)),
            (1, "qF", Some(Queued)),
            (2, "pbq", None),
            (2, "po", None),
        ] {
            assert_eq!(progress(minimum, holders), expected, "{minimum} {holders}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pins_out_of_reach_are_searched_again_when_another_peer_fails() {
        let peers = [b"a".to_vec(), b"b".to_vec()];
        let cost = 5 * MAX_AGE;
        let known = OutOfReach { confirming: peers[..1].to_vec(), cids: Vec::new(), at: Instant::now(), cost };
        assert!(known.is_usable(&peers[..1]) && known.is_usable(&peers));
        assert!(!known.is_usable(&peers[1..]));
        tokio::time::advance(cost).await;
        assert!(known.is_usable(&peers), "the search was expensive");
        tokio::time::advance(COST_FACTOR * cost).await;
        assert!(!known.is_usable(&peers));
    }
}
