//! Brings blocks into the index that are on the disk but not known to it: the files of format 1, everything after the
//! loss of the index, and files whose transaction a crash has interrupted.
//!
//! Every step can be repeated, and deletes a file only after its block is in a pack. Large files stay as they are.

use std::collections::HashSet;
use std::io;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use pinfold_base::Privacy;
use pinfold_base::worker::Run;
use sqlx::SqliteConnection;

use super::arrivals::Origin;
use super::{PinRow, Shared, Store, homes};
use crate::database::{set, setting};
use crate::disks::Status;
use crate::files::{BlockFiles, Found, MAX_SMALL_BYTES};
use crate::graph::{Damage, Node, RESCUED_AT, for_list, list};
use crate::key::Key;
use crate::lookup::{block_id, key_list};
use crate::{Result, StoreError};

/// Number of blocks or pins in one step.
const AT_ONCE: usize = 256;
/// Approximate maximum size of the blocks that one call of [`Store::trace`] reads.
const TRACE_BYTES: u64 = 16 * 1024 * 1024;

// The keys of an adoption in the table `meta`. `RELEASED_AT` is 0 if there is no adoption.
const RELEASED_AT: &str = "adopting";
const IS_REBUILD: &str = "is_rebuild";
const KNOWN_BLOCKS: &str = "known_blocks";
const KNOWN_BYTES: &str = "known_bytes";

/// A conversion or a rebuild that is not finished. Until then, nothing is collected.
#[derive(Clone, Copy, Debug)]
pub struct Adoption {
    /// The time since which the blocks count as garbage if no pin needs them.
    pub(super) released_at: i64,
    /// Whether the index has been lost.
    pub is_rebuild: bool,
    /// The totals of the old index.
    pub(super) blocks: u64,
    pub(super) bytes: u64,
}

impl Adoption {
    pub(super) async fn save(self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        set(connection, KNOWN_BYTES, self.bytes.cast_signed()).await?;
        set(connection, KNOWN_BLOCKS, self.blocks.cast_signed()).await?;
        set(connection, IS_REBUILD, self.is_rebuild.into()).await?;
        // This comes last, because it makes the adoption exist.
        set(connection, RELEASED_AT, self.released_at).await
    }
}

impl Shared {
    /// Whether files of format 1 are being adopted. They are older than private content, and so they are public.
    pub(super) fn is_converting(&self) -> bool {
        self.adoption.lock().is_some_and(|adoption| !adoption.is_rebuild)
    }

    pub(super) async fn load_adoption(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let adoption = Adoption {
            released_at: setting(connection, RELEASED_AT).await?,
            is_rebuild: setting(connection, IS_REBUILD).await? != 0,
            blocks: setting(connection, KNOWN_BLOCKS).await?.cast_unsigned(),
            bytes: setting(connection, KNOWN_BYTES).await?.cast_unsigned(),
        };
        *self.adoption.lock() = if adoption.released_at == 0 { None } else { Some(adoption) };
        Ok(())
    }
}

impl Store {
    pub fn adoption(&self) -> Option<Adoption> {
        *self.shared.adoption.lock()
    }

    pub(super) fn is_rebuilding(&self) -> bool {
        self.adoption().is_some_and(|adoption| adoption.is_rebuild)
    }

    /// Carries out the [`adoption`](Store::adoption).
    pub async fn adopt(&self, run: &mut Run) -> Result<()> {
        if self.adoption().is_none() {
            return Ok(());
        }
        // A damaged database finds the blocks in packs until these are indexed, but may take the space for that.
        match self.index_packs(Some(run)).await {
            Err(StoreError::DiskFull(_)) => {}
            indexed => indexed?,
        }
        self.move_old_blocks(run).await?;
        self.index_packs(Some(run)).await?;
        match self.adopt_files(run).await {
            // A file without a row is never deleted, and each scrub tries it again.
            Err(StoreError::Other(error)) => tracing::error!(error, "some files of blocks stay outside of the index"),
            adopted => adopted?,
        }
        while self.link_legacy_pins().await? {
            run.step(0).await;
        }
        while self.trace().await? > 0 {
            run.step(0).await;
        }
        self.audit().await?;

        let work = async {
            let mut connection = self.shared.database.writer.acquire().await?;
            set(&mut connection, RELEASED_AT, 0).await
        };
        self.shared.run("finish the conversion", work).await?;
        *self.shared.adoption.lock() = None;
        self.shared.untidy.notify_one();
        Ok(())
    }

