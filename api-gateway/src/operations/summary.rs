//! The state of the whole cluster: the verdict, its figures, and what the cluster would survive.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::peerset::{PeerState, View};
use pinfold_common::model::zone;
use pinfold_common::rpc::channel::call;
use pinfold_doctor::{Finding, judge};
use pinfold_proto::api;
use pinfold_proto::consensus::ReplicationReply;
use pinfold_proto::monitor::verdict::State;
use pinfold_proto::monitor::{Verdict, VerdictsCall};
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{SurvivalCall, SurvivalReply};

use super::health::public_alert;
use super::{Operations, Permission};
use crate::auth::User;

/// Timeout for a prediction, which waits for the answers of all peers.
const SURVIVAL_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for reading the zones. It is short, because pages are useful without them.
const ZONES_DEADLINE: Duration = Duration::from_millis(500);
/// Maximum number of lost pins that a summary names.
const MAX_LOST_CIDS: usize = 10;

impl Operations {
    /// The health of the whole cluster. If a service does not answer, the reply contains the error in place of its
    /// data.
    pub async fn summary(&self, user: &User) -> Result<api::SummaryReply> {
        user.require(Permission::Read)?;
        let facts = self.doctor.facts().await?;
        let verdict = Some(judge(&facts).into());
        let missing_peers = facts.missing_peers();
        let repairs_paused = matches!(&facts.repairs, Some(Ok(repairs)) if repairs.phase() == Phase::Paused);
        let held = facts.held_unpins.into_iter().filter_map(|(peer, held)| Some((peer.to_bytes(), held.ok()?)));
        let reported = facts
            .own
            .monitor
            .and_then(|monitor| Ok((monitor.verdicts, facts.alerts?.into_iter().map(public_alert).collect())));
        let summary = summarize(&self.cluster.view(), &self.cluster.zone_tag, facts.copies, reported, &held.collect());
        Ok(api::SummaryReply { verdict, missing_peers, repairs_paused, ..summary })
    }

    /// The findings of the verdict, the worst first.
    pub async fn findings(&self, user: &User) -> Result<Vec<Finding>> {
        user.require(Permission::Read)?;
        Ok(judge(&self.doctor.facts().await?).into_findings())
    }

    /// What would happen if peers, machines or zones stopped now.
    pub async fn survival(&self, user: &User, request: SurvivalCall) -> Result<SurvivalReply> {
        user.require(Permission::Read)?;
        call("predict the outage", SURVIVAL_DEADLINE, self.cluster.protection().survival(request)).await
    }

    /// The zone of each peer that has one, by peer ID.
    pub async fn zones(&self, user: &User) -> Result<HashMap<Vec<u8>, String>> {
        user.require(Permission::Read)?;
        let reply = call("read the zones", ZONES_DEADLINE, self.cluster.monitor().verdicts(VerdictsCall {})).await?;
        let zone_of = |verdict: Verdict| {
            let zone = zone::in_tags(&verdict.tags, &self.cluster.zone_tag)?.to_owned();
            Some((verdict.peer_id, zone))
        };
        Ok(reply.verdicts.into_iter().filter_map(zone_of).collect())
    }
}

fn summarize(
    view: &View,
    zone_tag: &str,
    counted: Result<ReplicationReply>,
    reported: Result<(Vec<Verdict>, Vec<api::Alert>)>,
    held: &HashMap<Vec<u8>, u64>,
) -> api::SummaryReply {
    let (counts, pins_error) = match counted {
        Ok(counts) => (counts, String::new()),
        Err(error) => (ReplicationReply::default(), error.message),
    };
    let ((verdicts, mut alerts), monitor_error) = match reported {
        Ok(reported) => (reported, String::new()),
        Err(error) => (Default::default(), error.message),
    };
    alerts.retain(|alert| alert.resolved_at.is_none());
    api::SummaryReply {
        pins: counts.pins,
        under_replicated: counts.under_replicated,
        over_replicated: counts.over_replicated,
        lost: counts.lost,
        unavailable: counts.unavailable,
        damaged: counts.damaged,
        copying: counts.copying,
        badly_spread: counts.badly_spread,
        backups: counts.backups,
        lost_cids: counts.lost_cids.into_iter().take(MAX_LOST_CIDS).collect(),
        at_least: counts.partial,
        pins_error,
        peers: peers_health(view, zone_tag, verdicts, held),
        leaderless: view.leader.is_none(),
        missing_peers: 0,
        repairs_paused: false,
        firing: alerts,
        monitor_error,
        verdict: None,
    }
}

