//! Backups of this peer's state, created on demand and once a day.
//!
//! A backup is a folder with these files:
//!
//! - `state.db`: the pinset, the peerset, the settings, the names, the users and the tokens, all as of the same log
//!   entry;
//! - `service.json`: the configuration, without secrets unless `--with-keys` was given;
//! - `identity.json`: the private key, only with `--with-keys`;
//! - `manifest.json`: the checksums of the other files, written last.
//!
//! The folder gets its final name only when everything is on disk. To restore a backup, stop the peer and run
//! `consensus-svc state restore`, which creates a new cluster.

mod manifest;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::VERSION;
use pinfold_common::config::without_secrets;
use pinfold_common::files::{PRIVATE, create_private_folder, write_once};
use pinfold_common::program::workers::Worker;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::types;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::store::{self, State};
pub use manifest::Manifest;

pub const STATE_FILE: &str = "state.db";
const SERVICE_FILE: &str = "service.json";
const IDENTITY_FILE: &str = "identity.json";
const PARTIAL: &str = ".partial-";
/// How often to check whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failed backup.
const RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Whether the backup includes secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    Without,
    With,
}

/// Who requested a backup: a person or the schedule. Only scheduled backups are deleted automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Person,
    Schedule,
}

/// Creates a backup without blocking writes. Returns when the whole backup is on disk.
pub async fn create(config: &Config, state: &State, keys: Keys, origin: Origin) -> Result<types::Backup> {
    let copy = state.copy().await?;
    if keys == Keys::Without {
        copy.remove_secrets().await?;
    }
    let facts = state.facts();
    let created = Timestamp::now();
    let manifest = Manifest {
        created,
        cluster_id: facts.cluster_id.clone(),
        lineage: facts.lineage,
        peer_id: config.identity.peer_id.to_string(),
        term: copy.meta.applied.map_or(0, |id| id.term),
        index: copy.meta.applied.map_or(0, |id| id.index),
        pins: copy.pin_count,
        with_keys: keys == Keys::With,
        automatic: origin == Origin::Schedule,
        version: VERSION.to_owned(),
        files: Vec::new(),
    };
    let config = config.clone();
    let written = tokio::task::spawn_blocking(move || {
        let written = write(&config, &copy.path, manifest, keys);
        drop(copy);
        written
    });
    written.await.map_err(|_| Error::Io("create a backup: the task was aborted".to_owned()))?
}

fn write(config: &Config, copy: &Path, mut manifest: Manifest, keys: Keys) -> Result<types::Backup> {
    let folder = &config.backup.folder;
    // Keep the kind of the error, because clients get a different error code if the disk is full.
    let failed = |error: io::Error| {
        let source = Arc::new(io::Error::new(error.kind(), format!("{}: {error}", folder.display())));
        Error::Store(store::Error::Io { action: "create a backup", source })
    };
    create_private_folder(folder).map_err(failed)?;
    let stamp = manifest.created.truncated().to_string().replace(':', "-");
    let name = format!("{stamp}-{:04x}", rand::random::<u16>());
    let partial = folder.join(format!("{PARTIAL}{name}"));
    let made = fill(config, copy, &partial, &mut manifest, keys);
    let path = folder.join(&name);
    let made = made.and_then(|()| fs::rename(&partial, &path)).and_then(|()| File::open(folder)?.sync_all());
    if let Err(error) = made {
        let _ = fs::remove_dir_all(&partial); // report only the first error
        return Err(failed(error));
    }
    Ok(manifest.to_proto(&name, &path))
}

