//! Records the signals from one member, and how often the member has returned after it was suspected. All functions are
//! pure.

use std::time::{Duration, Instant};

use pinfold_common::backoff::Backoff;

/// A member may return once without counting as flapping, because it may just have been restarted.
const TOLERATED_RETURNS: u32 = 1;
/// Time for which a member counts as flapping when it returns for the second time. This time doubles whenever the
/// member returns again.
const MIN_FLAPPING: Duration = Duration::from_secs(60);
/// Maximum time for which a member counts as flapping.
const MAX_FLAPPING: Duration = Duration::from_secs(3600);
/// The number of returns decreases by one whenever this time passes without a new return.
const RETURN_EXPIRY: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
struct Ping {
    received_at: Instant,
    ttl: Duration,
}

/// A member that has repeatedly disappeared and returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flapping {
    /// How often the member has recently returned.
    pub returns: u32,
    /// How much longer the member counts as flapping, unless it disappears again.
    pub remaining: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub known_since: Instant,
    /// Time for which a Raft message proves that the member is alive.
    contact_ttl: Duration,
    ping: Option<Ping>,
    contact: Option<Instant>,
    was_suspect: bool,
    /// How often the member has recently returned. Decreases by one in each hour without a new return.
    returns: u32,
    /// When `returns` last changed.
    counted: Instant,
    returned: Instant,
}

impl Member {
    pub fn new(now: Instant, contact_ttl: Duration) -> Member {
        Member {
            known_since: now,
            contact_ttl,
            ping: None,
            contact: None,
            was_suspect: false,
            returns: 0,
            counted: now,
            returned: now,
        }
    }

    /// Records a ping, unless a newer one was already recorded.
    pub fn record_ping(&mut self, received_at: Instant, ttl: Duration) {
        if self.ping.is_none_or(|known| known.received_at <= received_at) {
            self.ping = Some(Ping { received_at, ttl });
        }
    }

    pub fn record_contact(&mut self, received_at: Instant) {
        self.contact = Some(self.contact.map_or(received_at, |known| known.max(received_at)));
    }

    pub fn ping_until(&self) -> Option<Instant> {
        self.ping.map(|ping| ping.received_at + ping.ttl)
    }

    pub fn ping_age(&self, now: Instant) -> Option<Duration> {
        self.ping.map(|ping| now.saturating_duration_since(ping.received_at))
    }

    pub fn contact_age(&self, now: Instant) -> Option<Duration> {
        self.contact.map(|received_at| now.saturating_duration_since(received_at))
    }

    /// The time until which the last ping or Raft message proves that the member is alive. `None` if the member has
    /// sent neither.
    pub fn alive_until(&self) -> Option<Instant> {
        self.ping_until().max(self.contact.map(|received_at| received_at + self.contact_ttl))
    }

    /// Time at which the member becomes suspect if nothing more is received from it.
    pub fn suspect_from(&self, timeouts_since: Instant, default_ttl: Duration) -> Instant {
        let grace_until = timeouts_since.max(self.known_since) + default_ttl;
        self.alive_until().map_or(grace_until, |until| until.max(grace_until))
    }

    /// Increases the number of returns when a suspect member is heard from again. A restart of all timeouts also ends a
    /// suspicion, but does not count as a return.
    pub fn count_returns(&mut self, now: Instant, is_suspect: bool) {
        let is_heard = self.alive_until().is_some_and(|until| now < until);
        match (self.was_suspect, is_suspect, is_heard) {
            (false, true, _) => self.was_suspect = true,
            (true, false, true) => {
                self.was_suspect = false;
                self.returns = self.returns.saturating_add(1);
                (self.counted, self.returned) = (now, now);
            }
            (false, false, true) if self.returns > 0 && now >= self.counted + RETURN_EXPIRY => {
                self.returns -= 1;
                self.counted = now;
            }
            (true, _, _) | (false, false, _) => {}
        }
    }

    pub fn flapping(&self, now: Instant) -> Option<Flapping> {
        let doublings = self.returns.checked_sub(TOLERATED_RETURNS + 1)?;
        let duration = Backoff::new(MIN_FLAPPING, MAX_FLAPPING).after(doublings + 1);
        let remaining = (self.returned + duration).saturating_duration_since(now);
        (remaining > Duration::ZERO).then_some(Flapping { returns: self.returns, remaining })
    }
}
