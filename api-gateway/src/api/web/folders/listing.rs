//! The page of a folder: its entries as a list or as pictures, and the forms that change them.

use bstr::ByteSlice as _;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::Link;
use ipfs_unixfs::content::EntryKind;
use maud::{Html, html};
use pinfold_common::Result;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;

use super::Opened;
use super::address::{content_url, in_url, with_path};
use super::icons::{icon, is_picture};
use crate::api::web::add::upload_controls;
use crate::api::web::controls::{hidden, input, token};
use crate::api::web::downloads::link_form;
use crate::api::web::paths::path_value;
use crate::api::web::publishing::page_of;
use crate::api::web::text::{count, size, time};
use crate::operations::Found;

const ROWS_PER_PAGE: usize = 200;
/// Maximum number of entries that are sorted. The filter finds the others.
const MAX_SORTED: usize = 50_000;
/// Larger pictures are shown only on their own page.
const MAX_TILE_BYTES: u64 = 16 * 1024 * 1024;

/// One page of the entries that match the filter.
struct Listing {
    rows: Vec<(Bytes, Found)>,
    skipped: usize,
    matches: usize,
}

fn lower_case(name: &[u8]) -> String {
    name.to_str_lossy().to_lowercase()
}

async fn read(opened: &Opened<'_>, filter: &str, skipped: usize) -> Result<Listing> {
    let wanted = filter.to_lowercase();
    let all = opened.folder.links(&opened.found).await?;
    let matching = all.try_filter(|link| std::future::ready(lower_case(&link.name).contains(&wanted)));
    // A reference to a name would keep its whole block in memory.
    let owned = matching.map_ok(|link| Link { name: Bytes::copy_from_slice(&link.name), ..link });
    let mut links: Vec<Link> = owned.take(MAX_SORTED).try_collect().await?;
    links.sort_by_cached_key(|link| (lower_case(&link.name), link.name.clone()));

    let matches = links.len();
    let shown: Vec<Link> = links.into_iter().skip(skipped).take(ROWS_PER_PAGE).collect();
    let mut rows: Vec<(Bytes, Found)> =
        opened.folder.describe(stream::iter(shown).map(Ok).boxed()).try_collect().await?;
    rows.sort_by_key(|(_, found)| !found.is_folder());
    Ok(Listing { rows, skipped, matches })
}

pub async fn render(opened: &Opened<'_>, query: &Query<'_>) -> Result<Html> {
    let filter = query.get("q");
    let listing = read(opened, filter, usize::try_from(query.count("from")?).unwrap_or(usize::MAX)).await?;
    let has_pictures = listing.rows.iter().any(|(name, found)| is_picture(name, found));
    let as_pictures = query.get("view") == "pictures";
    let here = format!("{}&q={}", opened.page(&opened.path), in_url(filter));
    let view = if as_pictures { "&view=pictures" } else { "" };
    let is_editable = opened.may_edit() && opened.version.is_none();
    let (action, fields) = opened.form(&opened.path);
    let end = listing.skipped.saturating_add(ROWS_PER_PAGE);

    Ok(html! {
        (opened.heading())
        div.toolbar {
            (filter_form(opened, filter, as_pictures))
            @if as_pictures {
                a.button href=(here) { "List" }
            } @else if has_pictures {
                a.button href={ (here) "&view=pictures" } { "Pictures" }
            }
            a.button href={ (content_url(&opened.found.cid, opened.title().as_bytes())) "?format=tar" } { "Download" }
            a.button href=(page_of(opened.label())) { "Versions" }
        }
        @if is_editable { (upload_form(opened)) }
        @if listing.matches == MAX_SORTED { p.notice { "This folder is too large to show it all. The filter finds every entry." } }
        @if listing.rows.is_empty() {
            p.empty { @if filter.is_empty() { "This folder is empty." } @else { "No entry matches." } }
        } @else {
            form.card.entries method="post" action=(action) {
                (fields)
                @if as_pictures { (tiles(opened, &listing.rows)) } @else { (table(opened, &listing.rows)) }
                @if opened.may_edit() { (selection_bar(opened, &listing.rows)) }
            }
        }
        nav.pages aria-label="Pages" {
            @if listing.skipped > 0 {
                a.button href={ (here) (view) "&from=" (listing.skipped.saturating_sub(ROWS_PER_PAGE)) } { "Previous" }
            }
            @if listing.matches > end { a.button rel="next" href={ (here) (view) "&from=" (end) } { "Next" } }
            @if listing.matches > ROWS_PER_PAGE { span.soft { (count(listing.matches as u64, "entry")) } }
        }
        @if is_editable {
            details id="new-folder" {
                summary { "New folder" }
                form.fields.single method="post" action=(action) {
                    (fields)
                    (input("Name", "new", &[("required", ""), ("autocomplete", "off")]))
                    button name="action" value="mkdir" { "Make the folder" }
                }
            }
        }
        @if opened.may_link() { (link_form(opened.visitor, ("name", opened.label()), &opened.path)) }
    })
}

