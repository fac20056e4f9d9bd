//! Handles `files/ls`, `files/read` and `files/flush`.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::EntityKind;
use ipfs_unixfs::content::{load, read_file};
use ipfs_unixfs::edit::{Path, path_text};
use pinfold_common::formats::json::to_go_json;
use pinfold_common::{Error, Result};
use serde::Serialize;
use serde_json::json;

use super::{MISSING, Place, failure, not_a_file};
use crate::api::proxy::Call;
use crate::api::proxy::respond::{self, Answer};
use crate::operations::{ClusterBlocks, Found};

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    name: String,
    /// 1 for a folder.
    r#type: u8,
    size: u64,
    hash: String,
}

impl Listed {
    fn of_name(name: &[u8]) -> Listed {
        Listed { name: String::from_utf8_lossy(name).into_owned(), ..Listed::default() }
    }
}

/// Reads as much of a range as the file has.
pub(super) async fn read_part(
    blocks: ClusterBlocks,
    path: &Path,
    file: &Found,
    range: std::ops::Range<u64>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let EntityKind::File(node) = load(&blocks, &file.cid).await?.kind else { return Err(not_a_file(path)) };
    let end = range.end.min(node.size_bytes());
    Ok(read_file(blocks, &node, range.start.min(end)..end).map_err(Error::from).boxed())
}

impl Call<'_> {
    pub(in crate::api::proxy) async fn files_flush(&self) -> Result<Answer> {
        let (_, found) = self.find_mutable(self.argument_or_root()?).await?;
        Ok(respond::json(&json!({ "Cid": self.cids.write(&found.cid) })))
    }

    pub(in crate::api::proxy) async fn files_ls(&self) -> Result<Answer> {
        let text = self.argument_or_root()?;
        let (tree, found) = self.find_mutable(text).await?;
        let (is_long, cids) = (self.query.flag("long", false)?, self.cids);
        let describe = move |name: &[u8], found: &Found| Listed {
            r#type: found.is_folder().into(),
            size: found.size_bytes(),
            hash: cids.write(&found.cid),
            ..Listed::of_name(name)
        };
        let mut entries = match (found.is_folder(), is_long) {
            (true, true) => {
                tree.describe(tree.links(&found).await?).map_ok(move |(name, found)| describe(&name, &found)).boxed()
            }
            (true, false) => tree.links(&found).await?.map_ok(|link| Listed::of_name(&link.name)).boxed(),
            (false, _) => {
                let name = Place::parse(text)?.path.pop().unwrap_or_default();
                stream::iter([Ok(if is_long { describe(&name, &found) } else { Listed::of_name(&name) })]).boxed()
            }
        };
        let Some(first) = entries.try_next().await? else { return Ok(respond::json(&json!({ "Entries": null }))) };
        let entries = stream::iter([Ok(first)]).chain(entries).map_ok(|entry| to_go_json(&entry));
        respond::pieces(respond::list("{\"Entries\":[", entries, "]}\n")).await
    }

    pub(in crate::api::proxy) async fn files_read(&self) -> Result<Answer> {
        let path = Place::parse(self.argument()?)?.path;
        let offset = self.integer("offset")?.unwrap_or(0_u64);
        let count = self.integer("count")?.unwrap_or(u64::MAX);
        let found = self.operations.tree(&self.user).await?.find(&path).await?;
        let found = found.ok_or_else(|| failure(format!("{}: {MISSING}", path_text(&path))))?;
        let blocks = self.operations.blocks(&self.user, self.memory.clone())?;
        let data = read_part(blocks, &path, &found, offset..offset.saturating_add(count)).await?;
        if offset > found.size_bytes() {
            return Err(failure(format!("offset was past end of file ({offset} > {})", found.size_bytes())));
        }
        respond::data(data, "text/plain", None).await
    }
}
