//! The page with the current activity of the cluster: new copies, removals that wait for approval, and alerts.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt as _, stream};
use maud::{Html, html};
use pinfold_common::ids::{cid_from_bytes, parse_cid, parse_peer_id, peer_from_bytes};
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::{Alert, ApproveRequest, HeldRequest, PeerHealth};
use pinfold_proto::types::held_unpin::Cause;
use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::repin_status_reply::Phase;
use pinfold_proto::types::{HeldUnpin, RepinChangeCall, RepinStatusReply};
use tokio::time::{Instant, timeout, timeout_at};

use super::Web;
use super::controls::{Tone, button, button_for, confirmation, hidden, require_confirmation, tag, token};
use super::layout::{Content, Pace, Section};
use super::picture::Picture;
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::{count, number, sentence, short, time};
use super::visitor::Visitor;

/// The address that receives the forms for approvals.
const APPROVE: &str = "/ui/activity/approve";
/// Name of the form field with the number of removals that the page shows.
const SHOWN: &str = "shown";
/// Maximum time to list the removals that wait for approval on a peer. If this takes longer, the list is incomplete.
const HELD_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum time that a form waits for the peers to count the removals, and then to record the approvals.
const APPROVE_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of listed removals per peer, and of listed alerts.
const MAX_LISTED: usize = 50;

/// The removals that wait for approval on one peer.
struct Held {
    peer: Vec<u8>,
    name: String,
    /// Number of removals that wait for approval on the peer, including those that are not listed.
    count: u64,
    /// The listed removals, at most [`MAX_LISTED`].
    items: Vec<HeldUnpin>,
}

pub async fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    let picture = web.observed.picture(&web.operations, &visitor.user).await?;
    let mut lists = Vec::new();
    for peer in peers_with_held(&picture) {
        lists.push(held_by(web, visitor, peer));
    }
    let mut held = join_all(lists).await;
    held.retain(|peer| peer.count > 0);
    let alerts = web.operations.alerts(&visitor.user).await;
    let markup = html! {
        h1 { "Activity" }
        p.lead { (picture.headline().1) ". " (picture.lead()) }
        @if !held.is_empty() { (approvals(visitor, &held)) }
        section.card aria-labelledby="copies" {
            h2 id="copies" { "Replacing missing copies" }
            @match &picture.repairs {
                Some(repairs) => { (copying(visitor, repairs)) }
                None => { p.soft { "The leader does not respond at the moment." } }
            }
        }
        section.card aria-labelledby="alerts" {
            h2 id="alerts" { "Alerts" }
            @match &alerts {
                Ok(alerts) => { (alert_list(alerts, picture.now)) }
                Err(error) => { p.soft { (sentence(&error.message)) } }
            }
        }
    };
    Ok(Content { title: "Activity".to_owned(), section: Section::Activity, pace: Pace::Always, markup })
}

fn copying(visitor: &Visitor, repairs: &RepinStatusReply) -> Html {
    let (tone, state) = match repairs.phase() {
        Phase::Moving => (Tone::Good, "working"),
        // Peers are still fetching copies that have been assigned to them.
        Phase::Idle | Phase::Unspecified if repairs.unconfirmed > 0 => (Tone::Good, "working"),
        Phase::Idle | Phase::Unspecified => (Tone::Good, "nothing to do"),
        Phase::Waiting => (Tone::Warning, "waiting"),
        Phase::Paused => (Tone::Warning, "paused"),
        Phase::Stopped => (Tone::Bad, "stopped"),
        Phase::Disabled => (Tone::Warning, "disabled"),
    };
    let path = format!("{ROOT}activity/repairs");
    html! {
        p { (tag(tone, state)) " " (if repairs.reason.is_empty() { String::new() } else { sentence(&repairs.reason) }) }
        dl {
            dt { "Too few copies" } dd { (count(repairs.under_replicated, "pin")) }
            dt { "Being fetched" } dd { (count(repairs.unconfirmed, "pin")) }
            dt { "No suitable peer" } dd { (count(repairs.unsatisfied, "pin")) }
            dt { "Limit" } dd { (number(repairs.pins_per_second)) " pins per second" }
        }
        @if visitor.may(Permission::Admin) {
            @match repairs.phase() {
                Phase::Paused | Phase::Stopped => {
                    (button(visitor, &path, "Resume", "primary", &[("switch", "resume")]))
                }
                Phase::Moving | Phase::Idle | Phase::Unspecified | Phase::Waiting => {
                    (button(visitor, &path, "Pause", "", &[("switch", "pause")]))
                }
                Phase::Disabled => {}
            }
        }
    }
}

