//! Asks the monitor in advance which peers should hold the next pins. This lets the cluster accept 40 % more pins from
//! one client, and 1 % more from 64 clients (medians of `bench --only rest --peers 3`).
//!
//! This works because most pin requests differ only in their CID, and peers that suit one CID also suit any other.
//! While many requests arrive, the leader keeps some unused allocations ready. They expire after [`MAX_AGE`], because
//! the metrics of the peers, such as their free space, change. If a chosen peer has become unavailable in the meantime,
//! `apply` rejects the allocation, and the coordinator asks the monitor for another one.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_proto::monitor;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum age of a prefetched allocation.
const MAX_AGE: Duration = Duration::from_millis(250);
/// Number of requests in a row after which prefetching starts. Each must arrive within [`MAX_AGE`] of the previous one.
const MIN_STREAK: usize = 4;
/// Maximum number of pins in a batch that uses prefetched allocations. For larger batches, the monitor is asked
/// directly.
const MAX_ITEMS: usize = 32;
/// Minimum and maximum number of allocations to prefetch at once. The actual number depends on how many pins arrived
/// recently.
const MIN_PREFETCH: usize = 8;
const MAX_PREFETCH: usize = 256;
/// Maximum number of request classes (see [`Class`]). If there are more, the least recently used one is dropped.
const MAX_CLASSES: usize = 8;

#[derive(Default)]
pub struct Prefetcher {
    classes: Mutex<Vec<Class>>,
    /// Notified when [`Prefetcher::wanted`] has new requests for the monitor.
    low: Notify,
}

/// Pin requests that differ only in their CID, and the unused allocations for them.
struct Class {
    /// The fields that all requests of the class have in common. The CID is empty.
    request: monitor::Item,
    /// Unused allocations with the time at which they were requested, oldest first.
    ready: VecDeque<(Instant, monitor::Result)>,
    last_used: Instant,
    /// Number of consecutive pin requests, each within [`MAX_AGE`] of the previous one.
    streak: usize,
    /// Number of pins requested since `window_start`.
    pins: usize,
    /// Number of pins requested in the previous window.
    previous_pins: usize,
    window_start: Instant,
}

impl Class {
    fn new(request: monitor::Item, now: Instant) -> Class {
        Class {
            request,
            ready: VecDeque::new(),
            last_used: now,
            streak: 0,
            pins: 0,
            previous_pins: 0,
            window_start: now,
        }
    }

    /// Counts a request for `pins` pins, and drops expired allocations.
    fn record_use(&mut self, pins: usize, now: Instant) {
        self.streak = if now - self.last_used <= MAX_AGE { self.streak + 1 } else { 1 };
        self.last_used = now;
        if now - self.window_start > MAX_AGE {
            self.previous_pins = if now - self.window_start > 2 * MAX_AGE { 0 } else { self.pins };
            (self.pins, self.window_start) = (0, now);
        }
        self.pins += pins;
        while self.ready.front().is_some_and(|(asked, _)| now - *asked > MAX_AGE) {
            self.ready.pop_front();
        }
    }

    /// Returns how many allocations to prefetch now. Zero if enough are left, or if requests of this class are rare.
    fn missing(&self, now: Instant) -> usize {
        if self.streak < MIN_STREAK || now - self.last_used > MAX_AGE {
            return 0;
        }
        let wanted = self.pins.max(self.previous_pins).clamp(MIN_PREFETCH, MAX_PREFETCH);
        if self.ready.len() > wanted / 2 { 0 } else { wanted }
    }
}

