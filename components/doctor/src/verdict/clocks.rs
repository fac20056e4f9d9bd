//! Finds clocks that are wrong, by comparing each with the median of all. Contains only pure functions.

use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::time::Timestamp;

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity, in_words};

/// Clocks are reported if they differ by more than this.
const TOLERANCE: Duration = Duration::from_secs(10);
/// If the clocks of peers differ by this much, pins no longer expire.
const LIMIT: Duration = Duration::from_secs(5 * 60);

pub struct Clock {
    pub peer: PeerId,
    pub name: String,
    /// How far each service of the peer is ahead of the local clock. Empty if none has answered.
    pub ahead_ms: Vec<i64>,
}

/// The clocks according to the pings.
pub fn monitored(own: &OwnFacts) -> Vec<Clock> {
    let clocks = own.peerset.peers.iter().filter_map(|info| {
        let verdict = own.monitored(&info.peer_id).filter(|verdict| verdict.alive)?;
        let ahead_ns = Timestamp::from(verdict.wall_clock?).unix_nanos().saturating_sub(own.now.unix_nanos());
        Some(Clock { peer: info.peer_id, name: info.display_name(), ahead_ms: vec![ahead_ns / 1_000_000] })
    });
    clocks.collect()
}

pub fn findings(clocks: &[Clock]) -> Vec<Finding> {
    let known: Vec<&Clock> = clocks.iter().filter(|clock| !clock.ahead_ms.is_empty()).collect();
    let mut sorted: Vec<i64> = known.iter().map(|clock| clock.ahead_ms[0]).collect();
    sorted.sort_unstable();
    let Some(median) = sorted.get(sorted.len().saturating_sub(1) / 2).copied() else { return Vec::new() };
    let differing = known.iter().filter_map(|clock| {
        let ahead_ms = clock.ahead_ms.iter().max_by_key(|ahead_ms| ahead_ms.abs_diff(median))?;
        let difference = Duration::from_millis(ahead_ms.abs_diff(median));
        if difference <= TOLERANCE {
            return None;
        }
        let amount = in_words(difference);
        let name = &clock.name;
        let what = match known.as_slice() {
            // With only two clocks, it is unknown which one is wrong.
            [one, other] => format!("The clocks of {} and {} differ by {amount}.", one.name, other.name),
            _ if *ahead_ms > median => format!("The clock of {name} is {amount} ahead of the others."),
            _ => format!("The clock of {name} is {amount} behind the others."),
        };
        let finding = Finding::new(
            if difference >= LIMIT { Severity::Failure } else { Severity::Risk },
            "clock",
            what,
            "Pins expire at the wrong time, or not at all if the difference reaches 5 minutes.",
            "Turn on time synchronization on that machine, for example with `timedatectl set-ntp true`.",
        );
        Some(finding.with_command("timedatectl set-ntp true").about(clock.peer))
    });
    differing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_that_differs_from_the_others_is_wrong() {
        let what = |ahead_ms: &[i64]| {
            let clock = |(name, ahead_ms): (&str, &i64)| Clock {
                peer: PeerId::random(),
                name: name.to_owned(),
                ahead_ms: vec![*ahead_ms],
            };
            let clocks: Vec<Clock> = ["own", "b", "c"].into_iter().zip(ahead_ms).map(clock).collect();
            findings(&clocks).into_iter().map(|finding| (finding.severity, finding.what)).collect::<Vec<_>>()
        };
        assert!(what(&[0, 9_000, -500]).is_empty());
        assert_eq!(
            what(&[0, 30_000, 0]),
            [(Severity::Risk, "The clock of b is 30 seconds ahead of the others.".to_owned())]
        );
        // All other clocks are ahead of this peer's clock, so this peer's clock is the wrong one.
        let own = (Severity::Failure, "The clock of own is 7 minutes behind the others.".to_owned());
        assert_eq!(what(&[0, 420_000, 420_000]), [own]);
        assert_eq!(what(&[0, -60_000]), [(Severity::Risk, "The clocks of own and b differ by 60 seconds.".to_owned())]);
    }
}
