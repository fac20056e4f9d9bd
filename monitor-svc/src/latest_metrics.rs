//! Stores the newest value of each metric of each peer. All functions are pure: the caller passes in the current time.
//!
//! Each metric contains its TTL. The receiver calculates the expiry with its own clock, because the clocks of two hosts
//! may differ. Metrics with implausible content are refused, because a faulty peer can send anything. The caller must
//! check that the sender is a member, and call `retain` to drop the metrics of former members.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use pinfold_common::PeerId;
use pinfold_common::model::metric::{
    FREESPACE, MAX_NAME_BYTES, MAX_NAMES_PER_PEER, MAX_NOTE_BYTES, MAX_TTL, MAX_VALUE_BYTES, MIN_TTL, NUMPIN, PING,
    PINQUEUE, REPOSIZE, TAG_PREFIX,
};
use pinfold_proto::types::Metric;

use crate::error::MonitorError;

/// Maximum number of peers whose metrics are stored.
pub const MAX_PEERS: usize = 4096;
/// Maximum plausible free space in bytes. A peer that reported more by mistake would get all new pins.
pub const MAX_FREE_BYTES: i64 = 1 << 60;
/// Maximum plausible number of pins on a peer.
const MAX_PINS: i64 = 1 << 48;
/// Time for which an expired metric is kept, so that an alert can mention it.
pub const EXPIRED_RETENTION: Duration = Duration::from_secs(3600);

/// Where a metric came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// From the peer that the metric describes.
    Direct,
    /// From another member, which this monitor asked for all known metrics when it started. A direct metric always
    /// replaces a forwarded one.
    Forwarded,
}

/// What happened to a valid metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Update {
    Stored,
    /// The metric was ignored, because a newer one was already stored.
    Outdated,
}

/// A received metric with its expiry.
#[derive(Clone, Debug)]
pub struct ReceivedMetric {
    metric: Metric,
    expires: Instant,
    delivery: Delivery,
}

impl ReceivedMetric {
    /// The metric as received, with its original TTL.
    pub fn metric(&self) -> &Metric {
        &self.metric
    }

    pub fn delivery(&self) -> Delivery {
        self.delivery
    }

    pub fn is_expired(&self, now: Instant) -> bool {
        now >= self.expires
    }

    /// Whether the metric is valid and has not expired.
    pub fn is_usable(&self, now: Instant) -> bool {
        self.metric.valid && !self.is_expired(now)
    }

    /// Returns the metric with its remaining TTL, to send it to another peer.
    pub fn forwarded(&self, now: Instant) -> Metric {
        let left = self.expires.saturating_duration_since(now);
        Metric { ttl_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX), ..self.metric.clone() }
    }
}

/// The newest metrics of all members.
#[derive(Debug, Default)]
pub struct LatestMetrics {
    peers: HashMap<PeerId, BTreeMap<String, ReceivedMetric>>,
}

impl LatestMetrics {
    /// Stores a metric of `peer`. Ignores the peer ID inside the metric. `wall_ns` is the time by this host's wall
    /// clock, which is only shown to users.
    pub fn accept(
        &mut self,
        peer: PeerId,
        mut metric: Metric,
        delivery: Delivery,
        now: Instant,
        wall_ns: i64,
    ) -> Result<Update, MonitorError> {
        check(&metric)?;
        let ttl = Duration::from_millis(metric.ttl_ms).min(MAX_TTL);
        metric.ttl_ms = ttl.as_millis() as u64;
        metric.peer = peer.to_bytes();
        metric.received_at_ns = wall_ns;
        if !self.peers.contains_key(&peer) && self.peers.len() >= MAX_PEERS {
            return Err(refusal(&metric, "too many peers have metrics"));
        }
        let names = self.peers.entry(peer).or_default();
        if let Some(known) = names.get(&metric.name)
            && !replaces(&metric, delivery, known, now)
        {
            return Ok(Update::Outdated);
        }
        if names.len() >= MAX_NAMES_PER_PEER && !names.contains_key(&metric.name) {
            let expired =
                names.iter().filter(|(_, entry)| entry.is_expired(now)).min_by_key(|(_, entry)| entry.expires);
            let Some(name) = expired.map(|(name, _)| name.clone()) else {
                return Err(refusal(&metric, "the peer publishes too many metrics"));
            };
            names.remove(&name);
        }
        names.insert(metric.name.clone(), ReceivedMetric { expires: now + ttl, metric, delivery });
        Ok(Update::Stored)
    }

