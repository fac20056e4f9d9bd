//! A file that only takes up space. It is deleted when its disk is full, because removing blocks needs space too.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use pinfold_base::disk::Disk;

pub const FILE: &str = "reserve";
pub const BYTES: u64 = 4 * 1024 * 1024;
/// On a disk with less free space, each step must fit into the reserve.
pub const NEARLY_FULL_BYTES: u64 = 64 * 1024 * 1024;

/// Creates or enlarges the reserve. It takes at most half of the free space.
pub fn keep(folder: &Path) {
    let path = folder.join(FILE);
    let kept = path.metadata().map_or(0, |file| file.len());
    let wanted = Disk::of(folder).map_or(0, |disk| BYTES.min(kept.midpoint(disk.free_bytes)));
    if wanted > kept {
        // The store works without it.
        let _ = allocate(&path, wanted);
    }
}

/// Returns whether there was a reserve.
pub fn free(folder: &Path) -> bool {
    fs::remove_file(folder.join(FILE)).is_ok()
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    if rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes).is_ok() {
        return Ok(());
    }
    let missing = bytes.saturating_sub(file.metadata()?.len());
    file.write_all(&vec![0; missing as usize])
}
