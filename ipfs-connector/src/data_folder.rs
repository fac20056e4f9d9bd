//! Remembers which folders have held the blocks of the embedded node. If one outside of the peer's folder is empty, its
//! disk is probably not mounted, and a new store there would fill another disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipfs_node::EmbeddedNode;
use parking_lot::Mutex;
use pinfold_common::disk_label::{self, Label};
use pinfold_common::files::{PRIVATE, create_private_folder, write_atomically};
use pinfold_common::model::content_backups::{new_disk_command, place_name};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::layout::Layout;

/// The file with the [`Record`], in the folder of the connector.
const FILE: &str = "folders.json";
/// Interval at which the connector looks for the first block.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after the record could not be written.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    used: Vec<UsedFolder>,
    /// Whether a node of this peer has run.
    has_run: bool,
    /// The Unix time at which a new store last took the place of one with blocks; 0: never.
    emptied_seconds: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UsedFolder {
    path: String,
    /// Whether it lay outside of the peer's folder, with links followed.
    is_separate: bool,
}

/// The configured folder of the embedded node. All clones share their state.
#[derive(Clone)]
pub struct DataFolder {
    path: String,
    layout: Layout,
    peer_id: String,
    peer_folder: PathBuf,
    file: PathBuf,
    record: Arc<Mutex<Record>>,
}

impl DataFolder {
    pub fn load(layout: &Layout, peer_id: String, peer_folder: &Path, connector_folder: &Path) -> DataFolder {
        let file = connector_folder.join(FILE);
        let record = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        DataFolder {
            path: place_name(&layout.index().to_string_lossy()),
            layout: layout.clone(),
            peer_id,
            peer_folder: peer_folder.to_owned(),
            file,
            record: Arc::new(Mutex::new(record.unwrap_or_default())),
        }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn emptied_seconds(&self) -> i64 {
        self.record.lock().emptied_seconds
    }

    /// A folder that cannot be read is not empty. Opening the node reports that error.
    fn is_empty(&self) -> bool {
        matches!(EmbeddedNode::has_store(Path::new(&self.path)), Ok(false))
    }

    /// Whether the node has to wait for the disk with this folder.
    pub fn is_absent(&self) -> bool {
        let is_separate = self.record.lock().used.iter().any(|used| used.path == self.path && used.is_separate);
        is_separate && self.is_empty()
    }

    /// Says why the node has to wait, and what to do about it.
    pub fn obstacle(&self) -> Option<String> {
        let command = new_disk_command(&self.path);
        let advice = format!("mount its disk, or run `{command}` if the disk is new");
        let absence = self.is_absent().then(|| format!("{} has held blocks and is now empty; {advice}", self.path));
        absence.or_else(|| self.wrong_disk())
    }

    /// A node would take the blocks of a wrongly mounted disk for its own garbage.
    fn wrong_disk(&self) -> Option<String> {
        let folder = Path::new(&self.path);
        let label = Label::read(folder).ok().flatten().filter(|_| !self.is_empty())?;
        let is_foreign = label.peer != self.peer_id;
        let has_index = EmbeddedNode::has_index(folder).unwrap_or(true);
        let disks = self.layout.disks();
        let is_wrong = if disks.is_empty() || disks.contains(&self.layout.index()) {
            // A new peer may adopt the disk of an earlier one.
            let record = self.record.lock();
            is_foreign && !has_index && (record.has_run || !record.used.is_empty())
        } else {
            is_foreign || !has_index
        };
        is_wrong.then(|| {
            format!(
                "{} has a data disk of {}, and no index of this peer; mount the right disk, or give that \
                 disk to the replacement of its peer",
                self.path, label.peer
            )
        })
    }

    /// Lets a new store begin in the folder, if that is `place`. Returns false if the node does not wait for it.
    pub fn accept_new_disk(&self, place: &str) -> Result<bool> {
        if !disk_label::variants(Path::new(&place_name(place))).contains(&PathBuf::from(&self.path)) {
            return Ok(false);
        }
        self.wrong_disk().map_or(Ok(()), |why| Err(Error::rejected(why)))?;
        if !self.is_absent() {
            return Ok(false);
        }
        let writable = create_private_folder(Path::new(&self.path))
            .and_then(|()| Ok(rustix::fs::access(&self.path, rustix::fs::Access::WRITE_OK)?));
        writable.map_err(|error| {
            let command = new_disk_command(&self.path);
            Error::rejected(format!(
                "the peer cannot write to {} ({error}); run `{command}` as root on its machine",
                self.path
            ))
        })?;
        self.change(|record| record.used.retain(|used| used.path != self.path))?;
        tracing::warn!(folder = self.path, "an operator has confirmed a new disk; beginning a new block store");
        Ok(true)
    }

    /// Call this before the node is opened.
    pub fn note_if_emptied(&self) {
        let has_held_blocks = self.record.lock().used.iter().any(|used| used.path == self.path);
        if !has_held_blocks || !self.is_empty() {
            return;
        }
        tracing::error!(folder = self.path, "the blocks of this peer are gone; fetching them from other peers");
        let changed = self.change(|record| {
            record.used.retain(|used| used.path != self.path);
            record.emptied_seconds = Timestamp::now().seconds;
        });
        if let Err(error) = changed {
            tracing::warn!(%error, "cannot record that the block store was empty");
        }
    }

    /// Records the folder as soon as the node has a block.
    pub async fn watch(&self, node: &EmbeddedNode) {
        loop {
            match self.note_if_used(node) {
                Ok(true) => return,
                Ok(false) => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    tracing::warn!(%error, "cannot record the folder of the blocks; retrying");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Returns whether the folder is recorded.
    pub fn note_if_used(&self, node: &EmbeddedNode) -> Result<bool> {
        if !self.record.lock().has_run {
            self.change(|record| record.has_run = true)?;
        }
        if node.usage().blocks == Some(0) {
            return Ok(false);
        }
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_separate = !real(Path::new(&self.path)).starts_with(real(&self.peer_folder));
        let folder = UsedFolder { path: self.path.clone(), is_separate };
        if !self.record.lock().used.contains(&folder) {
            self.change(|record| {
                record.used.retain(|used| used.path != folder.path);
                record.used.push(folder);
            })?;
        }
        Ok(true)
    }

    fn change(&self, change: impl FnOnce(&mut Record)) -> Result<()> {
        let failed = |error: &dyn std::fmt::Display| Error::internal(format!("write {}: {error}", self.file.display()));
        let mut record = self.record.lock();
        let mut changed = record.clone();
        change(&mut changed);
        let text = serde_json::to_vec_pretty(&changed).map_err(|error| failed(&error))?;
        write_atomically(&self.file, &text, PRIVATE).map_err(|error| failed(&error))?;
        *record = changed;
        Ok(())
    }
}
