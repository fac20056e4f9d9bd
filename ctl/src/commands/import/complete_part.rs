//! Finds what Kubo has completely of its mutable files. A pin protects nothing until it is complete, so this part gets a
//! root of its own: the same folders, without the incomplete entries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ipfs_unixfs::{Attributes, Block, CidFormat, DirectoryEntries, Link};
use pinfold_common::Cid;

use super::kubo::Kubo;
use super::mutable_files::{self, Folder, INCOMPLETE};
use crate::client::{Failure, Outcome};
use crate::output::{self, one_line};

const PARALLEL_ENTRIES: usize = 8;
/// Maximum number of incomplete folders within each other.
const MAX_DEPTH: usize = 128;

#[derive(Default)]
pub struct CompletePart {
    /// The blocks of the folders that had to be rebuilt.
    pub folders: Vec<Block>,
    /// The complete files and folders in them.
    pub entries: BTreeSet<Cid>,
    /// Number of the entries that were left out.
    pub left_out: u64,
}

/// A link in a folder.
#[derive(Clone, Copy)]
struct Target {
    cid: Cid,
    dag_bytes: u64,
}

/// What Kubo has of an entry.
enum State {
    Complete {
        dag_bytes: u64,
    },
    /// A folder that may be incomplete.
    Folder(Folder),
    Incomplete {
        reason: String,
    },
}

/// Returns the new root with its content, and prints the path of each entry that is left out.
pub async fn find(kubo: &Kubo, root: &Cid) -> Outcome<(Cid, CompletePart)> {
    let mut part = CompletePart::default();
    let top = mutable_files::folder(kubo, root).await?;
    let rebuilt = part.rebuild(kubo, "", top).await?;
    Ok((rebuilt.cid, part))
}

impl CompletePart {
    async fn rebuild(&mut self, kubo: &Kubo, place: &str, folder: Folder) -> Outcome<Target> {
        let states = stream::iter(folder.entries)
            .map(|Link { name, cid, .. }| async move { (name, cid, examine(kubo, &cid).await) });
        // Requests that waited while a subfolder is rebuilt would time out.
        let states: Vec<_> = states.buffered(PARALLEL_ENTRIES).collect().await;
        let mut kept = BTreeMap::new();
        for (name, cid, state) in states {
            let path = format!("{place}/{}", String::from_utf8_lossy(&name));
            match state {
                _ if kept.contains_key(&name) => self.leave_out(&path, "another entry has the same name"),
                State::Complete { dag_bytes } => {
                    self.entries.insert(cid);
                    kept.insert(name, Target { cid, dag_bytes });
                }
                State::Folder(inner) if path.matches('/').count() <= MAX_DEPTH => {
                    kept.insert(name, Box::pin(self.rebuild(kubo, &path, inner)).await?);
                }
                State::Folder(_) => self.leave_out(&path, "this folder is incomplete, and too deeply nested"),
                State::Incomplete { reason } => self.leave_out(&path, &reason),
            }
        }
        self.add_folder(kept, folder.attributes)
    }

    fn leave_out(&mut self, path: &str, reason: &str) {
        self.left_out += 1;
        output::note(format_args!("left out {}: {reason}", one_line(path)));
    }

    fn add_folder(&mut self, entries: BTreeMap<Bytes, Target>, attributes: Attributes) -> Outcome<Target> {
        let failed = |error: String| Failure::local("rebuilding a folder of the mutable files", error);
        let mut folder = DirectoryEntries::default();
        for (name, Target { cid, dag_bytes }) in entries {
            folder.push(name, &cid.to_bytes(), dag_bytes);
        }
        let mut root = None;
        for built in folder.into_blocks(CidFormat::V1, attributes) {
            let (block, node) = built.map_err(|error| failed(error.to_string()))?;
            self.folders.push(block);
            root = Some(Target { cid: node.cid, dag_bytes: node.dag_bytes });
        }
        root.ok_or_else(|| failed("it has no block".to_owned()))
    }
}

async fn examine(kubo: &Kubo, cid: &Cid) -> State {
    let failure = match mutable_files::stat(kubo, cid).await {
        Ok(stat) if stat.local => return State::Complete { dag_bytes: stat.cumulative_size },
        Ok(stat) if !stat.is_folder() => return State::Incomplete { reason: INCOMPLETE.to_owned() },
        Ok(_) => None,
        // Kubo may need too long to check a large folder as a whole.
        Err(failure) => Some(failure),
    };
    match mutable_files::folder(kubo, cid).await {
        Ok(folder) => State::Folder(folder),
        Err(unlisted) => State::Incomplete { reason: failure.unwrap_or(unlisted).to_string() },
    }
}
