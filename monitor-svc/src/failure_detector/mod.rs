//! The failure detector: decides which members this peer believes to be alive. The caller passes in the current time.
//!
//! A member proves that it is alive by sending pings to this monitor and Raft messages to this peer's consensus-svc. If
//! neither arrives within a timeout, the member becomes *suspect*. For a new member, the timeout starts when the member
//! appears in the peerset. Only the leader can declare a member *away*, and it records this in the Raft log.
//!
//! To avoid false alarms, the failure detector restarts all timeouts when it starts, when its process continues after a
//! pause, and when the leader changes.
//!
//! A member that repeatedly disappears and returns is *flapping*, until it has stayed for some time. This time doubles
//! whenever the member returns again.

mod member;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pinfold_common::PeerId;
use pinfold_common::model::peerset::PeerState;

use member::Member;

pub use member::Flapping;

/// Time for which a Raft message proves that its sender is alive.
pub const CONTACT_TTL: Duration = Duration::from_secs(10);
/// Maximum TTL of a ping. Longer TTLs are shortened, so that a failed peer does not look alive for long.
pub const MAX_PING_TTL: Duration = Duration::from_secs(3600);
/// Maximum time between two calls of `observe`. If more time has passed, the process must have been paused.
pub const PAUSE: Duration = Duration::from_secs(1);
/// Interval at which `observe` must be called.
pub const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// The state of a member, as this observer sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    Healthy,
    Suspect,
    Away,
}

/// What this observer knows about a member at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub state: MemberState,
    /// Whether a recent ping or Raft message proves that the member is alive. False for a new member that has sent
    /// nothing yet, although its state is `Healthy`.
    pub is_alive: bool,
    pub ping_age: Option<Duration>,
    pub contact_age: Option<Duration>,
    /// Time since the member became suspect, or zero if it is not suspect.
    pub suspect_for: Duration,
}

/// The pings and Raft messages that one observer has received.
#[derive(Debug)]
pub struct FailureDetector {
    own: PeerId,
    /// Timeout for members that have not sent a ping yet.
    default_ttl: Duration,
    running_since: Instant,
    /// The time at which the timeouts of all peers were last restarted together. A peer's own timeout also restarts
    /// with each ping or Raft message from it.
    timeouts_since: Instant,
    observed: Instant,
    members: HashMap<PeerId, Member>,
}

impl FailureDetector {
    pub fn new(own: PeerId, default_ttl: Duration, now: Instant) -> FailureDetector {
        FailureDetector {
            own,
            default_ttl,
            running_since: now,
            timeouts_since: now,
            observed: now,
            members: HashMap::new(),
        }
    }

    /// Detects pauses of this process, and members that have returned. Call this function every `OBSERVE_INTERVAL`, and
    /// before reading any state.
    pub fn observe(&mut self, now: Instant) {
        if now.saturating_duration_since(self.observed) > PAUSE {
            self.running_since = now;
            self.timeouts_since = now;
        }
        self.observed = self.observed.max(now);
        let timeouts_since = self.timeouts_since;
        let default_ttl = self.default_ttl;
        for member in self.members.values_mut() {
            member.count_returns(now, now >= member.suspect_from(timeouts_since, default_ttl));
        }
    }

    /// Restarts all timeouts. Called when the leader changes, because a new leader must not rely on timeouts that
    /// started before its election.
    pub fn restart_timeouts(&mut self, now: Instant) {
        self.timeouts_since = self.timeouts_since.max(now);
    }

    /// Time at which this observer started, or resumed after a pause.
    pub fn running_since(&self) -> Instant {
        self.running_since
    }

    /// Replaces the list of members by the members of the current peerset.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = PeerId>, now: Instant) {
        // Raft messages arrive several times per second, so the TTL of a ping is always long enough for them.
        let contact_ttl = CONTACT_TTL.min(self.default_ttl);
        let mut next = HashMap::new();
        for peer in members {
            let known = self.members.remove(&peer);
            next.insert(peer, known.unwrap_or_else(|| Member::new(now, contact_ttl)));
        }
        self.members = next;
    }

    pub fn is_member(&self, peer: &PeerId) -> bool {
        self.members.contains_key(peer)
    }

    /// Time at which this observer first saw the member in the peerset.
    pub fn known_since(&self, peer: &PeerId) -> Option<Instant> {
        self.members.get(peer).map(|member| member.known_since)
    }

    /// Records a ping that this monitor has received, or that another monitor has forwarded.
    pub fn record_ping(&mut self, peer: &PeerId, received_at: Instant, ttl: Duration) {
        if let Some(member) = self.members.get_mut(peer) {
            member.record_ping(received_at, ttl.min(MAX_PING_TTL));
        }
    }

    /// Records the last Raft message from a member.
    pub fn record_contact(&mut self, peer: &PeerId, received_at: Instant) {
        if let Some(member) = self.members.get_mut(peer) {
            member.record_contact(received_at);
        }
    }

    pub fn ping_is_fresh(&self, peer: &PeerId, now: Instant) -> bool {
        self.members.get(peer).and_then(Member::ping_until).is_some_and(|until| now < until)
    }

    pub fn was_pinged(&self, peer: &PeerId) -> bool {
        self.members.get(peer).is_some_and(|member| member.ping_until().is_some())
    }

    /// Whether pings from the member are overdue. Always false until this process has run for a full timeout.
    pub fn ping_is_missed(&self, peer: &PeerId, now: Instant) -> bool {
        self.members.get(peer).is_some_and(|member| {
            let grace_until = self.running_since.max(member.known_since) + self.default_ttl;
            now >= member.ping_until().map_or(grace_until, |until| until.max(grace_until))
        })
    }

    /// Returns `None` if the member is not flapping.
    pub fn flapping(&self, peer: &PeerId, now: Instant) -> Option<Flapping> {
        // A peer never counts itself as flapping.
        if *peer == self.own { None } else { self.members.get(peer)?.flapping(now) }
    }

    /// Returns `None` if the peer is not a member.
    pub fn verdict(&self, peer: &PeerId, logged: PeerState, now: Instant) -> Option<Verdict> {
        let member = self.members.get(peer)?;
        let suspect_from = member.suspect_from(self.timeouts_since, self.default_ttl);
        // A peer never suspects itself.
        let is_own = *peer == self.own;
        let is_suspect = !is_own && now >= suspect_from;
        let state = match logged {
            PeerState::Away | PeerState::Removed => MemberState::Away,
            PeerState::Healthy | PeerState::Draining if is_suspect => MemberState::Suspect,
            PeerState::Healthy | PeerState::Draining => MemberState::Healthy,
        };
        Some(Verdict {
            state,
            is_alive: is_own || member.alive_until().is_some_and(|until| now < until),
            ping_age: member.ping_age(now).or_else(|| is_own.then_some(Duration::ZERO)),
            contact_age: member.contact_age(now),
            suspect_for: if is_suspect { now.saturating_duration_since(suspect_from) } else { Duration::ZERO },
        })
    }
}