    /// The time since which a block that is found now counts as garbage.
    pub(super) fn adopted_at(&self) -> i64 {
        self.adoption().map_or_else(|| self.running_time(), |adoption| adoption.released_at)
    }

    /// Adopts all files that the index does not know as files. If a folder cannot be read, this goes on with the others,
    /// and fails at the end.
    pub async fn adopt_files(&self, run: &mut Run) -> Result<()> {
        if self.shared.disks.with_files().is_none_or(|disk| !disk.get(Status::is_writable)) {
            return Ok(());
        }
        self.adopt_files_as(if self.shared.has_orphans() { RESCUED_AT } else { self.adopted_at() }, run).await
    }

    /// They count as garbage since `released_at`.
    pub(super) async fn adopt_files_as(&self, released_at: i64, run: &mut Run) -> Result<()> {
        let folders = self.shared.run("list blocks", self.shared.on_files(|files| Ok(files.folders()))).await?;
        let mut outcome = Ok(());
        for folder in folders {
            match self.adopt_folder(folder, released_at, run).await {
                Err(error @ StoreError::Other(_)) => outcome = Err(error),
                adopted => adopted?,
            }
        }
        outcome
    }

    async fn adopt_folder(&self, folder: usize, released_at: i64, run: &mut Run) -> Result<()> {
        let keys = self.shared.run("list blocks", self.shared.on_files(move |files| files.keys_in(folder))).await?;
        for keys in keys.chunks(AT_ONCE) {
            let adopted = self.adopt_some(keys, released_at).await?;
            run.step(adopted).await;
        }
        if self.adoption().is_some() {
            self.prune_folder(folder).await?;
        }
        Ok(())
    }

    /// Removes the folder with this number if it is empty.
    async fn prune_folder(&self, folder: usize) -> Result<()> {
        let prune = move |files: &BlockFiles| {
            files.prune(folder);
            Ok(())
        };
        self.shared.run("remove a folder", self.shared.on_files(prune)).await
    }

    /// Moves the small ones of these files into packs, deletes those whose blocks are there, and records the others.
    /// Returns the number of files that were unknown.
    async fn adopt_some(&self, keys: &[Key], released_at: i64) -> Result<u64> {
        let unknown = self.shared.run("look up files", self.unknown_files(keys)).await?;
        if unknown.is_empty() {
            return Ok(0);
        }
        let count = unknown.len() as u64;

        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            homes::places_of(&mut connection, unknown.iter().map(|(key, _)| key)).await
        };
        let places = self.shared.run("look up files", work).await?;
        let is_small = |size: &Option<u64>| size.is_some_and(|size| size <= MAX_SMALL_BYTES as u64);
        let in_packs = unknown.iter().zip(&places).filter(|(_, place)| place.is_some());
        let in_packs: Vec<Key> = in_packs.map(|((key, _), _)| key.clone()).collect();
        let leaving = unknown.iter().zip(places).filter(|((_, size), place)| place.is_some() || is_small(size));
        let leaving: Vec<Cid> = leaving.filter_map(|((key, _), _)| key.to_cid()).collect();
        // Blocks are read where the index has them, so a large one among these is intact in its pack.
        let mut intact = self.read_all(&leaving).await?;
        let moved: Vec<Key> = intact.iter().map(|block| Key::of(block.cid())).collect();
        intact.retain(|block| block.data().len() <= MAX_SMALL_BYTES);
        if !intact.is_empty() {
            self.enqueue_from(intact, Origin::Adopted(released_at)).await?.on_disk().await?;
        }

        for key in in_packs.into_iter().filter(|key| !moved.contains(key)) {
            self.repair_from_file(key).await?;
        }

