//! Damages one sector of a file.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

pub const SECTOR_BYTES: usize = 512;
/// The variable that `bad_sector.c` reads.
const MARKER: &str = "BAD_SECTOR_FILE";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Zeroed,
    FlippedBit(usize),
    Unreadable,
}

/// A sector of a file below the folder of a node.
#[derive(Clone, Debug)]
pub struct Case {
    pub file: PathBuf,
    pub offset: usize,
    pub fault: Fault,
}

/// Keeps a sector unreadable until it is dropped.
pub struct Injected {
    /// While the file is open, no other one gets its inode number.
    _file: File,
}

impl Drop for Injected {
    fn drop(&mut self) {
        let _ = fs::remove_file(std::env::var_os(MARKER).unwrap());
    }
}

impl Case {
    pub fn inject(&self, folder: &Path) -> Injected {
        let file = File::options().read(true).write(true).open(folder.join(&self.file)).unwrap();
        let metadata = file.metadata().unwrap();
        let offset = self.offset as u64;
        let mut sector = vec![0; SECTOR_BYTES.min(metadata.len() as usize - self.offset)];
        match self.fault {
            Fault::Zeroed => file.write_all_at(&sector, offset).unwrap(),
            Fault::FlippedBit(bit) => {
                file.read_exact_at(&mut sector, offset).unwrap();
                sector[bit / 8] ^= 1 << (bit % 8);
                file.write_all_at(&sector, offset).unwrap();
            }
            Fault::Unreadable => {
                fs::write(std::env::var_os(MARKER).unwrap(), format!("{} {offset}", metadata.ino())).unwrap();
                assert!(file.read_exact_at(&mut sector, offset).is_err(), "the sector is still readable");
            }
        }
        Injected { _file: file }
    }
}

/// Runs a test again in a process whose disk can fail, and returns true. In that process, it returns false.
pub fn has_run_with_failing_disk(test: &str) -> bool {
    if std::env::var_os(MARKER).is_some() {
        return false;
    }
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("bad_sector.c");
    let library = folder.path().join("bad_sector.so");
    fs::write(&source, include_str!("bad_sector.c")).unwrap();
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.expect("the C compiler cc is installed").success());

    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env("LD_PRELOAD", library).env(MARKER, folder.path().join("sector"));
    let output = command.stderr(std::process::Stdio::inherit()).output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("1 passed"));
    true
}

/// The paths of all files below a folder, relative to it.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|path| name.join(path)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    found
}

pub fn copy(from: &Path, to: &Path) {
    for file in files(from) {
        fs::create_dir_all(to.join(&file).parent().unwrap()).unwrap();
        fs::copy(from.join(&file), to.join(&file)).unwrap();
    }
}
