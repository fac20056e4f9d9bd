//! Puts into words what the cluster would survive, for `ctl health` and the web page. Contains only pure functions.

use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::model::phrases::count;
use pinfold_common::size::size_text;
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::{Outage, Placed, SurvivalReply};
use serde_json::{Value, json};

/// One line, such as "If one machine fails" and "all content stays readable, and changes go on".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub condition: String,
    pub consequence: String,
}

/// Whether these peers can be stopped without making content unreadable or stopping changes.
pub fn is_safe(outage: &Outage) -> bool {
    outage.unreadable_pins == 0 && !outage.changes_stop
}

/// The worst case for one peer, if that differs from a machine, and for one machine. Then the case of each zone.
pub fn statements(survival: &SurvivalReply) -> Vec<Statement> {
    let of = |scope: Scope| survival.outages.iter().filter(move |outage| outage.scope() == scope).collect::<Vec<_>>();
    let peers = of(Scope::Peer);
    let machines = of(Scope::Machine);
    let mut statements = Vec::new();
    let mut state = |condition: &str, outages: &[&Outage]| {
        let consequence = consequence(outages, survival);
        statements.push(Statement { condition: condition.to_owned(), consequence });
    };
    if peers.len() > machines.len() {
        state("If one peer fails", &peers);
    }
    match machines.len() {
        0 => {}
        1 => state("If the machine fails", &machines),
        _ => state("If one machine fails", &machines),
    }
    for zone in of(Scope::Zone) {
        state(&format!("If {} fails", zone.name), &[zone]);
    }
    statements
}

fn newly_unreadable(outage: &Outage) -> u64 {
    outage.unreadable_pins.saturating_sub(outage.already_unreadable_pins)
}

/// Describes the worst of these outages, in each respect. If they differ, names the one that is meant.
pub fn consequence(outages: &[&Outage], survival: &SurvivalReply) -> String {
    let Some(worst) = outages.iter().max_by_key(|outage| newly_unreadable(outage)) else { return String::new() };
    if worst.peers.len() == survival.peers.len() {
        return "everything is down until it returns".to_owned();
    }
    let content = match (newly_unreadable(worst), worst.other_unreadable_pins + worst.already_unreadable_pins) {
        (0, 0) => "all content stays readable".to_owned(),
        (0, _) => "no further content becomes unreadable".to_owned(),
        _ => {
            let verb = if worst.unreadable_pins == 1 { "becomes" } else { "become" };
            let which = if outages.len() > 1 { format!(" without {}", worst.name) } else { String::new() };
            format!("{} {verb} unreadable{which}{}", unreadable(worst, survival), by_choice(worst))
        }
    };
    let stopping: Vec<&&Outage> = outages.iter().filter(|outage| outage.changes_stop).collect();
    let changes = match stopping.as_slice() {
        [] if newly_unreadable(worst) == 0 => ", and changes go on".to_owned(),
        [] => "; changes go on".to_owned(),
        [first, ..] if stopping.len() < outages.len() => {
            let others = if stopping.len() > 1 { ", among others" } else { "" };
            format!("; changes stop without {}{others}", first.name)
        }
        _ => "; changes stop until it returns".to_owned(),
    };
    // Without a majority, nothing is repaired.
    let repairing = outages.iter().filter(|outage| !outage.changes_stop);
    let hardest = repairing.max_by_key(|outage| (outage.unrepairable_pins, outage.lacking_bytes));
    let repair = hardest.and_then(|outage| lack(outage)).map(|lack| format!("; {lack}")).unwrap_or_default();
    let refusing: Vec<&&Outage> =
        outages.iter().filter(|outage| outage.new_pins_refused && !outage.changes_stop).collect();
    let refusal = match refusing.as_slice() {
        [] => String::new(),
        [only] if outages.len() > 1 => format!("; new pins are refused without {}", only.name),
        _ if refusing.len() < outages.len() => "; new pins may be refused".to_owned(),
        _ => "; new pins are refused".to_owned(),
    };
    format!("{content}{changes}{refusal}{repair}")
}

