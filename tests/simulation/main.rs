//! Simulates re-pinning in virtual time, with thousands of random sequences of failures and user requests
//! ("histories"). The simulation uses the real decision logic of monitor-svc (failure detector, allocator) and
//! consensus-svc (re-pinning, rebalancing, pin rules, `apply`). `world::checks` contains the properties that must
//! always hold.
//!
//! `PINFOLD_SIMULATION_SEED=<n>` runs a single history and prints its events. `PINFOLD_SIMULATIONS=<n>` sets the number
//! of histories.

mod flapping;
mod observers;
mod placement;
mod random;
mod starved;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// `make chaos` runs ten times as many.
const HISTORIES: u64 = 1000;

/// During a history, no working peer may be considered failed, pins may move only if necessary, and no pin may lose
/// replicas or options. When all failures have ended, the cluster must reach the state that the users have requested.
/// See `world::checks` for details.
// guarantees: H9.2, H9.3, H9.4, H9.7, H9.8, H9.11
#[test]
fn any_history_of_failures_is_repaired() {
    if let Some((totals, histories)) = run_histories(world::Layout::Flat, HISTORIES) {
        totals.check(histories);
    }
}

/// The prediction for the outage of a zone or a machine must never be too good, and must be exact once the cluster has
/// settled. When all machines are back, the replicas must be spread as well as possible, without any command.
// guarantees: H12, H13
#[test]
fn predictions_hold_and_the_spread_returns_after_any_history() {
    let Some((totals, histories)) = run_histories(world::Layout::Places, HISTORIES / 2) else { return };
    let events = [totals.spread, totals.joins, totals.damaged, totals.safe_outages, totals.unsafe_outages];
    assert!(events.iter().all(|count| *count >= histories / 4), "{totals:?}");
}

/// Returns the events and the number of the histories, unless only one is to be printed.
fn run_histories(layout: world::Layout, default: u64) -> Option<(world::Totals, u64)> {
    if let Some(seed) = number("PINFOLD_SIMULATION_SEED") {
        world::run(seed, layout, world::Verbosity::Verbose);
        return None;
    }
    let histories = number("PINFOLD_SIMULATIONS").unwrap_or(default);
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let totals = std::thread::scope(|scope| {
        let run = |thread: u64| {
            let mut totals = world::Totals::default();
            for seed in (thread..histories).step_by(threads as usize) {
                match catch_unwind(AssertUnwindSafe(|| world::run(seed, layout, world::Verbosity::Quiet))) {
                    Ok(one) => totals.add(&one),
                    Err(panic) => {
                        eprintln!("repeat with PINFOLD_SIMULATION_SEED={seed}");
                        std::panic::resume_unwind(panic);
                    }
                }
            }
            totals
        };
        let running: Vec<_> = (0..threads).map(|thread| scope.spawn(move || run(thread))).collect();
        let mut totals = world::Totals::default();
        for thread in running {
            totals.add(&thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        totals
    });
    println!("{histories} histories: {totals:?}");
    Some((totals, histories))
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}: not a number")))
}
