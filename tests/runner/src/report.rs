//! Prints progress and failures while the tests run, and a summary at the end.

use std::cmp::Reverse;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::outcome::{Outcome, Verdict};
use crate::{Result, junit};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
/// Number of lines that are printed from the beginning of a failed test's log, and from its end.
const LOG_LINES: usize = 60;
const SLOWEST_TESTS: usize = 10;

pub struct Report {
    total: usize,
    outcomes: Vec<Outcome>,
    started_at: Instant,
    shown_at: Instant,
}

impl Report {
    pub fn new(total: usize) -> Report {
        println!("Tests to run: {total}");
        Report { total, outcomes: Vec::new(), started_at: Instant::now(), shown_at: Instant::now() }
    }

    pub fn add(&mut self, outcome: Outcome) {
        if let Verdict::Failed(reason) = &outcome.verdict {
            println!("FAILED {}: {reason}", outcome.name);
            print_log(&outcome.log);
        }
        self.outcomes.push(outcome);
    }

    /// `oldest` is the test that has been running for the longest time.
    pub fn show_progress(&mut self, oldest: &str) {
        if self.shown_at.elapsed() >= PROGRESS_INTERVAL {
            self.shown_at = Instant::now();
            let seconds = self.started_at.elapsed().as_secs();
            println!("{seconds:5} s  {} of {} done; running {oldest}", self.outcomes.len(), self.total);
        }
    }

    pub fn finish(mut self, junit_file: &Path) -> Result<ExitCode> {
        self.outcomes.sort_by_key(|outcome| Reverse(outcome.duration));
        let written = std::fs::write(junit_file, junit::document(&self.outcomes));
        written.map_err(|error| format!("write {}: {error}", junit_file.display()))?;
        println!("The slowest tests (all are in {}):", junit_file.display());
        for outcome in self.outcomes.iter().take(SLOWEST_TESTS) {
            println!("{:5} s  {}", outcome.duration.as_secs(), outcome.name);
        }
        let processor_time: Duration = self.outcomes.iter().map(|outcome| outcome.processor_time).sum();
        println!(
            "The run took {} s, and {} s of processor time.",
            self.started_at.elapsed().as_secs(),
            processor_time.as_secs()
        );

        let mut passed = 0;
        let mut skipped = Vec::new();
        let mut failed = Vec::new();
        for Outcome { name, verdict, .. } in &self.outcomes {
            match verdict {
                Verdict::Passed => passed += 1,
                Verdict::Skipped(lacks) => skipped.push(format!("SKIPPED {name} {lacks}")),
                Verdict::Failed(reason) => failed.push(format!("FAILED {name}: {reason}")),
            }
        }
        skipped.sort();
        for line in skipped.iter().chain(&failed) {
            println!("{line}");
        }
        match skipped.len() {
            0 => println!("{passed} passed, {} failed", failed.len()),
            skipped => println!("{passed} passed, {} failed, {skipped} skipped", failed.len()),
        }
        Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// Prints both ends of a log, and the messages of panics between them.
fn print_log(log: &Path) {
    let bytes = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let end_begins = text.lines().count().saturating_sub(LOG_LINES);
    let mut shown_until = LOG_LINES;
    for (number, line) in text.lines().enumerate() {
        if line.contains("panicked at") {
            shown_until = number + LOG_LINES;
        }
        if number < shown_until || number >= end_begins {
            println!("  | {line:.2000}");
        } else if number == shown_until {
            println!("  …");
        }
    }
    println!("  The whole output is in {}", log.display());
}
