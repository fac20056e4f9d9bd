//! Remembers the CIDs of files and folders from one run to the next, so that unchanged ones need not be read. This is only
//! a cache: the cluster confirms that it has the content, and whatever is not found here is read.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipfs_unixfs::Node;
use pinfold_base::Cid;
use ring::digest::{Context, SHA256};
use tempfile::NamedTempFile;

/// A record has a stamp, the size of the DAG, and the CID, padded with zeros.
const STAMP_BYTES: usize = 16;
const CID_AT: usize = STAMP_BYTES + size_of::<u64>();
const RECORD_BYTES: usize = 64;
/// A file that has changed more recently could change again without getting other times. The longer time applies to
/// file systems that store whole seconds.
const SETTLED_AFTER: Duration = Duration::from_millis(20);
const COARSELY_SETTLED_AFTER: Duration = Duration::from_secs(3);
/// The caches of other folders are deleted after this time without a run.
const LIFETIME: Duration = Duration::from_secs(400 * 24 * 3600);

type Record = [u8; RECORD_BYTES];

/// A hash of all that shows whether an entry has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp([u8; STAMP_BYTES]);

/// Computes a stamp.
pub struct Stamper(Context);

impl Default for Stamper {
    fn default() -> Stamper {
        Stamper(Context::new(&SHA256))
    }
}

impl Stamper {
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(&bytes.len().to_be_bytes());
        self.0.update(bytes);
    }

    pub fn finish(self) -> Stamp {
        Stamp(self.0.finish().as_ref().first_chunk().copied().unwrap_or_default())
    }
}

impl Stamp {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// `None` if the file has changed a moment ago. No program can set the time of the last change (`ctime`) back.
    pub fn of_file(below: &Path, file: &Metadata) -> Option<Stamp> {
        let changed_at = UNIX_EPOCH + Duration::new(u64::try_from(file.ctime()).ok()?, file.ctime_nsec() as u32);
        let settled_after = if file.ctime_nsec() == 0 { COARSELY_SETTLED_AFTER } else { SETTLED_AFTER };
        if SystemTime::now() < changed_at + settled_after {
            return None;
        }
        let times = [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()].map(i64::to_be_bytes);
        let mut stamper = Stamper::default();
        stamper.add(below.as_os_str().as_bytes());
        stamper.add(times.as_flattened());
        stamper.add([file.ino(), file.len(), file.mode().into()].map(u64::to_be_bytes).as_flattened());
        Some(stamper.finish())
    }
}

/// Where the cache of one folder is.
#[derive(Clone)]
pub struct CacheFile(PathBuf);

/// The records of the previous run.
#[derive(Default)]
pub struct Known {
    /// Sorted by their stamps.
    records: Vec<Record>,
    /// For each value of the first two bytes, the number of records up to it. This saves most steps of a search.
    ends: Vec<usize>,
}

/// The records of this run. They replace the old ones when the upload has succeeded.
pub struct Recorder {
    file: io::Result<BufWriter<NamedTempFile>>,
    place: CacheFile,
}

impl CacheFile {
    /// `key` stands for the folder and for the options that decide about its CIDs. `None` without a home folder.
    pub fn of(key: Stamp) -> Option<CacheFile> {
        let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let caches = named.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
        Some(CacheFile(caches.join("pinfold/publish").join(format!("{:032x}", u128::from_be_bytes(key.0)))))
    }

    /// A file in the same folder, which is deleted when it is as old as a cache.
    pub fn beside(&self, extension: &str) -> PathBuf {
        self.0.with_extension(extension)
    }

    /// The size of all files in the previous run.
    pub fn total_bytes(&self) -> Option<u64> {
        std::fs::read_to_string(self.0.with_extension("size")).ok()?.parse().ok()
    }

