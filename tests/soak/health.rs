//! Checks the state of the cluster with the same requests as `ctl health`, `ctl repin status` and
//! `ctl status --filter error`.

use ctl::client::{Client, Outcome};
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::api;
use pinfold_proto::api::finding::Severity;
use pinfold_proto::types::{RepinStatusCall, RepinStatusReply};

use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::cluster::Cluster;

/// The only alert that may continue after the cluster has recovered. A peer that has failed repeatedly counts as
/// flapping for up to an hour.
const FLAPPING: &str = "flapping";
const FAILED: [TrackerStatus; 3] =
    [TrackerStatus::PinError, TrackerStatus::UnpinError, TrackerStatus::UnexpectedlyUnpinned];
const UNFINISHED: [TrackerStatus; 4] =
    [TrackerStatus::PinQueued, TrackerStatus::Pinning, TrackerStatus::UnpinQueued, TrackerStatus::Unpinning];

/// Waits until all peers are ready and healthy, and all pins have their copies.
pub async fn recovered(cluster: &Cluster) -> Result<(), SoakError> {
    for member in cluster.members() {
        cluster.wait_ready(&member).await?;
    }
    eventually(RECOVERY_TIMEOUT, || async {
        let members = cluster.members();
        for member in &members {
            let summary = cluster.try_at(member, "read the health", read_summary).await?;
            if let Some(problem) = problem_in(&summary, members.len()) {
                return Err(format!("{} reports: {problem}", member.name).into());
            }
        }
        let steady = cluster.steady();
        let repin = cluster.try_at(&steady, "read the state of re-pinning", read_repin_status).await?;
        if repin.unconfirmed > 0 || !repin.peers.is_empty() {
            let (unconfirmed, peers) = (repin.unconfirmed, repin.peers.len());
            return Err(format!("{unconfirmed} pins wait for new copies, {peers} peers are not available").into());
        }
        match cluster.try_at(&steady, "list failed pins", |client| first_pin(client, &FAILED)).await? {
            Some(name) => Err(format!("the pin {name:?} has failed").into()),
            None => Ok(()),
        }
    })
    .await
}

/// Waits until the IPFS nodes have pinned and unpinned everything. No clients may be running, because they would create
/// new work.
pub async fn settled(cluster: &Cluster) -> Result<(), SoakError> {
    let steady = cluster.steady();
    eventually(RECOVERY_TIMEOUT, || async {
        match cluster.try_at(&steady, "list unfinished pins", |client| first_pin(client, &UNFINISHED)).await? {
            Some(name) => Err(format!("an IPFS node has not finished with the pin {name:?}").into()),
            None => Ok(()),
        }
    })
    .await
}

pub async fn read_summary(client: Client) -> Outcome<api::SummaryReply> {
    Ok(client.cluster().summary(api::SummaryRequest {}).await?.into_inner())
}

async fn read_repin_status(client: Client) -> Outcome<RepinStatusReply> {
    Ok(client.repin().status(RepinStatusCall::default()).await?.into_inner())
}

/// Returns the name of any pin that has one of these statuses on some peer.
async fn first_pin(client: Client, statuses: &[TrackerStatus]) -> Outcome<Option<String>> {
    let filter = statuses.iter().map(|status| status.bit()).sum();
    let request = api::StatusAllRequest { filter, limit: 1, ..api::StatusAllRequest::default() };
    let mut replies = client.pins().status_all(request).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        if let Some(item) = reply.items.into_iter().next() {
            return Ok(Some(item.name));
        }
    }
    Ok(None)
}

/// Returns the first problem in the summary of a cluster that should have this number of peers.
fn problem_in(summary: &api::SummaryReply, peers: usize) -> Option<String> {
    if let Some(error) = [&summary.pins_error, &summary.monitor_error].into_iter().find(|error| !error.is_empty()) {
        return Some(error.clone());
    }
    let counts = [
        (summary.lost, "pins are lost"),
        (summary.damaged, "pins have a damaged copy"),
        // The clients never stop, so their newest pins are always being copied.
        (summary.under_replicated.saturating_sub(summary.copying), "pins have too few copies"),
    ];
    if let Some((count, what)) = counts.into_iter().find(|(count, _)| *count > 0) {
        return Some(format!("{count} {what}"));
    }
    if summary.peers.len() != peers {
        return Some(format!("{} peers instead of {peers}", summary.peers.len()));
    }
    let is_unhealthy = |peer: &&api::PeerHealth| {
        peer.state != "healthy" || peer.ipfs_down || !peer.degraded.is_empty() || peer.held_unpins > 0
    };
    if let Some(peer) = summary.peers.iter().find(is_unhealthy) {
        return Some(format!("{peer:?}"));
    }
    if let Some(alert) = summary.firing.iter().find(|alert| alert.subject != FLAPPING) {
        return Some(alert.what.clone());
    }
    let mut findings = summary.verdict.iter().flat_map(|verdict| &verdict.findings);
    let needs_action = |finding: &&api::Finding| finding.severity() != Severity::Advice && finding.subject != FLAPPING;
    findings.find(needs_action).map(|finding| finding.what.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_healthy_only_without_problems_other_than_flapping() {
        let healthy = api::PeerHealth { state: "healthy".to_owned(), ..api::PeerHealth::default() };
        let alert = |subject: &str| api::Alert { subject: subject.to_owned(), ..api::Alert::default() };
        let good = api::SummaryReply {
            pins: 9,
            peers: vec![healthy.clone()],
            firing: vec![alert(FLAPPING)],
            ..api::SummaryReply::default()
        };
        assert_eq!(problem_in(&good, 1), None);
        let suspect = api::PeerHealth { state: "suspect".to_owned(), ..healthy.clone() };
        let waiting = api::PeerHealth { held_unpins: 1, ..healthy };
        let bad = [
            api::SummaryReply { damaged: 1, ..good.clone() },
            api::SummaryReply { under_replicated: 3, copying: 2, ..good.clone() },
            api::SummaryReply { lost: 1, ..good.clone() },
            api::SummaryReply { monitor_error: "no answer".to_owned(), ..good.clone() },
            api::SummaryReply { peers: vec![suspect], ..good.clone() },
            api::SummaryReply { peers: vec![waiting], ..good.clone() },
            api::SummaryReply { peers: Vec::new(), ..good.clone() },
            api::SummaryReply { firing: vec![alert("full")], ..good.clone() },
        ];
        for summary in bad {
            assert!(problem_in(&summary, 1).is_some(), "{summary:?}");
        }
    }
}
