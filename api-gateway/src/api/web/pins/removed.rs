//! The pins that have been removed or have expired, and the way to bring them back.

use maud::{Html, html};
use pinfold_common::ids::{cid_from_bytes, parse_cid};
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::label;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Result};
use pinfold_proto::Permission;
use pinfold_proto::types::{Removal, RemovedContent};

use crate::api::web::Web;
use crate::api::web::controls::{Tone, button, tag};
use crate::api::web::layout::{Content, Pace, Section};
use crate::api::web::respond::{Answer, redirect};
use crate::api::web::routes::ROOT;
use crate::api::web::text::{short, time};
use crate::api::web::visitor::Visitor;
use crate::operations::{IfGone, Listed};

pub async fn show(web: &Web, visitor: &Visitor, query: &Query<'_>) -> Result<Content> {
    let page = web.operations.removed_with_content(&visitor.user, Listed::All, query.get("after")).await?;
    let now = Timestamp::now();
    let rows = page.removals.iter().zip(page.contents()).filter_map(|(removal, content)| {
        let pin = removal.pin.as_ref()?;
        Some((cid_from_bytes(&pin.cid).ok()?, label(pin), removal, content))
    });
    let markup = html! {
        h1 { "Removed pins" }
        p.lead { "A pin can be restored for as long as a peer has its content: usually for 7 days." }
        @if page.removals.is_empty() {
            p.empty { "No pin has been removed in the last 30 days." }
        } @else {
            section.card {
                table {
                    thead { tr { th { "Pin" } th { "What happened" } th { "Content" } } }
                    tbody {
                        @for (cid, name, removal, content) in rows {
                            tr {
                                th scope="row" {
                                    a href={ (ROOT) "pins/" (cid) } {
                                        @if name.is_empty() { (short(&cid.to_string())) } @else { (name) }
                                    }
                                }
                                td { (history(removal, now)) }
                                td {
                                    div.actions {
                                        (content_tag(content))
                                        @if content != RemovedContent::Gone { (restore_button(visitor, &cid, removal)) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if !page.next.is_empty() {
            div.actions { a.button href={ (ROOT) "pins/removed?after=" (page.next) } { "Older" } }
        }
    };
    Ok(Content { title: "Removed pins".to_owned(), section: Section::Pins, pace: Pace::WithPins, markup })
}

fn content_tag(content: RemovedContent) -> Html {
    match content {
        RemovedContent::Present => tag(Tone::Good, "still there"),
        RemovedContent::Unknown => tag(Tone::Warning, "unknown"),
        RemovedContent::Gone => tag(Tone::Bad, "gone"),
        RemovedContent::NeverStored => tag(Tone::Plain, "never arrived"),
    }
}

/// Says who removed a pin, and when.
pub fn history(removal: &Removal, now: Timestamp) -> Html {
    html! {
        @if removal.purged { "Purged " } @else if removal.expired { "Expired " } @else { "Removed " }
        (time(removal.time.map(Timestamp::from).unwrap_or_default(), now))
        @if !removal.user.is_empty() { " by " strong { (removal.user) } }
        @let owner = payer(&removal.owner);
        @if !owner.is_empty() && owner != payer(&removal.user) { ", was pinned by " strong { (owner) } }
    }
}

pub fn restore_button(visitor: &Visitor, cid: &Cid, removal: &Removal) -> Html {
    let owner = payer(&removal.owner);
    let may_restore = visitor.may(Permission::Admin) || (visitor.may(Permission::Pin) && owner == visitor.user.name());
    html! {
        @if !removal.purged && may_restore {
            (button(visitor, &format!("{ROOT}pins/{cid}/restore"), "Restore", "", &[("owner", owner)]))
        }
    }
}

pub async fn restore(web: &Web, visitor: &Visitor, text: &str, form: &Query<'_>) -> Result<Answer> {
    let cid = parse_cid(text)?;
    let owner = Some(form.get("owner")).filter(|owner| !owner.is_empty());
    web.operations.restore(&visitor.user, &cid, owner, IfGone::Refuse, &[]).await?;
    Ok(redirect(&format!("{ROOT}pins/{cid}?done=restored")))
}
