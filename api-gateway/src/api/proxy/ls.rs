//! Handles the call `ls`, which lists directories.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{BlockSource as _, list, load};
use ipfs_unixfs::{EntityKind, Link, codec};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use serde::Serialize;

use super::Call;
use super::cid_text::CidText;
use super::files::end_of;
use super::respond::{self, Answer};
use super::stat::mode_in_go;
use crate::operations::PathReader;

/// Number of entries whose blocks are read at the same time.
const PARALLEL_READS: usize = 8;

/// Maximum number of entries of a sharded directory that are sorted by name.
const MAX_SORTED: usize = 100_000;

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
    /// The permissions and the type, as Go has them. 0 if the entry has no permissions.
    mode: u32,
    mod_time: Timestamp,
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    AsStored,
    ByName,
}

impl Call<'_> {
    /// Lists directories. For a file, the list is empty.
    pub(super) async fn ls(&self) -> Result<Answer> {
        let needs_details = self.query.flag("resolve-type", true)? || self.query.flag("size", true)?;
        let detail = if needs_details { Detail::TypesAndSizes } else { Detail::NamesOnly };
        let blocks = self.blocks()?;
        let cids = self.cids;
        let order = if self.query.flag("stream", false)? { Order::AsStored } else { Order::ByName };
        let paths = self.arguments()?.to_vec();
        let opened = stream::iter(paths).then(move |path| {
            let blocks = blocks.clone();
            async move {
                let cid = end_of(&blocks, &path).await?;
                Ok::<_, Error>((path, entries(blocks, cid, order, detail, cids).await?))
            }
        });

        if order == Order::AsStored {
            let lines = opened.map_ok(|(path, links)| {
                links.map_ok(move |link| {
                    let object = Object { hash: path.clone(), links: [link] };
                    Bytes::from(to_go_json(&Listed { objects: [object] }))
                })
            });
            return respond::lines(lines.try_flatten().boxed()).await;
        }

        let objects = opened.enumerate().map(|(at, opened)| {
            let (path, links) = opened?;
            let path = serde_json::Value::from(path);
            let start = if at == 0 { "{\"Objects\":[" } else { "," };
            let links = links.map_ok(|link| to_go_json(&link));
            Ok::<_, Error>(respond::list(format!("{start}{{\"Hash\":{path},\"Links\":["), links, "]}"))
        });
        let end = stream::iter([Ok(Bytes::from_static(b"]}\n"))]);
        respond::pieces(objects.try_flatten().chain(end).boxed()).await
    }
}

type Links = BoxStream<'static, Result<LinkObject>>;

/// Returns the entries of a directory, or no entries for a file.
async fn entries(blocks: PathReader, cid: Cid, order: Order, detail: Detail, cids: CidText) -> Result<Links> {
    let kind = load(&blocks, &cid).await?.kind;
    if let EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) = kind {
        return Ok(stream::empty().boxed());
    }
    let mut links = list(blocks.clone(), kind).boxed().fuse();
    let mut first = Vec::new();
    let mut memory = blocks.memory().reservation();
    let mut name_bytes = 0;
    while order == Order::ByName
        && first.len() < MAX_SORTED
        && let Some(link) = links.try_next().await?
    {
        // The name is copied, because a reference would keep its whole block in memory.
        name_bytes += link.name.len();
        first.push(Link { name: Bytes::copy_from_slice(&link.name), ..link });
        memory.resize(first.capacity() * size_of::<Link>() + name_bytes);
    }
    first.sort_by(|one, other| one.name.cmp(&other.name));

    let described = stream::iter(first).map(Ok).chain(links).map(move |link| {
        let blocks = blocks.clone();
        // The closure owns the reservation, so that it lasts as long as the stream.
        let _counted = &memory;
        async move { describe(&blocks, link?, detail, cids).await }.boxed()
    });
    Ok(described.buffered(PARALLEL_READS).boxed())
}

async fn describe(blocks: &PathReader, link: Link, detail: Detail, cids: CidText) -> Result<LinkObject> {
    let mut object = LinkObject {
        name: String::from_utf8_lossy(&link.name).into_owned(),
        hash: cids.write(&link.cid),
        size: 0,
        r#type: 0,
        target: String::new(),
        mode: 0,
        mod_time: Timestamp::default(),
    };
    // The link to a raw block contains the size of the block, so the block need not be read.
    if link.cid.codec() == codec::RAW {
        return Ok(LinkObject { size: link.dag_bytes, r#type: FILE, ..object });
    }
    if detail == Detail::NamesOnly {
        return Ok(object);
    }
    let entity = load(blocks, &link.cid).await?;
    object.mode = mode_in_go(&entity);
    if let Some(time) = entity.attributes.mtime {
        object.mod_time = Timestamp { seconds: time.seconds, nanos: time.nanoseconds };
    }
    Ok(match entity.kind {
        EntityKind::File(node) => LinkObject { size: node.size_bytes(), r#type: FILE, ..object },
        EntityKind::Directory(_) | EntityKind::Shard(_) => LinkObject { r#type: DIRECTORY, ..object },
        EntityKind::Symlink { target } => {
            LinkObject { size: target.len() as u64, r#type: SYMLINK, target: target.to_string(), ..object }
        }
        EntityKind::Other(_) => object,
    })
}
