//! Finds problems with the number, the releases and the waiting removals of the members. Contains only pure functions.

use std::collections::BTreeMap;

use pinfold_common::PeerId;
use pinfold_common::model::peerset::PeerSet;
use pinfold_common::model::phrases::count;
use pinfold_common::time::Timestamp;

use crate::facts::{Facts, OwnFacts};
use crate::finding::{Finding, Severity, list};

pub fn missing_peers(facts: &Facts) -> Option<Finding> {
    let missing = facts.missing_peers();
    if missing == 0 || facts.own.peerset.peers.is_empty() {
        return None;
    }
    let finding = Finding::new(
        Severity::Risk,
        "missing-peers",
        format!("The cluster lacks {} for the default number of copies.", count(missing, "peer")),
        format!("Pins that do not ask for fewer than {} are refused.", count(facts.min_copies, "copy")),
        "Run `ctl peers invite` to add a peer, or lower `replication` with `ctl config set` on all peers.",
    );
    Some(finding.with_command("ctl peers invite"))
}

pub fn default_copies(facts: &Facts) -> Option<Finding> {
    let mut values: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (peer, copies) in facts.default_copies.iter().filter(|(_, copies)| !copies.is_empty()) {
        values.entry(if copies == "-1" { "all peers" } else { copies }).or_default().push(facts.own.name_of(peer));
    }
    if values.len() < 2 {
        return None;
    }
    values.values_mut().for_each(|names| names.sort());
    let values: Vec<String> = values.iter().map(|(copies, names)| format!("{copies} on {}", list(names))).collect();
    let finding = Finding::new(
        Severity::Risk,
        "default-copies",
        format!("The peers disagree about the default number of copies: {}.", values.join("; ")),
        "The value of the leader applies to new pins, and any peer can become the leader.",
        "Run `ctl config set replication <N>` on the peers that differ, and restart them.",
    );
    Some(finding.with_command("ctl config get --effective replication"))
}

pub fn maintenance(own: &OwnFacts, peer: PeerId, until_seconds: i64) -> Finding {
    let command = format!("ctl peers maintenance {} --end", own.argument_for(&peer));
    Finding::new(
        Severity::Advice,
        "maintenance",
        format!("{} is in maintenance until {}.", own.name_of(&peer), Timestamp::from_seconds(until_seconds)),
        "Until then, its copies are not replaced, whatever happens to it.",
        format!("If the work is done earlier, run `{command}`."),
    )
    .with_command(command)
    .about(peer)
}

pub fn held_unpins(name: &str, held: u64) -> Option<Finding> {
    let verb = if held == 1 { "waits" } else { "wait" };
    let finding = Finding::new(
        Severity::Risk,
        "approval",
        format!("{} on {name} {verb} for approval.", count(held, "unpin")),
        "The cluster asks before it removes these copies, because their removal may be a mistake.",
        "`ctl approve` lists them, and says how to approve them.",
    );
    (held > 0).then(|| finding.with_command("ctl approve"))
}

/// Reports different releases. That is only advice, because scripts wait for a cluster that is well between the steps
/// of an upgrade.
pub fn releases(peerset: &PeerSet) -> Option<Finding> {
    let mut releases: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for peer in peerset.peers.iter().filter(|peer| !peer.version.is_empty()) {
        releases.entry(&peer.version).or_default().push(peer.display_name());
    }
    if releases.len() < 2 {
        return None;
    }
    let releases: Vec<String> =
        releases.iter().map(|(release, names)| format!("{release} on {}", list(names))).collect();
    let why = "Only the newest release has all bug fixes, and it works only beside the previous one.";
    let what = format!("The peers run different releases: {}.", releases.join(", "));
    Some(Finding::new(Severity::Advice, "release", what, why, "Complete the upgrade.").with_command("ctl peers ls"))
}
