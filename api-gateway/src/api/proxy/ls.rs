//! Handles the call `ls`, which lists directories.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{list, load};
use ipfs_unixfs::{EntityKind, Link, codec};
use pinfold_common::json::to_go_json;
use pinfold_common::{Cid, Error, Result};
use serde::Serialize;

use super::Call;
use super::files::end_of;
use super::respond::{self, Answer};
use crate::operations::ClusterBlocks;

/// Number of entries whose blocks are read at the same time.
const PARALLEL_READS: usize = 8;

const DIRECTORY: u8 = 1;
const FILE: u8 = 2;
const SYMLINK: u8 = 4;

/// An entry of a directory.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinkObject {
    name: String,
    hash: String,
    size: u64,
    /// Type of the entry, as a number from UnixFS. 0 if the client did not ask for types.
    r#type: u8,
    target: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    objects: [Object; 1],
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    hash: String,
    links: [LinkObject; 1],
}

/// Level of detail of the entries in the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    NamesOnly,
    TypesAndSizes,
}

impl Call<'_> {
    /// Lists directories. For a file, the list is empty.
    pub(super) async fn ls(&self) -> Result<Answer> {
        let detail = match self.query.flag("resolve-type", true)? || self.query.flag("size", true)? {
            true => Detail::TypesAndSizes,
            false => Detail::NamesOnly,
        };
        let blocks = self.blocks()?;
        let paths = self.arguments()?.to_vec();
        let opened = stream::iter(paths).then(move |path| {
            let blocks = blocks.clone();
            async move {
                let cid = end_of(&blocks, &path).await?;
                Ok::<_, Error>((cid, entries(blocks, cid, detail).await?))
            }
        });
        if self.query.flag("stream", false)? {
            let lines = opened.map_ok(|(cid, links)| {
                links.map_ok(move |link| {
                    let object = Object { hash: cid.to_string(), links: [link] };
                    Bytes::from(to_go_json(&Listed { objects: [object] }))
                })
            });
            return respond::lines(lines.try_flatten().boxed()).await;
        }
        let objects = opened.enumerate().map(|(at, opened)| {
            let (cid, links) = opened?;
            let start = if at == 0 { "{\"Objects\":[" } else { "," };
            let links = links.map_ok(|link| to_go_json(&link));
            Ok::<_, Error>(respond::list(format!("{start}{{\"Hash\":\"{cid}\",\"Links\":["), links, "]}"))
        });
        let end = stream::iter([Ok(Bytes::from_static(b"]}\n"))]);
        respond::pieces(objects.try_flatten().chain(end).boxed()).await
    }
}

type Links = BoxStream<'static, Result<LinkObject>>;

/// Returns the entries of a directory, or no entries for a file.
async fn entries(blocks: ClusterBlocks, cid: Cid, detail: Detail) -> Result<Links> {
    let kind = load(&blocks, &cid).await?.kind;
    if let EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) = kind {
        return Ok(stream::empty().boxed());
    }
    let described = list(blocks.clone(), kind).map(move |link| {
        let blocks = blocks.clone();
        async move { describe(&blocks, link?, detail).await }.boxed()
    });
    Ok(described.buffered(PARALLEL_READS).boxed())
}

async fn describe(blocks: &ClusterBlocks, link: Link, detail: Detail) -> Result<LinkObject> {
    let (size, kind, target) = match detail {
        Detail::NamesOnly => (0, 0, String::new()),
        // The link to a raw block contains the size of the block, so the block need not be read.
        Detail::TypesAndSizes if link.cid.codec() == codec::RAW => (link.dag_bytes, FILE, String::new()),
        Detail::TypesAndSizes => match load(blocks, &link.cid).await?.kind {
            EntityKind::File(node) => (node.size_bytes(), FILE, String::new()),
            EntityKind::Directory(_) | EntityKind::Shard(_) => (0, DIRECTORY, String::new()),
            EntityKind::Symlink { target } => (target.len() as u64, SYMLINK, target),
            EntityKind::Other(_) => (0, 0, String::new()),
        },
    };
    let name = String::from_utf8_lossy(&link.name).into_owned();
    Ok(LinkObject { name, hash: link.cid.to_string(), size, r#type: kind, target })
}