    /// The newest metric with this name, even if it is invalid or expired.
    pub fn newest(&self, peer: &PeerId, name: &str) -> Option<&ReceivedMetric> {
        self.peers.get(peer)?.get(name)
    }

    /// Whether the peer's connector has published any metric that has not expired. Pings do not count, because they
    /// come from the peer's monitor.
    pub fn has_connector_metrics(&self, peer: &PeerId, now: Instant) -> bool {
        self.of(peer).any(|entry| entry.metric.name != PING && !entry.is_expired(now))
    }

    /// All metrics of one peer, ordered by name.
    pub fn of(&self, peer: &PeerId) -> impl Iterator<Item = &ReceivedMetric> {
        self.peers.get(peer).into_iter().flat_map(BTreeMap::values)
    }

    /// The usable metrics with this name, ordered by peer ID.
    pub fn latest(&self, name: &str, now: Instant) -> Vec<&ReceivedMetric> {
        let mut found: Vec<&ReceivedMetric> =
            self.peers.values().filter_map(|names| names.get(name)).filter(|entry| entry.is_usable(now)).collect();
        found.sort_by(|a, b| a.metric.peer.cmp(&b.metric.peer));
        found
    }

    /// The names of all metrics, sorted.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<&String> = self.peers.values().flat_map(BTreeMap::keys).collect();
        names.sort();
        names.dedup();
        names.into_iter().cloned().collect()
    }

    /// All metrics that have not expired.
    pub fn unexpired(&self, now: Instant) -> impl Iterator<Item = &ReceivedMetric> {
        self.peers.values().flat_map(BTreeMap::values).filter(move |entry| !entry.is_expired(now))
    }

    /// Drops the metrics of former members, and metrics that expired long ago. The last ping of each member is always
    /// kept, because alerts contain it.
    pub fn retain(&mut self, is_member: impl Fn(&PeerId) -> bool, now: Instant) {
        self.peers.retain(|peer, names| {
            // The tags of a failed peer say which copies are worth keeping for its return.
            let is_silent = names.get(PING).is_some_and(|ping| ping.is_expired(now));
            let is_lasting = |name: &str| name == PING || is_silent && name.starts_with(TAG_PREFIX);
            names.retain(|name, entry| is_lasting(name) || now < entry.expires + EXPIRED_RETENTION);
            is_member(peer) && !names.is_empty()
        });
    }
}

/// Sequence numbers start at the sender's wall clock in microseconds. If a number is lower than the last one by more
/// than this value, the sender has restarted with its clock set back. A smaller difference only means that the message
/// was delayed.
const RESTART_GAP: u64 = 1_000_000;

/// Whether a newly received metric replaces the stored one.
fn replaces(offered: &Metric, delivery: Delivery, known: &ReceivedMetric, now: Instant) -> bool {
    match (delivery, known.delivery) {
        (Delivery::Direct, Delivery::Forwarded) => true,
        (Delivery::Direct, Delivery::Direct) => {
            let has_restarted = offered.sequence.saturating_add(RESTART_GAP) < known.metric.sequence;
            offered.sequence > known.metric.sequence || has_restarted || known.is_expired(now)
        }
        (Delivery::Forwarded, Delivery::Direct) => known.is_expired(now) && offered.sequence > known.metric.sequence,
        (Delivery::Forwarded, Delivery::Forwarded) => offered.sequence > known.metric.sequence,
    }
}

