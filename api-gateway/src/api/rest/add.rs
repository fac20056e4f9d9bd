//! Handler of `POST /add`.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::header::{CACHE_CONTROL, CONNECTION, HeaderName, HeaderValue, TRAILER};
use http::{StatusCode, Version};
use ipfs_unixfs::{Layout, Profile};
use pinfold_common::formats::json::{AddedJson, append_go_json};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_http::Spools;
use pinfold_proto::types::Kept;

use super::Call;
use super::respond::{self, Answer, SuccessTrailer};
use crate::api::multipart::{self, Escaping};
use crate::api::pin_options;
use crate::api::pipeline::request_key;
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::Subject;
use crate::operations::add::{AddParams, Event, Format, Placing, Reports, RunningUpload, Shape};

const CHUNKED_OUTPUT: HeaderName = HeaderName::from_static("x-chunked-output");

impl Call<'_> {
    pub(super) async fn add(&self, body: Body) -> Result<Answer> {
        let boundary = multipart::boundary(&self.parts.headers)?;
        let params = self.add_params()?;
        let chunker = if self.query.flag("shard", false)? {
            Err(Error::invalid("block doesn't fit in empty shard: shard size too small?"))
        } else {
            params.shape.profile.chunker(self.query.get("chunker"))
        };
        let is_streamed = self.query.flag("stream-channels", true)?;

        let expected_bytes = http_body::Body::size_hint(&body).lower();
        let params = chunker.map(|chunker| AddParams {
            shape: Shape { chunker, ..params.shape },
            placing: Placing { expected_bytes, ..params.placing },
            ..params
        });
        let states_privacy = params.as_ref().is_ok_and(|params| params.pin.privacy.is_some());
        let read = |inputs| multipart::feed(body, boundary, Escaping::Kubo, inputs);
        let running = self.rest.operations.start_add(self.user.clone(), ready(params), read);
        let reporter = states_privacy.then(|| (self.rest.operations.clone(), self.user.clone()));
        let running = Entries { running, reporter, held: None };

        let answered = match self.parts.extensions.get::<Spools>() {
            _ if !is_streamed => collected(running).await,
            Some(spools) => spooled(running, spools).await,
            None => streamed(running).await,
        };
        let mut answer = answered.unwrap_or_else(|error| respond::error(&error));
        let headers = answer.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        if self.parts.version < Version::HTTP_2 {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(answer)
    }

    fn add_params(&self) -> Result<AddParams> {
        let query = &self.query;
        let layout = Layout::parse(query.get("layout"))?;
        let format = Format::parse(query.get("format"))?;
        let cid_version = query.integer("cid-version")?;
        if query.flag("nocopy", false)? {
            return Err(Error::invalid(
                "parameter nocopy invalid: not supported, because the server does not read local files",
            ));
        }
        for name in ["recursive", "hidden"] {
            query.flag(name, false)?;
        }
        let raw_leaves = match query.get("raw-leaves") {
            "" => None,
            _ => Some(query.flag("raw-leaves", false)?),
        };
        let options = pin_options::parse(query, Timestamp::now())?;
        // `shard=true` without a shard size fails later, with the error message of IPFS Cluster.
        if query.flag("shard", false)? && options.pin.shard_size_bytes > 0 {
            return Err(Error::invalid(
                "parameter shard invalid: sharding is not supported, because IPFS nodes cannot pin a part of a DAG",
            ));
        }
        Ok(AddParams {
            shape: Shape {
                profile: Profile::parse(query.get("profile"))?,
                layout,
                raw_leaves,
                // Values out of range become `u32::MAX`. Like any unknown version, this value is rejected later.
                cid_version: u32::try_from(cid_version).unwrap_or(u32::MAX),
                hash: query.get("hash").to_owned(),
                wrap_with_directory: query.flag("wrap-with-directory", false)?,
                preserve_mode: query.flag("preserve-mode", false)?,
                preserve_mtime: query.flag("preserve-mtime", false)?,
                ..Shape::default()
            },
            no_pin: query.flag("no-pin", false)?,
            placing: Placing {
                local: query.flag("local", false)?,
                user_allocations: options.user_allocations,
                ..Placing::default()
            },
            reports: Reports { progress: query.flag("progress", false)?, ..Reports::default() },
            format,
            pin: pinfold_common::model::pin::PinOptions { pin_update: None, ..options.pin },
            // As in IPFS Cluster, all options of an existing pin are replaced.
            kept: Kept::default(),
            request_key: request_key(&self.parts.headers)?,
            ..AddParams::default()
        })
    }
}

