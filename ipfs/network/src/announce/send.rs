//! Sends the keys that are due to their closest servers. One look-up serves all keys of a region.

use std::collections::HashMap;
use std::io;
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

impl Step {
    /// A step that gives up all keys up to `last`.
    fn failed(last: Position, error: Error) -> Step {
        Step { announced: 0, last, failure: Some(error) }
    }
}

/// A part of the key space in one lane. Its keys are sent in a pass of consecutive steps.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Slice {
    lane: Lane,
    region: Region,
}

/// The progress of one pass through a slice.
struct Pass {
    slice: Slice,
    /// The position at which the current step begins.
    next: Position,
    has_failed: bool,
}

fn all_slices() -> impl Iterator<Item = Slice> {
    LANES.into_iter().flat_map(|(lane, bits)| {
        (0..1 << bits).map(move |number| Slice { lane, region: Region::numbered(number, bits) })
    })
}

/// Returns for each server the indexes of the keys to which it is among the closest.
fn assign_keys(servers: &[Contact], keys: &[Cid]) -> Vec<Vec<usize>> {
    let mut by_distance: Vec<(usize, Position)> =
        servers.iter().map(|server| position_of(&server.peer)).enumerate().collect();
    let mut shares = vec![Vec::new(); servers.len()];
    for (key_index, key) in keys.iter().enumerate() {
        let key_position = position_of_block(key);
        by_distance.sort_unstable_by_key(|(_, position)| position ^ key_position);
        for (server_index, _) in by_distance.iter().take(CLOSEST) {
            shares[*server_index].push(key_index);
        }
    }
    shares
}

const NO_ADDRESS: &str = "this node has no public address; run `ctl doctor`";

impl Inner {
    /// Returns when no key is due any more, except for those that have failed, or when an operator starts a new run.
    pub(super) async fn send_all(self: &Arc<Self>, content: &Arc<dyn Content>, run: &mut Run) -> Result<()> {
        // A slice may be begun again after this time. It is `None` while a step runs.
        let mut free_at: HashMap<Slice, Option<Instant>> =
            all_slices().map(|slice| (slice, Some(Instant::now()))).collect();
        let mut steps = JoinSet::new();
        let mut outcome = Ok(());

        while !self.sending.is_requested() {
            for (&slice, free_at) in &mut free_at {
                if free_at.is_some_and(|at| at <= Instant::now()) {
                    *free_at = None;
                    let pass = Pass { slice, next: slice.region.first, has_failed: false };
                    steps.spawn(self.clone().advance(content.clone(), pass));
                }
            }

            let ended = tokio::select! {
                ended = steps.join_next() => ended,
                () = sleep(RESTART_INTERVAL) => continue,
            };
            let Some(ended) = ended else { return outcome };
            let (mut pass, step) = ended.map_err(|error| Error::internal(error.to_string()))?;

            if let Some(step) = step {
                if let Some(error) = step.failure {
                    pass.has_failed = true;
                    outcome = Err(error);
                }
                run.step(step.announced).await;
                if step.last < *pass.slice.region.range().end() {
                    pass.next = step.last + 1;
                    steps.spawn(self.clone().advance(content.clone(), pass));
                    continue;
                }
            }
            let pause = if pass.has_failed { FAILURE_PAUSE } else { RESTART_INTERVAL };
            free_at.insert(pass.slice, Some(Instant::now() + pause));
        }
        outcome
    }

    /// Runs the next step of a pass. There is none if no key is due. An error ends the pass.
    async fn advance(self: Arc<Self>, content: Arc<dyn Content>, pass: Pass) -> (Pass, Option<Step>) {
        let end = *pass.slice.region.range().end();
        let step = match self.step(&*content, pass.slice.lane, pass.next..=end).await {
            Ok(step) => step,
            Err(error) => Some(Step::failed(end, error)),
        };
        (pass, step)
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

        let found = self.dht.closest(first.hash().to_bytes()).await;
        let found = found.map_err(|error| Error::unavailable(error.to_string()))?;
        let near = found.region().range();
        let skipped = || Step::failed(*near.end(), Error::unavailable("too few servers of the DHT have answered"));
        if !found.is_sound {
            return Ok(Some(skipped()));
        }

        keys.retain(|key| near.contains(&position_of_block(key)));
        if keys.len() < KEYS_TO_EXPLORE as usize {
            self.send(content, &found.servers, vec![first], &mut step).await?;
            return Ok(Some(step));
        }

        let Some((region, servers)) = explore(&*self.dht, found).await else { return Ok(Some(skipped())) };
        let mut next = step.last;
        let end = *region.range().end().min(range.end());
        for _ in 0..PAGES {
            let keys = self.store.due(lane, next..=end, PAGE_KEYS).await.map_err(failed)?;
            let Some(last) = keys.last() else { break };
            step.last = position_of_block(last);
            self.send(content, &servers, keys, &mut step).await?;
            if step.failure.is_some() || step.last == Position::MAX {
                break;
            }
            next = step.last + 1;
        }
        Ok(Some(step))
    }

    /// A key is announced when at least half of its closest servers have taken it.
    async fn send(&self, content: &dyn Content, servers: &[Contact], keys: Vec<Cid>, step: &mut Step) -> Result<()> {
        let (keys, denied): (Vec<Cid>, Vec<Cid>) = keys.into_iter().partition(|key| content.allows(key));
        let mut requests = Vec::new();
        for (server, share) in servers.iter().zip(assign_keys(servers, &keys)) {
            if !share.is_empty() {
                requests.push(self.send_share(server, &keys, share));
            }
        }
        let results: Vec<_> = stream::iter(requests).buffer_unordered(CLOSEST).collect().await;

        let mut acceptances = vec![0; keys.len()];
        let mut why = "too few servers of the DHT have taken the records";
        for result in results {
            match result {
                Ok(share) => {
                    for index in share {
                        acceptances[index] += 1;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => why = NO_ADDRESS,
                Err(error) => tracing::debug!(%error, "a server has not taken provider records"),
            }
        }

        let needed = servers.len().min(CLOSEST).div_ceil(2);
        let announced: Vec<Cid> =
            keys.iter().zip(acceptances).filter(|(_, count)| *count >= needed).map(|(key, _)| *key).collect();
        if announced.len() < keys.len() {
            step.failure = Some(Error::unavailable(why));
        }
        step.announced += announced.len() as u64;
        metrics::counter!("pinfold_network_announced_keys_total").increment(announced.len() as u64);

        self.store.done(&denied, None).await.map_err(failed)?;
        self.store.done(&announced, Some(now())).await.map_err(failed)
    }

    /// Sends the keys with the indexes in `share` to a server. Returns `share` if the server has taken them.
    async fn send_share(&self, server: &Contact, keys: &[Cid], share: Vec<usize>) -> io::Result<Vec<usize>> {
        let hashes = share.iter().map(|index| keys[*index].hash().to_bytes()).collect();
        self.dht.provide(server, hashes).await?;
        Ok(share)
    }
}
