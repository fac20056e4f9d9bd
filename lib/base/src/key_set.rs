//! The set in which a walk through a DAG remembers what it has visited. It uses at most about 20 MB of memory, and keeps
//! the rest in temporary files.
//!
//! Keys are shortened to 16-byte hashes. The hash functions have random seeds, so nobody can construct a collision.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::{Error, Result};

/// Maximum number of keys in memory. This fills a hash table with 2^20 slots.
const IN_MEMORY: usize = 900_000;
const KEY_BYTES: usize = size_of::<u128>();
/// Number of keys that one look-up reads from a file.
const PAGE_KEYS: usize = 256;
/// With so many files, a thread merges them into one.
const MERGED_RUNS: usize = 3;

pub struct KeySet {
    seeds: [RandomState; 2],
    memory: HashSet<u128>,
    memory_limit: usize,
    /// Oldest first.
    runs: Vec<Arc<Run>>,
    /// Produces the replacement of this number of the first runs.
    merging: Option<(usize, JoinHandle<io::Result<Run>>)>,
    folder: PathBuf,
}

impl Default for KeySet {
    fn default() -> KeySet {
        KeySet::new(&std::env::temp_dir())
    }
}

impl KeySet {
    /// `folder` receives the temporary files.
    pub fn new(folder: &Path) -> KeySet {
        KeySet {
            seeds: Default::default(),
            memory: HashSet::new(),
            memory_limit: IN_MEMORY,
            runs: Vec::new(),
            merging: None,
            folder: folder.to_owned(),
        }
    }

    /// Approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        let pages: usize = self.runs.iter().map(|run| run.first_keys.len()).sum();
        (self.memory.capacity() + pages) * KEY_BYTES
    }

    pub fn contains(&self, key: impl Hash) -> Result<bool> {
        self.has(self.shorten(key)).map_err(|error| self.failed(&error))
    }

    /// Adds a key, and returns whether it is new.
    pub fn insert(&mut self, key: impl Hash) -> Result<bool> {
        self.add(self.shorten(key)).map_err(|error| self.failed(&error))
    }

    fn shorten(&self, key: impl Hash) -> u128 {
        let [high, low] = self.seeds.each_ref().map(|seed| u128::from(seed.hash_one(&key)));
        high << 64 | low
    }

    fn has(&self, key: u128) -> io::Result<bool> {
        if self.memory.contains(&key) {
            return Ok(true);
        }
        for run in &self.runs {
            if run.contains(key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn add(&mut self, key: u128) -> io::Result<bool> {
        if let Some((replaced, thread)) = self.merging.take_if(|(_, thread)| thread.is_finished()) {
            let merged = thread.join().map_err(|_| io::Error::other("merging has failed"))??;
            self.runs.splice(..replaced, [Arc::new(merged)]);
        }
        if self.has(key)? {
            return Ok(false);
        }
        self.memory.insert(key);
        if self.memory.len() >= self.memory_limit {
            self.spill()?;
        }
        Ok(true)
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut keys: Vec<u128> = self.memory.iter().copied().collect();
        keys.sort_unstable();
        self.runs.push(Arc::new(Run::write(&self.folder, keys.into_iter().map(Ok))?));
        self.memory.clear();

        if self.runs.len() >= MERGED_RUNS && self.merging.is_none() {
            let runs = self.runs.clone();
            let folder = self.folder.clone();
            let thread = std::thread::Builder::new().spawn(move || Run::merge(&folder, &runs))?;
            self.merging = Some((self.runs.len(), thread));
        }
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> Error {
        let folder = self.folder.display();
        Error::internal(format!("cannot use a temporary file in {folder} for the visited blocks: {error}"))
    }
}

/// A file without a name that contains sorted keys.
struct Run {
    file: File,
    keys: usize,
    /// The first key of each page.
    first_keys: Vec<u128>,
}

impl Run {
    fn write(folder: &Path, sorted: impl Iterator<Item = io::Result<u128>>) -> io::Result<Run> {
        let mut writer = BufWriter::new(tempfile::tempfile_in(folder)?);
        let mut keys: usize = 0;
        let mut first_keys = Vec::new();
        for key in sorted {
            let key = key?;
            if keys.is_multiple_of(PAGE_KEYS) {
                first_keys.push(key);
            }
            writer.write_all(&key.to_ne_bytes())?;
            keys += 1;
        }
        Ok(Run { file: writer.into_inner()?, keys, first_keys })
    }

    fn merge(folder: &Path, runs: &[Arc<Run>]) -> io::Result<Run> {
        let mut readers: Vec<_> = runs.iter().map(|run| run.all().peekable()).collect();
        let sorted = std::iter::from_fn(|| {
            // An error counts as the smallest key.
            let heads = readers.iter_mut().filter_map(|reader| Some((reader.peek()?.as_ref().ok().copied(), reader)));
            let (_, smallest) = heads.min_by_key(|(key, _)| *key)?;
            smallest.next()
        });
        Run::write(folder, sorted)
    }

    fn all(&self) -> impl Iterator<Item = io::Result<u128>> {
        (0..self.first_keys.len()).flat_map(|number| match self.page(number) {
            Ok(page) => page.into_iter().map(|key| Ok(u128::from_ne_bytes(key))).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    fn page(&self, number: usize) -> io::Result<Vec<[u8; KEY_BYTES]>> {
        let before = number * PAGE_KEYS;
        let mut page = vec![[0; KEY_BYTES]; PAGE_KEYS.min(self.keys - before)];
        self.file.read_exact_at(page.as_flattened_mut(), (before * KEY_BYTES) as u64)?;
        Ok(page)
    }

    fn contains(&self, key: u128) -> io::Result<bool> {
        let Some(number) = self.first_keys.partition_point(|first| *first <= key).checked_sub(1) else {
            return Ok(false);
        };
        Ok(self.page(number)?.binary_search_by_key(&key, |found| u128::from_ne_bytes(*found)).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_in_memory_in_files_and_after_merges() {
        let folder = tempfile::tempdir().unwrap();
        let mut set = KeySet { memory_limit: 700, ..KeySet::new(folder.path()) };
        for number in 0..10_000_u32 {
            assert!(set.insert(number).unwrap());
            assert!(!set.insert(number / 2).unwrap());
            while set.merging.as_ref().is_some_and(|(_, thread)| !thread.is_finished()) {
                std::thread::yield_now();
            }
        }
        assert!(set.memory.len() < 700 && set.runs.len() <= MERGED_RUNS);
        assert!((0..20_000_u32).all(|number| set.contains(number).unwrap() == (number < 10_000)));
    }

    #[test]
    fn an_unusable_folder_is_named() {
        let mut set = KeySet { memory_limit: 1, ..KeySet::new(Path::new("/no/such/folder")) };
        assert!(set.insert(1).unwrap_err().message.contains("/no/such/folder"));
    }
}