fn filter_form(opened: &Opened<'_>, filter: &str, as_pictures: bool) -> Html {
    html! {
        form.filter role="search" aria-label="This folder" {
            (hidden("path", &path_value(&opened.path)))
            @if let Some(number) = opened.version { (hidden("version", &number.to_string())) }
            @if as_pictures { (hidden("view", "pictures")) }
            input type="search" name="q" value=(filter) aria-label="Filter this folder" placeholder="Filter this folder";
        }
    }
}

fn upload_form(opened: &Opened<'_>) -> Html {
    let action = with_path(opened.label(), "upload", &opened.path);
    html! {
        form.fields.upload.into-folder method="post" action=(action) enctype="multipart/form-data" {
            (token(opened.visitor))
            (hidden("wrap-with-directory", "true"))
            (upload_controls("Upload"))
        }
    }
}

fn checkbox(name: &Bytes) -> Html {
    html! {
        input type="checkbox" name="entry" value=(path_value(&[name])) aria-label={ "Select " (name.as_bstr()) };
    }
}

fn child(opened: &Opened<'_>, name: &Bytes) -> Vec<Bytes> {
    [&opened.path[..], std::slice::from_ref(name)].concat()
}

fn table(opened: &Opened<'_>, rows: &[(Bytes, Found)]) -> Html {
    let now = Timestamp::now();
    let version = opened.version.map(|number| format!("&version={number}")).unwrap_or_default();
    html! {
        table {
            thead {
                tr {
                    @if opened.may_edit() {
                        td.select { input type="checkbox" aria-label="Select all" data-select-all hidden; }
                    }
                    th scope="col" { "Name" }
                    th.number scope="col" { "Size" }
                    th.number.wide scope="col" { "Modified" }
                    td {}
                }
            }
            tbody {
                @for (name, found) in rows {
                    @let path = child(opened, name);
                    tr {
                        @if opened.may_edit() { td.select { (checkbox(name)) } }
                        th scope="row" {
                            a.entry href=(opened.page(&path)) { (icon(name, found)) span { (name.as_bstr()) } }
                            @if let EntryKind::Symlink { target } = &found.kind { " " small { "→ " (target) } }
                        }
                        td.number { @if let EntryKind::File { bytes } = found.kind { (size(bytes)) } }
                        td.number.wide.soft {
                            @if let Some(at) = found.attributes.mtime { (time(Timestamp::from_seconds(at.seconds), now)) }
                        }
                        td.more {
                            a href={ (with_path(opened.label(), "entry", &path)) (version) } title="Details and history"
                                aria-label={ "Details of " (name.as_bstr()) } { "•••" }
                        }
                    }
                }
            }
        }
    }
}

fn tiles(opened: &Opened<'_>, rows: &[(Bytes, Found)]) -> Html {
    html! {
        ul.tiles {
            @for (name, found) in rows {
                li {
                    a href=(opened.page(&child(opened, name))) {
                        @if is_picture(name, found) && found.size_bytes() <= MAX_TILE_BYTES {
                            img src=(content_url(&found.cid, name)) alt="" loading="lazy" decoding="async";
                        } @else {
                            (icon(name, found))
                        }
                        span { (name.as_bstr()) }
                    }
                    @if opened.may_edit() { (checkbox(name)) }
                }
            }
        }
    }
}

/// The first button is what the Enter key does, so it must not be the one that deletes.
fn selection_bar(opened: &Opened<'_>, rows: &[(Bytes, Found)]) -> Html {
    let above = (0..opened.path.len()).map(|depth| opened.path[..depth].to_vec());
    let below = rows.iter().filter(|(_, found)| found.is_folder()).map(|(name, _)| child(opened, name));
    html! {
        div.selection {
            strong data-count { "Selected:" }
            @if let Some(number) = opened.version {
                (hidden("version", &number.to_string()))
                button.primary name="action" value="restore" { "Bring back" }
            } @else {
                input name="to" list="folders" aria-label="Folder to move to" placeholder="To /folder" autocomplete="off";
                datalist id="folders" { @for folder in above.chain(below) { option value={ "/" (path_value(&folder)) } {} } }
                button name="action" value="move" { "Move" }
                button.danger name="action" value="delete" data-confirm="Delete the selected entries?" { "Delete" }
            }
        }
    }
}
