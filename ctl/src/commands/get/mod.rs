//! `ctl get <path>`: saves a file or a folder.

mod names;
mod save;
mod verify;

use std::path::{Path, PathBuf};

use ipfs_unixfs::EntityKind;
use serde::Serialize;

use self::names::entry_name;
use self::save::{Conflict, Saver};
use crate::cli::{ContentPath, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::content::{ClusterBlocks, resolve};
use crate::{output, progress};

#[derive(Clone, Debug, clap::Args)]
pub struct Get {
    /// CID of a file or a folder, or a path such as <cid>/photos/one.jpg
    pub path: ContentPath,
    /// Destination: a file is saved as DIR/<name>, and a folder as DIR [default: ./<name>, where <name> is the last part
    /// of PATH]
    #[arg(short, long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// Replace existing files whose content differs
    #[arg(short, long)]
    pub force: bool,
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
    let (resolved, entity) = resolve(&blocks, &arguments.path).await?;
    let cid = resolved.cid;
    let name = arguments.path.segments.last().cloned().unwrap_or_else(|| cid.to_string());
    if entry_name(name.as_bytes()).is_none() {
        return Err(Failure::local("reading the path", format!("{name:?} cannot be the name of a file")));
    }
    let (top, path, total) = match &entity.kind {
        // The size of a large folder is not known before all of it has been read.
        EntityKind::Shard(_) => folder(&name, arguments.output, None),
        EntityKind::Directory(entries) => {
            let total = entries.iter().fold(0, |sum: u64, entry| sum.saturating_add(entry.dag_bytes));
            folder(&name, arguments.output, Some(total))
        }
        EntityKind::File(node) => file(&name, arguments.output, node.size_bytes()),
        EntityKind::Symlink { .. } | EntityKind::Other(_) => file(&name, arguments.output, 0),
    };
    std::fs::create_dir_all(&top)
        .map_err(|error| Failure::local(format!("creating the folder {}", top.display()), error))?;
    let bar = progress::bytes(encoding, total);
    let conflict = if arguments.force { Conflict::Replace } else { Conflict::Refuse };
    let saver = Saver { blocks, path: &arguments.path, top, conflict, bar: bar.clone() };
    let saved = match &entity.kind {
        EntityKind::Directory(_) | EntityKind::Shard(_) => saver.save_folder(cid).await,
        EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => {
            saver.save_file_as(&name, &cid, entity).await
        }
    };
    bar.finish_and_clear();
    let saved = saved?;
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
