//! Records blocks that are damaged on disk or whose files have vanished, so that they are replaced.

use std::sync::Arc;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use tokio::sync::Notify;

use super::Store;
use crate::Result;
use crate::files::Damage;
use crate::key::Key;

/// Number of rows that are compared with the files at a time.
const ROWS_AT_ONCE: u32 = 500;

/// A part of the index that has been compared with the files.
pub struct Searched {
    pub last: Key,
    pub blocks: u64,
    pub missing: u64,
}

impl Store {
    /// Moves the file of a damaged block to a separate folder, so that an intact copy can be stored, and requests a
    /// replacement.
    pub(super) async fn quarantine(&self, cid: &Cid, damage: Damage) -> Result<()> {
        metrics::counter!("pinfold_blocks_damaged_total").increment(1);
        let (key, reason) = (Key::of(cid), damage.reason.clone());
        // Prevents an upload from replacing the block at the same time.
        let _no_access = self.shared.removal_lock.write().await;
        let damaged = key.clone();
        let moving = self.blocking("move a damaged block aside", move |files| files.quarantine(&damaged, &damage));
        if moving.await.inspect_err(|_| self.report_lasting_damage())? {
            tracing::error!(%cid, reason, "a block on disk is damaged or unreadable; fetching it again");
            self.request_replacement(vec![key]).await?;
        }
        Ok(())
    }

    async fn request_replacement(&self, keys: Vec<Key>) -> Result<()> {
        self.index().lost(keys).await?;
        self.shared.found_damage.notify_one();
        // So many blocks are replaced only slowly.
        if self.has_much_damage() {
            self.report_lasting_damage();
        }
        Ok(())
    }

    /// Returns those of the blocks that have no file.
    pub async fn absent(&self, keys: Vec<Key>) -> Result<Vec<Key>> {
        self.blocking("look up blocks", move |files| {
            let mut absent = Vec::new();
            for key in keys {
                if files.size(&key)?.is_none() {
                    absent.push(key);
                }
            }
            Ok(absent)
        })
        .await
    }

    /// Handles a block that has no file. If the index knows the block, its file has vanished.
    pub async fn note_absent(&self, cid: &Cid) {
        let key = Key::of(cid);
        let noted =
            async { if self.index().knows(&key).await? { self.record_missing(vec![key]).await } else { Ok(0) } };
        if let Err(error) = noted.await {
            tracing::error!(%cid, %error, "cannot record that a block is missing");
        }
    }

    /// Compares the whole index with the files, and requests replacements for the blocks without a file. Returns their
    /// number.
    pub async fn find_missing(&self) -> Result<u64> {
        let (mut after, mut missing) = (None, 0);
        while let Some(part) = self.find_missing_after(after.as_ref()).await? {
            missing += part.missing;
            after = Some(part.last);
        }
        Ok(missing)
    }

    /// Does a small part of [`find_missing`](Store::find_missing). Returns `None` if no block follows the key `after`.
    pub async fn find_missing_after(&self, after: Option<&Key>) -> Result<Option<Searched>> {
        let rows = self.index().blocks_after(after, ROWS_AT_ONCE).await?;
        let Some(last) = rows.last().map(|row| row.key.clone()) else { return Ok(None) };
        let blocks = rows.len() as u64;
        let absent = self.absent(rows.into_iter().map(|row| row.key).collect()).await?;
        let missing = if absent.is_empty() { 0 } else { self.record_missing(absent).await? };
        Ok(Some(Searched { last, blocks, missing }))
    }

    /// Removes the rows of blocks whose files are missing, and requests replacements. Skips blocks that have been stored
    /// or removed in the meantime, and returns the number of the others.
    async fn record_missing(&self, candidates: Vec<Key>) -> Result<u64> {
        let _no_access = self.shared.removal_lock.write().await;
        let mut keys = Vec::new();
        for key in self.absent(candidates).await? {
            if self.index().knows(&key).await? {
                keys.push(key);
            }
        }
        let Some(first) = keys.first() else { return Ok(0) };
        let count = keys.len() as u64;
        metrics::counter!("pinfold_blocks_damaged_total").increment(count);
        tracing::error!(blocks = count, first = first.name(), "blocks are in the index, but have no files");
        let missing = keys.clone();
        let recording = self.blocking("record missing blocks", move |files| files.record_missing(&missing));
        recording.await.inspect_err(|_| self.report_lasting_damage())?;
        self.request_replacement(keys).await?;
        Ok(count)
    }

    /// Signals that a block was found to be damaged or missing.
    pub fn found_damage(&self) -> Arc<Notify> {
        self.shared.found_damage.clone()
    }

    /// Signals that a damaged or missing block cannot be replaced at once.
    pub fn report_lasting_damage(&self) {
        self.shared.lasting_damage.notify_one();
    }

    /// Waits for [`report_lasting_damage`](Store::report_lasting_damage).
    pub async fn lasting_damage(&self) {
        self.shared.lasting_damage.notified().await;
    }

    /// Returns at most `limit` damaged and missing blocks that follow the key `after`, ordered by key.
    pub async fn damaged_after(&self, after: Option<Key>, limit: usize) -> Result<Vec<Key>> {
        self.blocking("list damaged blocks", move |files| files.damaged_after(after.as_ref(), limit)).await
    }

    /// Whether so many blocks are damaged that the whole disk may be failing.
    pub fn has_much_damage(&self) -> bool {
        self.shared.files.has_much_damage()
    }

    /// Reads a damaged block again. It is intact if the disk had only a temporary problem.
    pub async fn read_damaged(&self, cid: Cid) -> Result<Option<Verified>> {
        self.blocking("read a damaged block", move |files| Ok(files.read_damaged(&cid))).await
    }

    pub async fn forget_damaged(&self, key: Key) -> Result<()> {
        self.blocking("delete a damaged block", move |files| files.forget_damaged(&key)).await
    }
}
