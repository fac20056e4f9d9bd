//! Handles the calls `dag/…` and `resolve`.

use std::future::ready;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::content::{Duplicates, Resolved, Scope, read_block, write_car};
use ipfs_unixfs::{codec, convert};
use multihash_codetable::{Code as Hash, MultihashDigest as _};
use pinfold_common::json::to_go_json;
use pinfold_common::{Cid, Error, Result};
use serde::Serialize;

use super::Call;
use super::blocks::{BlockStore, codec_of_name};
use super::files::end_of;
use super::pins::all_kept;
use super::respond::{self, Answer};
use super::upload::{File, Files};
use crate::auth::User;
use crate::operations::add::{AddParams, Event, Format};
use crate::operations::{Operations, follow};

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

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Imported {
    root: Root,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Root {
    cid: LinkObject,
    /// Why the root could not be pinned. Always empty, because the whole call fails in this case.
    pin_error_msg: &'static str,
}

impl Call<'_> {
    /// Sends a DAG as a CAR file.
    pub(super) async fn dag_export(&self) -> Result<Answer> {
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, self.argument()?).await?;
        let resolved = Resolved { cid, roots: vec![cid], proof: Vec::new(), remainder: Vec::new() };
        let archive = write_car(blocks, &resolved, Scope::All, Duplicates::Omit);
        respond::data(archive.boxed(), "application/vnd.ipld.car", None).await
    }

    /// Sends the IPLD document in a block, as DAG-JSON or in another codec.
    pub(super) async fn dag_get(&self) -> Result<Answer> {
        let to = self.codec("output-codec", codec::DAG_JSON)?;
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, self.argument()?).await?;
        let document = convert(read_block(&blocks, &cid).await?.data(), cid.codec(), to)?;
        let document = self.memory.hold(document.into());
        respond::data(stream::iter([Ok::<_, Error>(document)]).boxed(), "text/plain", None).await
    }

    pub(super) async fn dag_resolve(&self) -> Result<Answer> {
        let resolved = follow(&self.blocks()?, self.argument()?).await?;
        let rem_path = resolved.remainder.join("/");
        Ok(respond::json(&Resolution { cid: LinkObject::new(&resolved.cid), rem_path }))
    }

    pub(super) async fn resolve(&self) -> Result<Answer> {
        let cid = end_of(&self.blocks()?, self.argument()?).await?;
        Ok(respond::json(&PathObject { path: format!("/ipfs/{cid}") }))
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
        self.refuse_parameters(&["stats"])?;
        let params = AddParams {
            format: Format::Car,
            no_pin: !self.query.flag("pin-roots", true)?,
            kept: all_kept(),
            ..AddParams::default()
        };
        let importer = Importer { operations: self.operations.clone(), user: self.user.clone(), params };
        let files = Files::read(&self.parts.headers, body, self.operations.upload_budget())?;
        respond::lines(files.process(move |file| importer.clone().import(file))).await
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
    hash: Hash,
}

/// Stores the document in a file as a block, and returns a line with its CID.
async fn put(file: File, store: BlockStore, format: DocumentFormat) -> Result<Bytes> {
    let document = file.content().await?;
    let data = Bytes::from(convert(&document, format.from, format.to)?);
    let cid = Cid::new_v1(format.to, format.hash.digest(&data));
    store.store(cid, data).await?;
    Ok(to_go_json(&Stored { cid: LinkObject::new(&cid) }).into())
}

#[derive(Clone)]
struct Importer {
    operations: Operations,
    user: User,
    params: AddParams,
}

impl Importer {
    /// Imports a CAR file, and returns a line with its root.
    async fn import(self, file: File) -> Result<Bytes> {
        let is_pinned = !self.params.no_pin;
        let read = |importer| file.send_to(importer);
        let mut running = self.operations.start_add(self.user, ready(Ok(self.params)), read);
        while let Some(Event::Added { .. } | Event::Progress { .. }) = running.events.recv().await {}
        let root = running.finish().await?.root;
        // As in Kubo, only pinned roots are reported.
        if !is_pinned {
            return Ok(Bytes::new());
        }
        let root = Root { cid: LinkObject::new(&root), pin_error_msg: "" };
        Ok(to_go_json(&Imported { root }).into())
    }
}