fn fill(config: &Config, copy: &Path, folder: &Path, manifest: &mut Manifest, keys: Keys) -> io::Result<()> {
    create_private_folder(folder)?;
    let state = folder.join(STATE_FILE);
    // The rename fails if the two folders are on different file systems, so copy the file instead.
    if fs::rename(copy, &state).is_err() {
        store::require_disk_space(folder, fs::metadata(copy)?.len())?;
        fs::copy(copy, &state)?;
    }
    File::open(&state)?.sync_all()?;
    let mut names = vec![STATE_FILE];
    match fs::read(config.folder.join(SERVICE_FILE)) {
        Ok(bytes) => {
            let bytes = match keys {
                Keys::With => bytes,
                Keys::Without => without_secrets(&bytes)?,
            };
            write_once(&folder.join(SERVICE_FILE), &bytes, PRIVATE)?;
            names.push(SERVICE_FILE);
        }
        // There is no configuration file if the peer is configured only by environment variables.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    if keys == Keys::With {
        let identity = fs::read(config.folder.join(IDENTITY_FILE))?;
        write_once(&folder.join(IDENTITY_FILE), &identity, PRIVATE)?;
        names.push(IDENTITY_FILE);
    }
    manifest.seal(folder, &names)
}

/// Lists all backups, newest first. Includes unreadable backups; their field `damage` contains the reason.
pub fn list(folder: &Path) -> Result<Vec<types::Backup>> {
    let failed = |error: io::Error| Error::Io(format!("list the backups in {}: {error}", folder.display()));
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed(error)),
    };
    let mut backups = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || !path.is_dir() {
            continue;
        }
        backups.push(match Manifest::load(&path) {
            Ok(manifest) => manifest.to_proto(&name, &path),
            Err(error) => types::Backup {
                name,
                path: path.display().to_string(),
                damage: error.to_string(),
                ..types::Backup::default()
            },
        });
    }
    backups.sort_by(|left, right| (created(right), &right.name).cmp(&(created(left), &left.name)));
    Ok(backups)
}

fn created(backup: &types::Backup) -> (i64, u32) {
    backup.created.map_or((0, 0), |at| (at.seconds, at.nanos))
}

/// Creates scheduled backups, and deletes the oldest ones if there are more than `backup.keep`.
pub async fn run(cluster: Arc<Cluster>, worker: Worker, shutdown: Shutdown) {
    // Remove unfinished backups even without a schedule, because a crash can also interrupt a backup that an operator
    // has requested.
    remove_partial(&cluster.config.backup.folder);
    if cluster.config.backup.interval.is_zero() {
        return;
    }
    // Until a backup is found, there is none. The alert must also fire if the folder cannot be read.
    metrics::gauge!("pinfold_intact_backups").set(0.0);
    let work = || async {
        // Wait first, so that a backup does not slow down the start of the service.
        worker.sleep(CHECK_INTERVAL.min(cluster.config.backup.interval)).await;
        loop {
            let pause = match create_if_due(&cluster, &worker).await {
                Ok(()) => CHECK_INTERVAL.min(cluster.config.backup.interval),
                Err(error) => {
                    tracing::error!(%error, "could not create the scheduled backup");
                    let pause = RETRY_PAUSE.min(cluster.config.backup.interval);
                    worker.fail(error);
                    worker.expect_run_in(pause);
                    pause
                }
            };
            tokio::time::sleep(pause).await;
        }
    };
    shutdown.race(worker.supervise(work)).await;
}

async fn create_if_due(cluster: &Cluster, worker: &Worker) -> Result<()> {
    let config = &cluster.config.backup;
    if !cluster.state.facts().has_admitted(cluster.node_id) {
        return Ok(());
    }
    let mut intact = list(&config.folder)?;
    intact.retain(|backup| backup.damage.is_empty());
    metrics::gauge!("pinfold_intact_backups").set(intact.len() as f64);
    if let Some(created) = newest(&intact).and_then(|backup| backup.created) {
        metrics::gauge!("pinfold_last_backup_timestamp_seconds").set(created.seconds as f64);
    }
    if !is_due(&intact, config.interval) {
        let newest_age = newest(&intact).and_then(age).unwrap_or_default();
        worker.expect_run_in(config.interval.saturating_sub(newest_age));
        return Ok(());
    }

    let run = worker.begin().await;
    let made = create(&cluster.config, &cluster.state, Keys::Without, Origin::Schedule).await;
    run.count(made.as_ref().map_or(0, |backup| backup.pins));
    run.finish(&made);
    let made = made?;
    worker.expect_run_in(config.interval);
    tracing::info!(name = made.name, pins = made.pins, index = made.index, "created a backup");
    // Ignore backups with a timestamp in the future. Otherwise, they would be kept, and the new backup might be
    // deleted.
    let old = list(&config.folder)?.into_iter().filter(|backup| backup.automatic && age(backup).is_some());
    for backup in old.skip(config.keep) {
        let removed = tokio::fs::remove_dir_all(&backup.path).await;
        removed.map_err(|error| Error::Io(format!("remove the old backup {}: {error}", backup.path)))?;
    }
    Ok(())
}

