//! The list of the pins that match a search.

use std::time::Duration;

use maud::{Html, html};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::{current, holder};
use pinfold_common::model::phrases::{owners, pin_size};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::label;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::search_request::Order;
use pinfold_proto::api::{FoundPin, SearchReply};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Name;
use tokio::time::Instant;

use super::copies::summary;
use super::search::ORDERS;
use super::search::{Search, Show};
use crate::api::web::Web;
use crate::api::web::choices::PRIVACY_FIELD;
use crate::api::web::controls::{hidden, input, select, tag};
use crate::api::web::folders::folder_icon;
use crate::api::web::layout::{Content, Pace, Section};
use crate::api::web::names::page_to_open;
use crate::api::web::picture::name_of;
use crate::api::web::privacy;
use crate::api::web::publishing::page_of;
use crate::api::web::routes::ROOT;
use crate::api::web::text::{count, sentence, short, time};
use crate::api::web::visitor::Visitor;
use crate::operations::{SearchPage, SearchQuery};

const PINS_PER_PAGE: u64 = 50;
/// Maximum duration of a search that has found nothing yet. The first match can come after hundreds of thousands of
/// other pins.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// Maximum number of metadata entries in a row of the list.
const MAX_METADATA: usize = 3;

pub async fn show(web: &Web, visitor: &Visitor, query: &Query<'_>) -> Result<Content> {
    let search = Search::parse(query)?;
    let after = query.get("after");
    let (found, pins) =
        tokio::join!(find(web, visitor, &search, after.to_owned()), web.observed.pins(&web.operations, &visitor.user));
    // Those who look for trouble need each copy. If the names cannot be read, their versions show as ordinary pins.
    let names = match search.show {
        Show::All => web.operations.names_and_trees(&visitor.user).await.unwrap_or_default(),
        _ => Vec::new(),
    };
    let found = match found {
        // Show the page even if the index is not open yet. The pins appear once it is open.
        Err(error) if error.code == Code::Unavailable => Err(error),
        found => Ok(found?),
    };
    let heading = match pins.filter(|_| search.is_everything()) {
        Some(pins) => count(pins, "pin"),
        None => "Pins".to_owned(),
    };
    let markup = html! {
        h1 { (heading) }
        (filters(web, visitor, &search)?)
        @match &found {
            Ok(reply) => { (results(visitor, &search, reply, &names, after)) }
            Err(error) => {
                p.notice { (sentence(&error.message)) " This page will list the pins as soon as they are available." }
            }
        }
        p.soft { a href={ (ROOT) "pins/removed" } { "Removed pins" } }
    };
    Ok(Content { title: heading, section: Section::Pins, pace: Pace::WithPins, markup })
}

/// Returns the conditions of a search. The index cannot tell which pins have too few copies, so consensus-svc provides
/// their CIDs.
pub async fn conditions(web: &Web, visitor: &Visitor, search: &Search) -> Result<SearchQuery> {
    let cids = match search.show.shortage() {
        Some(shortage) => Some(web.operations.short_pins(&visitor.user, shortage).await?),
        None => None,
    };
    let cids = cids.map(|cids| cids.into_iter().map(CidBytes::from).collect());
    Ok(SearchQuery { cids, ..search.query() })
}

async fn find(web: &Web, visitor: &Visitor, search: &Search, after: String) -> Result<SearchReply> {
    let started = Instant::now();
    let query = conditions(web, visitor, search).await?;
    let mut page = SearchPage { after, limit: PINS_PER_PAGE };
    loop {
        let reply = web.operations.search(&visitor.user, &query, page).await?;
        if !reply.pins.is_empty() || reply.next.is_empty() || started.elapsed() > SEARCH_TIME {
            return Ok(reply);
        }
        page = SearchPage { after: reply.next, limit: PINS_PER_PAGE };
    }
}

fn filters(web: &Web, visitor: &Visitor, search: &Search) -> Result<Html> {
    let shows = Show::ALL.map(|show| (show.name().to_owned(), show.text().to_owned()));
    let view = if visitor.is_tenant() { None } else { Some(web.operations.members(&visitor.user)?) };
    let mut peers: Vec<(String, String)> = view
        .iter()
        .flat_map(|view| &view.peerset.peers)
        .map(|peer| (peer.peer_id.to_string(), name_of(peer)))
        .collect();
    peers.sort_by(|one, other| one.1.cmp(&other.1));
    peers.insert(0, (String::new(), "any".to_owned()));
    let privacies = [("", "any"), ("private", "private"), ("public", "public")];
    let privacies = privacies.map(|(value, text)| (value.to_owned(), text.to_owned()));
    let orders = ORDERS.map(|(_, name, text)| (name.to_owned(), text.to_owned()));
    let peer = search.peer.map(|peer| peer.to_string()).unwrap_or_default();
    Ok(html! {
        form.fields.row id="filters" data-keep {
            (input("Name, CID, or metadata such as team=\"web design\"", "q",
                &[("type", "search"), ("value", &search.text)]))
            (select("Show", "show", &shows, search.show.name()))
            @if !visitor.is_tenant() {
                (select("On peer", "peer", &peers, &peer))
                (input("Owner", "owner", &[("value", &search.owner), ("size", "8")]))
            }
            (select("Readers", PRIVACY_FIELD, &privacies, search.privacy.map_or("", Privacy::name)))
            (input("At least", "larger", &[("value", &search.larger), ("size", "8"), ("placeholder", "1GB")]))
            (select("Sort by", "sort", &orders, search.order_name()))
            button { "Search" }
        }
    })
}

