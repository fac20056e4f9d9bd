//! `ctl get <path>`: saves a file or a folder.

mod archive;
mod attributes;
mod names;
mod save;
pub mod verify;

use std::path::{Path, PathBuf};

use ipfs_unixfs::content::{BlockSource, ReadError};
use ipfs_unixfs::{Entity, EntityKind};
use pinfold_common::Cid;
use serde::Serialize;

use self::names::entry_name;
pub use self::save::{Conflict, Links, Unreadable};
use self::save::{Saved, Saver};
use crate::cli::{ContentPath, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::content::{ClusterBlocks, explain, resolve};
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
        unreadable: Unreadable::Stop,
        explain,
    };
    download.run(encoding, cid, entity).await?;
    Ok(())
}

/// The name under which the content at a path is saved. `cid` is what the path leads to.
pub fn file_name(path: &ContentPath, cid: &Cid) -> Outcome<String> {
    let name = path.segments.last().cloned().unwrap_or_else(|| cid.to_string());
    if entry_name(name.as_bytes()).is_none() {
        return Err(Failure::local("reading the path", format!("{name:?} cannot be the name of a file")));
    }
    Ok(name)
}

/// Saves a file or a folder from any source of blocks.
pub struct Download<'a, S> {
    pub blocks: S,
    pub path: &'a ContentPath,
    /// What the content is saved as, if not as the last part of its path.
    pub name: Option<String>,
    /// See [`Get::output`].
    pub output: Option<PathBuf>,
    pub conflict: Conflict,
    pub links: Links,
    pub unreadable: Unreadable,
    pub explain: fn(&ContentPath, ReadError) -> Failure,
}

impl<S: BlockSource> Download<'_, S> {
    /// Prints the result, and returns the number of skipped entries. `entity` is the content of `cid`.
    pub async fn run(self, encoding: Encoding, cid: Cid, entity: Entity) -> Outcome<u64> {
        let Download { blocks, path: asked, name, output, conflict, links, unreadable, explain } = self;
        let name = name.map_or_else(|| file_name(asked, &cid), Ok)?;
        let (top, path, total) = match &entity.kind {
            // The size of a large folder is not known before all of it has been read.
            EntityKind::Shard(_) => folder(&name, output, None),
            EntityKind::Directory(entries) => {
                let total = entries.iter().fold(0, |sum: u64, entry| sum.saturating_add(entry.dag_bytes));
                folder(&name, output, Some(total))
            }
            EntityKind::File(node) => file(&name, output, node.size_bytes()),
            EntityKind::Symlink { .. } | EntityKind::Other(_) => file(&name, output, 0),
        };
        let is_top_new = !top.exists();
        std::fs::create_dir_all(&top)
            .map_err(|error| Failure::local(format!("creating the folder {}", top.display()), error))?;
        let bar = progress::bytes(encoding, total);
        let saver =
            Saver { blocks, path: asked, top, conflict, links, unreadable, explain, is_top_new, bar: bar.clone() };
        let saved = match &entity.kind {
            EntityKind::Directory(_) | EntityKind::Shard(_) => saver.save_folder(cid).await,
            EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {
                saver.save_file_as(&name, &cid, entity).await
            }
        };
        bar.finish_and_clear();
        let saved = saved?;
        print(encoding, path, &cid, &saved)?;
        Ok(saved.skipped)
    }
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

/// The folder to write to, the path to print at the end, and the expected number of bytes.
type Target = (PathBuf, PathBuf, Option<u64>);

fn folder(name: &str, output: Option<PathBuf>, total: Option<u64>) -> Target {
    let top = output.unwrap_or_else(|| PathBuf::from(name));
    (top.clone(), top, total)
}

fn file(name: &str, output: Option<PathBuf>, bytes: u64) -> Target {
    let top = output.unwrap_or_default();
    let path = top.join(Path::new(name));
    (top, path, Some(bytes))
}
