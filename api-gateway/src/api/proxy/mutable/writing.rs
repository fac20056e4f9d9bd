//! Handles `files/write`. A file is always imported whole, so a write into it reads what stays of the old one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::EntryKind;
use ipfs_unixfs::edit::{Change, IfExists, Path};
use ipfs_unixfs::{Attributes, Mtime};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};

use super::reading::read_part;
use super::{MISSING, Place, failure, in_kubos_words, not_a_file, to};
use crate::api::proxy::Call;
use crate::api::proxy::respond::{self, Answer};
use crate::api::proxy::upload::Files;
use crate::operations::{Folder, Found, NewFile};

/// Maximum number of zeros between the end of a file and the offset of a write.
const MAX_GAP_BYTES: u64 = 1 << 30;
static ZEROS: [u8; 64 * 1024] = [0; _];

type Data = BoxStream<'static, Result<Bytes>>;

fn zeros(bytes: u64) -> Data {
    let piece = move |start: u64| Ok(Bytes::from_static(&ZEROS[..(bytes - start).min(ZEROS.len() as u64) as usize]));
    stream::iter((0..bytes).step_by(ZEROS.len())).map(piece).boxed()
}

/// Drops what follows the first `limit` bytes, and counts the others in `taken`.
fn limited(data: Data, limit: u64, taken: Arc<AtomicU64>) -> Data {
    let cut = move |mut piece: Bytes| {
        piece.truncate(usize::try_from(limit - taken.load(Ordering::Relaxed)).unwrap_or(usize::MAX));
        taken.fetch_add(piece.len() as u64, Ordering::Relaxed);
        piece
    };
    data.map_ok(cut).boxed()
}

/// The content of a file after a write at `offset`.
async fn content(tree: &Folder, path: &Path, old: Option<&Found>, offset: u64, data: Data, limit: u64) -> Result<Data> {
    let gap_bytes = offset.saturating_sub(old.map_or(0, Found::size_bytes));
    if gap_bytes > MAX_GAP_BYTES {
        return Err(Error::invalid(format!("parameter offset invalid: more than {MAX_GAP_BYTES} bytes past the end")));
    }
    let written = Arc::new(AtomicU64::new(0));
    let new = zeros(gap_bytes).chain(limited(data, limit, written.clone()));
    let Some(old) = old.cloned() else { return Ok(new.boxed()) };

    let before = read_part(tree.blocks.clone(), path, &old, 0..offset).await?;
    let (blocks, path) = (tree.blocks.clone(), path.clone());
    let after = async move {
        let start = offset.saturating_add(written.load(Ordering::Relaxed));
        read_part(blocks, &path, &old, start..u64::MAX).await
    };
    Ok(before.chain(new).chain(stream::once(after).try_flatten()).boxed())
}

impl Call<'_> {
    pub(in crate::api::proxy) async fn files_write(&self, body: Body) -> Result<Answer> {
        let data = Files::read(&self.parts.headers, body, self.operations.upload_budget())?.first_stream().await?;
        let path = Place::parse(self.argument()?)?.path;
        let offset = self.integer("offset")?.unwrap_or(0_u64);
        let limit = self.integer("count")?.unwrap_or(u64::MAX);
        let truncates = self.query.flag("truncate", false)?;

        let tree = self.operations.tree_to_edit(&self.user).await?;
        let old = tree.find(&path).await?;
        match &old {
            Some(found) if !matches!(found.kind, EntryKind::File { .. }) => return Err(not_a_file(&path)),
            None if !self.query.flag("create", false)? => return Err(failure(MISSING)),
            Some(_) | None => {}
        }
        let mut file = self.new_file(&tree, &path, old.as_ref())?;
        if !truncates {
            file.before.push(Change::Expect { path: path.clone(), cid: old.as_ref().map(|found| found.cid) });
        }
        let data = content(&tree, &path, old.as_ref().filter(|_| !truncates), offset, data, limit).await?;
        let written = self.operations.put_file(&self.user, &tree.name, file, data).await;
        written.map_err(|error| in_kubos_words(error, ""))?;
        Ok(respond::nothing())
    }

    /// As in Kubo, a file keeps its mode and its CID version, and a time that it has moves on.
    fn new_file(&self, tree: &Folder, path: &Path, old: Option<&Found>) -> Result<NewFile> {
        let (given, had) = (self.attributes()?, old.map(|found| found.attributes).unwrap_or_default());
        let now = Mtime { seconds: Timestamp::now().seconds, nanoseconds: 0 };
        let attributes = Attributes { mode: given.mode.or(had.mode), mtime: given.mtime.or(had.mtime.map(|_| now)) };
        let destination = to(path, IfExists::Merge, self.query.flag("parents", false)?);
        let mut file = NewFile::new(&tree.name, destination, attributes)?;

        file.shape.hash = self.query.get("hash").to_ascii_lowercase();
        let needs_version_1 = !["", "sha2-256"].contains(&file.shape.hash.as_str())
            || old.is_some_and(|found| found.cid.version() == cid::Version::V1);
        file.shape.cid_version = self.integer("cid-version")?.unwrap_or(needs_version_1.into());
        if !self.query.get("raw-leaves").is_empty() && attributes == Attributes::default() {
            file.shape.raw_leaves = Some(self.query.flag("raw-leaves", false)?);
        }
        Ok(file)
    }
}
