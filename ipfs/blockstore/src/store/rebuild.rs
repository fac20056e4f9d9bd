//! Moves the small blocks of a damaged database into packs. Until the new index has all blocks, the old one finds them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use pinfold_base::worker::Run;
use sqlx::SqlitePool;

use super::arrivals::Origin;
use super::homes::{Home, HomeReader};
use super::{Shared, Store};
use crate::clock::now;
use crate::database::DAMAGED_PREFIX;
use crate::files::present;
use crate::graph::RESCUED_AT;
use crate::key::Key;
use crate::lookup::block_id;
use crate::packs::Place;
use crate::places::{self, PackState};
use crate::salvage::DamagedDatabase;
use crate::{Result, StoreError};

/// Beginning of the names of damaged databases that could not be read completely.
pub(super) const REMAINS_PREFIX: &str = "unreadable-";
const READERS: u32 = 2;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// A damaged database whose blocks have not all been moved yet.
#[derive(Clone)]
pub(super) struct OldDatabase {
    path: PathBuf,
    readers: SqlitePool,
}

impl OldDatabase {
    async fn home_in_pack(&self, cid: &Cid) -> Option<Home> {
        let query = sqlx::query_as(concat!("SELECT place, size FROM blocks WHERE id = ", block_id!("?1")));
        let (place, size) = query.bind(Key::of(cid).for_lookup()).fetch_optional(&self.readers).await.ok()??;
        Some(Home::Pack { place: Place::of_number(place), size })
    }

    async fn small_block(&self, cid: &Cid) -> Option<Verified> {
        const QUERY: &str =
            concat!("SELECT data FROM blocks b CROSS JOIN small s ON s.id = b.small WHERE b.id = ", block_id!("?1"));
        // Without the name of the index, a database of format 3 would read its whole table.
        const OF_FORMAT_2: &str = "SELECT data FROM blocks b INDEXED BY sqlite_autoindex_blocks_1
            CROSS JOIN small s ON s.id = b.small WHERE hash = unhex(substr(?1, 13))";

        for query in [QUERY, OF_FORMAT_2] {
            let query = sqlx::query_scalar::<_, Vec<u8>>(query).bind(Key::of(cid).for_lookup());
            if let Ok(data) = query.fetch_optional(&self.readers).await {
                return Verified::check(*cid, data?.into()).ok();
            }
        }
        None
    }
}

/// Returns the damaged databases in a folder.
pub(super) fn find_old_databases(folder: &Path) -> io::Result<Vec<OldDatabase>> {
    let open = |path: PathBuf| {
        // With these settings, SQLite changes nothing, and uses as much of the file as it can.
        let options = pinfold_sqlite::reader(&path).immutable(true).pragma("writable_schema", "on");
        OldDatabase { path, readers: pinfold_sqlite::pool(options, READERS, ACQUIRE_TIMEOUT) }
    };
    Ok(databases_in(folder, DAMAGED_PREFIX)?.into_iter().map(open).collect())
}

