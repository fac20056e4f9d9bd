//! Tests the failure detector, also when its own process is paused or gets too little CPU time.

use super::*;

const TTL: Duration = Duration::from_secs(30);

struct Fixture {
    detector: FailureDetector,
    now: Instant,
    other: PeerId,
}

fn fixture() -> Fixture {
    let (now, own, other) = (Instant::now(), PeerId::random(), PeerId::random());
    let mut detector = FailureDetector::new(own, TTL, now);
    detector.set_members([own, other], now);
    Fixture { detector, now, other }
}

impl Fixture {
    /// Advances the clock in steps of a second, and calls `observe` after each step.
    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.detector.observe(self.now);
        }
    }

    fn verdict(&self) -> Verdict {
        self.detector.verdict(&self.other, PeerState::Healthy, self.now).unwrap()
    }
}

#[test]
fn a_member_is_suspect_only_when_pings_and_raft_are_both_silent() {
    let mut fixture = fixture();
    fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
    fixture.advance(29);
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    fixture.detector.record_contact(&fixture.other, fixture.now);
    fixture.advance(9);
    // The ping has expired, but Raft messages still arrive.
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    assert!(fixture.verdict().is_alive);
    fixture.advance(4);
    let verdict = fixture.verdict();
    assert_eq!((verdict.state, verdict.is_alive), (MemberState::Suspect, false));
    assert_eq!(verdict.suspect_for, Duration::from_secs(3));
    assert_eq!(verdict.ping_age, Some(Duration::from_secs(42)));
    fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    assert_eq!(fixture.verdict().suspect_for, Duration::ZERO);
}

// guarantees: G7
#[test]
fn a_member_that_never_sent_anything_becomes_suspect() {
    let mut fixture = fixture();
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    assert!(!fixture.verdict().is_alive);
    fixture.advance(30);
    assert_eq!(fixture.verdict().state, MemberState::Suspect);
    // The timeout of a new member starts when it joins.
    let (late, own) = (PeerId::random(), fixture.detector.own);
    fixture.detector.set_members([own, fixture.other, late], fixture.now);
    fixture.advance(29);
    assert_eq!(fixture.detector.verdict(&late, PeerState::Healthy, fixture.now).unwrap().state, MemberState::Healthy);
    fixture.advance(1);
    assert_eq!(fixture.detector.verdict(&late, PeerState::Healthy, fixture.now).unwrap().state, MemberState::Suspect);
}

#[test]
fn a_pause_of_the_observer_makes_nobody_suspect() {
    let mut fixture = fixture();
    fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
    fixture.advance(10);
    fixture.now += Duration::from_secs(600);
    fixture.detector.observe(fixture.now);
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    fixture.advance(29);
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    fixture.advance(1);
    assert_eq!(fixture.verdict().state, MemberState::Suspect);
    assert_eq!(fixture.verdict().suspect_for, Duration::ZERO);
}

#[test]
fn away_comes_from_the_log_and_no_peer_suspects_itself() {
    let mut fixture = fixture();
    fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
    let logged = |state| fixture.detector.verdict(&fixture.other, state, fixture.now).unwrap().state;
    assert_eq!(logged(PeerState::Away), MemberState::Away);
    assert_eq!(logged(PeerState::Draining), MemberState::Healthy);
    assert_eq!(fixture.detector.verdict(&PeerId::random(), PeerState::Healthy, fixture.now), None);
    fixture.advance(600);
    let own = fixture.detector.own;
    assert_eq!(fixture.detector.verdict(&own, PeerState::Healthy, fixture.now).unwrap().state, MemberState::Healthy);
}

#[test]
fn the_ttl_is_limited_and_older_pings_are_ignored() {
    let mut fixture = fixture();
    fixture.detector.record_ping(&fixture.other, fixture.now, Duration::from_secs(10 * 365 * 86_400));
    fixture.detector.record_ping(&fixture.other, fixture.now - Duration::from_secs(60), TTL);
    assert!(fixture.detector.ping_is_fresh(&fixture.other, fixture.now + MAX_PING_TTL - Duration::from_secs(1)));
    assert!(!fixture.detector.ping_is_fresh(&fixture.other, fixture.now + MAX_PING_TTL));
}

#[test]
fn a_change_of_leader_restarts_the_timeouts() {
    let mut fixture = fixture();
    fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
    fixture.advance(40);
    assert_eq!(fixture.verdict().suspect_for, Duration::from_secs(10));
    fixture.detector.restart_timeouts(fixture.now);
    assert_eq!((fixture.verdict().state, fixture.verdict().is_alive), (MemberState::Healthy, false));
    let logged = fixture.detector.verdict(&fixture.other, PeerState::Away, fixture.now).unwrap();
    assert_eq!(logged.state, MemberState::Away);
    fixture.advance(29);
    assert_eq!(fixture.verdict().state, MemberState::Healthy);
    fixture.advance(1);
    assert_eq!(fixture.verdict().state, MemberState::Suspect);
    // Restarting the timeouts does not hide that pings are overdue.
    assert!(fixture.detector.ping_is_missed(&fixture.other, fixture.now));
}

