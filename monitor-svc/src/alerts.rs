//! The history of alerts. An alert fires when a problem begins, and is resolved when the problem ends. Later checks
//! that find the same problem do not create further alerts.
//!
//! After a restart, a monitor imports the history of other monitors. If two monitors recorded the same incident, the
//! records are merged into one alert. All functions are pure: the caller passes in the current time.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_proto::monitor::Incident;
use pinfold_proto::types::Metric;

use crate::text::truncate;

/// Maximum number of alerts in the history. When it is full, the oldest resolved alert is dropped.
pub const MAX_ALERTS: usize = 1000;
/// Maximum difference between the times at which two monitors recorded the same incident.
pub const SAME_INCIDENT: Duration = Duration::from_secs(60);
/// Maximum length, in bytes, of each text in an alert from another monitor.
const MAX_TEXT_BYTES: usize = 512;
/// Maximum age of an alert from another monitor. Older alerts are imported with this age.
const MAX_AGE: Duration = Duration::from_secs(365 * 24 * 3600);

/// One problem of one peer.
#[derive(Clone, Debug, PartialEq)]
pub struct Alert {
    pub peer: PeerId,
    /// The kind of problem: `ping`, `ipfs`, a service, `metric <name>` and others. See `state::checks`.
    pub subject: String,
    /// The last metric received from the peer, as context. Empty if there was none.
    pub metric: Metric,
    /// Human-readable description.
    pub what: String,
    pub triggered_at: Timestamp,
    /// When the problem ended. `None` while the alert is firing.
    pub resolved_at: Option<Timestamp>,
}

/// The peer and the kind of problem. For each combination, at most one alert fires at a time.
pub type Subject = (PeerId, String);

/// All alerts, oldest first.
#[derive(Debug, Default)]
pub struct Alerts {
    history: VecDeque<(u64, Alert)>,
    firing: HashMap<Subject, u64>,
    next_id: u64,
}

impl Alerts {
    /// Fires an alert. If it is firing already, only its description changes. Returns whether the alert is new.
    pub fn fire(&mut self, peer: PeerId, subject: &str, at: Timestamp, metric: Metric, what: String) -> bool {
        if let Some(id) = self.firing.get(&(peer, subject.to_owned())) {
            if let Some((_, alert)) = self.history.iter_mut().find(|(known, _)| known == id) {
                alert.what = what;
            }
            return false;
        }
        self.insert(Alert { peer, subject: subject.to_owned(), metric, what, triggered_at: at, resolved_at: None });
        true
    }

    /// Inserts the alert, keeping the history sorted by time.
    fn insert(&mut self, alert: Alert) {
        if self.history.len() >= MAX_ALERTS {
            let oldest = self.history.iter().position(|(_, known)| known.resolved_at.is_some()).unwrap_or(0);
            self.history.remove(oldest);
        }
        let id = self.next_id;
        self.next_id += 1;
        if alert.resolved_at.is_none() {
            self.firing.insert((alert.peer, alert.subject.clone()), id);
        }
        let later = self.history.iter().rev().take_while(|(_, known)| known.triggered_at > alert.triggered_at).count();
        self.history.insert(self.history.len() - later, (id, alert));
    }

    /// Resolves an alert. Returns whether it was firing.
    pub fn resolve(&mut self, peer: PeerId, subject: &str, at: Timestamp) -> bool {
        let Some(id) = self.firing.remove(&(peer, subject.to_owned())) else { return false };
        // The history no longer contains the alert if newer alerts have replaced it.
        if let Some((_, alert)) = self.history.iter_mut().find(|(known, _)| *known == id) {
            alert.resolved_at = Some(at);
        }
        true
    }

    /// Resolves all firing alerts for which `is_over` returns true, and returns their subjects.
    pub fn resolve_where(&mut self, at: Timestamp, is_over: impl Fn(&PeerId, &str) -> bool) -> Vec<Subject> {
        let mut resolved: Vec<Subject> =
            self.firing.keys().filter(|(peer, subject)| is_over(peer, subject)).cloned().collect();
        resolved.sort();
        for (peer, subject) in &resolved {
            self.resolve(*peer, subject, at);
        }
        resolved
    }

