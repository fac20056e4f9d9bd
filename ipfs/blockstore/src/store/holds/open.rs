//! Holds that last as long as their handles: those of running uploads, of collections and of purges. They make
//! nothing public.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use pinfold_base::Privacy;
use pinfold_base::{Cid, PinMode};
use sqlx::SqliteConnection;
use tokio::sync::Notify;

use crate::Result;
use crate::clock::now;
use crate::graph::{Node, Release, list};
use crate::lookup::{block_id, key_list};
use crate::store::Store;

/// The IDs of holds are at least this number, and those of pins are lower.
pub const FIRST_ID: i64 = 1 << 39;
const RELEASED_AT_ONCE: usize = 1000;
/// Seconds by which the system clock may be behind the running clock.
const CLOCK_TOLERANCE: i64 = 10;

#[derive(Debug, Default)]
pub struct OpenHolds {
    last_id: AtomicU64,
    /// The last ID of earlier processes, until the holds that these have left open are in `dropped`.
    last_earlier_id: AtomicU64,
    dropped: Mutex<Vec<i64>>,
    has_dropped: Notify,
}

impl OpenHolds {
    /// Nodes remember the ID of a hold after its end, so IDs must not repeat.
    pub(in crate::store) async fn load(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let query = "SELECT max(ifnull((SELECT -min(parent) FROM links), 0), ifnull((SELECT max(id) FROM holds), 0))";
        let highest: i64 = sqlx::query_scalar(query).fetch_one(connection).await?;
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64;
        let last_id = highest.max(2 * FIRST_ID + clock).cast_unsigned();
        self.last_id.store(last_id, Ordering::Relaxed);
        self.last_earlier_id.store(last_id, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `id`, or a new ID if that is 0.
    pub(in crate::store) fn use_id(&self, id: u64) -> u64 {
        if id == 0 {
            return self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        }
        self.last_id.fetch_max(id, Ordering::Relaxed);
        id
    }

    pub(super) fn open(self: &Arc<Self>, id: u64) -> Arc<OpenHold> {
        Arc::new(OpenHold {
            id: self.use_id(id).cast_signed(),
            holds_only_own: AtomicBool::new(false),
            needs_no_release: AtomicBool::new(false),
            all: self.clone(),
        })
    }
}

/// Holds its blocks until it is dropped. Unless it has a row, they are then garbage that nobody wants back.
#[derive(Debug)]
pub struct OpenHold {
    pub(in crate::store) id: i64,
    holds_only_own: AtomicBool,
    /// Saves a transaction if the hold is known to have no links.
    pub(super) needs_no_release: AtomicBool,
    all: Arc<OpenHolds>,
}

/// What an open hold keeps besides the blocks that are stored under it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Holding {
    /// All that they link to.
    #[default]
    Dags,
    /// Nothing, so that one small block cannot keep any amount of other content.
    OwnBlocks,
}

impl OpenHold {
    pub fn id(&self) -> u64 {
        self.id.cast_unsigned()
    }

    /// Applies to the blocks that are stored from now on.
    pub fn set_holding(&self, holding: Holding) {
        self.holds_only_own.store(holding == Holding::OwnBlocks, Ordering::Relaxed);
    }

    pub fn holding(&self) -> Holding {
        if self.holds_only_own.load(Ordering::Relaxed) { Holding::OwnBlocks } else { Holding::Dags }
    }
}

impl Drop for OpenHold {
    fn drop(&mut self) {
        if !self.needs_no_release.load(Ordering::Relaxed) {
            self.all.dropped.lock().push(self.id);
            self.all.has_dropped.notify_one();
        }
    }
}

impl Store {
    pub fn open_hold(&self) -> Arc<OpenHold> {
        self.shared.open_holds.open(0)
    }

    /// Adds whole DAGs to an open hold. It skips those of which the store has nothing, such as the pins that still
    /// wait: their blocks are held by whatever brings them.
    pub async fn hold(&self, open: &OpenHold, roots: &[Cid]) -> Result<()> {
        self.hold_nodes(open, roots.iter().flat_map(|root| Node::roots(root, PinMode::Recursive)).collect()).await
    }

