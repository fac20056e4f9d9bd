//! Remembers blocks that were read from disk recently. Small blocks stay in memory, because requests to a website read the
//! same directories again and again. Large blocks are read again, but not hashed again.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use ipfs_unixfs::Verified;
use moka::sync::Cache;
use pinfold_base::Cid;

use super::key::Key;

/// Maximum total size of the small blocks.
const MAX_BYTES: u64 = 32 * 1024 * 1024;
/// Maximum size of a small block. Larger ones belong to large files, which would fill the cache.
const MAX_SMALL_BYTES: u64 = 64 * 1024;
/// Approximate memory of an entry without its data.
const ENTRY_BYTES: u32 = 300;
/// Maximum number of entries for large blocks. Together, these entries use up to 10 MB of memory.
const MAX_LARGE: u64 = 32 * 1024;
/// After this time, a block is read from disk and verified again, so that damage is noticed.
const LIFETIME: Duration = Duration::from_secs(60);

/// The content of small blocks.
pub struct RecentBlocks(Cache<Cid, Verified>);

impl Default for RecentBlocks {
    fn default() -> RecentBlocks {
        let size = |_: &Cid, block: &Verified| {
            u32::try_from(block.data().len()).unwrap_or(u32::MAX).saturating_add(ENTRY_BYTES)
        };
        RecentBlocks(Cache::builder().max_capacity(MAX_BYTES).weigher(size).time_to_live(LIFETIME).build())
    }
}

impl RecentBlocks {
    /// Returns the cached blocks, up to the first CID that is not in the cache.
    pub fn get_run(&self, cids: &[Cid]) -> Vec<Verified> {
        cids.iter().map_while(|cid| self.0.get(cid)).collect()
    }

    pub fn clear(&self) {
        self.0.invalidate_all();
    }

    pub fn add(&self, blocks: &[Verified]) {
        for block in blocks.iter().filter(|block| block.data().len() as u64 <= MAX_SMALL_BYTES) {
            self.0.insert(*block.cid(), block.clone());
        }
    }
}

/// The files of large blocks that were verified recently.
#[derive(Debug)]
pub struct VerifiedFiles(Cache<Key, FileVersion>);

/// Shows whether a file has changed: a write changes `changed_at`, and replacing the file changes `inode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    size_bytes: u64,
    inode: u64,
    /// Seconds since 1970, and nanoseconds.
    changed_at: (i64, i64),
}

impl FileVersion {
    pub fn of(file: &Metadata) -> FileVersion {
        FileVersion { size_bytes: file.len(), inode: file.ino(), changed_at: (file.ctime(), file.ctime_nsec()) }
    }
}

impl Default for VerifiedFiles {
    fn default() -> VerifiedFiles {
        VerifiedFiles(Cache::builder().max_capacity(MAX_LARGE).time_to_live(LIFETIME).build())
    }
}

impl VerifiedFiles {
    /// Whether the file was verified recently, and has not changed since then.
    pub fn contains(&self, key: &Key, version: FileVersion) -> bool {
        version.size_bytes > MAX_SMALL_BYTES && self.0.get(key) == Some(version)
    }

    /// Remembers a verified file. `now` is the Unix time in seconds.
    pub fn add(&self, key: Key, version: FileVersion, now: i64) {
        // Ignore files that have just been written, because another write could leave the same timestamp.
        let is_settled = now.saturating_sub(version.changed_at.0) > 1;
        if is_settled && version.size_bytes > MAX_SMALL_BYTES {
            self.0.insert(key, version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_files_need_no_verification() {
        let files = VerifiedFiles::default();
        let key = |number| Key::from_bytes(vec![number]);
        let version = FileVersion { size_bytes: 100_000, inode: 7, changed_at: (50, 5) };
        files.add(key(1), version, 52);
        assert!(files.contains(&key(1), version));
        assert!(!files.contains(&key(2), version));
        assert!(!files.contains(&key(1), FileVersion { changed_at: (50, 6), ..version }));
        assert!(!files.contains(&key(1), FileVersion { inode: 8, ..version }));
        files.add(key(3), version, 51);
        assert!(!files.contains(&key(3), version), "the file is too new");
    }
}
