//! Waits until the cluster has fetched the content of many pins.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use pinfold_client::wait::{Silences, silent_peers};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::{Cid, ids};
use pinfold_proto::api;

use super::{BATCH_PINS, Bulk, CidFile, retrying};
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::{output, progress};

/// Minimum interval between two checks of the same pin. The interval is longer if the checks take longer.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Pause before failed pins are tried again. An attempt fails only after the line has been down for a while.
const RETRY_PAUSE: Duration = Duration::from_secs(20);
const RETRIES_AT_ONCE: usize = 16;

/// What to do about pins whose first attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failures {
    Report,
    /// Try them once more, and again for as long as that completes some of them.
    Retry,
}

/// Whether the cluster has the content of a pin.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// At least one peer has the whole content. Other peers can copy the content from this peer.
    Complete,
    Running,
    /// No peer reports that it has the content, or that it is fetching it at the moment.
    Missing {
        reason: String,
        /// The IDs of the peers that have not answered, and may have the content.
        silent: HashSet<Vec<u8>>,
    },
}

/// Waits until the cluster is no longer fetching the content of these pins, or until `timeout` has passed. A `timeout`
/// of zero means no limit. Returns the CIDs whose content is missing or still being fetched.
pub async fn wait(
    mut pending: CidFile,
    client: &Client,
    encoding: Encoding,
    timeout: Duration,
    failures: Failures,
) -> Outcome<CidFile> {
    let started = Instant::now();
    let total = pending.count();
    let bar = progress::pins(encoding, Some(total));
    bar.set_message("fetched");
    let mut retried = u64::MAX;
    let mut silences = Silences::default();
    loop {
        let round = Instant::now();
        let mut left = CidFile::new()?;
        let mut is_running = false;
        let mut all_silent = HashSet::new();
        let mut cids = pending.read()?;
        while let Some(batch) = cids.next_batch()? {
            for (cid, state) in states(client, batch).await? {
                match state {
                    State::Complete => continue,
                    State::Running => is_running = true,
                    State::Missing { silent, .. } => all_silent.extend(silent),
                }
                left.add(&cid.to_bytes())?;
            }
        }
        bar.set_position(total - left.count());
        silences.update(all_silent, Instant::now());
        let is_settled = !is_running && !silences.may_any_return(Instant::now());
        let ends_within = |time: Duration| !timeout.is_zero() && started.elapsed() + time >= timeout;
        let may_retry = failures == Failures::Retry && (1..retried).contains(&left.count());
        if is_settled && may_retry && !ends_within(RETRY_PAUSE) {
            retried = left.count();
            let pins = output::count(retried, "incomplete pin");
            bar.suspend(|| output::note(format_args!("trying {pins} again, in case that a line was down")));
            tokio::time::sleep(RETRY_PAUSE).await;
            left = retry(left, client).await?;
        } else if is_settled || ends_within(Duration::ZERO) {
            bar.finish_and_clear();
            return Ok(left);
        }
        let pause = POLL_INTERVAL.max(round.elapsed());
        let pause = if ends_within(pause) { timeout.saturating_sub(started.elapsed()) } else { pause };
        tokio::time::sleep(pause).await;
        pending = left;
    }
}

/// Starts a new attempt for each pin, and returns the pins.
async fn retry(pins: CidFile, client: &Client) -> Outcome<CidFile> {
    let mut started = CidFile::new()?;
    let mut cids = pins.read()?;
    while let Some(batch) = cids.next_batch()? {
        batch.iter().try_for_each(|cid| started.add(cid))?;
        let recover = async |cid| {
            // The next status shows what has become of the pin.
            let _ = client.pins().recover(api::RecoverRequest { cid, local: false }).await;
        };
        stream::iter(batch).for_each_concurrent(RETRIES_AT_ONCE, recover).await;
    }
    Ok(started)
}

/// Prints every CID whose content the cluster does not have, with the reason.
pub async fn report(missing: CidFile, client: &Client, bulk: &mut Bulk<'_>) -> Outcome {
    let mut cids = missing.read()?;
    while let Some(batch) = cids.next_batch()? {
        for (cid, state) in states(client, batch).await? {
            match state {
                State::Complete => {}
                State::Running => bulk.lose(&cid.to_string(), "still being fetched")?,
                State::Missing { reason, .. } => bulk.lose(&cid.to_string(), &reason)?,
            }
        }
    }
    Ok(())
}

/// Returns those pins of which at least one peer has the whole content.
pub async fn complete_pins(client: &Client, cids: Vec<Vec<u8>>) -> Outcome<HashSet<Cid>> {
    let mut complete = HashSet::new();
    for batch in cids.chunks(BATCH_PINS) {
        let states = states(client, batch.to_vec()).await?;
        complete.extend(states.into_iter().filter(|(_, state)| *state == State::Complete).map(|(cid, _)| cid));
    }
    Ok(complete)
}

async fn states(client: &Client, cids: Vec<Vec<u8>>) -> Outcome<Vec<(Cid, State)>> {
    let request = api::StatusAllRequest { cids, ..api::StatusAllRequest::default() };
    let send = || {
        let mut pins = client.pins();
        let request = request.clone();
        async move {
            let mut replies = pins.status_all(request).await?.into_inner();
            let mut items = Vec::new();
            while let Some(reply) = replies.message().await? {
                items.extend(reply.items);
            }
            Ok::<_, tonic::Status>(items)
        }
    };
    let items = retrying(send).await?;
    items.iter().map(|item| Ok((ids::cid_from_bytes(&item.cid)?, state(item)))).collect()
}

fn state(info: &api::GlobalPinInfo) -> State {
    let mut reason = "it is no longer pinned".to_owned();
    let mut is_running = false;
    for peer in &info.peers {
        match TrackerStatus::from_proto(peer.status) {
            TrackerStatus::Pinned => return State::Complete,
            TrackerStatus::Pinning | TrackerStatus::PinQueued | TrackerStatus::UnexpectedlyUnpinned => {
                is_running = true;
            }
            TrackerStatus::PinError | TrackerStatus::ClusterError => {
                reason = format!("{}: {}", peer.peername, peer.error);
            }
            TrackerStatus::Undefined
            | TrackerStatus::UnpinError
            | TrackerStatus::Unpinning
            | TrackerStatus::Unpinned
            | TrackerStatus::Remote
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Sharded => {}
        }
    }
    if is_running { State::Running } else { State::Missing { reason, silent: silent_peers(info) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(statuses: &[TrackerStatus]) -> api::GlobalPinInfo {
        let peer = |status: &TrackerStatus| api::PeerStatus {
            peername: "p0".to_owned(),
            status: status.to_proto().into(),
            error: "no providers".to_owned(),
            ..api::PeerStatus::default()
        };
        api::GlobalPinInfo { peers: statuses.iter().map(peer).collect(), ..api::GlobalPinInfo::default() }
    }

    #[test]
    fn one_copy_is_enough_and_a_failure_counts_only_if_nobody_continues() {
        use TrackerStatus::{PinError, Pinned, Pinning, Remote, Unpinned};
        let missing = |reason: &str| State::Missing { reason: reason.to_owned(), silent: HashSet::new() };
        assert_eq!(state(&info(&[PinError, Pinned])), State::Complete);
        assert_eq!(state(&info(&[PinError, Pinning, Remote])), State::Running);
        assert_eq!(state(&info(&[PinError, Remote])), missing("p0: no providers"));
        assert_eq!(state(&info(&[Unpinned])), missing("it is no longer pinned"));
    }
}
