//! A temporary pin holds blocks that have no pin yet. It has links to the tops of what was stored under it.
//!
//! The temporary pins of the store end with the process, except for those of unfinished uploads. Its owner names the
//! roots that must be kept for longer, at the beginning of each collection.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use pinfold_base::{Cid, PinMode};
use sqlx::SqliteConnection;
use tokio::time::Instant;

use super::{Shared, Store};
use crate::Result;
use crate::clock::now;
use crate::graph::{self, Node, Release};
use crate::lookup::{block_id, key_list};

/// The IDs of temporary pins are above this number, and those of pins below it.
const FIRST_ID: i64 = 1 << 40;
/// Maximum number of finished temporary pins. If there are more, the oldest ones end early.
const MAX_FINISHED: usize = 250_000;
const ENDED_AT_ONCE: usize = 1000;
/// Seconds by which the system clock may be behind the running clock.
const CLOCK_TOLERANCE: i64 = 10;

#[derive(Default)]
pub(super) struct Table {
    last_id: i64,
    running: BTreeSet<i64>,
    /// The running temporary pins that belong to collections.
    collections: BTreeSet<i64>,
    /// Temporary pins with the times at which they end, the earliest first.
    finished: VecDeque<(i64, Instant)>,
    failed: Vec<i64>,
}

impl Table {
    /// Returns some of the finished temporary pins that have run out, or that exceed [`MAX_FINISHED`].
    fn expired(&self) -> Vec<i64> {
        let surplus = self.finished.len().saturating_sub(MAX_FINISHED);
        let mut expired = Vec::new();
        for (id, ends_at) in self.finished.iter().take(ENDED_AT_ONCE) {
            if expired.len() >= surplus && *ends_at > Instant::now() {
                break;
            }
            expired.push(*id);
        }
        expired
    }

    fn take_finished(&mut self, id: i64) -> bool {
        let position = self.finished.iter().rposition(|(finished, _)| *finished == id);
        position.and_then(|at| self.finished.remove(at)).is_some()
    }

    fn forget(&mut self, failed: &[i64], expired: &[i64]) {
        self.failed.retain(|id| !failed.contains(id));
        while self.finished.front().is_some_and(|(id, _)| expired.contains(id)) {
            self.finished.pop_front();
        }
    }
}

/// Holds its blocks until it is dropped. They are then garbage that nobody wants back, unless it has been finished.
#[derive(Debug)]
pub struct TempPin {
    pub(super) id: i64,
    holds_only_own: AtomicBool,
    is_unpinned: AtomicBool,
    table: Arc<Mutex<Table>>,
}

/// What a temporary pin holds besides the blocks that are stored under it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Holding {
    /// All that they link to.
    #[default]
    Dags,
    /// Nothing, so that one small block cannot keep any amount of other content.
    OwnBlocks,
}

/// A temporary pin that has been finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finished(i64);

impl TempPin {
    fn new(id: i64, shared: &Shared) -> Arc<TempPin> {
        let table = shared.temp_pins.clone();
        Arc::new(TempPin { id, holds_only_own: AtomicBool::new(false), is_unpinned: AtomicBool::new(false), table })
    }

    /// Says that no pin will follow, so that its blocks do not displace other uploads without a pin.
    pub fn set_unpinned(&self) {
        self.is_unpinned.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_unpinned(&self) -> bool {
        self.is_unpinned.load(Ordering::Relaxed)
    }

    /// Applies to the blocks that are stored from now on.
    pub fn set_holding(&self, holding: Holding) {
        self.holds_only_own.store(holding == Holding::OwnBlocks, Ordering::Relaxed);
    }

    pub fn holding(&self) -> Holding {
        if self.holds_only_own.load(Ordering::Relaxed) { Holding::OwnBlocks } else { Holding::Dags }
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} running temporary pins", self.running.len())
    }
}

impl Drop for TempPin {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        table.collections.remove(&self.id);
        if table.running.remove(&self.id) {
            table.failed.push(self.id);
        }
    }
}

impl Store {
    pub fn temp_pin(&self) -> Arc<TempPin> {
        let mut table = self.shared.temp_pins.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.running.insert(id);
        TempPin::new(id, &self.shared)
    }

    /// A temporary pin for the roots that a collection keeps. These are named only once, so it also takes over what
    /// finished temporary pins lose later: the pin of such an upload may still be on its way.
    pub fn temp_pin_for_collection(&self) -> Arc<TempPin> {
        let temp_pin = self.temp_pin();
        self.shared.temp_pins.lock().collections.insert(temp_pin.id);
        temp_pin
    }