fn check(metric: &Metric) -> Result<(), MonitorError> {
    if metric.name.is_empty() || metric.name.len() > MAX_NAME_BYTES {
        return Err(refusal(metric, "its name is empty or too long"));
    }
    if metric.value.len() > MAX_VALUE_BYTES || metric.note.len() > MAX_NOTE_BYTES {
        return Err(refusal(metric, "its value is too long"));
    }
    if Duration::from_millis(metric.ttl_ms) < MIN_TTL {
        return Err(refusal(metric, "its TTL is too short"));
    }
    let limits = match metric.name.as_str() {
        FREESPACE => Some(0..=MAX_FREE_BYTES),
        REPOSIZE => Some(-MAX_FREE_BYTES..=0),
        PINQUEUE | NUMPIN => Some(-MAX_PINS..=0),
        _ => None,
    };
    let Some(limits) = limits else { return Ok(()) };
    if !limits.contains(&metric.weight) {
        return Err(refusal(metric, "its weight is implausible"));
    }
    // Users and scripts read the value, so it must be a number.
    if metric.value.parse::<u64>().is_err() {
        return Err(refusal(metric, "its value is not a count"));
    }
    Ok(())
}

fn refusal(metric: &Metric, why: &'static str) -> MonitorError {
    MonitorError::Metric { name: pinfold_common::ids::shorten(&metric.name), why }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> PeerId {
        PeerId::random()
    }

    fn metric(name: &str, sequence: u64, ttl_ms: u64) -> Metric {
        Metric {
            name: name.to_owned(),
            value: "1".to_owned(),
            weight: 1,
            valid: true,
            ttl_ms,
            sequence,
            ..Metric::default()
        }
    }

    fn accept(metrics: &mut LatestMetrics, peer: PeerId, metric: Metric, now: Instant) -> Result<Update, MonitorError> {
        metrics.accept(peer, metric, Delivery::Direct, now, 0)
    }

    #[test]
    fn a_metric_expires_by_the_clock_of_the_receiver() {
        let (mut metrics, now, a) = (LatestMetrics::default(), Instant::now(), peer());
        let offered = Metric { sent_at_ns: i64::MAX, ..metric(FREESPACE, 1, 30_000) };
        accept(&mut metrics, a, offered, now).unwrap();
        let just_before = now + Duration::from_millis(29_999);
        assert_eq!(metrics.latest(FREESPACE, just_before).len(), 1);
        assert_eq!(metrics.newest(&a, FREESPACE).unwrap().forwarded(just_before).ttl_ms, 1);
        let after = now + Duration::from_secs(30);
        assert!(metrics.latest(FREESPACE, after).is_empty());
        assert!(metrics.newest(&a, FREESPACE).unwrap().is_expired(after));
    }

    #[test]
    fn only_a_newer_sequence_extends_the_life_of_a_metric() {
        let (mut metrics, now, a) = (LatestMetrics::default(), Instant::now(), peer());
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 5, 1000), now), Ok(Update::Stored));
        let later = now + Duration::from_millis(500);
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 5, 1000), later), Ok(Update::Outdated));
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 4, 1000), later), Ok(Update::Outdated));
        let expired = now + Duration::from_millis(1000);
        assert!(metrics.latest(FREESPACE, expired).is_empty());
        // After the stored metric has expired, any sequence number is accepted. The sender may have restarted with its
        // clock set back, and then uses lower numbers.
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 3, 1000), expired), Ok(Update::Stored));
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 4, 1000), expired), Ok(Update::Stored));
    }

    #[test]
    fn a_direct_metric_always_replaces_a_forwarded_one() {
        let (mut metrics, now, a) = (LatestMetrics::default(), Instant::now(), peer());
        let forged = metric(FREESPACE, u64::MAX, 60_000);
        assert_eq!(metrics.accept(a, forged.clone(), Delivery::Forwarded, now, 0), Ok(Update::Stored));
        assert_eq!(accept(&mut metrics, a, metric(FREESPACE, 1, 60_000), now), Ok(Update::Stored));
        assert_eq!(metrics.accept(a, forged, Delivery::Forwarded, now, 0), Ok(Update::Outdated));
        assert_eq!(metrics.newest(&a, FREESPACE).unwrap().metric().sequence, 1);
    }

    #[test]
    fn invalid_and_excessive_metrics_are_refused() {
        let (mut metrics, now, a) = (LatestMetrics::default(), Instant::now(), peer());
        let refused = [
            metric("", 1, 1000),
            metric(&"n".repeat(MAX_NAME_BYTES + 1), 1, 1000),
            Metric { value: "v".repeat(MAX_VALUE_BYTES + 1), ..metric("x", 1, 1000) },
            metric("x", 1, 0),
            Metric { weight: -1, ..metric(FREESPACE, 1, 1000) },
            Metric { weight: i64::MAX, ..metric(FREESPACE, 1, 1000) },
            Metric { weight: i64::MIN, ..metric(REPOSIZE, 1, 1000) },
            Metric { weight: 1, ..metric(PINQUEUE, 1, 1000) },
            Metric { weight: i64::MIN, ..metric(NUMPIN, 1, 1000) },
            Metric { value: "NaN".to_owned(), ..metric(FREESPACE, 1, 1000) },
            Metric { value: "-1".to_owned(), ..metric(FREESPACE, 1, 1000) },
            Metric { value: "1e300".to_owned(), ..metric(FREESPACE, 1, 1000) },
            // The weight is checked even if the peer has marked the metric as invalid.
            Metric { valid: false, weight: i64::MAX, ..metric(FREESPACE, 1, 1000) },
            Metric { note: "n".repeat(MAX_NOTE_BYTES + 1), ..metric("x", 1, 1000) },
        ];
        for bad in refused {
            assert!(accept(&mut metrics, a, bad.clone(), now).is_err(), "{bad:?}");
        }
        accept(&mut metrics, a, metric("long", 1, u64::MAX), now).unwrap();
        assert!(metrics.newest(&a, "long").unwrap().is_expired(now + MAX_TTL));
        for n in 1..MAX_NAMES_PER_PEER {
            accept(&mut metrics, a, metric(&format!("m{n}"), 1, 1000), now).unwrap();
        }
        assert!(accept(&mut metrics, a, metric("one more", 1, 1000), now).is_err());
        let later = now + Duration::from_secs(1);
        accept(&mut metrics, a, metric("one more", 1, 1000), later).unwrap();
        assert_eq!(metrics.of(&a).count(), MAX_NAMES_PER_PEER);
    }

    #[test]
    fn metrics_of_former_members_are_dropped_and_lists_are_sorted() {
        let (mut metrics, now) = (LatestMetrics::default(), Instant::now());
        let peers: Vec<PeerId> = (0..8).map(|_| peer()).collect();
        for each in &peers {
            accept(&mut metrics, *each, metric(FREESPACE, 1, 1000), now).unwrap();
            accept(&mut metrics, *each, metric(PING, 1, 1000), now).unwrap();
        }
        metrics.retain(|each| *each != peers[0], now);
        let listed: Vec<Vec<u8>> = metrics.latest(FREESPACE, now).iter().map(|e| e.metric().peer.clone()).collect();
        let mut expected: Vec<Vec<u8>> = peers[1..].iter().map(|each| each.to_bytes()).collect();
        expected.sort();
        assert_eq!(listed, expected);
        assert_eq!(metrics.names(), [FREESPACE, PING]);
        assert!(metrics.has_connector_metrics(&peers[1], now));
        metrics.retain(|_| true, now + EXPIRED_RETENTION + Duration::from_secs(1));
        assert_eq!(metrics.names(), [PING]);
    }
}
