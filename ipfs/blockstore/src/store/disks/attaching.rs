//! Decides which disk a folder has, and takes it into use or out of use.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pinfold_base::disk_label::{self, Label};
use pinfold_base::error::Code;
use pinfold_base::files::lock_folder;
use tokio::time::timeout;

use super::watching::Sighting;
use crate::disks::{DataDisk, DiskOwner, Failure, Fault, Leaving, Saved};
use crate::graph::to_json;
use crate::store::{Shared, Store};
use crate::{Result, packs, reserve};

/// Maximum time for listing the packs of a disk.
const ATTACH_DEADLINE: Duration = Duration::from_secs(120);

type Refusal = (Fault, String);

impl Shared {
    /// Returns a function that says why this store must not use a disk with this label.
    pub(super) fn foreign_test(&self) -> impl Fn(&Label) -> Option<String> + Send + use<> {
        let (store, peer) = (self.disks.owner.lock().store, self.options.peer.clone());
        let predecessors = self.options.predecessors.clone();
        move |label| {
            let is_own = label.store == 0 || label.peer == peer;
            let owner = DiskOwner { peer: &label.peer, is_related: label.store == store };
            (!is_own && !predecessors.includes(owner)).then(|| format!("it belongs to the peer {}", label.peer))
        }
    }

    /// Uses the disk that has been seen in a configured folder.
    pub(super) async fn accept(self: &Arc<Self>, slot: &Path, sighting: Sighting) -> Result<(), Refusal> {
        let is_with_index = sighting.folder == self.options.folder;
        let label = sighting.label.as_ref();
        if let Some(why) = label.and_then(self.foreign_test()).filter(|_| !is_with_index) {
            return Err((Fault::Foreign, why));
        }
        if let Some(label) = label {
            let protected = self.protect_if_inherited(label).await;
            protected.map_err(|error| (Fault::Failing, format!("cannot write the index: {error}")))?;
        }
        let disk = self.identify(slot, &sighting, is_with_index)?;
        let before = disk.status();
        let is_same_mount = before.is_readable() && before.mount == sighting.mount && before.folder == sighting.folder;
        if before.is_readable() && before.saved.slot != slot {
            // If the disk has only moved, its trial shows that.
            disk.suspected.notify_one();
            return Err((Fault::Foreign, format!("it is a copy of the disk with {}", before.folder.display())));
        }

        for other in self.disks.in_slot(slot).iter().filter(|other| other.id != disk.id) {
            if other.get(|status| status.is_with_index) {
                continue;
            }
            // Disks that swap their folders are looked for where the other one has been.
            let folder = before.saved.slot.clone();
            other.change(|status| {
                status.saved.slot.clone_from(&folder);
                status.saved.mount_point.clone_from(&before.saved.mount_point);
            });
            // An empty mount point may have been taken for a disk, before the real one was mounted there.
            if folder == slot && self.count_used_bytes().await.is_ok() && other.get(|status| status.used_bytes == 0) {
                other.change(|status| status.saved.leaving = Leaving::InAnyCase);
            }
            self.set_failure(other, Some(Failure { folder, fault: Fault::Vanished, cause: String::new() })).await;
        }
        disk.change(|status| {
            status.saved.slot = slot.to_owned();
            status.saved.mount_point.clone_from(&sighting.mount_point);
            status.space = sighting.space;
        });
        if !is_same_mount || (!before.is_writable() && sighting.refusal.is_none()) {
            if before.is_readable() && !is_same_mount {
                let failure = Failure { folder: slot.to_owned(), fault: Fault::Vanished, cause: String::new() };
                self.set_failure(&disk, Some(failure)).await;
            }
            self.attach(&disk, &sighting, is_with_index).await?;
        }
        let refusal = sighting.refusal.map(|cause| Failure { folder: slot.to_owned(), fault: Fault::ReadOnly, cause });
        self.set_failure(&disk, refusal).await;
        if sighting.label.is_none() && is_same_mount {
            self.relabel(&disk).await;
        }
        Ok(())
    }

