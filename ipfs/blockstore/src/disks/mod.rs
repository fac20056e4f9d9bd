//! A disk with packs, and its condition. All I/O on it runs on a bounded number of threads, and nobody waits for these
//! once the disk has failed.

pub(crate) mod choice;
pub mod file_systems;
mod predecessors;
pub mod trial;

pub use predecessors::{DiskOwner, Predecessors};

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_base::disk::Disk;
use pinfold_base::disk_label::{self, Label};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::files::BlockFiles;
use crate::packs::OpenPack;
use crate::reserve;

/// Maximum number of threads that work on one disk.
const THREADS: usize = 16;
/// Maximum time to wait for the result of a trial. An earlier one may have to end first.
const TRIAL_WAIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It takes no writes, but can be read.
    ReadOnly,
    Failing,
    Hanging,
    /// The folder is no longer the one with the blocks.
    Vanished,
    /// The folder has a disk that this store must not use.
    Foreign,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub folder: PathBuf,
    pub fault: Fault,
    /// The error of the operating system, if there is one.
    pub cause: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the disk with {} ", self.folder.display())?;
        match self.fault {
            Fault::ReadOnly => write!(f, "takes no writes: {}", self.cause),
            Fault::Failing => write!(f, "has failed: {}", self.cause),
            Fault::Hanging => f.write_str("hangs"),
            Fault::Vanished => f.write_str("has vanished"),
            Fault::Foreign => write!(f, "cannot be used: {}", self.cause),
        }
    }
}

/// What an operator has said about a disk. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leaving {
    #[default]
    No = 0,
    /// It leaves when all its needed blocks are on other disks.
    WhenMoved = 1,
    /// It leaves even with blocks that cannot be read.
    InAnyCase = 2,
}

/// What the index stores about a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Saved {
    /// The configured folder in which it was last seen, or is expected.
    pub slot: PathBuf,
    /// That of the file system on which this folder has been.
    pub mount_point: PathBuf,
    pub leaving: Leaving,
    /// Whether it has the files of formats 1 to 3.
    pub has_files: bool,
    /// Whether some of these files may be unknown to the index, because they could not be deleted.
    pub has_orphans: bool,
    /// While it cannot be read: the running time from which its blocks are fetched again.
    pub refill_at: i64,
    pub errors: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub saved: Saved,
    /// One of the [variants](disk_label::variants) of the slot.
    pub folder: PathBuf,
    pub failure: Option<Failure>,
    /// Whether `folder` is that of the index. The owner of the store watches that disk, so it always counts as working.
    pub is_with_index: bool,
    /// The device and the inode of `folder`.
    pub mount: (u64, u64),
    pub file_system: String,
    pub space: Option<Disk>,
    /// The size of its blocks, as of a few seconds ago.
    pub used_bytes: u64,
    /// When its last completed trial began.
    pub tried_at: Option<Instant>,
    /// After a failed write, other disks are preferred until then.
    pub refuses_until: Option<Instant>,
    /// Whether it is read-only, and the other disks lack the room for its blocks.
    pub is_stranded: bool,
    /// Counts the times that its blocks have stopped counting.
    pub outages: u64,
    /// The last outage for which the index has marked all of them.
    pub marked_outage: u64,
    /// The number of losses of blocks at which it was last searched for their old records.
    pub searched_at_losses: Option<u64>,
    /// Whether it is leaving, and has nothing more to give.
    pub is_emptied: bool,
    /// Why its blocks do not move.
    pub obstacle: String,
}

impl Status {
    pub fn is_writable(&self) -> bool {
        self.failure.is_none()
    }

    pub fn is_readable(&self) -> bool {
        self.failure.as_ref().is_none_or(|failure| failure.fault == Fault::ReadOnly)
    }

    /// Whether its blocks count towards complete copies.
    pub fn counts(&self) -> bool {
        self.is_readable() && !self.is_stranded
    }

    pub fn needs_marking(&self) -> bool {
        !self.counts() && self.marked_outage != self.outages
    }

    pub fn takes_blocks(&self) -> bool {
        self.is_writable() && self.saved.leaving == Leaving::No
    }

    pub fn is_refusing(&self) -> bool {
        self.refuses_until.is_some_and(|until| until > Instant::now())
    }

    pub fn space(&self) -> Option<Disk> {
        // A statvfs on a disk that is not watched here waits no longer than the index would.
        if self.is_with_index { Disk::of(&self.folder).ok() } else { self.space }
    }

    pub fn free_bytes(&self) -> u64 {
        self.space().map_or(u64::MAX, |space| space.free_bytes)
    }

    pub fn is_nearly_full(&self) -> bool {
        self.free_bytes() < reserve::NEARLY_FULL_BYTES
    }

    /// The error for work that this disk cannot do now.
    pub fn error(&self) -> io::Error {
        match &self.failure {
            Some(failure) => io::Error::other(failure.to_string()),
            None => io::Error::other(format!("the disk with {} is being removed", self.folder.display())),
        }
    }
}

