//! Checks a folder that is to hold the content of an embedded node. The node makes its folder private, and takes all
//! files in it for its own.

use std::path::{Path, PathBuf};

use pinfold_common::config::File;
use pinfold_common::machine::installation::used_disk_advice;
use pinfold_common::machine::member::{MEMBER_FILE, PlannedJoin};
use pinfold_common::machine::owner::as_owner_of;
use pinfold_common::model::peerset::load_peerset;
use pinfold_common::{Error, Result};

use crate::output;

/// The folder that is used within one that has other files.
const SUBFOLDER: &str = "pinfold";
/// A lower limit for the content is a mistake.
pub const MIN_CAPACITY_BYTES: u64 = 1_000_000;
/// The folders that every block store has.
const STORE_FOLDERS: [&str; 2] = ["blocks", "incoming"];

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

/// Keeps a peer that is no member from creating a cluster if an earlier peer has used its data folder. The new cluster
/// would have none of the pins on that disk.
pub fn prevent_founding(file: &File) -> Result<()> {
    let folder = file.folder();
    let data = folder.join(file.string("ipfs.embedded.folder")?);
    let is_used = file.string("ipfs.backend")? == "embedded" && has_store(&data);
    if is_used && !folder.join(MEMBER_FILE).exists() && PlannedJoin::load(folder)?.is_none() {
        output::note(format_args!("Warning: {}", used_disk_advice(folder)));
        PlannedJoin { has_used_disk: true, ..PlannedJoin::default() }.save_and_keep_content(folder)?;
    }
    Ok(())
}

/// The same at a start, when the store may be from an earlier start that has not led to a cluster, or an operator may
/// have set the state aside in order to create one.
pub fn prevent_founding_at_start(file: &File) -> Result<()> {
    let folder = file.folder();
    let peerset = load_peerset(&folder.join("gateway").join("peerset.pb")).ok().flatten().unwrap_or_default();
    let has_lost_state = !peerset.peers.is_empty() && !folder.join("raft.old.0").exists();
    if folder.join("tracker").exists() && !has_lost_state {
        return Ok(());
    }
    as_owner_of(file.folder(), || prevent_founding(file))
}

/// Whether an embedded node has used this folder.
fn has_store(folder: &Path) -> bool {
    STORE_FOLDERS.iter().all(|name| folder.join(name).is_dir())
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