    /// A disk whose label is damaged is known by its packs.
    fn identify(&self, slot: &Path, sighting: &Sighting, is_with_index: bool) -> Result<Arc<DataDisk>, Refusal> {
        let label = sighting.label.as_ref();
        let is_free = |disk: &Arc<DataDisk>| disk.get(|status| !status.is_readable() || status.saved.slot == slot);
        let known = label.and_then(|label| self.disks.by_id(label.disk));
        let known = known.or_else(|| self.packs.owner_of(&sighting.packs).filter(is_free));
        let known = known.or_else(|| self.disks.in_slot(slot).pop().filter(|_| is_with_index && label.is_none()));
        if known.is_none() && label.is_none() && !is_with_index {
            return Err((Fault::Vanished, String::new()));
        }
        let has_other_files = |other: &Arc<DataDisk>| {
            other.get(|status| status.saved.has_files) && known.as_ref().is_none_or(|known| known.id != other.id)
        };
        if sighting.has_files && !is_with_index && self.disks.all().iter().any(has_other_files) {
            return Err((Fault::Foreign, "it has the blocks of another peer of an earlier release".to_owned()));
        }

        let mut owner = self.disks.owner.lock();
        if owner.store == 0 {
            owner.store = label.map(|label| label.store).filter(|id| *id != 0).unwrap_or_else(disk_label::new_id);
        }
        drop(owner);
        Ok(known.unwrap_or_else(|| {
            let has_orphans = sighting.has_files && !is_with_index;
            let saved = Saved { slot: slot.to_owned(), has_orphans, ..Saved::default() };
            let disk = DataDisk::new(label.map_or_else(disk_label::new_id, |label| label.disk), saved);
            disk.change(|status| status.marked_outage = status.outages);
            self.disks.insert(&disk);
            disk
        }))
    }

    async fn attach(
        self: &Arc<Self>,
        disk: &Arc<DataDisk>,
        seen: &Sighting,
        is_with_index: bool,
    ) -> Result<(), Refusal> {
        if !disk.get(|status| status.is_readable()) && !disk.is_idle() {
            return Err((Fault::Hanging, String::new()));
        }
        disk.change(|status| {
            status.folder.clone_from(&seen.folder);
            status.mount = seen.mount;
            status.file_system.clone_from(&seen.file_system);
            status.is_with_index = is_with_index;
            status.saved.has_files |= seen.has_files;
        });
        let is_writable = seen.refusal.is_none() && !self.options.is_read_only;
        let attached = disk.clone();
        let attaching = self.in_thread(move |shared| {
            let folder = attached.folder();
            if is_writable && !is_with_index {
                drop(attached.lock.lock().take());
                match lock_folder(&folder) {
                    Ok(lock) => *attached.lock.lock() = Some(lock),
                    Err(error) if error.code == Code::Rejected => return Ok(None),
                    // A full disk may refuse the file.
                    Err(_) => {}
                }
                reserve::keep(&folder);
            }
            let returned = shared.packs.attach(&attached, &folder, packs::list(&folder)?);
            if is_writable && let Err(error) = shared.write_label(&attached) {
                tracing::warn!(%error, folder = %folder.display(), "cannot write the label of a disk");
            }
            Ok(Some(returned))
        });
        let returned = match timeout(ATTACH_DEADLINE, attaching).await {
            Ok(Ok(Some(returned))) => returned,
            Ok(Ok(None)) => return Err((Fault::Foreign, "another process uses it".to_owned())),
            Ok(Err(error)) => return Err((Fault::Failing, error.to_string())),
            Err(_) => return Err((Fault::Hanging, String::new())),
        };

        // A full disk must not keep the store from opening. The row is saved again before the disk gets a pack.
        let _ = self.save_disk(disk).await;
        if let Err(error) = self.take_back(disk, &returned).await {
            tracing::warn!(%error, "cannot record that the packs of a removed disk are back");
        }
        self.untidy.notify_one();
        Ok(())
    }

