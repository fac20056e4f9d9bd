//! The pages of the names: their list, and the versions of one name, on which a folder can be dropped.

use maud::{Html, html};
use pinfold_common::Result;
use pinfold_common::model::names::{current, is_tree, text};
use pinfold_common::model::phrases::{count, reachability};
use pinfold_common::model::pin::Privacy;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_proto::Permission;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, MirrorPart, Name, NameVersion};

use super::Web;
use super::controls::{Tone, bar, button, button_for, confirmation, input, require_confirmation, tag, token};
use super::files::changes_page;
use super::folders::{folder_icon, folder_page, version_page};
use super::layout::{Content, Pace, Section};
use super::privacy;
use super::publishing::{page_of, preview_table, publish_card};
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::{sentence, short, size, time, with_code};
use super::visitor::Visitor;
use crate::api::web::choices::{PRIVACY_FIELD, parse_privacy};
use crate::api::web::downloads;

pub async fn show_list(web: &Web, visitor: &Visitor) -> Result<Content> {
    let names = web.operations.names(&visitor.user).await?;
    let now = Timestamp::now();
    let markup = html! {
        h1 { "Names" }
        p.lead { "A name is a folder or a website with its history. Each version is stored safely before it counts." }
        @if names.is_empty() {
            p.empty { "There are no names yet." }
        } @else {
            (name_table(&names, now))
        }
        @if visitor.may(Permission::Pin) {
            div.columns {
                section.card id="new-folder" aria-labelledby="new-folder-heading" data-keep {
                    h2 id="new-folder-heading" { "New folder" }
                    form.fields method="post" action={ (ROOT) "folders" } {
                        (token(visitor))
                        (input("Name, such as photos", "folder", &[("required", ""), ("autocomplete", "off"), ("autocapitalize", "none")]))
                        p.soft { "It is private, and you can change it file by file." }
                        div.actions { button.primary { "Make the folder" } }
                    }
                }
                section.card id="new" aria-labelledby="new-heading" data-keep {
                    h2 id="new-heading" { "New name for publishing" }
                    form.fields method="post" action={ (ROOT) "names" } {
                        (token(visitor))
                        (input("Name, such as my-blog", "name", &[("required", ""), ("autocomplete", "off"), ("autocapitalize", "none")]))
                        label.check { input type="checkbox" name="site" value="true"; "It is a website: check each version" }
                        (privacy::field(web, visitor))
                        div.actions { button { "Create" } }
                    }
                }
            }
        }
    };
    Ok(Content { title: "Names".to_owned(), section: Section::Names, pace: Pace::Always, markup })
}

fn name_table(names: &[Name], now: Timestamp) -> Html {
    html! {
        section.card {
            table {
                thead {
                    tr {
                        th scope="col" { "Name" }
                        th scope="col" { "Kind" }
                        th scope="col" { "Version" }
                        th.wide scope="col" { "Changed" }
                    }
                }
                tbody {
                    @for name in names { (name_row(name, now)) }
                }
            }
        }
    }
}

/// The files of a name, unless its settings are all that matters yet.
pub fn page_to_open(name: &Name) -> String {
    let has_files = !name.versions.is_empty() && name.sharing.is_none() && name.mirroring.is_none();
    if has_files { folder_page(&name.name, &[]) } else { page_of(&name.name) }
}

fn name_row(name: &Name, now: Timestamp) -> Html {
    let newest = name.versions.first();
    html! {
        tr {
            th scope="row" {
                (folder_icon()) a href=(page_to_open(name)) { (name.name) } (privacy::lock(name.private))
            }
            td { (text::kind(name)) }
            td {
                a href=(page_of(&name.name)) title="Versions and settings" {
                    @if let Some(version) = newest { "Version " (version.number) } @else { "none yet" }
                }
                " "
                @if name.pending.is_some() { (tag(Tone::Plain, "new one pending")) " " }
                @if text::has_problem(name) { (tag(Tone::Warning, "needs attention")) }
            }
            td.wide {
                @if let Some(at) = newest.and_then(|version| version.time) { (time(at.into(), now)) }
            }
        }
    }
}

