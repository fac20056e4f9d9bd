//! Tries a disk with a small synced write and a read. A disk that is full or busy has not failed.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise, major, minor};
use rustix::io::Errno;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::Fault;

/// The file that is written, in each folder.
pub const FILE: &str = "disk-check";
const FILE_BYTES: usize = 4096;
/// Interval between trials while a disk works, and otherwise. Errors cause no more trials than the latter allows.
pub const INTERVAL: Duration = Duration::from_secs(8);
pub const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// A disk hangs if it completes neither the trial nor any other write for this time.
pub const DEADLINE: Duration = Duration::from_secs(12);
/// The errors that come from a disk or its file system, and not from permissions or limits.
const DISK_ERRORS: [Errno; 10] = [
    Errno::ROFS,
    Errno::IO,
    Errno::NXIO,
    Errno::NODEV,
    Errno::NOTCONN,
    Errno::STALE,
    Errno::UCLEAN,
    Errno::BADMSG,
    Errno::SHUTDOWN,
    Errno::TIMEDOUT,
];

pub enum Outcome<T> {
    Ended(T),
    /// The trial goes on, but the disk has completed other work.
    Busy,
    Hanging,
}

/// Runs one trial at a time, so a hanging disk blocks only one thread.
pub struct Trials<T> {
    running: Option<JoinHandle<T>>,
}

impl<T> Default for Trials<T> {
    fn default() -> Trials<T> {
        Trials { running: None }
    }
}

impl<T: Send + 'static> Trials<T> {
    /// Begins `trial` unless an earlier one still runs. For a disk without a block device, as with ZFS or NFS,
    /// `progress` counts the completed work.
    pub async fn run(
        &mut self,
        device: Option<u64>,
        progress: impl Fn() -> u64,
        trial: impl FnOnce() -> T + Send + 'static,
    ) -> Outcome<T> {
        let completed = || device.and_then(completed_writes).unwrap_or_else(&progress);
        let before = completed();
        match timeout(DEADLINE, self.running.get_or_insert_with(|| spawn_blocking(trial))).await {
            Ok(ended) => {
                self.running = None;
                ended.map_or(Outcome::Busy, Outcome::Ended)
            }
            Err(_) if completed() != before => Outcome::Busy,
            Err(_) => Outcome::Hanging,
        }
    }
}

fn completed_writes(device: u64) -> Option<u64> {
    let counters = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    counters.split_whitespace().nth(4)?.parse().ok()
}

/// Fails with the fault and its cause. Errors for which `is_fault` is false do not count.
pub fn write_and_read(folder: &Path, is_fault: fn(&io::Error) -> bool) -> Result<(), (Fault, String)> {
    let path = folder.join(FILE);
    let data = [RandomState::new().hash_one(0) as u8; FILE_BYTES];
    let written = write(&path, &data);
    match (written, read(&path)) {
        (_, Err(error)) if is_of_disk(&error) => Err((Fault::Failing, error.to_string())),
        (Err(error), _) if is_fault(&error) => Err((Fault::ReadOnly, error.to_string())),
        (Ok(()), Ok(found)) if found != data => Err((Fault::Failing, "it returns other data than it got".to_owned())),
        (Ok(()) | Err(_), Ok(_) | Err(_)) => Ok(()),
    }
}

/// Overwrites the file in place, which needs no free space on most file systems.
fn write(path: &Path, data: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(data, 0)?;
    file.sync_data()
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    // Otherwise, the page cache would answer.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    let mut data = Vec::new();
    file.take(FILE_BYTES as u64).read_to_end(&mut data)?;
    Ok(data)
}

pub fn is_of_disk(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| DISK_ERRORS.contains(&errno))
}
