//! Moves the index of the embedded node to another folder. The node is closed meanwhile.
//!
//! The files are copied and synced, then the setting changes, and only then are the old files deleted. After a crash,
//! the setting therefore names a complete index.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use ipfs_node::EmbeddedNode;
use pinfold_common::disk::Disk;
use pinfold_common::disk_label::OWNER_FILE;
use pinfold_common::files::{PRIVATE, create_private_folder, sync_folder, write_atomically};
use pinfold_common::size::size_text;
use pinfold_common::{Error, Result, disk_label};
use tokio::task::spawn_blocking;

use super::{Layout, of_store};

/// A file in the new folder that names the old one, until that has been cleared.
const MARK: &str = "moved-from";
/// A file in the old folder that names the new one, so that an incomplete copy is found after a crash.
const INTENT: &str = "moving-to";
/// The file that tells this node's folder from that of another one.
const IDENTITY: &str = "identity/identity.json";
/// What moves besides the databases. The identity comes last, so it is deleted last.
const OTHER_FILES: [&str; 6] =
    [OWNER_FILE, "store.db.is-damaged", "unpinned.jsonl", "swarm.key", "network", "identity"];
const DATABASES: [&str; 4] = ["store.", "index.", "damaged-", "unreadable-"];
/// The free space that the new folder needs, besides twice the size of the index.
const SPARE_BYTES: u64 = 64 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub target: PathBuf,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The node moves the blocks that are in the index to its disks.
    Preparing,
    Copying,
    /// The old index cannot be read, so the new folder gets an empty one.
    Rebuilding,
}

impl Layout {
    pub(super) async fn request_move(
        &self,
        node: Result<&EmbeddedNode>,
        target: PathBuf,
        is_forced: bool,
    ) -> Result<()> {
        self.fixed.index.clone().map_or(Ok(()), Err)?;
        if target == self.index() {
            return Err(Error::rejected(format!("the index is already in {}", target.display())));
        }
        let Err(absence) = node else {
            self.check_target(&target, node?.store().index_bytes()).await?;
            self.begin_move(target);
            return Ok(());
        };
        if self.disks().is_empty() {
            return Err(absence);
        }
        if !is_forced {
            let why = format!("{}; with --force, the index is rebuilt from the disks instead", absence.message);
            return Err(Error::rejected(why));
        }
        self.check_target(&target, 0).await?;
        self.state.send_modify(|state| state.moving = Some(Move { target, step: Step::Rebuilding }));
        Ok(())
    }

    pub(super) fn begin_move(&self, target: PathBuf) {
        self.state.send_modify(|state| {
            state.moving = Some(Move { target, step: Step::Preparing });
            state.move_error.clear();
        });
    }

    async fn check_target(&self, target: &Path, index_bytes: u64) -> Result<()> {
        let used: Vec<PathBuf> = self.disks().into_iter().chain([self.index()]).collect();
        let folder = target.to_owned();
        let why = spawn_blocking(move || objection(&folder, &used, index_bytes)).await;
        match why.unwrap_or_else(|error| Err(error.into())).unwrap_or_else(|error| Some(error.to_string())) {
            Some(why) => Err(Error::rejected(format!("cannot move the index to {}: {why}", target.display()))),
            None => Ok(()),
        }
    }

    /// Never returns.
    pub(super) async fn prepare_moves(&self, node: &EmbeddedNode) {
        let mut states = self.state.subscribe();
        loop {
            let moving = states.borrow_and_update().moving.clone();
            if let Some(Move { target, step: Step::Preparing }) = moving {
                match self.prepare(node, &target).await {
                    Ok(()) => self.state.send_modify(|state| state.moving = Some(Move { target, step: Step::Copying })),
                    Err(error) => self.end_move(Err(error)),
                }
            }
            // This never fails, because `self` owns the sender.
            let _ = states.changed().await;
        }
    }

    async fn prepare(&self, node: &EmbeddedNode, target: &Path) -> Result<()> {
        let store = node.store();
        while store.adoption().is_some() {
            tokio::time::sleep(super::PAUSE).await;
        }
        let mut run = node.evacuation_worker().begin().await;
        let moved = store.move_rows(&mut run).await;
        run.finish(&moved);
        moved.map_err(of_store)?;
        self.fixed.index.clone().map_or(Ok(()), Err)?;
        self.check_target(target, store.index_bytes()).await?;
        node.clear_cache().await;
        // The old folder stays a disk.
        self.save_disks(store.slots())
    }

    /// Waits until the node has to close for a move.
    pub async fn due_move(&self) -> Option<Move> {
        let is_due = |moving: &Move| moving.step != Step::Preparing;
        let mut states = self.state.subscribe();
        states.wait_for(|state| state.moving.as_ref().is_some_and(is_due)).await.ok()?.moving.clone()
    }

