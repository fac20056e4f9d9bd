//! Brings blocks into the index that are on the disk but not known to it: the files of format 1, everything after the
//! loss of the index, and files whose transaction a crash has interrupted.
//!
//! Every step can be repeated, and deletes a file only after its block is in the database. Large files stay as they are.

use std::fs;
use std::path::Path;

use futures::StreamExt as _;
use ipfs_unixfs::{HashFunction, Verified, codec};
use pinfold_base::Cid;
use pinfold_base::worker::Run;
use serde_json::json;
use sqlx::{ConnectOptions as _, Connection as _, SqliteConnection};

use super::put::Origin;
use super::{PinRow, Reader, Shared, Store, to_the_end};
use crate::Result;
use crate::clock::now;
use crate::database::{DAMAGED_PREFIX, set, setting};
use crate::files::{FOLDERS, MAX_SMALL_BYTES, present};
use crate::graph::{self, Node, for_list, hex_list, list};
use crate::key::Key;

/// Number of blocks or pins in one step.
const AT_ONCE: usize = 256;
const KEYS: [&str; 4] = ["adopting", "is_rebuild", "known_blocks", "known_bytes"];

/// A conversion or a rebuild that is not finished. Until then, nothing is collected.
#[derive(Clone, Copy, Debug)]
pub struct Adoption {
    /// The time since which the blocks count as garbage if no pin needs them. It may be in the future.
    pub(super) released_at: i64,
    /// Whether the index has been lost.
    pub is_rebuild: bool,
    /// The totals of the old index.
    pub(super) blocks: u64,
    pub(super) bytes: u64,
}

impl Adoption {
    pub(super) async fn save(self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let values = [self.released_at, self.is_rebuild.into(), self.blocks.cast_signed(), self.bytes.cast_signed()];
        for (key, value) in KEYS.into_iter().zip(values).rev() {
            set(connection, key, value).await?;
        }
        Ok(())
    }
}

impl Shared {
    pub(super) async fn load_adoption(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let mut values = [0; KEYS.len()];
        for (value, key) in values.iter_mut().zip(KEYS) {
            *value = setting(connection, key).await?;
        }
        let [released_at, is_rebuild, blocks, bytes] = values;
        let blocks = blocks.cast_unsigned();
        let bytes = bytes.cast_unsigned();
        *self.adoption.lock() =
            (released_at != 0).then_some(Adoption { released_at, is_rebuild: is_rebuild != 0, blocks, bytes });
        Ok(())
    }
}

impl Store {
    pub fn adoption(&self) -> Option<Adoption> {
        *self.shared.adoption.lock()
    }

    /// Carries out the [`adoption`](Store::adoption).
    pub async fn adopt(&self, run: &mut Run) -> Result<()> {
        let Some(Adoption { released_at, .. }) = self.adoption() else { return Ok(()) };
        let folder = &self.shared.options.folder;
        let entries = self
            .shared
            .run("list files", async { Ok(fs::read_dir(folder)?.collect::<std::io::Result<Vec<_>>>()?) })
            .await?;
        for entry in entries {
            if entry.file_name().to_str().is_some_and(|name| name.starts_with(DAMAGED_PREFIX) && name.ends_with(".db"))
            {
                self.salvage(&entry.path(), released_at, run).await?;
            }
        }
        self.adopt_files(run).await?;
        while self.link_legacy_pins().await? {
            run.step(0).await;
        }
        while self.trace().await? > 0 {
            run.step(0).await;
        }
        self.audit().await?;
        let work = async { set(&mut *self.shared.database.writer.acquire().await?, KEYS[0], 0).await };
        self.shared.run("finish the conversion", work).await?;
        *self.shared.adoption.lock() = None;
        Ok(())
    }

