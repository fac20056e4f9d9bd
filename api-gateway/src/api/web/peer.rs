//! The page of one peer: its state, and the forms that drain or remove it.

use maud::{Html, html};
use pinfold_common::ids::parse_peer_id;
use pinfold_common::model::peerset::PeerState;
use pinfold_common::program::workers::{self, State};
use pinfold_common::query::Query;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::PeerWorkers;
use pinfold_proto::consensus::{DrainPeerCall, RemovePeerCall};
use pinfold_proto::types::Departure;
use pinfold_proto::types::departure::Phase;

use super::Web;
use super::controls::Tone;
use super::controls::{button, tag, token};
use super::layout::{Content, Pace, Section};
use super::overview::disk_of;
use super::picture::{PeerRow, name_of};
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::{count, number, sentence};
use super::visitor::Visitor;

/// Maximum time that the form waits for the removal of a peer. After this time, the removal continues in the
/// background.
const REMOVAL_WAIT_MS: u32 = 2000;

pub async fn show(web: &Web, visitor: &Visitor, text: &str) -> Result<Content> {
    let id = parse_peer_id(text)?;
    let picture = web.observed.picture(&web.operations, &visitor.user).await?;
    let peer = picture.peer(&id).ok_or_else(|| Error::not_found(format!("{id} is not a member of the cluster")))?;
    let (user, operations) = (&visitor.user, &web.operations);
    let (workers, disks) =
        tokio::try_join!(operations.workers_of(user, peer.info), operations.disks_of(user, peer.info))?;
    let markup = html! {
        h1 { (peer.name) }
        p.lead { (tag(peer.tone, &peer.state)) " " code { (id.to_string()) } }
        div.columns {
            section.card aria-labelledby="details" {
                h2 id="details" { "Details" }
                dl {
                    dt { "Pins" }
                    dd {
                        a href={ (ROOT) "pins?peer=" (id.to_string()) } {
                            (peer.disk.map_or_else(|| "Show them".to_owned(), |disk| number(disk.pinned_items)))
                        }
                    }
                    dt { "Disk" }
                    dd { (disk_of(&peer)) }
                    @if let Some(queue) = peer.queue { dt { "Queue" } dd { (count(queue, "pin")) } }
                    @if let Some(zone) = peer.zone { dt { "Zone" } dd { (zone) } }
                    dt { "Role" }
                    dd { (role(&peer)) }
                    @if !peer.info.version.is_empty() { dt { "Version" } dd { (peer.info.version) } }
                }
            }
            @if visitor.may(Permission::Admin) { (service(visitor, &peer)) }
        }
        (super::disks::section(&disks, picture.now))
        (maintenance(&workers))
    };
    Ok(Content { title: peer.name.clone(), section: Section::Peers, pace: Pace::Always, markup })
}

/// The workers of the peer.
fn maintenance(peer: &PeerWorkers) -> Html {
    let tone = |state| match state {
        State::Idle => Tone::Plain,
        State::Running => Tone::Good,
        State::Paused => Tone::Warning,
        State::Failed => Tone::Bad,
    };
    html! {
        section.card aria-labelledby="workers" {
            h2 id="workers" { "Maintenance" }
            @if !peer.error.is_empty() { p.notice { "Some workers are not listed. " (sentence(&peer.error)) } }
            @if !peer.workers.is_empty() {
                dl {
                    @for worker in &peer.workers {
                        @let state = State::of(worker);
                        dt { (worker.name) }
                        dd { (tag(tone(state), state.name())) " " (workers::details(worker)) }
                    }
                }
                p { "To pause a worker or to slow it down, use " code { "ctl workers" } "." }
            }
        }
    }
}

