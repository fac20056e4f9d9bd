//! Handles the calls `dag/…` and `resolve`.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::content::{Resolved, read_block, write_export};
use ipfs_unixfs::path::encode_value;
use ipfs_unixfs::{HashFunction, codec, convert};

use pinfold_common::formats::json::{append_go_json, to_go_json};
use pinfold_common::{Cid, Error, Result};
use serde::Serialize;

use super::Call;
use super::blocks::{BlockStore, codec_of_name};
use super::cid_text::CidText;
use super::files::end_of;
use super::pins::all_kept;
use super::respond::{self, Answer};
use super::upload::{File, Files};
use crate::api::multipart::{self, Escaping};
use crate::operations::add::{AddParams, CarStats, Event, Format, WithoutRoots};
use crate::operations::clean_path;

/// A link in DAG-JSON.
#[derive(Serialize)]
struct LinkObject {
    #[serde(rename = "/")]
    cid: String,
}

impl LinkObject {
    fn new(cid: &Cid) -> LinkObject {
        LinkObject { cid: cid.to_string() }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Stored {
    cid: LinkObject,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Resolution {
    cid: LinkObject,
    /// Rest of the path, which names a value inside the last block.
    rem_path: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PathObject {
    path: String,
}

/// A line in the response of `dag/import`.
#[derive(Serialize)]
#[serde(rename_all_fields = "PascalCase")]
enum Imported {
    Root {
        cid: LinkObject,
        /// Why the root could not be pinned. Always empty, because the whole call fails in this case.
        pin_error_msg: &'static str,
    },
    Stats {
        block_count: u64,
        block_bytes_count: u64,
    },
}

impl Call<'_> {
    /// Sends a DAG as a CAR file.
    pub(super) async fn dag_export(&self) -> Result<Answer> {
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, self.argument()?).await?;
        // After the header of the file, an error could only break the connection.
        read_block(&blocks, &cid).await?;
        let archive = write_export(blocks, cid);
        respond::data(archive.boxed(), "application/vnd.ipld.car", None).await
    }

    /// Sends the IPLD document in a block, as DAG-JSON or in another codec.
    pub(super) async fn dag_get(&self) -> Result<Answer> {
        let to = self.codec("output-codec", codec::DAG_JSON)?;
        let blocks = self.blocks()?;
        let Resolved { cid, remainder: path, .. } = blocks.follow(self.argument()?).await?;
        let document = encode_value(&read_block(&blocks, &cid).await?, &path, to)?;
        let document = self.memory.hold(document.into());
        respond::data(stream::iter([Ok::<_, Error>(document)]).boxed(), "text/plain", None).await
    }

    pub(super) async fn dag_resolve(&self) -> Result<Answer> {
        let Resolved { cid, remainder: path, .. } = self.blocks()?.follow(self.argument()?).await?;
        Ok(respond::json(&Resolution {
            cid: LinkObject::new(&cid),
            rem_path: path.iter().flat_map(|name| ["/", name]).collect(),
        }))
    }

    pub(super) async fn resolve(&self) -> Result<Answer> {
        let path = &clean_path(self.argument()?)?;
        if path.starts_with("/ipns/") && !self.query.flag("recursive", true)? {
            return Ok(respond::json(&PathObject { path: self.resolve_name(path).await? }));
        }
        let Resolved { cid, remainder: rest, .. } = self.blocks()?.follow(path).await?;
        let root = path.trim_start_matches("/ipfs/");
        let cids =
            if self.query.get("cid-base").is_empty() { CidText::like(root).unwrap_or(self.cids) } else { self.cids };
        let namespace = if path.starts_with("/ipld/") { "/ipld" } else { "/ipfs" };
        let segments = [namespace.to_owned(), cids.write(&cid)].into_iter().chain(rest);
        Ok(respond::json(&PathObject { path: segments.collect::<Vec<_>>().join("/") }))
    }

    /// Stores IPLD documents as blocks.
    pub(super) async fn dag_put(&self, body: Body) -> Result<Answer> {
        let format = DocumentFormat {
            from: self.codec("input-codec", codec::DAG_JSON)?,
            to: self.codec("store-codec", codec::DAG_CBOR)?,
            hash: self.hash("hash")?,
        };
        let store = self.block_store()?;
        let files = Files::read(&self.parts.headers, body, self.operations.upload_budget())?;
        respond::lines(files.process(move |file| put(file, store.clone(), format))).await
    }

    /// Adds the content of CAR files to the cluster.
    pub(super) async fn dag_import(&self, body: Body) -> Result<Answer> {
        let is_pinned = self.query.flag("pin-roots", true)? && !self.query.flag("local-only", false)?;
        let params = AddParams {
            format: Format::Car,
            no_pin: !is_pinned,
            keeps_unpinned: self.config.keeps_unpinned,
            without_roots: WithoutRoots::PinNothing,
            kept: all_kept(),
            ..AddParams::default()
        };
        let boundary = multipart::boundary(&self.parts.headers)?;
        let read = |inputs| multipart::feed(body, boundary, Escaping::Kubo, inputs);
        let mut running = self.operations.start_add(self.user.clone(), ready(Ok(params)), read);
        // Kubo's clients take each line for a successful pin, so the lines wait for the end.
        let mut lines = Vec::new();
        while let Some(event) = running.events.recv().await {
            // As in Kubo, only pinned roots are reported.
            if is_pinned && let Event::Added { cid, .. } = event {
                append_go_json(&mut lines, &Imported::Root { cid: LinkObject::new(&cid), pin_error_msg: "" });
            }
        }
        let CarStats { blocks, bytes } = running.finish().await?.car;
        if self.query.flag("stats", false)? {
            append_go_json(&mut lines, &Imported::Stats { block_count: blocks, block_bytes_count: bytes });
        }
        respond::lines(stream::iter([Ok(lines.into())]).boxed()).await
    }

    fn codec(&self, parameter: &str, default: u64) -> Result<u64> {
        match self.query.get(parameter) {
            "" => Ok(default),
            name => codec_of_name(parameter, name),
        }
    }
}

/// The codec of the uploaded documents (`from`), the codec in which they are stored (`to`), and the hash function of
/// their CIDs.
#[derive(Clone, Copy)]
struct DocumentFormat {
    from: u64,
    to: u64,
    hash: HashFunction,
}

/// Stores the document in a file as a block, and returns a line with its CID.
async fn put(file: File, store: BlockStore, format: DocumentFormat) -> Result<Bytes> {
    let document = file.content().await?;
    let data = Bytes::from(convert(&document, format.from, format.to)?);
    let cid = Cid::new_v1(format.to, format.hash.digest(&data));
    store.store(cid, data).await?;
    Ok(to_go_json(&Stored { cid: LinkObject::new(&cid) }).into())
}
