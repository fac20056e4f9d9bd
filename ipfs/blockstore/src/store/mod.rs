//! The block store. Each module below adds the methods of one job to [`Store`].

mod adoption;
mod appending;
mod arrivals;
mod batches;
mod caching;
mod checksums;
mod collection;
mod compaction;
mod consistency;
mod contents;
mod damage;
mod disks;
mod erasing;
mod hashing;
mod holders;
mod holds;
mod homes;
mod indexing;
mod legacy;
mod moving;
mod neighbours;
mod old_rows;
mod pins;
mod privacy;
mod put;
mod read;
mod rebuild;
mod replay;
mod scrub;
mod space;
mod spares;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::tasks::finite;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

pub use self::adoption::Adoption;
pub use self::collection::{Collected, Cutoff, Rescued};
pub use self::contents::{Contents, QUICK_LINKS};
pub use self::disks::{Awaited, DiskEvents, DiskReport, Removal};
pub use self::erasing::Erased;
pub use self::holders::Holders;
pub use self::holds::{Hold, Holding, KeptSizes, OpenHold, Stage, UnfinishedUpload, UnpinnedSums};
pub use self::neighbours::Neighbours;
pub use self::pins::PinRow;
pub use self::privacy::PublicPart;
pub use self::put::Enqueued;
pub use self::read::{Presence, Reader, Remainder};
pub use self::scrub::{Lane, ScrubState, ScrubStep};
pub use self::space::Usage;
use crate::cache::Cache;
use crate::catalog::Packs;
use crate::database::{self, Database};
use crate::files::{self, BLOCKS, INCOMING, has_entries, present};
use crate::graph::Summary;
use crate::graph::{Totals, Writing};
use crate::key::Key;
use crate::lookup::Merging;
use crate::packs::PACKS;
use crate::running_clock::RunningClock;
use crate::{Result, StoreError};

/// Maximum number of requests of one kind that wait for their task.
const QUEUED_REQUESTS: usize = 1024;
/// How the names of the databases of a store begin.
const DATABASES: [&str; 4] = ["store.", "index.", database::DAMAGED_PREFIX, rebuild::REMAINS_PREFIX];
/// Approximate number of nodes and links that one transaction settles in each direction. On a nearly full disk, a
/// transaction must fit into the reserve.
const SETTLED_AT_ONCE: usize = 16 * 1024;
const SETTLED_ON_FULL_DISK: usize = 512;
/// Pause after settling has failed, for example because the disk is full.
const SETTLE_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Options {
    /// The folder of the index.
    pub folder: PathBuf,
    /// The folders of the packs. If there is none, they are beside the index.
    pub disks: Vec<PathBuf>,
    /// The ID of the peer, for the labels of the disks.
    pub peer: String,
    pub predecessors: crate::disks::Predecessors,
    /// How long the blocks of an absent disk are not fetched again.
    pub grace: Duration,
    /// Maximum total size of all blocks. `None` follows the size of the disk.
    pub storage_max_bytes: Option<u64>,
    /// Maximum size of the cache. It gets only space that the blocks do not need.
    pub cache_bytes: u64,
    /// Whether the disk takes no writes, so that the store must be opened as it is.
    pub is_read_only: bool,
    /// Triggered if a task of the store panics, or if the index is damaged.
    pub shutdown: Shutdown,
}

/// All clones refer to the same store.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
    pin_changes: mpsc::Sender<pins::Change>,
    hold_changes: mpsc::Sender<holds::Request>,
    lookups: mpsc::Sender<pins::Lookup>,
    checksums: checksums::Queue,
    watchers: Arc<disks::Watchers>,
    _tasks: Arc<[AbortOnDropHandle<()>]>,
}