pub async fn change_repairs(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let (switch, done) = match form.get("switch") {
        "pause" => (Switch::Pause, "paused"),
        "resume" => (Switch::Resume, "resumed"),
        _ => return Err(Error::invalid("switch: must be pause or resume")),
    };
    let call = RepinChangeCall { switch: switch.into(), ..RepinChangeCall::default() };
    web.operations.change_repin(&visitor.user, call).await?;
    Ok(redirect(&format!("{ROOT}activity?done={done}")))
}

/// The peers with removals that wait for approval.
fn peers_with_held(picture: &Picture) -> impl Iterator<Item = &PeerHealth> {
    let peers = picture.summary().into_iter().flat_map(|summary| &summary.peers);
    peers.filter(|peer| peer.held_unpins > 0)
}

/// Lists the first removals that wait for approval on a peer.
async fn held_by(web: &Web, visitor: &Visitor, peer: &PeerHealth) -> Held {
    let id = peer.peer_id.clone();
    let name = peer.peername.clone();
    let request = HeldRequest { peer: id.clone(), only_count: false };
    let mut held = Held { peer: id, name, count: peer.held_unpins, items: Vec::new() };
    let Ok(mut replies) = web.operations.held(&visitor.user, &request) else { return held };
    let deadline = Instant::now() + HELD_DEADLINE;
    while held.items.len() < MAX_LISTED {
        match timeout_at(deadline, replies.next()).await {
            Ok(Some(reply)) if reply.error.is_empty() => {
                // Only the first reply contains the current number of removals. The number in the health report is
                // older.
                if reply.count > 0 {
                    held.count = reply.count;
                }
                held.items.extend(reply.items);
            }
            Ok(None) => {
                // This list is complete and more recent than the count in the health report, so count its items
                // instead.
                held.count = held.items.len() as u64;
                return held;
            }
            Ok(Some(_)) | Err(_) => break,
        }
    }
    held.items.truncate(MAX_LISTED);
    held
}

fn approvals(visitor: &Visitor, peers: &[Held]) -> Html {
    let waiting: u64 = peers.iter().map(|peer| peer.count).sum();
    html! {
        section.card aria-labelledby="held" {
            h2 id="held" { "Waiting for approval" }
            p {
                (count(waiting, "copy")) " would be removed. The cluster asks first, because this may be a mistake. To \
                 keep a copy, pin its content again."
            }
            ul.rows {
                @for peer in peers {
                    @for item in &peer.items { (held_copy(visitor, peer, item)) }
                    @let more = peer.count.saturating_sub(peer.items.len() as u64);
                    @if more > 0 { li { span.soft { (number(more)) " more on " (peer.name) } } }
                }
            }
            @if visitor.may(Permission::Admin) {
                form.fields method="post" action=(APPROVE) {
                    (token(visitor))
                    (hidden(SHOWN, &waiting.to_string()))
                    (confirmation("Remove all of these copies"))
                    div.actions { button.danger { "Approve all" } }
                }
            }
        }
    }
}

fn held_copy(visitor: &Visitor, held: &Held, item: &HeldUnpin) -> Html {
    let cid = cid_from_bytes(&item.cid).map(|cid| cid.to_string()).unwrap_or_default();
    let peer = peer_from_bytes(&held.peer).map(|peer| peer.to_string()).unwrap_or_default();
    let name = if item.name.is_empty() { short(&cid) } else { item.name.clone() };
    let removal = format!("the removal of {name} on {}", held.name);
    html! {
        li id={ "held-" (peer) "-" (cid) } {
            span {
                a href={ (ROOT) "pins/" (cid) } { (name) }
                " on " (held.name) " "
                small {
                    @match item.cause() {
                        Cause::Adopted => { "The IPFS node already had this pin, which may not belong to the cluster." }
                        Cause::Guard | Cause::Unspecified => { (sentence(&item.why)) }
                    }
                }
            }
            @if visitor.may(Permission::Admin) {
                (button_for(visitor, APPROVE, "Approve", &removal, "", &[("peer", &peer), ("cid", &cid)]))
            }
        }
    }
}

