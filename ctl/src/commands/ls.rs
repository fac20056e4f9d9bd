//! `ctl ls <path>`: lists the entries of a folder.

use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{ReadError, list, load};
use ipfs_unixfs::{EntityKind, Link, codec};
use serde::Serialize;

use crate::cli::{ContentPath, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::content::{ClusterBlocks, explain, resolve};
use crate::output;

/// Number of entries that are looked up in parallel.
const PARALLEL_LOOKUPS: usize = 16;

#[derive(Serialize)]
struct EntryJson {
    name: String,
    cid: String,
    #[serde(rename = "type")]
    kind: Kind,
    /// Size of a file in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// Target of a symlink.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    File,
    Folder,
    Link,
    Other,
}

pub async fn run(client: &Client, encoding: Encoding, path: &ContentPath) -> Outcome {
    let blocks = ClusterBlocks::new(client);
    let (resolved, entity) = resolve(&blocks, path).await?;
    match entity.kind {
        kind @ (EntityKind::Directory(_) | EntityKind::Shard(_)) => {
            let entries = list(blocks.clone(), kind).map(|link| describe(&blocks, link)).buffered(PARALLEL_LOOKUPS);
            let mut entries = std::pin::pin!(entries);
            while let Some(entry) = entries.try_next().await.map_err(|error| explain(path, error))? {
                print(encoding, &entry)?;
            }
            Ok(())
        }
        kind @ (EntityKind::File(_) | EntityKind::Symlink { .. }) => {
            let name = path.segments.last().cloned().unwrap_or_default();
            print(encoding, &entry(name, resolved.cid.to_string(), &kind))
        }
        EntityKind::Other(_) => {
            Err(Failure::local(format!("listing {path}"), "this is not a folder; use `ctl export` to save it"))
        }
    }
}

/// Describes an entry. Reads its first block to find out the type, except for raw blocks, which are always files.
async fn describe(blocks: &ClusterBlocks, link: Result<Link, ReadError>) -> Result<EntryJson, ReadError> {
    let link = link?;
    let name = String::from_utf8_lossy(&link.name).into_owned();
    if link.cid.codec() == codec::RAW {
        let size = Some(link.dag_bytes);
        return Ok(EntryJson { name, cid: link.cid.to_string(), kind: Kind::File, size, target: None });
    }
    Ok(entry(name, link.cid.to_string(), &load(blocks, &link.cid).await?.kind))
}

fn entry(name: String, cid: String, kind: &EntityKind) -> EntryJson {
    let (kind, size, target) = match kind {
        EntityKind::File(node) => (Kind::File, Some(node.size_bytes()), None),
        EntityKind::Directory(_) | EntityKind::Shard(_) => (Kind::Folder, None, None),
        EntityKind::Symlink { target } => (Kind::Link, None, Some(target.to_string())),
        EntityKind::Other(_) => (Kind::Other, None, None),
    };
    EntryJson { name, cid, kind, size, target }
}

fn print(encoding: Encoding, entry: &EntryJson) -> Outcome {
    if encoding == Encoding::Json {
        return output::print_json(entry);
    }
    let size = entry.size.map_or_else(|| "-".to_owned(), |size| size.to_string());
    let name = output::one_line(&entry.name);
    let suffix = match (entry.kind, &entry.target) {
        (Kind::Folder, _) => "/".to_owned(),
        (Kind::Link, Some(target)) => format!(" -> {}", output::one_line(target)),
        (Kind::File | Kind::Link | Kind::Other, _) => String::new(),
    };
    output::print(&format!("{} {size:>10} {name}{suffix}\n", entry.cid))
}
