//! The temporary folder of one test. A test that is ended by a signal cannot remove its own files and mounts.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Result;

/// If this environment variable is set, the files of tests stay.
const KEEP: &str = "PINFOLD_KEEP";

pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new() -> Result<Scratch> {
        // The name is short, because the path of a socket in it may have only 107 bytes.
        let created = tempfile::Builder::new().prefix("pf").tempdir();
        let folder = created.map_err(|error| format!("create a temporary folder: {error}"))?.keep();
        // As in /tmp, because some tests run programs as another user.
        fs::set_permissions(&folder, Permissions::from_mode(0o1777))?;
        Ok(Scratch(folder.canonicalize()?))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Deletes nothing unless all is unmounted, because a mount may show files from elsewhere.
    fn remove(&self) -> Result<()> {
        let table = fs::read("/proc/self/mounts")?;
        for mount in mounts_below(&self.0, &String::from_utf8_lossy(&table)) {
            if !Command::new("umount").arg("-l").arg(&mount).status()?.success() {
                return Err(format!("{} is still mounted", mount.display()).into());
            }
        }
        Ok(fs::remove_dir_all(&self.0)?)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::env::var_os(KEEP).is_some() {
            // This fails unless the folder is empty.
            let _ = fs::remove_dir(&self.0);
        } else if let Err(error) = self.remove() {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// The mount points in a folder, the latest first. `table` has the format of fstab(5).
fn mounts_below(folder: &Path, table: &str) -> Vec<PathBuf> {
    let unescape = |text: &str| {
        let text = text.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n");
        PathBuf::from(text.replace(r"\134", r"\"))
    };
    let mounts = table.lines().rev().filter_map(|line| line.split(' ').nth(1)).map(unescape);
    mounts.filter(|mount| mount.starts_with(folder)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_in_the_folder_are_found_and_the_inner_one_first() {
        let table = r"disk / ext4 rw 0 0
tmpfs /my\040tmp/pf1/a tmpfs rw 0 0
tmpfs /my\040tmp/pf12 tmpfs rw 0 0
tmpfs /my\040tmp/pf1/a/b tmpfs rw 0 0";
        let found = mounts_below(Path::new("/my tmp/pf1"), table);
        assert_eq!(found, ["/my tmp/pf1/a/b", "/my tmp/pf1/a"].map(PathBuf::from));
    }
}