struct Shared {
    options: Options,
    database: Database,
    /// The damaged databases that `database` has replaced.
    old_databases: Mutex<Vec<rebuild::OldDatabase>>,
    scratch: PathBuf,
    disks: disks::Disks,
    packs: Packs,
    /// Counts the transactions that have removed blocks.
    collections: AtomicU64,
    /// Counts the transactions that have made public blocks private, released them, or deleted them.
    hidings: AtomicU64,
    /// Locked while packs are being indexed.
    indexing: tokio::sync::Mutex<()>,
    /// Locked while packs are being compacted.
    tidying: tokio::sync::Mutex<()>,
    /// Whether a rebuild has not found all records yet.
    has_unindexed_packs: AtomicBool,
    replay: Mutex<replay::Replay>,
    /// Signals that a pack must be closed, erased or compacted.
    untidy: Notify,
    /// Number of blocks that collections have removed since the last erasing.
    unerased_blocks: AtomicUsize,
    /// What must happen so that the rest of the removed blocks can be erased.
    unerased: Mutex<Option<String>>,
    /// Whether the index may have bytes of purged blocks.
    has_purged_rows: AtomicBool,
    cache: Cache,
    clock: RunningClock,
    merging: Merging,
    totals: Mutex<Totals>,
    reclaiming: space::Reclaiming,
    open_holds: Arc<holds::OpenHolds>,
    uploads: Mutex<holds::Uploads>,
    /// Signals that a transaction has left changes that are not passed on yet.
    unsettled: Notify,
    found_damage: Arc<Notify>,
    has_unrecorded_damage: AtomicBool,
    /// Blocks whose damage could not be recorded.
    suspects: Mutex<HashSet<Key>>,
    adoption: Mutex<Option<Adoption>>,
}

impl Store {
    /// Opens the store. The time that this takes does not depend on the number of blocks, even after a crash. If there
    /// is an [`adoption`](Store::adoption), the caller must carry it out.
    pub async fn open(options: Options) -> Result<Store> {
        let shared = Shared::open(options).await?;
        let start_watchers = disks::find_disks(&shared).await?;
        if !shared.options.is_read_only {
            legacy::take_over(&shared).await?;
        }
        shared.run("read the index", shared.load()).await?;

        // Alert rules see an increase only if the counter existed before.
        metrics::counter!("pinfold_blocks_damaged_total").increment(0);

        let shutdown = || shared.options.shutdown.clone();
        let (pin_changes, queue) = mpsc::channel(QUEUED_REQUESTS);
        tokio::spawn(finite("the writer of pins", pins::write_all(shared.clone(), queue), shutdown()));
        let (hold_changes, queue) = mpsc::channel(QUEUED_REQUESTS);
        tokio::spawn(finite("the writer of holds", holds::write_all(shared.clone(), queue), shutdown()));
        let (lookups, queue) = mpsc::channel(QUEUED_REQUESTS);
        tokio::spawn(finite("the reader of pins", pins::look_up_all(shared.clone(), queue), shutdown()));
        let (checksums, queue) = mpsc::channel(checksums::MAX_WAITING);
        tokio::spawn(finite("the writer of checksums", checksums::write_all(shared.clone(), queue), shutdown()));
        let settling = tokio::spawn(finite("the count of links", settle_always(shared.clone()), shutdown()));
        let mut tasks = vec![AbortOnDropHandle::new(settling)];
        if !shared.options.is_read_only {
            let marking = finite("the marking of blocks", disks::mark_always(shared.clone()), shutdown());
            tasks.push(AbortOnDropHandle::new(tokio::spawn(marking)));
        }

        let store = Store {
            shared,
            pin_changes,
            hold_changes,
            lookups,
            checksums,
            watchers: Arc::default(),
            _tasks: tasks.into(),
        };
        start_watchers(&store.watchers);
        store.load_uploads().await?;
        if !store.shared.options.is_read_only {
            store.replay_journals().await?;
        }
        store.replay().await?;
        Ok(store)
    }

    /// Whether a folder contains a store of any format, or what is left of one.
    pub fn exists_in(folder: &Path) -> io::Result<bool> {
        Ok(Store::has_index(folder)? || has_entries(&folder.join(BLOCKS))? || has_entries(&folder.join(PACKS))?)
    }

