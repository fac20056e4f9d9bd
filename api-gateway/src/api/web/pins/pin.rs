//! The page of a single pin: where its copies are, why some are missing, and what to do about it.

use std::collections::HashMap;
use std::time::Duration;

use maud::{Html, html};
use pinfold_common::content_address::other_version;
use pinfold_common::ids::{parse_cid, peer_from_bytes};
use pinfold_common::model::phrases::copies;
use pinfold_common::model::phrases::pin_size;
use pinfold_common::model::pin::{self, PinMode};
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::requests::Requests;

use pinfold_common::model::status::{TrackerStatus, explanation};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::PeerStatus;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types;
use tokio::time::timeout;

use super::advice::advice;
use super::copies::{label, status_of, wanted};
use super::keeping::Keeping;
use super::removed::{history, restore_button};
use crate::api::web::Web;
use crate::api::web::choices::{copies_field, expiry_field, name_field};
use crate::api::web::controls::{Tone, button, tag, token};
use crate::api::web::files::{changes_page, files_page};
use crate::api::web::layout::{Content, Pace, Section};
use crate::api::web::privacy;
use crate::api::web::routes::ROOT;
use crate::api::web::text::{count, sentence, short, size, time};
use crate::api::web::visitor::Visitor;
use crate::cluster::fanout::{Asked, Scope};

/// Maximum time for which the page waits for the peers of a pin that the index does not have yet.
const ASKING_DEADLINE: Duration = Duration::from_secs(2);

pub async fn show(web: &Web, visitor: &Visitor, text: &str) -> Result<Content> {
    let cid = parse_cid(text)?;
    let (entry, peers, announcements, zones, gateway) = tokio::join!(
        web.operations.get(&visitor.user, &cid, Consistency::Local),
        peers(web, visitor, &cid),
        web.operations.announcements(&visitor.user, &cid),
        web.operations.zones(&visitor.user),
        web.observed.gateway(&web.operations, visitor)
    );
    let entry = entry?.pin;
    // Tenants do not learn the zones.
    let zones = zones.unwrap_or_default();
    let mut peers = peers?;
    peers.sort_by(|one, other| one.peername.cmp(&other.peername));
    let mut pinned_as = None;
    if entry.is_none()
        && let Some(other) = other_version(&cid)
        && web.operations.get(&visitor.user, &other, Consistency::Local).await?.pin.is_some()
    {
        pinned_as = Some(other);
    }
    let removal = match entry {
        Some(_) => None,
        None => web.operations.removal(&visitor.user, &cid).await?,
    };
    let options = entry.as_ref().and_then(|pin| pin.options.clone()).unwrap_or_default();
    let name = entry.as_ref().map_or("", pin::label);
    let title = if name.is_empty() { short(&cid.to_string()) } else { name.to_owned() };
    let previous = previous_version(web, visitor, &cid, name).await;
    let keeping = match &entry {
        Some(pin) => Keeping::of(web, visitor, pin).await?,
        None => Keeping::default(),
    };
    let now = Timestamp::now();
    let is_complete = peers.iter().all(|peer| status_of(peer) == TrackerStatus::Pinned);
    let markup = html! {
        h1 { (title) (privacy::lock(entry.as_ref().is_some_and(is_private))) }
        (address(&cid, entry.as_ref(), gateway.as_deref(), now))
        (announced(&announcements?, now))
        @match &entry {
            Some(pin) => {
                (situation(&wanted(Some(pin), &peers)))
                (keeping.note())
                div.columns {
                    (copies_card(&peers, &zones, &options, now))
                    section.card aria-labelledby="details" {
                        (details(&cid, pin, previous.as_deref(), now))
                        @if visitor.may(Permission::Pin) { (actions(web, visitor, &cid, pin, &peers, &keeping)) }
                    }
                }
            }
            None => {
                @match pinned_as {
                    Some(other) => p.notice {
                        "This CID is not pinned, but the same content is pinned as "
                        a href={ (ROOT) "pins/" (other) } { (short(&other.to_string())) } "."
                    },
                    None => p.notice { "This content is not pinned." },
                }
                @if let Some(removal) = &removal {
                    div.actions { span { (history(removal, now)) "." } (restore_button(visitor, &cid, removal)) }
                }
                @if !peers.is_empty() { (copies_card(&peers, &zones, &options, now)) }
                @if visitor.may(Permission::Pin) {
                    div.actions {
                        (button(visitor, &format!("{ROOT}pins"), "Pin it", "primary", &[("cid", &cid.to_string())]))
                        @if peers.iter().any(|peer| status_of(peer) == TrackerStatus::UnpinError) {
                            (button(visitor, &format!("{ROOT}pins/{cid}/retry"), "Retry the removal", "", &[]))
                        }
                    }
                }
            }
        }
    };
    // Update the page regularly until all copies are complete, because the index sends no notifications about the
    // progress of downloads.
    let pace = if is_complete { Pace::WithPins } else { Pace::Always };
    Ok(Content { title, section: Section::Pins, pace, markup })
}

