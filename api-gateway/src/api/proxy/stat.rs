//! Handles the calls that measure content: `dag/stat` and `files/stat`.

use ipfs_unixfs::content::{ReadError, Traversal, Visited, read_block};
use ipfs_unixfs::{Entity, EntityKind, codec, dag_pb_links};
use pinfold_common::{Cid, Code, Error, Result};
use serde::Serialize;

use super::Call;
use super::files::{end_of, is_immutable};
use super::respond::{self, Answer};
use crate::api::multipart::go_mode;
use crate::operations::PathReader;

/// The bits for the type of a file in Go.
const GO_DIRECTORY: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    unique_blocks: u64,
    #[serde(skip_serializing_if = "is_default")]
    total_size: u64,
    /// Size of the blocks that would be stored again if the DAGs shared nothing.
    #[serde(skip_serializing_if = "is_default")]
    shared_size: u64,
    #[serde(skip_serializing_if = "is_default")]
    ratio: f32,
    dag_stats: Vec<DagStat>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DagStat {
    cid: String,
    #[serde(skip_serializing_if = "is_default")]
    size: u64,
    num_blocks: u64,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct FileStat {
    hash: String,
    size: u64,
    cumulative_size: u64,
    /// Number of links of the root block.
    blocks: usize,
    r#type: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    with_locality: bool,
    /// Whether the cluster has all blocks.
    #[serde(skip_serializing_if = "is_default")]
    local: bool,
    #[serde(skip_serializing_if = "is_default")]
    size_local: u64,
    #[serde(skip_serializing_if = "is_default")]
    mtime: i64,
    #[serde(skip_serializing_if = "is_default")]
    mtime_nsecs: u32,
    /// In octal digits.
    #[serde(skip_serializing_if = "is_default")]
    mode: String,
}

impl Call<'_> {
    pub(super) async fn dag_stat(&self) -> Result<Answer> {
        let mut summary = Summary::default();
        let mut in_any_dag = Visited::default();
        for path in self.arguments()? {
            let blocks = self.blocks()?;
            let root = end_of(&blocks, path).await?;
            let mut stat = DagStat { cid: self.cids.write(&root), size: 0, num_blocks: 0 };
            let count = |cid: &Cid, bytes: u64| {
                stat.size += bytes;
                stat.num_blocks += 1;
                if in_any_dag.add_cid(cid, 0)? {
                    summary.total_size += bytes;
                    summary.unique_blocks += 1;
                } else {
                    summary.shared_size += bytes;
                }
                Ok(())
            };
            if let Some(missing) = visit_all(blocks, root, count).await? {
                return Err(missing);
            }
            summary.dag_stats.push(stat);
        }
        if summary.total_size > 0 {
            summary.ratio = (summary.total_size + summary.shared_size) as f32 / summary.total_size as f32;
        }
        Ok(respond::json(&summary))
    }

    pub(super) async fn files_stat(&self) -> Result<Answer> {
        let path = self.argument()?;
        let blocks = self.blocks()?;
        let cid = if is_immutable(path) { end_of(&blocks, path).await? } else { self.find_mutable(path).await?.1.cid };
        let data = read_block(&blocks, &cid).await?.into_data();
        let entity = Entity::decode(&cid, &data)?;
        let links = if cid.codec() == codec::DAG_PB { dag_pb_links(&cid, &data)? } else { Vec::new() };

        let (kind, size, default_mode) = match &entity.kind {
            EntityKind::File(node) => ("file", node.size_bytes(), 0),
            EntityKind::Symlink { target } => ("file", target.len() as u64, GO_SYMLINK | 0o777),
            EntityKind::Directory(_) | EntityKind::Shard(_) => ("directory", 0, 0),
            EntityKind::Other(_) => return Err(Error::invalid("not unixfs node (proto or raw)")),
        };
        let mode = [mode_in_go(&entity), default_mode].into_iter().find(|mode| *mode != 0);
        let mut stat = FileStat {
            hash: self.cids.write(&cid),
            size,
            cumulative_size: links.iter().fold(data.len() as u64, |sum, link| sum.saturating_add(link.dag_bytes)),
            blocks: links.len(),
            r#type: kind,
            mtime: entity.attributes.mtime.map_or(0, |time| time.seconds),
            mtime_nsecs: entity.attributes.mtime.map_or(0, |time| time.nanoseconds),
            mode: mode.map(|mode| format!("{mode:04o}")).unwrap_or_default(),
            ..FileStat::default()
        };

        if self.query.flag("with-local", false)? {
            let mut size_local = 0;
            let count = |_: &Cid, bytes| {
                size_local += bytes;
                Ok(())
            };
            let local = visit_all(blocks.offline(), cid, count).await?.is_none();
            // Kubo counts a block once for each link to it, so that the sizes are equal if nothing is missing.
            let size_local = if local { stat.cumulative_size } else { size_local };
            stat = FileStat { with_locality: true, local, size_local, ..stat };
        }
        Ok(respond::json(&stat))
    }
}

/// Passes the CID and the size of each block of a DAG to `visit`, once. Returns the error of the first missing block.
pub(super) async fn visit_all(
    blocks: PathReader,
    root: Cid,
    mut visit: impl FnMut(&Cid, u64) -> Result<()>,
) -> Result<Option<Error>> {
    let is_offline = blocks.is_offline();
    let mut traversal = Traversal::new(blocks, root);
    let mut seen = Visited::default();
    let mut missing = None;
    loop {
        match traversal.next().await {
            Ok(Some((edge, block))) => {
                visit(block.cid(), block.data().len() as u64)?;
                traversal.descend(&edge, &block, |child| seen.add_cid(child, 0))?;
                traversal.set_caller_bytes(2 * seen.size_bytes());
            }
            Ok(None) => return Ok(missing),
            // The search for each further block would take as long.
            Err(ReadError::Source(error)) if error.code == Code::NotFound && !is_offline => return Ok(Some(error)),
            Err(ReadError::Source(error)) if error.code == Code::NotFound => {
                if missing.is_none() {
                    missing = Some(error);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The permissions and the type of an entry, as Go has them. 0 if the entry has no permissions.
pub(super) fn mode_in_go(entity: &Entity) -> u32 {
    let kind = match entity.kind {
        EntityKind::Directory(_) | EntityKind::Shard(_) => GO_DIRECTORY,
        EntityKind::Symlink { .. } => GO_SYMLINK,
        EntityKind::File(_) | EntityKind::Other(_) => 0,
    };
    match entity.attributes.mode.map(go_mode) {
        None | Some(0) => 0,
        Some(mode) => mode | kind,
    }
}