    /// Lets the temporary pin of a successful upload last until its roots are pinned, but at most for the configured
    /// time.
    pub fn finish(&self, temp_pin: &TempPin) -> Finished {
        let mut table = self.shared.temp_pins.lock();
        table.running.remove(&temp_pin.id);
        table.finished.push_back((temp_pin.id, Instant::now() + self.shared.options.temp_pin_time));
        Finished(temp_pin.id)
    }

    /// Lets a finished temporary pin run out now.
    pub fn expire(&self, Finished(id): Finished) {
        let mut table = self.shared.temp_pins.lock();
        if table.take_finished(id) {
            table.finished.push_front((id, Instant::now()));
        }
    }

    /// Ends a finished temporary pin like one that has failed.
    pub fn abandon(&self, Finished(id): Finished) {
        let mut table = self.shared.temp_pins.lock();
        if table.take_finished(id) {
            table.failed.push(id);
        }
    }

    /// Returns at most `limit` roots whose DAGs are what a temporary pin holds. They have the form of `known` CIDs where
    /// there is one.
    pub async fn tops(&self, temp_pin: &TempPin, known: &[Cid], limit: u32) -> Result<Vec<Cid>> {
        let query = "SELECT child, hash FROM links CROSS JOIN blocks b ON b.id = child / 8 WHERE parent = -? LIMIT +?";
        let query = sqlx::query_as(query).bind(temp_pin.id).bind(limit).fetch_all(&self.shared.database.readers);
        let rows: Vec<(i64, Vec<u8>)> = self.shared.run("list the blocks of an upload", query).await?;
        let identity = |cid: &Cid| (*cid.hash(), Node::of(cid).codec);
        let known: std::collections::HashMap<_, Cid> = known.iter().map(|cid| (identity(cid), *cid)).collect();
        let tops = rows.into_iter().filter_map(|(id, hash)| Node::cid(id, hash));
        Ok(tops.map(|top| known.get(&identity(&top)).copied().unwrap_or(top)).collect())
    }

    /// Adds whole DAGs to a temporary pin. It skips those of which the store has nothing, such as the pins that still
    /// wait: their blocks are held by whatever brings them.
    pub async fn hold(&self, temp_pin: &TempPin, roots: &[Cid]) -> Result<()> {
        self.hold_nodes(temp_pin, roots.iter().flat_map(|root| Node::roots(root, PinMode::Recursive)).collect()).await
    }

    async fn hold_nodes(&self, temp_pin: &TempPin, nodes: Vec<Node>) -> Result<()> {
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

        let links: Vec<_> = known.into_iter().map(|at| (-temp_pin.id, &nodes[at as usize])).collect();
        let work = async {
            let mut writing = self.shared.begin().await?;
            graph::link(&mut writing, &links).await?;
            self.shared.commit(writing).await?;
            Ok(())
        };
        self.shared.run("protect blocks", work).await
    }

    /// Lets the next collection remove these DAGs regardless of their age, except for what others need. The blocks of
    /// the `spared` pins stay, as if these had just been removed.
    pub async fn purge(&self, roots: &[Cid], spared: &[(Cid, PinMode)]) -> Result<()> {
        if spared.is_empty() {
            return self.mark_purged(roots).await;
        }
        let sparing = self.temp_pin();
        self.hold_nodes(&sparing, spared.iter().flat_map(|(root, mode)| Node::roots(root, *mode)).collect()).await?;
        self.mark_purged(roots).await?;
        // The mark must have reached the shared blocks before their release replaces it.
        self.settle().await?;
        let work = async {
            let mut writing = self.shared.begin().await?;
            graph::release(&mut writing, &[sparing.id], Release::Unpinned, &self.shared.clock).await?;
            self.shared.commit(writing).await?;
            Ok(())
        };
        self.shared.run("purge blocks", work).await
    }

    async fn mark_purged(&self, roots: &[Cid]) -> Result<()> {
        let temp_pin = self.temp_pin();
        self.hold(&temp_pin, roots).await?;
        self.learn_links().await?;
        let work = async {
            let mut writing = self.shared.begin().await?;
            self.shared.pass_to_collections(&mut writing, &[temp_pin.id]).await?;
            self.shared.hand_over(&mut writing, &[temp_pin.id]).await?;
            graph::release(&mut writing, &[temp_pin.id], Release::Purged, &self.shared.clock).await?;
            self.shared.commit(writing).await?;
            Ok(())
        };
        self.shared.run("purge blocks", work).await
    }

