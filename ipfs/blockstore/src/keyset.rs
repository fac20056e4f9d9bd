//! A set of keys that uses limited memory. Up to 900,000 keys are kept in memory, as 16-byte hashes (about 18 MB). When
//! there are more, all keys move to a temporary SQLite file.
//!
//! A walk through a DAG uses this set for visited links. Garbage collection uses it for blocks that must be kept.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use sqlx::{ConnectOptions as _, Connection as _, SqliteConnection};

use crate::{Result, StoreError};

/// Maximum number of keys in memory. This fills a hash table with 2^20 slots.
const IN_MEMORY: usize = 900_000;
/// Size of the page cache of the temporary database.
const CACHE_KIB: u32 = 2000;

static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// Shortens keys to 16-byte hashes, for sets that have to fit into memory. The hash functions have random seeds, so
/// nobody can construct collisions.
#[derive(Clone, Debug, Default)]
struct KeyHasher(RandomState, RandomState);

impl KeyHasher {
    pub fn hash(&self, bytes: &[u8]) -> u128 {
        (u128::from(self.0.hash_one(bytes)) << 64) | u128::from(self.1.hash_one(bytes))
    }
}

pub struct KeySet {
    hasher: KeyHasher,
    memory: HashSet<u128>,
    memory_limit: usize,
    spilled: Option<Spilled>,
    /// The folder for the temporary file.
    folder: PathBuf,
}

/// The temporary file, deleted on drop.
struct Spilled {
    table: SqliteConnection,
    path: PathBuf,
}

impl Drop for Spilled {
    fn drop(&mut self) {
        // If deleting the file fails, the next start deletes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl KeySet {
    pub fn new(folder: &Path) -> KeySet {
        KeySet::with_limit(folder, IN_MEMORY)
    }

    fn with_limit(folder: &Path, memory_limit: usize) -> KeySet {
        KeySet {
            hasher: KeyHasher::default(),
            memory: HashSet::new(),
            memory_limit,
            spilled: None,
            folder: folder.to_owned(),
        }
    }

    /// Adds a key, and returns whether it is new.
    pub async fn insert(&mut self, key: &[u8]) -> Result<bool> {
        let short = self.hasher.hash(key);
        if self.memory.contains(&short) || self.is_spilled(short).await? {
            return Ok(false);
        }
        self.memory.insert(short);
        if self.memory.len() >= self.memory_limit {
            self.spill().await?;
        }
        Ok(true)
    }

    async fn is_spilled(&mut self, short: u128) -> Result<bool> {
        let Some(spilled) = &mut self.spilled else { return Ok(false) };
        sqlx::query("SELECT 1 FROM keys WHERE key = ?")
            .bind(short.to_be_bytes().to_vec())
            .fetch_optional(&mut spilled.table)
            .await
            .map(|row| row.is_some())
            .map_err(failed)
    }

    /// Moves all keys from memory to the file.
    async fn spill(&mut self) -> Result<()> {
        if self.spilled.is_none() {
            self.spilled = Some(create(&self.folder).await?);
        }
        let Some(spilled) = &mut self.spilled else { return Ok(()) };
        let mut shorts: Vec<u128> = self.memory.drain().collect();
        shorts.sort_unstable();
        let mut transaction = spilled.table.begin().await.map_err(failed)?;
        for short in shorts {
            sqlx::query("INSERT OR IGNORE INTO keys VALUES (?)")
                .bind(short.to_be_bytes().to_vec())
                .execute(&mut *transaction)
                .await
                .map_err(failed)?;
        }
        transaction.commit().await.map_err(failed)
    }
}

async fn create(folder: &Path) -> Result<Spilled> {
    let path = folder.join(format!("keys-{}-{}.db", std::process::id(), NEXT_FILE.fetch_add(1, Ordering::Relaxed)));
    let mut table = pinfold_sqlite::scratch(&path, CACHE_KIB).connect().await.map_err(failed)?;
    sqlx::query("CREATE TABLE keys (key BLOB PRIMARY KEY) WITHOUT ROWID").execute(&mut table).await.map_err(failed)?;
    Ok(Spilled { table, path })
}

fn failed(error: sqlx::Error) -> StoreError {
    StoreError::Other(format!("cannot use the temporary database of block keys: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_are_found_in_memory_and_in_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut set = KeySet::with_limit(folder.path(), 10);
        for n in 0..35u32 {
            assert!(set.insert(&n.to_be_bytes()).await.unwrap());
            assert!(!set.insert(&(n / 2).to_be_bytes()).await.unwrap());
        }
        assert!(set.memory.len() < 10);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
        drop(set);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
