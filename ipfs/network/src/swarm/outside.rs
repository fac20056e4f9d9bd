//! What other nodes have shown about the way to this one, for IPv4 and for IPv6. This module does no I/O.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use pinfold_base::address::is_public;

/// Number of checks in a row that must fail before a way that has worked is given up.
const MAX_FAILURES: u32 = 3;

/// Time for which a visitor proves a way that no node can be asked to try.
const VISIT_TTL: Duration = Duration::from_secs(600);

/// The answer of a node that was asked to dial back.
#[derive(Clone, Copy, Debug)]
pub struct DialBack {
    /// The address from which this node seems to come, with the port that the other one has dialed.
    pub socket: SocketAddr,
    pub has_succeeded: bool,
}

#[derive(Default)]
pub struct Outside {
    families: [Family; 2],
    /// When a node last connected from a private address, which may be that of a proxy.
    private_visit: Option<Instant>,
    /// The only evidence is that the node has reached itself.
    is_only_self_checked: bool,
}

#[derive(Default)]
struct Family {
    /// When a node with a public address last connected.
    public_visit: Option<Instant>,
    /// The address that has led to this node.
    socket: Option<SocketAddr>,
    /// From where this node seemed to come at the last check.
    seen_ip: Option<IpAddr>,
    is_reachable: Option<bool>,
    failures: u32,
}

/// The item that is named most often.
fn most_common<T: Copy + PartialEq>(items: &[T]) -> Option<T> {
    items.iter().copied().max_by_key(|one| items.iter().filter(|other| *other == one).count())
}

impl Outside {
    fn family(&mut self, ip: IpAddr) -> &mut Family {
        &mut self.families[usize::from(ip.to_canonical().is_ipv6())]
    }

    pub fn sockets(&self) -> Vec<SocketAddr> {
        self.families.iter().filter_map(|family| family.socket).collect()
    }

    /// Takes an address that has worked before a restart, until a check says otherwise.
    pub fn assume(&mut self, socket: SocketAddr) {
        self.family(socket.ip()).socket = Some(socket);
    }

    pub fn is_reachable(&self) -> Option<bool> {
        self.families.iter().map(|family| family.is_reachable).max().flatten()
    }

    pub fn is_only_self_checked(&self) -> bool {
        self.is_only_self_checked && self.is_reachable() == Some(true)
    }

    /// Most nodes have no IPv6.
    pub fn is_cut_off_over_ipv4(&self) -> bool {
        self.families[0].is_reachable == Some(false)
    }

    /// Whether the last check has failed, although the node still counts as reachable.
    pub fn is_in_doubt(&self) -> bool {
        self.families.iter().any(|family| family.is_reachable == Some(true) && family.failures > 0)
    }

    /// Whether the last check has succeeded, over IPv4 and over IPv6.
    pub fn confirmed(&self) -> [bool; 2] {
        self.families.each_ref().map(|family| family.is_reachable == Some(true) && family.failures == 0)
    }

    pub fn accepted(&mut self, from: IpAddr, now: Instant) {
        if !is_public(from) {
            self.private_visit = Some(now);
            return;
        }
        self.is_only_self_checked = false;
        let family = self.family(from);
        family.public_visit = Some(now);
        family.is_reachable = Some(true);
    }

    /// Whether most of these nodes see this one at another address than at the last check.
    pub fn has_moved(&self, seen: &[IpAddr]) -> bool {
        self.families.iter().filter_map(|family| family.seen_ip).any(|known| {
            let of_family = seen.iter().filter(|ip| ip.is_ipv6() == known.is_ipv6());
            let (same, others): (Vec<IpAddr>, Vec<IpAddr>) = of_family.partition(|ip| **ip == known);
            others.len() > same.len()
        })
    }

    /// Takes the result of a check in which the node has dialed its configured address itself. A failure proves nothing,
    /// because many networks do not lead back into themselves.
    pub fn checked_by_itself(&mut self, seen: &[IpAddr], has_succeeded: bool, now: Instant) {
        self.is_only_self_checked = has_succeeded;
        for family in &mut self.families {
            let has_visitors = family.public_visit.is_some_and(|at| now - at < VISIT_TTL);
            self.is_only_self_checked &= !has_visitors;
            family.is_reachable = (has_succeeded || has_visitors).then_some(true);
            family.failures = 0;
        }
        for ip in seen {
            self.family(*ip).seen_ip = Some(*ip);
        }
    }