        // A damaged file is recorded like a large one. The damage is found when a pin needs the block.
        let staying: Vec<Key> = unknown.into_iter().map(|(key, _)| key).filter(|key| !moved.contains(key)).collect();
        let work = async {
            self.shared.on_files(move |files| files.remove(&moved)).await?;
            self.record_files(staying, released_at).await
        };
        self.shared.run("adopt files", work).await?;
        Ok(count)
    }

    /// The file may be the last copy of a block that cannot be read in its pack.
    async fn repair_from_file(&self, key: Key) -> Result<()> {
        let Some(cid) = key.to_cid() else { return Ok(()) };
        let reading = self.shared.on_files(move |files| Found::of(&cid, files.read(&key), None).map(Some));
        if let Some(Found::Intact(block)) = self.shared.run("read a block", reading).await? {
            self.confirm(vec![block]).await?.on_disk().await?;
            self.shared.end_wait();
        }
        Ok(())
    }

    /// Returns those of the keys that the index does not know as large files, with the sizes of their files.
    async fn unknown_files(&self, keys: &[Key]) -> sqlx::Result<Vec<(Key, Option<u64>)>> {
        let query = concat!(
            "SELECT unhex(substr(j.value, 13)) FROM json_each(?) j LEFT JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            "
            WHERE b.size IS NULL OR b.small IS NOT NULL OR b.place IS NOT NULL OR b.size <= ?"
        );
        let hashes = key_list(keys.iter());
        let query = sqlx::query_scalar(query).bind(hashes).bind(MAX_SMALL_BYTES as i64);
        let unknown: Vec<Vec<u8>> = query.fetch_all(&self.shared.database.readers).await?;
        let unknown: Vec<Key> = unknown.into_iter().map(Key::from_bytes).collect();
        self.shared.on_files(move |files| with_sizes(files, unknown)).await
    }

    /// Gives rows to those of the files that still exist.
    async fn record_files(&self, keys: Vec<Key>, released_at: i64) -> sqlx::Result<()> {
        let mut writing = self.shared.begin().await?;
        let mut found = self.shared.on_files(move |files| with_sizes(files, keys)).await?;
        found.retain(|(_, size)| size.is_some());

        let keys: Vec<&Key> = found.iter().map(|(key, _)| key).collect();
        let ids = writing.block_ids(&keys).await?;
        self.shared.merging.advance(&mut writing, ids.len() as u64, self.shared.usage().blocks).await?;
        for (id, (_, size)) in ids.into_iter().zip(&found) {
            if writing.block(id).is_some_and(|block| block.size.is_none()) {
                writing.change_data(id, |block| {
                    block.size = *size;
                    block.damage = Damage::None;
                    block.released_at = if block.holds == 0 { released_at } else { 0 };
                    block.is_private &= block.holds > 0 || !self.shared.is_converting();
                });
            }
        }
        self.shared.commit(writing).await?;
        Ok(())
    }

    /// Returns those of the blocks that are intact.
    async fn read_all(&self, mut cids: &[Cid]) -> Result<Vec<Verified>> {
        let mut blocks = Vec::new();
        while !cids.is_empty() {
            let run = self.hash_run(cids).await?;
            cids = &cids[run.len().max(1)..];
            blocks.extend(run.into_iter().flatten());
        }
        Ok(blocks)
    }

    /// Gives some pins of format 1 their links. Returns false if there are no more.
    async fn link_legacy_pins(&self) -> Result<bool> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let query = "SELECT id, cid, mode, pinning, exposure FROM pins INDEXED BY legacy WHERE legacy > 0 AND legacy = 2 LIMIT 4096";
            let rows = sqlx::query_as(query).fetch_all(&mut *writing).await?;
            let pins: Vec<(i64, PinRow)> = rows.into_iter().map(PinRow::of).collect::<sqlx::Result<_>>()?;

            let mut roots = Vec::new();
            for (id, pin) in &pins {
                for (root, privacy) in pin.roots() {
                    roots.push((-id, root, privacy));
                }
            }
            for privacy in [Privacy::Public, Privacy::Private] {
                let links = roots.iter().filter(|(_, _, own)| *own == privacy);
                writing.link_holders(&Vec::from_iter(links.map(|(parent, root, _)| (*parent, root))), privacy).await?;
            }
            let ids: Vec<i64> = pins.iter().map(|(id, _)| *id).collect();
            let update = "UPDATE pins SET legacy = (mode > 0) WHERE id IN (SELECT value FROM json_each(?))";
            for_list(&mut writing, update, &list(&ids)).await?;
            self.shared.commit(writing).await?;
            Ok(!ids.is_empty())
        };
        self.shared.run("convert pins", work).await
    }

    /// Reads the needed blocks whose links are unknown, such as those that a rebuild has found.
    pub(super) async fn learn_links(&self) -> Result<()> {
        let query = "SELECT EXISTS (SELECT 1 FROM nodes INDEXED BY to_read WHERE state = 1 AND needed AND parsed = 0)";
        loop {
            self.settle().await?;
            let is_unread = sqlx::query_scalar(query).fetch_one(&self.shared.database.readers);
            if !self.shared.run("list blocks", is_unread).await? || self.trace().await? == 0 {
                return Ok(());
            }
        }
    }

    /// Reads all needed blocks that have not been hashed yet, and learns their links.
    pub async fn hash_needed(&self) -> Result<()> {
        while self.trace().await? > 0 {}
        Ok(())
    }

    /// Reads some needed blocks that have not been hashed yet, or whose links are unknown. Returns their number.
    pub(super) async fn trace(&self) -> Result<usize> {
        self.settle().await?;
        let query = "SELECT n.id, b.hash, b.size FROM nodes n INDEXED BY to_read CROSS JOIN blocks b ON b.id = n.id / 8
            WHERE state = 1 AND needed LIMIT 2048";
        let rows: Vec<(i64, Vec<u8>, u64)> =
            self.shared.run("list blocks", sqlx::query_as(query).fetch_all(&self.shared.database.readers)).await?;

        let mut cids = Vec::new();
        let mut bytes = 0;
        for (id, hash, size) in rows {
            let Some(cid) = Node::cid(id, hash) else {
                return Err(self.shared.database.report_damage("a block has an invalid hash"));
            };
            cids.push(cid);
            bytes += size;
            if bytes >= TRACE_BYTES {
                break;
            }
        }

        let blocks = self.read_all(&cids).await?;
        let intact: HashSet<Cid> = blocks.iter().map(|block| *block.cid()).collect();
        let lost =
            cids.iter().filter(|cid| !intact.contains(cid)).map(|cid| (Key::of(cid), "it cannot be read".to_owned()));
        // Reading has tried this too, but an error must end the work here.
        self.mark_damaged(lost.collect()).await?;
        if !blocks.is_empty() {
            self.confirm(blocks).await?.on_disk().await?;
        }
        Ok(cids.len())
    }

    /// Compares the pins of format 1 with the blocks. What a finished pin lacks counts as damaged.
    pub async fn audit(&self) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let whole = "UPDATE pins INDEXED BY legacy SET legacy = 0 WHERE legacy > 0 AND legacy = 1 AND NOT EXISTS
                (SELECT 1 FROM links CROSS JOIN nodes ON nodes.id = child WHERE parent = -pins.id AND NOT whole)";
            sqlx::query(whole).execute(&mut *writing).await?;

            let missing = "WITH RECURSIVE below (id) AS (
                    SELECT -id FROM pins INDEXED BY legacy WHERE legacy > 0 AND legacy = 1
                    UNION SELECT child FROM below CROSS JOIN links ON parent = below.id CROSS JOIN nodes ON nodes.id = child WHERE NOT whole)
                SELECT id FROM blocks WHERE id IN (SELECT id / 8 FROM below WHERE id > 0) AND size IS NULL AND NOT damaged";
            let missing: Vec<i64> = sqlx::query_scalar(missing).fetch_all(&mut *writing).await?;
            for ids in missing.chunks(AT_ONCE) {
                writing.load(ids.iter().copied()).await?;
                for id in ids {
                    writing.change_data(*id, |block| block.damage = Damage::Found);
                }
                writing.flush_if_large().await?;
            }
            self.shared.commit_unsynced(writing).await?;
            Ok(missing.len() as u64)
        };
        let missing = self.shared.run("check the converted pins", work).await?;
        if missing > 0 {
            tracing::error!(blocks = missing, "blocks of complete pins are not on disk; fetching them again");
            self.report_damage(missing);
        }
        Ok(())
    }
}

/// Adds the size of its file to each key, or `None` if there is no file.
fn with_sizes(files: &BlockFiles, keys: Vec<Key>) -> io::Result<Vec<(Key, Option<u64>)>> {
    let mut sized = Vec::with_capacity(keys.len());
    for key in keys {
        let size = files.size(&key)?;
        sized.push((key, size));
    }
    Ok(sized)
}