pub async fn show(web: &Web, visitor: &Visitor, label: &str) -> Result<Content> {
    let name = web.operations.name(&visitor.user, label).await?;
    let now = Timestamp::now();
    let page = page_of(label);
    let gateway = web.observed.gateway(&web.operations, visitor).await;
    let gateway = gateway.filter(|_| !name.private);
    let url = gateway.as_ref().and_then(|gateway| text::url(&name, gateway));
    let is_owner = visitor.user.name() == name.owner;
    let may_change = visitor.may(Permission::Admin) || (visitor.may(Permission::Pin) && is_owner);
    let may_publish = may_change && pinfold_common::model::names::check_published(&name).is_ok();
    let mirror = match name.mirroring.as_ref().and_then(|mirroring| mirroring.part.as_ref()) {
        Some(part) => mirror(web, visitor, &page, part).await,
        None => html! {},
    };
    let markup = html! {
        h1 { (name.name) (privacy::lock(name.private)) }
        @if let Some(following) = &name.following { p.lead { (text::following(following, now)) } }
        @if let Some(link) = text::link(&name).filter(|_| !name.private) {
            p.lead { code { (link) } " " button type="button" data-copy=(link) hidden { "Copy" } }
        }
        @if !name.domains.is_empty() { p { "Also at " (name.domains.join(", ")) "." } }
        @if !name.versions.is_empty() {
            div.actions {
                @if let Some(url) = url { a.button href=(url) { "Open" } }
                a.button href=(folder_page(label, &[])) { "Browse the files" }
            }
        }
        @for warning in text::warnings(&name) { p.notice.bad { (with_code(&warning)) } }
        (mirror)
        @if may_publish && !is_tree(label) { (publish_card(visitor, &name)) }
        (preview_table(&name, gateway.as_deref(), may_publish.then_some(visitor), now))
        @if name.versions.is_empty() && name.pending.is_none() {
            p.empty { "There is no version yet." }
        } @else {
            (version_table(&name, may_publish.then_some(visitor), now))
        }
        @if may_change && !name.versions.is_empty() { (downloads::link_form(visitor, ("name", label), &[""; 0])) }
        @if may_change && name.sharing.is_none() && name.mirroring.is_none() && name.domains.is_empty() {
            div.actions { (privacy::switch(visitor, &page, name.private)) }
        }
        @if may_publish && (name.versions.len() > 1 || name.versions.iter().any(|version| version.burst.is_some())) {
            details id="prune" data-keep {
                summary { "Remove the earlier versions" }
                form.fields method="post" action={ (page) "/prune" } {
                    (token(visitor))
                    (confirmation("Keep only the current version"))
                    label.check { input type="checkbox" name="purge" value="true"; "Also delete for good what only they had" }
                    div.actions { button.danger { "Remove the versions" } }
                }
            }
        }
        @if may_change {
            details id="remove" data-keep {
                summary { "Remove this name" }
                form.fields method="post" action={ (page) "/remove" } {
                    (token(visitor))
                    (confirmation("Unpin its versions, and delete its IPNS key for good"))
                    div.actions { button.danger { "Remove" } }
                }
            }
        }
    };
    Ok(Content { title: name.name, section: Section::Names, pace: Pace::Always, markup })
}

/// `publisher` is the visitor, if the visitor may go back to an earlier version.
fn version_table(name: &Name, publisher: Option<&Visitor>, now: Timestamp) -> Html {
    html! {
        section.card id="versions" {
            table {
                thead {
                    tr {
                        th scope="col" { "Version" }
                        th.wide scope="col" { "Content" }
                        th scope="col" { "Published" }
                        th scope="col" { "State" }
                    }
                }
                tbody {
                    @if let Some(pending) = &name.pending {
                        (version_row(pending, name.versions.first(), now, tag(Tone::Warning, "waits for its copies")))
                    }
                    @for (at, version) in name.versions.iter().enumerate() {
                        (version_row(version, name.versions.get(at + 1), now, version_state(name, at, publisher)))
                    }
                }
            }
        }
    }
}

/// The state of the version at this position in the history, and the button that goes back to it.
fn version_state(name: &Name, at: usize, publisher: Option<&Visitor>) -> Html {
    let version = &name.versions[at];
    let is_current = at == 0;
    let has_current_content = version.cid == current(name);
    let cancels_pending = is_current && name.pending.is_some();
    let can_go_back = version.kept && (!has_current_content || cancels_pending);
    html! {
        @if is_current {
            (tag(Tone::Good, "current"))
        } @else if has_current_content {
            span.soft { "as the current one" }
        } @else if !version.kept {
            span.soft { "unpinned" }
        }
        @if version.kept && !has_current_content {
            a href=(version_page(&name.name, &[], version.number)) aria-label={ "Files of version " (version.number) } { "files" }
        }
        @if can_go_back {
            @if let Some(visitor) = publisher { " " (rollback_button(visitor, name, version)) }
        }
    }
}

