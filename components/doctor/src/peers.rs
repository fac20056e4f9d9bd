//! Finds problems of the other peers in the answers of their services.

use std::collections::BTreeSet;
use std::time::Duration;

use pinfold_common::config::{announce_key, listen_key_name};
use pinfold_common::tls::ServiceKind;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::process::DescribeReply;

use super::finding::{Finding, Severity, in_words, list};

/// Clocks are reported if they differ by more than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);
/// If the clocks of peers differ by this much, pins no longer expire.
const CLOCK_LIMIT: Duration = Duration::from_secs(5 * 60);
/// The election timeout must be at least this many round trips long. Otherwise, peers may elect a new leader although
/// the current one works.
const MIN_ROUND_TRIPS: u32 = 5;

/// A peer, with the answers of its internal services.
#[derive(Clone, Debug)]
pub struct AskedPeer {
    pub name: String,
    pub is_own: bool,
    pub is_voter: bool,
    pub services: Vec<AskedService>,
}

#[derive(Clone, Debug)]
pub struct AskedService {
    pub service: ServiceKind,
    /// `host:port`
    pub address: String,
    pub answer: Result<Answer>,
}

#[derive(Clone, Debug)]
pub struct Answer {
    pub described: DescribeReply,
    /// The shortest round-trip time of several requests.
    pub round_trip: Duration,
    /// How far the clock of the service is ahead of the local clock, in milliseconds.
    pub clock_ahead_ms: i64,
}

impl AskedPeer {
    fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.services.iter().filter_map(|asked| asked.answer.as_ref().ok())
    }

    fn consensus(&self) -> Option<&Answer> {
        let asked = self.services.iter().find(|asked| asked.service == ServiceKind::Consensus)?;
        asked.answer.as_ref().ok()
    }

    fn errors(&self) -> impl Iterator<Item = (&AskedService, &Error)> {
        self.services.iter().filter_map(|asked| Some((asked, asked.answer.as_ref().err()?)))
    }

    fn failed_with(&self, code: Code) -> Option<&Error> {
        self.errors().map(|(_, error)| error).find(|error| error.code == code)
    }
}

/// Explains why services of other peers do not answer.
pub fn connections(peers: &[AskedPeer]) -> Vec<Finding> {
    let others: Vec<&AskedPeer> = peers.iter().filter(|peer| !peer.is_own).collect();
    let mut findings: Vec<Finding> = secrets(&others).into_iter().collect();
    let voters = || peers.iter().filter(|peer| peer.is_voter);
    let running = voters().filter(|peer| peer.is_own || peer.consensus().is_some()).count();
    // Removing a peer is a change like any other, so it needs a majority.
    let lacks_majority = voters().count() > 0 && 2 * running <= voters().count();
    let if_gone = if lacks_majority {
        "the remaining peers have no majority, so `ctl peers rm` cannot work: stop this peer, and run \
         `consensus-svc state recover`"
    } else {
        "run `ctl peers rm`"
    };
    for peer in others {
        let name = &peer.name;
        if peer.failed_with(Code::Unauthenticated).is_some() {
            continue;
        }
        if let Some(error) = peer.failed_with(Code::Incompatible) {
            findings.push(Finding::new(
                Severity::Failure,
                "version",
                format!("This peer and {name} run incompatible releases: {error}."),
                "Peers refuse each other if the major numbers of their wire versions differ.",
                "Install the same release on all peers, and restart them.",
            ));
        } else if let Some(error) = peer.failed_with(Code::Removed) {
            findings.push(Finding::new(
                Severity::Failure,
                "removed",
                format!("{name} refuses this peer: {error}."),
                "A removed peer gets no pins, and cannot read the pinset.",
                "To use this peer again, run `consensus-svc state clean` and let it join as a new peer.",
            ));
        } else if peer.failed_with(Code::UnknownMember).is_some() {
            findings.push(Finding::new(
                Severity::Failure,
                "unknown-peer",
                format!("This peer is not a member of the cluster of {name}."),
                "This peer gets no pins from that cluster.",
                "To add this peer, start it with the option --bootstrap that `ctl daemon` prints on a member.",
            ));
        } else {
            findings.extend(unreachable(peer, if_gone));
        }
    }
    findings
}

/// Reports peers with a different cluster secret. If no other peer has the same secret as this peer, the finding tells
/// the operator to change it on this peer.
fn secrets(others: &[&AskedPeer]) -> Option<Finding> {
    let (different, same): (Vec<&AskedPeer>, Vec<&AskedPeer>) =
        others.iter().partition(|peer| peer.failed_with(Code::Unauthenticated).is_some());
    let mut names: Vec<String> = different.iter().map(|peer| peer.name.clone()).collect();
    names.sort_unstable();
    if names.is_empty() {
        return None;
    }
    let is_accepted = same.iter().any(|peer| peer.answers().next().is_some());
    let why = "Peers with different secrets cannot connect to each other.";
    let (what, action) = match is_accepted {
        false => (
            format!("This peer has a different cluster secret than {}.", list(&names)),
            "Copy `cluster.secret` from the service.json of a working peer to that of this peer, and restart it."
                .to_owned(),
        ),
        true => (
            format!("{} {} a different cluster secret.", list(&names), if names.len() == 1 { "has" } else { "have" }),
            format!(
                "On {}, replace `cluster.secret` in service.json with that of this peer. Then restart Pinfold there.",
                list(&names)
            ),
        ),
    };
    Some(Finding::new(Severity::Failure, "secret", what, why, action))
}

