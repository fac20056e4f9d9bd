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
    if let Some(seed) = number("PINFOLD_SIMULATION_SEED") {
        world::run(seed, world::Verbosity::Verbose);
        return;
    }
    let histories = number("PINFOLD_SIMULATIONS").unwrap_or(HISTORIES);
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let totals = std::thread::scope(|scope| {
        let run = |thread: u64| {
            let mut totals = world::Totals::default();
            for seed in (thread..histories).step_by(threads as usize) {
                match catch_unwind(AssertUnwindSafe(|| world::run(seed, world::Verbosity::Quiet))) {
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
    totals.check(histories);
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}: not a number")))
}