#[derive(Debug)]
pub(crate) struct DataDisk {
    pub id: i64,
    status: watch::Sender<Status>,
    threads: Arc<Semaphore>,
    /// Locked from an append until the index has its records.
    pub open_pack: tokio::sync::Mutex<Option<OpenPack>>,
    /// Locked while something is erased. Take it before `open_pack`.
    pub erasing: tokio::sync::Mutex<()>,
    /// Keeps other processes from using the disk.
    pub lock: Mutex<Option<File>>,
    /// False once the file system has refused to punch a hole.
    pub has_holes: AtomicBool,
    /// Number of times that a thread has finished its work.
    completed: AtomicU64,
    /// Asks for a trial.
    pub suspected: Notify,
}

impl DataDisk {
    /// The disk counts as absent until it is found.
    pub fn new(id: i64, saved: Saved) -> Arc<DataDisk> {
        let folder = saved.slot.clone();
        let failure = Some(Failure { folder: folder.clone(), fault: Fault::Vanished, cause: String::new() });
        Arc::new(DataDisk {
            id,
            status: watch::Sender::new(Status { saved, folder, failure, outages: 1, ..Status::default() }),
            threads: Arc::new(Semaphore::new(THREADS)),
            open_pack: tokio::sync::Mutex::default(),
            erasing: tokio::sync::Mutex::default(),
            lock: Mutex::default(),
            has_holes: AtomicBool::new(true),
            completed: AtomicU64::new(0),
            suspected: Notify::new(),
        })
    }

    /// `read` must not use this disk.
    pub fn get<T>(&self, read: impl FnOnce(&Status) -> T) -> T {
        read(&self.status.borrow())
    }

    pub fn status(&self) -> Status {
        self.get(Status::clone)
    }

    pub fn change(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_modify(|status| {
            let has_counted = status.counts();
            change(status);
            status.outages += u64::from(has_counted && !status.counts());
        });
    }

    pub fn folder(&self) -> PathBuf {
        self.get(|status| status.folder.clone())
    }

    pub fn files(&self) -> BlockFiles {
        BlockFiles::of(&self.folder())
    }

    pub fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    /// Whether no thread works on it, not even one that was abandoned.
    pub fn is_idle(&self) -> bool {
        self.threads.available_permits() == THREADS
    }

    /// Runs blocking work. If the disk fails meanwhile, this returns at once, and the thread ends whenever it can.
    pub async fn run<T, F>(self: &Arc<Self>, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&DataDisk) -> io::Result<T> + Send + 'static,
    {
        let disk = self.clone();
        let working = async move {
            let permit = disk.threads.clone().acquire_owned().await;
            let thread = spawn_blocking(move || {
                let outcome = work(&disk).inspect_err(|error| disk.count_error(error));
                disk.completed.fetch_add(1, Ordering::Relaxed);
                drop(permit);
                outcome
            });
            thread.await?
        };
        let mut statuses = self.status.subscribe();
        let failing = async { statuses.wait_for(|status| !status.is_readable()).await.map(|status| status.error()) };
        tokio::select! {
            biased;
            Ok(error) = failing => Err(error),
            outcome = working => outcome,
        }
    }

    fn count_error(&self, error: &io::Error) {
        if trial::is_of_disk(error) {
            self.change(|status| status.saved.errors += 1);
            self.suspected.notify_one();
        }
    }

    /// Call this on one of its threads, after a change of its files.
    pub fn measure(&self) {
        if !self.get(|status| status.is_with_index)
            && let Ok(space) = Disk::of(&self.folder())
        {
            self.change(|status| status.space = Some(space));
        }
    }

    /// Fails unless its folder still leads to it. Does blocking I/O.
    pub fn check_presence(&self) -> io::Result<()> {
        let (folder, is_with_index) = self.get(|status| (status.folder.clone(), status.is_with_index));
        if is_with_index || Label::read(&folder)?.is_some_and(|label| label.disk == self.id) {
            return Ok(());
        }
        Err(io::Error::other(format!("{} has lost its file {}", folder.display(), disk_label::FILE)))
    }

    /// Returns when a trial has shown whether an error concerns the whole disk.
    pub async fn wait_for_trial(&self) {
        let asked_at = Some(Instant::now());
        self.suspected.notify_one();
        let is_known = |status: &Status| status.is_with_index || !status.is_readable() || status.tried_at >= asked_at;
        // After a timeout, the disk is busy, and so has not failed.
        let _ = timeout(TRIAL_WAIT, async { self.status.subscribe().wait_for(is_known).await.is_ok() }).await;
    }

    /// Closes its files, so that it can be unmounted. That may hang, so nobody waits for it.
    pub async fn let_go(&self) {
        let files = (self.open_pack.lock().await.take(), self.lock.lock().take());
        spawn_blocking(move || drop(files));
    }
}
