//! Remembers which folders have held the blocks of the embedded node. If one outside of the peer's folder is empty, its
//! disk is probably not mounted, and a new store there would fill another disk. Also decides whose disks a new peer takes over.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipfs_node::EmbeddedNode;
use ipfs_node::disks::{DiskOwner, Predecessors, file_systems};
use parking_lot::Mutex;
use pinfold_common::disk_label::{self, Label, OWNER_FILE};
use pinfold_common::files::{PRIVATE, create_private_folder, write_atomically};
use pinfold_common::machine::member::{Member, PlannedJoin, Predecessor};
use pinfold_common::model::content_backups::{new_disk_command, place_name};
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result};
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
    /// The ID of this peer, once it has been a member with all its disks. It then takes over only its predecessor's.
    settled_as: String,
    /// The peers whose disks it has taken over.
    earlier_owners: Vec<String>,
    /// The Unix time at which a new store last took the place of one with blocks; 0: never.
    emptied_seconds: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct UsedFolder {
    path: String,
    /// Whether it lay outside of the peer's folder, with links followed.
    is_separate: bool,
    #[serde(default)]
    mount_point: PathBuf,
}

/// The configured folder of the embedded node. All clones share their state.
#[derive(Clone)]
pub struct DataFolder {
    path: String,
    layout: Layout,
    peer_id: String,
    peers: PeersHandle,
    peer_folder: PathBuf,
    file: PathBuf,
    record: Arc<Mutex<Record>>,
}

