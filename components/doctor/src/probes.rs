//! Finds the problems that only calling all peers on the spot reveals. Contains only pure functions.

use std::path::Path;
use std::time::Duration;

use pinfold_common::config::{announce_key, listen_key_name};
use pinfold_common::machine::installation::{rejoin_advice, while_stopped};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, PeerId, Result};

use crate::facts::OwnFacts;
use crate::finding::{Finding, Severity, list};
use crate::verdict::clocks::{self, Clock};

/// The election timeout must be at least this many round trips long. Otherwise, peers may elect a new leader although
/// the current one works.
const MIN_ROUND_TRIPS: u32 = 5;

/// A peer, with the answers of its internal services.
#[derive(Clone, Debug)]
pub struct AskedPeer {
    pub peer_id: PeerId,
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

pub fn findings(own: &OwnFacts, peers: &[AskedPeer]) -> Vec<Finding> {
    let election_timeout =
        Duration::from_millis(own.status.as_ref().map_or(0, |status| status.election_timeout_ms.into()));
    let mut findings = connections(peers, &own.folder);
    findings.extend(clocks::findings(&peers.iter().map(clock).collect::<Vec<_>>()));
    findings.extend(raft_timing(peers, election_timeout));
    findings
}

/// The services of a peer may run on different machines.
fn clock(peer: &AskedPeer) -> Clock {
    let ahead_ms = peer.answers().map(|answer| answer.clock_ahead_ms).collect();
    Clock { peer: peer.peer_id, name: peer.name.clone(), ahead_ms }
}

/// Explains why services of other peers do not answer.
pub fn connections(peers: &[AskedPeer], folder: &Path) -> Vec<Finding> {
    let others: Vec<&AskedPeer> = peers.iter().filter(|peer| !peer.is_own).collect();
    let mut findings: Vec<Finding> = secrets(&others, folder).into_iter().collect();
    let voters = || peers.iter().filter(|peer| peer.is_voter);
    let running = voters().filter(|peer| peer.is_own || peer.consensus().is_some()).count();
    // Removing a peer is a change like any other, so it needs a majority.
    let lacks_majority = voters().count() > 0 && 2 * running <= voters().count();
    let if_gone = if lacks_majority {
        format!(
            "If its address has changed, run `ctl peers connect <host>` here, with each new address. Only if it is gone for \
             good: the remaining peers have no majority, so `ctl peers rm` cannot work; continue without the others by `{}`",
            while_stopped("consensus-svc state recover", folder)
        )
    } else {
        "If it is gone for good, run `ctl peers invite --replace <peer>` for a new machine, or else `ctl peers rm`"
            .to_owned()
    };
    for peer in others {
        let name = &peer.name;
        if peer.failed_with(Code::Unauthenticated).is_some() {
            continue;
        }
        if let Some(error) = peer.failed_with(Code::Incompatible) {
            findings.push(
                Finding::new(
                    Severity::Failure,
                    "version",
                    format!("This peer and {name} run incompatible releases: {error}."),
                    "Peers refuse each other if the major numbers of their wire versions differ.",
                    "Install the same release on all peers, and restart them.",
                )
                .with_command("ctl peers ls")
                .about(peer.peer_id),
            );
        } else if let Some(error) = peer.failed_with(Code::Removed) {
            findings.push(
                Finding::new(
                    Severity::Failure,
                    "removed",
                    format!("{name} refuses this peer: {error}."),
                    "A removed peer gets no pins, and cannot read the pinset.",
                    format!("To use this peer again, {}.", rejoin_advice(folder)),
                )
                .with_command("ctl peers invite"),
            );
        } else if peer.failed_with(Code::UnknownMember).is_some() {
            findings.push(
                Finding::new(
                    Severity::Failure,
                    "unknown-peer",
                    format!("This peer is not a member of the cluster of {name}."),
                    "This peer gets no pins from that cluster.",
                    format!(
                        "If this peer is waiting to join, its status says why. Otherwise, {}.",
                        rejoin_advice(folder)
                    ),
                )
                .with_command("ctl peers invite"),
            );
        } else {
            findings.extend(unreachable(peer, &if_gone));
        }
    }
    findings
}

/// Reports peers with a different cluster secret. If no other peer has the same secret as this peer, the finding tells
/// the operator to change it on this peer.
fn secrets(others: &[&AskedPeer], folder: &Path) -> Option<Finding> {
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
            format!("To take over the secret of the cluster, {}.", rejoin_advice(folder)),
        ),
        true => (
            format!("{} {} a different cluster secret.", list(&names), if names.len() == 1 { "has" } else { "have" }),
            format!("Run `ctl peers invite` here, and `ctl rejoin` with that invitation on {}.", list(&names)),
        ),
    };
    Some(Finding::new(Severity::Failure, "secret", what, why, action).with_command("ctl peers invite"))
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
                 {if_gone}.",
                list(&ports)
            ),
        ).with_command("ctl peers ls").about(peer.peer_id));
    }
    let AskedService { service, address, .. } = asked;
    Some(
        Finding::new(
            Severity::Failure,
            "unreachable",
            format!("{service} of {name} does not respond: {error}."),
            "Other services of that peer do respond, so either only this service has failed, or its port is closed.",
            format!(
                "On {name}, run `ctl doctor`. Check {} and {} there, and that firewalls allow {address}.",
                listen_key_name(*service),
                announce_key(*service).unwrap_or_default()
            ),
        )
        .with_command("ctl doctor")
        .about(peer.peer_id)
        .with_subject(service.name()),
    )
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
    ).with_command("ctl config show consensus.raft"))
}
