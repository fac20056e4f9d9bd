//! Uploads that stay without a pin until their owner releases them. Each has a row in the table `unpinned`, and links like
//! a pin. The table is created with its first row.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::{Cid, PinMode};
use serde_json::json;
use sqlx::SqliteConnection;

use super::{Shared, Store, TempPin, Writing, to_the_end};
use crate::Result;
use crate::database::contradiction;
use crate::graph::{self, Node, Release, list};
use crate::lookup::block_id;

/// The IDs lie between those of pins and those of temporary pins.
const FIRST_ID: i64 = 1 << 39;
const TABLE: &str = "CREATE TABLE unpinned \
    (id INTEGER PRIMARY KEY AUTOINCREMENT, user TEXT NOT NULL, is_charged INTEGER NOT NULL, bytes INTEGER NOT NULL)";
/// Maximum number of uploads in a page or a transaction.
const PAGE: usize = 256;

/// Who has uploaded how much.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpinned {
    pub user: String,
    /// Whether it counts against a quota.
    pub is_charged: bool,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptUpload {
    /// Later uploads have higher IDs.
    pub id: i64,
    pub upload: Unpinned,
    /// The roots of what it holds, with CID version 1.
    pub tops: Vec<Cid>,
}

/// Blocks that several uploads have brought count several times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnpinnedSums {
    pub uploads: u64,
    pub bytes: u64,
    /// The part of `bytes` that was repeated or pinned at the last [`Store::measure_unpinned`].
    pub shared_bytes: u64,
    /// By user.
    pub charged: BTreeMap<String, u64>,
}

impl Unpinned {
    /// Returns the ID of the new row.
    pub(super) async fn insert(&self, connection: &mut SqliteConnection) -> sqlx::Result<i64> {
        let insert = sqlx::query("INSERT INTO unpinned (user, is_charged, bytes) VALUES (?, ?, ?)");
        let insert = insert.bind(&self.user).bind(self.is_charged).bind(self.bytes.cast_signed());
        let id = insert.execute(connection).await?.last_insert_rowid();
        if !(FIRST_ID..2 * FIRST_ID).contains(&id) {
            return Err(contradiction("an upload has got the ID of a pin"));
        }
        Ok(id)
    }
}

impl UnpinnedSums {
    pub fn own_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.shared_bytes)
    }

    fn add(&mut self, upload: &Unpinned, count: u64) {
        self.uploads += count;
        self.bytes += upload.bytes;
        if upload.is_charged {
            *self.charged.entry(upload.user.clone()).or_default() += upload.bytes;
        }
    }

    fn subtract(&mut self, upload: &Unpinned) {
        self.uploads = self.uploads.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(upload.bytes);
        if let Some(sum) = self.charged.get_mut(&upload.user).filter(|_| upload.is_charged) {
            *sum = sum.saturating_sub(upload.bytes);
        }
    }
}

impl Store {
    pub fn unpinned_sums(&self) -> UnpinnedSums {
        self.shared.unpinned.lock().clone()
    }

    /// Keeps what a temporary pin holds, and returns when that is on disk. This replaces an upload of the same user with the
    /// same single root.
    pub async fn keep_unpinned(&self, temp_pin: Arc<TempPin>, upload: Unpinned) -> Result<()> {
        let shared = self.shared.clone();
        to_the_end(async move { shared.run("keep an upload", shared.keep(&temp_pin, upload)).await }).await
    }

    /// Returns some of the uploads whose IDs are above `after`, the oldest first.
    pub async fn unpinned_after(&self, after: i64, user: Option<&str>) -> Result<Vec<KeptUpload>> {
        self.check_unpinned_restored()?;
        if !self.shared.has_unpinned() {
            return Ok(Vec::new());
        }
        let query = "SELECT u.id, user, is_charged, bytes, child, hash
            FROM (SELECT * FROM unpinned WHERE id > ?1 AND user = ifnull(?2, user) ORDER BY id LIMIT +?3) u
            CROSS JOIN links ON parent = -u.id CROSS JOIN blocks b ON b.id = child / 8 ORDER BY u.id";
        let query = sqlx::query_as(query).bind(after).bind(user).bind(PAGE as i64);
        let rows: Vec<(i64, String, bool, u64, i64, Vec<u8>)> =
            self.shared.run("list uploads", query.fetch_all(&self.shared.database.readers)).await?;

        let mut page: Vec<KeptUpload> = Vec::new();
        for (id, user, is_charged, bytes, node, hash) in rows {
            let top = Node::cid(node, hash);
            match page.last_mut().filter(|kept| kept.id == id) {
                Some(kept) => kept.tops.extend(top),
                None => {
                    let upload = Unpinned { user, is_charged, bytes };
                    page.push(KeptUpload { id, upload, tops: top.into_iter().collect() });
                }
            }
        }
        Ok(page)
    }