impl DataFolder {
    pub fn load(
        layout: &Layout,
        peer_id: String,
        peers: PeersHandle,
        peer_folder: &Path,
        connector_folder: &Path,
    ) -> DataFolder {
        let file = connector_folder.join(FILE);
        let record = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        DataFolder {
            path: place_name(&layout.index().to_string_lossy()),
            layout: layout.clone(),
            peer_id,
            peers,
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
        let waits = (self.has_only_index() || self.owner().is_some()) && !self.is_settled() && self.is_undecided();
        let wait = waits.then(|| "the peer takes over its disks when it has a cluster".to_owned());
        absence.or(wait).or_else(|| self.wrong_disk())
    }

    /// The mount point of the disk that the node waits for, if nothing is mounted there.
    pub fn empty_mount_point(&self) -> Option<PathBuf> {
        let used = self.record.lock().used.iter().find(|used| used.path == self.path)?.clone();
        let is_empty = self.is_absent() && file_systems::is_unmounted(&used.mount_point, Path::new(&self.path));
        is_empty.then_some(used.mount_point)
    }

    /// Whether the folder has only the index.
    pub fn has_only_index(&self) -> bool {
        let disks = self.layout.disks();
        !disks.is_empty() && !disks.contains(&self.layout.index())
    }

    pub fn predecessors(&self) -> Predecessors {
        let folder = self.clone();
        Predecessors::new(move |DiskOwner { peer, is_related }| {
            let may_use = folder.may_use_disks_of(peer);
            if may_use && !folder.record.lock().earlier_owners.iter().any(|known| known == peer) {
                // If this fails, further disks of that peer are refused later, which loses nothing.
                let _ = folder.change(|record| record.earlier_owners.push(peer.to_owned()));
            }
            may_use || (is_related && folder.is_earlier_owner(peer))
        })
    }

    fn is_settled(&self) -> bool {
        self.record.lock().settled_as == self.peer_id
    }

    fn is_undecided(&self) -> bool {
        PlannedJoin::load(&self.peer_folder).map_or(true, |plan| plan.is_some_and(|plan| plan.is_undecided()))
    }

    /// Whether a peer is a member of this peer's cluster. `None` while this peer is none itself.
    fn is_member(&self, peer: &str) -> Option<bool> {
        let peerset = &self.peers.current().peerset;
        let has = |peer: &str| peer.parse().is_ok_and(|peer| peerset.get(&peer).is_some());
        let cluster_id = Member::load(&self.peer_folder).ok()??.cluster_id;
        (cluster_id == peerset.cluster_id && has(&self.peer_id)).then(|| has(peer))
    }

    /// Whether the peer of a related store has had the disks before this one. A peer that is merely no member may be an heir
    /// whose join this peer has missed.
    fn is_earlier_owner(&self, peer: &str) -> bool {
        let is_removed = self.peers.current().peerset.removed.iter().any(|info| info.peer_id.to_string() == peer);
        let is_recorded = self.record.lock().earlier_owners.iter().any(|known| known == peer);
        (is_removed || is_recorded) && self.is_member(peer) == Some(false)
    }

    /// The cluster admits a replacement only if it has the content, so that uses the disks of its predecessor before.
    fn may_use_disks_of(&self, peer: &str) -> bool {
        if peer == self.peer_id {
            return true;
        }
        let predecessor = Predecessor::load(&self.peer_folder).ok().flatten().map(|old| old.peer_id);
        let is_predecessor = peer.parse::<PeerId>().is_ok_and(|peer| predecessor == Some(peer.to_bytes()));
        match self.is_member(peer) {
            None => is_predecessor || predecessor.is_some_and(|id| id.is_empty()),
            Some(true) => false,
            Some(false) => is_predecessor || !self.is_settled(),
        }
    }

    /// A node would take the blocks of a wrongly mounted disk for its own garbage, or a wrong index for its own.
    fn wrong_disk(&self) -> Option<String> {
        let folder = Path::new(&self.path);
        let advice = "mount the right disk, or replace or remove that peer";
        if let Some(owner) = self.owner().filter(|owner| !self.may_use_disks_of(owner)) {
            return Some(format!("{} has the index of {owner}; {advice}", self.path));
        }

        let label = Label::read(folder).ok().flatten().filter(|_| !self.is_empty())?;
        let has_index = EmbeddedNode::has_index(folder).unwrap_or(true);
        let is_wrong = if self.has_only_index() {
            !has_index || !self.may_use_disks_of(&label.peer)
        } else {
            // A peer of an earlier release has had blocks, but is not recorded as settled.
            let has_had_blocks = !self.record.lock().used.is_empty() && label.peer != self.peer_id;
            // Beside other disks, the index would move away from its owner.
            let stays_whole = has_index && self.layout.disks().len() <= 1;
            (!has_index && has_had_blocks) || (!stays_whole && !self.may_use_disks_of(&label.peer))
        };
        is_wrong
            .then(|| format!("{} has a data disk of {}, and no index of this peer; {advice}", self.path, label.peer))
    }

    fn owner(&self) -> Option<String> {
        disk_label::owner_of_index(Path::new(&self.path)).map(|owner| owner.to_string())
    }

    pub fn is_meant_by(&self, place: &str) -> bool {
        disk_label::variants(Path::new(&place_name(place))).contains(&PathBuf::from(&self.path))
    }

    /// Lets a new store begin in the folder, if that is `place`. Returns false if the node does not wait for it.
    pub fn accept_new_disk(&self, place: &str) -> Result<bool> {
        if !self.is_meant_by(place) {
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

    /// Records the folder as soon as the node has a block, and the peer as soon as it has settled.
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

    /// Returns whether all is recorded.
    pub fn note_if_used(&self, node: &EmbeddedNode) -> Result<bool> {
        // A replacement that never joins must leave the index to its owner.
        let has_joined = || self.is_member(&self.peer_id).is_some();
        if self.owner().map_or(self.has_only_index(), |owner| owner != self.peer_id && has_joined()) {
            let file = Path::new(&self.path).join(OWNER_FILE);
            write_atomically(&file, self.peer_id.as_bytes(), PRIVATE)
                .map_err(|error| Error::internal(format!("write {}: {error}", file.display())))?;
        }
        if !self.is_settled() && node.store().has_all_disks() && has_joined() {
            self.change(|record| record.settled_as.clone_from(&self.peer_id))?;
        }
        if node.usage().blocks == Some(0) {
            return Ok(false);
        }
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_separate = !real(Path::new(&self.path)).starts_with(real(&self.peer_folder));
        let mount_point = file_systems::mount_point_of(Path::new(&self.path));
        let folder = UsedFolder { path: self.path.clone(), is_separate, mount_point };
        if !self.record.lock().used.contains(&folder) {
            self.change(|record| {
                record.used.retain(|used| used.path != folder.path);
                record.used.push(folder);
            })?;
        }
        Ok(self.is_settled())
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

#[cfg(test)]
mod tests {
    use ipfs_node::EmbeddedConfig;
    use pinfold_common::model::peerset::{PeerInfo, PeerSet, View};
    use pinfold_proto::types::{Peer, peer};

    use super::*;
    use crate::layout::FixedKeys;

    #[test]
    fn a_peer_takes_over_the_disks_of_its_predecessor_and_at_first_those_of_any_peer_that_has_gone() {
        let root = tempfile::tempdir().unwrap();
        let [own, replaced, gone, member] = [(); 4].map(|()| PeerId::random());
        let layout = Layout::new(root.path(), FixedKeys::default(), &EmbeddedConfig::new(root.path().join("ipfs")));
        let info = |peer: PeerId| {
            let peer = Peer { peer_id: peer.to_bytes(), state: peer::State::Healthy.into(), ..Peer::default() };
            PeerInfo::try_from(peer).unwrap()
        };
        let (members, removed) = (vec![info(own), info(member)], vec![info(gone)]);
        let peerset = PeerSet { cluster_id: vec![1], peers: members, removed, ..PeerSet::default() };
        let peers = PeersHandle::fixed(View { peerset, ..View::default() });
        let folder = DataFolder::load(&layout, own.to_string(), peers, root.path(), root.path());
        let includes = |peer: PeerId, is_related| {
            folder.predecessors().includes(DiskOwner { peer: &peer.to_string(), is_related })
        };
        let usable = || [own, replaced, gone, member].map(|peer| includes(peer, false));
        assert_eq!(usable(), [true, false, false, false]);

        Predecessor { peer_id: replaced.to_bytes() }.save(root.path()).unwrap();
        assert_eq!(usable(), [true, true, false, false]);

        Member { cluster_id: vec![1], ..Member::default() }.save(root.path()).unwrap();
        assert_eq!(usable(), [true, true, true, false]);
        let of_lost_cluster = PeerId::random();
        assert!(includes(of_lost_cluster, false));

        folder.change(|record| record.settled_as = own.to_string()).unwrap();
        assert_eq!(usable(), [true, true, false, false]);
        let unknown = PeerId::random();
        assert_eq!(
            [gone, of_lost_cluster, member, unknown].map(|peer| includes(peer, true)),
            [true, true, false, false]
        );
    }

    #[test]
    fn the_index_of_another_peer_is_not_taken_for_a_data_disk() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), FixedKeys::default(), &EmbeddedConfig::new(root.path().to_owned()));
        let peers = PeersHandle::fixed(View::default());
        let folder = DataFolder::load(&layout, PeerId::random().to_string(), peers, root.path(), root.path());
        let other = PeerId::random();
        std::fs::write(root.path().join("owner"), other.to_string()).unwrap();

        assert!(folder.obstacle().is_some_and(|why| why.contains(&format!("has the index of {other}"))));
    }
}
