//! Space that a target holds back, so that pruning can write its lock on a full disk. XFS, Btrfs and ZFS then refuse even
//! an empty file.

use pinfold_common::{Code, Result};

use crate::lock::Lock;
use crate::target::Target;

const FILE: &str = "reserve";
const BYTES: usize = 512 << 10;

/// Creates the reserve if it is missing, and if the disk has room for it.
pub async fn keep(target: &Target) {
    if !target.is_folder() || target.list("").await.is_ok_and(|files| files.iter().any(|file| file.name == FILE)) {
        return;
    }
    // Random bytes take space on a file system that compresses.
    let mut bytes = vec![0; BYTES];
    rand::fill(&mut bytes[..]);
    // The next backup tries again.
    let _ = target.put(FILE, bytes.into()).await;
}

/// Acquires the lock, and gives up the reserve for it if necessary. Backups do not, because they would use up its space.
pub async fn acquire_lock(target: &Target) -> Result<Lock> {
    match Lock::acquire(target).await {
        Err(error) if error.code == Code::StorageFull => {
            target.delete(FILE).await?;
            Lock::acquire(target).await
        }
        acquired => acquired,
    }
}
