//! Carries out what operators ask for: adding, replacing and removing disks, and moving the index.

use std::path::{Component, Path, PathBuf};

use ipfs_node::EmbeddedNode;
use ipfs_node::disks::Leaving;
use pinfold_common::ids::{MAX_PATH_BYTES, shorten};
use pinfold_common::machine::member::Member;
use pinfold_common::model::content_backups::new_disk_command;
use pinfold_common::model::disks;
use pinfold_common::model::phrases::count;
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Error, Result};
use pinfold_proto::types::disk_change::Change;
use pinfold_proto::types::{DataDisk, DiskChange, DiskChangeReply};

use super::reports::{described, parse_id};
use super::{Layout, of_store};

/// Number of uploads that are listed at a time.
const UPLOADS_AT_ONCE: u32 = 1000;

impl Layout {
    /// `node` is the reason if the node does not run.
    pub async fn change(&self, node: Result<&EmbeddedNode>, request: DiskChange) -> Result<DiskChangeReply> {
        let _turn = self.changing.lock().await;
        if let Some(moving) = &self.state.borrow().moving {
            return Err(Error::rejected(format!(
                "the index is moving to {}; try again later",
                moving.target.display()
            )));
        }
        let change = request.change.ok_or_else(|| Error::invalid("change: must be set"))?;
        // The disks and the index may still be those of a member, which gets them back if this peer never joins.
        let has_joined = Member::load(&self.peer_folder)?.is_some_and(|member| !member.cluster_id.is_empty());
        if !has_joined && !matches!(change, Change::Add(_)) {
            return Err(Error::rejected("the peer has not joined its cluster yet, so disks can only be added"));
        }
        match change {
            Change::Add(folder) => self.add(node?, &parse(&folder)?).await,
            Change::Remove(name) => self.remove(node?, &name, request.force).await,
            Change::DropInherited(_) => {
                node?.store().drop_inherited().await.map_err(of_store)?;
                Ok(DiskChangeReply::default())
            }
            Change::MoveIndex(folder) => {
                self.request_move(node, parse(&folder)?, request.force).await?;
                Ok(DiskChangeReply { folder, id: String::new() })
            }
        }
    }

    async fn add(&self, node: &EmbeddedNode, folder: &Path) -> Result<DiskChangeReply> {
        let store = node.store();
        if let Some(slot) = store.slot_of(folder).filter(|slot| store.slots().contains(slot)) {
            let all = described(node).await?;
            let there = || all.iter().filter(|disk| Path::new(&disk.folder) == slot);
            if let Some(disk) = there().find(|disk| disks::is_readable(disk)) {
                store.remove_disk(parse_id(&disk.id)?, Leaving::No).await.map_err(of_store)?;
                return Ok(reply(disk));
            }
            // Its disk may only be unmounted.
            let state = there().next().map_or("unknown", disks::state_text);
            return Err(Error::rejected(format!(
                "the peer already lists {}, whose disk is {state}; mount that disk, or run `{}` if it is new",
                slot.display(),
                new_disk_command(&slot.to_string_lossy())
            )));
        }

        self.fixed.disks.clone().map_or(Ok(()), Err)?;
        store.label_disk(folder).await.map_err(of_store)?;
        let before = self.disks();
        self.save_disks(store.slots().into_iter().chain([folder.to_owned()]).collect())?;
        if let Err(error) = store.add_disk(folder).await {
            store.drop_slot(folder);
            self.save_disks(before)?;
            return Err(of_store(error));
        }
        self.state.send_modify(|state| state.move_error.clear());
        self.free_index_from_disk(node);
        let all = described(node).await?;
        let added = all.iter().find(|disk| Path::new(&disk.folder) == folder && disks::is_readable(disk));
        Ok(added.map(reply).unwrap_or_default())
    }

    /// Takes a new disk in a listed folder into use. Returns false if that folder waits for none.
    pub async fn replace(&self, node: &EmbeddedNode, place: &str, is_local: bool) -> Result<bool> {
        let _turn = self.changing.lock().await;
        let store = node.store();
        let Some(slot) = store.slot_of(Path::new(place)).filter(|slot| store.slots().contains(slot)) else {
            return Ok(false);
        };
        if described(node).await?.iter().any(|disk| Path::new(&disk.folder) == slot && disks::is_readable(disk)) {
            return Ok(false);
        }
        if !is_local {
            return Err(Error::rejected("a disk can be replaced only on the machine of its peer, without --host"));
        }
        store.label_disk(&slot).await.map_err(of_store)?;
        store.add_disk(&slot).await.map_err(of_store)?;
        Ok(true)
    }

    /// The gateway has checked the pins of a disk that cannot be read.
    async fn remove(&self, node: &EmbeddedNode, name: &str, is_forced: bool) -> Result<DiskChangeReply> {
        let store = node.store();
        let all = described(node).await?;
        let disk = disks::find(&all, name)?;
        let slot = Path::new(&disk.folder);
        if store.slots().iter().any(|listed| listed == slot) {
            self.fixed.disks.clone().map_or(Ok(()), Err)?;
        }
        if all.len() == 1 {
            return Err(Error::rejected(format!(
                "{} is the only disk of the peer; add another one first",
                disk.folder
            )));
        }
        if disk.id.is_empty() {
            self.save_disks(store.slots().into_iter().filter(|listed| listed != slot).collect())?;
            store.drop_slot(slot);
            return Ok(reply(disk));
        }

        let id = parse_id(&disk.id)?;
        if !disks::is_readable(disk) && !is_forced {
            let uploads = uploads_on(node, id).await?;
            if uploads > 0 {
                return Err(Error::rejected(format!(
                    "{} without a pin have blocks on {} that no other peer has replaced yet; bring the disk back, wait, or \
                     give them up with --force",
                    count(uploads, "upload"),
                    disk.folder
                )));
            }
        }
        let leaving = if is_forced || !disks::is_readable(disk) { Leaving::InAnyCase } else { Leaving::WhenMoved };
        store.remove_disk(id, leaving).await.map_err(of_store)?;
        Ok(reply(disk))
    }
}

fn reply(disk: &DataDisk) -> DiskChangeReply {
    DiskChangeReply { folder: disk.folder.clone(), id: disk.id.clone() }
}

fn parse(folder: &str) -> Result<PathBuf> {
    let path = Path::new(folder);
    let is_plain =
        path.is_absolute() && path.parent().is_some() && path.components().all(|part| part != Component::ParentDir);
    if !is_plain || folder.len() > MAX_PATH_BYTES || folder.contains(char::is_control) {
        return Err(Error::invalid(format!("folder {:?}: must be an absolute path without `..`", shorten(folder))));
    }
    Ok(path.components().collect())
}

/// The number of uploads without a pin that lack blocks of a disk.
async fn uploads_on(node: &EmbeddedNode, disk: i64) -> Result<u64> {
    let mut uploads = 0;
    let mut after = 0;
    loop {
        let roots = node.store().broken_uploads(after, UPLOADS_AT_ONCE).await.map_err(of_store)?;
        let Some((last, _)) = roots.last() else { return Ok(uploads) };
        after = *last;
        for (_, root) in &roots {
            let needs_disk = node.store().needs_disk(root, PinMode::Recursive, disk).await;
            uploads += u64::from(needs_disk.map_err(of_store)?);
        }
    }
}
