//! Counts the pins whose copies share a failure domain although another one is available. Every peer does this for its
//! own health report. It reads the whole pinset, so it runs in the background, and only if the cluster has domains.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_common::Result;
use tokio::time::{Instant, sleep};

use super::Repin;
use super::plan::Holders;
use super::plan::sites::Sites;
use super::walk::PAGE;
use crate::changes;
use crate::cluster::unreadable;

/// The pause between two counts is this many times as long as reading the pins took, but at least [`MIN_PAUSE`].
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// After each page, pause for this many times its duration, so that client requests are not delayed.
const PAGE_PAUSE_FACTOR: u32 = 3;

/// What a count depends on. While none of this changes, the result stays the same.
struct Inputs {
    index: u64,
    holders: Holders,
    sites: Arc<Sites>,
}

impl Inputs {
    fn is_same(&self, other: &Inputs) -> bool {
        self.index == other.index && self.holders == other.holders && self.sites.has_same_domains(&other.sites)
    }
}

pub(super) async fn run(repin: &Repin) {
    let mut counted: Option<Inputs> = None;
    let mut pause = MIN_PAUSE;
    loop {
        sleep(pause).await;
        pause = MIN_PAUSE;

        let Ok(sites) = repin.read_sites().await else { continue };
        let index = repin.cluster.state.applied_index();
        let holders = repin.holders(&repin.cluster.state.facts().peers);
        let inputs = Inputs { index, holders, sites };
        if counted.as_ref().is_some_and(|last| last.is_same(&inputs)) {
            continue;
        }

        match count(repin, &inputs.sites, &inputs.holders).await {
            Ok((count, reading)) => {
                repin.badly_spread.store(count, Ordering::Relaxed);
                metrics::gauge!("pinfold_consensus_pins_badly_spread").set(count as f64);
                counted = Some(inputs);
                pause = MIN_PAUSE.max(reading * PAUSE_FACTOR);
            }
            Err(error) => tracing::debug!(%error, "cannot count the badly spread pins"),
        }
    }
}

/// Returns the number of pins, and the time spent reading.
async fn count(repin: &Repin, sites: &Sites, holders: &Holders) -> Result<(u64, Duration)> {
    if !sites.has_domains() {
        return Ok((0, Duration::ZERO));
    }
    let mut count = 0;
    let mut reading = Duration::ZERO;
    let mut next = Some(Vec::new());
    while let Some(after) = next {
        let started = Instant::now();
        let chunk = repin.cluster.state.list(&after, PAGE, &[]).await.map_err(unreadable)?;
        let pins = changes::decode(&chunk).map_err(unreadable)?;
        count += pins.iter().filter(|pin| sites.is_badly_spread(pin, holders)).count() as u64;
        reading += started.elapsed();
        next = chunk.next;
        sleep(started.elapsed() * PAGE_PAUSE_FACTOR).await;
    }
    Ok((count, reading))
}