/// A member may return once. After its second return, it counts as flapping for a minute. This time doubles with each
/// further return, up to an hour. The number of returns decreases by one in each hour without a new return.
#[test]
fn a_member_counts_as_flapping_for_longer_each_time() {
    let mut fixture = fixture();
    let mut minutes = Vec::new();
    for _ in 0..9 {
        fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
        fixture.advance(1);
        minutes.push(
            fixture
                .detector
                .flapping(&fixture.other, fixture.now)
                .map(|flapping| flapping.remaining.as_secs().div_ceil(60)),
        );
        fixture.advance(60);
    }
    let expected = [None, None, Some(1), Some(2), Some(4), Some(8), Some(16), Some(32), Some(60)];
    assert_eq!(minutes, expected);
    for seconds in (0..9 * 3600).step_by(20) {
        fixture.detector.record_ping(&fixture.other, fixture.now, TTL);
        fixture.advance(20);
        let flapping = fixture.detector.flapping(&fixture.other, fixture.now);
        assert!(seconds < 3660 || flapping.is_none(), "{flapping:?} after {seconds} seconds without a return");
    }
    // If a member is no longer suspect because the timeouts were restarted, this does not count as a return.
    fixture.advance(40);
    fixture.detector.restart_timeouts(fixture.now);
    fixture.advance(40);
    assert_eq!(fixture.detector.flapping(&fixture.other, fixture.now), None);
}

/// Random numbers with a fixed seed, so that failures can be reproduced (SplitMix64).
struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ (x >> 31)) % bound
    }
}

/// Simulates a member that sends pings only while `is_up` returns true. `next_run` returns the time between two calls
/// of `observe`. Returns the longest time for which the member was suspect.
fn longest_suspicion(
    ttl: Duration,
    lasting: Duration,
    is_up: impl Fn(Duration) -> bool,
    mut next_run: impl FnMut() -> Duration,
) -> Duration {
    let (start, own, other) = (Instant::now(), PeerId::random(), PeerId::random());
    let mut detector = FailureDetector::new(own, ttl, start);
    detector.set_members([own, other], start);
    let interval = ttl / 2;
    let (mut sent, mut at, mut longest) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    while at < lasting {
        at += next_run();
        detector.observe(start + at);
        while sent <= at {
            if is_up(sent) {
                detector.record_ping(&other, start + sent, ttl);
            }
            sent += interval;
        }
        let verdict = detector.verdict(&other, PeerState::Healthy, start + at).unwrap();
        longest = longest.max(verdict.suspect_for);
    }
    longest
}

const GRACE: Duration = Duration::from_secs(5);

/// A peer that alternates between 20 s up and 20 s down is never suspect for more than 20 s. The default `repin.grace`
/// is much longer, so none of the peer's pins move.
#[test]
fn a_peer_that_flaps_every_20_seconds_is_suspect_only_while_it_is_down() {
    let lasting = Duration::from_secs(600);
    let is_up = |at: Duration| (at.as_secs() / 20).is_multiple_of(2);
    for ttl in [TTL, Duration::from_secs(2)] {
        let suspicion = longest_suspicion(ttl, lasting, is_up, || OBSERVE_INTERVAL);
        assert!(suspicion > Duration::from_secs(10) && suspicion <= Duration::from_secs(20), "{suspicion:?}");
    }
}

/// The failure detector runs for 50 ms at a time, with pauses of random length in between. Because pings keep arriving,
/// no member may be suspect for longer than the grace period of 5 s. With enough CPU time, a real failure must still be
/// detected.
#[test]
fn an_observer_without_cpu_time_suspects_nobody() {
    let lasting = Duration::from_secs(3600);
    for seed in 0..200 {
        let mut random = SeededRandom(seed);
        let starved =
            || Duration::from_millis(50 + random.below(1900) + if random.below(50) == 0 { 30_000 } else { 0 });
        let suspicion = longest_suspicion(Duration::from_secs(2), lasting, |_| true, starved);
        assert!(suspicion < GRACE, "seed {seed}: {suspicion:?}");
    }
    let dies = |at: Duration| at < Duration::from_secs(1800);
    assert!(longest_suspicion(Duration::from_secs(2), lasting, dies, || OBSERVE_INTERVAL) > GRACE);
}
