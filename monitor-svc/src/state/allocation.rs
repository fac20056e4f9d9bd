//! Allocates pins. After a restart, this monitor first waits until it has received metrics from all members.

use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::model::metric::{FREESPACE, REPOSIZE, TAG_PREFIX};
use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::monitor::PingDetail;
use pinfold_proto::types::{Disk, Site};

use super::MonitorState;
use crate::allocator::{self, Availability, Item, MemberMetrics, Outcome, Ranking, Reading};
use crate::clock::Now;
use crate::error::MonitorError;
use crate::failure_detector::{MemberState, Verdict};
use crate::latest_metrics::ReceivedMetric;

/// Maximum time to wait for the first metrics of a member before pins are allocated without it.
pub(super) const WARM_UP: Duration = Duration::from_secs(10);

impl MonitorState {
    /// Chooses peers for a batch of pins, and reserves space for the pins. After an error, nothing is reserved.
    pub fn allocate(&mut self, items: &[Item], now: Now) -> Result<Vec<Outcome>, MonitorError> {
        self.reservations.decay(now.instant);
        let warm_up_reason = self.warm_up_reason(now);
        if let (false, Some(reason)) = (self.is_warm, &warm_up_reason) {
            return Err(MonitorError::WarmingUp(reason.clone()));
        }
        let members = self.member_metrics(now);
        let mut ranking =
            Ranking::new(&self.settings.allocate_by, self.settings.pinqueue_bucket, &members, &self.reservations);
        let outcomes = allocator::allocate(&mut ranking, items);
        let too_few = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::TooFew(_))).count();
        if let (1.., Some(reason)) = (too_few, warm_up_reason) {
            // A member that has just joined may be able to take the pins as soon as its metrics arrive.
            return Err(MonitorError::WarmingUp(reason));
        }
        metrics::counter!("pinfold_monitor_allocations_total").increment(items.len() as u64);
        metrics::counter!("pinfold_monitor_allocations_too_few_total").increment(too_few as u64);
        for (peer, bytes) in ranking.allocated {
            self.reservations.add(peer, bytes);
        }
        Ok(outcomes)
    }

    /// Whether this monitor has just started and is still waiting for metrics of some members.
    pub fn is_warming_up(&self) -> bool {
        !self.is_warm
    }

    /// Mean size of a pinned item, or 0 if there is no data. Used for items whose size is unknown.
    pub fn mean_item_bytes(&self) -> u64 {
        self.reservations.mean_item_bytes() as u64
    }

    /// Returns why an allocation must wait, or `None`. An allocation waits for the first metrics of each member, until
    /// `WARM_UP` has passed since the member joined and this monitor started.
    pub(super) fn warm_up_reason(&self, now: Now) -> Option<String> {
        let peers = &self.view.peerset.peers;
        if self.view.peerset.get(&self.settings.own).is_none() {
            return Some("this peer is not in the peerset yet".to_owned());
        }
        let awaited = peers.iter().filter(|info| info.state == PeerState::Healthy && !info.witness).filter(|info| {
            let grace_from = self.detector.known_since(&info.peer_id).max(Some(self.detector.running_since()));
            let in_grace = grace_from.is_some_and(|from| now.instant < from + WARM_UP);
            in_grace && self.is_awaited(&info.peer_id, now)
        });
        match awaited.count() {
            0 => None,
            count => Some(format!("{count} of {} peers have not been heard from yet", peers.len())),
        }
    }

    /// Whether the first metrics of the member may still arrive. Returns false if the member's pings have stopped.
    fn is_awaited(&self, peer: &PeerId, now: Now) -> bool {
        if *peer == self.settings.own || self.detector.ping_is_fresh(peer, now.instant) {
            return !self.metrics.has_connector_metrics(peer, now.instant);
        }
        !self.detector.was_pinged(peer)
    }

    fn member_metrics(&self, now: Now) -> Vec<MemberMetrics<'_>> {
        let members = self.view.peerset.peers.iter().filter(|info| info.state != PeerState::Removed);
        members
            .map(|info| {
                let newest = |name: &String| self.metrics.newest(&info.peer_id, name);
                MemberMetrics {
                    peer: info.peer_id,
                    availability: self.availability(info, now),
                    readings: self.settings.allocate_by.iter().map(|name| reading(newest(name), now)).collect(),
                    domains: self.domains(info),
                    disk: self.disk(info),
                }
            })
            .collect()
    }

    /// The failure domains and the space of all members that store content.
    pub fn sites(&self, now: Now) -> Vec<Site> {
        let members = self.member_metrics(now);
        let ranking =
            Ranking::new(&self.settings.allocate_by, self.settings.pinqueue_bucket, &members, &self.reservations);
        let site = |member: MemberMetrics| Site {
            peer_id: member.peer.to_bytes(),
            takes_pins: ranking.takes_pins(&member.peer),
            domains: member.domains,
            disk: member.disk,
        };
        members.into_iter().filter(|member| member.availability != Availability::Witness).map(site).collect()
    }

    fn domains(&self, info: &PeerInfo) -> Vec<String> {
        let tags = self.settings.allocate_by.iter().take_while(|name| name.starts_with(TAG_PREFIX));
        let value = |name: &String| self.metrics.newest(&info.peer_id, name).map(|entry| entry.metric().value.clone());
        let mut domains: Vec<String> = tags.map(|name| value(name).unwrap_or_default()).collect();
        domains.push(info.machine().to_owned());
        domains
    }

    fn disk(&self, info: &PeerInfo) -> Option<Disk> {
        let metric = [FREESPACE, REPOSIZE].iter().find_map(|name| self.metrics.newest(&info.peer_id, name))?.metric();
        let disk = Disk { capacity_bytes: metric.capacity_bytes, used_bytes: metric.used_bytes, full: !metric.valid };
        (disk.capacity_bytes > 0 && !info.witness).then_some(disk)
    }

    fn availability(&self, info: &PeerInfo, now: Now) -> Availability {
        if info.witness {
            return Availability::Witness;
        }
        match info.state {
            PeerState::Draining => return Availability::Draining,
            PeerState::Away | PeerState::Removed => return Availability::Away,
            PeerState::Healthy => {}
        }
        match self.detector.verdict(&info.peer_id, info.state, now.instant) {
            None | Some(Verdict { state: MemberState::Healthy, is_alive: false, .. }) => Availability::NeverHeard,
            Some(Verdict { state: MemberState::Away, .. }) => Availability::Away,
            Some(Verdict { state: MemberState::Suspect, .. }) => Availability::Suspect,
            Some(Verdict { state: MemberState::Healthy, is_alive: true, .. }) => {
                let can_pin = |detail: &PingDetail| {
                    !detail.ipfs_down && !detail.degraded.iter().any(|service| service == ServiceKind::Connector.name())
                };
                let can_pin = self.last_pings.get(&info.peer_id).is_none_or(|last_ping| can_pin(&last_ping.detail));
                let is_flapping = self.detector.flapping(&info.peer_id, now.instant).is_some();
                let is_cut_off = self.is_straggler(&info.peer_id, now) || !self.closed_ports(&info.peer_id).is_empty();
                if can_pin && !is_flapping && !is_cut_off { Availability::Available } else { Availability::Degraded }
            }
        }
    }
}

fn reading(entry: Option<&ReceivedMetric>, now: Now) -> Reading<'_> {
    let Some(entry) = entry else { return Reading::Absent };
    let metric = entry.metric();
    match (metric.valid, entry.is_expired(now.instant)) {
        (_, true) => Reading::Expired,
        (false, false) => Reading::Invalid,
        (true, false) => {
            Reading::Usable { weight: metric.weight, value: &metric.value, partitionable: metric.partitionable }
        }
    }
}
