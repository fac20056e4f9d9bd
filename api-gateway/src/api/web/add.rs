//! Adds files, and pins content by its CID.

use std::sync::Arc;

use axum::body::Body;
use http::HeaderMap;
use maud::{Html, html};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::types::Kept;
use tokio::sync::oneshot;

use super::Web;
use super::choices::{Choices, copies_field, expiry_field, name_field};
use super::controls::{input, token};
use super::layout::{Content, Pace, Section};
use super::privacy;
use super::respond::{Answer, redirect};
use super::routes::ROOT;
use super::visitor::{Visitor, check_form};
use crate::api::multipart::{self, Form};
use crate::api::web::choices::{PRIVACY_FIELD, parse_privacy};
use crate::operations::add::{AddParams, RunningUpload, Shape};

pub fn show(web: &Web, visitor: &Visitor) -> Result<Content> {
    visitor.user.require_own(Permission::Pin)?;
    let peers = web.operations.storing_peers(&visitor.user);
    let options = html! {
        (name_field(""))
        div.row { (copies_field(None, peers)) (expiry_field(None)) }
        (privacy::field(web, visitor))
    };
    let markup = html! {
        h1 { "Add content" }
        p.lead { "The cluster makes the copies, and keeps them until you unpin the content." }
        div.columns {
            section.card aria-labelledby="files" {
                h2 id="files" { "Files and folders" }
                (upload_form(visitor, &format!("{ROOT}add"), "Add files", &options))
            }
            section.card aria-labelledby="cid" {
                h2 id="cid" { "Content that is already on IPFS" }
                (cid_form(visitor, &options))
            }
        }
    };
    Ok(Content { title: "Add content".to_owned(), section: Section::Other, pace: Pace::Never, markup })
}

/// The forms on the overview page. They have no options.
pub fn short_form(visitor: &Visitor) -> Html {
    html! {
        section.card id="add" aria-labelledby="add-heading" data-keep {
            h2 id="add-heading" { a href={ (ROOT) "add" } { "Add content" } }
            (upload_form(visitor, &format!("{ROOT}add"), "Add files", &html! {}))
            (cid_form(visitor, &html! {}))
        }
    }
}

/// The fields come before the files, because the files are processed while they arrive.
pub fn upload_form(visitor: &Visitor, action: &str, label: &str, options: &Html) -> Html {
    html! {
        form.fields.upload method="post" action=(action) enctype="multipart/form-data" {
            (token(visitor))
            (options)
            label.check data-fallback {
                input type="checkbox" name="wrap-with-directory" value="true";
                "Put the files into a new folder (required for several files)"
            }
            (upload_controls(label))
        }
    }
}

/// The part of an upload form that the script of the page operates.
pub fn upload_controls(label: &str) -> Html {
    html! {
        div.drop {
            label { span { "Choose files" } input type="file" name="file" multiple; }
            " or "
            label {
                span { "a folder" }
                input type="file" name="file" aria-label="Choose a folder" webkitdirectory;
            }
            span.wide data-hint hidden { ", or drop them here" }
        }
        p.chosen role="status" hidden {}
        progress max="1" value="0" aria-label="Upload" hidden {}
        div.actions {
            button.primary { (label) }
            button type="button" data-cancel hidden { "Cancel" }
        }
    }
}

fn cid_form(visitor: &Visitor, options: &Html) -> Html {
    html! {
        form.fields method="post" action={ (ROOT) "pins" } {
            (token(visitor))
            (input("CID or path", "cid", &[("required", ""), ("autocomplete", "off"), ("spellcheck", "false")]))
            (options)
            div.actions { button { "Pin" } }
        }
    }
}

/// Adds the files of a form. Responds when the content is stored and pinned.
pub async fn upload(web: &Arc<Web>, visitor: &Visitor, headers: &HeaderMap, body: Body) -> Result<Answer> {
    // The browser itself shows the progress of the upload.
    let root = receive(web, visitor, headers, body, |form| std::future::ready(params(&form)))?.root().await?;
    Ok(redirect(&format!("{ROOT}pins/{root}?done=added")))
}

/// Begins to store the files of an [`upload_form`]. `params` is called once the form has been checked.
pub fn receive<F>(
    web: &Arc<Web>,
    visitor: &Visitor,
    headers: &HeaderMap,
    body: Body,
    params: impl FnOnce(Form) -> F + Send + 'static,
) -> Result<RunningUpload>
where
    F: Future<Output = Result<AddParams>> + Send,
{
    let boundary = multipart::boundary(headers)?;
    let (sender, form) = oneshot::channel::<Result<Form>>();
    let expected = visitor.form_token.clone();
    let params = async move {
        let form = form.await.map_err(|_| Error::invalid("the form is incomplete"))??;
        check_form(&expected, form.get("token"))?;
        params(form).await
    };
    let read = |inputs| multipart::feed_form(body, boundary, inputs, sender);
    Ok(web.operations.start_add(visitor.user.clone(), params, read))
}

fn params(form: &Form) -> Result<AddParams> {
    let choices = Choices::new(form.get("copies"), form.get("expires"), form.get("name"), Timestamp::now())?;
    let (min, max) = choices.factors.unwrap_or_default();
    let mut params = AddParams {
        shape: Shape { wrap_with_directory: form.is_wrapped(), ..Shape::default() },
        ..AddParams::default()
    };
    let default_name = if form.is_wrapped() { format!("{} …", form.first_name) } else { form.first_name.clone() };
    params.pin.privacy = parse_privacy(form.get(PRIVACY_FIELD))?;
    params.pin.name = choices.name.clone().unwrap_or(default_name);
    (params.pin.replication_factor_min, params.pin.replication_factor_max) = (min, max);
    if let Some(seconds) = choices.expire_at_seconds.filter(|seconds| *seconds != 0) {
        params.pin.expire_at = Timestamp::from_seconds(seconds);
    }
    // If the content is already pinned, the pin keeps all options that the user has not chosen.
    params.kept = Kept {
        max_depth: false,
        inherit: false,
        replication_factor_min: choices.factors.is_none(),
        replication_factor_max: choices.factors.is_none(),
        name: choices.name.is_none(),
        shard_size_bytes: true,
        metadata: true,
        expire_at: choices.expire_at_seconds.is_none(),
        origins: true,
    };
    Ok(params)
}
