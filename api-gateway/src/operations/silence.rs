//! Tells whether only silent peers may know what a removed pin contained. Contains only pure functions.

use pinfold_proto::monitor::Verdict;
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::types::Removal;

/// A peer may not have carried out a purge from this many seconds before its last ping, by the leader's clock.
const MARGIN_SECONDS: u64 = 30;

/// The IDs of the silent peers, each with a Unix time at which it still worked. 0: no such time is known.
pub(super) struct Silence<'a>(Vec<(&'a Vec<u8>, i64)>);

impl<'a> Silence<'a> {
    pub fn of(silent: &'a [Vec<u8>], verdicts: &[Verdict], now_seconds: i64) -> Silence<'a> {
        let worked_at = |peer: &Vec<u8>| {
            let verdict = verdicts.iter().find(|verdict| verdict.peer_id == *peer)?;
            let age_ms = if verdict.ipfs_down || !verdict.degraded.is_empty() {
                verdict.working_age_ms?
            } else if matches!(verdict.state(), State::Suspect | State::Away) {
                verdict.ping_age_ms
            } else {
                // The monitor has not noticed what is wrong.
                return None;
            };
            Some(now_seconds.saturating_sub_unsigned(age_ms / 1000 + MARGIN_SECONDS).max(0))
        };
        Silence(silent.iter().map(|peer| (peer, worked_at(peer).unwrap_or(0))).collect())
    }

    pub fn may_hide(&self, removal: &Removal) -> bool {
        let Some(pin) = &removal.pin else { return false };
        if removal.purged {
            // The holders that answer have deleted the content, so they know nothing.
            let is_holder = |peer: &Vec<u8>| {
                pin.allocations.is_empty() || pin.allocations.contains(peer) || pin.leaving.contains(peer)
            };
            let has_missed = |worked_at: i64| removal.time.is_none_or(|time| time.seconds >= worked_at);
            return self.0.iter().any(|(peer, worked_at)| is_holder(peer) && has_missed(*worked_at));
        }

        // The new holders of a pin that was moving may have nothing.
        let is_silent = |peer: &Vec<u8>| self.0.iter().any(|(silent, _)| *silent == peer);
        pin.leaving.iter().any(is_silent) || (!pin.allocations.is_empty() && pin.allocations.iter().all(is_silent))
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::{Pin, Time};

    use super::*;

    const NOW: i64 = 10_000;

    fn removal(allocations: &str, leaving: &str, purged: bool, seconds_ago: i64) -> Removal {
        let peers = |names: &str| names.bytes().map(|name| vec![name]).collect();
        let pin = Pin { allocations: peers(allocations), leaving: peers(leaving), ..Pin::default() };
        Removal {
            pin: Some(pin),
            purged,
            time: Some(Time { seconds: NOW - seconds_ago, nanos: 0 }),
            ..Removal::default()
        }
    }

    fn may_hide(verdict: &Verdict, removal: &Removal) -> bool {
        Silence::of(&[b"a".to_vec()], std::slice::from_ref(verdict), NOW).may_hide(removal)
    }

    fn dead_for_100_seconds() -> Verdict {
        Verdict { peer_id: b"a".to_vec(), state: State::Suspect.into(), ping_age_ms: 100_000, ..Verdict::default() }
    }

    #[test]
    fn a_removal_counts_if_no_holder_that_answers_is_sure_to_have_had_the_content() {
        for (allocations, leaving, is_hidden) in [("a", "", true), ("ab", "", false), ("b", "a", true), ("", "", false)]
        {
            let removal = removal(allocations, leaving, false, 500);
            assert_eq!(may_hide(&dead_for_100_seconds(), &removal), is_hidden, "{allocations:?} {leaving:?}");
        }
    }

    #[test]
    fn a_purge_counts_only_if_a_holder_may_have_missed_it() {
        let dead = dead_for_100_seconds();
        for (allocations, leaving) in [("a", ""), ("ab", ""), ("b", "a"), ("", "")] {
            assert!(may_hide(&dead, &removal(allocations, leaving, true, 50)), "{allocations:?} {leaving:?}");
            assert!(!may_hide(&dead, &removal(allocations, leaving, true, 500)), "{allocations:?} {leaving:?}");
        }
        assert!(!may_hide(&dead, &removal("b", "", true, 50)));
    }

    #[test]
    fn a_peer_whose_services_have_stopped_one_by_one_has_missed_only_the_purges_since_all_worked() {
        let degraded = vec!["ipfs-connector".to_owned()];
        let stopped = Verdict { degraded, working_age_ms: Some(200_000), ..dead_for_100_seconds() };

        assert!(may_hide(&stopped, &removal("ab", "", true, 220)));
        assert!(!may_hide(&stopped, &removal("ab", "", true, 240)));
    }

    #[test]
    fn a_peer_that_has_failed_at_an_unknown_time_may_have_missed_any_purge() {
        let dead = dead_for_100_seconds;
        for verdict in [
            Verdict { state: State::Healthy.into(), ping_age_ms: 0, ipfs_down_for_ms: 1, ..dead() },
            Verdict { degraded: vec!["consensus-svc".to_owned()], ..dead() },
            Verdict { ipfs_down: true, ..dead() },
            Verdict { ping_age_ms: u64::MAX, ..dead() },
        ] {
            assert!(may_hide(&verdict, &removal("ab", "", true, 5_000)), "{verdict:?}");
        }
    }
}
