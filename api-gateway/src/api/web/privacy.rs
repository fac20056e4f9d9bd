//! Shows and changes the privacy of pins and names.

use maud::{Html, html};
use pinfold_common::ids::parse_cid;
use pinfold_common::model::pin::Privacy;
use pinfold_common::query::Query;
use pinfold_common::{Error, Result};
use pinfold_proto::types::ConfigureName;
use pinfold_proto::types::configure_name::Existence;

use super::Web;
use super::choices::{Choices, PRIVACY_FIELD, parse_privacy};
use super::controls::{button, select};
use super::layout::{Content, Pace, Section};
use super::routes::ROOT;
use super::text::with_code;
use super::visitor::Visitor;
use crate::operations::Subject;

/// The drop-down list for new content. Its first choice leaves the decision to earlier pins and to the default.
pub fn field(web: &Web, visitor: &Visitor) -> Html {
    let default = format!("default ({})", web.operations.default_privacy(visitor.user.name()).name());
    let choices = [("", default.as_str()), ("private", "private: only after a login"), ("public", "public: anybody")];
    select("Who can read it", PRIVACY_FIELD, &choices.map(|(value, text)| (value.to_owned(), text.to_owned())), "")
}

/// Marks private content.
pub fn lock(is_private: bool) -> Html {
    html! {
        @if is_private {
            " "
            svg.lock role="img" aria-label="private" viewBox="0 0 16 16" {
                title { "Private: reading needs a login" }
                path d="M5 7V5a3 3 0 0 1 6 0v2" fill="none" stroke="currentColor" stroke-width="1.6" {}
                rect x="3" y="7" width="10" height="7.5" rx="1.5" fill="currentColor" {}
            }
        }
    }
}

/// The button that gives a pin or a name the other privacy. `page` is its path.
pub fn switch(visitor: &Visitor, page: &str, is_private: bool) -> Html {
    let (label, value) = if is_private { ("Make it public", "public") } else { ("Make it private", "private") };
    button(visitor, &format!("{page}/privacy"), label, "", &[(PRIVACY_FIELD, value)])
}

fn chosen(form: &Query<'_>) -> Result<Privacy> {
    parse_privacy(form.get(PRIVACY_FIELD))?.ok_or_else(|| Error::invalid("privacy: choose private or public"))
}

pub async fn set_of_pin(web: &Web, visitor: &Visitor, text: &str, form: &Query<'_>) -> Result<Content> {
    let cid = parse_cid(text)?;
    let privacy = chosen(form)?;
    let request = Choices { privacy: Some(privacy), ..Default::default() }.change(&cid)?;
    web.operations.pin(&visitor.user, request, Vec::new()).await?;
    let warnings = web.operations.privacy_warnings(&visitor.user, Subject::Pins(vec![cid])).await;
    Ok(outcome("Your pin", privacy, &warnings, &format!("{ROOT}pins/{cid}"), Section::Pins))
}

pub async fn set_of_name(web: &Web, visitor: &Visitor, name: &str, form: &Query<'_>) -> Result<Content> {
    let privacy = chosen(form)?;
    let request = ConfigureName {
        name: name.to_owned(),
        existence: Existence::MustExist.into(),
        private: Some(privacy.is_private()),
        ..ConfigureName::default()
    };
    web.operations.configure_name(&visitor.user, request).await?;
    let warnings = web.operations.privacy_warnings(&visitor.user, Subject::Name(name)).await;
    Ok(outcome(name, privacy, &warnings, &format!("{ROOT}names/{name}"), Section::Names))
}

fn outcome(what: &str, privacy: Privacy, warnings: &[String], page: &str, section: Section) -> Content {
    let title = format!("{what} is {} now", privacy.name());
    let markup = html! {
        h1 { (title) (lock(privacy.is_private())) }
        p.lead {
            @if privacy.is_private() { "Reading it needs a login. Whoever has fetched it before keeps that copy." }
            @else { "Anybody who can reach the IPFS gateway or the peers can read it." }
        }
        @for warning in warnings { p.notice { (with_code(warning)) } }
        div.actions { a.button href=(page) { "Done" } }
    };
    Content { title, section, pace: Pace::Never, markup }
}
