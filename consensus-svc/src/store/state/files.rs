//! The names of the state's files. The file `CURRENT` contains the name of the database in use. A snapshot is installed
//! in three steps: put the new file next to the old one, write its name to `CURRENT`, and remove the old file. After a
//! crash at any point, one complete state is in use.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pinfold_common::files::{PRIVATE, sync_folder, write_atomically};

use crate::store::error::{Error, Result};

const CURRENT: &str = "CURRENT";
/// The name of the state's file until a snapshot is installed.
pub const INITIAL: &str = "state.db";
const SNAPSHOTS: &str = "snapshots";
/// Maximum time to wait until SQLite's threads have closed a database.
const CLOSE_DEADLINE: Duration = Duration::from_secs(30);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Suffixes of the files that SQLite keeps next to a database.
const COMPANION_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Returns the paths of a database and of the files that SQLite keeps next to it, even if they do not exist.
fn files_of(database: &Path) -> Vec<PathBuf> {
    let path = |suffix: &str| {
        let mut path = database.as_os_str().to_owned();
        path.push(suffix);
        PathBuf::from(path)
    };
    [""].into_iter().chain(COMPANION_SUFFIXES).map(path).collect()
}

/// Returns the path of the state's file. Removes files that an interrupted installation or transfer has left behind.
pub fn current(folder: &Path) -> Result<PathBuf> {
    let path = find(folder)?;
    remove_others(folder, &path)?;
    Ok(path)
}

/// Returns the path of the state's file. Unlike [`current`], removes no other files.
pub fn find(folder: &Path) -> Result<PathBuf> {
    let name = match fs::read_to_string(folder.join(CURRENT)) {
        Ok(name) => check_name(name.trim())?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => name_without_current(folder)?,
        Err(error) => return Err(Error::io("read raft/CURRENT")(error)),
    };
    let path = folder.join(&name);
    if name != INITIAL && !path.exists() {
        return Err(Error::damaged(format!("raft/CURRENT names {name}, which does not exist")));
    }
    Ok(path)
}

/// Finds the state's file in a folder without `CURRENT`. Its name is normally [`INITIAL`]. It can have another name if
/// `CURRENT` was lost, for example in an incomplete copy of the folder.
fn name_without_current(folder: &Path) -> Result<String> {
    let action = "look for the state";
    if folder.join(INITIAL).try_exists().map_err(Error::io(action))? {
        return Ok(INITIAL.to_owned());
    }
    let mut newest: Option<u64> = None;
    for entry in fs::read_dir(folder).map_err(Error::io(action))? {
        let name = entry.map_err(Error::io(action))?.file_name();
        newest = newest.max(generation(&name.to_string_lossy()));
    }
    Ok(newest.map_or_else(|| INITIAL.to_owned(), name_of))
}

/// Whether the folder has a state, or a file `CURRENT` with the name of one.
pub fn is_in(folder: &Path) -> Result<bool> {
    let exists = |path: &Path| path.try_exists().map_err(Error::io("look for the state"));
    Ok(exists(&folder.join(CURRENT))? || exists(folder)? && exists(&folder.join(name_without_current(folder)?))?)
}

fn check_name(name: &str) -> Result<String> {
    if name == INITIAL || generation(name).is_some() {
        return Ok(name.to_owned());
    }
    Err(Error::damaged(format!("raft/CURRENT names {name:?}, which is not a state file")))
}

fn name_of(generation: u64) -> String {
    format!("state-{generation}.db")
}

fn generation(name: &str) -> Option<u64> {
    name.strip_prefix("state-")?.strip_suffix(".db")?.parse().ok()
}

fn remove_others(folder: &Path, keep: &Path) -> Result<()> {
    let action = "clean the raft folder";
    for entry in fs::read_dir(folder).map_err(Error::io(action))? {
        let name = entry.map_err(Error::io(action))?.file_name().to_string_lossy().into_owned();
        let database = COMPANION_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name);
        let is_state = database == INITIAL || generation(database).is_some();
        if is_state && folder.join(database) != keep {
            fs::remove_file(folder.join(&name)).map_err(Error::io(action))?;
        }
    }
    let snapshots = folder.join(SNAPSHOTS);
    if snapshots.exists() {
        fs::remove_dir_all(&snapshots).map_err(Error::io(action))?;
    }
    Ok(())
}

