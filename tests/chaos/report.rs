//! Prints one line for each scenario: the number of operations, the faults and the duration. If a scenario fails,
//! prints the random seed with which it can be repeated.

use std::collections::BTreeMap;
use std::time::Instant;

use pinfold_test_support::scope::seed;

use crate::history::{Answer, Operation};

pub struct Report {
    name: &'static str,
    started: Instant,
    faults: BTreeMap<String, usize>,
    operations: usize,
    unknown: usize,
    refused: usize,
    notes: Vec<String>,
}

impl Report {
    pub fn new(name: &'static str) -> Report {
        Report {
            name,
            started: Instant::now(),
            faults: BTreeMap::new(),
            operations: 0,
            unknown: 0,
            refused: 0,
            notes: Vec::new(),
        }
    }

    /// Counts a fault whose effect was verified.
    pub fn fault(&mut self, kind: &str) {
        *self.faults.entry(kind.to_owned()).or_default() += 1;
    }

    pub fn history(&mut self, operations: &[Operation]) {
        self.operations += operations.len();
        self.unknown += operations.iter().filter(|operation| operation.answered.is_none()).count();
        let is_refused = |operation: &&Operation| matches!(operation.answered, Some((_, Answer::Refused)));
        self.refused += operations.iter().filter(is_refused).count();
    }

    pub fn add_operations(&mut self, operations: usize, unknown: usize) {
        self.operations += operations;
        self.unknown += unknown;
    }

    pub fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Prints the report. Panics if no fault took effect, because such a run proves nothing.
    pub fn finish(self) {
        assert!(!self.faults.is_empty(), "{}: no fault took effect", self.name);
        let faults: Vec<String> = self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        let notes = self.notes.iter().map(|note| format!("; {note}")).collect::<String>();
        eprintln!(
            "{}: seed {}, {} operations, {} unknown, {} refused; faults: {}; {:.1} s{notes}",
            self.name,
            seed(),
            self.operations,
            self.unknown,
            self.refused,
            faults.join(", "),
            self.started.elapsed().as_secs_f64(),
        );
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{} failed; repeat it with PINFOLD_CHAOS_SEED={}", self.name, seed());
        }
    }
}
