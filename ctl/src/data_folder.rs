//! Checks a folder that is to hold the content of an embedded node. The node makes its folder private, and takes all
//! files in it for its own.

use std::path::{Path, PathBuf};

use pinfold_common::config::File;
use pinfold_common::program::used_disk::{self, has_store};
use pinfold_common::{Error, Result};

use crate::output;

/// The folder that is used within one that has other files.
const SUBFOLDER: &str = "pinfold";
/// A lower limit for the content is a mistake.
pub const MIN_CAPACITY_BYTES: u64 = 1_000_000;

/// Returns the folder for `--data`: the given one, or a subfolder if it has other files.
pub fn choose(given: &Path) -> Result<PathBuf> {
    // In service.json, a relative path would mean a folder in that of the peer.
    let folder = std::path::absolute(given).map_err(|error| Error::invalid(error.to_string()))?;
    let folder = if has_other_files(&folder)? { folder.join(SUBFOLDER) } else { folder };
    check(&folder)?;
    Ok(folder)
}

/// Fails unless the folder is new, empty or a block store.
pub fn check(folder: &Path) -> Result<()> {
    if let Some(parent) = folder.parent().filter(|parent| !parent.exists()) {
        return Err(Error::invalid(format!("{} does not exist; mount the disk, or create it", parent.display())));
    }
    if has_other_files(folder)? {
        return Err(Error::invalid(format!("{} has other files; choose a new folder", folder.display())));
    }
    Ok(())
}

/// See [`used_disk::prevent_founding`].
pub fn prevent_founding(file: &File) -> Result<()> {
    used_disk::prevent_founding(file).map(warn)
}

/// See [`used_disk::prevent_founding_at_start`].
pub fn prevent_founding_at_start(file: &File) -> Result<()> {
    used_disk::prevent_founding_at_start(file).map(warn)
}

fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        output::note(format_args!("Warning: {warning}"));
    }
}

fn has_other_files(folder: &Path) -> Result<bool> {
    match std::fs::read_dir(folder) {
        Ok(mut entries) => Ok(entries.next().is_some() && !has_store(folder)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::invalid(format!("{}: {error}", folder.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_never_gets_a_folder_with_other_files() {
        let disk = tempfile::tempdir().unwrap();
        let disk = disk.path();
        assert_eq!(choose(disk).unwrap(), disk);
        assert_eq!(choose(&disk.join("new")).unwrap(), disk.join("new"));
        assert!(choose(&disk.join("not/mounted")).is_err());

        std::fs::create_dir(disk.join("incoming")).unwrap();
        std::fs::write(disk.join("letter"), "text").unwrap();
        assert_eq!(choose(disk).unwrap(), disk.join("pinfold"));
        assert!(check(disk).is_err() && choose(&disk.join("letter")).is_err());

        std::fs::create_dir(disk.join("blocks")).unwrap();
        assert_eq!(choose(disk).unwrap(), disk, "the store of an earlier peer");
    }
}
