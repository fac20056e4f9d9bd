//! Decides how long a new index waits for the lists that it is built from. Pure functions.
//!
//! Data that is missing when the index is written can be added later, but this takes much longer.

use std::time::{Duration, Instant};

use crate::index::store::{Contact, FEW_PINS, Progress};

/// Maximum time that an index with few pins waits for the latest changes of the pinset, which may add many pins.
const MAX_LAG: Duration = Duration::from_secs(3);
/// Maximum time to wait for a peer that does not respond, or for a leader. Without a leader, this peer does not know
/// whether it has the whole pinset.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Maximum time to wait after the pinset has arrived.
const MAX_WAIT: Duration = Duration::from_secs(15 * 60);

/// Time over which the rate of changes is measured.
const WINDOW: Duration = Duration::from_secs(3);
/// Minimum number of statuses in a window that counts as a backlog. A finished index keeps up with fewer.
pub const MANY_STATUSES: usize = 1_000;
/// A change of the pinset causes fewer statuses than this on each peer.
const STATUSES_PER_CHANGE: usize = 5;

/// Returns how long the index may wait if nothing changes. `None` if it has not received the pinset yet. `peers` has an
/// element for each member of the cluster; `None` means that the index has not tried to reach the member yet.
pub fn time_to_wait(pins: u64, progress: Progress, peers: impl Iterator<Item = Option<Contact>>) -> Option<Duration> {
    if progress.log_index == 0 {
        return None;
    }
    if pins <= FEW_PINS {
        // A few statuses can be added later.
        return Some(if progress.caught_up { Duration::ZERO } else { MAX_LAG });
    }
    let times = peers.map(|contact| match contact {
        Some(Contact::Complete) => Duration::ZERO,
        Some(Contact::Unreachable) => MAX_SILENCE,
        Some(Contact::Incomplete) | None => MAX_WAIT,
    });
    let longest = times.max().unwrap_or(MAX_WAIT);
    Some(if progress.caught_up { longest } else { longest.max(MAX_SILENCE) })
}

/// Notices whether the peers are working quickly through a backlog, as they do after an import. In a finished index, each
/// of these statuses would change several pages that it shares with no other one.
#[derive(Default)]
pub struct Backlog {
    window_began: Option<Instant>,
    current: Window,
    previous: Window,
    /// How many pins the peers had still to pin, and when they were counted.
    queued: Option<(usize, Instant)>,
    /// When the peers last worked quickly.
    busy_at: Option<Instant>,
}

/// What has arrived during one [`WINDOW`].
#[derive(Default)]
struct Window {
    statuses: usize,
    /// Number of changes of the pinset.
    changes: usize,
}

