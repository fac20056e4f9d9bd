//! Polls the status of a pin until enough peers have pinned or unpinned it.

mod silence;

use std::time::{Duration, Instant};

use pinfold_base::Cid;
use pinfold_proto::api::{GetRequest, GlobalPinInfo, PeerStatus, StatusRequest};
use pinfold_proto::status::{TrackerStatus, explanation, needs_approval};

pub use self::silence::{Silences, silent_peers};
use crate::connection::Client;
use crate::failure::{Failure, Outcome};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of peers whose failures are explained.
const MAX_EXPLAINED: usize = 5;

/// How long to wait, and for how many peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Patience {
    /// Number of peers to wait for; 0 for what the [`Target`] says, -1 for all peers of the pin.
    pub peers: i32,
    pub timeout: Option<Duration>,
    /// Behave as `ipfs-cluster-ctl` does: fail at the first silent peer, and with its message.
    pub as_ipfs_cluster: bool,
}

impl Client {
    /// Waits until this many peers have a complete copy, or all holders if the pin has fewer. Fails if a holder fails.
    pub async fn wait_for_copies(&self, cid: &Cid, copies: u16) -> Outcome<GlobalPinInfo> {
        let patience = Patience { peers: copies.into(), ..Patience::default() };
        until(self, cid, Target::Pinned { minimum: -1 }, patience, |_| {}).await
    }
}

/// The status to wait for.
#[derive(Clone, Copy)]
pub enum Target {
    /// `minimum` is the number of peers to wait for if [`Patience::peers`] is 0; -1 for all peers.
    Pinned {
        minimum: i32,
    },
    Unpinned,
}

