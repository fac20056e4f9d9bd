//! Handles the calls that read files: `cat` and `get`.

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::content::{Archive, DEFAULT_GZIP_LEVEL, load, read_file, write_archive};
use ipfs_unixfs::{EntityKind, FileNode};
use pinfold_common::ids::shorten;
use pinfold_common::{Cid, Error, Result};

use super::Call;
use super::respond::{self, Answer};
use crate::operations::{PathReader, clean_path};

type Content = BoxStream<'static, Result<bytes::Bytes>>;

impl Call<'_> {
    /// Sends the content of one or more files.
    pub(super) async fn cat(&self) -> Result<Answer> {
        let offset = self.integer("offset")?.unwrap_or(0_u64);
        let length = self.integer("length")?.unwrap_or(0);
        let has_length = !self.query.get("length").is_empty();
        let blocks = self.blocks()?;
        let (first, others) = match self.arguments()? {
            [first, others @ ..] if others.is_empty() || offset == 0 && !has_length => (first, others.to_vec()),
            _ => return Err(Error::invalid("offset and length are allowed only with a single path")),
        };
        let file = open_file(&blocks, first).await?;
        // Once the response has begun, it can only break off, without a reason.
        for path in &others {
            open_file(&blocks, path).await.map_err(|error| error.context(shorten(path)))?;
        }
        let start = offset.min(file.size_bytes());
        let end = if has_length { start.saturating_add(length).min(file.size_bytes()) } else { file.size_bytes() };
        let size = others.is_empty().then_some(end - start);
        let content = read_file(blocks.clone(), &file, start..end).map_err(Error::from);
        let others = stream::iter(others).then(move |path| {
            let blocks = blocks.clone();
            async move { whole_file(blocks, &path).await }
        });
        respond::data(content.chain(others.try_flatten()).boxed(), "text/plain", size).await
    }

    /// Sends a file or directory as a TAR archive. Kubo's command line unpacks the archive.
    pub(super) async fn get(&self) -> Result<Answer> {
        let given_level = self.integer::<i64>("compression-level")?.unwrap_or(DEFAULT_GZIP_LEVEL.into());
        // An invalid level is an error only if the response is compressed.
        let level = || match u32::try_from(given_level) {
            Ok(level @ 1..=9) => Ok(level),
            Ok(_) | Err(_) => Err(Error::invalid("compression level must be between 1 and 9")),
        };
        let (archive, media_type) = match (self.query.flag("compress", false)?, self.query.flag("archive", false)?) {
            (false, _) => (Archive::Tar, "application/x-tar"),
            (true, true) => (Archive::TarGzip { level: level()? }, "application/gzip"),
            (true, false) => (Archive::Gzip { level: level()? }, "application/gzip"),
        };
        let path = &clean_path(self.argument()?)?;
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, path).await?;

        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        respond::data(write_archive(blocks, name, cid, archive).await?, media_type, None).await
    }
}

pub(super) fn is_immutable(path: &str) -> bool {
    path.starts_with("/ipfs/")
}

/// Returns the block in which a path ends.
pub(super) async fn end_of(blocks: &PathReader, path: &str) -> Result<Cid> {
    Ok(blocks.follow(path).await?.cid)
}

/// As in Kubo, the content of a symbolic link is its target.
async fn open_file(blocks: &PathReader, path: &str) -> Result<FileNode> {
    let cid = end_of(blocks, path).await?;
    match load(blocks, &cid).await?.kind {
        EntityKind::File(node) => Ok(node),
        EntityKind::Directory(_) | EntityKind::Shard(_) => Err(Error::invalid("this dag node is a directory")),
        EntityKind::Symlink { target } => Ok(FileNode::leaf(Vec::from(target).into())),
        EntityKind::Other(_) => Err(Error::invalid(format!("{cid}: not a file"))),
    }
}

async fn whole_file(blocks: PathReader, path: &str) -> Result<Content> {
    let file = open_file(&blocks, path).await?;
    Ok(read_file(blocks, &file, 0..file.size_bytes()).map_err(Error::from).boxed())
}
