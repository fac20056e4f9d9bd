//! Lets only one program at a time change a target. Otherwise, one could delete blocks that the other has just decided
//! not to upload. A program writes its lock first and then looks for others, so two never both succeed.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use pinfold_common::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::layout;
use crate::target::{File, Target};

const FOLDER: &str = "locks";
const RENEWAL: Duration = Duration::from_secs(30);
/// A lock that has not been renewed for this long is ignored. Its holder gives up after half of this time.
const LIFE: Duration = Duration::from_secs(600);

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
        target.put(&lock.path, lock.content.clone()).await?;
        if let Err(error) = check_others(target, &lock.path, &own).await {
            lock.release().await;
            return Err(error);
        }
        Ok(lock)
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
        let exists = self.target.get(&self.path).await?.is_some();
        if exists && self.is_fresh() { Ok(()) } else { Err(self.lost()) }
    }

    /// Deletes a file of the target, if this program still has the lock.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.check().await?;
        self.target.delete(path).await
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
    async fn renew(&self) -> Result<bool> {
        if self.target.get(&self.path).await?.is_none() {
            return Ok(false);
        }
        self.target.put(&self.path, self.content.clone()).await?;
        Ok(true)
    }

    async fn release(&self) {
        // A lock that stays behind expires.
        let _ = self.target.delete(&self.path).await;
    }
}

async fn check_others(target: &Target, path: &str, own: &Holder) -> Result<()> {
    let mut locks = target.list(FOLDER).await?;
    locks.retain(|lock| layout::is_random_name(&lock.name));
    let path_of = |lock: &File| format!("{FOLDER}/{}", lock.name);
    // Only the clock of the target is used.
    let now = locks.iter().find(|lock| path_of(lock) == path).map(|lock| lock.modified);
    let now = now.ok_or_else(|| Error::unavailable(format!("{target} does not list a file that was just written")))?;

    for lock in locks.iter().filter(|lock| path_of(lock) != path) {
        let Some(bytes) = target.get(&path_of(lock)).await? else { continue };
        let holder = serde_json::from_slice::<Holder>(&bytes).ok();
        let is_old = now.duration_since(lock.modified).is_ok_and(|age| age > LIFE);
        if !is_old && !holder.as_ref().is_some_and(|holder| holder.has_ended(own)) {
            let who = match holder {
                Some(holder) => format!("process {} on {}", holder.process, holder.host),
                None => "another program".to_owned(),
            };
            let minutes = LIFE.as_secs() / 60;
            return Err(Error::unavailable(format!(
                "{target} is being changed by {who}; if that has ended, its lock expires within {minutes} minutes"
            )));
        }
        target.delete(&path_of(lock)).await?;
    }
    Ok(())
}
