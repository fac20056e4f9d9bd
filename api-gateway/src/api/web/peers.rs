//! The pages about all peers: their list, invitations for new peers, and the even distribution of pins.

use maud::{Html, html};
use pinfold_common::model::phrases::load_change;
use pinfold_common::query::Query;
use pinfold_common::security::invitation::Invitation;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::{PeerLoad, RepinChangeCall, RepinStatusCall};

use super::Web;
use super::controls::button;
use super::controls::{Tone, bar};
use super::layout::{Content, Pace, Section};
use super::overview::peer_table;
use super::picture::name_of;
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::size;
use super::text::{count, number, sentence};
use super::visitor::Visitor;

pub async fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    let picture = web.observed.picture(&web.operations, &visitor.user).await?;
    let peers = picture.peers();
    let title = count(peers.len() as u64, "peer");
    let markup = html! {
        h1 { (title) }
        p.lead { (picture.headline().1) ". " (picture.lead()) }
        section.card { (peer_table(&peers)) }
        @if visitor.may(Permission::Admin) {
            div.columns {
                section.card {
                    h2 { "Add a peer" }
                    p { "An invitation contains everything that a new machine needs to join." }
                    (button(visitor, &format!("{ROOT}peers/invite"), "Invite a peer", "", &[]))
                }
                section.card {
                    h2 { "Distribute pins evenly" }
                    p { "A new peer gets only new pins, unless you also move existing ones to it." }
                    a.button href={ (ROOT) "peers/rebalance" } { "See the plan" }
                }
            }
        }
    };
    Ok(Content { title, section: Section::Peers, pace: Pace::Always, markup })
}

/// Shows the command with which a new machine joins the cluster. The command contains the cluster secret.
pub async fn invite(web: &Web, visitor: &Visitor) -> Result<Content> {
    let invitation = web.operations.invite(&visitor.user, pinfold_proto::api::InviteRequest::default()).await?;
    let invitation = invitation.invitation.unwrap_or_default();
    let is_secret = !invitation.secret.is_empty();
    let command = match is_secret {
        true => {
            // Assume that the new peer uses the same type of IPFS node as this one.
            let backend = web.operations.id(&visitor.user).await?.backend;
            let ipfs = if backend == "embedded" { "--ipfs embedded " } else { "" };
            format!("ctl join {ipfs}{}", Invitation::try_from(invitation)?)
        }
        false => "ctl peers invite".to_owned(),
    };
    let markup = html! {
        h1 { "Invite a peer" }
        @if is_secret {
            p.lead { "Run this command on the new machine. It contains the cluster secret: treat it like a password." }
        } @else {
            p.lead {
                "Run this command on a machine of the cluster. It prints the invitation. This page shows invitations \
                 only to administrators who have logged in, and the cluster has no users yet."
            }
        }
        pre tabindex="0" { code { (command) } }
        div.actions {
            button type="button" data-copy=(command) hidden { "Copy" }
            a.button href={ (ROOT) "peers" } { "Back to the peers" }
        }
    };
    Ok(Content { title: "Invite a peer".to_owned(), section: Section::Peers, pace: Pace::Never, markup })
}

/// Shows how many pins each peer would send and receive.
pub async fn show_rebalance(web: &Web, visitor: &Visitor) -> Result<Content> {
    visitor.user.require(Permission::Admin)?;
    let status = web.operations.repin_status(&visitor.user, RepinStatusCall { loads: true }).await?;
    let view = web.operations.members(&visitor.user)?;
    let name = |load: &PeerLoad| {
        let info = view.peerset.peers.iter().find(|info| info.peer_id.to_bytes() == load.peer_id);
        info.map(name_of).unwrap_or_default()
    };
    let run = status.rebalance.unwrap_or_default();
    let moves: u64 = status.loads.iter().map(|load| load.gives).sum();
    let mut loads: Vec<(String, &PeerLoad)> = status.loads.iter().map(|load| (name(load), load)).collect();
    loads.sort_by(|one, other| one.0.cmp(&other.0));
    let title = match (run.running, moves) {
        (true, _) => format!("Pins are moving: {} done", number(run.moved)),
        (false, 0) => "The pins are distributed evenly".to_owned(),
        (false, moves) => format!("{} would move", count(moves, "pin")),
    };
    let path = format!("{ROOT}peers/rebalance");
    let markup = html! {
        h1 { (title) }
        p.lead { "Each pin keeps all of its copies until the new ones are complete." }
        @if !status.reason.is_empty() { p.notice { (sentence(&status.reason)) } }
        section.card {
            table {
                thead {
                    tr {
                        th scope="col" { "Peer" }
                        th scope="col" { "Now" }
                        th scope="col" { "After" }
                        th scope="col" { "Change" }
                    }
                }
                tbody {
                    @for (peer, load) in &loads {
                        tr {
                            th scope="row" { (peer) }
                            td { (fill(load, load.pins, load.bytes)) }
                            @let pins_after = if load.takes_part { load.share } else { load.pins };
                            td { (fill(load, pins_after, load.share_bytes)) }
                            td { (load_change(load)) }
                        }
                    }
                }
            }
        }
        div.actions {
            @if run.running {
                (button(visitor, &path, "Stop", "", &[("switch", "stop")]))
            } @else if moves > 0 {
                (button(visitor, &path, "Move the pins", "primary", &[("switch", "start")]))
            }
            a.button href={ (ROOT) "peers" } { "Back to the peers" }
        }
    };
    // Each update of this page counts the pins of all peers, which is expensive. Update it only while pins are being
    // moved.
    let pace = if run.running { Pace::WithPins } else { Pace::Never };
    Ok(Content { title, section: Section::Peers, pace, markup })
}

fn fill(load: &PeerLoad, pins: u64, bytes: u64) -> Html {
    html! {
        (count(pins, "pin")) ", " (size(bytes))
        @if load.capacity_bytes > 0 { (bar(bytes, load.capacity_bytes, Tone::Plain)) }
    }
}

pub async fn rebalance(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let (switch, done) = match form.get("switch") {
        "start" => (Switch::Rebalance, "rebalancing"),
        "stop" => (Switch::StopRebalance, "stopped"),
        _ => return Err(Error::invalid("switch: must be start or stop")),
    };
    let call = RepinChangeCall { switch: switch.into(), ..RepinChangeCall::default() };
    web.operations.change_repin(&visitor.user, call).await?;
    Ok(redirect(&format!("{ROOT}peers/rebalance?done={done}")))
}
