//! Keeps some disk space free for the log. If the log cannot be written, this service must stop.

use std::io;
use std::path::Path;

use pinfold_common::disk::Disk;
use pinfold_common::size::size_text;

/// Space that must remain free after the state was copied. The log and the state grow while a copy is written.
const RESERVED_BYTES: u64 = 64 << 20;

/// Fails if the disk that contains `folder` has too little space for a copy of the state with this size.
pub fn require_disk_space(folder: &Path, copy_bytes: u64) -> io::Result<()> {
    let free_bytes = Disk::of(folder)?.free_bytes;
    let needed_bytes = copy_bytes.saturating_add(RESERVED_BYTES);
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let folder = folder.display();
    let free = size_text(free_bytes);
    let needed = size_text(needed_bytes);
    let error = format!("the disk with {folder} has {free} of free space, but {needed} are needed");
    Err(io::Error::new(io::ErrorKind::StorageFull, error))
}
