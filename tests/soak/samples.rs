//! Stores the measurements of a peer, and decides whether it uses more and more resources.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::Duration;

use ctl::local::peer::SERVICES;
use pinfold_common::size::{number_text, size_text};

/// Growth is checked only in runs of at least this duration. The state grows during the first ten minutes, until the
/// oldest request keys expire, and this must end before the second quarter of the run.
const MIN_RUN_DURATION: Duration = Duration::from_secs(40 * 60);
/// Tolerated growth, as a percentage of the earlier value.
const TOLERATED_PERCENT: u64 = 25;
/// The state remembers each removed pin for 30 days, so that it can be restored. This is what one of them may take.
const REMOVAL_BYTES: u64 = 400;
const MB: u64 = 1_000_000;
/// The folders in which the services of a peer keep their data.
pub const FOLDERS: [&str; 5] = ["raft", "monitor", "tracker", "ipfs", "gateway"];

/// A measured resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    /// Memory of the service with this index in `SERVICES`.
    MemoryBytes(usize),
    OpenFiles(usize),
    /// Disk usage of the folder with this index in [`FOLDERS`], without write-ahead logs and journals.
    DiskBytes(usize),
    /// Disk usage of write-ahead logs and journals. They repeatedly grow to a maximum size and are then emptied.
    LogBytes,
}

impl Measure {
    fn name(self) -> String {
        match self {
            Measure::MemoryBytes(service) => format!("memory of {}", SERVICES[service].name()),
            Measure::OpenFiles(service) => format!("open files of {}", SERVICES[service].name()),
            Measure::DiskBytes(folder) => format!("disk space of {}/", FOLDERS[folder]),
            Measure::LogBytes => "disk space of write-ahead logs".to_owned(),
        }
    }

    /// The unit in the CSV file.
    pub const fn unit(self) -> u64 {
        match self {
            Measure::MemoryBytes(_) | Measure::DiskBytes(_) | Measure::LogBytes => MB,
            Measure::OpenFiles(_) => 1,
        }
    }

    fn text(self, value: u64) -> String {
        match self {
            Measure::MemoryBytes(_) | Measure::DiskBytes(_) | Measure::LogBytes => size_text(value),
            Measure::OpenFiles(_) => number_text(value),
        }
    }

    /// Absolute growth that is always tolerated, in addition to [`TOLERATED_PERCENT`].
    const fn tolerated(self) -> u64 {
        match self {
            Measure::MemoryBytes(_) => 32 * MB,
            Measure::OpenFiles(_) => 32,
            Measure::DiskBytes(_) => 20 * MB,
            Measure::LogBytes => 250 * MB,
        }
    }
}

/// The measurements of one peer, each with the time since the start of the run.
#[derive(Debug, Default)]
pub struct Samples(BTreeMap<Measure, Vec<(Duration, u64)>>);

/// The median of a measurement in the second quarter of the run, and in the last quarter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Growth {
    pub measure: Measure,
    pub before: u64,
    pub after: u64,
    /// The growth that the list of removed pins explains.
    pub explained: u64,
}

impl Growth {
    pub fn is_flat(&self) -> bool {
        self.after <= self.before + self.explained + self.before * TOLERATED_PERCENT / 100 + self.measure.tolerated()
    }

    pub fn row(&self) -> String {
        let [before, after] = [self.before, self.after].map(|value| self.measure.text(value));
        let row = table_row(&self.measure.name(), &before, &after);
        match self.explained {
            0 => row,
            bytes => format!("{row}  the list of removed pins may add {}", size_text(bytes)),
        }
    }
}

/// Formats a row of the table that compares the measurements.
pub fn table_row(name: &str, before: &str, after: &str) -> String {
    format!("{name:<32} {before:>12} {after:>12}")
}

/// For error messages.
impl Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, after] = [self.before, self.after].map(|value| self.measure.text(value));
        write!(f, "{}: from {before} to {after}", self.measure.name())
    }
}

impl Samples {
    pub fn add(&mut self, at: Duration, measure: Measure, value: u64) {
        self.0.entry(measure).or_default().push((at, value));
    }

    /// Returns how much each measured value has grown from the second to the last quarter of the run. The list is empty
    /// if the run was shorter than [`MIN_RUN_DURATION`]. `pins` have come and gone in the whole run.
    pub fn growth(&self, pins: u64) -> Vec<Growth> {
        let total = self.0.values().flatten().map(|(at, _)| *at).max().unwrap_or_default();
        if total < MIN_RUN_DURATION {
            return Vec::new();
        }
        let quarter = total / 4;
        let compare = |(measure, values): (&Measure, &Vec<(Duration, u64)>)| {
            let median = |from: Duration, to: Duration| {
                let selected = values.iter().filter(|(at, _)| (from..to).contains(at));
                let mut sorted: Vec<u64> = selected.map(|(_, value)| *value).collect();
                sorted.sort_unstable();
                sorted.get(sorted.len() / 2).copied()
            };
            let (before, after) = (median(quarter, quarter * 2)?, median(quarter * 3, Duration::MAX)?);
            let is_state = matches!(measure, Measure::DiskBytes(folder) if FOLDERS[*folder] == "raft");
            // Half of the run lies between the two medians.
            let explained = if is_state { pins / 2 * REMOVAL_BYTES } else { 0 };
            Some(Growth { measure: *measure, before, after, explained })
        };
        self.0.iter().filter_map(compare).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_growth_counts() {
        let minute = Duration::from_secs(60);
        let growth = |value: fn(u32) -> u64| {
            let mut samples = Samples::default();
            (0..60).for_each(|at| samples.add(minute * at, Measure::MemoryBytes(0), value(at) * MB));
            samples.growth(1_000_000).remove(0)
        };
        assert!(growth(|_| 80).is_flat());
        assert!(growth(|at| if at < 10 { u64::from(at) } else { 80 }).is_flat(), "a warm-up");
        assert!(growth(|at| if at % 5 == 0 { 900 } else { 80 }).is_flat(), "short peaks");
        let leak = growth(|at| 80 + 3 * u64::from(at));
        assert!(!leak.is_flat(), "{leak:?}");
        assert_eq!(Samples::default().growth(0), []);
    }
}
