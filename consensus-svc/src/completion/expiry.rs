//! Removes expired requests in batches, on the leader. The `clocks` of the voters decide which have expired.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::model::requests::Requests;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use tokio::time::Instant;

use crate::clocks::{self, plan::Blocked};
use crate::cluster::Cluster;
use crate::coordinator::proposal;
use crate::pinset::{ItemOutcome, Outcome};
use crate::raft::ProposeError;
use crate::store::Facts;

/// Interval between searches for expired pins.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of pins removed by one log entry.
const BATCH_PINS: usize = 512;
/// Minimum time between the starts of two batches, so that the connectors can keep up. If a batch takes long, the pause
/// after it is equally long, so that client requests get at least half of the time.
const BATCH_INTERVAL: Duration = Duration::from_millis(80);

/// Removes expired pins while this peer leads, until `shutdown`.
pub async fn run(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        let mut blocked = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(term) = cluster.leading_term() else {
                blocked = None;
                continue;
            };
            let now = remove_expired(&cluster, term).await.err();
            // Log only if the kind of reason has changed, because the measured difference of the clocks changes nearly
            // every time.
            let kind = now.as_ref().map(std::mem::discriminant);
            if kind != blocked {
                match now {
                    Some(Blocked::Skewed(seconds)) => {
                        tracing::error!(
                            seconds,
                            "the clocks of the leader and the other voters differ too much: no pins expire"
                        );
                    }
                    Some(Blocked::NoSecondClock) => {
                        tracing::warn!("the clocks of the other voters are unknown: no pins expire")
                    }
                    None => tracing::info!("the clocks of the voters agree again: pins expire again"),
                }
                blocked = kind;
            }
        }
    };
    shutdown.race(work).await;
}

/// Removes all expired pins. Fails with the reason if no pins may expire now.
async fn remove_expired(cluster: &Cluster, term: u64) -> Result<(), Blocked> {
    let now = Timestamp::now().seconds;
    match cluster.state.next_expiry().await {
        Ok(Some(next)) if next <= now => {}
        Ok(_) => return Ok(()),
        Err(error) => {
            tracing::warn!(%error, "cannot read when the next pin expires");
            return Ok(());
        }
    }
    let until = clocks::read(cluster, now).await.expired_until()?;
    loop {
        let started = Instant::now();
        let expired = match cluster.state.expiring(until, BATCH_PINS).await {
            Ok(expired) => expired,
            Err(error) => {
                tracing::warn!(%error, "cannot read expired pins");
                return Ok(());
            }
        };
        if expired.is_empty() {
            return Ok(());
        }
        if let Err(error) = remove(cluster, term, expired, until).await {
            tracing::debug!(%error, "cannot remove expired pins; trying again at the next interval");
            return Ok(());
        }
        let took = started.elapsed();
        tokio::time::sleep(took.max(BATCH_INTERVAL.saturating_sub(took))).await;
    }
}

/// Removes the expired requests of these pins, except for the pins that have changed since they were read.
async fn remove(cluster: &Cluster, term: u64, expired: Vec<types::Pin>, until: i64) -> Result<(), ProposeError> {
    for command in commands(expired, until, &cluster.state.facts()) {
        let (_, outcome) = cluster.propose(term, command).await?;
        let expired = match outcome {
            Outcome::Items(items) => items.iter().filter(|item| is_done(item)).count(),
            Outcome::Peer(_) | Outcome::Done | Outcome::Refused(_) => 0,
        };
        metrics::counter!("pinfold_consensus_pins_expired_total").increment(expired as u64);
    }
    Ok(())
}

/// Returns the commands that remove the requests that expire at the Unix time `until` or earlier.
fn commands(expired: Vec<types::Pin>, until: i64, facts: &Facts) -> Vec<Kind> {
    let leave = |pin: types::Pin| {
        let staying = Requests::of(&pin).without(|request| request.needs.expiry.has_passed(until));
        proposal::leave(Arc::new(pin), &staying, storage::Unpin::default(), facts)
    };
    proposal::commands(expired.into_iter().map(leave))
}

fn is_done(item: &ItemOutcome) -> bool {
    match item {
        ItemOutcome::Removed(_) | ItemOutcome::Written(_) => true,
        ItemOutcome::Absent | ItemOutcome::Stale(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::pinset::cids_of;

    /// Earlier releases accepted pins of any size. A log entry that does not fit in a message would stop replication.
    #[test]
    fn large_pins_are_divided_among_several_log_entries() {
        const LARGE_PINS: u8 = 30;
        const MAX_ENTRY_BYTES: usize = 2 << 20;
        let large = |cid: u8| {
            let options = types::PinOptions { name: "n".repeat(300_000), expire_at_seconds: 1, ..Default::default() };
            let owners = vec!["ann".to_owned()];
            types::Pin { cid: vec![cid], owners, objects: 1, options: Some(options), ..types::Pin::default() }
        };
        let removed = types::Pin { objects: 0, ..large(LARGE_PINS) };
        let commands = |expired| commands(expired, 1, &Facts::default());
        assert_eq!(commands(vec![removed.clone()]).len(), 1);
        let expired: Vec<types::Pin> = (0..LARGE_PINS).map(large).chain([removed]).collect();
        let mut cids: Vec<Vec<u8>> = Vec::new();
        for kind in commands(expired) {
            let command = storage::Command { command: Some(kind), ..storage::Command::default() };
            assert!(command.encoded_len() < MAX_ENTRY_BYTES, "{} bytes", command.encoded_len());
            cids.extend(cids_of(&command).into_iter().map(|cid| cid.to_vec()));
        }
        assert_eq!(cids, (0..=LARGE_PINS).map(|cid| vec![cid]).collect::<Vec<_>>());
    }
}