/// The CID of the pin that the visitor has added under the same name before this one.
async fn previous_version(web: &Web, visitor: &Visitor, cid: &Cid, name: &str) -> Option<String> {
    if name.is_empty() {
        return None;
    }
    let pins = web.operations.named(&visitor.user, name).await.ok()?;
    let previous = pins.iter().skip_while(|pin| pin.cid != cid.to_bytes()).nth(1)?;
    Some(pinfold_common::model::names::text::cid(&previous.cid))
}

/// Reads the status of each copy from this peer's index, because asking all peers would delay the page if one of them
/// does not respond.
async fn peers(web: &Web, visitor: &Visitor, cid: &Cid) -> Result<Vec<PeerStatus>> {
    match web.operations.find_pin(&visitor.user, cid).await {
        Ok(Some(found)) => Ok(found.peers),
        Ok(None) if web.operations.get(&visitor.user, cid, Consistency::Local).await?.pin.is_none() => Ok(Vec::new()),
        // The index lags behind. The page is updated when it has the pin.
        Ok(None) => timeout(ASKING_DEADLINE, ask_peers(web, visitor, cid)).await.unwrap_or_else(|_| Ok(Vec::new())),
        // The index is not open.
        Err(error) if error.code == Code::Unavailable => ask_peers(web, visitor, cid).await,
        Err(error) => Err(error),
    }
}

async fn ask_peers(web: &Web, visitor: &Visitor, cid: &Cid) -> Result<Vec<PeerStatus>> {
    let current = web.operations.status(&visitor.user, cid, Scope::AllPeers, Asked::Holders).await?;
    let has_copy = |peer: &PeerStatus| ![TrackerStatus::Remote, TrackerStatus::Unpinned].contains(&status_of(peer));
    Ok(current.peers.into_iter().filter(has_copy).collect())
}

/// The CID, and buttons that open the content or copy a link.
fn address(cid: &Cid, pin: Option<&types::Pin>, gateway: Option<&str>, now: Timestamp) -> Html {
    let is_private = pin.is_some_and(is_private);
    let link = gateway.filter(|_| !is_private).map(|gateway| format!("{gateway}/ipfs/{cid}"));
    let named_owners = pin.into_iter().flat_map(|pin| &pin.owners).filter(|owner| !owner.is_empty());
    let owners: Vec<String> = named_owners.map(|owner| pinfold_common::model::phrases::owner(owner)).collect();
    let owners = owners.join(", ");
    html! {
        p.lead {
            code { (cid.to_string()) }
            @if let Some(at) = pin.and_then(|pin| pin.timestamp) {
                " · changed " (time(at.into(), now))
                @if !owners.is_empty() { " · pinned by " strong { (owners) } }
            }
        }
        div.actions {
            @if let Some(link) = &link { a.button href=(link) { "Open" } }
            @if is_private {
                a.button href=(files_page(&cid.to_string())) { "Open" }
            } @else {
                button type="button" data-copy=(link.unwrap_or_else(|| format!("ipfs://{cid}"))) hidden { "Copy link" }
            }
            button type="button" data-copy=(cid.to_string()) hidden { "Copy CID" }
        }
    }
}

