//! `ctl backup restore <target> <path> --to <folder>`: saves files from a target, without a cluster.

use std::path::Path;

use ipfs_unixfs::content::{self, ReadError};
use pinfold_backup::{Target, TargetBlocks};
use pinfold_client::download::{Conflict, Download, Links, Unreadable, file_name};

use super::{BackupRestore, failed};
use crate::cli::{ContentPath, Encoding};
use crate::client::{Failure, Outcome};
use crate::commands::get;
use crate::output::{self, count};

pub async fn run(encoding: Encoding, target: &Target, arguments: &BackupRestore, folder: &Path) -> Outcome {
    let blocks = TargetBlocks::open(target).await.map_err(failed)?;
    let mut skipped = 0;
    for path in &arguments.cids {
        match save(encoding, &blocks, path, arguments, folder).await {
            Ok(entries) => skipped += entries,
            Err(Failure::Api(error)) => {
                output::note(format_args!("cannot restore {path}: {error}"));
                skipped += 1;
            }
            Err(failure) => return Err(failure),
        }
    }
    if skipped > 0 {
        let why = format!(
            "{} could not be read; `ctl backup verify {target}` shows whether the backup is damaged",
            count(skipped, "path")
        );
        return Err(Failure::local("restoring", why));
    }
    Ok(())
}

/// Returns the number of entries that could not be read.
async fn save(
    encoding: Encoding,
    blocks: &TargetBlocks,
    path: &ContentPath,
    arguments: &BackupRestore,
    folder: &Path,
) -> Outcome<u64> {
    let resolved = content::resolve(blocks, path.root, &path.segments).await.map_err(|error| explain(path, error))?;
    if !resolved.remainder.is_empty() {
        return Err(Failure::local("reading the path", format_args!("{path} is neither a file nor a folder")));
    }
    let entity = content::load(blocks, &resolved.cid).await.map_err(|error| explain(path, error))?;
    let is_folder = matches!(entity.kind, ipfs_unixfs::EntityKind::Directory(_) | ipfs_unixfs::EntityKind::Shard(_));
    let output = if is_folder && arguments.cids.len() > 1 {
        folder.join(file_name(path, &resolved.cid)?)
    } else {
        folder.to_owned()
    };
    let download = Download {
        name: None,
        blocks: blocks.clone(),
        path,
        output: Some(output),
        conflict: if arguments.force { Conflict::Replace } else { Conflict::Refuse },
        links: if arguments.all_links { Links::All } else { Links::Inside },
        unreadable: Unreadable::Skip,
        explain,
    };
    get::save(download, encoding, resolved.cid, entity).await
}

fn explain(_path: &ContentPath, error: ReadError) -> Failure {
    Failure::Api(error.into())
}
