//! Draws the zones and machines, with what their failure would mean. Pure functions.

use maud::{Html, html};
use pinfold_doctor::survival::{consequence, is_safe, statements};
use pinfold_proto::types::outage::Scope;
use pinfold_proto::types::{Outage, Placed, SurvivalReply};

use super::controls::{Tone, tag};
use super::text::{count, sentence};

/// The reply lists the peers by zone and machine.
pub fn card(survival: Option<&SurvivalReply>) -> Html {
    html! {
        section.card aria-labelledby="survival" {
            h2 id="survival" { "What the cluster would survive" }
            @match survival {
                None => p.soft { "Not known yet." },
                Some(survival) => {
                    ul.places {
                        @for peers in survival.peers.chunk_by(|one, other| one.zone == other.zone) {
                            (zone(peers, survival))
                        }
                    }
                    dl {
                        @for statement in statements(survival) {
                            dt { (statement.condition) }
                            dd { (statement.consequence) }
                        }
                    }
                }
            }
        }
    }
}

fn zone(peers: &[Placed], survival: &SurvivalReply) -> Html {
    let name = &peers[0].zone;
    let machines = html! {
        @for peers in peers.chunk_by(|one, other| one.machine == other.machine) { (machine(peers, survival)) }
    };
    if name.is_empty() {
        return machines;
    }
    html! {
        li.zone {
            p { strong { (name) } " " (effect(Scope::Zone, name, survival)) }
            ul.places { (machines) }
        }
    }
}

fn machine(peers: &[Placed], survival: &SurvivalReply) -> Html {
    let name = &peers[0].machine;
    html! {
        li.machine {
            p { code { (name) } }
            ul { @for peer in peers { (member(peer)) } }
            (effect(Scope::Machine, name, survival))
        }
    }
}

fn member(peer: &Placed) -> Html {
    let is_working = peer.follows && (peer.serves || peer.witness);
    let tone = if is_working { Tone::Good } else { Tone::Bad };
    let roles = [(peer.voter, "votes"), (peer.witness, "witness"), (!is_working, "not working")];
    let roles: Vec<&str> = roles.into_iter().filter(|(has, _)| *has).map(|(_, role)| role).collect();
    html! { li { span class=(tone.mark()) {} (peer.peername) " " small { (roles.join(", ")) } } }
}

/// A label with what the failure would do. It has no warning colour, because the layout may be the operator's choice.
fn effect(scope: Scope, name: &str, survival: &SurvivalReply) -> Html {
    let outage = survival.outages.iter().find(|outage| outage.scope() == scope && outage.name == name);
    html! {
        @if let Some(outage) = outage {
            span title={ "If it fails: " (sentence(&consequence(&[outage], survival))) } {
                (tag(if is_safe(outage) { Tone::Good } else { Tone::Plain }, &label(outage)))
            }
        }
    }
}

fn label(outage: &Outage) -> String {
    match (outage.unreadable_pins, outage.changes_stop) {
        (0, false) => "can fail".to_owned(),
        (0, true) => "needed for changes".to_owned(),
        (pins, false) => format!("needed for {}", count(pins, "pin")),
        (pins, true) => format!("needed for changes and {}", count(pins, "pin")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_stand_in_their_zones_with_what_depends_on_them() {
        let peer = |name: &str, machine: &str, zone: &str| Placed {
            peername: name.to_owned(),
            machine: machine.to_owned(),
            zone: zone.to_owned(),
            follows: name != "third",
            serves: true,
            ..Placed::default()
        };
        let outage = |scope: Scope, name: &str, unreadable_pins, changes_stop| Outage {
            scope: scope.into(),
            name: name.to_owned(),
            unreadable_pins,
            changes_stop,
            ..Outage::default()
        };
        let survival = SurvivalReply {
            peers: vec![peer("first", "m1", "room-a"), peer("second", "m1", "room-a"), peer("third", "m2", "room-b")],
            outages: vec![
                outage(Scope::Machine, "m1", 12, true),
                outage(Scope::Machine, "m2", 0, false),
                outage(Scope::Zone, "room-a", 0, true),
            ],
            at_most: false,
        };
        let page = card(Some(&survival)).into_string();
        let parts = [
            "room-a",
            "needed for changes<",
            "m1",
            "first",
            "second",
            "and 12 pins",
            "room-b",
            "not working",
            "can fail",
        ];
        let places: Vec<usize> = parts.iter().map(|part| page.find(part).expect(part)).collect();
        assert!(places.is_sorted() && page.contains("If room-a fails"), "{page}");
    }
}
