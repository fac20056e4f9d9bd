//! Forwards the calls of clients to Kubo's RPC. Requests and responses are streamed, so memory use does not depend on
//! their size.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::classify::{CallName, broken_off, timed_out};
use super::lines::check_trailers;
use super::rpc::Rpc;
use super::stall::Upload;
use crate::node::{ForwardedCall, ForwardedReply, NodeError, Result};

/// The response headers that are passed on to clients.
const HEADERS: [&str; 5] =
    ["content-type", "content-disposition", "x-content-length", "x-stream-output", "x-chunked-output"];

/// Sends a call. Fails if Kubo neither accepts nor sends data for `stall_timeout`.
pub async fn forward(rpc: &Rpc, call: ForwardedCall, stall_timeout: Duration) -> Result<ForwardedReply> {
    let name = CallName::new(&call.command);
    // A command with other characters could lead to a path outside of the RPC API.
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || matches!(character, '/' | '-' | '_');
    if !call.command.chars().all(is_allowed) {
        return Err(NodeError::Refused(format!("ipfs node: {name}: not a command")));
    }
    let upload = Upload::new();
    let body = call.body.map(|(media_type, data)| {
        (
            media_type,
            reqwest::Body::wrap_stream(watched(data, upload.clone()).map(|data| data.map_err(std::io::Error::other))),
        )
    });
    let response = tokio::select! {
        response = rpc.forward(&call.command, &call.query, body) => response?,
        () = upload.stalled(stall_timeout) => return Err(timed_out(&name, stall_timeout)),
    };
    let (head, body) = response.into_parts();
    let header = |name: &str| Some((name.to_owned(), head.headers.get(name)?.to_str().ok()?.to_owned()));
    Ok(ForwardedReply {
        status: head.status.as_u16(),
        headers: HEADERS.into_iter().filter_map(header).collect(),
        body: data_of(name, body, stall_timeout),
    })
}

/// Passes the data on, and records whether the upload is waiting for the client or for Kubo.
fn watched(data: BoxStream<'static, Result<Bytes>>, upload: Upload) -> BoxStream<'static, Result<Bytes>> {
    let watched = stream::unfold((data, upload), |(mut data, upload)| async move {
        upload.wait_for_source();
        let next = data.next().await;
        upload.wait_for_kubo();
        Some((next?, (data, upload)))
    });
    watched.boxed()
}

/// Returns the data of a response. The stream ends with an error if Kubo reports one in the trailers, or sends no data
/// for `stall_timeout`.
fn data_of(name: CallName, body: reqwest::Body, stall_timeout: Duration) -> BoxStream<'static, Result<Bytes>> {
    let data = stream::try_unfold((name, body), move |(name, mut body)| async move {
        loop {
            let frame = match timeout(stall_timeout, body.frame()).await {
                Ok(Some(frame)) => frame.map_err(|error| broken_off(&name, &error))?,
                Ok(None) => return Ok(None),
                Err(_) => return Err(timed_out(&name, stall_timeout)),
            };
            match frame.into_data() {
                Ok(data) => return Ok(Some((data, (name, body)))),
                Err(frame) => check_trailers(&name, &frame)?,
            }
        }
    });
    data.boxed()
}
