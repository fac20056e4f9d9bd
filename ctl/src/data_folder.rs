//! Checks a folder that is to hold the content of an embedded node. The node makes its folder private, and takes all
//! files in it for its own.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Component, Path, PathBuf};

use pinfold_common::config::File;
use pinfold_common::disk_label::{self, Label, MAX_DISKS, SUBFOLDER};
use pinfold_common::files::{create_private_folder, is_locked};
use pinfold_common::program::used_disk::{self, has_store};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::invitation::Invitation;
use pinfold_common::{Error, Result};
use rustix::process::{getegid, geteuid};

use crate::output;

/// A lower limit for the content is a mistake.
pub const MIN_CAPACITY_BYTES: u64 = 1_000_000;

/// Returns the folder for `--data`: the given one, or a subfolder if it has other files.
pub fn choose(given: &Path) -> Result<PathBuf> {
    let folder = absolute(given)?;
    let folder = if has_other_files(&folder)? { folder.join(SUBFOLDER) } else { folder };
    check(&folder)?;
    Ok(folder)
}

/// In service.json, a relative path would mean a folder in that of the peer.
pub fn absolute(given: &Path) -> Result<PathBuf> {
    let mut folder = std::path::absolute(given).map_err(|error| Error::invalid(error.to_string()))?;
    if folder.components().any(|part| part == Component::ParentDir)
        && let Some((parent, name)) = folder.parent().zip(folder.file_name())
    {
        folder = parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name);
    }
    Ok(folder.components().collect())
}

/// Checks the disks of a new peer, and returns the one that has the index of an earlier peer.
pub fn check_disks<'a>(disks: &'a [PathBuf], index: Option<&PathBuf>) -> Result<Option<&'a PathBuf>> {
    if disks.len() > MAX_DISKS {
        return Err(Error::invalid(format!("a peer can have at most {MAX_DISKS} disks")));
    }
    let real = |folder: &PathBuf| match folder.parent().zip(folder.file_name()).filter(|_| !folder.exists()) {
        Some((parent, name)) => parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name),
        None => folder.canonicalize().unwrap_or_else(|_| folder.clone()),
    };
    let all: Vec<PathBuf> = disks.iter().chain(index).map(real).collect();
    for (at, folder) in all.iter().enumerate() {
        if let Some(other) = all[..at].iter().find(|other| folder.starts_with(other) || other.starts_with(folder)) {
            return Err(Error::invalid(format!(
                "{} and {} overlap; give each its own folder",
                other.display(),
                folder.display()
            )));
        }
    }

    // A store of an earlier release has no label, and no further disks.
    let owner = |disk: &PathBuf| Label::read(disk).ok().flatten().map_or_else(disk_label::new_id, |label| label.store);
    let used: Vec<(&PathBuf, i64)> =
        disks.iter().filter(|disk| has_store(disk)).map(|disk| (disk, owner(disk))).collect();
    if let Some([(one, _), (other, _)]) = used.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        return Err(Error::invalid(format!(
            "{} and {} have the content of different peers; a peer can adopt the disks of only one",
            one.display(),
            other.display()
        )));
    }
    let with_index = disks.iter().find(|disk| has_index(disk));
    if let Some(disk) = with_index.filter(|_| index.is_some()) {
        let disk = disk.display();
        return Err(Error::invalid(format!(
            "{disk} has an index; leave out --index, and run `ctl disks move-index` later"
        )));
    }
    Ok(with_index)
}

/// Refuses a disk that another peer still needs. The peer itself checks that again, against the present members.
pub fn check_unowned(peer_folder: &Path, disks: &[PathBuf], invitation: Option<&Invitation>) -> Result<()> {
    let stays =
        |peer: &str| invitation.zip(peer.parse().ok()).is_some_and(|(cluster, id)| cluster.has_staying_member(&id));
    let own = Identity::load(peer_folder).map(|identity| identity.peer_id.to_string()).unwrap_or_default();
    for disk in disks {
        let label = Label::read(disk).ok().flatten();
        let owner_of_index = disk_label::owner_of_index(disk).map(|peer| peer.to_string());
        if (label.is_some() || owner_of_index.is_some()) && is_locked(disk) {
            return Err(Error::invalid(format!("a running peer uses {}; choose another disk", disk.display())));
        }
        let has_only_index = owner_of_index.is_some();
        let owner = owner_of_index.or(label.filter(|_| has_store(disk)).map(|label| label.peer));
        let Some(peer) = owner.filter(|peer| *peer != own && stays(peer)) else { continue };
        let why = format!(
            "{} has content of the member {peer}; to take its place, join with the invitation of `ctl peers invite \
             --replace {peer}`",
            disk.display()
        );
        // With its index, the new peer knows the pins of the disk, and keeps them. Beside other disks, the index would move.
        let stays_whole = has_index(disk) && !has_only_index && disks.iter().all(|other| other == disk);
        if !stays_whole {
            return Err(Error::invalid(why));
        }
        warn(Some(why));
    }
    Ok(())
}

fn has_index(folder: &Path) -> bool {
    ["store.db", "index.db"].iter().any(|name| folder.join(name).exists())
}

/// Marks the new ones of these folders as disks. The peer writes to no folder without a label.
pub fn label_new(disks: &[PathBuf]) -> Result<()> {
    for disk in disks.iter().filter(|disk| !has_store(disk)) {
        create(disk)?;
        Label::blank().write(disk).map_err(|error| Error::invalid(format!("{}: {error}", disk.display())))?;
    }
    Ok(())
}

/// Creates a folder that the user of the peer could not create, or takes over an empty one of root. This needs root,
/// who acts as that user.
pub fn create(folder: &Path) -> Result<()> {
    if !folder.exists() {
        create_private_folder(folder).map_err(|error| Error::invalid(format!("{}: {error}", folder.display())))?;
    } else if folder.metadata().is_ok_and(|found| found.uid() == 0) && !has_store(folder) {
        // Without root, this fails, and the folder may be writable anyway.
        let _ = chown(folder, Some(geteuid().as_raw()), Some(getegid().as_raw()));
    }
    Ok(())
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
        Ok(mut entries) => {
            Ok(entries.next().is_some() && !has_store(folder) && !folder.join(disk_label::FILE).exists())
        }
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