    /// These packs are read again, because what was removed from them meanwhile has not been erased.
    async fn take_back(&self, disk: &DataDisk, packs: &[u32]) -> sqlx::Result<()> {
        if packs.is_empty() {
            return Ok(());
        }
        let update =
            "UPDATE packs SET disk = ?, state = 0, indexed = NULL WHERE id IN (SELECT value FROM json_each(?))";
        sqlx::query(update).bind(disk.id).bind(to_json(&packs)).execute(&self.database.writer).await.map(drop)
    }

    /// Does blocking I/O, and writes nothing if the label is right.
    fn write_label(&self, disk: &DataDisk) -> io::Result<()> {
        let folder = disk.folder();
        let found = Label::read(&folder)?;
        let owner = self.disks.owner.lock().clone();
        let has_inherited = owner.has_inherited;
        // Until this peer is in a cluster, the disk stays that of the earlier one.
        let (peer, cluster) = match found.clone().filter(|label| owner.cluster.is_empty() && !label.peer.is_empty()) {
            Some(label) => (label.peer, label.cluster),
            None => (self.options.peer.clone(), owner.cluster),
        };
        let label = Label { disk: disk.id, store: owner.store, peer, cluster, has_inherited };
        if found.as_ref() == Some(&label) { Ok(()) } else { label.write(&folder) }
    }

    pub(super) async fn relabel_all(self: &Arc<Self>) {
        if self.options.is_read_only {
            return;
        }
        for disk in self.disks.all().iter().filter(|disk| disk.get(|status| status.is_writable())) {
            self.relabel(disk).await;
        }
    }

    async fn relabel(self: &Arc<Self>, disk: &Arc<DataDisk>) {
        let shared = self.clone();
        let writing = disk.run(move |disk| {
            // The disk may have been unmounted since it was seen.
            let is_there = super::watching::sight(&disk.folder(), &[disk.id])?.mount == disk.get(|status| status.mount);
            if is_there { shared.write_label(disk) } else { Ok(()) }
        });
        if let Err(error) = writing.await {
            tracing::debug!(%error, "cannot write the label of a disk");
        }
    }

    pub(super) async fn set_failure(&self, disk: &DataDisk, failure: Option<Failure>) {
        let before = disk.status();
        if before.failure == failure {
            return;
        }
        match &failure {
            Some(failure) => tracing::error!("{failure}"),
            None if before.tried_at.is_some() => tracing::info!(folder = %before.folder.display(), "the disk works"),
            None => {}
        }
        disk.change(|status| {
            status.failure = failure;
            status.is_stranded = false;
            status.searched_at_losses = None;
            status.is_emptied = false;
            status.saved.has_orphans |= status.saved.has_files && !status.is_writable();
            if status.is_readable() {
                status.saved.refill_at = 0;
            }
        });
        let now = disk.status();
        if now.counts() && !before.counts() {
            self.disks.is_unmarking_due.store(true, Ordering::Relaxed);
        }
        if !now.is_readable() {
            self.begin_grace(disk);
        }
        self.disks.announce();
        self.untidy.notify_one();
        if !now.is_writable() {
            disk.let_go().await;
        }
    }

    /// Only a disk that is absent is waited for.
    pub(super) fn begin_grace(&self, disk: &DataDisk) {
        let now = self.clock.time();
        disk.change(|status| {
            let fault = status.failure.as_ref().map(|failure| failure.fault);
            let is_absent = matches!(fault, Some(Fault::Vanished | Fault::Foreign));
            let refill_at = if is_absent && status.saved.leaving != Leaving::InAnyCase {
                now.saturating_add_unsigned(self.options.grace.as_secs())
            } else {
                now
            };
            let earlier = status.saved.refill_at;
            status.saved.refill_at = if earlier == 0 { refill_at } else { earlier.min(refill_at) };
            status.saved.has_orphans |= status.saved.has_files;
        });
    }
}

impl Store {
    /// Names this cluster in the labels of the disks.
    pub async fn set_cluster(&self, cluster: &str) -> Result<()> {
        self.shared.run("write the index", self.shared.protect_if_restored(cluster)).await?;
        cluster.clone_into(&mut self.shared.disks.owner.lock().cluster);
        self.shared.relabel_all().await;
        Ok(())
    }
}
