//! The pages that show the files of a pin, and what has changed between two versions.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Link;
use ipfs_unixfs::content::has_same_content;
use ipfs_unixfs::content::{Change, Entry, EntryKind, changes, describe, list, load, resolve};
use maud::{Html, html};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pinfold_common::ids::parse_cid;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::pin::label;
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::viewer::part_of_user;
use pinfold_common::query::Query;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::Pin;
use tokio::time::{Instant, timeout, timeout_at};

use super::Web;
use super::controls::{Tone, tag};
use super::layout::{Content, Pace, Section};
use super::privacy;
use super::routes::ROOT;
use super::text::{short, size};
use super::visitor::Visitor;
use crate::api::web::downloads;
use crate::operations::ClusterBlocks;

const ROWS_PER_PAGE: usize = 200;
/// Larger folders are not sorted, and their pages end here.
const MAX_ENTRIES: usize = 50_000;
const DEADLINE: Duration = Duration::from_secs(15);

pub fn files_page(cid: &str) -> String {
    format!("{ROOT}pins/{cid}/files")
}

pub fn changes_page(old: &str, new: &str) -> String {
    format!("{ROOT}pins/{new}/changes?since={old}")
}

fn folder_page(root: &Cid, path: &[String]) -> String {
    format!("{}?path={}", files_page(&root.to_string()), encoded(&path.join("/")))
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

async fn name_of(web: &Web, visitor: &Visitor, cid: &Cid) -> Result<String> {
    let pin = web.operations.get(&visitor.user, cid, Consistency::Local).await?.pin;
    let name = pin.as_ref().map_or("", label);
    Ok(if name.is_empty() { short(&cid.to_string()) } else { name.to_owned() })
}

/// One page of the entries of a folder.
struct Listing {
    rows: Vec<(String, Entry)>,
    has_more: bool,
    is_cut: bool,
}

async fn read_page(blocks: &ClusterBlocks, root: Cid, path: &[String], skipped: usize) -> Result<Listing> {
    let cid = resolve(blocks, root, path).await?.cid;
    let kind = load(blocks, &cid).await?.kind;
    let top = Entry::new(cid, &kind);
    if top.kind != EntryKind::Folder {
        return Ok(Listing { rows: vec![(String::new(), top)], has_more: false, is_cut: false });
    }

    let mut links: Vec<Link> = list(blocks.clone(), kind).take(MAX_ENTRIES).try_collect().await?;
    let is_cut = links.len() == MAX_ENTRIES;
    links.sort_by(|one, other| one.name.cmp(&other.name));
    let has_more = links.len() > skipped.saturating_add(ROWS_PER_PAGE);
    let shown: Vec<Link> = links.into_iter().skip(skipped).take(ROWS_PER_PAGE).collect();
    let names = shown.iter().map(|link| String::from_utf8_lossy(&link.name).into_owned()).collect::<Vec<_>>();
    Ok(Listing { rows: names.into_iter().zip(describe(blocks, &shown).await?).collect(), has_more, is_cut })
}

pub async fn show(web: &Web, visitor: &Visitor, text: &str, query: &Query<'_>) -> Result<Content> {
    let root = parse_cid(text)?;
    let name = name_of(web, visitor, &root).await?;
    let path: Vec<String> = query.get("path").split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let skipped = usize::try_from(query.count("from")?).unwrap_or(usize::MAX);
    let blocks = web.operations.blocks(&visitor.user, ReaderMemory::default())?;
    let too_slow = |_| Error::unavailable("the folder could not be read in time; try again, or use `ctl ls`");
    let listing = timeout(DEADLINE, read_page(&blocks, root, &path, skipped)).await.map_err(too_slow)??;
    let pin = web.operations.get(&visitor.user, &root, Consistency::Local).await?.pin;
    let is_own = |pin: &Pin| visitor.may(Permission::Admin) || part_of_user(pin, visitor.user.name()).is_some();
    let may_link = visitor.may(Permission::Pin) && pin.as_ref().is_some_and(is_own);

    let markup = html! {
        h1 { "Files of " a href={ (ROOT) "pins/" (root) } { (name) } (privacy::lock(pin.as_ref().is_some_and(is_private))) }
        nav.lead aria-label="Folder" {
            a href=(folder_page(&root, &[])) { "top" }
            @for depth in 1..=path.len() { " / " a href=(folder_page(&root, &path[..depth])) { (path[depth - 1]) } }
        }
        @if listing.is_cut { p.notice { "This folder is too large to show it all. " code { "ctl ls" } " lists every entry." } }
        @if listing.rows.is_empty() {
            p.empty { "This folder is empty." }
        } @else {
            section.card {
                table {
                    thead { tr { th scope="col" { "Name" } th.number scope="col" { "Size" } } }
                    tbody {
                        @for (entry_name, entry) in &listing.rows {
                            @let shown = if entry_name.is_empty() { path.last().unwrap_or(&name) } else { entry_name };
                            tr {
                                th scope="row" {
                                    (entry_link(&root, &path, shown, entry))
                                    @if may_link && !entry_name.is_empty() && entry.kind != EntryKind::Folder {
                                        " "
                                        a href=(folder_page(&root, &[&path[..], std::slice::from_ref(entry_name)].concat()))
                                            aria-label={ "Share " (shown) } { small { "share" } }
                                    }
                                }
                                td.number { (entry_size(entry)) }
                            }
                        }
                    }
                }
            }
        }
        @if listing.has_more {
            div.actions { a.button href={ (folder_page(&root, &path)) "&from=" (skipped + ROWS_PER_PAGE) } { "More" } }
        }
        @if may_link { (downloads::link_form(visitor, ("cid", &root.to_string()), &path)) }
    };
    Ok(Content { title: format!("Files of {name}"), section: Section::Pins, pace: Pace::Never, markup })
}

fn entry_link(root: &Cid, folder: &[String], name: &str, entry: &Entry) -> Html {
    html! {
        @match &entry.kind {
            // A name that is not UTF-8 cannot be part of a path.
            EntryKind::Folder if name.contains(char::REPLACEMENT_CHARACTER) => {
                a href=(files_page(&entry.cid.to_string())) { (name) "/" }
            }
            EntryKind::Folder => a href=(folder_page(root, &[folder, &[name.to_owned()]].concat())) { (name) "/" },
            EntryKind::File { .. } => a href={ (super::routes::FILES) (entry.cid) "/" (encoded(name)) } { (name) },
            EntryKind::Symlink { target } => { (name) " " small { "→ " (target) } }
            EntryKind::Other => (name),
        }
    }
}

fn entry_size(entry: &Entry) -> Html {
    html! { @if let EntryKind::File { bytes } = entry.kind { (size(bytes)) } }
}

pub async fn show_changes(web: &Web, visitor: &Visitor, text: &str, query: &Query<'_>) -> Result<Content> {
    let new = parse_cid(text)?;
    let old = parse_cid(query.get("since")).map_err(|error| error.context("since"))?;
    let name = name_of(web, visitor, &new).await?;
    let blocks = web.operations.blocks(&visitor.user, ReaderMemory::default())?;
    let deadline = Instant::now() + DEADLINE;
    let top = async |cid: Cid| Ok::<_, Error>(Entry::new(cid, &load(&blocks, &cid).await?.kind));
    let (old_top, new_top) = tokio::try_join!(top(old), top(new))?;

    let mut found = changes(blocks.clone(), Some(old_top), Some(new_top)).boxed();
    let mut rows = Vec::new();
    let is_complete = loop {
        match timeout_at(deadline, found.try_next()).await.ok().transpose()? {
            Some(Some(change)) if rows.len() < ROWS_PER_PAGE => {
                let is_touched = matches!(timeout_at(deadline, has_same_content(&blocks, &change)).await, Ok(Ok(true)));
                rows.push((change, is_touched));
            }
            Some(None) => break true,
            Some(Some(_)) | None => break false,
        }
    };

    let markup = html! {
        h1 { "Changes in " a href={ (ROOT) "pins/" (new) } { (name) } }
        p.lead { "Compared with " a href={ (ROOT) "pins/" (old) } { (short(&old.to_string())) } "." }
        @if !is_complete { p.notice { "These are not all changes. " code { "ctl diff " (old) " " (new) } " lists them." } }
        @if !rows.is_empty() {
            section.card {
                table {
                    thead { tr { th scope="col" { "Path" } th scope="col" { "Change" } th.number scope="col" { "Size" } } }
                    tbody { @for (change, is_touched) in &rows { (change_row(change, *is_touched)) } }
                }
            }
        } @else if is_complete {
            p.empty { "Both have the same files." }
        }
    };
    Ok(Content { title: format!("Changes in {name}"), section: Section::Pins, pace: Pace::Never, markup })
}

fn change_row(change: &Change, is_touched: bool) -> Html {
    let path = bstr::join("/", &change.path);
    let (tone, what) = match (&change.old, &change.new) {
        (None, _) => (Tone::Good, "added"),
        (_, None) => (Tone::Bad, "removed"),
        (Some(_), Some(_)) if is_touched => (Tone::Good, "same content"),
        (Some(_), Some(_)) => (Tone::Warning, "changed"),
    };
    html! {
        tr {
            th scope="row" { @if path.is_empty() { "(the whole content)" } @else { (String::from_utf8_lossy(&path)) } }
            td { (tag(tone, what)) }
            td.number { @if let Some(entry) = change.new.as_ref().or(change.old.as_ref()) { (entry_size(entry)) } }
        }
    }
}