fn results(visitor: &Visitor, search: &Search, reply: &SearchReply, names: &[Name], after: &str) -> Html {
    let (back, forward) = if search.order == Order::Newest { ("Newest", "Older") } else { ("First", "Next") };
    let first = format!("{ROOT}pins?{}", search.address());
    html! {
        @if reply.stale { p.soft role="status" { "Recent changes may be missing: this peer is still reading them." } }
        @if !reply.pins.is_empty() {
            section.card { (table(&reply.pins, names, Timestamp::now())) }
        } @else if !reply.next.is_empty() {
            p.empty { "No match so far. There are more pins to search." }
        } @else if !search.is_everything() {
            p.empty { "No pin matches. " a href={ (ROOT) "pins" } { "Show all" } }
        } @else {
            p.empty {
                "Nothing is pinned yet."
                @if visitor.may(Permission::Pin) { " " a href={ (ROOT) "add" } { "Add something" } }
            }
        }
        nav.pages aria-label="Pages" {
            @if !after.is_empty() { a.button href=(first) { (back) } }
            @if !reply.next.is_empty() { a.button rel="next" href={ (first) "&after=" (reply.next) } { (forward) } }
            @if visitor.may(Permission::Pin) && !reply.pins.is_empty() {
                a.button href={ (ROOT) "pins/change?" (search.address()) } { "Change all of these…" }
            }
        }
    }
}

/// The name that is the only owner of a pin, unless its versions are lists of other pins.
fn name_of_version<'a>(found: &FoundPin, names: &'a [Name]) -> Option<&'a Name> {
    let [owner] = &found.pin.as_ref()?.owners[..] else { return None };
    names.iter().find(|name| holder(name).user == *owner && !name.versions.is_empty())
}

/// Each of `names` gets one row for all its versions: that of the current one, or else the first.
pub fn table(pins: &[FoundPin], names: &[Name], now: Timestamp) -> Html {
    let mut rows: Vec<(&FoundPin, Option<&Name>)> = Vec::new();
    for found in pins {
        let name = name_of_version(found, names);
        let is_current = name.zip(found.pin.as_ref()).is_some_and(|(name, pin)| pin.cid == current(name));
        match rows.iter_mut().find(|(_, shown)| name.zip(*shown).is_some_and(|(one, other)| one.name == other.name)) {
            Some(row) if is_current => row.0 = found,
            Some(_) => {}
            None => rows.push((found, name)),
        }
    }
    html! {
        table {
            thead {
                tr {
                    th scope="col" { "Name" }
                    th.wide scope="col" { "CID" }
                    th scope="col" { "Copies" }
                    th.number scope="col" { "Size" }
                    th.wide scope="col" { "Owners" }
                    th.wide scope="col" { "Metadata" }
                    th.number.wide scope="col" { "Changed" }
                }
            }
            tbody { @for (pin, name) in rows { (row(pin, name, now)) } }
        }
    }
}

fn row(found: &FoundPin, folder: Option<&Name>, now: Timestamp) -> Html {
    let pin = found.pin.clone().unwrap_or_default();
    let cid = cid_from_bytes(&pin.cid).map(|cid| cid.to_string()).unwrap_or_default();
    let name = label(&pin).to_owned();
    let size = pin_size(&pin);
    let owners = owners(&pin);
    let options = pin.options.unwrap_or_default();
    let (tone, copies) = summary(found);
    html! {
        tr id={ "pin-" (cid) } {
            th scope="row" {
                @if let Some(folder) = folder {
                    (folder_icon()) a href=(page_to_open(folder)) { (folder.name) }
                } @else {
                    a href={ (ROOT) "pins/" (cid) } {
                        @if name.is_empty() { code { (short(&cid)) } } @else { (name) }
                    }
                }
                (privacy::lock(options.private()))
                @if let Some(folder) = folder { " " a href=(page_of(&folder.name)) { small { "versions" } } }
            }
            td.wide { code.soft title=(cid) { (short(&cid)) } }
            td { (tag(tone, &copies)) }
            td.number { (size) }
            td.wide { (owners) }
            td.wide.metadata {
                @for entry in options.metadata.iter().take(MAX_METADATA) { code { (entry.key) "=" (entry.value) } " " }
                @if options.metadata.len() > MAX_METADATA { "…" }
            }
            td.number.wide { (time(pin.timestamp.map(Timestamp::from).unwrap_or_default(), now)) }
        }
    }
}

/// Returns hidden form fields with the conditions of a search, so that the submitted form applies to the same pins.
pub fn search_fields(search: &Search) -> Html {
    html! { @for (name, value) in search.fields() { (hidden(name, &value)) } }
}