    /// The same for an index alone.
    pub fn has_index(folder: &Path) -> io::Result<bool> {
        for entry in present(std::fs::read_dir(folder))?.into_iter().flatten() {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.ends_with(".db") && DATABASES.iter().any(|start| name.starts_with(start)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The size of the index with its WAL.
    pub fn index_bytes(&self) -> u64 {
        self.shared.database.file_bytes() + self.shared.database.wal_bytes()
    }

    /// A folder for temporary files.
    pub fn scratch(&self) -> &Path {
        &self.shared.scratch
    }

    /// Waits until all changes so far have reached every block that they affect.
    pub async fn settle(&self) -> Result<()> {
        self.shared.settle().await
    }

    /// The seconds of a clock that runs only while the store is open, and never jumps.
    pub fn running_time(&self) -> i64 {
        self.shared.clock.time()
    }

    /// Returns the running time. After a restart, the clock continues from there.
    pub async fn save_running_time(&self) -> Result<i64> {
        let work = async {
            let time = self.shared.clock.stamp(&mut *self.shared.database.writer.acquire().await?).await?;
            self.shared.database.sync().await.map(|()| time)
        };
        self.shared.run("save the time", work).await
    }

    /// Whether the index has turned out to be damaged. The next [`open`](Store::open) begins to rebuild it.
    pub fn is_index_damaged(&self) -> bool {
        self.shared.database.is_damaged()
    }

    /// Waits for the running transaction, and closes the database. Later calls fail.
    pub async fn close(&self) {
        self.watchers.stop_all();
        self.shared.disks.queues().iter().for_each(|queue| queue.close());
        self.shared.finish_packs().await;
        for disk in self.shared.disks.all() {
            // If this fails, the number of errors is a little too low.
            if !self.is_index_damaged() {
                let _ = self.shared.save_disk(&disk).await;
            }
            let _ = disk.run(|disk| Ok(disk.lock.lock().take().is_some())).await;
        }
        if !self.is_index_damaged() {
            // If this fails, garbage stays a little longer.
            let _ = self.save_running_time().await;
        }
        self.shared.database.close().await;
    }
}

impl Shared {
    async fn open(options: Options) -> Result<Arc<Shared>> {
        let cannot_open = |error| StoreError::of_disk("embedded node: cannot open the block store", &error);
        let folder = options.folder.clone();
        let written_at = database::written_at(&options.folder);
        let database = if options.is_read_only {
            Database::open_read_only(&folder, &options.shutdown).await?
        } else {
            let prepared = spawn_blocking(move || files::prepare_folder(&folder)).await;
            prepared.unwrap_or_else(|error| Err(error.into())).map_err(cannot_open)?;
            Database::open(&options.folder, &options.shutdown).await?
        };
        let loading = async { RunningClock::load(&mut *database.writer.acquire().await?, written_at).await };
        let clock = database.run("read the index", loading).await?;
        let old_databases = rebuild::find_old_databases(&options.folder).map_err(cannot_open)?;
        let counting = async { space::read_totals(&mut *database.writer.acquire().await?).await };
        let totals = database.run("read the index", counting).await?;
        Ok(Arc::new(Shared {
            replay: Mutex::default(),
            scratch: options.folder.join(INCOMING),
            disks: disks::Disks::default(),
            packs: Packs::default(),
            collections: AtomicU64::new(0),
            hidings: AtomicU64::new(0),
            indexing: tokio::sync::Mutex::default(),
            tidying: tokio::sync::Mutex::default(),
            has_unindexed_packs: AtomicBool::new(false),
            untidy: Notify::new(),
            unerased_blocks: AtomicUsize::new(0),
            unerased: Mutex::default(),
            has_purged_rows: AtomicBool::new(false),
            cache: Cache::new(&options.folder),
            options,
            database,
            old_databases: Mutex::new(old_databases),
            clock,
            merging: Merging::new(RandomState::new().hash_one(0)),
            totals: Mutex::new(totals),
            reclaiming: space::Reclaiming::default(),
            open_holds: Arc::default(),
            uploads: Mutex::default(),
            unsettled: Notify::new(),
            found_damage: Arc::default(),
            has_unrecorded_damage: AtomicBool::new(false),
            suspects: Mutex::default(),
            adoption: Mutex::new(None),
        }))
    }

    async fn load(self: &Arc<Self>) -> sqlx::Result<()> {
        let mut connection = self.database.writer.acquire().await?;
        self.open_holds.load(&mut connection).await?;
        self.load_adoption(&mut connection).await?;
        let waiting_purges = database::setting(&mut connection, old_rows::WAITING_PURGES).await?;
        self.has_purged_rows.store(waiting_purges > 0, Ordering::Relaxed);
        self.replay.lock().last_pack = self.packs.last_id();
        let is_rebuild = self.adoption.lock().is_some_and(|adoption| adoption.is_rebuild);
        self.has_unindexed_packs.store(is_rebuild && self.packs.has_listed(), Ordering::Relaxed);
        Ok(())
    }

    async fn run<T>(&self, doing: &'static str, work: impl Future<Output = sqlx::Result<T>>) -> Result<T> {
        self.database.run(doing, work).await
    }

    async fn begin(&self) -> sqlx::Result<Writing> {
        Ok(Writing::new(self.database.begin().await?))
    }

    /// Returns once the changes are on disk. After an error, they may be visible all the same.
    async fn commit(&self, writing: Writing) -> sqlx::Result<()> {
        self.commit_unsynced(writing).await?;
        self.database.sync().await
    }

    /// A power cut may undo the changes, and all later ones, until the next sync.
    async fn commit_unsynced(&self, mut writing: Writing) -> sqlx::Result<Summary> {
        let summary = writing.settle(self.settled_at_once()).await?;
        let (is_settled, totals) = (summary.is_settled(), summary.totals);
        // The next transaction must find the new totals, and may begin as soon as this one has ended.
        let before = std::mem::replace(&mut *self.totals.lock(), totals);
        if !is_settled {
            self.unsettled.notify_one();
        }
        if let Err(error) = writing.commit().await {
            *self.totals.lock() = before;
            return Err(error);
        }
        if summary.has_hidden {
            self.hidings.fetch_add(1, Ordering::Release);
        }
        crate::activity::count_commit();
        Ok(summary)
    }

    fn settled_at_once(&self) -> usize {
        if self.database.is_nearly_full() { SETTLED_ON_FULL_DISK } else { SETTLED_AT_ONCE }
    }

    async fn settle(&self) -> Result<()> {
        while !self.settle_some().await?.is_settled() {}
        Ok(())
    }

    async fn settle_some(&self) -> Result<Summary> {
        let work = async {
            let writing = self.begin().await?;
            self.commit_unsynced(writing).await
        };
        self.run("count links", work).await
    }

    async fn in_thread<T, F>(self: &Arc<Self>, work: F) -> sqlx::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Shared) -> io::Result<T> + Send + 'static,
    {
        let shared = self.clone();
        Ok(spawn_blocking(move || work(&shared)).await.unwrap_or_else(|error| Err(error.into()))?)
    }
}

/// Finishes what transactions have left, also those before a crash.
async fn settle_always(shared: Arc<Shared>) {
    loop {
        match shared.settle().await {
            Ok(()) => shared.unsettled.notified().await,
            Err(StoreError::Closed(_)) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot update the links between blocks; retrying");
                tokio::time::sleep(SETTLE_PAUSE).await;
            }
        }
    }
}

fn closed() -> StoreError {
    StoreError::Closed("embedded node: the block store is closed".into())
}

/// Runs work that changes files in its own task. If it were cancelled, its transaction would end before its thread.
async fn to_the_end<T: Send + 'static>(work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
    tokio::spawn(work).await.map_err(|error| StoreError::Other(format!("embedded node: {error}")))?
}