impl Prefetcher {
    /// Returns one allocation for each of `items`, or `None` if there are not enough.
    pub fn take(&self, items: &[monitor::Item], now: Instant) -> Option<Vec<monitor::Result>> {
        let request = without_cid(items.first()?);
        let is_plain = request.current.is_empty() && request.priority.is_empty();
        if !is_plain || items.len() > MAX_ITEMS || items[1..].iter().any(|item| without_cid(item) != request) {
            return None;
        }
        let mut classes = self.classes.lock();
        let known = classes.iter().position(|class| class.request == request);
        let position = known.unwrap_or_else(|| {
            if classes.len() == MAX_CLASSES {
                let least_recent = classes.iter().enumerate().min_by_key(|(_, class)| class.last_used);
                let position = least_recent.map_or(0, |(position, _)| position);
                classes.swap_remove(position);
            }
            classes.push(Class::new(request, now));
            classes.len() - 1
        });
        let class = &mut classes[position];
        class.record_use(items.len(), now);
        let taken = (class.ready.len() >= items.len())
            .then(|| class.ready.drain(..items.len()).map(|(_, answer)| answer).collect());
        if class.missing(now) > 0 {
            self.low.notify_one();
        }
        taken
    }

    /// Waits until more allocations must be prefetched.
    pub async fn low(&self) {
        self.low.notified().await;
    }

    /// Returns a class that needs more allocations, and the requests to send to the monitor for it.
    pub fn wanted(&self, now: Instant) -> Option<(monitor::Item, Vec<monitor::Item>)> {
        let classes = self.classes.lock();
        let mut missing = classes.iter().map(|class| (&class.request, class.missing(now)));
        let (request, count) = missing.find(|(_, missing)| *missing > 0)?;
        // Use a random CID in each request, so that the monitor spreads the pins over equally good peers.
        let item = |_| monitor::Item { cid: rand::random::<[u8; 16]>().to_vec(), ..request.clone() };
        Some((request.clone(), (0..count).map(item).collect()))
    }

    /// Stores the allocations from the monitor's answers. Returns false if the answers contain none.
    pub fn put(&self, request: &monitor::Item, asked: Instant, answers: Vec<monitor::Result>) -> bool {
        let mut classes = self.classes.lock();
        let Some(class) = classes.iter_mut().find(|class| class.request == *request) else { return true };
        let names_peers = |answer: &monitor::Result| match &answer.result {
            Some(monitor::result::Result::Peers(peers)) => !peers.peers.is_empty(),
            // There is nothing to store. The next pin request asks the monitor directly and reports why there are too
            // few peers.
            Some(monitor::result::Result::TooFew(_)) | None => false,
        };
        let before = class.ready.len();
        class.ready.extend(answers.into_iter().filter(names_peers).map(|answer| (asked, answer)));
        class.ready.len() > before
    }
}

