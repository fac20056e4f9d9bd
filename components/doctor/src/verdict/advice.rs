//! Says what to do about a peer that is silent or short of space. That depends on the whole cluster, which the peer or
//! the alert that reports the problem does not know. Contains only pure functions.

use pinfold_common::PeerId;
use pinfold_common::machine::installation::with_config;
use pinfold_common::model::alert::FULL;
use pinfold_common::model::metric::PING;

use super::{Verdict, alerts};
use crate::facts::Facts;
use crate::finding::Finding;
use crate::troubles::{INHERITED, NEARLY_FULL};

/// A rebalance helps if it leaves the peers at most this full.
const BALANCED_PERCENT: u64 = 80;

pub fn complete(facts: &Facts, verdict: &mut Verdict) {
    let is_maintained = verdict.in_maintenance.clone();
    let manual = verdict
        .findings
        .iter()
        .filter(|(_, finding)| ["manual-collection", "unpinned"].contains(&finding.kind.as_str()));
    let with_garbage: Vec<PeerId> = manual.filter_map(|(_, finding)| finding.peer).collect();
    let inherited = verdict.findings.iter().map(|(_, finding)| finding).filter(|finding| finding.kind == INHERITED);
    let inherited: Vec<Finding> = inherited.cloned().collect();
    let has_leader =
        verdict.findings.iter().all(|(_, finding)| finding.kind != "no-leader" || finding.peer != Some(facts.own.peer));
    for (_, finding) in &mut verdict.findings {
        let Some(peer) = finding.peer else { continue };
        let is_alert = |subject: &str| finding.kind == alerts::KIND && finding.subject == subject;
        if is_alert(FULL) || finding.kind == NEARLY_FULL {
            match inherited.iter().find(|kept| kept.peer == Some(peer)) {
                Some(kept) => finding.action.clone_from(&kept.action),
                None => advise_room(facts, peer, with_garbage.contains(&peer), finding),
            }
        } else if is_alert(PING) && facts.own.monitored(&peer).is_none_or(|verdict| !verdict.alive) {
            finding.action = if is_maintained.contains(&peer) {
                format!("Start {} before its maintenance ends.", facts.own.name_of(&peer))
            } else {
                for_silent_peer(facts, peer, has_leader)
            };
        }
    }
}

fn for_silent_peer(facts: &Facts, peer: PeerId, has_leader: bool) -> String {
    let own = &facts.own;
    let name = own.name_of(&peer);
    let start = format!("Start {name}, or run `ctl doctor` there.");
    if let Some(other) = super::links::listener_of(facts, peer) {
        let other = own.name_of(&other);
        return format!(
            "Check the network and the firewalls between {} and {name}, which {other} still hears.",
            own.name
        );
    }
    let is_running = |id: &PeerId| *id == own.peer || own.monitored(id).is_some_and(|verdict| verdict.alive);
    let voters = own.peerset.peers.iter().filter(|info| info.voter);
    if 2 * voters.clone().filter(|info| is_running(&info.peer_id)).count() <= voters.count() {
        let recover = with_config("consensus-svc state recover", &own.folder);
        return format!(
            "{start} Without a majority, no peer can be replaced or removed. If the missing peers are gone for good, stop \
             all others, and run `{recover}` on one that stores content."
        );
    }
    // Another voter may have failed too, which the monitor notices later.
    if !has_leader {
        return start;
    }

    let argument = own.argument_for(&peer);
    let replace =
        format!("{start} If it is gone for good, run `ctl peers invite --replace {argument}` for a new machine");
    let others = own.peerset.storing().filter(|info| info.peer_id != peer && is_running(&info.peer_id)).count() as u64;
    let is_witness = own.peerset.get(&peer).is_some_and(|info| info.witness);
    if !is_witness && facts.copies.as_ref().is_ok_and(|counted| counted.lost > 0) {
        format!("{replace}, and give that its data disk, which may have the only copies of the lost pins.")
    } else if !is_witness && (others < facts.min_copies.max(1) || cannot_repair(facts)) {
        format!("{replace}. The remaining peers cannot take its copies.")
    } else {
        format!("{replace}, or else `ctl peers rm {argument}`.")
    }
}

fn cannot_repair(facts: &Facts) -> bool {
    facts.repairs.iter().flatten().any(|repairs| repairs.unsatisfied > 0)
}

/// `has_garbage` says whether only a collection on request frees some of the peer's space.
fn advise_room(facts: &Facts, peer: PeerId, has_garbage: bool, finding: &mut Finding) {
    let own = &facts.own;
    let is_kubo = own
        .monitored(&peer)
        .and_then(|verdict| verdict.ipfs.as_ref())
        .is_some_and(|ipfs| ipfs.agent.starts_with("kubo"));
    let sites = own.monitor.iter().flat_map(|monitor| &monitor.sites);
    let disks: Vec<_> = sites
        .filter(|site| site.takes_pins || site.disk.is_some_and(|disk| disk.full) || site.peer_id == peer.to_bytes())
        .filter_map(|site| site.disk)
        .collect();
    let used: u64 = disks.iter().map(|disk| disk.used_bytes).sum();
    let capacity: u64 = disks.iter().map(|disk| disk.capacity_bytes).sum();
    let is_short_of_content = finding.kind == NEARLY_FULL || finding.what.contains("the IPFS repository uses");
    let can_move = facts.min_copies > 0 && disks.len() as u64 > facts.min_copies;

    let collect =
        if is_kubo || has_garbage { ", and then `ctl ipfs gc`, which also deletes uploads without a pin" } else { "" };
    let name = own.name_of(&peer);
    let (action, command) = if !is_short_of_content {
        (format!("Free some space on the disk of {name}, or enlarge it."), "ctl usage")
    } else if can_move && used < capacity / 100 * BALANCED_PERCENT {
        (
            format!(
                "Run `ctl rebalance --apply` to move pins to the peers with room{collect}. If no pin fits there, give {name} more space."
            ),
            "ctl rebalance --apply",
        )
    } else {
        let adding = if facts.min_copies > 0 { " Or add a peer, and run `ctl rebalance --apply`." } else { "" };
        let action = format!(
            "The other peers cannot take its pins. Give {name} a larger disk or storage limit, or remove some of the pins \
             that `ctl usage` lists{collect}.{adding}"
        );
        (action, "ctl usage")
    };
    finding.action = action;
    command.clone_into(&mut finding.command);
}