    /// Adopts all files that the index does not know as files.
    pub async fn adopt_files(&self, run: &mut Run) -> Result<()> {
        let released_at = self.adoption().map_or_else(now, |adoption| adoption.released_at);
        for folder in 0..FOLDERS {
            let keys = self.shared.run("list blocks", self.shared.blocking(move |files| files.keys_in(folder))).await?;
            for keys in keys.chunks(AT_ONCE) {
                let adopted = self.adopt_some(keys, released_at).await?;
                run.step(adopted).await;
            }
            if self.adoption().is_some() {
                let shared = self.shared.clone();
                to_the_end(async move {
                    let work = async {
                        let _writing = shared.begin().await?;
                        shared
                            .blocking(move |files| {
                                files.prune(folder);
                                Ok(())
                            })
                            .await
                    };
                    shared.run("remove a folder", work).await
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn adopt_some(&self, keys: &[Key], released_at: i64) -> Result<u64> {
        let query = "SELECT unhex(j.value) FROM json_each(?) j LEFT JOIN blocks b ON b.hash = unhex(j.value)
            WHERE b.size IS NULL OR b.small IS NOT NULL OR b.size <= ?";
        let work = async {
            let query =
                sqlx::query_scalar(query).bind(hex_list(keys.iter().map(Key::as_bytes))).bind(MAX_SMALL_BYTES as i64);
            let unknown: Vec<Vec<u8>> = query.fetch_all(&self.shared.database.readers).await?;
            self.shared
                .blocking(|files| {
                    unknown.into_iter().map(Key::from_bytes).map(|key| Ok((files.size(&key)?, key))).collect()
                })
                .await
        };
        let sizes: Vec<(Option<u64>, Key)> = self.shared.run("look up files", work).await?;
        if sizes.is_empty() {
            return Ok(0);
        }
        let small = sizes.iter().filter(|(size, _)| size.is_some_and(|size| size <= MAX_SMALL_BYTES as u64));
        let mut intact = self.read_all(&small.filter_map(|(_, key)| key.to_cid()).collect::<Vec<_>>()).await?;
        // A truncated file may have been replaced in the meantime.
        intact.retain(|block| block.data().len() <= MAX_SMALL_BYTES);
        let moved: Vec<Key> = intact.iter().map(|block| Key::of(block.cid())).collect();
        if !intact.is_empty() {
            self.enqueue_from(intact, Origin::Adopted(released_at)).await?.on_disk().await?;
        }
        let count = sizes.len() as u64;
        // A damaged file is recorded like a large one. The damage is found when a pin needs the block.
        let staying: Vec<Key> = sizes.into_iter().map(|(_, key)| key).filter(|key| !moved.contains(key)).collect();
        let work = async {
            self.shared.blocking(move |files| files.remove(&moved)).await?;
            let mut writing = self.shared.begin().await?;
            let found: Vec<(Key, u64)> = self
                .shared
                .blocking(|files| {
                    staying
                        .into_iter()
                        .filter_map(|key| files.size(&key).map(|size| size.map(|size| (key, size))).transpose())
                        .collect()
                })
                .await?;
            let ids = graph::block_ids(&mut writing, &hex_list(found.iter().map(|(key, _)| key.as_bytes()))).await?;
            let rows: Vec<_> = ids.iter().zip(&found).map(|(id, (_, size))| json!([id, size])).collect();
            let update = "UPDATE blocks SET size = j.value ->> 1, damaged = 0, released_at = iif(holds, 0, ?2)
                FROM json_each(?1) j WHERE blocks.id = j.value ->> 0 AND size IS NULL";
            sqlx::query(update).bind(json!(rows).to_string()).bind(released_at).execute(&mut *writing).await?;
            self.shared.commit(writing).await
        };
        self.shared.run("adopt files", work).await.map(|_| count)
    }

    /// Returns those of the blocks that are intact.
    async fn read_all(&self, mut cids: &[Cid]) -> Result<Vec<Verified>> {
        let mut blocks = Vec::new();
        while !cids.is_empty() {
            let run = self.get_run(cids, Reader::Member).await?;
            cids = &cids[run.len().max(1)..];
            blocks.extend(run.into_iter().flatten());
        }
        Ok(blocks)
    }

    /// Saves the small blocks that can still be read from a damaged database. Deletes it only if it could be read to
    /// its end, because it may hold the only copies, and other tools may get them out.
    async fn salvage(&self, path: &Path, released_at: i64, run: &mut Run) -> Result<()> {
        let mut is_read = false;
        // With this setting, SQLite uses as much of the file as it can.
        if let Ok(mut old) = pinfold_sqlite::options(path, 512).pragma("writable_schema", "on").connect().await {
            let mut after = 0_i64;
            let mut skip = 1_i64;
            while skip < 1 << 40 {
                let query = "SELECT id, function, data FROM small WHERE id > ? ORDER BY id LIMIT +?";
                let rows = sqlx::query_as(query).bind(after).bind(AT_ONCE as i64).fetch(&mut old).take(AT_ONCE);
                let rows: Vec<sqlx::Result<(i64, i64, Vec<u8>)>> = rows.collect().await;
                if rows.is_empty() {
                    is_read = true;
                    break;
                }
                let before = after;
                let mut blocks = Vec::new();
                for (id, function, data) in rows.into_iter().map_while(sqlx::Result::ok) {
                    after = after.max(id);
                    // Wrong data gets another hash, so no pin will ever ask for it.
                    let hash = HashFunction::of_code(function.cast_unsigned()).map(|function| function.digest(&data));
                    blocks.extend(hash.map(|hash| Verified::unchanged(Cid::new_v1(codec::RAW, hash), data.into())));
                }
                // Step over damaged pages, a little faster each time.
                (after, skip) =
                    if after > before { (after, 1) } else { (after.saturating_add(skip), skip + skip / 8 + 1) };
                if let count @ 1.. = blocks.len() as u64 {
                    self.enqueue_from(blocks, Origin::Adopted(released_at)).await?.on_disk().await?;
                    run.step(count).await;
                }
            }
            let _ = old.close().await;
        }
        let kept =
            path.with_file_name(format!("unreadable-{}-{}", now(), path.file_name().unwrap_or_default().display()));
        let put_away = async {
            for extension in ["db-wal", "db"] {
                let file = path.with_extension(extension);
                present(if is_read {
                    fs::remove_file(file)
                } else {
                    fs::rename(file, kept.with_extension(extension))
                })?;
            }
            Ok(())
        };
        self.shared.run("put away the damaged index", put_away).await?;
        if !is_read {
            tracing::error!(file = %kept.display(), "cannot read all small blocks of the damaged index; delete it when `ctl health` shows no lost pins");
        }
        Ok(())
    }

    /// Gives some pins of format 1 their links. Returns false if there are no more.
    async fn link_legacy_pins(&self) -> Result<bool> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let query =
                "SELECT id, cid, mode, pinning FROM pins INDEXED BY legacy WHERE legacy > 0 AND legacy = 2 LIMIT 4096";
            let rows = sqlx::query_as(query).fetch_all(&mut *writing).await?;
            let pins: Vec<(i64, PinRow)> = rows.into_iter().map(PinRow::of).collect::<sqlx::Result<_>>()?;
            let roots: Vec<(i64, Node)> =
                pins.iter().flat_map(|(id, pin)| pin.roots().into_iter().map(move |root| (-id, root))).collect();
            graph::link(&mut writing, &roots.iter().map(|(id, root)| (*id, root)).collect::<Vec<_>>()).await?;
            let ids: Vec<i64> = pins.iter().map(|(id, _)| *id).collect();
            for_list(
                &mut writing,
                "UPDATE pins SET legacy = (mode > 0) WHERE id IN (SELECT value FROM json_each(?))",
                &list(&ids),
            )
            .await?;
            self.shared.commit(writing).await.map(|_| !ids.is_empty())
        };
        self.shared.run("convert pins", work).await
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
        for (id, hash, size) in rows.into_iter() {
            let Some(cid) = Node::cid(id, hash) else {
                return Err(self.shared.database.report_damage("a block has an invalid hash"));
            };
            cids.push(cid);
            bytes += size;
            if bytes >= 16 * 1024 * 1024 {
                break;
            }
        }
        let blocks = self.read_all(&cids).await?;
        let intact: std::collections::HashSet<Cid> = blocks.iter().map(|block| *block.cid()).collect();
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
                UPDATE blocks SET damaged = 1 WHERE id IN (SELECT id / 8 FROM below WHERE id > 0) AND size IS NULL AND NOT damaged";
            let missing = sqlx::query(missing).execute(&mut *writing).await?.rows_affected();
            self.shared.commit(writing).await.map(|_| missing)
        };
        if let missing @ 1.. = self.shared.run("check the converted pins", work).await? {
            tracing::error!(blocks = missing, "blocks of complete pins are not on disk; fetching them again");
            self.report_damage(missing);
        }
        Ok(())
    }
}