/// `if_gone` says what to do if the peer will not return.
fn unreachable(peer: &AskedPeer, if_gone: &str) -> Option<Finding> {
    let name = &peer.name;
    let (asked, error) = peer.errors().next()?;
    if peer.answers().next().is_none() {
        let ports: Vec<String> =
            peer.services.iter().filter_map(|asked| Some(asked.address.rsplit_once(':')?.1.to_owned())).collect();
        return Some(Finding::new(
            Severity::Failure,
            "unreachable",
            format!("{name} does not respond: {error}."),
            "The copies on that peer are not available, and the cluster tolerates fewer failures.",
            format!(
                "Check that {name} runs, that its address is correct (`ctl peers ls`), and that firewalls allow TCP ports {}. \
                 If it is gone for good, {if_gone}.",
                list(&ports)
            ),
        ));
    }
    let AskedService { service, address, .. } = asked;
    Some(Finding::new(
        Severity::Failure,
        "unreachable",
        format!("{service} of {name} does not respond: {error}."),
        "Other services of that peer do respond, so either only this service has failed, or its port is closed.",
        format!(
            "On {name}, run `ctl doctor`. Check {} and {} there, and that firewalls allow {address}.",
            listen_key_name(*service),
            announce_key(*service).unwrap_or_default()
        ),
    ))
}

/// Finds clocks that are wrong, by comparing each with the median of all.
pub fn clocks(peers: &[AskedPeer]) -> Vec<Finding> {
    let mut sorted: Vec<i64> = peers.iter().filter_map(|peer| Some(peer.answers().next()?.clock_ahead_ms)).collect();
    sorted.sort_unstable();
    let Some(median) = sorted.get(sorted.len().saturating_sub(1) / 2).copied() else { return Vec::new() };
    // The services of a peer may run on different machines. Use the clock that differs most.
    let clock = |peer: &AskedPeer| {
        peer.answers().map(|answer| answer.clock_ahead_ms).max_by_key(|ahead_ms| ahead_ms.abs_diff(median))
    };
    let clocks: Vec<(&AskedPeer, i64)> = peers.iter().filter_map(|peer| Some((peer, clock(peer)?))).collect();
    let differing = clocks.iter().filter_map(|(peer, ahead_ms)| {
        let difference = Duration::from_millis(ahead_ms.abs_diff(median));
        if difference <= CLOCK_TOLERANCE {
            return None;
        }
        let severity = if difference >= CLOCK_LIMIT { Severity::Failure } else { Severity::Risk };
        let amount = in_words(difference);
        let name = &peer.name;
        let what = match clocks.as_slice() {
            // With only two clocks, it is unknown which one is wrong.
            [(one, _), (other, _)] => format!("The clocks of {} and {} differ by {amount}.", one.name, other.name),
            _ if *ahead_ms > median => format!("The clock of {name} is {amount} ahead of the others."),
            _ => format!("The clock of {name} is {amount} behind the others."),
        };
        Some(Finding::new(
            severity,
            "clock",
            what,
            "Pins expire at the wrong time, or not at all if the difference reaches 5 minutes.",
            "Turn on time synchronization on that machine, for example with `timedatectl set-ntp true`.",
        ))
    });
    differing.collect()
}

/// Compares a fixed election timeout with the measured round trips.
pub fn raft_timing(peers: &[AskedPeer], election_timeout: Duration) -> Option<Finding> {
    let others = peers.iter().filter(|peer| !peer.is_own && peer.is_voter);
    let times = others.filter_map(|peer| Some((peer.consensus()?.round_trip, &peer.name)));
    let (slowest, name) = times.max()?;
    if slowest * MIN_ROUND_TRIPS <= election_timeout || election_timeout.is_zero() {
        return None;
    }
    Some(Finding::new(
        Severity::Risk,
        "raft-timing",
        format!(
            "A round trip to {name} takes {} ms, but Raft starts an election after {} ms without a message from the leader.",
            slowest.as_millis(),
            election_timeout.as_millis()
        ),
        "Unnecessary elections interrupt all changes to the pinset.",
        "On all peers, remove consensus.raft.heartbeat_timeout and consensus.raft.election_timeout from the configuration. \
         The timers then follow the round trips.",
    ))
}

pub fn voters(peers: &[AskedPeer]) -> Option<Finding> {
    let voters = peers.iter().filter(|peer| peer.is_voter).count();
    if voters == 0 || voters % 2 == 1 {
        return None;
    }
    let tolerated = (voters - 1) / 2;
    let why = match tolerated {
        0 => "While one of the two voters is down, nothing can be changed.".to_owned(),
        _ => format!(
            "With {voters} voters, the cluster tolerates the failure of {tolerated}, the same as with {}.",
            voters - 1
        ),
    };
    Some(Finding::new(
        Severity::Advice,
        "voters",
        format!("The cluster has {voters} voters, an even number."),
        why,
        if voters == 2 {
            "Add a third peer. A small machine is enough for a witness, which stores no content: `ctl join --witness`."
        } else {
            "Add a peer or a witness."
        },
    ))
}

/// Reports different releases that are compatible with each other.
pub fn releases(peers: &[AskedPeer]) -> Option<Finding> {
    let of = |peer: &AskedPeer| peer.answers().next().map(|answer| answer.described.version.clone());
    let releases: BTreeSet<String> = peers.iter().filter_map(of).collect();
    if releases.len() < 2 {
        return None;
    }
    let releases: Vec<String> = releases
        .into_iter()
        .map(|release| {
            let names: Vec<String> =
                peers.iter().filter(|peer| of(peer).as_ref() == Some(&release)).map(|peer| peer.name.clone()).collect();
            format!("{release} on {}", list(&names))
        })
        .collect();
    Some(Finding::new(
        Severity::Advice,
        "release",
        format!("The peers run different releases: {}.", releases.join(", ")),
        "These releases are compatible, but only the newest one has all bug fixes.",
        "Complete the upgrade.",
    ))
}