/// Returns the newest backup whose timestamp is not in the future. `backups` must be sorted, newest first.
fn newest(backups: &[types::Backup]) -> Option<&types::Backup> {
    backups.iter().find(|backup| age(backup).is_some())
}

/// Whether all backups are older than `interval`. Ignores backups with a timestamp in the future, because their age is
/// unknown.
fn is_due(backups: &[types::Backup], interval: Duration) -> bool {
    backups.iter().filter_map(age).all(|age| age >= interval)
}

/// Returns the age of a backup. `None` if its timestamp is in the future, because the clock was set back.
fn age(backup: &types::Backup) -> Option<Duration> {
    let seconds = Timestamp::now().seconds.checked_sub(backup.created?.seconds)?;
    u64::try_from(seconds).ok().map(Duration::from_secs)
}

/// Removes unfinished backups that a crash left behind.
fn remove_partial(folder: &Path) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().starts_with(PARTIAL)
            && let Err(error) = fs::remove_dir_all(entry.path())
        {
            tracing::warn!(%error, path = %entry.path().display(), "could not remove an unfinished backup");
        }
    }
}

/// If the error says that a later version wrote the data, adds the name of the newest backup that this version can
/// read.
pub fn explain_downgrade(config: &Config, error: Error) -> Error {
    let why = match error {
        Error::Store(store::Error::Newer(why)) => why,
        other => return other,
    };
    let folder = &config.backup.folder;
    let backups = list(folder).unwrap_or_default();
    let way_back = match backups.iter().find(|backup| is_of_this_or_earlier_release(Path::new(&backup.path))) {
        Some(backup) => {
            format!(", or restore the newest backup that {VERSION} can read: ctl backup restore {}", backup.name)
        }
        None => format!("; there is no backup in {} that {VERSION} can read", folder.display()),
    };
    Error::Refused(format!("{why}; install the later version again{way_back}"))
}

fn is_of_this_or_earlier_release(backup: &Path) -> bool {
    Manifest::load(backup).is_ok_and(|manifest| release(&manifest.version) <= release(VERSION))
}

/// Returns the numbers of a version such as `0.2.0`, so that two versions can be compared.
fn release(version: &str) -> Vec<u64> {
    let numbers = version.split(['-', '+']).next().unwrap_or_default();
    numbers.split('.').map(|number| number.parse().unwrap_or(u64::MAX)).collect()
}

/// Returns the folder of a backup, given its path or its name.
pub fn find(config: &Config, name: &Path) -> PathBuf {
    if name.is_dir() { name.to_owned() } else { config.backup.folder.join(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_affects_neither_the_schedule_nor_the_metric() {
        const HOUR: i64 = 3600;
        let made = |age_seconds: i64| types::Backup {
            created: Some(Timestamp::from_seconds(Timestamp::now().seconds - age_seconds).into()),
            ..types::Backup::default()
        };
        let (day, future) = (Duration::from_secs(24 * 3600), made(-1000 * HOUR));
        assert!(is_due(&[], day) && is_due(std::slice::from_ref(&future), day));
        assert!(is_due(&[future.clone(), made(25 * HOUR)], day));
        let backups = [future, made(HOUR), made(25 * HOUR)];
        assert!(!is_due(&backups, day));
        assert_eq!(newest(&backups), Some(&backups[1]));
        assert_eq!(newest(&backups[..1]), None);
    }
}