    /// The blocks of these uploads become garbage, unless something else holds them.
    pub async fn release_unpinned(&self, ids: &[i64]) -> Result<()> {
        for some in ids.chunks(PAGE).map(<[i64]>::to_vec) {
            let shared = self.shared.clone();
            let release = async move {
                let work = async {
                    let mut writing = shared.begin().await?;
                    graph::release(&mut writing, &some, Release::Expired, &shared.clock).await?;
                    let deleted = delete(&mut writing, &some).await?;
                    shared.commit_unpinned(writing, &[], &deleted).await
                };
                shared.run("release uploads", work).await
            };
            to_the_end(release).await?;
        }
        Ok(())
    }

    /// Releases the uploads that lie wholly within these DAGs. `None` stands for all users.
    pub async fn release_unpinned_within(&self, roots: &[Cid], user: Option<&str>) -> Result<()> {
        self.check_unpinned_restored()?;
        if roots.is_empty() || !self.shared.has_unpinned() {
            return Ok(());
        }
        // Uploads with a quota hold their blocks as raw data, so the links may be unknown.
        let reading = self.temp_pin();
        self.hold(&reading, roots).await?;
        self.learn_links().await?;

        let query = concat!(
            "WITH RECURSIVE dag (node) AS (
                SELECT b.id * 8 + (j.value ->> 1) FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value ->> 0"),
            " UNION SELECT child FROM dag CROSS JOIN links ON parent = node)
            SELECT u.id FROM dag
            CROSS JOIN links l INDEXED BY parents ON l.child BETWEEN node / 8 * 8 AND node / 8 * 8 + 7
            CROSS JOIN unpinned u ON u.id = -l.parent WHERE user = ifnull(?2, user)
            GROUP BY u.id HAVING count(DISTINCT l.child) = (SELECT count(*) FROM links WHERE parent = -u.id)"
        );
        let nodes = roots.iter().flat_map(|root| Node::roots(root, PinMode::Recursive));
        let nodes: Vec<_> = nodes.map(|node| json!([node.key.for_lookup(), node.codec])).collect();
        let query = sqlx::query_scalar(query).bind(json!(nodes).to_string()).bind(user);
        let ids: Vec<i64> = self.shared.run("find uploads", query.fetch_all(&self.shared.database.readers)).await?;
        drop(reading);
        self.end_temp_pins().await?;
        self.release_unpinned(&ids).await?;
        self.settle().await
    }

    /// Returns the size of the blocks that only uploads without a pin hold. This reads all their links.
    pub async fn measure_unpinned(&self) -> Result<u64> {
        let query = "WITH RECURSIVE dag (node) AS (
                SELECT child FROM unpinned u CROSS JOIN links ON parent = -u.id
                UNION SELECT child FROM dag CROSS JOIN links ON parent = node),
            shared (node) AS (
                SELECT node FROM dag CROSS JOIN links l INDEXED BY parents ON l.child = node LEFT JOIN nodes p ON p.id = l.parent
                WHERE -l.parent BETWEEN 1 AND ? OR p.needed AND l.parent NOT IN dag
                UNION SELECT child FROM shared CROSS JOIN links ON parent = node)
            SELECT ifnull(sum(size), 0)
            FROM (SELECT node / 8 AS block, count(*) AS own FROM dag WHERE node NOT IN shared GROUP BY 1)
            CROSS JOIN blocks b ON b.id = block WHERE holds <= own";
        let counted = self.shared.unpinned.lock().bytes;
        let mut bytes = 0;
        if self.shared.has_unpinned() {
            let query = sqlx::query_scalar(query).bind(FIRST_ID).fetch_one(&self.shared.database.readers);
            bytes = self.shared.run("measure uploads", query).await?;
        }
        self.shared.unpinned.lock().shared_bytes = counted.saturating_sub(bytes);
        Ok(bytes)
    }

    /// Returns the size of the garbage that no pin has left behind, and the running time at which its oldest part was
    /// released. This reads the rows of all garbage.
    pub async fn never_pinned_garbage(&self) -> Result<(u64, i64)> {
        let query = "SELECT ifnull(sum(size), 0), ifnull(min(released_at), 0) FROM blocks INDEXED BY garbage
            WHERE holds = 0 AND size IS NOT NULL AND released_at > 1 AND NOT removed";
        self.shared.run("look for garbage", sqlx::query_as(query).fetch_one(&self.shared.database.readers)).await
    }
}

