//! Reads the pins of a Kubo node and their blocks through its RPC API.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use ipfs_unixfs::content::BlockSource;
use ipfs_unixfs::{MAX_BLOCK_BYTES, Verified};
use pinfold_common::error::root_cause;
use pinfold_common::model::pin::PinMode;
use pinfold_common::server_address::ServerAddress;
use pinfold_common::{Cid, Error};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{Found, http};
use crate::client::{Failure, Outcome};

const DEFAULT_PORT: u16 = 5001;
const PAGE_PINS: usize = 500;
/// Maximum length of a line in a response. Kubo usually sends a few hundred bytes per line.
const MAX_LINE_BYTES: usize = 1024 * 1024;
/// HTTP trailer in which Kubo reports an error that occurred after the response had begun.
const STREAM_ERROR: &str = "x-stream-error";

#[derive(Clone)]
pub struct Rpc {
    client: reqwest::Client,
    server: ServerAddress,
}

pub struct Kubo {
    pub rpc: Rpc,
    /// Addresses at which the cluster can fetch content from the node.
    addresses: Vec<String>,
    /// The pin modes that are still to be listed, the next one last.
    modes: Vec<PinMode>,
    running: Option<Lines>,
    /// Listed after the pins of the node.
    added: Option<Found>,
    pub id: String,
    /// The CID of the mutable files, if they are imported.
    pub files: Option<String>,
}

#[derive(Deserialize)]
struct Identity {
    #[serde(rename = "ID", default)]
    id: String,
    #[serde(rename = "Addresses")]
    addresses: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct PinLine {
    #[serde(rename = "Cid")]
    cid: String,
    #[serde(rename = "Name", default)]
    name: String,
}

/// The lines of a response.
struct Lines {
    mode: PinMode,
    body: Body,
    received: BytesMut,
}

/// The body of a response.
pub struct Body(reqwest::Body);

impl Body {
    /// Returns the next data, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, String> {
        while let Some(frame) = self.0.frame().await {
            match frame.map_err(|error| root_cause(&error).to_string())?.into_data() {
                Ok(data) => return Ok(Some(data)),
                Err(frame) => {
                    let error = frame.trailers_ref().and_then(|trailers| trailers.get(STREAM_ERROR));
                    if let Some(error) = error.filter(|error| !error.is_empty()) {
                        return Err(String::from_utf8_lossy(error.as_bytes()).into_owned());
                    }
                }
            }
        }
        Ok(None)
    }
}

#[derive(Deserialize)]
struct Refusal {
    #[serde(rename = "Message")]
    message: String,
}

fn failed(error: impl ToString) -> Failure {
    Failure::local("listing the pins of Kubo", error)
}

impl Rpc {
    async fn call(&self, command: &str) -> Result<reqwest::Response, String> {
        let server = &self.server;
        let url = format!("{}/api/v0/{command}", server.url());
        let answer = self.client.post(url).send().await.map_err(|error| {
            let cause = root_cause(&error);
            format!("{cause}; is {server} the address of Kubo's RPC API? The default port is {DEFAULT_PORT}")
        })?;
        let status = answer.status();
        if status.is_success() {
            return Ok(answer);
        }
        let is_short = answer.content_length().is_none_or(|bytes| bytes <= MAX_LINE_BYTES as u64);
        let refusal = if is_short { answer.json::<Refusal>().await.ok() } else { None };
        match refusal {
            Some(refusal) => Err(refusal.message),
            None => Err(format!("{server} answers {status} to {command}")),
        }
    }

    pub async fn json<T: DeserializeOwned>(&self, command: &str) -> Result<T, String> {
        self.call(command).await?.json().await.map_err(|error| root_cause(&error).to_string())
    }

    async fn stream(&self, command: &str) -> Result<Body, String> {
        let answer: ::http::Response<reqwest::Body> = self.call(command).await?.into();
        Ok(Body(answer.into_body()))
    }

    /// Reads a whole DAG as a CAR file. Kubo does not search the network for blocks that it lacks.
    pub async fn export(&self, root: &Cid) -> Result<Body, String> {
        self.stream(&format!("dag/export?arg={root}&offline=true&progress=false")).await
    }

