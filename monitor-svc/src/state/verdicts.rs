//! Reports the state of the members, and whether they can connect to this peer.

use pinfold_common::PeerId;
use pinfold_common::model::metric::TAG_PREFIX;
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::time::Timestamp;
use pinfold_proto::monitor::{self as wire, ConnectionTest};
use pinfold_proto::types::KeyValue;

use super::{MonitorState, millis};
use crate::clock::Now;
use crate::connectivity::{self, OtherMember, Pings};
use crate::failure_detector::MemberState;
use crate::latest_metrics::ReceivedMetric;

impl MonitorState {
    /// The state of all members, ordered by peer ID.
    pub fn verdicts(&self, now: Now) -> Vec<wire::Verdict> {
        let mut verdicts: Vec<wire::Verdict> =
            self.view.peerset.peers.iter().filter_map(|info| self.verdict(info, now)).collect();
        verdicts.sort_by(|a, b| a.peer_id.cmp(&b.peer_id));
        verdicts
    }

    fn verdict(&self, info: &PeerInfo, now: Now) -> Option<wire::Verdict> {
        let verdict = self.detector.verdict(&info.peer_id, info.state, now.instant)?;
        let last_ping = self.last_pings.get(&info.peer_id);
        let unknown = wire::PingDetail::default();
        let detail = last_ping.map_or(&unknown, |last_ping| &last_ping.detail);
        let state = match verdict.state {
            MemberState::Healthy => wire::verdict::State::Healthy,
            MemberState::Suspect => wire::verdict::State::Suspect,
            MemberState::Away => wire::verdict::State::Away,
        };
        let clock = last_ping.and_then(|last_ping| {
            let sent: Timestamp = last_ping.detail.wall_clock?.into();
            sent.checked_add(now.instant.saturating_duration_since(last_ping.at))
        });
        let worked_at = last_ping.and_then(|last_ping| last_ping.worked_at);
        Some(wire::Verdict {
            peer_id: info.peer_id.to_bytes(),
            state: state.into(),
            ping_age_ms: verdict.ping_age.map_or(u64::MAX, millis),
            contact_age_ms: verdict.contact_age.map_or(u64::MAX, millis),
            peername: if detail.peername.is_empty() { info.name.clone() } else { detail.peername.clone() },
            ipfs: detail.ipfs.clone(),
            degraded: detail.degraded.clone(),
            ipfs_down: detail.ipfs_down,
            ipfs_down_for_ms: last_ping.map_or(0, |last_ping| millis(last_ping.ipfs_down_for())),
            working_age_ms: worked_at.map(|at| millis(now.instant.saturating_duration_since(at))),
            suspect_for_ms: millis(verdict.suspect_for),
            wall_clock: clock.map(Into::into),
            alive: verdict.is_alive,
            tags: self.tags_of(&info.peer_id),
            closed_ports: self.closed_ports(&info.peer_id),
        })
    }

    /// The last known tags of the peer. They may have expired, but still show the failure domain of a failed peer.
    fn tags_of(&self, peer: &PeerId) -> Vec<KeyValue> {
        let mut tags: Vec<KeyValue> = self.metrics.of(peer).filter_map(tag_of).collect();
        tags.sort_by(|a, b| a.key.cmp(&b.key));
        tags
    }

    /// If no other member can connect to one of this peer's services, returns the reason.
    pub fn unreachable(&self, now: Now) -> Option<String> {
        let own = self.view.peerset.get(&self.settings.own)?;
        let others = self.view.peerset.peers.iter().filter(|info| info.peer_id != self.settings.own);
        let others: Vec<OtherMember<'_>> = others
            .filter(|info| matches!(info.state, PeerState::Healthy | PeerState::Draining))
            .map(|info| OtherMember {
                info,
                connection_tests: self.recent_tests_by(&info.peer_id, now),
                pings: self.pings(info, now),
            })
            .collect();
        connectivity::unreachable(own, &others, |service| !self.own_degraded.contains(&service))
    }

    fn recent_tests_by(&self, peer: &PeerId, now: Now) -> &[ConnectionTest] {
        match self.connection_tests_by.get(peer) {
            Some((tests, at)) if now.instant < *at + self.settings.ping_ttl => tests,
            Some(_) | None => &[],
        }
    }

    fn pings(&self, info: &PeerInfo, now: Now) -> Pings {
        let peer = &info.peer_id;
        if self.detector.ping_is_fresh(peer, now.instant) {
            return Pings::Arrive;
        }
        let verdict = self.detector.verdict(peer, info.state, now.instant);
        let is_heard_by_raft = verdict.is_some_and(|verdict| verdict.is_alive);
        match is_heard_by_raft && !self.detector.was_pinged(peer) && self.detector.ping_is_missed(peer, now.instant) {
            true => Pings::NeverArrived,
            false => Pings::Unknown,
        }
    }
}

fn tag_of(entry: &ReceivedMetric) -> Option<KeyValue> {
    let metric = entry.metric();
    let key = metric.name.strip_prefix(TAG_PREFIX)?.to_owned();
    Some(KeyValue { key, value: metric.value.clone() })
}
