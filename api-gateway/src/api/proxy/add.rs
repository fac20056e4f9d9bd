//! Handles the call `add`, which adds files and directories to the cluster.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::{Attributes, Layout, MAX_NANOSECONDS, Mtime, Profile};
use pinfold_common::formats::json::append_go_json;
use pinfold_common::model::pin::{MAX_NAME_BYTES, PinOptions};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use serde::Serialize;

use super::Call;
use super::cid_text::CidText;
use super::mutable::ToFiles;
use super::pins::kept;
use super::respond::{self, Answer};
use crate::api::multipart::{self, Escaping};
use crate::api::pin_options;
use crate::operations::add::{AddParams, Event, LinkLimits, Placing, Reports, RunningUpload, Shape};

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
        let mut params = self.add_params()?;
        params.placing.expected_bytes = http_body::Body::size_hint(&body).lower();
        let is_wrapped = params.shape.wrap_with_directory;
        let to_files = self.to_files(&mut params).await?;
        let read = |inputs| multipart::feed(body, boundary, Escaping::Kubo, inputs);
        let running = self.operations.start_add(self.user.clone(), ready(Ok(params)), read);
        let adding = Adding { running, is_wrapped, cids: self.cids, to_files };
        respond::lines(stream::unfold(Some(adding), next_lines).boxed()).await
    }

    fn add_params(&self) -> Result<AddParams> {
        let query = &self.query;
        let options = pin_options::parse(query, Timestamp::now())?;
        let name = self.pin_name()?.unwrap_or_else(|| options.pin.name.clone());
        let hash = query.get("hash").to_ascii_lowercase();
        // As in Kubo, any hash function other than the default implies CID version 1.
        let default_version = u32::from(!hash.is_empty() && hash != DEFAULT_HASH);
        let raw_leaves = match query.get("raw-leaves") {
            "" => None,
            _ => Some(query.flag("raw-leaves", false)?),
        };
        let limit = |name| Ok::<_, Error>(self.integer(name)?.unwrap_or(0));
        let profile = Profile::parse(query.get("profile"))?;
        Ok(AddParams {
            shape: Shape {
                profile,
                link_limits: LinkLimits {
                    file: limit("max-file-links")?,
                    directory: limit("max-directory-links")?,
                    hamt_fanout: limit("max-hamt-fanout")?,
                },
                layout: if query.flag("trickle", false)? { Layout::Trickle } else { Layout::Balanced },
                chunker: profile.chunker(query.get("chunker"))?,
                raw_leaves,
                cid_version: self.integer("cid-version")?.unwrap_or(default_version),
                hash,
                wrap_with_directory: query.flag("wrap-with-directory", false)?,
                preserve_mode: query.flag("preserve-mode", false)?,
                preserve_mtime: query.flag("preserve-mtime", false)?,
                attributes: self.attributes()?,
                skip_empty_directories: !query.flag("empty-dirs", true)?,
            },
            reports: Reports {
                silent: query.flag("silent", false)?,
                progress_has_paths: true,
                progress: query.flag("progress", false)?,
            },
            only_hash: query.flag("only-hash", false)?,
            no_pin: !query.flag("pin", true)?,
            keeps_unpinned: self.config.keeps_unpinned,
            pin: PinOptions { pin_update: None, name, ..options.pin },
            kept: kept(query),
            placing: Placing { user_allocations: options.user_allocations, ..Placing::default() },
            ..AddParams::default()
        })
    }

    pub(super) fn pin_name(&self) -> Result<Option<String>> {
        match self.query.get("pin-name") {
            "" => Ok(None),
            name if name.len() > MAX_NAME_BYTES => {
                Err(Error::invalid(format!("parameter pin-name invalid: longer than {MAX_NAME_BYTES} bytes")))
            }
            name => Ok(Some(name.to_owned())),
        }
    }

    /// The mode and the modification time for all entries. As in Kubo, 0 means none.
    pub(super) fn attributes(&self) -> Result<Attributes> {
        let mode = self.integer("mode")?.map(multipart::unix_mode).filter(|mode| *mode != 0);
        let seconds = self.integer("mtime")?.unwrap_or(0);
        let nanoseconds = self.integer("mtime-nsecs")?.unwrap_or(0);
        let mtime = match (seconds, nanoseconds) {
            (0, 0) => None,
            (0, _) => return Err(Error::invalid("parameter mtime-nsecs invalid: mtime is missing")),
            (_, nanoseconds) if nanoseconds > MAX_NANOSECONDS => {
                return Err(Error::invalid(format!(
                    "parameter mtime-nsecs invalid: at most {MAX_NANOSECONDS} allowed"
                )));
            }
            (seconds, nanoseconds) => Some(Mtime { seconds, nanoseconds }),
        };
        Ok(Attributes { mode, mtime })
    }
}

struct Adding {
    running: RunningUpload,
    is_wrapped: bool,
    cids: CidText,
    to_files: Option<ToFiles>,
}

/// Waits for the next event of an upload. Returns the lines for this event and for all others that have already
/// arrived.
async fn next_lines(adding: Option<Adding>) -> Option<(Result<Bytes>, Option<Adding>)> {
    let mut adding = adding?;
    let mut next = adding.running.events.recv().await;
    if next.is_none() {
        let finishing = async {
            adding.running.finish().await?;
            match adding.to_files {
                Some(to_files) => to_files.link().await,
                None => Ok(()),
            }
        };
        return Some((Err(finishing.await.err()?), None));
    }
    let mut lines = Vec::new();
    while let Some(event) = next {
        if let Some(to_files) = &mut adding.to_files {
            to_files.note(&event);
        }
        append_go_json(&mut lines, &added_object(event, adding.is_wrapped, adding.cids));
        next = adding.running.events.try_recv().ok();
    }
    Some((Ok(lines.into()), Some(adding)))
}

fn added_object(event: Event, is_wrapped: bool, cids: CidText) -> AddedObject {
    match event {
        Event::Added { name, cid, size, bytes: _, allocations: _ } => {
            let hash = cids.write(&cid);
            // As in Kubo, the name of unnamed content is its CID. Only the directory that wraps an upload keeps an
            // empty name.
            let name = if name.is_empty() && !is_wrapped { hash.clone() } else { name };
            AddedObject { name, hash: Some(hash), bytes: None, size: Some(size.to_string()) }
        }
        Event::Progress { name, bytes } => AddedObject { name, hash: None, bytes: Some(bytes), size: None },
    }
}
