//! The IPFS Cluster peer to migrate. Its pinset is read and written only by `ipfs-cluster-service` itself.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use pinfold_common::config::FILE_NAME;
use pinfold_common::machine::member::MEMBER_FILE;
use pinfold_common::security::identity::Identity;
use rustix::fs::{FlockOperation, fcntl_lock};
use serde_json::Value;

use crate::client::{Failure, Outcome};
use crate::local::on_path;

const PROGRAM: &str = "ipfs-cluster-service";
/// Lock file of `ipfs-cluster-service`. The file exists while the program runs, and remains if the program was killed.
const LOCK: &str = "cluster.lock";
const MAX_SETTINGS_BYTES: u64 = 16 << 20;
/// IPFS Cluster deletes old Raft log entries after it has written a snapshot. After a clean stop, the log file may
/// therefore be newer than the last snapshot by up to this time.
const COMPACTION: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consensus {
    Raft,
    Crdt,
}

/// A stopped peer of IPFS Cluster.
pub struct Original {
    pub folder: PathBuf,
    pub settings: Value,
    pub identity: Identity,
    pub consensus: Consensus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Run {
    Running,
    Stopped,
    Killed,
}

impl Original {
    /// Reads the configuration and the identity. Fails if the peer is running, or if it is a peer of Pinfold.
    pub fn open(folder: &Path) -> Outcome<Original> {
        let path = folder.join(FILE_NAME);
        let failed = |message: &dyn std::fmt::Display| Failure::local(format!("reading {}", path.display()), message);
        if folder.join(MEMBER_FILE).exists() {
            return Err(failed(&"this is a peer of Pinfold; specify the folder of IPFS Cluster with --from"));
        }
        let text = pinfold_common::text::read(&path, MAX_SETTINGS_BYTES).map_err(|error| failed(&error))?;
        let text = text.ok_or_else(|| failed(&"file not found; specify the folder of IPFS Cluster with --from"))?;
        let settings: Value = serde_json::from_str(&text).map_err(|error| failed(&error))?;
        if settings.get("source").and_then(Value::as_str).is_some_and(|source| !source.is_empty()) {
            return Err(failed(
                &"the key `source` refers to a remote configuration; replace this file with that configuration",
            ));
        }
        let has = |name: &str| settings.get("consensus").and_then(|consensus| consensus.get(name)).is_some();
        let consensus = match (has("raft"), has("crdt")) {
            (true, false) => Consensus::Raft,
            (false, true) => Consensus::Crdt,
            (true, true) | (false, false) => return Err(failed(&"consensus: needs either raft or crdt")),
        };
        let identity = Identity::load(folder).map_err(|error| Failure::local("reading the identity", error))?;
        let original = Original { folder: folder.to_owned(), settings, identity, consensus };
        original.state()?;
        Ok(original)
    }

    /// Whether the peer was stopped cleanly. Fails if it is running.
    fn state(&self) -> Outcome<Run> {
        match run_of(&self.folder) {
            Ok(Run::Running) => Err(Failure::local(
                "migrating",
                format!("{PROGRAM} is running with {}; stop it first", self.folder.display()),
            )),
            Ok(state) => Ok(state),
            Err(error) => Err(Failure::local(format!("locking {}", self.folder.join(LOCK).display()), error)),
        }
    }

