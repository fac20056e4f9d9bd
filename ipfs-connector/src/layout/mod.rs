//! Where the embedded node has its blocks and its index. Operators change both while the peer runs, so the connector
//! writes these two settings itself.

mod changes;
pub mod index_move;
pub mod reports;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipfs_node::{EmbeddedConfig, EmbeddedNode, Removal};
use pinfold_common::config::{self, File};
use pinfold_common::idle::doze;
use pinfold_common::model::disks::INDEX_FOLDER;
use pinfold_common::{Error, Result};
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};

use self::reports::Gauges;

pub const DISKS_KEY: &str = "ipfs.embedded.disks";
const INDEX_KEY: &str = "ipfs.embedded.folder";
/// Interval at which the gauges of the disks are renewed, and failed steps are repeated.
const INTERVAL: Duration = Duration::from_secs(30);
/// Minimum pause between two rounds. A disk that is being marked causes events all the time.
const PAUSE: Duration = Duration::from_millis(250);

/// Why the connector cannot change the settings.
#[derive(Clone, Debug, Default)]
pub struct FixedKeys {
    disks: Option<Error>,
    index: Option<Error>,
}

impl FixedKeys {
    pub fn of(file: &File) -> FixedKeys {
        let refusal = |key: &str| {
            let error = config::check_changeable(file, key).err()?;
            Some(Error::rejected(format!("cannot change {key}: {}", error.message)))
        };
        FixedKeys { disks: refusal(DISKS_KEY), index: refusal(INDEX_KEY) }
    }
}

#[derive(Clone, Debug, Default)]
struct State {
    index: PathBuf,
    disks: Vec<PathBuf>,
    moving: Option<index_move::Move>,
    move_error: String,
}

/// All clones share their state.
#[derive(Clone)]
pub struct Layout {
    peer_folder: PathBuf,
    fixed: FixedKeys,
    state: watch::Sender<State>,
    /// Locked from the checks of a change until its end.
    changing: Arc<Mutex<()>>,
}

impl Layout {
    pub fn new(peer_folder: &Path, fixed: FixedKeys, node: &EmbeddedConfig) -> Layout {
        let state = State { index: node.folder.clone(), disks: node.disks.clone(), ..State::default() };
        let peer_folder = std::path::absolute(peer_folder).unwrap_or_else(|_| peer_folder.to_owned());
        Layout { peer_folder, fixed, state: watch::Sender::new(state), changing: Arc::default() }
    }

    pub fn index(&self) -> PathBuf {
        self.state.borrow().index.clone()
    }

    /// Empty if the blocks are beside the index.
    pub fn disks(&self) -> Vec<PathBuf> {
        self.state.borrow().disks.clone()
    }

    /// Finishes removals, prepares the moves of the index, and publishes the gauges of the disks. Never returns.
    pub async fn tend(&self, node: &EmbeddedNode) {
        let tending = async {
            let mut events = node.store().disk_events();
            let mut gauges = Gauges::default();
            loop {
                events.mark_unchanged();
                if let Err(error) = self.finish_removals(node, &mut gauges).await {
                    tracing::warn!(%error, "cannot finish the removal of a disk; retrying");
                }
                tokio::time::sleep(PAUSE).await;
                tokio::select! {
                    _ = events.changed() => {}
                    () = doze(INTERVAL) => {}
                }
            }
        };
        self.free_index_from_disk(node);
        tokio::join!(tending, self.prepare_moves(node));
    }

    async fn finish_removals(&self, node: &EmbeddedNode, gauges: &mut Gauges) -> Result<()> {
        let store = node.store();
        let _turn = self.changing.lock().await;
        let reports = store.disk_reports().await.map_err(of_store)?;
        gauges.publish(&reports);
        for report in reports.iter().filter(|report| report.removal == Some(Removal::Done)) {
            // After a crash in between, the disk is neither listed nor needed, and is dropped then.
            if let Some(freed) = store.freed_slot(report.id).filter(|slot| store.slots().contains(slot)) {
                self.save_disks(store.slots().into_iter().filter(|slot| *slot != freed).collect())?;
            }
            store.drop_disk(report.id).await.map_err(of_store)?;
            tracing::info!(folder = %report.folder.display(), "a disk has been removed");
        }
        Ok(())
    }

    /// An index on one of several disks would stop them all when that disk fails, so it moves to the peer's folder.
    fn free_index_from_disk(&self, node: &EmbeddedNode) {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let State { index, moving, move_error, .. } = self.state.borrow().clone();
        let slots = node.store().slots();
        let is_on_disk =
            slots.len() > 1 && slots.contains(&index) && !real(&index).starts_with(real(&self.peer_folder));
        if is_on_disk && moving.is_none() && move_error.is_empty() {
            self.begin_move(self.peer_folder.join(INDEX_FOLDER));
        }
    }

    fn save_disks(&self, disks: Vec<PathBuf>) -> Result<()> {
        if disks != self.disks() {
            self.save(DISKS_KEY, self.fixed.disks.as_ref(), disks.iter().map(|disk| self.setting(disk)).collect())?;
            self.state.send_modify(|state| state.disks = disks);
        }
        Ok(())
    }

    fn save_index(&self, index: &Path) -> Result<()> {
        self.save(INDEX_KEY, self.fixed.index.as_ref(), self.setting(index))?;
        self.state.send_modify(|state| index.clone_into(&mut state.index));
        Ok(())
    }

    fn save(&self, key: &'static str, refusal: Option<&Error>, value: Value) -> Result<()> {
        refusal.cloned().map_or(Ok(()), Err)?;
        let _lock = config::lock(&self.peer_folder).map_err(|error| error.context(config::FILE_NAME))?;
        config::update(&self.peer_folder, vec![(key, value)])
    }

    /// A folder within that of the peer moves with it.
    fn setting(&self, folder: &Path) -> Value {
        let inner = folder.strip_prefix(&self.peer_folder).ok().filter(|inner| !inner.as_os_str().is_empty());
        json!(inner.unwrap_or(folder).to_string_lossy())
    }
}

fn of_store(error: impl Into<ipfs_node::NodeError>) -> Error {
    match error.into() {
        ipfs_node::NodeError::Refused(why) => Error::rejected(why),
        other => other.into(),
    }
}