/// Describes the role of the peer in the consensus.
fn role(peer: &PeerRow<'_>) -> &'static str {
    match (peer.is_leader, peer.info.voter) {
        (true, _) => "leader: coordinates all changes",
        (false, true) => "voter: a majority of voters must store each change",
        (false, false) => "learner: receives all changes, but has no vote",
    }
}

/// The buttons that drain or remove the peer.
fn service(visitor: &Visitor, peer: &PeerRow<'_>) -> Html {
    let path = format!("{ROOT}peers/{}", peer.info.peer_id);
    html! {
        section.card aria-labelledby="service" {
            h2 id="service" { "Take this peer out of service" }
            @if peer.info.state == PeerState::Draining {
                p { (peer.departure.map_or_else(|| "The pins are moving to other peers.".to_owned(), progress)) }
                div.actions {
                    (button(visitor, &format!("{path}/keep"), "Keep it", "", &[]))
                    a.button.danger href={ (path) "/remove" } { "Remove…" }
                }
            } @else {
                p { "The pins of the peer move to other peers first, so no copy is lost." }
                div.actions {
                    (button(visitor, &format!("{path}/drain"), "Drain", "", &[]))
                    a.button.danger href={ (path) "/remove" } { "Remove…" }
                }
            }
        }
    }
}

/// Describes the progress of draining or removing a peer.
fn progress(departure: &Departure) -> String {
    let left = departure.allocated + departure.leaving;
    let end = if departure.removing { " Then the peer leaves the cluster." } else { "" };
    match departure.phase() {
        Phase::Draining => {
            "The peer gets no new pins. Its existing pins stay, because re-replication is disabled.".to_owned()
        }
        Phase::Unspecified | Phase::Reallocating => {
            format!("{} must still move to other peers.{end}", count(left, "pin"))
        }
        Phase::Drained if departure.waits_for.is_empty() => format!("All pins have moved to other peers.{end}"),
        Phase::Drained => format!("All pins have moved to other peers. {}", sentence(&departure.waits_for)),
        Phase::Removed => "The peer has left the cluster.".to_owned(),
    }
}

/// The page that asks for confirmation before a peer is removed.
pub fn show_removal(web: &Web, visitor: &Visitor, text: &str) -> Result<Content> {
    visitor.user.require(Permission::Admin)?;
    let id = parse_peer_id(text)?;
    let view = web.operations.members(&visitor.user)?;
    let info = view.peerset.get(&id).ok_or_else(|| Error::not_found(format!("{id} is not a member of the cluster")))?;
    let title = format!("Remove {}?", name_of(info));
    let path = format!("{ROOT}peers/{id}");
    let markup = html! {
        h1 { (title) }
        p.lead { code { (id.to_string()) } }
        p { "The peer leaves the cluster and stops after other peers have copied its pins. You can close this page." }
        form.fields method="post" action={ (path) "/remove" } {
            (token(visitor))
            label.check {
                input type="checkbox" name="force" value="yes";
                "Remove the peer at once, even if it has the only copy of some content"
            }
            div.actions {
                button.danger { "Remove" }
                a.button href=(path) { "Keep it" }
            }
        }
    };
    Ok(Content { title, section: Section::Peers, pace: Pace::Never, markup })
}

pub async fn remove(web: &Web, visitor: &Visitor, text: &str, form: &Query<'_>) -> Result<Answer> {
    let id = parse_peer_id(text)?;
    let force = !form.get("force").is_empty();
    let call = RemovePeerCall { peer_id: id.to_bytes(), force, wait_ms: REMOVAL_WAIT_MS, only_wait: false };
    let departure = web.operations.remove_peer(&visitor.user, call).await?;
    Ok(redirect(&match departure.phase() {
        Phase::Removed => format!("{ROOT}peers?done=removed"),
        Phase::Unspecified | Phase::Draining | Phase::Reallocating | Phase::Drained => {
            format!("{ROOT}peers/{id}?done=removing")
        }
    }))
}

/// Whether a peer is taken out of service, or stays in service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    End,
    Continue,
}

pub async fn drain(web: &Web, visitor: &Visitor, text: &str, service: Service) -> Result<Answer> {
    let id = parse_peer_id(text)?;
    let draining = service == Service::End;
    let call = DrainPeerCall { peer_id: id.to_bytes(), draining };
    web.operations.drain_peer(&visitor.user, call).await?;
    let done = if draining { "draining" } else { "kept" };
    Ok(redirect(&format!("{ROOT}peers/{id}?done={done}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_says_how_many_pins_are_left_and_what_happens_then() {
        let of = |phase: Phase, waits_for: &str| {
            let waits_for = waits_for.to_owned();
            progress(&Departure {
                phase: phase.into(),
                allocated: 9,
                leaving: 3,
                removing: true,
                waits_for,
                ..Default::default()
            })
        };
        assert_eq!(
            of(Phase::Reallocating, ""),
            "12 pins must still move to other peers. Then the peer leaves the cluster."
        );
        assert_eq!(of(Phase::Drained, "a voter is missing"), "All pins have moved to other peers. A voter is missing.");
    }
}
