//! Decides whether re-pinning may move pins now. Contains only pure functions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use pinfold_common::ids::parse_peer_id;
use pinfold_proto::types::peer::State;

use super::away::Assessment;
use super::{AWAITED, PAUSED, STOP_LIFTED, heirs};
use crate::pinset::PeerTable;

/// Whether pins may move now. If not, contains the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// The leader's configuration disables re-pinning.
    Disabled,
    /// An operator paused re-pinning.
    Paused,
    /// So many members are away that the cause is probably a network failure. Contains the details as text.
    Stopped(String),
    /// These peers of a migrated cluster have not joined yet. They already hold pins, which must not be copied to other
    /// peers.
    Incomplete(Vec<String>),
    /// This many members may have failed. Moves wait until that is certain, so that no pin is moved to a failed peer.
    Waiting(usize),
    /// A peer has been removed, and its heir is about to be admitted. Its pins must not be copied to other peers.
    Replacing,
}

/// Maximum time for which moves wait for the admission of an heir. The join may have been given up.
const HEIR_WAIT: Duration = Duration::from_secs(30);

/// Settings that determine when re-pinning stops.
#[derive(Clone, Debug, PartialEq)]
pub struct Rules {
    pub is_disabled: bool,
    pub grace: Duration,
    /// Stop when at least this fraction of the members is away.
    pub stop_fraction: f64,
    /// Name of the tag that holds a peer's failure domain.
    pub failure_domain: String,
}

/// The times at which moves began to wait for suspected members, and for heirs.
#[derive(Clone, Copy, Debug, Default)]
pub struct VerdictWait {
    suspects: Wait,
    heirs: Wait,
}

#[derive(Clone, Copy, Debug, Default)]
struct Wait(Option<Instant>);

impl Wait {
    /// Whether to wait longer. The wait ends after `limit`, even if further reasons have come up.
    fn continues(&mut self, has_reason: bool, limit: Duration, now: Instant) -> bool {
        if !has_reason {
            self.0 = None;
            return false;
        }
        let since = *self.0.get_or_insert(now);
        now.saturating_duration_since(since) < limit
    }
}

/// Returns whether pins may move now.
pub fn gate(
    rules: &Rules,
    peers: &PeerTable,
    settings: &BTreeMap<String, String>,
    assessment: &Assessment,
    wait: &mut VerdictWait,
    now: Instant,
) -> Gate {
    let awaits_verdict = wait.suspects.continues(!assessment.suspected.is_empty(), rules.grace, now);
    let awaits_heir = wait.heirs.continues(heirs::is_one_joining(peers, settings), HEIR_WAIT.min(rules.grace), now);
    if rules.is_disabled {
        return Gate::Disabled;
    }
    if settings.contains_key(PAUSED) {
        return Gate::Paused;
    }
    let missing = missing(peers, settings);
    if !missing.is_empty() {
        return Gate::Incomplete(missing);
    }
    if let Some(why) = too_much_away(rules, peers, assessment)
        && !is_lifted(peers, settings)
    {
        return Gate::Stopped(why);
    }
    if awaits_heir {
        return Gate::Replacing;
    }
    if awaits_verdict { Gate::Waiting(assessment.suspected.len()) } else { Gate::Open }
}

/// Returns the peers of a migrated cluster that have not joined yet.
fn missing(peers: &PeerTable, settings: &BTreeMap<String, String>) -> Vec<String> {
    let awaited = settings.get(AWAITED).map_or("", String::as_str).split(',').filter(|peer| !peer.is_empty());
    let has_joined = |text: &str| {
        let peer = parse_peer_id(text).map(|peer| peer.to_bytes());
        peer.is_ok_and(|peer| peers.rows.values().any(|row| row.peer_id == peer))
    };
    awaited.filter(|text| !has_joined(text)).map(str::to_owned).collect()
}

fn away(peers: &PeerTable) -> impl Iterator<Item = u64> {
    peers.members().filter(|row| row.state() == State::Away).map(|row| row.node_id)
}

/// Returns a reason to stop if too many members are away, or if all members of at least two failure domains are away.
fn too_much_away(rules: &Rules, peers: &PeerTable, assessment: &Assessment) -> Option<String> {
    let members = peers.members().count();
    let away = away(peers).count();
    if away > 0 && away as f64 >= members as f64 * rules.stop_fraction {
        return Some(format!("{away} of {members} members are away"));
    }
    let mut domains: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for row in peers.members() {
        let domain = assessment.tags.get(row.peer_id()).and_then(|tags| tags.get(&rules.failure_domain));
        let Some(domain) = domain else { continue };
        let (count, gone) = domains.entry(domain).or_default();
        *count += 1;
        *gone += usize::from(row.state() == State::Away);
    }
    let lost: Vec<&str> =
        domains.iter().filter(|(_, (count, gone))| count == gone).map(|(domain, _)| *domain).collect();
    (domains.len() > 1 && lost.len() > 1).then(|| {
        format!("all peers of {} failure domains ({}={}) are away", lost.len(), rules.failure_domain, lost.join(", "))
    })
}

/// Returns the value to store in the setting [`STOP_LIFTED`]: the nodes that are away now.
pub fn lift(peers: &PeerTable) -> String {
    away(peers).map(|node| format!("{node:x}")).collect::<Vec<_>>().join(",")
}

/// Whether all members that are away had already failed when an operator resumed re-pinning. If another member fails,
/// re-pinning stops again.
fn is_lifted(peers: &PeerTable, settings: &BTreeMap<String, String>) -> bool {
    let Some(lifted) = settings.get(STOP_LIFTED) else { return false };
    let lifted: BTreeSet<&str> = lifted.split(',').collect();
    away(peers).all(|node| lifted.contains(format!("{node:x}").as_str()))
}
