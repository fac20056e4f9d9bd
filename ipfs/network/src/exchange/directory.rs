//! What this node knows about the providers of CIDs. HTTP and bitswap share it, and so do all pins: who has sent one pin
//! often has the next, so recent providers get a head start before the routers and the DHT are asked.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use pinfold_base::Cid;
use reqwest::Url;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::routers::{LookUp, Routers, gateway_url};

/// Number of CIDs whose providers are remembered, and for how long.
const MAX_ENTRIES: u64 = 1024;
const ENTRY_TTL: Duration = Duration::from_secs(600);

/// Time for which overlapping requests still share a look-up that has not led to a block.
const STALE_TTL: Duration = Duration::from_secs(2);

/// Maximum number of gateways in each list of an entry.
const MAX_GATEWAYS: usize = 16;

/// Number of gateways that count as recent, and for how long after its last block a provider does.
const MAX_RECENT: usize = 4;
const RECENT_TIME: Duration = Duration::from_secs(60);

/// Head start of the connected nodes if one of them is a recent provider, as in Kubo.
const NODE_HEAD_START: Duration = Duration::from_secs(1);

/// Maximum head start of gateways. It ends earlier when they have answered.
const GATEWAY_HEAD_START: Duration = Duration::from_secs(4);

/// Interval at which waiting requests look for changes.
pub(super) const CHANGE_INTERVAL: Duration = Duration::from_millis(50);

pub struct Directory {
    pub(super) routers: Routers,
    entries: Cache<Cid, Arc<Entry>>,
    recent: Mutex<Recent>,
}

/// Who has lately sent a block of any DAG, and when.
#[derive(Default)]
struct Recent {
    /// The latest first.
    gateways: VecDeque<(Url, Instant)>,
    node_at: Option<Instant>,
}

/// The providers of one root or block.
struct Entry {
    created: Instant,
    /// Counts the running requests to gateways.
    requests: TaskTracker,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    interests: usize,
    /// The look-up at the routers, and when it began.
    look_up: Option<(LookUp, Instant)>,
    /// The look-up has not led to a block, so the next attempt needs a new one.
    is_stale: bool,
    /// The gateways that have sent blocks of this DAG, and those that the DHT has named; the latest first.
    senders: VecDeque<Url>,
    from_dht: VecDeque<Url>,
}

/// The wish to know the providers of a CID. A look-up without a result ends when the last interest in it is dropped.
pub struct Interest<'a> {
    directory: &'a Directory,
    cid: Cid,
    entry: Arc<Entry>,
}

fn put_first(gateways: &mut VecDeque<Url>, gateway: Url) {
    gateways.retain(|known| *known != gateway);
    gateways.push_front(gateway);
    gateways.truncate(MAX_GATEWAYS);
}

impl Directory {
    pub fn new(routers: Routers) -> Directory {
        let entries = Cache::builder().max_capacity(MAX_ENTRIES).eviction_policy(EvictionPolicy::lru());
        Directory { routers, entries: entries.time_to_idle(ENTRY_TTL).build(), recent: Mutex::default() }
    }

    pub fn interest(&self, cid: Cid) -> Interest<'_> {
        let entry = self.entries.get_with(cid, || {
            Arc::new(Entry { created: Instant::now(), requests: TaskTracker::new(), state: Mutex::default() })
        });
        entry.state.lock().interests += 1;
        Interest { directory: self, cid, entry }
    }

    /// Records that a connected node has sent a block over bitswap.
    pub fn node_has_sent(&self) {
        self.recent.lock().node_at = Some(Instant::now());
    }

    fn has_recent_node(&self) -> bool {
        self.recent.lock().node_at.is_some_and(|at| at.elapsed() < RECENT_TIME)
    }

    pub(super) fn recent_gateways(&self) -> Vec<Url> {
        let recent = self.recent.lock();
        recent.gateways.iter().filter(|(_, at)| at.elapsed() < RECENT_TIME).map(|(url, _)| url.clone()).collect()
    }
}

