//! The page of one file or folder: its preview, its history, and the forms that change it.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::EntryKind;
use maud::{Html, html};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::types::NameVersion;

use super::Opened;
use super::address::{content_url, version_page};
use super::icons::is_picture;
use crate::api::web::controls::{Tone, hidden, input, tag};
use crate::api::web::downloads::link_form;
use crate::api::web::paths::path_value;
use crate::api::web::text::{size, time};
use crate::operations::Found;

const PARALLEL_VERSIONS: usize = 8;

/// What the path has had from a version on. `None` if it was removed there.
type State = (NameVersion, Option<Found>);

/// The kept versions in which the path has changed, the newest first.
async fn history(opened: &Opened<'_>) -> Result<Vec<State>> {
    let kept: Vec<NameVersion> =
        opened.folder.name.versions.iter().rev().filter(|version| version.kept).cloned().collect();
    let (folder, path) = (&opened.folder, &opened.path);
    let read = move |version: NameVersion| async move {
        let found = folder.at_version(version.number)?.find(path).await?;
        Ok::<_, Error>((version, found))
    };
    let all: Vec<State> = stream::iter(kept).map(read).buffered(PARALLEL_VERSIONS).boxed().try_collect().await?;
    let mut states: Vec<State> = all.into_iter().skip_while(|(_, found)| found.is_none()).collect();
    states.dedup_by_key(|(_, found)| found.as_ref().map(|found| found.cid));
    states.reverse();
    Ok(states)
}

pub async fn render(opened: &Opened<'_>) -> Result<Html> {
    // An earlier version that cannot be read must not hide the file.
    let history = history(opened).await;
    let found = &opened.found;
    let name = opened.path.last().map_or(opened.label().as_bytes(), |last| &last[..]);
    let url = content_url(&found.cid, name);
    let now = Timestamp::now();
    Ok(html! {
        (opened.heading())
        p.lead {
            @match &found.kind {
                EntryKind::File { bytes } => (size(*bytes)),
                EntryKind::Folder => "Folder",
                EntryKind::Symlink { target } => { "Symlink to " (target) }
                EntryKind::Other => "Data",
            }
            @if let Some(at) = found.attributes.mtime { " · modified " (time(Timestamp::from_seconds(at.seconds), now)) }
        }
        div.actions {
            @match found.kind {
                EntryKind::Folder => {
                    a.button.primary href=(opened.page(&opened.path)) { "Open" }
                    a.button href={ (url) "?format=tar" } { "Download" }
                }
                EntryKind::File { .. } => {
                    a.button.primary href={ (url) "?download=true" } { "Download" }
                    a.button href=(url) { "Open" }
                }
                EntryKind::Symlink { .. } | EntryKind::Other => {}
            }
            button type="button" data-copy=(found.cid.to_string()) hidden { "Copy CID" }
        }
        @if is_picture(name, found) { img.preview src=(url) alt=(opened.title()); }
        div.columns {
            section.card id="history" aria-labelledby="history-heading" {
                h2 id="history-heading" { "History" }
                @match &history {
                    Ok(states) => (history_list(opened, states, now)),
                    Err(error) => p.soft { "It cannot be read now: " (error.message) "." },
                }
            }
            @if opened.may_edit() && opened.version.is_none() { (change_card(opened)) }
        }
        @if opened.may_link() { (link_form(opened.visitor, ("name", opened.label()), &opened.path)) }
    })
}

fn history_list(opened: &Opened<'_>, states: &[State], now: Timestamp) -> Html {
    let current = states.first().and_then(|(_, found)| found.as_ref()).map(|found| found.cid);
    html! {
        ul.rows {
            @for (at, (version, found)) in states.iter().enumerate() {
                li {
                    span {
                        @if found.is_some() {
                            a href=(version_page(opened.label(), &opened.path, version.number)) { "Version " (version.number) }
                        } @else {
                            "Version " (version.number)
                        }
                        " " small {
                            (time(version.time.unwrap_or_default().into(), now))
                            @if !version.user.is_empty() { " by " (version.user) }
                            @if let Some(EntryKind::File { bytes }) = found.as_ref().map(|found| &found.kind) { " · " (size(*bytes)) }
                        }
                    }
                    @match found {
                        None => (tag(Tone::Bad, "deleted")),
                        Some(_) if at == 0 => (tag(Tone::Good, "current")),
                        Some(found) if opened.may_edit() && Some(found.cid) != current => (restore_button(opened, version.number)),
                        Some(_) => {}
                    }
                }
            }
        }
    }
}

/// The address and the hidden fields of a form that changes this entry. `None` for the top of a name.
fn form(opened: &Opened<'_>) -> Option<(String, Html)> {
    let (name, parent) = opened.path.split_last()?;
    let (action, fields) = opened.form(parent);
    Some((action, html! { (fields) (hidden("entry", &path_value(&[name]))) }))
}

fn restore_button(opened: &Opened<'_>, number: u64) -> Html {
    html! {
        @if let Some((action, fields)) = form(opened) {
            form.inline method="post" action=(action) {
                (fields) (hidden("version", &number.to_string()))
                button name="action" value="restore" aria-label={ "Bring back version " (number) } { "Bring back" }
            }
        }
    }
}

fn change_card(opened: &Opened<'_>) -> Html {
    let folder = format!("/{}", path_value(&opened.path[..opened.path.len().saturating_sub(1)]));
    html! {
        @if let Some((action, fields)) = form(opened) {
            section.card id="change" aria-labelledby="change-heading" {
                h2 id="change-heading" { "Change" }
                form.fields.single method="post" action=(action) {
                    (fields)
                    (input("Name", "new", &[("required", ""), ("value", &opened.title()), ("autocomplete", "off")]))
                    button name="action" value="rename" { "Rename" }
                }
                form.fields.single method="post" action=(action) {
                    (fields)
                    (input("Folder", "to", &[("required", ""), ("value", &folder), ("autocomplete", "off")]))
                    button name="action" value="move" { "Move" }
                }
                form.inline method="post" action=(action) {
                    (fields)
                    button.danger name="action" value="delete" data-confirm={ "Delete " (opened.title()) "?" } { "Delete" }
                }
            }
        }
    }
}
