//! Counts the pins whose copies share a failure domain although another one is available. Every peer does this for its
//! own health report, and the leader moves these copies (`balancing`).

use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_common::{Error, Result};
use tokio::time::Instant;

use super::Repin;
use super::plan::spread::{self, Spread};
use crate::cluster::unreadable;

/// The pause between two counts is this many times as long as a count took, but at least [`MIN_PAUSE`].
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// Pause while the monitor has not answered yet.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn run(repin: &Repin) {
    loop {
        let pause = match count(repin).await {
            Ok((spread, took)) => {
                *repin.spread.lock() = Some(spread);
                metrics::gauge!("pinfold_consensus_pins_badly_spread").set(spread.badly_spread as f64);
                MIN_PAUSE.max(took * PAUSE_FACTOR)
            }
            Err(error) => {
                tracing::debug!(%error, "cannot count the badly spread pins");
                if repin.spread().is_none() { RETRY_PAUSE } else { MIN_PAUSE }
            }
        };
        doze(pause).await;
    }
}

/// Also returns the time that the computation took.
async fn count(repin: &Repin) -> Result<(Spread, Duration)> {
    let sites = repin.read_sites().await?;
    let census = repin.cluster.state.census().await.map_err(unreadable)?;
    if !sites.has_domains() {
        return Ok((Spread::default(), Duration::ZERO));
    }
    let holders = repin.holders(&repin.cluster.state.facts().peers);
    let counting = tokio::task::spawn_blocking(move || {
        let started = Instant::now();
        (spread::count(&census, &sites, &holders), started.elapsed())
    });
    counting.await.map_err(|error| Error::internal(format!("count the badly spread pins: {error}")))
}
