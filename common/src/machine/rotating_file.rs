//! A log file of limited size. A full file is renamed to `<name>.1`, the previous `<name>.1` to `<name>.2`, and so on.
//! Other programs may rename or delete these files at any time.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Limits of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size at which a new file is started. 0 means no limit.
    pub max_bytes: u64,
    /// Number of full files to keep.
    pub keep: u64,
}

#[derive(Debug)]
pub struct RotatingFile {
    path: PathBuf,
    mode: u32,
    limits: Limits,
    file: File,
    size_bytes: u64,
}

impl RotatingFile {
    /// Opens the file for appending, or creates it with the permissions `mode`.
    pub fn open(path: &Path, mode: u32, limits: Limits) -> io::Result<RotatingFile> {
        let file = OpenOptions::new().create(true).append(true).mode(mode).open(path)?;
        let size_bytes = file.metadata()?.len();
        Ok(RotatingFile { path: path.to_owned(), mode, limits, file, size_bytes })
    }

    /// Opens the file again, after another program has renamed it.
    pub fn reopen(&mut self) -> io::Result<()> {
        *self = RotatingFile::open(&self.path, self.mode, self.limits)?;
        Ok(())
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |number: u64| match number {
            0 => self.path.clone(),
            _ => PathBuf::from(format!("{}.{number}", self.path.display())),
        };
        // Rename the older files only if the current one exists. Otherwise, each failed attempt to create it would
        // remove an older file.
        if self.path.exists() {
            for number in (0..self.limits.keep).rev() {
                rename(&numbered(number), &numbered(number + 1))?;
            }
        }
        if self.limits.keep == 0 {
            self.file.set_len(0)?;
        }
        self.reopen()
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match std::fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The data of one `write` call is never split between two files.
impl Write for RotatingFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let max_bytes = self.limits.max_bytes;
        if max_bytes > 0 && self.size_bytes > 0 && self.size_bytes + lines.len() as u64 > max_bytes {
            self.rotate()?;
        }
        self.file.write_all(lines)?;
        self.size_bytes += lines.len() as u64;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(folder: &Path) -> Vec<(String, String)> {
        let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
        let mut files: Vec<_> = files
            .map(|file| (file.file_name().into_string().unwrap(), std::fs::read_to_string(file.path()).unwrap()))
            .collect();
        files.sort();
        files
    }

    fn named(files: &[(&str, &str)]) -> Vec<(String, String)> {
        files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn only_the_newest_files_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.log");
        let limits = Limits { max_bytes: 8, keep: 2 };
        let mut file = RotatingFile::open(&path, 0o600, limits).unwrap();
        for line in ["one\n", "two\n", "three\n", "a long line\n"] {
            file.write_all(line.as_bytes()).unwrap();
        }
        let expected = [("a.log", "a long line\n"), ("a.log.1", "three\n"), ("a.log.2", "one\ntwo\n")];
        assert_eq!(contents(folder.path()), named(&expected));

        // After a restart, the existing content counts towards the size of the file.
        let mut file = RotatingFile::open(&path, 0o600, limits).unwrap();
        file.write_all(b"four\n").unwrap();
        let expected = [("a.log", "four\n"), ("a.log.1", "a long line\n"), ("a.log.2", "three\n")];
        assert_eq!(contents(folder.path()), named(&expected));

        let mut file = RotatingFile::open(&path, 0o600, Limits { max_bytes: 8, keep: 0 }).unwrap();
        file.write_all(b"five\n").unwrap();
        assert_eq!(contents(folder.path())[0], ("a.log".to_owned(), "five\n".to_owned()));
    }

    #[test]
    fn older_files_keep_their_names_if_the_current_file_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.log");
        let mut file = RotatingFile::open(&path, 0o600, Limits { max_bytes: 4, keep: 2 }).unwrap();
        file.write_all(b"one\n").unwrap();
        file.write_all(b"two\n").unwrap();
        std::fs::remove_file(&path).unwrap();
        file.write_all(b"three\n").unwrap();
        assert_eq!(contents(folder.path()), named(&[("a.log", "three\n"), ("a.log.1", "one\n")]));
    }

    #[test]
    fn files_that_others_rename_or_delete_do_no_harm() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.log");
        let limits = Limits { max_bytes: 8, keep: 1 };
        let mut file = RotatingFile::open(&path, 0o600, limits).unwrap();
        file.write_all(b"one\n").unwrap();
        std::fs::rename(&path, folder.path().join("moved")).unwrap();
        file.write_all(b"two\n").unwrap();
        file.reopen().unwrap();
        file.write_all(b"three\n").unwrap();
        assert_eq!(contents(folder.path()), named(&[("a.log", "three\n"), ("moved", "one\ntwo\n")]));

        std::fs::remove_file(&path).unwrap();
        file.write_all(b"four\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "four\n");
    }
}
