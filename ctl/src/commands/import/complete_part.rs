//! Finds what Kubo has completely of its mutable files. A pin protects nothing until it is complete, so this part gets a
//! root of its own: the same folders, without the incomplete entries.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use ipfs_unixfs::{Attributes, Block, CidFormat, DirectoryEntries};
use pinfold_common::Cid;

use super::kubo::Kubo;
use super::mutable_files::{self, INCOMPLETE};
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
    /// A folder that may be incomplete, with its entries.
    Folder(Vec<(String, Cid)>),
    Incomplete {
        reason: String,
    },
}

/// Returns the new root with its content, and prints the path of each entry that is left out.
pub async fn find(kubo: &Kubo, root: &Cid) -> Outcome<(Cid, CompletePart)> {
    let mut part = CompletePart::default();
    let entries = mutable_files::entries(kubo, root).await?;
    let rebuilt = part.rebuild(kubo, "", entries).await?;
    Ok((rebuilt.cid, part))
}

impl CompletePart {
    async fn rebuild(&mut self, kubo: &Kubo, folder: &str, entries: Vec<(String, Cid)>) -> Outcome<Target> {
        let states = stream::iter(entries).map(|(name, cid)| async move { (name, cid, examine(kubo, &cid).await) });
        // Requests that waited while a subfolder is rebuilt would time out.
        let states: Vec<_> = states.buffered(PARALLEL_ENTRIES).collect().await;
        let mut kept = BTreeMap::new();
        for (name, cid, state) in states {
            let path = format!("{folder}/{name}");
            match state {
                // Kubo's API replaces the bytes that are not UTF-8.
                _ if kept.contains_key(&name) => self.leave_out(&path, "another entry has the same name"),
                State::Complete { dag_bytes } => {
                    self.entries.insert(cid);
                    kept.insert(name, Target { cid, dag_bytes });
                }
                State::Folder(entries) if path.matches('/').count() <= MAX_DEPTH => {
                    kept.insert(name, Box::pin(self.rebuild(kubo, &path, entries)).await?);
                }
                State::Folder(_) => self.leave_out(&path, "this folder is incomplete, and too deeply nested"),
                State::Incomplete { reason } => self.leave_out(&path, &reason),
            }
        }
        self.add_folder(kept)
    }

    fn leave_out(&mut self, path: &str, reason: &str) {
        self.left_out += 1;
        output::note(format_args!("left out {}: {reason}", one_line(path)));
    }

    fn add_folder(&mut self, entries: BTreeMap<String, Target>) -> Outcome<Target> {
        let failed = |error: String| Failure::local("rebuilding a folder of the mutable files", error);
        let mut folder = DirectoryEntries::default();
        for (name, Target { cid, dag_bytes }) in entries {
            folder.push(name, &cid.to_bytes(), dag_bytes);
        }
        let mut root = None;
        for built in folder.into_blocks(CidFormat::V1, Attributes::default()) {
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
    let listed = mutable_files::entries(kubo, cid).await;
    match (listed, failure) {
        (Ok(entries), None) => State::Folder(entries),
        // The blocks of a file have no names.
        (Ok(entries), Some(_)) if entries.iter().any(|(name, _)| !name.is_empty()) => State::Folder(entries),
        (_, Some(failure)) | (Err(failure), None) => State::Incomplete { reason: failure.to_string() },
    }
}