impl Interest<'_> {
    /// Waits while providers that are already known may still send the block.
    pub async fn head_start(&self) {
        let started = Instant::now();
        while self.running_look_up().is_none() {
            let nodes_may_send = self.directory.has_recent_node() && self.entry.created.elapsed() < NODE_HEAD_START;
            let gateways_may_send = !self.entry.requests.is_empty() && started.elapsed() < GATEWAY_HEAD_START;
            if !nodes_may_send && !gateways_may_send {
                return;
            }
            sleep(CHANGE_INTERVAL).await;
        }
    }

    /// Asks the routers, unless they have been asked lately.
    pub fn look_up(&self) -> LookUp {
        let mut state = self.entry.state.lock();
        let ttl = if state.is_stale { STALE_TTL } else { ENTRY_TTL };
        state.look_up.take_if(|(look_up, started)| started.elapsed() >= ttl && look_up.result().is_some());
        if state.look_up.is_none() {
            state.is_stale = false;
        }
        let start = || (self.directory.routers.find(&self.cid), Instant::now());
        state.look_up.get_or_insert_with(start).0.clone()
    }

    fn running_look_up(&self) -> Option<LookUp> {
        self.entry.state.lock().look_up.as_ref().map(|(look_up, _)| look_up.clone())
    }

    /// Takes the HTTP addresses of a provider that the DHT has named. They pass the same checks as those from routers.
    pub fn add_from_dht(&self, addresses: &[Multiaddr]) {
        let gateways = addresses.iter().filter_map(|address| gateway_url(&address.to_string()));
        for gateway in gateways.filter(|gateway| self.directory.routers.permits(gateway)) {
            put_first(&mut self.entry.state.lock().from_dht, gateway);
        }
    }

    pub(super) fn gateways_from_dht(&self) -> Vec<Url> {
        self.entry.state.lock().from_dht.iter().cloned().collect()
    }

    /// All gateways that have sent blocks of this DAG, or are said to provide it.
    pub(super) fn gateways(&self) -> Vec<Url> {
        let state = self.entry.state.lock();
        let from_routers = state.look_up.iter().flat_map(|(look_up, _)| look_up.gateways());
        state.senders.iter().cloned().chain(from_routers).chain(state.from_dht.iter().cloned()).collect()
    }

    /// Counts a request to a gateway until the result is dropped.
    pub(super) fn count_request(&self) -> TaskTrackerToken {
        self.entry.requests.token()
    }

    /// Records that a gateway has sent a block of this DAG.
    pub(super) fn gateway_has_sent(&self, gateway: Url) {
        put_first(&mut self.entry.state.lock().senders, gateway.clone());
        let mut recent = self.directory.recent.lock();
        recent.gateways.retain(|(known, _)| *known != gateway);
        recent.gateways.push_front((gateway, Instant::now()));
        recent.gateways.truncate(MAX_RECENT);
    }

    /// Makes the next attempt ask the routers again.
    pub(super) fn mark_as_stale(&self) {
        self.entry.state.lock().is_stale = true;
    }
}

impl Drop for Interest<'_> {
    fn drop(&mut self) {
        let mut state = self.entry.state.lock();
        state.interests -= 1;
        if state.interests == 0 {
            let is_stale = std::mem::take(&mut state.is_stale);
            state.look_up.take_if(|(look_up, _)| is_stale || !look_up.is_worth_keeping());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::Trust;

    #[tokio::test(start_paused = true)]
    async fn a_failed_look_up_is_repeated_although_requests_overlap() {
        let directory = Directory::new(Routers::none(Trust::OnlyPublic).unwrap());
        let interest = directory.interest(*crate::tests::block(1, 10).cid());
        let age_after = async |time| {
            tokio::time::advance(time).await;
            interest.look_up();
            interest.entry.state.lock().look_up.as_ref().unwrap().1.elapsed()
        };
        assert_eq!([age_after(STALE_TTL).await, age_after(STALE_TTL).await], [Duration::ZERO, STALE_TTL]);
        interest.mark_as_stale();
        assert_eq!([age_after(STALE_TTL).await, age_after(STALE_TTL).await], [Duration::ZERO, STALE_TTL]);
    }
}