    /// Takes the answers of a check that has begun at `started`.
    pub fn checked(&mut self, answers: &[DialBack], started: Instant) {
        let has_private_visit = self.private_visit >= Some(started);
        for (family, is_ipv6) in self.families.iter_mut().zip([false, true]) {
            let own: Vec<DialBack> =
                answers.iter().filter(|answer| answer.socket.is_ipv6() == is_ipv6).copied().collect();
            let sockets: Vec<SocketAddr> = own.iter().map(|answer| answer.socket).collect();
            let Some(seen) = most_common(&sockets) else { continue };
            family.seen_ip = Some(seen.ip());

            // An answer alone proves nothing, because anybody can say that a dial has succeeded.
            let successes = own.iter().filter(|answer| answer.has_succeeded && answer.socket == seen).count();
            let has_public_visit = family.public_visit >= Some(started);
            let is_proxied = has_private_visit && 2 * successes > own.len();
            if is_proxied || (has_public_visit && successes > 0) {
                self.is_only_self_checked = false;
                family.socket = Some(seen);
                family.is_reachable = Some(true);
                family.failures = 0;
                continue;
            }

            family.failures += 1;
            let has_moved = family.socket.is_some_and(|known| known.ip() != seen.ip());
            if has_moved || family.is_reachable != Some(true) || family.failures >= MAX_FAILURES {
                family.socket = None;
                family.is_reachable = Some(has_public_visit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: &str = "11.1.0.2:4001";

    /// Runs a check with these answers, during which a node connects from `visitor` unless that is empty.
    fn check(outside: &mut Outside, socket: &str, answers: &[bool], visitor: &str) {
        let started = Instant::now();
        if let Ok(ip) = visitor.parse() {
            outside.accepted(ip, started);
        }
        let answer = |has_succeeded: &bool| DialBack { socket: socket.parse().unwrap(), has_succeeded: *has_succeeded };
        outside.checked(&answers.iter().map(answer).collect::<Vec<_>>(), started);
    }

    fn state(outside: &Outside) -> (Option<bool>, Vec<String>) {
        (outside.is_reachable(), outside.sockets().iter().map(ToString::to_string).collect())
    }

    #[test]
    fn an_address_that_has_worked_is_given_up_only_after_repeated_failures() {
        let mut outside = Outside::default();
        check(&mut outside, HOME, &[true], "21.0.0.1");
        for _ in 1..MAX_FAILURES {
            check(&mut outside, HOME, &[false], "");
            assert!(state(&outside) == (Some(true), vec![HOME.to_owned()]) && outside.is_in_doubt());
            assert_eq!(outside.confirmed(), [false, false]);
        }
        check(&mut outside, HOME, &[false], "");
        assert_eq!(state(&outside), (Some(false), Vec::new()));
    }

    #[test]
    fn each_family_has_its_own_address_which_follows_a_move() {
        let mut outside = Outside::default();
        check(&mut outside, HOME, &[true], "21.0.0.1");
        check(&mut outside, "[2a00::1]:4001", &[true], "2a01::1");
        assert_eq!(outside.sockets().len(), 2);
        let ips = |texts: [&str; 3]| texts.map(|text| text.parse().unwrap());
        assert!(!outside.has_moved(&ips(["11.1.0.2", "11.1.0.3", "2a00::1"])));
        assert!(outside.has_moved(&ips(["11.1.0.3", "11.1.0.3", "2a00::1"])));
        check(&mut outside, "11.1.0.3:4001", &[false], "");
        assert_eq!(state(&outside), (Some(true), vec!["[2a00::1]:4001".to_owned()]));
        assert!(outside.is_cut_off_over_ipv4());
    }

    #[test]
    fn a_proxy_counts_if_most_nodes_say_that_they_have_come_through() {
        for (answers, visitor, is_reachable) in [
            ([true, true, false], "10.0.2.100", true),
            ([true, false, false], "10.0.2.100", false),
            ([true, true, true], "", false),
        ] {
            let mut outside = Outside::default();
            check(&mut outside, HOME, &answers, visitor);
            assert_eq!(outside.is_reachable(), Some(is_reachable), "{answers:?} {visitor}");
        }
    }
}
