//! Slows down clients that try wrong passwords. Does no I/O: callers pass the time in.
//!
//! Failures are counted per address and user, so that wrong passwords from one address never slow down the same user at
//! another address. All failures of an address are also counted together, to slow down clients that try many users. A
//! right password does not reset the counts: behind a proxy, it may come from another client.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use pinfold_common::address::client_network;
use pinfold_common::backoff::Backoff;

/// Delays start after this number of wrong passwords for one user.
const FREE_PER_USER: u32 = 10;
/// Delays start after this number of wrong passwords from one address, for any users.
const FREE_PER_ADDRESS: u32 = 100;
/// Delay after the first wrong password above one of these limits. Each further wrong password doubles the delay.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Time after which failures are forgotten if there are no new ones.
const MEMORY: Duration = Duration::from_secs(15 * 60);
const MAX_ENTRIES: usize = 10_000;

#[derive(Debug, Default)]
pub struct Attempts {
    failures: HashMap<Key, Failures>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Key {
    address: IpAddr,
    /// Hash of the user name. `None` counts the failures for all users.
    user: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    fn is_forgotten(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= MEMORY
    }

    /// How long the next attempt has to wait.
    fn delay(&self, free: u32, now: Instant) -> Duration {
        let Some(excess) = self.count.checked_sub(free).filter(|_| !self.is_forgotten(now)) else {
            return Duration::ZERO;
        };
        let pause = Backoff::new(FIRST_DELAY, MAX_DELAY).after(excess.saturating_add(1));
        pause.saturating_sub(now.saturating_duration_since(self.last))
    }
}

impl Attempts {
    /// Returns how long this client must wait before it may try another password, or `None` if it may do so now.
    pub fn delay(&self, address: IpAddr, user: &str, now: Instant) -> Option<Duration> {
        let delays = self
            .keys(address, user)
            .into_iter()
            .map(|(key, free)| self.failures.get(&key).map_or(Duration::ZERO, |failures| failures.delay(free, now)));
        delays.max().filter(|delay| !delay.is_zero())
    }

    pub fn record_failure(&mut self, address: IpAddr, user: &str, now: Instant) {
        for (key, _) in self.keys(address, user) {
            if self.failures.len() >= MAX_ENTRIES && !self.failures.contains_key(&key) {
                self.make_room(now);
            }
            let failures = self.failures.entry(key).or_insert(Failures { count: 0, last: now });
            let count = if failures.is_forgotten(now) { 0 } else { failures.count };
            *failures = Failures { count: count.saturating_add(1), last: now };
        }
    }

    /// Removes forgotten entries. If that frees no space, removes the older half of the entries.
    fn make_room(&mut self, now: Instant) {
        self.failures.retain(|_, failures| !failures.is_forgotten(now));
        if self.failures.len() >= MAX_ENTRIES {
            let mut times: Vec<Instant> = self.failures.values().map(|failures| failures.last).collect();
            let middle = times.len() / 2;
            let median = *times.select_nth_unstable(middle).1;
            self.failures.retain(|_, failures| failures.last > median);
        }
    }

    /// The counters that apply to an attempt, each with the number of failures after which delays start.
    fn keys(&self, address: IpAddr, user: &str) -> Vec<(Key, u32)> {
        let mut keys = vec![(self.key_of(address, Some(user)), FREE_PER_USER)];
        // Do not count all failures from this machine together, because a proxy on it may forward the requests of many
        // clients.
        if !address.to_canonical().is_loopback() {
            keys.push((self.key_of(address, None), FREE_PER_ADDRESS));
        }
        keys
    }

    fn key_of(&self, address: IpAddr, user: Option<&str>) -> Key {
        Key { address: client_network(address), user: user.map(|user| self.hasher.hash_one(user)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    fn fail(attempts: &mut Attempts, address: IpAddr, user: &str, times: u32, now: Instant) {
        (0..times).for_each(|_| attempts.record_failure(address, user, now));
    }

    #[test]
    fn only_the_failing_client_and_user_are_slowed_down() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        fail(&mut attempts, HERE, "ann", FREE_PER_USER - 1, now);
        assert_eq!(attempts.delay(HERE, "ann", now), None);
        fail(&mut attempts, HERE, "ann", 1, now);
        assert_eq!(attempts.delay(HERE, "ann", now), Some(FIRST_DELAY));
        assert_eq!(attempts.delay(HERE, "ann", now + FIRST_DELAY), None);
        assert_eq!(attempts.delay(THERE, "ann", now), None);
        assert_eq!(attempts.delay(HERE, "bob", now), None);
        fail(&mut attempts, HERE, "ann", 50, now);
        assert_eq!(attempts.delay(HERE, "ann", now), Some(MAX_DELAY));
        assert_eq!(attempts.delay(HERE, "ann", now + MEMORY), None);
    }

    #[test]
    fn a_client_that_tries_many_users_is_slowed_down_unless_it_may_be_a_proxy() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        // A port that listens on an IPv6 address sees the addresses of IPv4 clients in this form.
        let local: IpAddr = "::ffff:127.0.0.1".parse().unwrap();
        for number in 0..FREE_PER_ADDRESS {
            attempts.record_failure(HERE, &format!("user {number}"), now);
            attempts.record_failure(local, &format!("user {number}"), now);
        }
        assert!(attempts.delay(HERE, "ann", now).is_some());
        assert!(attempts.delay(local, "ann", now).is_none());
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_as_one_client() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        fail(&mut attempts, "2001:db8::1".parse().unwrap(), "ann", FREE_PER_USER, now);
        assert!(attempts.delay("2001:db8::ffff".parse().unwrap(), "ann", now).is_some());
        assert!(attempts.delay("2001:db8:0:1::1".parse().unwrap(), "ann", now).is_none());
    }

    #[test]
    fn the_table_is_bounded_and_forgets_the_oldest_failures_first() {
        let (mut attempts, now) = (Attempts::default(), Instant::now());
        let later = |millis: u32| now + Duration::from_millis(millis.into());
        let last = MAX_ENTRIES as u32;
        for number in 0..last {
            let address = IpAddr::V4((0x0a00_0000 + number).into());
            attempts.record_failure(address, "ann", later(number));
            assert!(attempts.failures.len() <= MAX_ENTRIES);
            if number == last - 100 {
                fail(&mut attempts, HERE, "ann", FREE_PER_USER, later(number));
            }
        }
        assert!(attempts.delay(HERE, "ann", later(last)).is_some());
    }
}