    /// Returns the whole history, for another monitor. It contains the age of each event instead of the time, because
    /// the wall clocks of two hosts may differ.
    pub fn export(&self, now: Timestamp) -> Vec<Incident> {
        let incidents = self.history.iter().map(|(_, alert)| Incident {
            peer_id: alert.peer.to_bytes(),
            subject: alert.subject.clone(),
            what: alert.what.clone(),
            triggered_ms_ago: ms_between(alert.triggered_at, now),
            resolved: alert.resolved_at.is_some(),
            resolved_ms_ago: alert.resolved_at.map_or(0, |at| ms_between(at, now)),
            metric: Some(Metric { value: shorten(alert.metric.value.clone()), ..alert.metric.clone() }),
        });
        incidents.collect()
    }

    /// Merges the history of another monitor. Imported alerts that are still firing continue until a check of this
    /// monitor resolves them.
    pub fn import(&mut self, incidents: Vec<Incident>, now: Timestamp) {
        for incident in incidents.into_iter().take(MAX_ALERTS) {
            let Some(alert) = decode(incident, now) else { continue };
            match self.history.iter_mut().find(|(_, known)| is_same(known, &alert, now)) {
                None => self.insert(alert),
                Some((_, known)) => known.triggered_at = known.triggered_at.min(alert.triggered_at),
            }
        }
        self.history.make_contiguous().sort_by_key(|(_, alert)| alert.triggered_at);
    }

    pub fn firing_count(&self) -> usize {
        self.firing.len()
    }

    /// Returns all alerts, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = &Alert> {
        self.history.iter().rev().map(|(_, alert)| alert)
    }
}

fn is_same(known: &Alert, imported: &Alert, now: Timestamp) -> bool {
    if known.peer != imported.peer || known.subject != imported.subject {
        return false;
    }
    let end = |alert: &Alert| alert.resolved_at.unwrap_or(now);
    let starts_before =
        |start: Timestamp, end: Timestamp| end.checked_add(SAME_INCIDENT).is_none_or(|end| start <= end);
    starts_before(known.triggered_at, end(imported)) && starts_before(imported.triggered_at, end(known))
}

fn decode(incident: Incident, now: Timestamp) -> Option<Alert> {
    let peer = peer_from_bytes(&incident.peer_id).ok()?;
    let ago = |ms: u64| {
        let nanos = Duration::from_millis(ms).min(MAX_AGE).as_nanos() as i64;
        Timestamp::from_unix_nanos(now.unix_nanos().saturating_sub(nanos))
    };
    let triggered_at = ago(incident.triggered_ms_ago);
    let resolved_at = incident.resolved.then(|| ago(incident.resolved_ms_ago).max(triggered_at));
    let metric = incident.metric.unwrap_or_default();
    let metric = Metric {
        name: shorten(metric.name),
        value: shorten(metric.value),
        note: shorten(metric.note),
        peer: incident.peer_id,
        ..metric
    };
    Some(Alert {
        peer,
        subject: shorten(incident.subject),
        metric,
        what: shorten(incident.what),
        triggered_at,
        resolved_at,
    })
}

fn shorten(text: String) -> String {
    truncate(text, MAX_TEXT_BYTES)
}

