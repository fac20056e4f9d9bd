//! Adds, replaces and removes disks while the store runs. The caller keeps the list of the configured folders.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_base::disk_label::{self, Label, MAX_DISKS};
use pinfold_base::files::{create_private_folder, is_locked};
use pinfold_base::size::size_text;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::watching::Watcher;
use crate::disks::{DataDisk, Leaving, Status, file_systems, trial};
use crate::files::{BLOCKS, INCOMING, has_entries, present};
use crate::packs::PACKS;
use crate::store::Store;
use crate::{Result, StoreError, reserve};

/// Maximum time for looking into a folder, and labelling it.
const FOLDER_DEADLINE: Duration = Duration::from_secs(20);
/// The files that a store leaves on a disk besides its blocks.
const OWN_FILES: [&str; 4] = [trial::FILE, reserve::FILE, "lock", disk_label::FILE];

fn refused(why: String) -> StoreError {
    StoreError::Refused(why)
}

impl Store {
    /// The configured folder that a path means.
    pub fn slot_of(&self, folder: &Path) -> Option<PathBuf> {
        let is_known = |path: &PathBuf| {
            self.shared.disks.slots.lock().contains_key(path) || !self.shared.disks.in_slot(path).is_empty()
        };
        disk_label::variants(folder).into_iter().find(is_known)
    }

    pub fn slots(&self) -> Vec<PathBuf> {
        self.shared.disks.slots.lock().keys().cloned().collect()
    }

    /// Whether a configured folder lacks its disk, and the index has never seen that disk.
    pub(in crate::store) fn has_unknown_disk(&self) -> bool {
        let slots = self.shared.disks.slots.lock().clone();
        slots.iter().any(|(slot, failure)| failure.is_some() && self.shared.disks.in_slot(slot).is_empty())
    }

    /// Labels a new or empty folder. Refuses one with the content of another peer, and accepts a former disk of this
    /// store.
    pub async fn label_disk(&self, folder: &Path) -> Result<()> {
        let disks = &self.shared.disks;
        if disks.slots.lock().len() >= MAX_DISKS && self.slot_of(folder).is_none() {
            return Err(refused(format!("a peer can have at most {MAX_DISKS} disks")));
        }
        let is_foreign = self.shared.foreign_test();
        let working: Vec<(i64, PathBuf)> = disks
            .all()
            .iter()
            .filter(|disk| disk.get(Status::is_readable))
            .map(|disk| (disk.id, disk.folder()))
            .collect();
        let (path, index) = (folder.to_owned(), self.shared.options.folder.clone());
        let earlier = disks.in_slot(folder).pop().map(|disk| disk.get(|status| status.saved.mount_point.clone()));
        let labelling =
            spawn_blocking(move || match earlier.filter(|earlier| file_systems::is_unmounted(earlier, &path)) {
                Some(earlier) => Ok(Some(format!(
                    "{} is not mounted; mount the new disk there, or go on without one with `ctl disks rm`",
                    earlier.display()
                ))),
                None => label(&path, &index, &working, is_foreign),
            });
        let why = match timeout(FOLDER_DEADLINE, labelling).await {
            Ok(Ok(Ok(None))) => return Ok(()),
            Ok(Ok(Ok(Some(why)))) => why,
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(_)) | Err(_) => "its disk does not answer".to_owned(),
        };
        Err(refused(format!("cannot use {}: {why}", folder.display())))
    }

    /// Begins to use a [labelled](Store::label_disk) folder. A missing disk that was there before is given up.
    pub async fn add_disk(&self, slot: &Path) -> Result<()> {
        let shared = &self.shared;
        let _turn = shared.disks.changing.lock().await;
        self.watchers.stop(slot);
        shared.disks.slots.lock().insert(slot.to_owned(), None);
        let mut watcher = Watcher::new(slot);
        let look = watcher.look(shared).await;
        watcher.apply(shared, look).await;
        self.watchers.start(shared, watcher);
        if let Some(Some(failure)) = shared.disks.slots.lock().get(slot) {
            return Err(refused(failure.to_string()));
        }
        for disk in shared.disks.in_slot(slot) {
            let leaving = if disk.get(Status::is_readable) { Leaving::No } else { Leaving::InAnyCase };
            self.set_leaving(&disk, leaving).await?;
        }
        shared.disks.announce();
        Ok(())
    }

    /// Says whether a disk is to leave. It refuses at once if the other disks lack the room for its blocks.
    pub async fn remove_disk(&self, id: i64, leaving: Leaving) -> Result<()> {
        let shared = &self.shared;
        let _turn = shared.disks.changing.lock().await;
        let disk = shared.disks.by_id(id).ok_or_else(|| refused("the peer has no such disk".to_owned()))?;
        shared.count_used_bytes().await?;
        let status = disk.status();
        if leaving != Leaving::No && status.is_readable() {
            let stays = |other: i64, status: &Status| other != id && status.takes_blocks();
            if shared.disks.all().iter().all(|other| !other.get(|status| stays(other.id, status))) {
                return Err(refused(format!(
                    "{} is the last working disk; add another one first",
                    status.folder.display()
                )));
            }
            if status.is_stranded || (status.used_bytes > 0 && shared.space_of(stays).allowed_bytes == 0) {
                return Err(refused(format!(
                    "the other disks lack the room for the {} on {}; add a disk, run `ctl ipfs gc`, or move pins away with \
                     `ctl peers drain`",
                    size_text(status.used_bytes),
                    status.folder.display()
                )));
            }
        }
        self.set_leaving(&disk, leaving).await
    }

    async fn set_leaving(&self, disk: &DataDisk, leaving: Leaving) -> Result<()> {
        let shared = &self.shared;
        disk.change(|status| {
            status.saved.leaving = leaving;
            status.is_emptied = false;
            status.obstacle.clear();
        });
        if !disk.get(Status::is_readable) {
            shared.begin_grace(disk);
            shared.end_wait();
        }
        shared.disks.announce();
        let work = async {
            shared.save_disk(disk).await?;
            shared.database.sync().await
        };
        shared.run("record the change of a disk", work).await
    }

    /// The folder that is no longer needed when this disk has left. Another disk may have taken its place.
    pub fn freed_slot(&self, id: i64) -> Option<PathBuf> {
        let slot = self.shared.disks.by_id(id)?.get(|status| status.saved.slot.clone());
        (self.shared.disks.in_slot(&slot).len() == 1).then_some(slot)
    }

    /// Stops looking into a configured folder that has no disk.
    pub fn drop_slot(&self, slot: &Path) {
        self.watchers.stop(slot);
        self.shared.disks.slots.lock().remove(slot);
        self.shared.disks.announce();
    }

    /// Forgets a disk whose [removal](super::Removal) is done. When this returns, no file on it is open.
    pub async fn drop_disk(&self, id: i64) -> Result<()> {
        let shared = &self.shared;
        let _turn = shared.disks.changing.lock().await;
        let Some(disk) = shared.disks.by_id(id).filter(|disk| disk.get(|status| status.is_emptied)) else {
            return Ok(());
        };
        if let Some(slot) = self.freed_slot(id) {
            self.drop_slot(&slot);
        }
        if disk.get(Status::is_writable)
            && let Err(error) = disk.run(clear).await
        {
            tracing::warn!(%error, "cannot delete the last files of a removed disk");
        }
        disk.let_go().await;
        shared.disks.known.lock().retain(|(known, _)| !Arc::ptr_eq(known, &disk));
        shared.packs.detach(&disk);
        shared.untidy.notify_one();
        shared.disks.announce();
        let work = async {
            let delete = "DELETE FROM disks WHERE id = ?1; DELETE FROM meta WHERE key GLOB 'scrub_* ' || ?1";
            sqlx::query(delete).bind(id).execute(&shared.database.writer).await?;
            shared.database.sync().await
        };
        shared.run("forget a disk", work).await
    }
}