/// The answer to `ctl health --without`, in full sentences.
pub fn prediction(outage: &Outage, survival: &SurvivalReply) -> String {
    let content = match (outage.unreadable_pins, outage.other_unreadable_pins) {
        (0, 0) => "All content would stay readable".to_owned(),
        (0, _) => "No further content would become unreadable".to_owned(),
        _ => format!(
            "{} would be unreadable{}",
            unreadable(outage, survival).replacen("up to", "Up to", 1),
            by_choice(outage)
        ),
    };
    let conjunction = if (outage.unreadable_pins > 0) == outage.changes_stop { "and" } else { "but" };
    let changes = if outage.changes_stop { "stop" } else { "go on" };
    let mut text = format!("{content}, {conjunction} changes would {changes}.");
    if outage.new_pins_refused && !outage.changes_stop {
        text += " New pins and uploads with the default number of copies would be refused, because too few peers with room remain.";
    }
    if outage.other_unreadable_pins > 0 {
        text += &format!(" Already without a copy on a working peer: {}.", count(outage.other_unreadable_pins, "pin"));
    }
    match lack(outage) {
        _ if outage.changes_stop => {}
        Some(lack) => text += &format!(" If they stayed away, {lack}."),
        None if outage.repair_bytes > 0 => {
            text +=
                &format!(" The other peers have room for the {} that a repair needs.", size_text(outage.repair_bytes));
        }
        None => {}
    }
    text
}

fn unreadable(outage: &Outage, survival: &SurvivalReply) -> String {
    let most = if survival.at_most { "up to " } else { "" };
    format!("{most}{} ({})", count(outage.unreadable_pins, "pin"), size_text(outage.unreadable_bytes))
}

fn by_choice(outage: &Outage) -> String {
    match outage.single_copy_pins {
        0 => String::new(),
        pins if pins == outage.unreadable_pins => " (one copy was asked for)".to_owned(),
        pins => format!(" (for {}, one copy was asked for)", count(pins, "pin")),
    }
}

/// Why the remaining peers could not repair everything.
fn lack(outage: &Outage) -> Option<String> {
    if outage.unrepairable_pins > 0 {
        return Some(format!("too few peers remain to repair {}", count(outage.unrepairable_pins, "pin")));
    }
    (outage.lacking_bytes > 0).then(|| format!("the rest lacks {} of room to repair", size_text(outage.lacking_bytes)))
}

/// The JSON of `GET /health/survival` and `ctl health`.
pub fn to_json(survival: &SurvivalReply) -> Value {
    let id = |peer: &Vec<u8>| peer_from_bytes(peer).map(|peer| peer.to_string()).unwrap_or_default();
    let peer = |peer: &Placed| {
        json!({
            "id": id(&peer.peer_id), "peername": peer.peername, "machine": peer.machine, "zone": peer.zone,
            "voter": peer.voter, "witness": peer.witness, "follows": peer.follows, "serves": peer.serves,
        })
    };
    let outage = |outage: &Outage| {
        let scope = match outage.scope() {
            Scope::Unspecified | Scope::Chosen => "chosen",
            Scope::Peer => "peer",
            Scope::Machine => "machine",
            Scope::Zone => "zone",
        };
        json!({
            "scope": scope,
            "name": outage.name,
            "peers": outage.peers.iter().map(id).collect::<Vec<_>>(),
            "safe": is_safe(outage),
            "changes_stop": outage.changes_stop,
            "new_pins_refused": outage.new_pins_refused,
            "unreadable_pins": outage.unreadable_pins,
            "unreadable_bytes": outage.unreadable_bytes,
            "unreadable_cids": named_cids(outage),
            "single_copy_pins": outage.single_copy_pins,
            "other_unreadable_pins": outage.other_unreadable_pins,
            "repair_bytes": outage.repair_bytes,
            "lacking_bytes": outage.lacking_bytes,
            "unrepairable_pins": outage.unrepairable_pins,
        })
    };
    json!({
        "peers": survival.peers.iter().map(peer).collect::<Vec<_>>(),
        "outages": survival.outages.iter().map(outage).collect::<Vec<_>>(),
        "at_most": survival.at_most,
    })
}