fn without_cid(item: &monitor::Item) -> monitor::Item {
    monitor::Item { cid: Vec::new(), ..item.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    fn item(cid: &[u8]) -> monitor::Item {
        monitor::Item {
            cid: cid.to_vec(),
            replication_factor_min: 2,
            replication_factor_max: 3,
            ..monitor::Item::default()
        }
    }

    fn answers(count: usize) -> Vec<monitor::Result> {
        let peers = monitor::Peers { peers: vec![b"a peer".to_vec()] };
        vec![monitor::Result { result: Some(monitor::result::Result::Peers(peers)) }; count]
    }

    /// Returns a prefetcher that has seen enough requests to start prefetching, and the time of the next request.
    fn busy() -> (Prefetcher, Instant) {
        let (prefetcher, mut now) = (Prefetcher::default(), Instant::now());
        for _ in 0..MIN_STREAK {
            assert!(prefetcher.take(&[item(b"a")], now).is_none(), "nothing is prefetched yet");
            now += STEP;
        }
        (prefetcher, now)
    }

    #[test]
    fn frequent_pins_get_prefetched_answers_and_each_is_used_once() {
        let (prefetcher, now) = busy();
        let (request, missing) = prefetcher.wanted(now).unwrap();
        assert_eq!((request.clone(), missing.len()), (item(b""), MIN_PREFETCH));
        assert!(prefetcher.put(&request, now, answers(missing.len())));
        assert_eq!(prefetcher.wanted(now), None);
        assert_eq!(prefetcher.take(&[item(b"b"), item(b"c")], now).unwrap().len(), 2);
        assert_eq!(prefetcher.wanted(now), None);
        assert_eq!(prefetcher.take(&[item(b"d"), item(b"e")], now).unwrap().len(), 2);
        assert_eq!(prefetcher.wanted(now).map(|(_, missing)| missing.len()), Some(MIN_PREFETCH));
        assert!(prefetcher.take(&vec![item(b"f"); 5], now).is_none(), "all or none");
        assert_eq!(prefetcher.take(&vec![item(b"g"); 4], now).unwrap().len(), 4);
        assert!(prefetcher.take(&[item(b"h")], now).is_none());
    }

    #[test]
    fn rare_pins_are_not_prefetched_and_answers_expire() {
        let (prefetcher, mut now) = (Prefetcher::default(), Instant::now());
        for _ in 0..10 * MIN_STREAK {
            assert!(prefetcher.take(&[item(b"a")], now).is_none());
            assert_eq!(prefetcher.wanted(now), None);
            now += MAX_AGE + STEP;
        }
        let (prefetcher, now) = busy();
        prefetcher.put(&item(b""), now, answers(MIN_PREFETCH));
        assert!(prefetcher.take(&[item(b"b")], now + MAX_AGE + STEP).is_none(), "too old");
        assert_eq!(prefetcher.wanted(now + 3 * MAX_AGE), None, "the pins have stopped");
    }

    #[test]
    fn the_number_of_answers_follows_the_rate_of_pins_within_limits() {
        let (prefetcher, now) = busy();
        for pins in [20, 30, 32] {
            prefetcher.take(&vec![item(b"a"); pins], now);
        }
        let wanted = MIN_STREAK + 82;
        assert_eq!(prefetcher.wanted(now).map(|(_, missing)| missing.len()), Some(wanted));
        assert_eq!(prefetcher.wanted(now + MAX_AGE).map(|(_, missing)| missing.len()), Some(wanted));
        for _ in 0..20 {
            prefetcher.take(&vec![item(b"a"); MAX_ITEMS], now);
        }
        assert_eq!(prefetcher.wanted(now).map(|(_, missing)| missing.len()), Some(MAX_PREFETCH));
    }

    #[test]
    fn only_small_batches_of_plain_and_equal_pins_use_prefetched_answers() {
        let (prefetcher, now) = busy();
        let others = [
            monitor::Item { priority: vec![b"a peer".to_vec()], ..item(b"a") },
            monitor::Item { current: vec![b"a peer".to_vec()], ..item(b"a") },
            monitor::Item { exclude: vec![b"a peer".to_vec()], ..item(b"a") },
            monitor::Item { replication_factor_max: 4, ..item(b"a") },
            monitor::Item { growth: monitor::item::Growth::ForBlocks as i32, ..item(b"a") },
        ];
        assert!(!prefetcher.put(&item(b""), now, vec![monitor::Result::default(); 4]));
        assert!(prefetcher.put(&item(b""), now, answers(MAX_PREFETCH)));
        for other in others {
            assert!(prefetcher.take(std::slice::from_ref(&other), now).is_none(), "{other:?}");
            assert!(prefetcher.take(&[item(b"b"), other], now).is_none());
        }
        assert!(prefetcher.take(&vec![item(b"c"); MAX_ITEMS + 1], now).is_none());
        assert!(prefetcher.take(&[], now).is_none());
        assert!(prefetcher.take(&[item(b"d")], now).is_some());
        for factor in 10..30 {
            prefetcher.take(&[monitor::Item { replication_factor_max: factor, ..item(b"e") }], now + STEP);
        }
        assert!(prefetcher.classes.lock().len() <= MAX_CLASSES);
        assert!(prefetcher.take(&[item(b"f")], now + STEP).is_none(), "the least recently used class was dropped");
    }
}
