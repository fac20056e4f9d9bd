//! Decides whether a list takes so much from a mirror that its operator has to approve. Contains only pure functions.

use pinfold_proto::types::{MirrorPart, RecentHoldings};

/// Time for which removals add up. A source may remove much in small steps.
const RECENT_SECONDS: u64 = 24 * 3600;
/// Changes within this time share one entry.
const ENTRY_SECONDS: u64 = 3600;
const MAX_ENTRIES: usize = 25;
/// Removals wait if they are more than this many pins, and more than this share of the pins.
const FEW_PINS: u64 = 10;
const SHARE_DIVISOR: u64 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub pins: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, bytes: u64) {
        self.pins += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// What a mirror has had and has removed in the last day, the oldest entry first.
#[derive(Clone, Debug, Default)]
pub struct History(Vec<RecentHoldings>);

impl History {
    /// Nothing is forgotten while removals wait for the operator.
    pub fn of(part: &MirrorPart, now_seconds: i64) -> History {
        let mut entries = part.recent.clone();
        if entries.is_empty() && part.recent_removals > 0 {
            let since_seconds = part.recent_since_seconds;
            entries.push(RecentHoldings { since_seconds, removed_pins: part.recent_removals, ..Default::default() });
        }
        if part.held_removals == 0 {
            entries.retain(|entry| now_seconds.abs_diff(entry.since_seconds) < RECENT_SECONDS + ENTRY_SECONDS);
        }
        History(entries)
    }

    /// Also sets the totals, which clients read.
    pub fn store(self, part: &mut MirrorPart) {
        part.recent_removals = self.removed_pins();
        part.recent_since_seconds = self.0.first().map_or(0, |entry| entry.since_seconds);
        part.recent = self.0;
    }

    /// Notes what the mirror has when a new list arrives.
    pub fn note_holdings(&mut self, holdings: Amount, now_seconds: i64) {
        let entry = self.entry(now_seconds);
        entry.pins = entry.pins.max(holdings.pins);
        entry.bytes = entry.bytes.max(holdings.bytes);
    }

    pub fn note_removals(&mut self, pins: u64, now_seconds: i64) {
        if pins > 0 {
            self.entry(now_seconds).removed_pins += pins;
        }
    }

    fn entry(&mut self, now_seconds: i64) -> &mut RecentHoldings {
        let is_over = |entry: &RecentHoldings| now_seconds.abs_diff(entry.since_seconds) >= ENTRY_SECONDS;
        if self.0.len() < MAX_ENTRIES && self.0.last().is_none_or(is_over) {
            self.0.push(RecentHoldings { since_seconds: now_seconds, ..RecentHoldings::default() });
        }
        let last = self.0.len() - 1;
        &mut self.0[last]
    }

    fn removed_pins(&self) -> u64 {
        self.0.iter().map(|entry| entry.removed_pins).sum()
    }

    /// `dropped` are the complete pins that have left the list, and `remaining` is what the mirror would have of it.
    pub fn needs_approval(&self, dropped: Amount, remaining: Amount) -> bool {
        let pins_before = self.0.iter().map(|entry| entry.pins).fold(dropped.pins, u64::max);
        let bytes_before = self.0.iter().map(|entry| entry.bytes).fold(dropped.bytes, u64::max);
        let removed = dropped.pins + self.removed_pins();

        let removes_many = removed > FEW_PINS.max(pins_before / SHARE_DIVISOR);
        let loses_most_pins = removed * 2 > pins_before && remaining.pins * 2 < pins_before;
        let loses_most_bytes = remaining.bytes < bytes_before / 2;
        dropped.pins > 0 && (removes_many || loses_most_pins || loses_most_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mirror has the first amount, and a list leads to each further one after `pause_seconds`. Returns the number
    /// of the first step that needs approval.
    fn first_question(steps: &[(u64, u64)], pause_seconds: i64) -> Option<usize> {
        let mut part = MirrorPart::default();
        (1..steps.len()).find(|step| {
            let [before, after] = [steps[step - 1], steps[*step]].map(|(pins, bytes)| Amount { pins, bytes });
            let dropped = Amount { pins: before.pins - after.pins, bytes: before.bytes - after.bytes };
            let now = *step as i64 * pause_seconds;
            let mut history = History::of(&part, now);
            history.note_holdings(before, now);
            let asks = history.needs_approval(dropped, after);
            history.note_removals(dropped.pins, now);
            history.store(&mut part);
            asks
        })
    }

    #[test]
    fn removals_add_up_over_a_day() {
        let few_pins = [(8, 800), (5, 500), (3, 300), (2, 200), (1, 100)];
        let small_pins = [(8, 800), (5, 797), (3, 795), (2, 794)];
        let large_pins = [(100, 800), (99, 500), (98, 300), (97, 200)];
        let many_pins = [(100, 800), (80, 780), (70, 770)];
        for steps in [&few_pins[..], &small_pins, &large_pins, &many_pins] {
            assert_eq!([6, 23 * 3600].map(|pause| first_question(steps, pause)), [Some(2); 2], "{steps:?}");
            assert_eq!(first_question(steps, 26 * 3600), None, "{steps:?}");
        }
    }

    #[test]
    fn a_new_version_of_the_only_pin_is_no_loss_unless_it_is_much_smaller() {
        let old = Amount { pins: 1, bytes: 100 };
        assert!(!History::default().needs_approval(old, Amount { pins: 1, bytes: 90 }));
        assert!(History::default().needs_approval(old, Amount { pins: 1, bytes: 40 }));
    }
}
