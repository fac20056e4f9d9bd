//! Tells work that advances from work that has stalled. Contains only pure functions.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pinfold_proto::connector::incomplete_copy::State;
use pinfold_proto::connector::{IncompleteCopy, IncompleteReply};
use pinfold_proto::ids::CidBytes;

/// Work has stalled if it has not advanced for this time. It is longer than the default grace period, for which repairs
/// may wait on purpose.
pub const STALL: Duration = Duration::from_secs(15 * 60);

/// When some work has last advanced.
#[derive(Clone, Copy, Debug, Default)]
pub struct Advance(Option<Instant>);

impl Advance {
    pub fn observe(&mut self, has_advanced: bool, now: Instant) {
        if has_advanced || self.0.is_none() {
            self.0 = Some(now);
        }
    }

    pub fn has_stalled(&self, now: Instant) -> bool {
        self.0.is_some_and(|at| now.saturating_duration_since(at) >= STALL)
    }
}

/// Pins that wait until the leader moves them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pins: u64,
    advance: Advance,
}

impl Backlog {
    /// Returns whether the backlog has stalled. It has not while copies are on their way, because further moves wait
    /// for these.
    pub fn observe(&mut self, pins: u64, copies_on_their_way: u64, now: Instant) -> bool {
        self.advance.observe(self.pins == 0 || pins < self.pins || copies_on_their_way > 0, now);
        self.pins = pins;
        self.advance.has_stalled(now)
    }
}

/// Whether a peer had nothing to fetch, or has got further with one of its pending copies. New work is no progress.
pub fn has_advanced(before: &IncompleteReply, now: &IncompleteReply) -> bool {
    let is_pending = |copy: &&IncompleteCopy| copy.state() == State::Pending;
    let pending: HashMap<&CidBytes, &IncompleteCopy> =
        now.copies.iter().filter(is_pending).map(|copy| (copy.cid(), copy)).collect();
    let mut earlier = before.copies.iter().filter(is_pending).peekable();
    let is_further = |copy: &IncompleteCopy| pending.get(copy.cid()).is_none_or(|later| *later != copy);
    earlier.peek().is_none() || earlier.any(is_further)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(copies: &[(u8, u64)]) -> IncompleteReply {
        let copy = |(cid, blocks): &(u8, u64)| IncompleteCopy {
            cid: vec![*cid],
            running_blocks: Some(*blocks),
            ..IncompleteCopy::default()
        };
        IncompleteReply { copies: copies.iter().map(copy).collect(), ..IncompleteReply::default() }
    }

    #[test]
    fn a_peer_advances_if_a_copy_ends_or_gains_blocks_but_not_if_it_only_gets_more_work() {
        let before = pending(&[(1, 5), (2, 0)]);
        assert!(has_advanced(&before, &pending(&[(1, 6), (2, 0)])));
        assert!(has_advanced(&before, &pending(&[(2, 0)])));
        assert!(has_advanced(&pending(&[]), &before));
        assert!(!has_advanced(&before, &pending(&[(1, 5), (2, 0), (3, 0)])));
    }

    #[test]
    fn a_backlog_stalls_if_it_does_not_shrink_while_nothing_is_being_copied() {
        let start = Instant::now();
        let mut backlog = Backlog::default();
        let mut observe = |pins, on_their_way, stalls: u32| backlog.observe(pins, on_their_way, start + STALL * stalls);
        assert_eq!([observe(0, 0, 0), observe(9, 0, 1), observe(8, 0, 2), observe(8, 1, 3)], [false; 4]);
        assert_eq!([observe(8, 0, 4), observe(12, 0, 5), observe(0, 0, 6)], [true, true, false]);
    }
}
