//! Replaces the files of IPFS Cluster in a peer's folder with those of Pinfold, or the reverse.
//!
//! The new files are prepared in a subfolder. Before the first file is moved, a plan is written to disk. With this
//! plan, the next run of the command can complete an interrupted exchange. If an old file cannot be moved, all files
//! are moved back.

use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use pinfold_common::files::{PRIVATE, create_private_folder, read_small, sync_folder, write_atomically};
use serde::{Deserialize, Serialize};

use crate::client::{Failure, Outcome};

/// The folder in which new files are prepared. A folder with this name is deleted if it contains no plan, so the name
/// must not be one that an operator would choose.
pub const WORK: &str = ".ctl-migrate";
const PLAN: &str = "plan.json";
const MAX_PLAN_BYTES: u64 = 1 << 20;

/// The plan of an exchange. All paths are relative to the peer's folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The old files and folders.
    pub old: Vec<String>,
    /// The folder to which the old files and folders move.
    pub aside: PathBuf,
    /// The folder that contains the new files.
    pub new: PathBuf,
}

impl Exchange {
    /// Creates a plan that replaces everything in the folder except the entries in `kept` and their numbered versions,
    /// such as `pinfold.1`.
    pub fn of_all(folder: &Path, kept: &[&str], aside: &str, new: impl Into<PathBuf>) -> Outcome<Exchange> {
        let failed = |error: io::Error| Failure::local(format!("reading {}", folder.display()), error);
        let mut old = Vec::new();
        for entry in std::fs::read_dir(folder).map_err(failed)? {
            // Skip names that are not UTF-8. Neither Pinfold nor IPFS Cluster creates such files.
            let Ok(name) = entry.map_err(failed)?.file_name().into_string() else { continue };
            if name != WORK && !kept.iter().any(|kept| name == *kept || name.starts_with(&format!("{kept}."))) {
                old.push(name);
            }
        }
        old.sort();
        Ok(Exchange { old, aside: aside.into(), new: new.into() })
    }

    /// Carries out the exchange. All new files must already be synced to disk.
    pub fn run(&self, folder: &Path) -> Outcome {
        let failed = |error: io::Error| Failure::local(format!("exchanging the files in {}", folder.display()), error);
        let work = folder.join(WORK);
        create_private_folder(&work).map_err(failed)?;
        let plan = serde_json::to_vec(self).map_err(|error| failed(error.into()))?;
        write_atomically(&work.join(PLAN), &plan, PRIVATE).map_err(failed)?;
        self.complete(folder)
    }

    fn complete(&self, folder: &Path) -> Outcome {
        if let Err((name, error)) = self.set_old_aside(folder) {
            let moved_back = self.move_back(folder).and_then(|()| std::fs::remove_file(folder.join(WORK).join(PLAN)));
            let result = match moved_back {
                Ok(()) => "nothing was changed".to_owned(),
                Err(error) => format!("the files could not be moved back: {error}; run the command again"),
            };
            let path = folder.join(&name);
            let message = format!(
                "{error}; {result}. If this is a mount point, choose another folder for Pinfold with --config, and \
                 pass this one with --from"
            );
            return Err(Failure::local(format!("moving {}", path.display()), message));
        }
        let failed = |error: io::Error| {
            let action = format!("moving files to {}", folder.display());
            Failure::local(action, format!("{error}; run the command again to complete it"))
        };
        self.move_new(folder).map_err(failed)?;
        std::fs::remove_dir_all(folder.join(WORK)).map_err(failed)?;
        sync_folder(folder).map_err(failed)
    }

    fn set_old_aside(&self, folder: &Path) -> Result<(), (String, io::Error)> {
        let aside = folder.join(&self.aside);
        let of = |name: &str| {
            let name = name.to_owned();
            move |error: io::Error| (name, error)
        };
        if !self.old.is_empty() {
            let created = create_private_folder(&aside).and_then(|()| folder.metadata());
            created.and_then(|owner| give_one(&aside, owner.uid(), owner.gid())).map_err(of(""))?;
        }
        for name in &self.old {
            let from = folder.join(name);
            let to = aside.join(name);
            // If `to` exists, the old file was already moved before an interruption. `from` may then be a new file with
            // the same name.
            if exists(&from) && !exists(&to) {
                std::fs::rename(from, to).map_err(of(name))?;
            }
        }
        if !self.old.is_empty() {
            sync_folder(&aside).map_err(of(""))?;
        }
        sync_folder(folder).map_err(of(""))
    }

    /// Undoes [`Exchange::set_old_aside`]. Must be called before any new file is moved.
    fn move_back(&self, folder: &Path) -> io::Result<()> {
        let aside = folder.join(&self.aside);
        for name in self.old.iter().filter(|name| exists(&aside.join(name))) {
            std::fs::rename(aside.join(name), folder.join(name))?;
        }
        if exists(&aside) { std::fs::remove_dir(aside) } else { Ok(()) }
    }

    fn move_new(&self, folder: &Path) -> io::Result<()> {
        let new = folder.join(&self.new);
        if !exists(&new) {
            return Ok(());
        }
        for entry in std::fs::read_dir(&new)? {
            let entry = entry?;
            std::fs::rename(entry.path(), folder.join(entry.file_name()))?;
        }
        sync_folder(folder)?;
        std::fs::remove_dir(new)
    }
}

