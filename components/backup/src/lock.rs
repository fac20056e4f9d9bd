//! Lets only one program at a time change a target. Otherwise, one could delete blocks that the other has just decided
//! not to upload. A program writes its lock first and then looks for others, so two never both succeed.
//!
//! A locked bucket lets nobody replace or delete a file. There, a lock `<name>` is renewed by further files
//! `<name>.<random>`, and ended by a file `<name>.ended`. On a full disk, a lock is an empty file.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use pinfold_common::{Code, Error, Result};
use serde::{Deserialize, Serialize};

use crate::layout;
use crate::target::{File, Target};

const FOLDER: &str = "locks";
const ENDED: &str = ".ended";
const RENEWAL: Duration = Duration::from_secs(30);
/// A lock that has not been renewed for this long is ignored. Its holder gives up after half of this time.
const LIFE: Duration = Duration::from_secs(600);
/// Maximum number of files of ended locks that one program deletes. It does not renew its own lock meanwhile.
const MAX_REMOVED_FILES: usize = 200;

#[derive(Serialize, Deserialize)]
struct Holder {
    host: String,
    /// Identifies the running kernel and the namespace in which `process` is valid. Empty if it is unknown.
    processes: String,
    process: u32,
}

impl Holder {
    fn own() -> Holder {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        let namespace = std::fs::read_link("/proc/self/ns/pid").ok();
        let processes = match (boot, namespace) {
            (Some(boot), Some(namespace)) => format!("{} {}", boot.trim(), namespace.display()),
            (None, _) | (_, None) => String::new(),
        };
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Holder { host, processes, process: std::process::id() }
    }

    fn has_ended(&self, own: &Holder) -> bool {
        if own.processes.is_empty() || self.processes != own.processes {
            return false;
        }
        let process = i32::try_from(self.process).ok().and_then(rustix::process::Pid::from_raw);
        process.is_some_and(|process| rustix::process::test_kill_process(process) == Err(rustix::io::Errno::SRCH))
    }
}

/// The lock of this program.
pub struct Lock {
    target: Target,
    path: String,
    content: Bytes,
    /// The wall clock also counts the time in which this machine was suspended.
    renewed: Mutex<SystemTime>,
}

impl Lock {
    pub async fn acquire(target: &Target) -> Result<Lock> {
        let own = Holder::own();
        let lock = Lock {
            target: target.clone(),
            path: format!("{FOLDER}/{}", crate::random_name()),
            content: Bytes::from(serde_json::to_vec(&own).unwrap_or_default()),
            renewed: Mutex::new(SystemTime::now()),
        };
        match lock.write().await {
            Err(error) if error.code == Code::StorageFull => {
                return Err(Error::new(error.code, format!("{error}; free 1 MB on this disk for the lock")));
            }
            written => written?,
        }
        if let Err(error) = check_others(target, &lock.path, &own).await {
            lock.release().await;
            return Err(error);
        }
        Ok(lock)
    }

    /// An empty lock does not name its holder, so it lasts for its whole life if this program is killed.
    async fn write(&self) -> Result<()> {
        match self.target.put(&self.path, self.content.clone()).await {
            Err(error) if error.code == Code::StorageFull => self.target.put(&self.path, Bytes::new()).await,
            written => written,
        }
    }

