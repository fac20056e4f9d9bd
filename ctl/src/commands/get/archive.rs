//! `ctl get --archive` and `--compress`: saves content as one file.

use std::io::Write as _;
use std::path::PathBuf;

use futures::TryStreamExt as _;
use ipfs_unixfs::content::{Archive, DEFAULT_GZIP_LEVEL, write_archive};
use pinfold_client::download::{ClusterBlocks, explain};
use pinfold_common::Cid;
use pinfold_common::machine::partial_file::PartialFile;

use super::Get;
use crate::cli::{ContentPath, Encoding};
use crate::client::{Failure, Outcome};
use crate::progress;

/// Returns the path and the size of the file.
pub async fn save(
    blocks: ClusterBlocks,
    arguments: &Get,
    asked: &ContentPath,
    name: String,
    cid: Cid,
    encoding: Encoding,
) -> Outcome<(PathBuf, u64)> {
    let level = arguments.compression_level.unwrap_or(DEFAULT_GZIP_LEVEL);
    let (archive, extension) = match (arguments.archive, arguments.compress) {
        (true, true) => (Archive::TarGzip { level }, "tar.gz"),
        (true, false) => (Archive::Tar, "tar"),
        (false, _) => (Archive::Gzip { level }, "gz"),
    };
    let folder = arguments.output.clone().unwrap_or_default();
    let path = folder.join(format!("{name}.{extension}"));
    let failed = |error: &dyn std::fmt::Display| Failure::local(format!("saving {}", path.display()), error);
    if !arguments.force && path.symlink_metadata().is_ok() {
        return Err(failed(&"the file exists; use --force to replace it, or --output to save into another folder"));
    }
    let unreadable = |error| explain(asked, error);
    let mut content = write_archive(blocks, name, cid, archive).await.map_err(unreadable)?;
    let file = std::fs::create_dir_all(folder).and_then(|()| PartialFile::create(&path));
    let mut file = file.map_err(|error| failed(&error))?;
    let mut bytes = 0;
    let bar = progress::bytes(encoding, None);
    while let Some(data) = content.try_next().await.map_err(unreadable)? {
        file.write_all(&data).map_err(|error| failed(&error))?;
        bytes += data.len() as u64;
        bar.set_position(bytes);
    }
    bar.finish_and_clear();
    file.finish().map_err(|error| failed(&error))?;
    Ok((path, bytes))
}
