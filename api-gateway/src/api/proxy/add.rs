//! Handles the call `add`, which adds files and directories to the cluster.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::{Chunker, Layout};
use pinfold_common::json::append_go_json;
use pinfold_common::pin::{MAX_NAME_BYTES, PinOptions};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use serde::Serialize;
use tokio::sync::oneshot;

use super::Call;
use super::pins::kept;
use super::respond::{self, Answer};
use crate::api::multipart;
use crate::api::pin_options;
use crate::operations::add::{AddParams, Event, Format, RunningUpload};

/// Parameters of Kubo that the proxy rejects. It cannot ignore them, because they change the CIDs or where the content
/// is stored.
const NOT_SUPPORTED: [&str; 5] = ["inline", "mode", "mtime", "nocopy", "to-files"];
/// Parameters that limit the number of links in a block. Each has only one supported value, which is Kubo's default.
const LINK_LIMITS: [(&str, &str); 3] =
    [("max-file-links", "174"), ("max-directory-links", "0"), ("max-hamt-fanout", "256")];
const DEFAULT_HASH: &str = "sha2-256";

/// One line of the response: an added file or directory, or the progress of a file.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AddedObject {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<String>,
}

impl Call<'_> {
    pub(super) async fn add(&self, body: Body) -> Result<Answer> {
        let boundary = multipart::boundary(&self.parts.headers)?;
        let params = self.add_params()?;
        let is_wrapped = params.wrap_with_directory;
        let (started, _) = oneshot::channel();
        let read = |inputs| multipart::feed(body, boundary, inputs, started);
        let running = match self.query.flag("only-hash", false)? {
            true => self.operations.start_hashing(&self.user, params, read),
            false => self.operations.start_add(self.user.clone(), ready(Ok(params)), read),
        };
        let lines = stream::unfold(Some(running), move |running| next_lines(running, is_wrapped));
        respond::lines(lines.boxed()).await
    }

    fn add_params(&self) -> Result<AddParams> {
        self.refuse_parameters(&NOT_SUPPORTED)?;
        let query = &self.query;
        for (name, supported) in LINK_LIMITS {
            if !["", supported].contains(&query.get(name)) {
                return Err(Error::invalid(format!("parameter {name}: the cluster supports only {supported}")));
            }
        }
        let options = pin_options::parse(query, Timestamp::now())?;
        let name = match query.get("pin-name") {
            "" => options.pin.name.clone(),
            name if name.len() > MAX_NAME_BYTES => {
                return Err(Error::invalid(format!("parameter pin-name invalid: longer than {MAX_NAME_BYTES} bytes")));
            }
            name => name.to_owned(),
        };
        let hash = query.get("hash").to_owned();
        // As in Kubo, any hash function other than the default implies CID version 1.
        let default_version = u32::from(!hash.is_empty() && hash != DEFAULT_HASH);
        let raw_leaves = match query.get("raw-leaves") {
            "" => None,
            _ => Some(query.flag("raw-leaves", false)?),
        };
        Ok(AddParams {
            layout: if query.flag("trickle", false)? { Layout::Trickle } else { Layout::Balanced },
            chunker: Chunker::parse(query.get("chunker"))?,
            raw_leaves,
            cid_version: match query.get("cid-version") {
                "" => default_version,
                _ => u32::try_from(query.integer("cid-version")?).unwrap_or(u32::MAX),
            },
            hash,
            wrap_with_directory: query.flag("wrap-with-directory", false)?,
            preserve_mode: query.flag("preserve-mode", false)?,
            preserve_mtime: query.flag("preserve-mtime", false)?,
            no_pin: !query.flag("pin", true)?,
            local: false,
            progress: query.flag("progress", false)?,
            format: Format::Unixfs,
            pin: PinOptions { pin_update: None, name, ..options.pin },
            kept: kept(query),
            user_allocations: options.user_allocations,
            request_key: Vec::new(),
        })
    }
}

/// Waits for the next event of an upload. Returns the lines for this event and for all others that have already
/// arrived.
async fn next_lines(
    running: Option<RunningUpload>,
    is_wrapped: bool,
) -> Option<(Result<Bytes>, Option<RunningUpload>)> {
    let mut running = running?;
    let Some(first) = running.events.recv().await else {
        let failure = running.finish().await.err()?;
        return Some((Err(failure), None));
    };
    let mut lines = Vec::new();
    append_go_json(&mut lines, &added_object(first, is_wrapped));
    while let Ok(event) = running.events.try_recv() {
        append_go_json(&mut lines, &added_object(event, is_wrapped));
    }
    Some((Ok(lines.into()), Some(running)))
}

fn added_object(event: Event, is_wrapped: bool) -> AddedObject {
    match event {
        Event::Added { name, cid, size, bytes: _, allocations: _ } => {
            let hash = cid.to_string();
            // As in Kubo, the name of unnamed content is its CID. Only the directory that wraps an upload keeps an
            // empty name.
            let name = if name.is_empty() && !is_wrapped { hash.clone() } else { name };
            AddedObject { name, hash: Some(hash), bytes: None, size: Some(size.to_string()) }
        }
        Event::Progress { name, bytes } => AddedObject { name, hash: None, bytes: Some(bytes), size: None },
    }
}