/// Waits until `target` is reached, and returns the status. `watch` receives every reply, to show the progress.
pub async fn until(
    client: &Client,
    cid: &Cid,
    target: Target,
    patience: Patience,
    mut watch: impl FnMut(&GlobalPinInfo),
) -> Outcome<GlobalPinInfo> {
    let started = Instant::now();
    let mut silences = Silences::default();
    loop {
        let request = StatusRequest { cid: cid.to_bytes(), local: false, former_holders: false };
        let info = client.pins().status(request).await?.into_inner();
        watch(&info);
        let statuses: Vec<_> = info.peers.iter().map(|peer| TrackerStatus::from_proto(peer.status)).collect();
        let failed = |status: &TrackerStatus| match status {
            TrackerStatus::Undefined
            | TrackerStatus::ClusterError
            | TrackerStatus::PinError
            | TrackerStatus::UnpinError => true,
            TrackerStatus::Pinned
            | TrackerStatus::Pinning
            | TrackerStatus::Unpinning
            | TrackerStatus::Unpinned
            | TrackerStatus::Remote
            | TrackerStatus::PinQueued
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Sharded
            | TrackerStatus::UnexpectedlyUnpinned => false,
        };
        if is_reached(&statuses, target, patience.peers) {
            return Ok(info);
        }
        if seems_reversed(&statuses, target) {
            check_not_reversed(client, cid, target).await?;
        }
        if matches!(target, Target::Unpinned) && info.peers.iter().any(needs_approval) {
            let message = format!("the unpin needs an operator's approval: run `ctl approve {cid}`");
            return Err(Failure::local("waiting for pin status", message));
        }

        let is_timed_out = patience.timeout.is_some_and(|timeout| started.elapsed() >= timeout);
        silences.update(silent_peers(&info), Instant::now());
        let is_patient = !patience.as_ipfs_cluster && !is_timed_out && !silences.has_any_failed(Instant::now());
        let may_recover = |status: &TrackerStatus| is_patient && *status == TrackerStatus::ClusterError;
        if statuses.iter().any(|status| failed(status) && !may_recover(status)) {
            let peers = info.peers.iter().filter(|peer| failed(&TrackerStatus::from_proto(peer.status)));
            return Err(Failure::local("waiting for pin status", failure_text(cid, target, patience, peers)));
        }
        if is_timed_out {
            return Err(Failure::WaitTimedOut);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the peers work towards the opposite of the target. They may also just be behind.
fn seems_reversed(statuses: &[TrackerStatus], target: Target) -> bool {
    use TrackerStatus::{PinQueued, Pinned, Pinning, Remote, UnpinQueued, Unpinned, Unpinning};
    match target {
        // A tenant sees no peers for a CID that it has not pinned.
        Target::Pinned { .. } => statuses.iter().all(|status| matches!(status, UnpinQueued | Unpinning | Unpinned)),
        Target::Unpinned => statuses.iter().any(|status| matches!(status, PinQueued | Pinning | Pinned | Remote)),
    }
}

/// Fails if a later change of the pinset has made the target unreachable.
async fn check_not_reversed(client: &Client, cid: &Cid, target: Target) -> Outcome {
    let entry = client.pins().get(GetRequest { cid: cid.to_bytes(), consistent: true }).await;
    let change = match (target, entry) {
        (Target::Pinned { .. }, Err(status)) if status.code() == tonic::Code::NotFound => "has been removed",
        (Target::Unpinned, Ok(_)) => "has been pinned again",
        // Without a leader, the next round asks again.
        (Target::Pinned { .. } | Target::Unpinned, _) => return Ok(()),
    };
    let message = format!("{cid} {change} in the meantime; see `ctl pin explain {cid}`");
    Err(Failure::local("waiting for pin status", message))
}

/// Says why the peers have failed.
fn failure_text<'a>(
    cid: &Cid,
    target: Target,
    patience: Patience,
    peers: impl Iterator<Item = &'a PeerStatus>,
) -> String {
    let word = match target {
        Target::Pinned { .. } => "pinned",
        Target::Unpinned => "unpinned",
    };
    // Scripts for IPFS Cluster may look for its message.
    let mut text = match patience.as_ipfs_cluster {
        true => format!("error has occurred while attempting to reach status: {word}"),
        false => format!("{cid} is not {word} yet; see `ctl pin explain {cid}`"),
    };
    for peer in peers.take(MAX_EXPLAINED) {
        let why = explanation(TrackerStatus::from_proto(peer.status), peer.reason(), peer.next_try.is_some());
        let error = if peer.error.is_empty() { String::new() } else { format!(" ({})", peer.error) };
        text += &format!("\n  {}", format!("{}: {why}{error}", peer.peername).replace('\n', "\\n"));
    }
    text
}

fn is_reached(statuses: &[TrackerStatus], target: Target, limit: i32) -> bool {
    let wanted = match target {
        Target::Pinned { .. } => TrackerStatus::Pinned,
        Target::Unpinned => TrackerStatus::Unpinned,
    };
    // A tenant sees no peers for a CID that it has not pinned.
    if statuses.is_empty() {
        return matches!(target, Target::Unpinned);
    }
    let limit = match (limit, target) {
        (0, Target::Pinned { minimum }) => minimum,
        (0, Target::Unpinned) => -1,
        (given, _) => given,
    };
    let reached = statuses.iter().filter(|status| **status == wanted).count();
    match usize::try_from(limit) {
        Ok(limit) if limit > 0 => reached >= limit.min(statuses.len()),
        _ => {
            let skips_remote = matches!(target, Target::Pinned { .. });
            let counted = statuses.iter().filter(|status| !(skips_remote && **status == TrackerStatus::Remote)).count();
            counted > 0 && reached == counted
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TrackerStatus::{Pinned, Pinning, Remote, Unpinned, Unpinning};

    #[test]
    fn wait_limits_mean_the_same_as_in_ipfs_cluster_ctl() {
        let two = Target::Pinned { minimum: 2 };
        assert!(is_reached(&[Pinned, Pinned, Remote], two, 0));
        assert!(!is_reached(&[Pinned, Pinning, Remote], two, 0));
        assert!(is_reached(&[Pinned, Pinning, Remote], two, 1));
        assert!(is_reached(&[Pinned, Pinned, Remote], two, -1));
        assert!(!is_reached(&[Pinned, Pinning, Pinned], Target::Pinned { minimum: -1 }, 0));
        assert!(is_reached(&[Pinned], Target::Pinned { minimum: 3 }, 0));
        assert!(!is_reached(&[Unpinned, Unpinning], Target::Unpinned, 0));
        assert!(is_reached(&[Unpinned, Unpinned], Target::Unpinned, 0));
        assert!(is_reached(&[], Target::Unpinned, 0) && !is_reached(&[], two, 0));
    }
}
