//! A temporary copy of a state. A backup of an older format is migrated in such a copy, because the backup itself must
//! stay unchanged and may be on a read-only disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use pinfold_common::files::create_private_folder;

use super::files::INITIAL;
use crate::store::error::{Error, Result};
use crate::store::require_disk_space;
use crate::store::sqlite::wal_path;

/// A folder with a copy of a state. Dropping it deletes the folder.
pub struct ScratchCopy(PathBuf);

impl ScratchCopy {
    /// Copies `database`, which must be closed, into `folder`. Replaces what an interrupted command has left there.
    pub async fn create(database: PathBuf, folder: &Path) -> Result<ScratchCopy> {
        let copy = ScratchCopy(folder.to_owned());
        let copied = tokio::task::spawn_blocking(move || copy.fill(&database).map(|()| copy));
        copied.await.map_err(|_| Error::Closed)?.map_err(Error::io("copy a state of an older format"))
    }

    pub fn folder(&self) -> &Path {
        &self.0
    }

    fn fill(&self, database: &Path) -> io::Result<()> {
        if self.0.exists() {
            fs::remove_dir_all(&self.0)?;
        }
        create_private_folder(&self.0)?;
        let target = self.0.join(INITIAL);
        for (from, to) in [(wal_path(database), wal_path(&target)), (database.to_owned(), target)] {
            if from.try_exists()? {
                require_disk_space(&self.0, fs::metadata(&from)?.len())?;
                // `fs::copy` would also copy the permissions, but the copy of a read-only file must be writable.
                io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
            }
        }
        Ok(())
    }
}

impl Drop for ScratchCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, folder = %self.0.display(), "could not remove the temporary copy of a state");
        }
    }
}
