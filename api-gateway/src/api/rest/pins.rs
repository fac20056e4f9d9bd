//! Handlers of `/pins` and `/allocations`.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::HeaderValue;
use http::StatusCode;
use pinfold_common::formats::json::{PinSource, PinWriter, StatusWriter};
use pinfold_common::ids::parse_cid;
use pinfold_common::model::pin::{PinRequest, PinType};
use pinfold_common::model::status::Filter;
use pinfold_common::time::{Timestamp, parse_duration};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::{api, types};

use super::Call;
use super::respond::{self, Answer};
use crate::api::pin_options::{self, Options};
use crate::api::pipeline::request_key;
use crate::cluster::fanout::{Asked, ListingRequest, Scope};
use crate::cluster::found;
use crate::operations::Subject;
use crate::operations::{ListRequest, MAX_WAIT, PinChunk, Statuses, check_path};

/// Maximum number of CIDs in the query parameter `cids`.
const MAX_CIDS: usize = 1000;
/// Maximum number of concurrent status lookups for one request.
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// Typical size of one line of JSON, for allocating buffers.
const LINE_BYTES: usize = 512;

impl Call<'_> {
    /// Parses the CID and the pin options. As in IPFS Cluster, routes that do not use the options still reject invalid
    /// ones.
    fn cid_and_options(&self, text: &str) -> Result<(Cid, Options)> {
        let cid = parse_cid(text)?;
        Ok((cid, pin_options::parse(&self.query, Timestamp::now())?))
    }

    fn scope(&self) -> Scope {
        Scope::of(self.query.is_true("local"))
    }

    fn consistency(&self) -> Consistency {
        if self.query.is_true("consistent") { Consistency::Linearizable } else { Consistency::Local }
    }

    /// The last CID of the previous page, or empty for the first page.
    fn after(&self) -> Result<Vec<u8>> {
        match self.query.get("after") {
            "" => Ok(Vec::new()),
            text => Ok(parse_cid(text)?.to_bytes()),
        }
    }

    pub(super) async fn pin(&self, text: &str) -> Result<Answer> {
        let (cid, options) = self.cid_and_options(text)?;
        self.submit(cid, options).await
    }

    pub(super) async fn pin_path(&self, path: &str) -> Result<Answer> {
        // Check the path first: IPFS Cluster reports an invalid path before invalid options.
        check_path(path)?;
        let options = pin_options::parse(&self.query, Timestamp::now())?;
        self.submit(self.resolve(path).await?, options).await
    }

    async fn submit(&self, cid: Cid, options: Options) -> Result<Answer> {
        let wait = self.wait_limit()?;
        let states_privacy = options.pin.privacy.is_some();
        // For `pin-update`, IPFS Cluster returns the pin as it is stored in the pinset.
        let is_update = options.pin.pin_update.is_some_and(|from| from != cid);
        let request = PinRequest {
            max_depth: options.mode.depth(),
            options: options.pin,
            user_allocations: options.user_allocations,
            ..PinRequest::new(cid)
        };
        let reply = self.rest.operations.pin(&self.user, request, request_key(&self.parts.headers)?).await?;
        let source = match is_update {
            true => PinSource::State,
            false => PinSource::Submitted { user_allocations: &reply.user_allocations },
        };
        let mut answer = pin_answer(reply.pin.as_ref(), source)?;
        if states_privacy {
            for warning in self.rest.operations.privacy_warnings(&self.user, Subject::Pins(vec![cid])).await {
                if let Ok(value) = HeaderValue::from_bytes(warning.as_bytes()) {
                    answer.headers_mut().append("x-privacy-warning", value);
                }
            }
        }
        self.wait(&cid, wait, answer).await
    }

    pub(super) async fn unpin(&self, text: &str) -> Result<Answer> {
        let (cid, _) = self.cid_and_options(text)?;
        self.remove(cid).await
    }

    pub(super) async fn unpin_path(&self, path: &str) -> Result<Answer> {
        check_path(path)?;
        pin_options::parse(&self.query, Timestamp::now())?;
        self.remove(self.resolve(path).await?).await
    }

    async fn remove(&self, cid: Cid) -> Result<Answer> {
        let wait = self.wait_limit()?;
        let reply = self.rest.operations.unpin(&self.user, &cid, request_key(&self.parts.headers)?).await?;
        self.wait(&cid, wait, pin_answer(reply.pin.as_ref(), PinSource::State)?).await
    }

    /// Parses the parameter `wait`. Returns `None` if the client does not want to wait.
    fn wait_limit(&self) -> Result<Option<Duration>> {
        let text = self.query.get("wait");
        if text.is_empty() {
            return Ok(None);
        }
        let limit = parse_duration(text).map_err(|error| error.context("parameter wait invalid"))?;
        if limit > MAX_WAIT {
            return Err(Error::invalid(format!("parameter wait invalid: at most {}s allowed", MAX_WAIT.as_secs())));
        }
        Ok(Some(limit))
    }

    /// Waits until the IPFS nodes have carried out a committed change. If that takes longer than `limit`, the response
    /// gets status 202.
    async fn wait(&self, cid: &Cid, limit: Option<Duration>, mut answer: Answer) -> Result<Answer> {
        let Some(limit) = limit else { return Ok(answer) };
        let is_complete = match self.rest.operations.wait(&self.user, cid, limit).await {
            Ok((is_complete, _)) => is_complete,
            Err(error) => {
                // The change is committed, so the request succeeds even if waiting failed.
                tracing::debug!(%error, "could not wait for a pin");
                false
            }
        };
        if !is_complete {
            *answer.status_mut() = StatusCode::ACCEPTED;
        }
        Ok(answer)
    }

    /// Resolves a path. Like IPFS Cluster, returns status 500 if the IPFS node cannot resolve it.
    async fn resolve(&self, path: &str) -> Result<Cid> {
        self.rest.operations.resolve(&self.user, path).await.map_err(|error| match error.code.http() {
            400 | 404 => Error { code: Code::Rejected, ..error },
            _ => error,
        })
    }

    pub(super) async fn allocation(&self, text: &str) -> Result<Answer> {
        let (cid, _) = self.cid_and_options(text)?;
        let reply = self.rest.operations.get(&self.user, &cid, self.consistency()).await?;
        let stale = reply.stale;
        Ok(respond::mark_stale(pin_answer(Some(&found(reply)?), PinSource::State)?, stale))
    }

    pub(super) async fn allocations(&self) -> Result<Answer> {
        let types = PinType::parse_filter(self.query.get("filter"))?;
        let request = ListRequest {
            after: self.after()?,
            limit: self.query.count("limit")?,
            types: types.into_iter().map(|kind| kind.to_proto() as i32).collect(),
            consistency: self.consistency(),
        };
        let mut chunks = match self.rest.operations.list(&self.user, request).await {
            Ok(chunks) => chunks,
            Err(error) => return Ok(respond::stream(stream::iter([Err(error)]).boxed()).await),
        };
        let first = chunks.next().await;
        let stale = matches!(first, Some(Ok(PinChunk { stale: true, .. })));
        let mut writer = PinWriter::default();
        let lines = stream::iter(first).chain(chunks).map(move |chunk| {
            let PinChunk { pins, .. } = chunk?;
            let mut lines = Vec::with_capacity(pins.len() * LINE_BYTES);
            pins.iter().try_for_each(|pin| writer.append(&mut lines, pin, PinSource::State))?;
            Ok(Bytes::from(lines))
        });
        let lines = lines.filter(|line| std::future::ready(!line.as_ref().is_ok_and(Bytes::is_empty)));
        Ok(respond::mark_stale(respond::stream(lines.boxed()).await, stale))
    }

    pub(super) async fn status(&self, text: &str) -> Result<Answer> {
        let (cid, _) = self.cid_and_options(text)?;
        let item = self.rest.operations.status(&self.user, &cid, self.scope(), Asked::Holders).await?;
        Ok(respond::document(StatusCode::OK, line_of(&item)?))
    }

    pub(super) async fn recover(&self, text: &str) -> Result<Answer> {
        let (cid, _) = self.cid_and_options(text)?;
        let item = self.rest.operations.recover(&self.user, &cid, self.scope()).await?;
        Ok(respond::document(StatusCode::OK, line_of(&item)?))
    }

    pub(super) async fn recover_all(&self) -> Result<Answer> {
        let listing = self.rest.operations.recover_all(&self.user, self.scope()).await?;
        Ok(respond::stream(lines_of(listing)).await)
    }

    pub(super) async fn status_all(&self) -> Result<Answer> {
        let filter = Filter::parse(self.query.get("filter"))?;
        let cids = self.query.get("cids");
        if !cids.is_empty() {
            return self.status_of_each(cids).await;
        }
        let request =
            ListingRequest { scope: self.scope(), filter, after: self.after()?, limit: self.query.count("limit")? };
        let listing = self.rest.operations.status_all(&self.user, request).await?;
        Ok(respond::stream(lines_of(listing)).await)
    }

    /// Streams the status of each CID, in the order in which the lookups complete. The filter is ignored, as in IPFS
    /// Cluster.
    async fn status_of_each(&self, cids: &str) -> Result<Answer> {
        let cids: Vec<Cid> = cids.split(',').map(parse_cid).collect::<Result<_>>()?;
        if cids.len() > MAX_CIDS {
            return Err(Error::invalid(format!(
                "parameter cids invalid: {} given, at most {MAX_CIDS} allowed",
                cids.len()
            )));
        }
        let operations = self.rest.operations.clone();
        let user = self.user.clone();
        let scope = self.scope();
        let items = stream::iter(cids).map(move |cid| {
            let operations = operations.clone();
            let user = user.clone();
            async move { line_of(&operations.status(&user, &cid, scope, Asked::ResponsiveHolders).await?) }
        });
        Ok(respond::stream(items.buffer_unordered(MAX_CONCURRENT_LOOKUPS).boxed()).await)
    }
}

fn pin_answer(pin: Option<&types::Pin>, source: PinSource<'_>) -> Result<Answer> {
    let pin = pin.ok_or_else(|| Error::internal("the reply of consensus-svc contains no pin"))?;
    let mut line = Vec::with_capacity(LINE_BYTES);
    PinWriter::default().append(&mut line, pin, source)?;
    Ok(respond::document(StatusCode::OK, line))
}

fn line_of(item: &api::GlobalPinInfo) -> Result<Bytes> {
    let mut line = Vec::with_capacity(LINE_BYTES);
    StatusWriter::default().append(&mut line, item)?;
    Ok(line.into())
}

fn lines_of(statuses: Statuses) -> BoxStream<'static, Result<Bytes>> {
    let mut writer = StatusWriter::default();
    let lines = statuses.map(move |items| {
        let items = items?;
        let mut chunk = Vec::with_capacity(items.len() * LINE_BYTES);
        items.iter().try_for_each(|item| writer.append(&mut chunk, item))?;
        Ok(Bytes::from(chunk))
    });
    lines.boxed()
}
