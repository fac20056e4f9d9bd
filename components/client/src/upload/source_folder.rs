//! Tells a folder that has been emptied from the mount point of an absent disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::folders::{Walk, failed};
use super::unchanged::{CacheFile, Stamper};
use crate::failure::{Failure, Outcome};

/// A folder from which versions are published.
pub struct SourceFolder {
    path: PathBuf,
    /// What distinguishes it from other directories that are at the same path at other times.
    identity: String,
    is_empty: bool,
    /// The files with the identity from the last run that found files: for the path as it is given, and without its links.
    /// There are none without a cache.
    records: Vec<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Plausible,
    /// It has no files, and nothing says whether earlier versions came from the same directory.
    EmptyAndUnknown,
}

impl SourceFolder {
    /// `None` if this is no folder.
    pub fn of(path: &Path, walk: &Walk) -> Option<SourceFolder> {
        let folder = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_dir)?;
        // The inode of a deleted directory may be used again.
        let identity = format!("{} {} {:?}", folder.dev(), folder.ino(), folder.created().ok());
        let record = |place: PathBuf| {
            let mut key = Stamper::default();
            key.add(place.as_os_str().as_encoded_bytes());
            Some(CacheFile::of(key.finish())?.beside("folder"))
        };
        let places = [std::path::absolute(path).ok()?.components().collect(), path.canonicalize().ok()?];
        let records = places.into_iter().filter_map(record).collect();
        // The first file ends the walk with an error. So does an entry that cannot be read, which the upload reports.
        let stop_at_file = |found: &super::Found| if found.metadata.is_dir() { Ok(()) } else { Err(Failure::Exit(0)) };
        let is_empty = walk.visit(path, stop_at_file).is_ok();
        Some(SourceFolder { path: path.to_owned(), identity, is_empty, records })
    }

    /// Fails if the folder has no files, and is another directory than in the last run.
    pub fn check(&self) -> Outcome<Verdict> {
        let earlier: Vec<String> = self.records.iter().flat_map(std::fs::read_to_string).collect();
        let is_another = earlier.iter().any(|earlier| *earlier != self.identity);
        if !self.is_empty || (!is_another && !earlier.is_empty()) {
            Ok(Verdict::Plausible)
        } else if is_another {
            Err(self.refusal("is not the directory that was read last time"))
        } else {
            Ok(Verdict::EmptyAndUnknown)
        }
    }

    pub fn refusal(&self, doubt: &str) -> Failure {
        let why = format!(
            "nothing was published, because the folder has no files, and {doubt}; mount its disk, or add --force to \
             publish an empty version"
        );
        failed(&self.path, why)
    }

    /// A directory that has never had files may be a mount point, so it gets no record. The cache reports it if its folder
    /// cannot be written.
    pub fn remember(&self) {
        for record in &self.records {
            if !self.is_empty {
                let _ = std::fs::write(record, &self.identity);
            } else if std::fs::read_to_string(record).is_ok_and(|earlier| earlier != self.identity) {
                let _ = std::fs::remove_file(record);
            }
        }
    }
}