    /// Renews the lock while `work` runs, and releases it afterwards.
    pub async fn hold<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = tokio::select! {
            biased;
            error = self.keep_renewing() => Err(error),
            result = work => result,
        };
        self.release().await;
        result
    }

    /// Fails unless this program still has the lock. Call it before a step that relies on being alone.
    pub async fn check(&self) -> Result<()> {
        if self.exists().await? && self.is_fresh() { Ok(()) } else { Err(self.lost()) }
    }

    /// Deletes a file of the target, if this program still has the lock.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.check().await?;
        match self.target.delete(path).await {
            Err(error) if !self.target.is_folder() => {
                let advice = "if the bucket is locked, raise --keep or backup.target_keep, so that backups outlast its retention";
                Err(Error::new(error.code, format!("{error}; {advice}")))
            }
            deleted => deleted,
        }
    }

    /// False if another program has ended the lock.
    async fn exists(&self) -> Result<bool> {
        let has_file = self.target.get(&self.path).await?.is_some();
        Ok(has_file && self.target.get(&format!("{}{ENDED}", self.path)).await?.is_none())
    }

    fn is_fresh(&self) -> bool {
        !self.renewed.lock().elapsed().is_ok_and(|time| time > LIFE / 2)
    }

    fn lost(&self) -> Error {
        Error::unavailable(format!("{}: this program has lost its lock; try again", self.target))
    }

    /// Returns only when the lock is lost.
    async fn keep_renewing(&self) -> Error {
        loop {
            tokio::time::sleep(RENEWAL).await;
            if !self.is_fresh() {
                return self.lost();
            }
            let started = SystemTime::now();
            match tokio::time::timeout(RENEWAL, self.renew()).await {
                Ok(Ok(true)) => *self.renewed.lock() = started,
                Ok(Ok(false)) => return self.lost(),
                Ok(Err(_)) | Err(_) => {}
            }
        }
    }

    /// Returns false if another program has removed the lock.
    pub(crate) async fn renew(&self) -> Result<bool> {
        if !self.exists().await? {
            return Ok(false);
        }
        match self.write().await {
            Err(_) if !self.target.is_folder() => {
                self.target.put(&format!("{}.{}", self.path, crate::random_name()), self.content.clone()).await?;
            }
            replaced => replaced?,
        }
        Ok(true)
    }

    async fn release(&self) {
        // A lock that stays behind expires.
        let _ = tokio::time::timeout(RENEWAL, end(&self.target, &self.path)).await;
    }
}

async fn end(target: &Target, path: &str) -> Result<()> {
    match target.delete(path).await {
        Err(_) if !target.is_folder() => target.put(&format!("{path}{ENDED}"), Bytes::from_static(b"{}")).await,
        deleted => deleted,
    }
}

async fn check_others(target: &Target, own_path: &str, own: &Holder) -> Result<()> {
    let mut locks: BTreeMap<String, Vec<File>> = BTreeMap::new();
    for file in target.list(FOLDER).await? {
        let (name, suffix) = file.name.split_at(file.name.find('.').unwrap_or(file.name.len()));
        if layout::is_random_name(name) && (matches!(suffix, "" | ENDED) || layout::is_random_name(&suffix[1..])) {
            locks.entry(format!("{FOLDER}/{name}")).or_default().push(file);
        }
    }
    // Only the clock of the target is used.
    let now = locks.remove(own_path).and_then(|files| Some(files.first()?.modified));
    let now = now.ok_or_else(|| Error::unavailable(format!("{target} does not list a file that was just written")))?;
    for (path, files) in &locks {
        if files.iter().any(|file| file.name.ends_with(ENDED)) {
            continue;
        }
        let is_old = files.iter().all(|file| now.duration_since(file.modified).is_ok_and(|age| age > LIFE));
        if !is_old && let Some(bytes) = target.get(path).await? {
            let holder = serde_json::from_slice::<Holder>(&bytes).ok();
            if !holder.as_ref().is_some_and(|holder| holder.has_ended(own)) {
                return Err(in_use(target, holder));
            }
        }
        end(target, path).await?;
    }
    remove_ended(target, locks.into_values().flatten().collect()).await;
    Ok(())
}

fn in_use(target: &Target, holder: Option<Holder>) -> Error {
    let who = match holder {
        Some(holder) => format!("process {} on {}", holder.process, holder.host),
        None => "another program".to_owned(),
    };
    let minutes = LIFE.as_secs() / 60;
    Error::unavailable(format!(
        "{target} is being changed by {who}; if that has ended, its lock expires within {minutes} minutes"
    ))
}

/// Deletes the oldest files first, as far as the bucket allows. The mark of an end thus outlasts its lock.
async fn remove_ended(target: &Target, mut files: Vec<File>) {
    files.sort_by_key(|file| (file.modified, file.name.len()));
    for file in files.iter().take(MAX_REMOVED_FILES) {
        if target.delete(&format!("{FOLDER}/{}", file.name)).await.is_err() {
            return;
        }
    }
}
