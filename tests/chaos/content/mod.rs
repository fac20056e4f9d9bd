//! Checks the content under the pins. A seeded history (`history`) runs on a cluster (`world`), and a model (`model`)
//! records what the users were promised. At the end, all of that must be there.

mod history;
mod model;
mod recovery;
mod run;
mod world;

use std::time::Duration;

use ctl::local::cluster::Ipfs;
use pinfold_test_support::scope::{scope, seed};
use pinfold_tests::needs::{Need, are_met};

use crate::report::Report;

/// The histories use these in turn. With the short one, embedded nodes collect garbage four times a second. The long one
/// leaves time for an undo.
const RETENTIONS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(40)];

async fn check_histories(name: &'static str, ipfs: impl Fn() -> Ipfs) {
    let mut report = Report::new(name);
    let (histories, steps) = scope().choose((2, 45), (6, 120));
    for number in 0..histories {
        let world = world::World::start(ipfs(), RETENTIONS[number as usize % RETENTIONS.len()]).await;
        let violations = run::run(world, &history::steps(seed() + number, steps), &mut report).await;
        assert!(violations.is_empty(), "history {number}:\n{}", violations.join("\n"));
    }
    report.finish();
}

// guarantees: D3, P6, P7, P9
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_content_survives_on_embedded_nodes() {
    check_histories("content on embedded nodes", || Ipfs::Embedded { gateways: Vec::new() }).await;
}

// guarantees: D3, P6, P7, P9
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn acknowledged_content_survives_on_kubo() {
    if are_met(&[Need::Kubo]) {
        check_histories("content on Kubo", || Ipfs::StartKubo).await;
    }
}
