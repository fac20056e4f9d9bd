//! The page that shows what takes up the space.

use maud::{Html, html};
use pinfold_common::Result;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::{count, forecast, user_name};
use pinfold_common::model::pin::label;
use pinfold_common::model::reservation::{self, State};
use pinfold_common::size::{number_text, size_text};
use pinfold_common::time::Timestamp;
use pinfold_proto::Permission;
use pinfold_proto::api::ListUploadsRequest;
use pinfold_proto::types::Reservation;
use pinfold_proto::types::{PeerUsage, Pin, UserUsage};

use super::controls::button_for;
use super::controls::{Tone, bar, percent, tag};
use super::layout::{Content, Pace, Section};
use super::pins::search::Search;
use super::respond::{Answer, redirect};
use super::text::time;
use super::text::{sentence, short, size};
use super::visitor::Visitor;
use super::{ROOT, Web};

const UPLOADS_DEADLINE: std::time::Duration = std::time::Duration::from_secs(1);
/// Maximum number of uploads on the page.
const MAX_UPLOADS: usize = 100;

pub async fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    let mut usage = web.operations.usage(&visitor.user).await?;
    usage.users.sort_by_key(|user| std::cmp::Reverse(user.charged_bytes));
    usage.peers.sort_by(|one, other| one.peername.cmp(&other.peername));
    let own_quota = usage.users.first().and_then(|user| user.quota_bytes).filter(|_| visitor.is_tenant());
    let most = usage.users.first().map_or(0, |user| user.charged_bytes).max(own_quota.unwrap_or(0));
    let largest = usage.largest.first().map_or(0, |pin| pin.size_bytes);
    // The rest of the page needs no leader.
    let listing = web.operations.list_uploads(&visitor.user, ListUploadsRequest::default());
    let uploads = tokio::time::timeout(UPLOADS_DEADLINE, listing).await;
    let mut uploads = uploads.ok().and_then(Result::ok).unwrap_or_default().reservations;
    // There may be millions without a pin, and the unfinished ones matter more.
    uploads.sort_by_key(reservation::is_finished);
    uploads.truncate(MAX_UPLOADS);
    let markup = html! {
        h1 { (size(usage.content_bytes)) " in " (count(usage.pins, "pin")) }
        p.lead { (size(usage.copy_bytes)) " with all copies. " @if !visitor.is_tenant() { (sentence(&forecast(usage.growth))) } }
        @if usage.unmeasured > 0 { p.soft { "Without " (count(usage.unmeasured, "pin")) " of unknown size." } }
        @if !usage.peers.is_empty() {
            (chart("Peers", "Disk", html! { @for peer in &usage.peers { (peer_row(peer)) } }))
        }
        @if !usage.users.is_empty() {
            (chart("Users", "With all copies", html! { @for user in &usage.users { (user_row(user, most)) } }))
        }
        @if !uploads.is_empty() {
            (chart("Unfinished uploads, and uploads without a pin", "Reserved", html! { @for upload in &uploads { (upload_row(visitor, upload)) } }))
        }
        @if !usage.largest.is_empty() {
            (chart("Largest pins", "Size", html! { @for pin in &usage.largest { (pin_row(pin, largest)) } }))
            p.soft { a href={ (ROOT) "pins?sort=size" } { "All pins by size" } }
        }
    };
    Ok(Content { title: "Space".to_owned(), section: Section::Space, pace: Pace::WithPins, markup })
}

fn chart(title: &str, measure: &str, rows: Html) -> Html {
    html! {
        section.card {
            table.chart {
                thead {
                    tr {
                        th scope="col" { (title) }
                        th scope="col" { (measure) }
                        th.number.wide scope="col" { "Details" }
                    }
                }
                tbody { (rows) }
            }
        }
    }
}

fn row(name: Html, measure: Html, details: &str) -> Html {
    html! { tr { th scope="row" { (name) } td { (measure) } td.number.wide { (details) } } }
}

fn peer_row(peer: &PeerUsage) -> Html {
    let measure = html! {
        @match peer.disk {
            Some(disk) => {
                (size(disk.used_bytes)) " of " (size(disk.capacity_bytes))
                " (" (percent(disk.used_bytes, disk.capacity_bytes)) " %)"
                @if disk.full { " " (tag(Tone::Warning, "full")) }
                (bar(disk.used_bytes, disk.capacity_bytes, if disk.full { Tone::Warning } else { Tone::Plain }))
            }
            None => span.soft { @if peer.witness { "witness" } @else { "unknown" } },
        }
    };
    row(html! { (peer.peername) }, measure, &format!("{}, {}", count(peer.pins, "pin"), size_text(peer.pinned_bytes)))
}

/// `most` is the usage of the user who has most.
fn user_row(user: &UserUsage, most: u64) -> Html {
    let is_over = user.quota_bytes.is_some_and(|quota| user.charged_bytes >= quota);
    let measure = html! {
        (size(user.charged_bytes))
        @if let Some(quota) = user.quota_bytes { " of a quota of " (size(quota)) }
        (bar(user.charged_bytes, most, if is_over { Tone::Warning } else { Tone::Plain }))
    };
    let search = Search { owner: user.name.clone(), ..Search::default() };
    let name = html! {
        @if user.name.is_empty() { (user_name(&user.name)) }
        @else { a href={ (ROOT) "pins?sort=size&" (search.address()) } { (user.name) } }
    };
    let limit = user.max_pins.map(|most| format!(" of {}", number_text(most))).unwrap_or_default();
    row(name, measure, &format!("{}{limit}", count(user.pins, "pin")))
}

fn upload_row(visitor: &Visitor, upload: &Reservation) -> Html {
    let now = Timestamp::now();
    let state = State::of(upload, now.seconds);
    let label = reservation::label(upload);
    let cancel = format!("{ROOT}space/uploads/{}/cancel", reservation::id_text(upload.id));
    let measure = html! {
        div.actions {
            (size(reservation::charged_bytes(upload)))
            (tag(if state == State::Interrupted { Tone::Warning } else { Tone::Plain }, state.name()))
            @if visitor.may(Permission::Pin) { (button_for(visitor, &cancel, "Cancel", label, "", &[])) }
        }
    };
    html! {
        tr {
            th scope="row" { (label) }
            td { (measure) }
            td.number.wide { (user_name(&upload.owner)) ", began " (time(Timestamp::from_seconds(upload.started_seconds), now)) }
        }
    }
}

pub async fn cancel_upload(web: &Web, visitor: &Visitor, id: &str) -> Result<Answer> {
    web.operations.cancel_upload(&visitor.user, reservation::parse_id(id)?).await?;
    Ok(redirect(&format!("{ROOT}space?done=cancelled")))
}

fn pin_row(pin: &Pin, largest: u64) -> Html {
    let cid = cid_from_bytes(&pin.cid).map(|cid| cid.to_string()).unwrap_or_default();
    let name = html! {
        a href={ (ROOT) "pins/" (cid) } { @if label(pin).is_empty() { code { (short(&cid)) } } @else { (label(pin)) } }
    };
    let measure = html! { (size(pin.size_bytes)) (bar(pin.size_bytes, largest, Tone::Plain)) };
    row(name, measure, &pinfold_common::model::phrases::owners(pin))
}
