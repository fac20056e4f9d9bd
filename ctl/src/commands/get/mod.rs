//! `ctl get <path>`: saves a file or a folder.

mod archive;

use std::path::PathBuf;

use ipfs_unixfs::Entity;
use ipfs_unixfs::content::BlockSource;
use pinfold_client::download::{
    AfterFailure, ClusterBlocks, Conflict, Download, Links, Output, Saved, expected_bytes, explain, file_name, resolve,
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
    /// Replace existing files and links that differ, also in read-only folders. A folder in the place of a file is renamed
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

/// The numbers of entries that a download has named and left out.
#[derive(Default)]
pub struct Unsaved {
    pub unreadable: u64,
    /// The disk has not taken them.
    pub refused: u64,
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
    let name = name_for(&arguments.path, &path, &cid)?;
    if arguments.archive || arguments.compress {
        let (path, bytes) = archive::save(blocks, &arguments, &path, name, cid, encoding).await?;
        return print(encoding, path, &cid, &Saved::file(bytes));
    }
    let download = Download {
        blocks,
        path: &path,
        name: Some(name),
        output: arguments.output.clone().map_or_else(|| Output::Inside(PathBuf::new()), Output::Folder),
        merged: None,
        conflict: if arguments.force { Conflict::Replace } else { Conflict::Refuse },
        links: if arguments.all_links { Links::All } else { Links::Inside },
        after_failure: AfterFailure::Skip,
        explain,
    };
    match save(download, encoding, cid, entity).await? {
        Unsaved { unreadable: 0, refused: 0 } => Ok(()),
        Unsaved { unreadable, refused: 0 } => Err(Failure::Api(pinfold_common::Error::not_found(format!(
            "{} could not be read, and the rest is saved; the same command fetches what is missing",
            output::count(unreadable, "entry")
        )))),
        Unsaved { unreadable, refused } => Err(Failure::local(
            "saving",
            format_args!("{} could not be saved, and the rest is saved", output::count(unreadable + refused, "entry")),
        )),
    }
}

/// The name under which content is saved. `argument` stands for `path`, which leads to `cid`.
pub fn name_for(argument: &ContentArg, path: &ContentPath, cid: &Cid) -> Outcome<String> {
    if let Some(name) = argument.name().filter(|_| path.segments.is_empty())
        && let Ok(name) = file_name(&ContentPath { root: *cid, segments: vec![name.to_owned()] }, cid)
    {
        return Ok(name);
    }
    file_name(path, cid)
}

/// Shows the progress, and prints the result. `entity` is the content of `cid`.
pub async fn save<S: BlockSource>(
    download: Download<'_, S>,
    encoding: Encoding,
    cid: Cid,
    entity: Entity,
) -> Outcome<Unsaved> {
    let bar = progress::bytes(encoding, expected_bytes(&entity));
    let saved = download.run(cid, entity, &*progress::shown_in(&bar)).await;
    bar.finish_and_clear();
    let (path, saved) = saved?;
    print(encoding, path, &cid, &saved)?;
    Ok(Unsaved { unreadable: saved.skipped, refused: saved.refused })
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
