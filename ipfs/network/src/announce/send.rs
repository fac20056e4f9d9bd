//! Sends the keys that are due to their closest servers. One look-up serves all keys of a region.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use pinfold_base::worker::Run;
use pinfold_base::{Cid, Error, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::store::{Lane, position_of_block};
use super::{Inner, failed, now};
use crate::Content;
use crate::dht::{CLOSEST, Position, Region, explore, position_of};
use crate::swarm::Contact;

/// For each lane, the key space has 2 to the power of this many slices, which are worked on at the same time.
const LANES: [(Lane, u32); 2] = [(Lane::Roots, 4), (Lane::Sweep, 3)];

/// Number of keys in a region from which exploring it is cheaper than a look-up for each key.
const KEYS_TO_EXPLORE: u32 = 4;

/// Number of keys that are sent together, and how often that is done before the region is explored again. The buffers
/// of each connection grow to the size of a page.
const PAGE_KEYS: u32 = 256;
const PAGES: usize = 32;

/// Time after which keys that have failed are tried again during the same run. While new pins arrive, a run never ends.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

/// Interval at which a run looks for new keys in the slices that it has finished.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// What a step has done.
struct Step {
    announced: u64,
    /// The position of the last key that it has tried.
    last: Position,
    failure: Option<Error>,
}

type Slice = (Lane, Region);

const NO_ADDRESS: &str = "this node has no public address; run `ctl doctor`";

impl Inner {
    /// Returns when no key is due any more, except for those that have failed, or when an operator starts a new run.
    pub(super) async fn send_all(self: &Arc<Self>, content: &Arc<dyn Content>, run: &mut Run) -> Result<()> {
        let slices = LANES
            .into_iter()
            .flat_map(|(lane, bits)| (0..1 << bits).map(move |number| (lane, Region::numbered(number, bits))));
        // A slice may be begun again after this time. It is `None` while a step runs.
        let mut free_at: HashMap<Slice, Option<Instant>> = slices.map(|slice| (slice, Some(Instant::now()))).collect();
        let mut steps = JoinSet::new();
        let mut outcome = Ok(());
        let start = |steps: &mut JoinSet<_>, slice: Slice, range: RangeInclusive<Position>, has_failed: bool| {
            let inner = self.clone();
            let content = content.clone();
            steps.spawn(async move { (slice, has_failed, inner.step(&*content, slice.0, range).await) });
        };
        while !self.sending.is_requested() {
            for (slice, free_at) in &mut free_at {
                if free_at.take_if(|at| *at <= Instant::now()).is_some() {
                    start(&mut steps, *slice, slice.1.range(), false);
                }
            }
            let ended = tokio::select! {
                ended = steps.join_next() => ended,
                () = sleep(RESTART_INTERVAL) => continue,
            };
            let Some(ended) = ended else { return outcome };
            let (slice, mut has_failed, step) = ended.map_err(|error| Error::internal(error.to_string()))?;
            let end = *slice.1.range().end();
            if let Some(Step { announced, last, failure }) =
                step.unwrap_or_else(|error| Some(Step { announced: 0, last: end, failure: Some(error) }))
            {
                has_failed |= failure.is_some();
                outcome = failure.map_or(outcome, Err);
                run.step(announced).await;
                if last < end {
                    start(&mut steps, slice, last + 1..=end, has_failed);
                    continue;
                }
            }
            free_at.insert(slice, Some(Instant::now() + if has_failed { FAILURE_PAUSE } else { RESTART_INTERVAL }));
        }
        outcome
    }

    /// Announces the first key in a range that is due, and those that share its region.
    async fn step(&self, content: &dyn Content, lane: Lane, range: RangeInclusive<Position>) -> Result<Option<Step>> {
        let mut keys = self.store.due(lane, range.clone(), KEYS_TO_EXPLORE).await.map_err(failed)?;
        let Some(first) = keys.first().copied() else { return Ok(None) };
        let mut step = Step { announced: 0, last: position_of_block(&first), failure: None };
        if !content.allows(&first) {
            self.store.done(&[first], None).await.map_err(failed)?;
            return Ok(Some(step));
        }
        if !self.dht.has_address() {
            return Err(Error::unavailable(NO_ADDRESS));
        }
        let found =
            self.dht.closest(first.hash().to_bytes()).await.map_err(|error| Error::unavailable(error.to_string()))?;
        let unsound = || Some(Error::unavailable("too few servers of the DHT have answered"));
        if !found.is_sound {
            return Ok(Some(Step { last: *found.region().range().end(), failure: unsound(), ..step }));
        }
        keys.retain(|key| found.region().range().contains(&position_of_block(key)));
        if keys.len() < KEYS_TO_EXPLORE as usize {
            self.send(content, &found.servers, vec![first], &mut step).await?;
            return Ok(Some(step));
        }
        let skipped = Step { announced: 0, last: *found.region().range().end(), failure: unsound() };
        let Some((region, servers)) = explore(&*self.dht, found).await else { return Ok(Some(skipped)) };
        let mut next = step.last;
        let end = *region.range().end().min(range.end());
        for _ in 0..PAGES {
            let keys = self.store.due(lane, next..=end, PAGE_KEYS).await.map_err(failed)?;
            let Some(last) = keys.last() else { break };
            step.last = position_of_block(last);
            self.send(content, &servers, keys, &mut step).await?;
            let Some(after) = step.last.checked_add(1).filter(|_| step.failure.is_none()) else { break };
            next = after;
        }
        Ok(Some(step))
    }

    /// A key is announced when at least half of its closest servers have taken it.
    async fn send(&self, content: &dyn Content, servers: &[Contact], keys: Vec<Cid>, step: &mut Step) -> Result<()> {
        let (keys, denied): (Vec<Cid>, Vec<Cid>) = keys.into_iter().partition(|key| content.allows(key));
        let mut by_distance: Vec<(Position, usize)> =
            servers.iter().map(|server| position_of(&server.peer)).zip(0..).collect();
        let mut shares: Vec<Vec<usize>> = vec![Vec::new(); servers.len()];
        for (key, at) in keys.iter().map(position_of_block).zip(0..) {
            by_distance.sort_unstable_by_key(|(server, _)| server ^ key);
            by_distance.iter().take(CLOSEST).for_each(|(_, server)| shares[*server].push(at));
        }
        let all = &keys;
        let sending: Vec<_> = servers
            .iter()
            .zip(shares)
            .filter(|(_, share)| !share.is_empty())
            .map(|(server, share)| async move {
                self.dht
                    .provide(server, share.iter().map(|at| all[*at].hash().to_bytes()).collect())
                    .await
                    .map(|()| share)
            })
            .collect();
        let mut takers = vec![0; keys.len()];
        let mut why = "too few servers of the DHT have taken the records";
        for sent in stream::iter(sending).buffer_unordered(CLOSEST).collect::<Vec<_>>().await {
            match sent {
                Ok(share) => share.into_iter().for_each(|at| takers[at] += 1),
                Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => why = NO_ADDRESS,
                Err(error) => tracing::debug!(%error, "a server has not taken provider records"),
            }
        }
        let needed = servers.len().min(CLOSEST).div_ceil(2);
        let announced: Vec<Cid> =
            keys.iter().zip(takers).filter(|(_, takers)| *takers >= needed).map(|(key, _)| *key).collect();
        if announced.len() < keys.len() {
            step.failure = Some(Error::unavailable(why));
        }
        step.announced += announced.len() as u64;
        metrics::counter!("pinfold_network_announced_keys_total").increment(announced.len() as u64);
        self.store.done(&denied, None).await.map_err(failed)?;
        self.store.done(&announced, Some(now())).await.map_err(failed)
    }
}
