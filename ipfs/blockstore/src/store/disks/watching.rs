//! Looks into each configured folder regularly, and after each I/O error: which disk is there, and whether it works.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use pinfold_base::disk::Disk;
use pinfold_base::disk_label::{self, Label};
use pinfold_base::tasks::finite;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::disks::trial::{self, Outcome, Trials, is_of_disk};
use crate::disks::{Failure, Fault, file_systems};
use crate::files::{BLOCKS, has_entries, present};
use crate::packs::PACKS;
use crate::store::Shared;
use crate::{Result, StoreError, packs};

/// What a configured folder has.
pub(super) struct Sighting {
    pub folder: PathBuf,
    pub label: Option<Label>,
    pub mount: (u64, u64),
    pub mount_point: PathBuf,
    pub space: Option<Disk>,
    pub file_system: String,
    pub has_files: bool,
    /// Listed only if the label does not tell which disk this is.
    pub packs: Vec<(u32, u64)>,
    /// Why it takes no writes.
    pub refusal: Option<String>,
}

type Look = Result<Sighting, (Fault, String)>;

/// The task of each configured folder, except that of the index.
#[derive(Default)]
pub struct Watchers(Mutex<HashMap<PathBuf, AbortOnDropHandle<()>>>);

impl Watchers {
    pub(super) fn start(&self, shared: &Arc<Shared>, watcher: Watcher) {
        let slot = watcher.slot.clone();
        let watching = finite("the watch on a disk", watcher.watch(shared.clone()), shared.options.shutdown.clone());
        self.0.lock().insert(slot, AbortOnDropHandle::new(tokio::spawn(watching)));
    }

    pub(super) fn stop(&self, slot: &Path) {
        self.0.lock().remove(slot);
    }

    pub fn stop_all(&self) {
        self.0.lock().clear();
    }
}

pub(super) struct Watcher {
    slot: PathBuf,
    trials: Trials<Look>,
    /// When the trial began that has not ended yet.
    began: Option<Instant>,
}

/// Looks for the disks once. The caller starts the watchers when the store is open.
pub async fn find_disks(shared: &Arc<Shared>) -> Result<impl FnOnce(&Watchers) + use<>> {
    let options = &shared.options;
    let loading = async { shared.load_disks(&mut *shared.database.writer.acquire().await?).await };
    shared.run("read the index", loading).await?;
    *shared.disks.index_file_system.lock() = file_systems::name_of(&options.folder);
    let mut slots = options.disks.clone();
    // Blocks beside the index are used even if their folder is not listed.
    let has_blocks = [PACKS, BLOCKS].iter().any(|name| has_entries(&options.folder.join(name)).unwrap_or(false));
    if slots.is_empty() || (has_blocks && !slots.contains(&options.folder)) {
        slots.push(options.folder.clone());
    }
    shared.disks.slots.lock().extend(slots.iter().map(|slot| (slot.clone(), None)));

    if slots.contains(&options.folder) {
        let cannot_open = |error| StoreError::of_disk("embedded node: cannot open the block store", &error);
        let sighting = sight(&options.folder, &[]).map_err(cannot_open)?;
        shared
            .accept(&options.folder, sighting)
            .await
            .map_err(|(_, cause)| StoreError::Other(format!("embedded node: cannot open the block store: {cause}")))?;
    }

    let mut looking = JoinSet::new();
    for (position, slot) in slots.iter().enumerate().filter(|(_, slot)| **slot != options.folder) {
        let (shared, mut watcher) = (shared.clone(), Watcher::new(slot));
        looking.spawn(async move { (position, watcher.look(&shared).await, watcher) });
    }
    let mut looks = looking.join_all().await;
    // Used disks decide whose store this is. Of two copies of a disk, that in its usual folder is the real one.
    looks.sort_by_key(|(position, look, watcher)| {
        let label = look.as_ref().and_then(|look| look.as_ref().ok()?.label.clone()).unwrap_or_else(Label::blank);
        let is_at_home = shared.disks.in_slot(&watcher.slot).iter().any(|disk| disk.id == label.disk);
        (!is_at_home, label.peer != options.peer, label.store == 0, *position)
    });
    let mut watchers = Vec::new();
    for (_, look, mut watcher) in looks {
        watcher.apply(shared, look).await;
        watchers.push(watcher);
    }

    for disk in shared.disks.all().iter().filter(|disk| disk.get(|status| !status.is_readable())) {
        shared.begin_grace(disk);
    }
    shared.disks.is_unmarking_due.store(true, Ordering::Relaxed);
    shared.disks.may_have_away.store(shared.has_marked_blocks().await?, Ordering::Relaxed);
    shared.count_used_bytes().await?;
    let shared = shared.clone();
    Ok(move |all: &Watchers| watchers.into_iter().for_each(|watcher| all.start(&shared, watcher)))
}

impl Watcher {
    pub fn new(slot: &Path) -> Watcher {
        Watcher { slot: slot.to_owned(), trials: Trials::default(), began: None }
    }