/// Returns why the folder cannot be used. `working` has the ID and the folder of each disk that is in use.
fn label(
    folder: &Path,
    index: &Path,
    working: &[(i64, PathBuf)],
    is_foreign: impl Fn(&Label) -> Option<String>,
) -> io::Result<Option<String>> {
    if let Some(parent) = folder.parent().filter(|parent| !parent.exists()) {
        return Ok(Some(format!("{} does not exist; mount the disk, or create it", parent.display())));
    }
    let real = |path: &Path| match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(_), Some((parent, name))) => {
            parent.canonicalize().map_or_else(|_| path.to_owned(), |real| real.join(name))
        }
        (real, _) => real.unwrap_or_else(|_| path.to_owned()),
    };
    for used in working.iter().map(|(_, used)| used.as_path()).chain([index]) {
        if real(folder).starts_with(real(used)) {
            return Ok(Some(format!("the peer already uses {}", used.display())));
        }
    }

    for variant in disk_label::variants(folder) {
        let has_blocks = has_entries(&variant.join(PACKS))? || has_entries(&variant.join(BLOCKS))?;
        let has_index = Store::has_index(&variant)?;
        match Label::read(&variant)? {
            Some(label) if has_blocks || has_index => {
                if let Some((_, used)) = working.iter().find(|(id, _)| *id == label.disk) {
                    return Ok(Some(format!("it is the disk with {}, or a copy of it", used.display())));
                }
                let why = is_foreign(&label).or(has_index.then(|| "it has an index of its own".to_owned()));
                return Ok(why.map(|why| format!("{why}; delete its content if nobody needs that")));
            }
            _ if has_index => {
                return Ok(Some("it has the content of another peer; delete that if nobody needs it".to_owned()));
            }
            Some(label) if is_foreign(&label).is_some() && is_locked(&variant) => return Ok(is_foreign(&label)),
            Some(_) => return Label::blank().write(&variant).map(|()| None),
            None => {}
        }
    }
    for entry in present(fs::read_dir(folder))?.into_iter().flatten() {
        let name = entry?.file_name();
        if !OWN_FILES.iter().chain(&[PACKS, BLOCKS, INCOMING, "lost+found"]).any(|own| name == *own) {
            return Ok(Some("it has other files; choose a new folder".to_owned()));
        }
    }
    create_private_folder(folder)?;
    Label::blank().write(folder).map(|()| None)
}

/// Deletes what is left on a disk, unless it still has blocks.
fn clear(disk: &DataDisk) -> io::Result<()> {
    disk.check_presence()?;
    drop(disk.lock.lock().take());
    let folder = disk.folder();
    disk.files().prune_all();
    if has_entries(&folder.join(PACKS))? || has_entries(&folder.join(BLOCKS))? {
        return Ok(());
    }
    present(fs::remove_dir(folder.join(PACKS)))?;
    if disk.get(|status| status.is_with_index) {
        return present(fs::remove_file(folder.join(disk_label::FILE))).map(drop);
    }
    present(fs::remove_dir(folder.join(BLOCKS)))?;
    for name in OWN_FILES {
        present(fs::remove_file(folder.join(name)))?;
    }
    Ok(())
}