    /// Call this while the node is closed. After an error, the index stays where it is.
    pub async fn carry_out(&self, moving: Move) {
        let (source, Move { target, step }) = (self.index(), moving);
        let folder = target.clone();
        let copying = spawn_blocking(move || copy_index((step == Step::Copying).then_some(&source), &folder));
        let copied = copying.await.unwrap_or_else(|error| Err(error.into()));
        let failed = |error| Error::internal(format!("cannot copy the index to {}: {error}", target.display()));
        let moved = copied.map_err(failed).and_then(|()| self.save_index(&target));
        self.clear_old_index().await;
        self.end_move(moved);
    }

    fn end_move(&self, outcome: Result<()>) {
        match &outcome {
            Ok(()) => tracing::info!(folder = %self.index().display(), "the index has moved"),
            Err(error) => tracing::error!(%error, "the index stays where it is"),
        }
        self.state.send_modify(|state| {
            state.moving = None;
            state.move_error = outcome.err().map(|error| error.message).unwrap_or_default();
        });
    }

    /// Deletes what a move has left behind. It would keep the hashes of purged content, and could be taken for the index.
    pub async fn clear_old_index(&self) {
        let (index, disks) = (self.index(), self.disks());
        if disks.is_empty() {
            return;
        }
        let clearing = spawn_blocking(move || clear_source(&index, &disks).and(clear_incomplete_copy(&index)));
        // A disk that hangs must not hold up the start.
        if let Ok(Ok(Err(error))) = tokio::time::timeout(super::INTERVAL, clearing).await {
            tracing::warn!(%error, "cannot delete the old copy of the index; the next start tries again");
        }
    }
}

fn objection(target: &Path, used: &[PathBuf], index_bytes: u64) -> io::Result<Option<String>> {
    let parent = target.parent().unwrap_or(target);
    if !parent.exists() {
        return Ok(Some(format!("{} does not exist; mount the disk, or create it", parent.display())));
    }
    let real = target.canonicalize().or_else(|_| Ok::<_, io::Error>(parent.canonicalize()?.join(name_of(target))))?;
    if let Some(used) = used.iter().find(|used| used.canonicalize().is_ok_and(|used| real.starts_with(used))) {
        return Ok(Some(format!("the peer already uses {}", used.display())));
    }
    // These are left by a former index, or by a new file system.
    let is_leftover = |path: &PathBuf| {
        ["lost+found", "lock", "reserve", "disk-check"].contains(&name_of(path).as_str())
            || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
    };
    if !is_unused_copy(target) && !entries(target)?.iter().all(is_leftover) {
        return Ok(Some("it has other files; choose a new folder".to_owned()));
    }
    let free_bytes = Disk::of(if target.exists() { target } else { parent })?.free_bytes;
    let needed_bytes = 2 * index_bytes + SPARE_BYTES;
    if free_bytes < needed_bytes {
        return Ok(Some(format!(
            "it has {} of free space, and needs {}",
            size_text(free_bytes),
            size_text(needed_bytes)
        )));
    }
    create_private_folder(target)?;
    rustix::fs::access(target, rustix::fs::Access::WRITE_OK)?;
    Ok(None)
}

/// Whether a move to this folder has begun, and no node has opened it since.
fn is_unused_copy(folder: &Path) -> bool {
    folder.join(MARK).exists() && !folder.join("lock").metadata().is_ok_and(|lock| lock.len() > 0)
}

/// Reads a file that consists of a path.
fn read_path(file: &Path) -> Option<PathBuf> {
    Some(PathBuf::from(std::ffi::OsStr::from_bytes(&fs::read(file).ok()?)))
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The files and folders that belong to the index.
fn index_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let is_database = |path: &PathBuf| {
        let name = name_of(path);
        DATABASES.iter().any(|start| name.starts_with(start))
            && [".db", ".db-wal"].iter().any(|end| name.ends_with(end))
    };
    let mut files: Vec<PathBuf> = entries(folder)?.into_iter().filter(is_database).collect();
    files.extend(OTHER_FILES.iter().map(|name| folder.join(name)).filter(|path| path.exists()));
    Ok(files)
}

fn delete_index(folder: &Path) -> io::Result<()> {
    let not_copied = ["store.db-shm", INTENT].map(|name| folder.join(name));
    for path in not_copied.into_iter().filter(|path| path.exists()).chain(index_files(folder)?) {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    sync_folder(folder)
}

fn copy_index(source: Option<&PathBuf>, target: &Path) -> io::Result<()> {
    delete_index(target)?;
    // A folder with a lock has been in use, so it is not taken for that of an interrupted move.
    let _ = fs::remove_file(target.join("lock"));
    let Some(source) = source else { return Ok(()) };
    // The index must be able to leave a disk that takes no writes.
    let _ = write_atomically(&source.join(INTENT), target.as_os_str().as_bytes(), PRIVATE);
    write_atomically(&target.join(MARK), source.as_os_str().as_bytes(), PRIVATE)?;
    for path in index_files(source)? {
        copy(&path, &target.join(name_of(&path)))?;
    }
    target.ancestors().take(2).try_for_each(sync_folder)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        create_private_folder(to)?;
        entries(from)?.iter().try_for_each(|entry| copy(entry, &to.join(name_of(entry))))?;
    } else {
        fs::copy(from, to)?;
    }
    File::open(to)?.sync_all()
}