fn databases_in(folder: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix) && name.ends_with(".db")) {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

impl Shared {
    /// Returns for each block its data, if a damaged database can still find it. Call this before asking the new
    /// database, because a block may move in between.
    pub(super) async fn read_old(self: &Arc<Self>, cids: &[Cid]) -> Vec<Option<Verified>> {
        let mut blocks = vec![None; cids.len()];
        let databases = self.old_databases.lock().clone();
        for database in databases {
            for (cid, block) in cids.iter().zip(&mut blocks).filter(|(_, block)| block.is_none()) {
                *block = database.small_block(cid).await;
                if block.is_none()
                    && self.has_unindexed_packs.load(Ordering::Relaxed)
                    && let Some(home) = database.home_in_pack(cid).await
                {
                    let (key, disk) = (Key::of(cid), self.disk_at(&home));
                    let data =
                        self.on_disk(disk.as_ref(), move |shared| HomeReader::new(shared).read(&key, home)).await;
                    *block = data.ok().flatten().flatten().and_then(|data| Verified::check(*cid, data.into()).ok());
                }
            }
        }
        blocks
    }
}

impl Store {
    /// Whether a rebuild has not found all blocks in packs and in damaged databases yet. Reading them works only if the
    /// old index does, and pinning them would need their space twice.
    pub fn is_moving_blocks(&self) -> bool {
        self.shared.has_unindexed_packs.load(Ordering::Relaxed) || !self.shared.old_databases.lock().is_empty()
    }

    /// The files with those parts of damaged databases that could not be read or understood.
    pub fn remains(&self) -> Vec<PathBuf> {
        databases_in(&self.shared.options.folder, REMAINS_PREFIX).unwrap_or_default()
    }

    /// Moves the blocks of all damaged databases.
    pub(super) async fn move_old_blocks(&self, run: &mut Run) -> Result<()> {
        let databases = self.shared.old_databases.lock().clone();
        for OldDatabase { path, readers } in databases {
            let has_remains = self.move_blocks(&path, run).await?;
            readers.close().await;
            let name = path.file_name().unwrap_or_default().display();
            let kept = path.with_file_name(format!("{REMAINS_PREFIX}{}-{name}", now()));
            let put_away = async { Ok(if has_remains { rename(&path, &kept) } else { delete(&path) }?) };
            self.shared.run("put away the damaged index", put_away).await?;
            self.shared.old_databases.lock().retain(|database| database.path != path);
            if has_remains {
                tracing::error!(file = %kept.display(), "a part of the damaged index cannot be read, and is kept");
            }
        }
        Ok(())
    }

    /// Looks into the [`remains`](Store::remains) and unreadable packs again if a pin lacks a block, because the disk
    /// may have recovered, and because 0.3.0 has left more there.
    pub async fn search_remains(&self, run: &mut Run) -> Result<()> {
        let remains = self.remains();
        let packs = self.unreadable_packs().await?;
        if (remains.is_empty() && packs.is_empty()) || !self.lacks_blocks().await? {
            return Ok(());
        }

        self.hold_rescued().await?;
        self.index_unreadable_packs(&packs, run).await?;
        for path in &remains {
            if !self.move_blocks(path, run).await? {
                self.shared.run("delete the damaged index", async { Ok(delete(path)?) }).await?;
            }
        }
        Ok(())
    }

    /// Lets the unreadable parts of packs be erased, after a last attempt to read them, unless a pin lacks a block.
    /// Call this only when all pins are back.
    pub async fn give_up_unreadable(&self, run: &mut Run) -> Result<()> {
        let packs = self.unreadable_packs().await?;
        if packs.is_empty() || self.adoption().is_some() || self.lacks_blocks().await? {
            return Ok(());
        }
        self.hold_rescued().await?;
        self.index_unreadable_packs(&packs, run).await?;
        if self.lacks_blocks().await? {
            return Ok(());
        }

        let packs = self.unreadable_packs().await?;
        let work = async {
            let mut writing = self.shared.begin().await?;
            for pack in packs {
                // The known blocks move out.
                places::doom_ranges(&mut writing, pack, &[Place::WHOLE_PACK]).await?;
                places::set_state(&mut writing, pack, PackState::Changed).await?;
            }
            writing.commit().await
        };
        self.shared.run("give up unreadable records", work).await
    }

    pub(super) async fn unreadable_packs(&self) -> Result<Vec<u32>> {
        let work = async {
            places::packs_in(&mut *self.shared.database.readers.acquire().await?, PackState::Unreadable).await
        };
        self.shared.run("list packs", work).await
    }

    async fn lacks_blocks(&self) -> Result<bool> {
        let query = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM nodes WHERE needed AND state = 0)");
        self.shared.run("look for missing blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Moves the blocks of one file. Returns whether it may contain more, which must then be kept.
    async fn move_blocks(&self, path: &Path, run: &mut Run) -> Result<bool> {
        let path = path.to_owned();
        let opening = self.shared.in_thread(move |_| DamagedDatabase::open(&path));
        let old = Arc::new(self.shared.run("open the damaged index", opening).await?);

        let mut has_remains = false;
        let mut next_page = Some(0);
        while let Some(first_page) = next_page {
            let batch = self.with_old(&old, move |old| old.batch(first_page)).await?;
            let count = batch.blocks.len() as u64;
            match self.store_rescued(batch.blocks.clone()).await {
                Err(StoreError::DiskFull(_)) => {
                    self.use_reserve();
                    self.with_old(&old, DamagedDatabase::release_derived).await?;
                    self.store_rescued(batch.blocks).await?;
                }
                stored => stored?,
            }
            let release = move |old: &DamagedDatabase| {
                old.release(&batch.spent_pages);
                Ok(())
            };
            self.with_old(&old, release).await?;
            has_remains |= batch.has_remains;
            next_page = batch.next_page;
            run.step(count).await;
        }
        if has_remains {
            self.with_old(&old, DamagedDatabase::release_derived).await?;
        }
        Ok(has_remains)
    }

    async fn store_rescued(&self, blocks: Vec<Verified>) -> Result<()> {
        if blocks.is_empty() {
            return Ok(());
        }
        // The WAL then stays as small as one batch.
        let checkpoint = sqlx::query("PRAGMA wal_checkpoint(PASSIVE)").execute(&self.shared.database.writer);
        self.shared.run("write the index", checkpoint).await?;
        self.enqueue_from(blocks, Origin::Adopted(RESCUED_AT)).await?.on_disk().await
    }

    async fn with_old<T: Send + 'static>(
        &self,
        old: &Arc<DamagedDatabase>,
        work: impl FnOnce(&DamagedDatabase) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let old = old.clone();
        self.shared.run("read the damaged index", self.shared.in_thread(move |_| work(&old))).await
    }
}

/// The WAL goes first. Left alone after a crash, it would be taken for that of the next damaged database.
fn delete(path: &Path) -> io::Result<()> {
    for extension in ["db-wal", "db"] {
        present(fs::remove_file(path.with_extension(extension)))?;
    }
    Ok(())
}

fn rename(path: &Path, to: &Path) -> io::Result<()> {
    for extension in ["db-wal", "db"] {
        present(fs::rename(path.with_extension(extension), to.with_extension(extension)))?;
    }
    Ok(())
}