/// Milliseconds between two times, or 0 if the wall clock was set back in between.
fn ms_between(from: Timestamp, to: Timestamp) -> u64 {
    let nanos = to.unix_nanos().saturating_sub(from.unix_nanos());
    u64::try_from(nanos / 1_000_000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fire(alerts: &mut Alerts, peer: PeerId, at: i64) {
        alerts.fire(peer, "ping", Timestamp::from_seconds(at), Metric::default(), "no ping".to_owned());
    }

    // guarantees: G6
    #[test]
    fn each_incident_has_one_alert() {
        let (mut alerts, a) = (Alerts::default(), PeerId::random());
        fire(&mut alerts, a, 1);
        fire(&mut alerts, a, 2);
        alerts.resolve(a, "ping", Timestamp::from_seconds(3));
        alerts.resolve(a, "ping", Timestamp::from_seconds(4));
        fire(&mut alerts, a, 5);
        let times: Vec<_> = alerts.newest_first().map(|one| (one.triggered_at.seconds, one.resolved_at)).collect();
        assert_eq!(times, [(5, None), (1, Some(Timestamp::from_seconds(3)))]);
        alerts.resolve_where(Timestamp::from_seconds(6), |peer, _| *peer == a);
        assert_eq!(alerts.firing_count(), 0);
    }

    #[test]
    fn a_full_history_drops_resolved_alerts_first() {
        let (mut alerts, long) = (Alerts::default(), PeerId::random());
        fire(&mut alerts, long, 0);
        for at in 1..2 * MAX_ALERTS as i64 {
            let peer = PeerId::random();
            fire(&mut alerts, peer, at);
            alerts.resolve(peer, "ping", Timestamp::from_seconds(at));
        }
        assert_eq!(alerts.newest_first().count(), MAX_ALERTS);
        assert_eq!(alerts.newest_first().last().map(|alert| alert.triggered_at.seconds), Some(0));
        for at in 0..2 * MAX_ALERTS as i64 {
            fire(&mut alerts, PeerId::random(), at);
        }
        assert_eq!(alerts.newest_first().count(), MAX_ALERTS);
        alerts.resolve_where(Timestamp::from_seconds(9), |_, _| true);
        assert_eq!(alerts.firing_count(), 0);
    }

    /// A restarted monitor imports the histories of several monitors and merges duplicates, even if the clocks of these
    /// monitors differ. Alerts that are still firing continue until a check resolves them.
    // guarantees: G6
    #[test]
    fn a_restarted_monitor_merges_the_alert_histories_of_the_others() {
        let (a, b) = (PeerId::random(), PeerId::random());
        let mut running = Alerts::default();
        fire(&mut running, a, 1000);
        running.resolve(a, "ping", Timestamp::from_seconds(1300));
        fire(&mut running, b, 1400);
        let running_now = Timestamp::from_seconds(1500);
        // The clock of the second monitor is an hour slow. This monitor notices each event a few seconds after the
        // first one.
        let mut other = Alerts::default();
        fire(&mut other, a, 1000 - 3600 + 9);
        other.resolve(a, "ping", Timestamp::from_seconds(1300 - 3600 + 4));
        fire(&mut other, b, 1400 - 3600 + 12);

        let mut restarted = Alerts::default();
        let now = Timestamp::from_seconds(9_000_000);
        restarted.import(other.export(Timestamp::from_seconds(1500 - 3600)), now);
        restarted.import(running.export(running_now), now);
        restarted.import(running.export(running_now), now);
        let ages: Vec<_> =
            restarted.newest_first().map(|one| (one.peer, now.seconds - one.triggered_at.seconds)).collect();
        assert_eq!(ages, [(b, 100), (a, 500)]);
        assert_eq!(restarted.firing_count(), 1);
        assert!(!restarted.fire(b, "ping", now, Metric::default(), "no ping".to_owned()), "it is the same incident");
        restarted.resolve(b, "ping", now);
        assert_eq!(restarted.newest_first().next().unwrap().resolved_at, Some(now));
        // The same problem two hours later is a new incident.
        fire(&mut restarted, b, now.seconds + 7200);
        assert_eq!(restarted.newest_first().count(), 3);
    }

    #[test]
    fn imported_alerts_are_bounded_and_invalid_ones_ignored() {
        let mut restarted = Alerts::default();
        let now = Timestamp::from_seconds(1_000_000_000);
        let oversized = |ms: u64| Incident {
            peer_id: PeerId::random().to_bytes(),
            subject: "s".repeat(10_000),
            what: "w".repeat(10_000),
            triggered_ms_ago: ms,
            resolved: true,
            resolved_ms_ago: u64::MAX,
            metric: Some(Metric { value: "v".repeat(100_000), ..Metric::default() }),
        };
        let nobody = Incident { peer_id: vec![1, 2, 3], ..oversized(0) };
        restarted.import((0..5000).map(oversized).chain([nobody, oversized(u64::MAX)]).collect(), now);
        assert_eq!(restarted.newest_first().count(), MAX_ALERTS);
        assert!(
            restarted
                .newest_first()
                .all(|one| one.what.len() == MAX_TEXT_BYTES && one.metric.value.len() == MAX_TEXT_BYTES)
        );
    }
}