/// Returns the path for a new temporary snapshot file, whose name begins with `what`. The next start removes such
/// files.
pub fn new_snapshot_path(folder: &Path, what: &str) -> Result<PathBuf> {
    let action = "create the snapshot folder";
    let snapshots = folder.join(SNAPSHOTS);
    fs::create_dir_all(&snapshots).map_err(Error::io(action))?;
    Ok(snapshots.join(format!("{what}-{:016x}.db", rand::random::<u64>())))
}

/// Puts `received` in place of the state's file. The file must have been synced.
pub fn activate(folder: &Path, old: &Path, received: &Path) -> Result<PathBuf> {
    let action = "install a snapshot";
    let old_generation = old.file_name().and_then(|name| generation(&name.to_string_lossy())).unwrap_or(0);
    let name = name_of(old_generation + 1);
    let path = folder.join(&name);
    fs::rename(received, &path).map_err(Error::io(action))?;
    sync_folder(folder).map_err(Error::io(action))?;
    write_atomically(&folder.join(CURRENT), name.as_bytes(), PRIVATE).map_err(Error::io(action))?;
    Ok(path)
}

/// The new paths after a damaged state was replaced.
pub struct Replaced {
    /// The damaged database, which is now in a folder of its own.
    pub damaged: PathBuf,
    /// The new state. `None` if it is empty.
    pub state: Option<PathBuf>,
}

/// Replaces a damaged state with a copy of `file` or with an empty state. Moves the damaged files to a new folder.
/// After a crash in between, the next start finds either the new state or the damaged one.
pub fn replace(folder: &Path, file: Option<&Path>) -> Result<Replaced> {
    let action = "replace a damaged state";
    let old = current(folder)?;
    wait_until_closed(&old)?;
    let received = match file {
        None => None,
        Some(file) => {
            let copy = new_snapshot_path(folder, "earlier")?;
            fs::copy(file, &copy).and_then(|_| File::open(&copy)?.sync_all()).map_err(Error::io(action))?;
            Some(copy)
        }
    };
    let kept = (0..).map(|number| folder.join(format!("damaged.{number}"))).find(|kept| !kept.exists());
    let kept = kept.ok_or_else(|| {
        Error::damaged("cannot move the damaged state aside, because too many old copies exist; delete some")
    })?;
    fs::create_dir(&kept).map_err(Error::io(action))?;
    let state = match received {
        Some(received) => Some(activate(folder, &old, &received)?),
        None => match fs::remove_file(folder.join(CURRENT)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(Error::io(action)(error)),
            Err(_) | Ok(()) => None,
        },
    };
    for path in files_of(&old) {
        if let (true, Some(name)) = (path.exists(), path.file_name()) {
            fs::rename(&path, kept.join(name)).map_err(Error::io(action))?;
        }
    }
    sync_folder(folder).map_err(Error::io(action))?;
    Ok(Replaced { damaged: kept.join(old.file_name().unwrap_or_default()), state })
}

/// Waits until this process has closed all files of the database. SQLite closes a dropped connection later, on another
/// thread, and deletes the WAL when it closes the last one. Without this wait, it could delete the WAL of a new
/// database with the same path.
fn wait_until_closed(database: &Path) -> Result<()> {
    let action = "wait until this process has closed the damaged state";
    let Some((folder, name)) = database.parent().zip(database.file_name()) else { return Ok(()) };
    let path = folder.canonicalize().map_err(Error::io(action))?.join(name);
    let files = files_of(&path);
    let deadline = Instant::now() + CLOSE_DEADLINE;
    while Instant::now() < deadline {
        let Ok(descriptors) = fs::read_dir("/proc/self/fd") else { return Ok(()) };
        let is_ours = |target: &Path| {
            let target = target.as_os_str().as_bytes();
            let target = target.strip_suffix(b" (deleted)").unwrap_or(target);
            files.iter().any(|file| file.as_os_str().as_bytes() == target)
        };
        if !descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()).any(|target| is_ours(&target)) {
            return Ok(());
        }
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    }
    Err(Error::Refused(format!("{}: this process still has the database open", path.display())))
}