    pub async fn block(&self, cid: &Cid) -> Result<Bytes, String> {
        let mut body = self.stream(&format!("block/get?arg={cid}&offline=true")).await?;
        let mut block = BytesMut::new();
        while let Some(data) = body.next().await? {
            if block.len() > MAX_BLOCK_BYTES {
                return Err("the block is too large".to_owned());
            }
            block.extend_from_slice(&data);
        }
        Ok(block.freeze())
    }
}

impl BlockSource for Rpc {
    async fn blocks(&self, cids: Vec<Cid>) -> pinfold_common::Result<Vec<Verified>> {
        let data = self.block(&cids[0]).await.map_err(Error::unavailable)?;
        Ok(vec![Verified::check(cids[0], data)?])
    }
}

impl Kubo {
    /// Connects to the RPC API at a multiaddress, `host:port` or a URL.
    pub async fn connect(address: &str, token_file: Option<&Path>) -> Outcome<Kubo> {
        let mut server = ServerAddress::parse(address, DEFAULT_PORT)
            .map_err(|error| Failure::local("reading the address", error))?;
        server.path = server.path.trim_end_matches("/api/v0").to_owned();
        let client = http::client(&server, token_file)?;
        let mut kubo = Kubo {
            rpc: Rpc { client, server },
            addresses: Vec::new(),
            modes: vec![PinMode::Direct, PinMode::Recursive],
            running: None,
            added: None,
            id: String::new(),
            files: None,
        };
        let identity: Identity = kubo.rpc.json("id").await.map_err(failed)?;
        kubo.id = identity.id;
        kubo.addresses = identity.addresses.unwrap_or_default();
        // Put loopback addresses last. IPFS nodes try only the first few addresses, and loopback addresses work only on
        // this machine.
        kubo.addresses.sort_by_key(|text| text.starts_with("/ip4/127.") || text.starts_with("/ip6/::1/"));
        Ok(kubo)
    }

    /// Lists the root of the mutable files as if the node had pinned it.
    pub fn add_files(&mut self, cid: String) {
        self.files = Some(cid.clone());
        self.added =
            Some(Found { cid, name: "mutable files".to_owned(), origins: self.addresses.clone(), ..Found::default() });
    }

    /// Whether the last page has been returned, which has the mutable files if they are imported.
    pub fn has_listed_all(&self) -> bool {
        self.modes.is_empty() && self.added.is_none()
    }

    /// Returns the next pins: first the recursive ones, then the direct ones.
    pub async fn next_page(&mut self) -> Outcome<Option<Vec<Found>>> {
        loop {
            if let Some(lines) = &mut self.running {
                let page = lines.next_page(&self.addresses).await?;
                if !page.is_empty() {
                    return Ok(Some(page));
                }
            }
            let Some(mode) = self.modes.pop() else { return Ok(self.added.take().map(|pin| vec![pin])) };
            let body = self
                .rpc
                .stream(&format!("pin/ls?type={}&stream=true&names=true", mode.name()))
                .await
                .map_err(failed)?;
            self.running = Some(Lines { mode, body, received: BytesMut::new() });
        }
    }
}

impl Lines {
    /// Returns up to `PAGE_PINS` pins, or an empty page after the last pin.
    async fn next_page(&mut self, addresses: &[String]) -> Outcome<Vec<Found>> {
        let mut page = Vec::new();
        while page.len() < PAGE_PINS
            && let Some(line) = self.next().await?
        {
            let PinLine { cid, name } = serde_json::from_slice(&line).map_err(failed)?;
            page.push(Found { cid, name, origins: addresses.to_vec(), mode: self.mode, ..Found::default() });
        }
        Ok(page)
    }

    async fn next(&mut self) -> Outcome<Option<BytesMut>> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.received.split_to(end + 1)));
            }
            if self.received.len() > MAX_LINE_BYTES {
                return Err(failed("a line of the response is too long"));
            }
            let Some(data) = self.body.next().await.map_err(failed)? else {
                let rest = std::mem::take(&mut self.received);
                return Ok((!rest.trim_ascii().is_empty()).then_some(rest));
            };
            self.received.extend_from_slice(&data);
        }
    }
}