impl Shared {
    pub(super) fn has_unpinned(&self) -> bool {
        self.unpinned.lock().uploads > 0
    }

    pub(super) async fn load_unpinned(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        if !has_table(connection).await? {
            return Ok(());
        }
        let query = "SELECT user, is_charged, sum(bytes), count(*) FROM unpinned GROUP BY user, is_charged";
        for (user, is_charged, bytes, count) in sqlx::query_as(query).fetch_all(connection).await? {
            self.unpinned.lock().add(&Unpinned { user, is_charged, bytes }, count);
        }
        Ok(())
    }

    pub(super) async fn create_unpinned_table(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        if !self.has_unpinned() && !has_table(connection).await? {
            sqlx::query(TABLE).execute(&mut *connection).await?;
            let start = sqlx::query("INSERT INTO sqlite_sequence VALUES ('unpinned', ?)").bind(FIRST_ID);
            start.execute(connection).await?;
        }
        Ok(())
    }

    async fn keep(&self, temp_pin: &TempPin, mut upload: Unpinned) -> sqlx::Result<()> {
        let mut writing = self.begin().await?;
        self.create_unpinned_table(&mut writing).await?;
        let same =
            "SELECT u.id FROM links own CROSS JOIN links l INDEXED BY parents ON l.child = own.child AND l.parent < 0
            CROSS JOIN unpinned u ON u.id = -l.parent WHERE own.parent = -?1 AND user = ?2
            AND NOT EXISTS (SELECT 1 FROM links WHERE parent = l.parent AND child != l.child)";
        let same: Vec<i64> =
            sqlx::query_scalar(same).bind(temp_pin.id).bind(&upload.user).fetch_all(&mut *writing).await?;
        graph::release(&mut writing, &same, Release::Unwanted, &self.clock).await?;
        let replaced = delete(&mut writing, &same).await?;
        upload.bytes = upload.bytes.max(replaced.iter().map(|earlier| earlier.bytes).sum());

        let id = upload.insert(&mut writing).await?;
        let copy = sqlx::query("INSERT INTO links SELECT -?, child FROM links WHERE parent = -?");
        if copy.bind(id).bind(temp_pin.id).execute(&mut *writing).await?.rows_affected() == 0 {
            return writing.rollback().await;
        }
        self.commit_unpinned(writing, &[upload], &replaced).await
    }

    pub(super) async fn commit_unpinned(
        &self,
        writing: Writing,
        added: &[Unpinned],
        deleted: &[Unpinned],
    ) -> sqlx::Result<()> {
        // The sums must change in the order of the transactions.
        let _turn = self.unpinned_turn.lock().await;
        self.commit(writing).await?;
        let mut sums = self.unpinned.lock();
        added.iter().for_each(|upload| sums.add(upload, 1));
        deleted.iter().for_each(|upload| sums.subtract(upload));
        self.unpinned_changes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

async fn has_table(connection: &mut SqliteConnection) -> sqlx::Result<bool> {
    let query = sqlx::query_scalar("SELECT sql = ? FROM sqlite_schema WHERE name = 'unpinned'").bind(TABLE);
    match query.fetch_optional(connection).await? {
        Some(true) => Ok(true),
        Some(false) => Err(contradiction("the definition of a table has changed")),
        None => Ok(false),
    }
}

async fn delete(connection: &mut SqliteConnection, ids: &[i64]) -> sqlx::Result<Vec<Unpinned>> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let delete = "DELETE FROM unpinned WHERE id IN (SELECT value FROM json_each(?)) RETURNING user, is_charged, bytes";
    let rows = sqlx::query_as(delete).bind(list(ids)).fetch_all(connection).await?;
    Ok(rows.into_iter().map(|(user, is_charged, bytes)| Unpinned { user, is_charged, bytes }).collect())
}