    /// Releases the blocks of the temporary pins that have failed or run out.
    pub async fn end_temp_pins(&self) -> Result<()> {
        loop {
            let (failed, expired) = {
                let table = self.shared.temp_pins.lock();
                let failed: Vec<i64> = table.failed.iter().take(ENDED_AT_ONCE).copied().collect();
                (failed, table.expired())
            };
            if failed.is_empty() && expired.is_empty() {
                return Ok(());
            }

            // The trigger `node_acquired` has cut the times of these blocks to the system clock. If that is behind, the
            // blocks of a removed pin would look older than they are.
            let is_clock_behind = now() + CLOCK_TOLERANCE < self.running_time();
            let of_failed = if is_clock_behind { Release::Expired } else { Release::Unwanted };
            let work = async {
                let mut writing = self.shared.begin().await?;
                graph::release(&mut writing, &failed, of_failed, &self.shared.clock).await?;
                self.shared.pass_to_collections(&mut writing, &expired).await?;
                graph::release(&mut writing, &expired, Release::Expired, &self.shared.clock).await?;
                self.shared.commit(writing).await
            };
            self.shared.run("end temporary pins", work).await?;
            self.shared.temp_pins.lock().forget(&failed, &expired);
        }
    }
}

impl Shared {
    /// The temporary pins of the previous process have run out.
    pub(super) async fn load_temp_pins(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let query = sqlx::query_scalar("SELECT DISTINCT -parent FROM links WHERE parent < ?").bind(-FIRST_ID);
        let ids: Vec<i64> = query.fetch_all(connection).await?;
        // Nodes remember the ID of a temporary pin after its end, so IDs must not repeat.
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64;
        let mut table = self.temp_pins.lock();
        table.last_id = ids.iter().copied().fold(FIRST_ID + clock, i64::max);
        table.finished = ids.into_iter().map(|id| (id, Instant::now())).collect();
        Ok(())
    }

    /// Returns running temporary pins in place of those of the previous process. One that has lost its links gets a new
    /// ID, because nodes that remember an ID count as held by it.
    pub(super) fn continue_temp_pins(&self, ids: Vec<i64>) -> Vec<Arc<TempPin>> {
        let mut table = self.temp_pins.lock();
        let mut with_links: BTreeSet<i64> = table.finished.iter().map(|(id, _)| *id).collect();
        let mut temp_pins = Vec::new();
        for mut id in ids {
            if !with_links.remove(&id) {
                table.last_id += 1;
                id = table.last_id;
            }
            table.running.insert(id);
            temp_pins.push(TempPin::new(id, self));
        }
        table.finished.retain(|(id, _)| with_links.contains(id));
        temp_pins
    }

    /// Lets all running collections keep those roots of these holders that a finished temporary pin has too.
    pub(super) async fn pass_to_collections(
        &self,
        connection: &mut SqliteConnection,
        holders: &[i64],
    ) -> sqlx::Result<()> {
        let (collections, running) = {
            let table = self.temp_pins.lock();
            if holders.is_empty() || table.collections.is_empty() {
                return Ok(());
            }
            (id_list(&table.collections), id_list(&table.running))
        };
        let insert = "INSERT OR IGNORE INTO links (parent, child) SELECT -c.value, l.child
            FROM json_each(?1) c CROSS JOIN json_each(?2) j CROSS JOIN links l ON l.parent = -j.value
            WHERE EXISTS (SELECT 1 FROM links o INDEXED BY parents
                WHERE o.child = l.child AND o.parent < ?3 AND -o.parent NOT IN (SELECT value FROM json_each(?4)))";
        let insert = sqlx::query(insert).bind(collections).bind(graph::list(holders)).bind(-FIRST_ID).bind(running);
        insert.execute(connection).await?;
        Ok(())
    }

    /// Removes the links of finished temporary pins to the roots of these holders, which now decide about them.
    pub(super) async fn hand_over(&self, connection: &mut SqliteConnection, holders: &[i64]) -> sqlx::Result<()> {
        if holders.is_empty() {
            return Ok(());
        }
        let running = id_list(&self.temp_pins.lock().running);
        let delete = "DELETE FROM links INDEXED BY parents WHERE parent < ?1 AND -parent NOT IN (SELECT value FROM json_each(?2))
            AND child IN (SELECT l.child FROM json_each(?3) j CROSS JOIN links l ON l.parent = -j.value)";
        sqlx::query(delete).bind(-FIRST_ID).bind(running).bind(graph::list(holders)).execute(connection).await?;
        Ok(())
    }
}

fn id_list(ids: &BTreeSet<i64>) -> String {
    let ids: Vec<i64> = ids.iter().copied().collect();
    graph::list(&ids)
}