fn peers_health(
    view: &View,
    zone_tag: &str,
    verdicts: Vec<Verdict>,
    held: &HashMap<Vec<u8>, u64>,
) -> Vec<api::PeerHealth> {
    let storing: BTreeSet<Vec<u8>> = view.peerset.storing().map(|peer| peer.peer_id.to_bytes()).collect();
    // `None` for a witness, and for a peer whose tags have not arrived.
    let has_zone = |verdict: &Verdict| {
        let is_known = storing.contains(&verdict.peer_id) && !verdict.tags.is_empty();
        is_known.then(|| zone::in_tags(&verdict.tags, zone_tag).is_some())
    };
    let has_zones = verdicts.iter().any(|verdict| has_zone(verdict) == Some(true));
    let health = |verdict: Verdict| {
        let lacks_zone = has_zones && has_zone(&verdict) == Some(false);
        api::PeerHealth { lacks_zone, ..peer_health(view, zone_tag, verdict, held) }
    };
    verdicts.into_iter().map(health).collect()
}

fn peer_health(view: &View, zone_tag: &str, verdict: Verdict, held: &HashMap<Vec<u8>, u64>) -> api::PeerHealth {
    let row = peer_from_bytes(&verdict.peer_id).ok().and_then(|peer| view.peerset.get(&peer));
    let is_draining = row.is_some_and(|row| row.state == PeerState::Draining);
    let state = match (verdict.state(), is_draining) {
        (State::Healthy | State::Unspecified, true) => "draining",
        (State::Healthy, false) => "healthy",
        (State::Suspect, _) => "suspect",
        (State::Away, _) => "away",
        (State::Unspecified, false) => "unknown",
    };
    api::PeerHealth {
        zone: zone::in_tags(&verdict.tags, zone_tag).unwrap_or_default().to_owned(),
        lacks_zone: false,
        public: verdict.ipfs.is_some_and(|ipfs| ipfs.public),
        held_unpins: held.get(&verdict.peer_id).copied().unwrap_or(0),
        peer_id: verdict.peer_id,
        peername: verdict.peername,
        state: state.to_owned(),
        ipfs_down: verdict.ipfs_down,
        degraded: verdict.degraded,
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::Error;

    use super::*;

    /// If one service does not answer, the summary still contains the data of the other. Resolved alerts are left out.
    // guarantees: H10
    #[test]
    fn a_summary_without_one_service_has_the_data_of_the_other() {
        let counts = ReplicationReply { pins: 9, lost: 2, ..ReplicationReply::default() };
        let held = HashMap::from([(vec![1], 3)]);
        let summary =
            summarize(&View::default(), "group", Ok(counts), Err(Error::unavailable("monitor is away")), &held);
        assert_eq!((summary.pins, summary.lost, summary.monitor_error.as_str()), (9, 2, "monitor is away"));
        let resolved = api::Alert { resolved_at: Some(Default::default()), ..api::Alert::default() };
        let verdict = Verdict { peer_id: vec![1], state: State::Suspect as i32, ipfs_down: true, ..Verdict::default() };
        let reported = Ok((vec![verdict], vec![resolved, api::Alert::default()]));
        let summary =
            summarize(&View::default(), "group", Err(Error::unavailable("consensus is away")), reported, &held);
        assert_eq!((summary.firing.len(), summary.pins_error.as_str()), (1, "consensus is away"));
        let peer = &summary.peers[0];
        assert_eq!((peer.state.as_str(), peer.ipfs_down, peer.held_unpins), ("suspect", true, 3));
    }
}