/// Removes a closed database and the files that SQLite keeps next to it.
pub fn remove(path: &Path) {
    for file in files_of(path) {
        if let Err(error) = fs::remove_file(&file)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "could not remove an unused database");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::sqlite::{Purpose, open_writer};

    /// After a crash at any moment, there is exactly one complete state, and there are no other files.
    #[test]
    fn an_installation_is_atomic() {
        let temporary = tempfile::TempDir::new().unwrap();
        let folder = temporary.path();
        assert_eq!(current(folder).unwrap(), folder.join("state.db"));
        fs::write(folder.join("state.db"), "old").unwrap();
        fs::write(folder.join("state.db-wal"), "old").unwrap();
        // The snapshot's file is in place, but `CURRENT` does not contain its name yet.
        fs::write(folder.join("state-1.db"), "half").unwrap();
        fs::write(folder.join("log.db"), "log").unwrap();
        assert_eq!(current(folder).unwrap(), folder.join("state.db"));
        assert!(!folder.join("state-1.db").exists() && folder.join("state.db-wal").exists());

        let received = new_snapshot_path(folder, "incoming").unwrap();
        fs::write(&received, "new").unwrap();
        let activated = activate(folder, &folder.join("state.db"), &received).unwrap();
        assert_eq!(current(folder).unwrap(), activated);
        assert_eq!(fs::read_to_string(&activated).unwrap(), "new");
        assert!(!folder.join("state.db").exists() && !folder.join("state.db-wal").exists());
        assert!(folder.join("log.db").exists());
        fs::remove_file(activated).unwrap();
        assert!(current(folder).is_err(), "a missing state is an error");
        fs::write(folder.join("CURRENT"), "../../etc/passwd").unwrap();
        assert!(current(folder).is_err());
    }

    #[test]
    fn the_only_state_is_kept_if_current_is_missing() {
        let temporary = tempfile::TempDir::new().unwrap();
        let folder = temporary.path();
        assert!(!is_in(folder).unwrap() && !is_in(&folder.join("missing")).unwrap());
        for name in ["state-9.db", "state-10.db", "state-10.db-wal"] {
            fs::write(folder.join(name), name).unwrap();
        }
        assert!(is_in(folder).unwrap());
        assert_eq!(find(folder).unwrap(), folder.join("state-10.db"));
        assert!(folder.join("state-9.db").exists(), "nothing is removed yet");
        let found = current(folder).unwrap();
        assert_eq!(fs::read_to_string(found).unwrap(), "state-10.db", "the newest");
        assert!(folder.join("state-10.db-wal").exists() && !folder.join("state-9.db").exists());
    }

    /// If a database were replaced while it is open, SQLite would delete the WAL of the new one when the old one is
    /// closed.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_open_state_is_not_replaced() {
        let temporary = tempfile::TempDir::new().unwrap();
        let folder = temporary.path().to_owned();
        let mut connection = open_writer(&folder.join(INITIAL), Purpose::State).await.unwrap();
        sqlx::raw_sql("CREATE TABLE t (v)").execute(&mut connection).await.unwrap();
        let replacing = tokio::task::spawn_blocking({
            let folder = folder.clone();
            move || replace(&folder, None)
        });
        tokio::time::sleep(20 * CLOSE_POLL_INTERVAL).await;
        assert!(!replacing.is_finished() && folder.join("state.db-wal").exists());
        drop(connection);
        let damaged = replacing.await.unwrap().unwrap().damaged;
        assert!(damaged.exists());
        let left: Vec<_> = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [damaged.parent().unwrap()]);
    }
}
