//! Gives two runs of the same command different keys while both are running. With one key, they would share their
//! reservation, and the end of either would end the other.

use std::fs::{File, TryLockError};
use std::path::PathBuf;

use pinfold_base::files::create_private_folder;

use super::unchanged::{CacheFile, Stamper};

/// Other processes of this user do not get the same key until this is dropped.
pub struct OwnKey {
    pub bytes: Vec<u8>,
    lock: Option<(File, PathBuf)>,
}

impl OwnKey {
    /// Returns the usual key of an upload if it is free, or if that cannot be found out. Otherwise, a random one.
    pub fn take(usual: Vec<u8>) -> OwnKey {
        let Some((file, path)) = open_lock(&usual) else { return OwnKey { bytes: usual, lock: None } };
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => OwnKey { bytes: rand::random::<[u8; 16]>().to_vec(), lock: None },
            Ok(()) | Err(TryLockError::Error(_)) => OwnKey { bytes: usual, lock: Some((file, path)) },
        }
    }
}

fn open_lock(key: &[u8]) -> Option<(File, PathBuf)> {
    if key.is_empty() {
        return None;
    }
    let mut stamper = Stamper::default();
    stamper.add(key);
    let path = CacheFile::of(stamper.finish())?.beside("lock");
    create_private_folder(path.parent()?).ok()?;
    Some((File::create(&path).ok()?, path))
}

impl Drop for OwnKey {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.lock {
            // A file that stays is deleted with the old caches.
            let _ = std::fs::remove_file(path);
        }
    }
}