    /// A file that cannot be read counts as empty.
    pub fn load(&self) -> Known {
        let read = |mut file: File| {
            let mut records =
                vec![[0; RECORD_BYTES]; usize::try_from(file.metadata().ok()?.len()).ok()? / RECORD_BYTES];
            io::Read::read_exact(&mut file, records.as_flattened_mut()).ok()?;
            Some(records)
        };
        let mut records = File::open(&self.0).ok().and_then(read).unwrap_or_default();
        records.sort_unstable_by_key(stamp_of);
        let end_of = |prefix| records.partition_point(|record| prefix_of(record) <= prefix);
        let ends = (0..=usize::from(u16::MAX)).map(end_of).collect();
        Known { records, ends }
    }

    pub fn recorder(&self) -> Recorder {
        let folder = self.folder();
        let file = std::fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder));
        Recorder { file: file.map(BufWriter::new), place: self.clone() }
    }

    fn folder(&self) -> &Path {
        self.0.parent().unwrap_or(&self.0)
    }

    /// Also removes what interrupted runs have left.
    fn remove_old_ones(&self) {
        for entry in std::fs::read_dir(self.folder()).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|file| file.modified()).ok().and_then(|at| at.elapsed().ok());
            let lifetime = if entry.file_name().as_bytes().starts_with(b".") { LIFETIME / 50 } else { LIFETIME };
            if age.is_some_and(|age| age > lifetime) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

fn stamp_of(record: &Record) -> u128 {
    u128::from_be_bytes(record.first_chunk().copied().unwrap_or_default())
}

fn prefix_of(stamp: &[u8]) -> usize {
    u16::from_be_bytes([stamp[0], stamp[1]]).into()
}

/// The last byte of a record makes its sum zero, so that a damaged size is not built into a folder.
fn sum(record: &Record) -> u8 {
    record.iter().fold(0, |sum, byte| sum.wrapping_add(*byte))
}

impl Known {
    /// Returns the number of a record.
    pub fn find(&self, stamp: Stamp) -> Option<usize> {
        let prefix = prefix_of(&stamp.0);
        let end = *self.ends.get(prefix)?;
        let start = if prefix == 0 { 0 } else { self.ends[prefix - 1] };
        let found = self.records[start..end].binary_search_by_key(&u128::from_be_bytes(stamp.0), stamp_of).ok()?;
        Some(start + found)
    }

    /// `None` if the record is damaged.
    pub fn node(&self, number: usize) -> Option<Node> {
        let record = self.records.get(number).filter(|record| sum(record) == 0)?;
        let dag_bytes = u64::from_be_bytes(*record[STAMP_BYTES..].first_chunk()?);
        Some(Node { cid: Cid::read_bytes(&record[CID_AT..]).ok()?, content_bytes: 0, dag_bytes })
    }
}

impl Recorder {
    pub fn add(&mut self, stamp: Stamp, node: &Node) {
        let mut record = [0; RECORD_BYTES];
        record[..STAMP_BYTES].copy_from_slice(&stamp.0);
        record[STAMP_BYTES..CID_AT].copy_from_slice(&node.dag_bytes.to_be_bytes());
        if node.cid.write_bytes(&mut record[CID_AT..RECORD_BYTES - 1]).is_err() {
            return;
        }
        record[RECORD_BYTES - 1] = sum(&record).wrapping_neg();
        if let Ok(Err(error)) = self.file.as_mut().map(|file| file.write_all(&record)) {
            self.file = Err(error);
        }
    }

    /// Returns a message for the user if that fails.
    pub fn save(self, total_bytes: u64) -> Result<(), String> {
        let Recorder { file, place } = self;
        let write = || {
            file?.into_inner()?.persist(&place.0)?;
            std::fs::write(place.0.with_extension("size"), total_bytes.to_string())
        };
        let saved: io::Result<()> = write();
        place.remove_old_ones();
        saved.map_err(|error| {
            let folder = place.folder().display();
            format!("the next run reads all files again, because {folder} cannot be written: {error}; XDG_CACHE_HOME moves it")
        })
    }
}