fn announced(announcements: &[(String, Timestamp)], now: Timestamp) -> Html {
    html! {
        @if !announcements.is_empty() {
            p.soft id="announced" {
                "Announced on the IPFS network by "
                @for (at, (name, when)) in announcements.iter().enumerate() {
                    @if at > 0 { ", " }
                    strong { (name) } " " (time(*when, now))
                }
                "."
            }
        }
    }
}

/// Says in one sentence what is missing.
fn situation(peers: &[&PeerStatus]) -> Html {
    let complete = peers.iter().filter(|peer| status_of(peer) == TrackerStatus::Pinned).count();
    let missing = peers.len() - complete;
    if missing == 0 {
        return html! {};
    }
    let worst = peers.iter().map(|peer| label(status_of(peer)).0).max();
    let needs_help = peers.iter().any(|peer| !advice(peer).is_empty());
    let (class, what) = match (complete, worst) {
        (0, Some(Tone::Bad | Tone::Warning)) => ("notice bad", "No complete copy can be reached.".to_owned()),
        (0, _) => ("notice", "The first copy is being made.".to_owned()),
        _ => {
            let verb = if missing == 1 { "is" } else { "are" };
            ("notice", format!("{missing} of {} {verb} missing.", count(peers.len() as u64, "copy")))
        }
    };
    html! {
        p class=(class) {
            strong { (what) } " "
            @if needs_help { "The list below says why, and what you can do." } @else { "No action is needed." }
        }
    }
}

fn copies_card(
    peers: &[PeerStatus],
    zones: &HashMap<Vec<u8>, String>,
    options: &types::PinOptions,
    now: Timestamp,
) -> Html {
    let wanted = copies(options.replication_factor_min, options.replication_factor_max);
    html! {
        section.card aria-labelledby="copies" {
            h2 id="copies" {
                "Copies"
                @if options.replication_factor_max != 0 { " " small { (wanted) " wanted" } }
            }
            ul.copies { @for peer in peers { (copy(peer, zones.get(&peer.peer), now)) } }
        }
    }
}

fn copy(peer: &PeerStatus, zone: Option<&String>, now: Timestamp) -> Html {
    let status = status_of(peer);
    let (tone, text) = label(status);
    let id = peer_from_bytes(&peer.peer).map(|peer| peer.to_string()).unwrap_or_default();
    let is_complete = status == TrackerStatus::Pinned;
    html! {
        li id={ "copy-" (id) } {
            strong title=(id) { @if peer.peername.is_empty() { (short(&id)) } @else { (peer.peername) } }
            @if let Some(zone) = zone { " " span.soft { "in " (zone) } }
            " " (tag(tone, text))
            small { (time(peer.timestamp.map(Timestamp::from).unwrap_or_default(), now)) }
            @if is_complete {
                @if let Some(verified) = peer.verified {
                    p.soft { "Every block was verified " (time(verified.into(), now)) "." }
                }
            }
            @if !is_complete {
                p { (explanation(status, peer.reason(), peer.next_try.is_some())) }
                @if peer.blocks > 0 { (received(peer, now)) }
                @if let Some(next) = peer.next_try.map(Timestamp::from) {
                    p { "Next attempt: " @if next.seconds <= now.seconds { "now" } @else { (time(next, now)) } "." }
                }
                @if !advice(peer).is_empty() { p.advice { (advice(peer)) } }
                @if !peer.error.is_empty() { details { summary { "Error message" } p { (sentence(&peer.error)) } } }
            }
        }
    }
}

/// The progress of a download.
fn received(peer: &PeerStatus, now: Timestamp) -> Html {
    html! {
        p {
            "Received " (count(peer.blocks, "block")) ", " (size(peer.bytes))
            @if let Some(last) = peer.last_block { ", the last one " (time(last.into(), now)) }
            "."
        }
    }
}

