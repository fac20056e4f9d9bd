//! Reads Kubo's streamed responses, which contain one JSON value per line. Such a response can fail despite its status
//! 200. In this case, the HTTP trailer `X-Stream-Error` contains the error.

use bytes::{Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;

use super::classify::{CallName, broken_off, failed_in_stream};
use crate::node::{NodeError, Result};

/// Maximum length of a line in bytes. Kubo's lines have a few hundred bytes.
const MAX_LINE_BYTES: usize = 1024 * 1024;
const STREAM_ERROR: &str = "x-stream-error";

/// The body of a streamed response.
pub struct JsonLines {
    call: CallName,
    body: reqwest::Body,
    buffer: BytesMut,
    ended: bool,
}

impl JsonLines {
    pub fn new(call: CallName, body: reqwest::Body) -> JsonLines {
        JsonLines { call, body, buffer: BytesMut::new(), ended: false }
    }

    /// The next value, or `None` if the response ended without an error.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        loop {
            let Some(line) = self.next_line().await? else { return Ok(None) };
            if line.iter().all(u8::is_ascii_whitespace) {
                continue;
            }
            return serde_json::from_slice(&line)
                .map(Some)
                .map_err(|error| NodeError::Other(format!("ipfs response ({}): {error}", self.call)));
        }
    }

    async fn next_line(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.buffer.split_to(end + 1).freeze()));
            }
            if self.ended {
                let rest = self.buffer.split().freeze();
                return Ok((!rest.is_empty()).then_some(rest));
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(NodeError::Other(format!(
                    "ipfs response ({}): a line of more than {MAX_LINE_BYTES} bytes",
                    self.call
                )));
            }
            self.read_more().await?;
        }
    }

    /// Reads one frame: data, trailers, or the end.
    async fn read_more(&mut self) -> Result<()> {
        match self.body.frame().await {
            None => self.ended = true,
            Some(Err(error)) => return Err(broken_off(&self.call, &error)),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => check_trailers(&self.call, &frame)?,
            },
        }
        Ok(())
    }
}

/// Fails if the trailers of a response contain an error.
pub fn check_trailers(call: &CallName, frame: &Frame<Bytes>) -> Result<()> {
    match frame.trailers_ref().and_then(|trailers| trailers.get(STREAM_ERROR)) {
        Some(text) if !text.is_empty() => Err(failed_in_stream(call, &String::from_utf8_lossy(text.as_bytes()))),
        Some(_) | None => Ok(()),
    }
}

/// Reads a complete response of at most `max_bytes`, and checks its trailer.
pub async fn read_whole(call: &CallName, mut body: reqwest::Body, max_bytes: usize) -> Result<Bytes> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| broken_off(call, &error))?;
        match frame.into_data() {
            Ok(data) if whole.len() + data.len() > max_bytes => {
                return Err(NodeError::Refused(format!("ipfs response ({call}): more than {max_bytes} bytes")));
            }
            Ok(data) => whole.extend_from_slice(&data),
            Err(frame) => check_trailers(call, &frame)?,
        }
    }
    Ok(whole.freeze())
}