/// Sends events as they occur. The status waits for the first one, and a later error is reported in the trailer.
async fn streamed(running: Entries) -> Result<Answer> {
    let mut rest = lines(running).fuse().boxed();
    let first = rest.next().await.transpose()?.unwrap_or_default();
    let lines = respond::lines_body(first, rest, SuccessTrailer::Absent);
    let mut answer = respond::document(StatusCode::OK, lines);
    answer.headers_mut().insert(CHUNKED_OUTPUT, HeaderValue::from_static("1"));
    answer.headers_mut().insert(TRAILER, HeaderValue::from_static("X-Stream-Error"));
    Ok(answer)
}

/// Sends the same lines when the upload has succeeded, because a proxy may drop the trailer.
async fn spooled(running: Entries, spools: &Spools) -> Result<Answer> {
    let mut answer = respond::document(StatusCode::OK, spools.complete(Body::from_stream(lines(running))).await?);
    answer.headers_mut().insert(CHUNKED_OUTPUT, HeaderValue::from_static("1"));
    Ok(answer)
}

fn lines(entries: Entries) -> BoxStream<'static, Result<Bytes>> {
    let lines = stream::unfold(Some(entries), |entries| async move {
        let mut entries = entries?;
        let mut chunk = Vec::new();
        let Some(entry) = entries.next().await else {
            return match entries.finish().await {
                Ok(last) => {
                    append_go_json(&mut chunk, &last?);
                    Some((Ok(Bytes::from(chunk)), None))
                }
                Err(error) => Some((Err(error), None)),
            };
        };
        append_go_json(&mut chunk, &entry);
        while let Some(Some(entry)) = entries.next().now_or_never() {
            append_go_json(&mut chunk, &entry);
        }
        Some((Ok(Bytes::from(chunk)), Some(entries)))
    });
    lines.boxed()
}

/// Returns all events as one JSON array when the upload is complete, or `null` if there are none.
async fn collected(mut entries: Entries) -> Result<Answer> {
    let append = |array: &mut Vec<u8>, entry: AddedJson| {
        array.push(if array.is_empty() { b'[' } else { b',' });
        append_go_json(array, &entry);
        array.pop(); // `append_go_json` ends with a newline
    };
    let mut array = Vec::new();
    let mut memory = entries.running.budget.reservation();
    while let Some(entry) = entries.next().await {
        append(&mut array, entry);
        memory.resize(array.capacity()).await?;
    }
    if let Some(last) = entries.finish().await? {
        append(&mut array, last);
    }
    array.extend_from_slice(if array.is_empty() { b"null\n" } else { b"]\n" });
    Ok(respond::document(StatusCode::OK, array))
}

/// The objects of a response. If the request states its privacy, the last one waits until the peers obey.
struct Entries {
    running: RunningUpload,
    /// Present if the request states its privacy.
    reporter: Option<(Operations, User)>,
    /// The object that may be the last one.
    held: Option<AddedJson>,
}

impl Entries {
    async fn next(&mut self) -> Option<AddedJson> {
        loop {
            let entry = added_json(self.running.events.recv().await?);
            if self.reporter.is_none() {
                return Some(entry);
            }
            if let Some(earlier) = self.held.replace(entry) {
                return Some(earlier);
            }
        }
    }

    /// Returns the object that was held back, which says who can still read the content.
    async fn finish(self) -> Result<Option<AddedJson>> {
        let root = self.running.finish().await?.root;
        let Some(((operations, user), last)) = self.reporter.zip(self.held) else { return Ok(None) };
        let warnings = operations.privacy_warnings(&user, Subject::Pins(vec![root])).await;
        Ok(Some(AddedJson { warnings, ..last }))
    }
}

fn added_json(event: Event) -> AddedJson {
    match event {
        Event::Added { name, cid, bytes, size, allocations } => {
            AddedJson { bytes: bytes.unwrap_or_default(), ..AddedJson::added(&name, &cid, size, &allocations) }
        }
        Event::Progress { name, bytes } => AddedJson::progress(&name, bytes),
    }
}
