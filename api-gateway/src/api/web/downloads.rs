//! Serves files, and issues download links.

use http::request::Parts;
use maud::{Html, html};
use pinfold_common::ids::parse_cid;
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::api::CreateDownloadLinkRequest;
use pinfold_proto::api::create_download_link_request::Top;

use super::Web;
use super::controls::{button, hidden, select, token};
use super::layout::{Content, Pace, Section};
use super::paths::{parse_path, path_value};
use super::respond::{Answer, redirect};
use super::routes::{FILES, ROOT};
use super::text::time;
use super::visitor::Visitor;
use crate::api::downloads::{FilePath, disconnect};

const DAY_SECONDS: u64 = 24 * 3600;
const LINK_DAYS: [(u64, &str); 4] = [(1, "for a day"), (7, "for a week"), (30, "for 30 days"), (365, "for a year")];

/// The form for a download link. `top` is the field `cid` or `name` with its value.
pub fn link_form(visitor: &Visitor, top: (&str, &str), path: &[impl AsRef<[u8]>]) -> Html {
    let days = LINK_DAYS.map(|(days, text)| (days.to_string(), text.to_owned()));
    html! {
        details id="link" data-keep {
            summary { "Share with a link" }
            form.fields.row method="post" action={ (ROOT) "links" } {
                (token(visitor)) (hidden(top.0, top.1)) (hidden("path", &path_value(path)))
                (select("Anybody with the link can read this", "days", &days, "7"))
                button { "Get a link" }
            }
        }
    }
}

pub async fn serve_file(web: &Web, visitor: &Visitor, head: &Parts) -> Result<Answer> {
    let mut path = FilePath::parse(head.uri.path(), 4)?;
    let cid = head.uri.path().strip_prefix(FILES).and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let source = web.operations.file_source(&visitor.user, parse_cid(cid)?, disconnect(head))?;
    if path.top.is_empty() {
        cid.clone_into(&mut path.top);
    }
    let mut answer = path.answer(head, source, "").await;
    answer.headers_mut().insert("cross-origin-resource-policy", http::HeaderValue::from_static("same-origin"));
    Ok(answer)
}

/// `origin` is the scheme and the host at which the visitor has reached this page.
pub async fn create_link(web: &Web, visitor: &Visitor, origin: &str, form: &Query<'_>) -> Result<Content> {
    let top = match form.get("name") {
        "" => Top::Cid(parse_cid(form.get("cid"))?.to_bytes()),
        name => Top::Name(name.to_owned()),
    };
    let days = LINK_DAYS.into_iter().find(|(days, _)| days.to_string() == form.get("days"));
    let (days, _) = days.ok_or_else(|| Error::invalid("days: not one of the choices"))?;
    let path = parse_path(form.get("path")).into_iter().map(Vec::from);
    let request =
        CreateDownloadLinkRequest { top: Some(top), path: path.collect(), lifetime_seconds: days * DAY_SECONDS };
    let link = web.operations.create_download_link(&visitor.user, request).await?;
    let url = format!("{origin}{}", link.path);
    let markup = html! {
        h1 { "The link" }
        p.lead {
            "Anybody with this link can read the content as it is now. The link ends "
            (time(Timestamp::from_seconds(link.expire_at_seconds), Timestamp::now())) "."
        }
        pre tabindex="0" { code { (url) } }
        div.actions {
            button type="button" data-copy=(url) hidden { "Copy" }
            a.button href=(link.path) { "Open" }
            (end_links_button(visitor))
        }
    };
    Ok(Content { title: "The link".to_owned(), section: Section::Pins, pace: Pace::Never, markup })
}

pub fn end_links_button(visitor: &Visitor) -> Html {
    button(visitor, &format!("{ROOT}links/end"), "End all my links", "danger", &[])
}

pub async fn end_links(web: &Web, visitor: &Visitor) -> Result<Answer> {
    web.operations.end_links(&visitor.user, None).await?;
    Ok(redirect(&format!("{ROOT}access?done=links-ended")))
}