fn rollback_button(visitor: &Visitor, name: &Name, version: &NameVersion) -> Html {
    let action = format!("{}/rollback", page_of(&name.name));
    let number = version.number.to_string();
    button_for(visitor, &action, "Go back", &format!("to version {number}"), "", &[("version", &number)])
}

fn version_row(version: &NameVersion, previous: Option<&NameVersion>, now: Timestamp, state: Html) -> Html {
    let cid = text::cid(&version.cid);
    html! {
        tr {
            th scope="row" {
                a href={ (ROOT) "pins/" (cid) } { "Version " (version.number) }
                @if let Some(previous) = previous.filter(|previous| previous.kept) {
                    " "
                    a href=(changes_page(&text::cid(&previous.cid), &cid)) aria-label={ "Changes in version " (version.number) } {
                        small { "changes" }
                    }
                }
            }
            td.wide { code { (short(&cid)) } @if version.size_bytes > 0 { " " (size(version.size_bytes)) } }
            td {
                (time(version.time.unwrap_or_default().into(), now))
                @if !version.user.is_empty() { " by " (version.user) }
                @if !version.message.is_empty() { br; small { (version.message) } }
            }
            td { (state) }
        }
    }
}

async fn mirror(web: &Web, visitor: &Visitor, page: &str, part: &MirrorPart) -> Html {
    let (summary, own) = tokio::join!(web.operations.summary(&visitor.user), web.operations.id(&visitor.user));
    let missing = summary.ok().filter(|summary| summary.pins_error.is_empty()).map(|summary| summary.under_replicated);
    html! {
        section.card id="mirror" aria-labelledby="mirror-heading" {
            h2 id="mirror-heading" { "This mirror" }
            p { (text::part(part)) (bar(part.bytes, part.list_bytes, Tone::Plain)) }
            @if let Some(complete) = missing.map(|missing| part.pins.saturating_sub(missing)) {
                p { "Has fetched " (count(complete, "pin")) "." (bar(complete, part.pins, Tone::Plain)) }
            }
            @if let Some(ipfs) = own.ok().and_then(|own| own.ipfs) { p { (sentence(reachability(&ipfs))) } }
            @if part.held_removals > 0 && visitor.may(Permission::Admin) {
                @let label = format!("Remove {}", count(part.held_removals, "pin"));
                (button(visitor, &format!("{page}/approve"), &label, "danger", &[("list", &text::cid(&part.list))]))
            }
        }
    }
}

pub async fn create(web: &Web, visitor: &Visitor, form: &Query<'_>) -> Result<Answer> {
    let request = ConfigureName {
        name: form.get("name").trim().to_owned(),
        existence: Existence::MustBeNew.into(),
        site: form.is_true("site").then_some(true),
        private: parse_privacy(form.get(PRIVACY_FIELD))?.map(Privacy::is_private),
        ..ConfigureName::default()
    };
    let created = web.operations.configure_name(&visitor.user, request).await?;
    Ok(redirect(&page_of(&created.name)))
}

pub async fn approve(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    let approve_list = pinfold_common::ids::parse_cid(form.get("list"))?.to_bytes();
    let request = ConfigureName {
        name: name.to_owned(),
        existence: Existence::MustExist.into(),
        approve_list,
        ..ConfigureName::default()
    };
    web.operations.configure_name(&visitor.user, request).await?;
    Ok(redirect(&format!("{}?done=approving", page_of(name))))
}

pub async fn prune(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    require_confirmation(form.get("confirm"))?;
    let request = ConfigureName {
        name: name.to_owned(),
        existence: Existence::MustExist.into(),
        remove_versions: true,
        purge: form.is_true("purge"),
        ..ConfigureName::default()
    };
    web.operations.configure_name(&visitor.user, request).await?;
    Ok(redirect(&format!("{}?done=pruned", page_of(name))))
}

pub async fn remove(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    require_confirmation(form.get("confirm"))?;
    web.operations.remove_name(&visitor.user, name).await?;
    Ok(redirect(&format!("{ROOT}names?done=name-removed")))
}