impl Backlog {
    pub fn record(&mut self, statuses: usize, changes: usize, now: Instant) {
        let began = *self.window_began.get_or_insert(now);
        if now - began >= WINDOW {
            self.window_began = Some(now);
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.statuses += statuses;
        self.current.changes += changes;
    }

    /// Whether the queued pins must be counted again. That reads all statuses, so it is done only during a pause.
    pub fn needs_count(&self, now: Instant) -> bool {
        let is_paused = self.busy_at.is_some_and(|busy_at| (WINDOW..MAX_SILENCE).contains(&(now - busy_at)));
        is_paused && self.queued.is_none_or(|(_, counted_at)| now - counted_at >= WINDOW)
    }

    pub fn record_count(&mut self, queued: usize, now: Instant) {
        self.queued = Some((queued, now));
    }

    /// Statuses that users cause do not count, because they may never end. An overloaded peer may pause, so a backlog
    /// outlasts a pause while many pins are queued.
    pub fn exists(&mut self, peers: usize, now: Instant) -> bool {
        let is_busy = |window: &Window| window.statuses >= MANY_STATUSES + window.changes * peers * STATUSES_PER_CHANGE;
        if is_busy(&self.current) || is_busy(&self.previous) {
            self.busy_at = Some(now);
            self.queued = None;
            return true;
        }
        let has_queue = self.queued.is_none_or(|(queued, _)| queued >= MANY_STATUSES);
        has_queue && self.busy_at.is_some_and(|busy_at| now - busy_at < MAX_SILENCE)
    }
}

/// Measures how long the index has waited.
#[derive(Default)]
pub struct Patience {
    /// When the pinset arrived.
    started: Option<Instant>,
    /// The last result of [`time_to_wait`], and when it was returned for the first time.
    state: Option<(Duration, Instant)>,
}

impl Patience {
    /// Whether the index must stop waiting.
    pub fn is_over(&mut self, time_to_wait: Option<Duration>, now: Instant) -> bool {
        let Some(time) = time_to_wait else { return false };
        let started = *self.started.get_or_insert(now);
        let since = self.state.filter(|(known, _)| *known == time).map_or(now, |(_, since)| since);
        self.state = Some((time, since));
        now - since >= time || now - started >= MAX_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANY: u64 = FEW_PINS + 1;

    fn wait(pins: u64, log_index: u64, caught_up: bool, peers: &[Option<Contact>]) -> Option<Duration> {
        time_to_wait(pins, Progress { log_index, caught_up }, peers.iter().copied())
    }

    #[test]
    fn only_a_large_index_waits_for_the_peers() {
        use Contact::{Complete, Incomplete, Unreachable};
        let peers = [Some(Complete), None];
        assert_eq!(wait(MANY, 0, false, &peers), None, "the pinset is not complete");
        assert_eq!(wait(FEW_PINS, 1, true, &peers), Some(Duration::ZERO));
        assert_eq!(wait(FEW_PINS, 1, false, &peers), Some(MAX_LAG));
        assert_eq!(wait(MANY, 1, true, &peers), Some(MAX_WAIT));
        assert_eq!(wait(MANY, 1, true, &[]), Some(MAX_WAIT), "the members are not known yet");
        assert_eq!(wait(MANY, 1, true, &[Some(Unreachable), Some(Incomplete)]), Some(MAX_WAIT));
        assert_eq!(wait(MANY, 1, true, &[Some(Unreachable), Some(Complete)]), Some(MAX_SILENCE));
        assert_eq!(wait(MANY, 1, true, &[Some(Complete)]), Some(Duration::ZERO));
        assert_eq!(wait(MANY, 1, false, &[Some(Complete)]), Some(MAX_SILENCE));
    }

    #[test]
    fn the_time_starts_again_when_a_peer_responds_but_has_a_limit() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (silent, incomplete) = (Some(MAX_SILENCE), Some(MAX_WAIT));
        let mut patience = Patience::default();
        assert!(!patience.is_over(None, start));
        assert!(!patience.is_over(silent, at(100)));
        assert!(!patience.is_over(incomplete, at(159)));
        assert!(!patience.is_over(silent, at(200)));
        assert!(!patience.is_over(silent, at(259)));
        assert!(patience.is_over(silent, at(260)));
        assert!(Patience::default().is_over(Some(Duration::ZERO), start), "nothing is missing");

        let mut patience = Patience::default();
        let end = MAX_WAIT.as_secs();
        for second in 0..end {
            let state = if second % 2 == 0 { silent } else { incomplete };
            assert!(!patience.is_over(state, at(second)), "{second}");
        }
        assert!(patience.is_over(incomplete, at(end)), "the peer never sends its whole list");
    }

    #[test]
    fn only_many_statuses_without_changes_of_the_pinset_are_a_backlog() {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        let mut after = |window: u32, statuses, changes| {
            backlog.record(statuses, changes, start + WINDOW * window);
            backlog.exists(3, start + WINDOW * window)
        };
        assert!(after(0, 30_000, 10));
        assert!(after(1, 0, 0), "the window has just begun");
        assert!(!after(30, 100, 0));
        assert!(!after(31, 30_000, 5_000));
    }

    #[test]
    fn a_backlog_outlasts_a_pause_only_while_many_pins_are_queued() {
        let start = Instant::now();
        let exists_after = |seconds: u64, queued: usize| {
            let mut backlog = Backlog::default();
            let mut exists = false;
            for second in 0..=seconds {
                let now = start + Duration::from_secs(second);
                backlog.record(if second == 0 { 100_000 } else { 0 }, 0, now);
                if backlog.needs_count(now) {
                    backlog.record_count(queued, now);
                }
                exists = backlog.exists(1, now);
            }
            exists
        };
        assert!(exists_after(20, 30_000));
        assert!(!exists_after(20, 100));
        assert!(!exists_after(80, 30_000), "the pins may wait for content for ever");
    }
}
