//! The forms that give a name a new version, and the page with the warnings about it.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::HeaderMap;
use maud::{Html, html};
use parking_lot::Mutex;
use pinfold_common::Result;
use pinfold_common::ids::parse_cid;
use pinfold_common::model::names::text;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, PublishName};

use super::Web;
use super::add::{receive, upload_form};
use super::controls::{button, button_for, input};
use super::layout::{Content, Pace, Section};
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::text::{sentence, short, time, with_code};
use super::visitor::Visitor;
use crate::api::multipart::Form;

/// The answer to a form waits this long for the name to move. Afterwards, the page shows the pending version.
const MOVE_DEADLINE: Duration = Duration::from_secs(3);

pub fn page_of(name: &str) -> String {
    format!("{ROOT}names/{name}")
}

pub fn publish_card(visitor: &Visitor, name: &Name) -> Html {
    let page = page_of(&name.name);
    let options = input("Note for the history (optional)", "message", &[("maxlength", "150"), ("autocomplete", "off")]);
    let (state, label, value) = if name.site {
        ("This is a website: each version is checked before visitors get it.", "Serve it as plain content", "false")
    } else {
        ("The content is served as it is.", "Serve it as a website", "true")
    };
    html! {
        section.card id="publish" aria-labelledby="publish-heading" data-keep {
            h2 id="publish-heading" { "Publish a new version" }
            (upload_form(visitor, &format!("{page}/publish"), "Publish", &options))
            p.soft { (state) }
            (button(visitor, &format!("{page}/site"), label, "", &[("site", value)]))
        }
    }
}

/// `publisher` is the visitor, if the visitor may publish a preview.
pub fn preview_table(name: &Name, gateway: Option<&str>, publisher: Option<&Visitor>, now: Timestamp) -> Html {
    let action = format!("{}/promote", page_of(&name.name));
    html! {
        @if !name.previews.is_empty() {
            section.card id="previews" {
                table {
                    thead {
                        tr { th scope="col" { "Preview" } th scope="col" { "Stored" } th scope="col" { "Action" } }
                    }
                    tbody {
                        @for preview in &name.previews {
                            @let cid = text::cid(&preview.cid);
                            @let url = gateway.map(|gateway| text::preview_url(name, &preview.cid, gateway, false));
                            tr {
                                th scope="row" { a href=(url.unwrap_or(format!("{ROOT}pins/{cid}"))) { (short(&cid)) } }
                                td {
                                    (time(preview.time.unwrap_or_default().into(), now))
                                    @if !preview.message.is_empty() { br; small { (preview.message) } }
                                }
                                td {
                                    @if let Some(visitor) = publisher {
                                        (button_for(visitor, &action, "Promote", &short(&cid), "", &[("cid", &cid)]))
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Checks the newest version, which may be pending.
pub async fn show_warnings(web: &Web, visitor: &Visitor, label: &str) -> Result<Content> {
    let name = web.operations.name(&visitor.user, label).await?;
    let warnings = match name.pending.as_ref().or(name.versions.first()) {
        Some(version) => {
            let site = pinfold_common::model::names::is_site_with(&name, version.settings.as_ref());
            web.operations.warnings(&Name { site, ..name.clone() }, &version.cid).await?
        }
        None => Vec::new(),
    };
    let title = format!("Warnings about {label}");
    let markup = html! {
        h1 { (title) }
        @if warnings.is_empty() { p.empty { "The newest version has no warnings." } }
        @for warning in &warnings { p.notice.bad { (with_code(&sentence(warning))) } }
        div.actions { a.button href=(page_of(label)) { "Show the versions" } }
    };
    Ok(Content { title, section: Section::Names, pace: Pace::Never, markup })
}

pub async fn upload(web: &Arc<Web>, visitor: &Visitor, name: &str, headers: &HeaderMap, body: Body) -> Result<Answer> {
    // The fields of the form arrive with the files.
    let request = Arc::new(Mutex::new(PublishName { name: name.to_owned(), ..PublishName::default() }));
    let operations = web.operations.clone();
    let user = visitor.user.clone();
    let filled = request.clone();
    let params = move |form: Form| async move {
        form.get("message").clone_into(&mut filled.lock().message);
        let asked = filled.lock().clone();
        let mut params = operations.version_params(&user, &asked).await?;
        params.shape.wrap_with_directory = form.is_wrapped();
        Ok(params)
    };
    let upload = receive(web, visitor, headers, body, params)?;
    let name = web.operations.publish_upload(&visitor.user, upload, move || request.lock().clone()).await?;
    published(web, visitor, name).await
}

pub async fn roll_back(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    published(web, visitor, web.operations.roll_back(&visitor.user, name, form.count("version")?).await?).await
}

pub async fn promote(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    let cid = parse_cid(form.get("cid"))?.to_bytes();
    published(web, visitor, web.operations.promote(&visitor.user, name, &cid, None).await?).await
}

pub async fn set_site(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Answer> {
    let request = ConfigureName {
        name: name.to_owned(),
        existence: Existence::MustExist.into(),
        site: Some(form.is_true("site")),
        ..ConfigureName::default()
    };
    Ok(show_result(&web.operations.configure_name(&visitor.user, request).await?, "changed"))
}

async fn published(web: &Web, visitor: &Visitor, name: Name) -> Result<Answer> {
    let name = web.operations.until_moved(&visitor.user, name, MOVE_DEADLINE).await?;
    Ok(show_result(&name, if name.pending.is_some() { "publishing" } else { "published" }))
}

fn show_result(name: &Name, notice: &str) -> Answer {
    let below = if name.warnings.is_empty() { "" } else { "/warnings" };
    redirect(&format!("{}{below}?done={notice}", page_of(&name.name)))
}