    async fn hold_nodes(&self, open: &OpenHold, nodes: Vec<Node>) -> Result<()> {
        let query = concat!(
            "SELECT j.key FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            "
            WHERE size IS NOT NULL OR EXISTS (SELECT 1 FROM links WHERE parent BETWEEN b.id * 8 AND b.id * 8 + 7)"
        );
        let query = sqlx::query_scalar(query).bind(key_list(nodes.iter().map(|node| &node.key)));
        let known: Vec<u32> = self.shared.run("protect blocks", query.fetch_all(&self.shared.database.readers)).await?;
        if known.is_empty() {
            return Ok(());
        }

        let links: Vec<_> = known.into_iter().map(|at| (-open.id, &nodes[at as usize])).collect();
        let work = async {
            let mut writing = self.shared.begin().await?;
            writing.link_holders(&links, Privacy::Private).await?;
            self.shared.commit_unsynced(writing).await?;
            Ok(())
        };
        self.shared.run("protect blocks", work).await
    }

    /// Lets the next collection remove these DAGs regardless of their age, except for what others need. The blocks of
    /// the `spared` pins stay, as if these had just been removed.
    pub async fn purge(&self, roots: &[Cid], spared: &[(Cid, PinMode)]) -> Result<()> {
        if roots.is_empty() {
            return Ok(());
        }
        // A failed write may have left some of the blocks outside of the index.
        self.index_packs(None).await?;
        let sparing = self.open_hold();
        self.hold_nodes(&sparing, spared.iter().flat_map(|(root, mode)| Node::roots(root, *mode)).collect()).await?;
        let purging = self.open_hold();
        self.hold(&purging, roots).await?;
        self.learn_links().await?;
        self.release_like_a_pin(&purging, Release::Purged).await?;
        if spared.is_empty() {
            return Ok(());
        }
        // The mark must have reached the shared blocks before their release replaces it.
        self.settle().await?;
        self.release_like_a_pin(&sparing, Release::Unpinned).await
    }

    async fn release_like_a_pin(&self, open: &OpenHold, why: Release) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            writing.release(&[open.id], why, &self.shared.clock).await?;
            if why == Release::Purged {
                self.shared.note_purge(&mut writing).await?;
            }
            self.shared.commit(writing).await?;
            Ok(())
        };
        self.shared.run("purge blocks", work).await
    }

    /// Waits until [`release_dropped`](Store::release_dropped) has work. Only one task may wait.
    pub async fn wait_for_dropped(&self) {
        self.shared.open_holds.has_dropped.notified().await;
    }

    /// Releases the blocks of the open holds that have been dropped, or that earlier processes have left.
    pub async fn release_dropped(&self) -> Result<()> {
        let open_holds = &self.shared.open_holds;
        self.find_earlier().await?;
        loop {
            let dropped: Vec<i64> = open_holds.dropped.lock().iter().take(RELEASED_AT_ONCE).copied().collect();
            if dropped.is_empty() {
                return Ok(());
            }

            // Acquiring these blocks has cut their times to the system clock. If that is behind, the
            // blocks of a removed pin would look older than they are.
            let is_clock_behind = now() + CLOCK_TOLERANCE < self.running_time();
            let why = if is_clock_behind { Release::Unpinned } else { Release::Unwanted };
            let work = async {
                let mut writing = self.shared.begin().await?;
                let query = "SELECT value FROM json_each(?) WHERE value NOT IN (SELECT id FROM holds)";
                let without_rows: Vec<i64> =
                    sqlx::query_scalar(query).bind(list(&dropped)).fetch_all(&mut *writing).await?;
                writing.release_holds(&without_rows, why, &self.shared.clock).await?;
                self.shared.commit_unsynced(writing).await
            };
            self.shared.run("release uploads", work).await?;
            open_holds.dropped.lock().retain(|id| !dropped.contains(id));
        }
    }

    async fn find_earlier(&self) -> Result<()> {
        let open_holds = &self.shared.open_holds;
        let last_id = open_holds.last_earlier_id.load(Ordering::Relaxed);
        if last_id == 0 {
            return Ok(());
        }
        let query = "SELECT DISTINCT -parent FROM links WHERE parent BETWEEN -? AND -?
            AND -parent NOT IN (SELECT id FROM holds)";
        let query = sqlx::query_scalar(query).bind(last_id.cast_signed()).bind(FIRST_ID);
        let ids: Vec<i64> = self.shared.run("list uploads", query.fetch_all(&self.shared.database.readers)).await?;
        open_holds.dropped.lock().extend(ids);
        open_holds.last_earlier_id.store(0, Ordering::Relaxed);
        Ok(())
    }
}