/// The old folder is known by the identity of the node, because disks may have swapped their paths.
fn clear_source(index: &Path, disks: &[PathBuf]) -> io::Result<()> {
    let Some(source) = read_path(&index.join(MARK)) else { return Ok(()) };
    let identity = fs::read(index.join(IDENTITY))?;
    let mut is_found = false;
    for folder in disks.iter().flat_map(|disk| disk_label::variants(disk)).chain([source.clone()]) {
        if fs::read(folder.join(IDENTITY)).is_ok_and(|found| found == identity)
            && folder.canonicalize()? != index.canonicalize()?
        {
            if !folder.join(disk_label::FILE).exists() {
                // A leftover only wastes a few MB.
                let _ = fs::remove_file(folder.join("reserve"));
            }
            delete_index(&folder)?;
            is_found = true;
        }
    }
    // Otherwise, its disk may be absent.
    if is_found || source.join("lock").exists() {
        fs::remove_file(index.join(MARK))?;
    }
    Ok(())
}

/// Deletes the copy of a move that has failed, or was interrupted.
fn clear_incomplete_copy(index: &Path) -> io::Result<()> {
    let Some(target) = read_path(&index.join(INTENT)) else { return Ok(()) };
    // Its disk may only be unmounted.
    if !target.join(MARK).exists() {
        return Ok(());
    }
    if is_unused_copy(&target) && read_path(&target.join(MARK)).as_deref() == Some(index) {
        delete_index(&target)?;
        fs::remove_file(target.join(MARK))?;
    }
    fs::remove_file(index.join(INTENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> = entries(folder).unwrap().iter().map(|path| name_of(path)).collect();
        names.sort();
        names
    }

    fn store(folder: &Path, identity: &str) {
        fs::create_dir_all(folder.join("identity")).unwrap();
        fs::create_dir_all(folder.join("packs")).unwrap();
        for name in [IDENTITY, "store.db", "lock", "packs/1.pack", "letter.pdf"] {
            fs::write(folder.join(name), identity).unwrap();
        }
    }

    #[test]
    fn an_interrupted_move_can_be_repeated_and_deletes_only_the_own_old_index() {
        let root = tempfile::tempdir().unwrap();
        let [old, other, new] = ["old", "other", "new"].map(|name| root.path().join(name));
        store(&old, "own");
        store(&other, "theirs");
        assert!(
            objection(&other, &[], 0).unwrap().is_some()
                && objection(&old.join("x"), std::slice::from_ref(&old), 0).unwrap().is_some()
        );

        assert_eq!(objection(&new, &[], 0).unwrap(), None);
        copy_index(Some(&old), &new).unwrap();
        fs::write(new.join("store.db-wal"), "of the first attempt").unwrap();
        assert_eq!(objection(&new, &[], 0).unwrap(), None);
        copy_index(Some(&old), &new).unwrap();

        // The disks swap their paths before the next start.
        for (from, to) in [(&old, &root.path().join("aside")), (&other, &old), (&root.path().join("aside"), &other)] {
            fs::rename(from, to).unwrap();
        }
        clear_source(&new, &[old.clone(), other.clone()]).unwrap();
        assert_eq!(names(&new), ["identity", "store.db"]);
        assert_eq!(names(&other), ["letter.pdf", "lock", "packs"]);
        assert_eq!(names(&old), ["identity", "letter.pdf", "lock", "packs", "store.db"]);
    }

    #[test]
    fn the_copy_of_an_interrupted_move_is_deleted_unless_a_node_has_used_it() {
        for is_used in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let [old, new] = ["old", "new"].map(|name| root.path().join(name));
            store(&old, "own");
            let before = names(&old);
            fs::create_dir(&new).unwrap();
            copy_index(Some(&old), &new).unwrap();
            if is_used {
                fs::write(new.join("lock"), "1").unwrap();
            }

            let aside = root.path().join("aside");
            fs::rename(&new, &aside).unwrap();
            clear_incomplete_copy(&old).unwrap();
            fs::rename(&aside, &new).unwrap();

            clear_incomplete_copy(&old).unwrap();

            assert_eq!((names(&old), names(&new).is_empty()), (before, !is_used));
        }
    }

    #[test]
    fn the_reserve_of_the_old_folder_is_freed_unless_that_stays_a_disk() {
        for is_disk in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let [old, new] = ["old", "new"].map(|name| root.path().join(name));
            store(&old, "own");
            fs::write(old.join("reserve"), "room").unwrap();
            if is_disk {
                disk_label::Label::blank().write(&old).unwrap();
            }
            fs::create_dir(&new).unwrap();
            copy_index(Some(&old), &new).unwrap();

            clear_source(&new, &[]).unwrap();

            assert_eq!(old.join("reserve").exists(), is_disk);
        }
    }
}