fn details(cid: &Cid, pin: &types::Pin, previous: Option<&str>, now: Timestamp) -> Html {
    let options = pin.options.clone().unwrap_or_default();
    html! {
        h2 id="details" { "Details" }
        dl {
            dt { "Size" }
            dd { (pin_size(pin)) }
            dt { "Readers" }
            dd { @if is_private(pin) { "only after a login" } @else { "anybody" } }
            dt { "Files" }
            dd {
                a href=(files_page(&cid.to_string())) { "Browse" }
                @if let Some(previous) = previous { " · " a href=(changes_page(previous, &cid.to_string())) { "Changes" } }
            }
            @if !pin.file_name.is_empty() { dt { "Uploaded as" } dd { (pin.file_name) } }
            dt { "Expires" }
            dd {
                @if options.expire_at_seconds == 0 { "never" }
                @else { (time(Timestamp::from_seconds(options.expire_at_seconds), now)) }
            }
            @if !options.metadata.is_empty() {
                dt { "Metadata" }
                dd { @for entry in &options.metadata { code { (entry.key) "=" (entry.value) } " " } }
            }
            @if PinMode::of_depth(pin.max_depth) == PinMode::Direct {
                dt { "Mode" }
                dd { "a single block, without the blocks to which it links" }
            }
            @if pin.objects > 0 {
                dt { "Needed by" }
                dd { (count(pin.objects, "request")) " to the Pinning Service API" }
            }
        }
    }
}

fn actions(web: &Web, visitor: &Visitor, cid: &Cid, pin: &types::Pin, peers: &[PeerStatus], keeping: &Keeping) -> Html {
    let options = pin.options.clone().unwrap_or_default();
    let path = format!("{ROOT}pins/{cid}");
    let members = web.operations.storing_peers(&visitor.user);
    let requests = Requests::without_labels(pin);
    let requester = visitor.user.requester();
    let own_request =
        requests.owners().find(|request| pinfold_common::model::privacy::is_own(request, requester.as_ref()));
    let factors = (options.replication_factor_min, options.replication_factor_max);
    html! {
        @if !keeping.is_only_version() {
            details id="change" data-keep {
                summary { "Change" }
                form.fields method="post" action={ (path) "/change" } {
                    (token(visitor))
                    (name_field(&options.name))
                    (copies_field(Some(factors), members))
                    (expiry_field(Some(&options)))
                    button.primary { "Save" }
                }
            }
        }
        div.actions {
            @if peers.iter().any(|peer| status_of(peer) != TrackerStatus::Pinned) {
                (button(visitor, &format!("{path}/retry"), "Retry now", "", &[]))
            }
            @if let Some(own) = own_request.filter(|_| !keeping.is_only_version()) {
                (privacy::switch(visitor, &path, own.is_private()))
            }
            @if keeping.allows_unpin(visitor) { a.button.danger href={ (path) "/remove" } { "Unpin…" } }
        }
    }
}

/// The page that asks for confirmation before a pin is removed.
pub async fn show_removal(web: &Web, visitor: &Visitor, text: &str) -> Result<Content> {
    let cid = parse_cid(text)?;
    let entry = web.operations.get(&visitor.user, &cid, Consistency::Local).await?;
    let pin = crate::cluster::found(entry)?;
    let keeping = Keeping::of(web, visitor, &pin).await?;
    let name = pin.options.map(|options| options.name).filter(|name| !name.is_empty());
    let title = format!("Unpin {}?", name.unwrap_or_else(|| short(&cid.to_string())));
    let path = format!("{ROOT}pins/{cid}");
    let markup = html! {
        h1 { (title) }
        p.lead { code { (cid.to_string()) } }
        (keeping.note())
        @if keeping.allows_unpin(visitor) { p { (keeping.consequence_of_removal(visitor)) } }
        div.actions {
            @if keeping.allows_unpin(visitor) { (button(visitor, &format!("{path}/remove"), "Unpin", "danger", &[])) }
            a.button href=(path) { "Keep it" }
        }
    };
    Ok(Content { title, section: Section::Pins, pace: Pace::Never, markup })
}
