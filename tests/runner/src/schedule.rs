//! Starts tests as the budget and their lanes allow.

use std::sync::mpsc;

use crate::budget::{Budget, WINDOW};
use crate::catalogue::Test;
use crate::outcome::Outcome;
use crate::report::Report;
use crate::tiers::{Lane, Tier};

pub struct Job {
    pub test: Test,
    pub tier: Tier,
    pub lane: Option<Lane>,
}

pub fn run(mut jobs: Vec<Job>, mut budget: Budget, run_job: &(impl Fn(&Job) -> Outcome + Sync), report: &mut Report) {
    // Lanes come first, because a lane that is left for the end would run alone.
    jobs.sort_by_key(|job| job.lane.is_none());
    let mut waiting: Vec<&Job> = jobs.iter().collect();
    let mut running: Vec<&Job> = Vec::new();
    let (sender, outcomes) = mpsc::sync_channel(jobs.len());
    std::thread::scope(|threads| {
        while !waiting.is_empty() || !running.is_empty() {
            let limit = budget.limit(running.len());
            while running.len() < limit
                && let Some(position) = waiting.iter().position(|job| has_room(job, &running))
            {
                let job = waiting.remove(position);
                running.push(job);
                let sender = &sender;
                threads.spawn(move || sender.send((job, run_job(job))).expect("the receiver outlives the threads"));
            }
            if let Ok((ended, outcome)) = outcomes.recv_timeout(WINDOW) {
                running.retain(|job| !std::ptr::eq(*job, ended));
                report.add(outcome);
            }
            if let Some(oldest) = running.first() {
                report.show_progress(&oldest.test.name);
            }
        }
    });
}

fn has_room(job: &Job, running: &[&Job]) -> bool {
    let Some(lane) = job.lane else { return true };
    running.iter().filter(|other| other.lane == job.lane).count() < lane.width.get()
}
