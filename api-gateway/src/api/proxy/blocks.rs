//! Handles the calls `block/…`, which read and store single blocks.

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::content::read_block;
use ipfs_unixfs::{Block, HashFunction, check_bounds, codec, links};

use pinfold_common::formats::json::{append_go_json, to_go_json};
use pinfold_common::ids::shorten;
use pinfold_common::{Cid, Code, Error, Result};
use serde::Serialize;
use serde_json::json;

use super::Call;
use super::cid_text::CidText;
use super::files::end_of;
use super::pins::all_kept;
use super::respond::{self, Answer};
use super::upload::{File, Files};
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::{AddParams, Placing};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BlockObject {
    key: String,
    size: usize,
}

/// How to compute the CID of a block: CID version, codec and hash function.
#[derive(Clone, Copy)]
struct BlockFormat {
    version: cid::Version,
    codec: u64,
    hash: HashFunction,
}

impl BlockFormat {
    fn cid(self, data: &[u8]) -> Result<Cid> {
        let hash = self.hash.digest(data);
        match self.version {
            cid::Version::V0 => Cid::new_v0(hash).map_err(|error| Error::invalid(format!("CID version 0: {error}"))),
            cid::Version::V1 => Ok(Cid::new_v1(self.codec, hash)),
        }
    }
}

/// Adds single blocks to the cluster.
#[derive(Clone)]
pub(super) struct BlockStore {
    operations: Operations,
    user: User,
    params: AddParams,
    pub cids: CidText,
}

impl BlockStore {
    /// Stores a block. Fails if it is too large, or if its links cannot be decoded.
    pub async fn store(&self, cid: Cid, data: Bytes) -> Result<()> {
        let checked = check_bounds(&cid, &data).and_then(|()| links(&cid, &data));
        checked.map_err(|error| Error::invalid(error.to_string()))?;
        self.operations.add_block(&self.user, self.params.clone(), Block { cid, data }).await.map(drop)
    }
}

impl Call<'_> {
    pub(super) async fn block_get(&self) -> Result<Answer> {
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, self.argument()?).await?;
        let data = read_block(&blocks, &cid).await?.into_data();
        let size = data.len() as u64;
        respond::data(stream::iter([Ok::<_, Error>(data)]).boxed(), "application/vnd.ipld.raw", Some(size)).await
    }

    pub(super) async fn block_stat(&self) -> Result<Answer> {
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, self.argument()?).await?;
        let size = read_block(&blocks, &cid).await?.data().len();
        Ok(respond::json(&BlockObject { key: self.cids.write(&cid), size }))
    }

    pub(super) async fn block_put(&self, body: Body) -> Result<Answer> {
        let format = self.block_format()?;
        let store = self.block_store()?;
        let files = Files::read(&self.parts.headers, body, self.operations.upload_budget())?;
        respond::lines(files.process(move |file| put(file, store.clone(), format))).await
    }

    /// As in Kubo, a block that stays does not fail the call.
    pub(super) async fn block_rm(&self) -> Result<Answer> {
        let ignores_absent = self.query.flag("force", false)?;
        let is_quiet = self.query.flag("quiet", false)?;
        let mut lines = Vec::new();
        for path in self.arguments()? {
            let cid = self.cid_of(path).await?;
            let hash = self.cids.write(&cid);
            let failure = self.operations.remove_block(&self.user, &cid).await.err();
            match failure.filter(|error| !ignores_absent || error.code != Code::NotFound) {
                Some(error) => append_go_json(&mut lines, &json!({"Hash": hash, "Error": error.message})),
                None if is_quiet => {}
                None => append_go_json(&mut lines, &json!({"Hash": hash})),
            }
        }
        respond::lines(stream::iter([Ok(Bytes::from(lines))]).boxed()).await
    }

    /// Returns a store for the blocks of this call. Without `pin=true`, blocks are stored only on this peer, because
    /// the client is probably uploading a DAG to it block by block.
    pub(super) fn block_store(&self) -> Result<BlockStore> {
        let no_pin = !self.query.flag("pin", false)?;
        let mut params = AddParams {
            no_pin,
            keeps_unpinned: self.config.keeps_unpinned,
            placing: Placing { local: no_pin, ..Placing::default() },
            kept: all_kept(),
            ..AddParams::default()
        };
        if let Some(name) = self.pin_name()? {
            params.pin.name = name;
            params.kept.name = false;
        }
        Ok(BlockStore { operations: self.operations.clone(), user: self.user.clone(), params, cids: self.cids })
    }

    fn block_format(&self) -> Result<BlockFormat> {
        let mut hash = self.hash("mhtype")?;
        if let Some(bytes) = self.integer::<i64>("mhlen")?.and_then(|bytes| usize::try_from(bytes).ok()) {
            let unusable =
                || Error::invalid(format!("parameter mhlen: this hash function has no secure digest of {bytes} bytes"));
            hash = hash.with_length(bytes).ok_or_else(unusable)?;
        }
        // `format` is the deprecated predecessor of `cid-codec`.
        let (version, name) = match (self.query.get("format"), self.query.get("cid-codec")) {
            (format, name) if !format.is_empty() && !matches!(name, "" | "raw") => {
                return Err(Error::invalid("parameters format and cid-codec: only one of them is allowed"));
            }
            ("v0", _) => (cid::Version::V0, "dag-pb"),
            ("protobuf", _) => (cid::Version::V1, "dag-pb"),
            ("cbor", _) => (cid::Version::V1, "dag-cbor"),
            ("", "") => (cid::Version::V1, "raw"),
            ("", name) | (name, _) => (cid::Version::V1, name),
        };
        Ok(BlockFormat { version, codec: codec_of_name("cid-codec", name)?, hash })
    }

    /// Returns the hash function that a parameter names.
    pub(super) fn hash(&self, parameter: &str) -> Result<HashFunction> {
        HashFunction::of_name(self.query.get(parameter))
            .map_err(|error| error.context(format!("parameter {parameter}")))
    }
}

pub(super) fn codec_of_name(parameter: &str, name: &str) -> Result<u64> {
    codec::of_name(name)
        .ok_or_else(|| Error::invalid(format!("parameter {parameter}: unknown codec {:?}", shorten(name))))
}

/// Stores the content of a file as a block, and describes the block.
async fn put(file: File, store: BlockStore, format: BlockFormat) -> Result<Bytes> {
    let data = file.content().await?;
    let cid = format.cid(&data)?;
    let size = data.len();
    store.store(cid, data).await?;
    Ok(to_go_json(&BlockObject { key: store.cids.write(&cid), size }).into())
}