    /// Runs `ipfs-cluster-service state export`, and passes its output to `read`.
    pub fn export<T>(&self, read: impl FnOnce(&mut dyn Read) -> Outcome<T>) -> Outcome<T> {
        let failed = |message: &dyn std::fmt::Display| {
            Failure::local(format!("exporting the pinset with {PROGRAM} state export"), message)
        };
        if !is_installed() {
            return Err(failed(
                &"the program is not on the PATH; run the command where it is installed, and pass its output with \
                  --pinset",
            ));
        }
        if self.state()? == Run::Killed || self.lacks_snapshot() {
            return Err(failed(
                &"IPFS Cluster was not stopped cleanly, so the export could lack recent pins. Start it once more, wait \
                  until it is ready, and stop it with SIGTERM or Ctrl-C",
            ));
        }
        let mut child =
            self.command(&["state", "export"]).stdout(Stdio::piped()).spawn().map_err(|error| failed(&error))?;
        let errors = last_line_of_errors(&mut child);
        let mut output = child.stdout.take().ok_or_else(|| failed(&"the program has no standard output"))?;
        let result = read(&mut output);
        // Close the pipe, which ends the program if `read` has stopped early.
        drop(output);
        let status = child.wait().map_err(|error| failed(&error))?;
        let error = errors.join().unwrap_or_default();
        match status.code() {
            Some(0) => result,
            // `read` failed, and closing the pipe killed the program. Report the error of `read`.
            None if result.is_err() => result,
            Some(_) | None => Err(failed(&error)),
        }
    }

    /// Runs a command that replaces or removes the pinset.
    pub fn change_state(&self, arguments: &[&str]) -> Outcome {
        let name = format!("running {PROGRAM} {}", arguments.join(" "));
        let mut child = self
            .command(arguments)
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| Failure::local(&name, format!("{error}; is the program on the PATH?")))?;
        let errors = last_line_of_errors(&mut child);
        let status = child.wait().map_err(|error| Failure::local(&name, error))?;
        let error = errors.join().unwrap_or_default();
        if status.success() { Ok(()) } else { Err(Failure::local(&name, error)) }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command.arg("--config").arg(&self.folder).args(arguments).stdin(Stdio::null()).stderr(Stdio::piped());
        command
    }

    /// Whether the Raft log has entries that are newer than the last snapshot. An export would lack these entries,
    /// because it contains only the snapshot. IPFS Cluster creates a snapshot every few minutes and at a clean stop.
    fn lacks_snapshot(&self) -> bool {
        let raft = self.settings.pointer("/consensus/raft/data_folder").and_then(Value::as_str).unwrap_or_default();
        let raft = self.folder.join(if raft.is_empty() { "raft" } else { raft });
        let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
        let snapshots = std::fs::read_dir(raft.join("snapshots")).into_iter().flatten().flatten();
        let newest: Option<SystemTime> =
            snapshots.filter_map(|snapshot| modified(&snapshot.path().join("meta.json"))).max();
        match (modified(&raft.join("raft.db")), newest) {
            (Some(log), Some(snapshot)) => log > snapshot + COMPACTION,
            (_, None) | (None, _) => false,
        }
    }
}

/// Whether `ipfs-cluster-service` is on the PATH, and not just a link to `ctl`.
pub fn is_installed() -> bool {
    let own = std::env::current_exe().and_then(|path| path.canonicalize()).ok();
    on_path(PROGRAM).is_some_and(|program| program.canonicalize().ok() != own)
}

/// Finds out from the lock file whether the program is running. The program locks this file while it runs, and deletes
/// it when it stops.
fn run_of(folder: &Path) -> std::io::Result<Run> {
    let file: File = match OpenOptions::new().read(true).write(true).open(folder.join(LOCK)) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Run::Stopped),
        Err(error) => return Err(error),
    };
    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Run::Killed),
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => Ok(Run::Running),
        Err(error) => Err(error.into()),
    }
}

/// Returns the last line of standard error when the program has ended.
fn last_line_of_errors(child: &mut Child) -> std::thread::JoinHandle<String> {
    let errors = child.stderr.take();
    std::thread::spawn(move || {
        let lines = errors.into_iter().flat_map(|errors| BufReader::new(errors).lines().map_while(Result::ok));
        lines.filter(|line| !line.trim().is_empty()).last().unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_of_pinfold_is_not_migrated() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FILE_NAME), r#"{"consensus":{"raft":{}}}"#).unwrap();
        Identity::generate().save(folder.path()).unwrap();
        assert!(Original::open(folder.path()).is_ok());
        std::fs::write(folder.path().join(MEMBER_FILE), "{}").unwrap();
        assert!(Original::open(folder.path()).is_err_and(|error| error.to_string().contains("--from")));
    }
}