/// Completes an interrupted exchange and returns its plan. If the command was interrupted before the exchange began,
/// removes the prepared files.
pub fn resume(folder: &Path) -> Outcome<Option<Exchange>> {
    let work = folder.join(WORK);
    let failed = |error: io::Error| Failure::local(format!("reading {}", work.display()), error);
    if !exists(&work) {
        return Ok(None);
    }
    let Some(plan) = read_small(&work.join(PLAN), MAX_PLAN_BYTES).map_err(failed)? else {
        std::fs::remove_dir_all(&work).map_err(failed)?;
        return Ok(None);
    };
    let exchange: Exchange = serde_json::from_slice(&plan).map_err(|error| failed(error.into()))?;
    exchange.complete(folder)?;
    Ok(Some(exchange))
}

/// Whether there is an interrupted exchange to complete.
pub fn is_interrupted(folder: &Path) -> bool {
    exists(&folder.join(WORK).join(PLAN))
}

/// Syncs a folder and its contents to disk, and gives them the same owner as `model`, so that the services can open the
/// files even if `ctl` runs with sudo.
pub fn hand_over(folder: &Path, model: &Path) -> io::Result<()> {
    let owner = model.metadata()?;
    give(folder, owner.uid(), owner.gid())
}

fn give(folder: &Path, user: u32, group: u32) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        match entry.file_type()? {
            kind if kind.is_dir() => give(&path, user, group)?,
            kind if kind.is_file() => {
                give_one(&path, user, group)?;
                std::fs::File::open(path)?.sync_all()?;
            }
            _ => {}
        }
    }
    give_one(folder, user, group)?;
    sync_folder(folder)
}

fn give_one(path: &Path, user: u32, group: u32) -> io::Result<()> {
    let current = path.metadata()?;
    if (current.uid(), current.gid()) == (user, group) { Ok(()) } else { chown(path, Some(user), Some(group)) }
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The content of all files, by path.
    fn files(folder: &Path) -> BTreeMap<String, String> {
        fn add(root: &Path, folder: &Path, found: &mut BTreeMap<String, String>) {
            for entry in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                if entry.is_dir() {
                    add(root, &entry, found);
                } else {
                    let name = entry.strip_prefix(root).unwrap().display().to_string();
                    found.insert(name, std::fs::read_to_string(&entry).unwrap());
                }
            }
        }
        let mut found = BTreeMap::new();
        add(folder, folder, &mut found);
        found
    }

    fn write(folder: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = folder.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
    }

    fn prepared(folder: &Path) -> Exchange {
        write(
            folder,
            &[
                ("service.json", "old"),
                ("raft/db", "old"),
                ("notes", "mine"),
                ("pinfold.1/raft/db", "earlier"),
                (".ctl-migrate/peer/service.json", "new"),
                (".ctl-migrate/peer/raft/db", "new"),
                (".ctl-migrate/peer/member.json", "new"),
            ],
        );
        Exchange::of_all(folder, &["pinfold"], "before", ".ctl-migrate/peer").unwrap()
    }

    const EXCHANGED: [(&str, &str); 7] = [
        ("before/notes", "mine"),
        ("before/raft/db", "old"),
        ("before/service.json", "old"),
        ("member.json", "new"),
        ("pinfold.1/raft/db", "earlier"),
        ("raft/db", "new"),
        ("service.json", "new"),
    ];

    /// Each round simulates a crash after a different number of moved files.
    #[test]
    fn an_interrupted_exchange_is_completed_by_the_next_command() {
        let expected: BTreeMap<String, String> =
            EXCHANGED.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
        for moved in 0..=6 {
            let folder = tempfile::tempdir().unwrap();
            let folder = folder.path();
            let exchange = prepared(folder);
            assert_eq!(exchange.old, ["notes", "raft", "service.json"]);
            let plan = serde_json::to_vec(&exchange).unwrap();
            write_atomically(&folder.join(WORK).join(PLAN), &plan, PRIVATE).unwrap();
            let old = exchange.old.iter().map(|name| (folder.join(name), folder.join("before").join(name)));
            let new = ["member.json", "raft", "service.json"]
                .map(|name| (folder.join(".ctl-migrate/peer").join(name), folder.join(name)));
            std::fs::create_dir(folder.join("before")).unwrap();
            old.chain(new).take(moved).for_each(|(from, to)| std::fs::rename(from, to).unwrap());
            assert_eq!(resume(folder).unwrap(), Some(exchange));
            assert_eq!(files(folder), expected, "after {moved} moves");
            assert_eq!(resume(folder).unwrap(), None);
        }
    }

    #[test]
    fn an_interrupted_preparation_is_discarded() {
        let folder = tempfile::tempdir().unwrap();
        prepared(folder.path());
        write(folder.path(), &[("migration/pinset", "of the operator")]);
        assert_eq!(resume(folder.path()).unwrap(), None);
        assert!(folder.path().join("migration/pinset").exists());
        assert!(!folder.path().join(WORK).exists() && folder.path().join("service.json").exists());
    }

    #[test]
    fn a_file_that_cannot_be_moved_leaves_everything_as_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let mut exchange = prepared(folder);
        let before = files(folder);
        // A folder cannot be moved into itself, so this rename fails, as it would for a mount point.
        exchange.old.push("before".to_owned());
        let error = exchange.run(folder).unwrap_err().to_string();
        assert!(error.contains("nothing was changed") && error.contains("--from"), "{error}");
        assert_eq!(files(folder), before);
    }
}
