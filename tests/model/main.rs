//! Checks real clusters against a reference model of what users may expect. CONTRIBUTING.md says how to run it, and how
//! to add an operation.

mod checks;
mod driver;
mod edits;
mod effects;
mod expectations;
mod files;
mod folders;
mod generator;
mod model;
mod observation;
mod operations;
mod privacy;
mod run;
mod shrinker;

use std::mem::discriminant;
use std::time::{Duration, Instant};

use pinfold_test_support::scope::seed;

use crate::operations::History;
use crate::run::{Options, run};

/// Seeds whose histories take about a minute together.
const FIXED_SEEDS: [u64; 3] = [1, 2, 6];

/// The numbers in an environment variable, separated by spaces.
fn numbers(variable: &str) -> Option<Vec<u64>> {
    let text = std::env::var(variable).ok()?;
    Some(text.split_whitespace().map(|word| word.parse().unwrap_or_else(|_| panic!("{variable}={text}"))).collect())
}

fn number(variable: &str, default: u64) -> u64 {
    numbers(variable).and_then(|numbers| numbers.first().copied()).unwrap_or(default)
}

/// Runs the history of a seed, and returns whether it has passed. Prints a failure with a shortened history.
async fn passes(seed: u64) -> bool {
    let history = generator::history(seed);
    let options = Options {
        patience: Duration::from_secs(number("PINFOLD_MODEL_PATIENCE_SECONDS", 60)),
        max_failures: number("PINFOLD_MODEL_FAILURES", 1) as usize,
    };
    let started_at = Instant::now();
    let mut record = run(&history, options).await;
    println!("seed {seed}, {:?}, {:.0?}:\n{}", history.setup, started_at.elapsed(), record.text());
    let Some((rule, steps)) = record.failure() else { return true };

    let hasty = Options { patience: options.patience.min(Duration::from_secs(10)), max_failures: 1 };
    let replay = async |steps| {
        let replayed = run(&History { setup: history.setup, steps }, hasty).await;
        let (_, needed) = replayed.failure().filter(|(broken, _)| discriminant(broken) == discriminant(&rule))?;
        record = replayed;
        Some(needed)
    };
    shrinker::shrink(steps, Duration::from_secs(number("PINFOLD_MODEL_SHRINK_SECONDS", 240)), replay).await;
    println!("FAILED: PINFOLD_MODEL_SEEDS={seed}, {:?}. The shortest history found:\n{}", history.setup, record.text());
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_agree_with_the_model_in_fixed_histories() {
    for seed in numbers("PINFOLD_MODEL_SEEDS").unwrap_or(FIXED_SEEDS.to_vec()) {
        assert!(passes(seed).await, "seed {seed} fails");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn clusters_agree_with_the_model_in_new_histories() {
    let end = Instant::now() + Duration::from_secs(number("PINFOLD_MODEL_SECONDS", 3600));
    // `make chaos` takes its seed from the clock, so two runs must be further apart than their seeds.
    let seeds = (seed().wrapping_mul(10_000)..).take_while(|_| Instant::now() < end);
    for seed in seeds {
        assert!(passes(seed).await, "seed {seed} fails");
    }
}