    async fn watch(mut self, shared: Arc<Shared>) {
        loop {
            sleep(trial::SHORT_INTERVAL).await;
            let working =
                shared.disks.in_slot(&self.slot).into_iter().find(|disk| disk.get(|status| status.is_writable()));
            if let Some(disk) = working {
                let _ = timeout(trial::INTERVAL - trial::SHORT_INTERVAL, disk.suspected.notified()).await;
                if let Err(error) = shared.count_used_bytes().await {
                    tracing::debug!(%error, "cannot add up the blocks of the disks");
                }
            }
            let look = self.look(&shared).await;
            self.apply(&shared, look).await;
        }
    }

    /// `None` while the disk is too busy to answer.
    pub async fn look(&mut self, shared: &Shared) -> Option<Look> {
        let here = shared.disks.in_slot(&self.slot).into_iter().find(|disk| disk.get(|status| status.mount.0 != 0));
        let device = here.as_ref().map(|disk| disk.get(|status| status.mount.0));
        let progress = || here.as_ref().map_or(0, |disk| disk.completed());
        let slot = self.slot.clone();
        let known = shared.disks.ids(|_| true);
        let is_foreign = shared.foreign_test();
        self.began.get_or_insert_with(Instant::now);
        match self.trials.run(device, progress, move || try_slot(&slot, &known, is_foreign)).await {
            Outcome::Ended(look) => Some(look),
            Outcome::Busy => None,
            Outcome::Hanging => Some(Err((Fault::Hanging, String::new()))),
        }
    }

    pub async fn apply(&mut self, shared: &Arc<Shared>, look: Option<Look>) {
        let Some(look) = look else { return };
        let began = if matches!(look, Err((Fault::Hanging, _))) { self.began } else { self.began.take() };
        let accepted = match look {
            Ok(sighting) => shared.accept(&self.slot, sighting).await,
            Err(fault) => Err(fault),
        };
        let failure = accepted.err().map(|(fault, cause)| Failure { folder: self.slot.clone(), fault, cause });
        for disk in shared.disks.in_slot(&self.slot) {
            if failure.is_some() {
                shared.set_failure(&disk, failure.clone()).await;
            }
            disk.change(|status| status.tried_at = began);
            // The next trial repeats this.
            let _ = shared.save_disk(&disk).await;
        }
        if let Some(known) = shared.disks.slots.lock().get_mut(&self.slot) {
            *known = failure;
        }
    }
}

/// Writes only to a folder with a label of this store. `known` are the IDs of its disks.
fn try_slot(slot: &Path, known: &[i64], is_foreign: impl Fn(&Label) -> Option<String>) -> Look {
    let failing = |error: io::Error| (Fault::Failing, error.to_string());
    let mut folder = slot.to_owned();
    for variant in disk_label::variants(slot) {
        match Label::read(&variant) {
            Ok(Some(_)) => {
                folder = variant;
                break;
            }
            Err(error) if variant == slot => return Err(failing(error)),
            Ok(None) | Err(_) => {}
        }
    }
    let mut sighting = present(sight(&folder, known)).map_err(failing)?.ok_or((Fault::Vanished, String::new()))?;
    let Some(label) = &sighting.label else { return Ok(sighting) };
    if let Some(why) = is_foreign(label) {
        return Err((Fault::Foreign, why));
    }
    let is_fault = |error: &io::Error| is_of_disk(error) || error.kind() == io::ErrorKind::PermissionDenied;
    match trial::write_and_read(&folder, is_fault) {
        Ok(()) => {}
        Err((Fault::ReadOnly, cause)) => sighting.refusal = Some(cause),
        Err(fault) => return Err(fault),
    }
    Ok(sighting)
}

pub(super) fn sight(folder: &Path, known: &[i64]) -> io::Result<Sighting> {
    let found = folder.metadata()?;
    let label = Label::read(folder)?;
    let is_known = label.as_ref().is_some_and(|label| known.contains(&label.disk));
    Ok(Sighting {
        folder: folder.to_owned(),
        label,
        mount: (found.dev(), found.ino()),
        mount_point: file_systems::mount_point_of(folder),
        space: Disk::of(folder).ok(),
        file_system: file_systems::name_of(folder),
        has_files: has_entries(&folder.join(BLOCKS))?,
        packs: if is_known { Vec::new() } else { packs::list(folder)? },
        refusal: None,
    })
}

#[cfg(test)]
impl crate::store::Store {
    /// Does at once what the watchers do every few seconds.
    pub(in crate::store) async fn look_at_disks(&self) {
        self.watchers.stop_all();
        for slot in self.slots().iter().filter(|slot| **slot != self.shared.options.folder) {
            let mut watcher = Watcher::new(slot);
            let look = watcher.look(&self.shared).await;
            watcher.apply(&self.shared, look).await;
        }
        for slot in self.slots().iter().filter(|slot| **slot != self.shared.options.folder) {
            self.watchers.start(&self.shared, Watcher::new(slot));
        }
    }
}
