//! `ctl get <path>`: saves a file or a folder.

mod archive;

use std::path::PathBuf;

use ipfs_unixfs::Entity;
use ipfs_unixfs::content::BlockSource;
use pinfold_client::download::{
    ClusterBlocks, Conflict, Download, Links, Saved, Unreadable, expected_bytes, explain, file_name, resolve,
};
use pinfold_common::Cid;
use serde::Serialize;

use crate::cli::{ContentPath, Encoding};
use crate::client::Failure;
use crate::client::{Client, Outcome};
use crate::named::ContentArg;
use crate::{output, progress};

#[derive(Clone, Debug, clap::Args)]
pub struct Get {
    /// CID or name of a file or a folder, or a path such as <cid>/photos/one.jpg or letters@3/1920
    pub path: ContentArg,
    /// Destination: a file is saved as DIR/<name>, and a folder as DIR [default: ./<name>, where <name> is the last part
    /// of PATH]
    #[arg(short, long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// Replace existing files whose content differs
    #[arg(short, long)]
    pub force: bool,
    /// Also create symlinks that lead out of the folder. Use this only for content that you trust
    #[arg(long)]
    pub all_links: bool,
    /// Save a TAR archive, as <name>.tar
    #[arg(short, long)]
    pub archive: bool,
    /// Compress the file or the archive with gzip
    #[arg(short = 'C', long)]
    pub compress: bool,
    /// How much to compress, from 1 to 9
    #[arg(long, value_name = "LEVEL", requires = "compress", value_parser = clap::value_parser!(u32).range(1..=9))]
    pub compression_level: Option<u32>,
}

#[derive(Serialize)]
struct SavedJson {
    path: PathBuf,
    cid: String,
    files: u64,
    bytes: u64,
    /// Number of files that were already complete.
    unchanged_files: u64,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Get) -> Outcome {
    let blocks = ClusterBlocks::new(client);
    let path = arguments.path.resolve(client).await?;
    let (resolved, entity) = resolve(&blocks, &path).await?;
    let cid = resolved.cid;
    let name = match arguments.path.name().filter(|_| path.segments.is_empty()) {
        Some(name) => file_name(&ContentPath { root: cid, segments: vec![name.to_owned()] }, &cid).ok(),
        None => None,
    };
    if arguments.archive || arguments.compress {
        let name = name.map_or_else(|| file_name(&path, &cid), Ok)?;
        let (path, bytes) = archive::save(blocks, &arguments, &path, name, cid, encoding).await?;
        return print(encoding, path, &cid, &Saved::file(bytes));
    }
    let download = Download {
        blocks,
        path: &path,
        name,
        output: arguments.output.clone(),
        conflict: if arguments.force { Conflict::Replace } else { Conflict::Refuse },
        links: if arguments.all_links { Links::All } else { Links::Inside },
        unreadable: Unreadable::Skip,
        explain,
    };
    match save(download, encoding, cid, entity).await? {
        0 => Ok(()),
        skipped => Err(Failure::Api(pinfold_common::Error::not_found(format!(
            "{} could not be read, and the rest is saved; the same command fetches what is missing",
            output::count(skipped, "entry")
        )))),
    }
}

/// Shows the progress, prints the result, and returns the number of skipped entries. `entity` is the content of `cid`.
pub async fn save<S: BlockSource>(
    download: Download<'_, S>,
    encoding: Encoding,
    cid: Cid,
    entity: Entity,
) -> Outcome<u64> {
    let bar = progress::bytes(encoding, expected_bytes(&entity));
    let saved = download.run(cid, entity, &*progress::shown_in(&bar)).await;
    bar.finish_and_clear();
    let (path, saved) = saved?;
    print(encoding, path, &cid, &saved)?;
    Ok(saved.skipped)
}

fn print(encoding: Encoding, path: PathBuf, cid: &Cid, saved: &Saved) -> Outcome {
    match encoding {
        Encoding::Json => output::print_json(&SavedJson {
            path,
            cid: cid.to_string(),
            files: saved.files,
            bytes: saved.bytes,
            unchanged_files: saved.unchanged_files,
        }),
        Encoding::Text => {
            let size = output::size_text(saved.bytes);
            let known = match saved.unchanged_files {
                0 => String::new(),
                unchanged => format!(", {} of them unchanged", output::number_text(unchanged)),
            };
            let name = output::one_line(&path.display().to_string());
            output::print(&format!("saved {name} ({}, {size}{known})\n", output::count(saved.files, "file")))
        }
    }
}