pub fn named_cids(outage: &Outage) -> Vec<String> {
    outage.unreadable_cids.iter().filter_map(|cid| Some(cid_from_bytes(cid).ok()?.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage(scope: Scope, name: &str) -> Outage {
        Outage { scope: scope.into(), name: name.to_owned(), peers: vec![Vec::new()], ..Outage::default() }
    }

    fn of_three_peers(outages: Vec<Outage>) -> SurvivalReply {
        SurvivalReply { peers: vec![Placed::default(); 3], outages, at_most: false }
    }

    fn lines(outages: Vec<Outage>) -> Vec<String> {
        let statements = statements(&of_three_peers(outages));
        statements.into_iter().map(|line| format!("{}: {}", line.condition, line.consequence)).collect()
    }

    #[test]
    fn the_statement_has_the_worst_machine_and_each_zone() {
        let room = Outage { changes_stop: true, lacking_bytes: 5, ..outage(Scope::Zone, "room-a") };
        assert_eq!(
            lines(vec![outage(Scope::Machine, "a"), outage(Scope::Machine, "b"), room]),
            [
                "If one machine fails: all content stays readable, and changes go on",
                "If room-a fails: all content stays readable; changes stop until it returns",
            ]
        );
        let with_only_copies = Outage {
            unreadable_pins: 2,
            unreadable_bytes: 3_100_000_000,
            single_copy_pins: 2,
            lacking_bytes: 2000,
            ..outage(Scope::Machine, "a")
        };
        let with_two_votes = Outage { changes_stop: true, ..outage(Scope::Machine, "b") };
        assert_eq!(
            lines(vec![with_only_copies, with_two_votes]),
            [
                "If one machine fails: 2 pins (3.1 GB) become unreadable without a (one copy was asked for); changes stop \
             without b; the rest lacks 2.0 kB of room to repair",
            ]
        );
    }

    #[test]
    fn peers_on_one_machine_are_judged_by_themselves_too() {
        let machine = Outage { peers: vec![Vec::new(); 3], ..outage(Scope::Machine, "127.0.0.1") };
        let lost = |name| Outage { other_unreadable_pins: 1, ..outage(Scope::Peer, name) };
        let with_damaged_copy = Outage { unreadable_pins: 1, already_unreadable_pins: 1, ..outage(Scope::Peer, "c") };
        assert_eq!(
            lines(vec![lost("a"), lost("b"), with_damaged_copy, machine]),
            [
                "If one peer fails: no further content becomes unreadable, and changes go on",
                "If the machine fails: everything is down until it returns",
            ]
        );
    }

    #[test]
    fn a_prediction_is_safe_only_if_content_and_changes_are() {
        let chosen = outage(Scope::Chosen, "");
        let predict = |outage: Outage| (is_safe(&outage), prediction(&outage, &of_three_peers(Vec::new())));
        let bad = Outage { unreadable_pins: 12, unreadable_bytes: 3_100_000_000, changes_stop: true, ..chosen.clone() };
        assert_eq!(predict(bad), (false, "12 pins (3.1 GB) would be unreadable, and changes would stop.".to_owned()));
        let (is_safe, text) = predict(Outage { changes_stop: true, ..chosen.clone() });
        assert_eq!((is_safe, text.as_str()), (false, "All content would stay readable, but changes would stop."));
        let (is_safe, text) = predict(Outage { unrepairable_pins: 1, ..chosen });
        assert!(
            is_safe && text.ends_with("go on. If they stayed away, too few peers remain to repair 1 pin."),
            "{text}"
        );
    }
}
