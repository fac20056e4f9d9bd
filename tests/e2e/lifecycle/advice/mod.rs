//! After a random history of failures, an operator does only what the programs print. That must lead to "All is well"
//! in a few steps, without `--force` for an invitation or a removal, and without a loss.
//!
//! `PINFOLD_ADVICE_SEEDS=3,4` chooses the histories.

mod operator;
mod world;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::world::{Fate, World};

const EVENTS: usize = 3;

async fn run(seed: u64) {
    eprintln!("repeat with PINFOLD_ADVICE_SEEDS={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::start(random.random(), random.random_range(0..2)).await;
    if random.random_ratio(1, 3) {
        world.fill(random.random_range(0..2)).await;
    }
    for _ in 0..EVENTS {
        let host = random.random_range(0..3);
        match random.random_range(0..6) {
            0 => world.fail(host, Fate::Stopped),
            1 | 2 => world.fail(host, Fate::LostSystemDisk),
            3 => world.fail(host, Fate::LostAllDisks),
            4 => world.try_to(&["secret", "rotate"]).await,
            _ => world.try_to(&["peers", "invite", "--replace", &format!("host{host}")]).await,
        }
    }

    operator::follow_advice(&mut world).await;

    world.check_content().await;
}

fn chosen_seeds() -> Option<Vec<u64>> {
    let text = std::env::var("PINFOLD_ADVICE_SEEDS").ok()?;
    Some(text.split(',').map(|seed| seed.parse().unwrap()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_leads_out_of_fixed_histories() {
    for seed in chosen_seeds().unwrap_or(vec![1, 2, 3]) {
        run(seed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes five minutes"]
async fn the_advice_leads_out_of_new_histories() {
    for _ in 0..20 {
        run(rand::random()).await;
    }
}