/// Approves one removal, or all removals if the form contains no CID.
pub async fn approve(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let requests = match form.get("cid") {
        "" => {
            require_confirmation(form.get("confirm"))?;
            let shown = form.get(SHOWN).parse::<u64>().map_err(|_| Error::invalid("shown: not a number"))?;
            approvals_of_all(web, visitor, shown).await?
        }
        cid => {
            let peer = parse_peer_id(form.get("peer"))?.to_bytes();
            vec![ApproveRequest { peer, cids: vec![parse_cid(cid)?.to_bytes()], all: false }]
        }
    };
    let replies = requests.into_iter().map(|request| web.operations.approve(&visitor.user, request));
    let mut replies = stream::select_all(replies.collect::<Result<Vec<_>>>()?);
    // Approving many removals can take longer than a browser waits, so it continues in a separate task.
    let approving = tokio::spawn(async move {
        let mut approved = 0;
        let mut errors = Vec::new();
        while let Some(reply) = replies.next().await {
            approved += reply.approved;
            if !reply.error.is_empty() {
                errors.push(format!("{}: {}", reply.peername, reply.error));
            }
        }
        (approved, errors)
    });
    let done = match timeout(APPROVE_WAIT, approving).await {
        Err(_) => "approving",
        Ok(Err(error)) => return Err(Error::outcome_unknown(error.to_string())),
        // Peers that do not respond keep their copies, and ask for approval again when they are back.
        Ok(Ok((0, errors))) if !errors.is_empty() => return Err(Error::outcome_unknown(errors.join("; "))),
        Ok(Ok(_)) => "approved",
    };
    Ok(redirect(&format!("{ROOT}activity?done={done}")))
}

/// Returns the requests that approve all removals, one per peer. Fails if more removals wait for approval now than the
/// page showed, because the user has not seen all of them.
async fn approvals_of_all(web: &Web, visitor: &Visitor, shown: u64) -> Result<Vec<ApproveRequest>> {
    let picture = web.observed.picture(&web.operations, &visitor.user).await?;
    let mut counts = Vec::new();
    let mut requests = Vec::new();
    for peer in peers_with_held(&picture) {
        counts.push(count_held(web, visitor, peer));
        requests.push(ApproveRequest { peer: peer.peer_id.clone(), cids: Vec::new(), all: true });
    }
    match try_join_all(counts).await?.into_iter().sum::<u64>() {
        0 => Err(Error::not_found("no peer reports a removal that waits for approval now")),
        waiting if waiting > shown => Err(Error::rejected(
            "more removals wait for approval now than the page showed; open the page again, and check them",
        )),
        _ => Ok(requests),
    }
}

/// Returns how many removals on a peer wait for approval now.
async fn count_held(web: &Web, visitor: &Visitor, peer: &PeerHealth) -> Result<u64> {
    let request = HeldRequest { peer: peer.peer_id.clone(), only_count: true };
    let mut replies = web.operations.held(&visitor.user, &request)?;
    let failed = |why: &str| Error::unavailable(format!("count the removals on {}: {why}", peer.peername));
    match timeout(APPROVE_WAIT, replies.next()).await {
        Ok(Some(reply)) if reply.error.is_empty() => Ok(reply.count),
        Ok(Some(reply)) => Err(failed(&reply.error)),
        Ok(None) | Err(_) => Err(failed("the peer does not respond")),
    }
}

fn alert_list(alerts: &[Alert], now: Timestamp) -> Html {
    if alerts.is_empty() {
        return html! { p.soft { "There are no alerts." } };
    }
    html! {
        ul.rows {
            @for alert in alerts.iter().take(MAX_LISTED) {
                li {
                    span { (sentence(&alert.what)) }
                    span {
                        @match alert.resolved_at {
                            None => { (tag(Tone::Bad, "active")) }
                            Some(end) => { (tag(Tone::Plain, "resolved")) " " (time(end.into(), now)) }
                        }
                        @if let Some(start) = alert.triggered_at.filter(|_| alert.resolved_at.is_none()) {
                            " started " (time(start.into(), now))
                        }
                    }
                }
            }
        }
    }
}
