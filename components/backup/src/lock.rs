//! Lets only one program at a time change a target. Otherwise, one could delete blocks that the other has just decided
//! not to upload. A program writes its lock first and then looks for others, so two never both succeed.

use std::time::{Duration, SystemTime};

use pinfold_common::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::target::Target;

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

/// Runs `work` while this program holds the lock.
pub async fn locked<T>(target: &Target, work: impl Future<Output = Result<T>>) -> Result<T> {
    let own = Holder::own();
    let path = format!("{FOLDER}/{}", crate::random_name());
    let content = bytes::Bytes::from(serde_json::to_vec(&own).unwrap_or_default());
    target.put(&path, content.clone()).await?;

    let result = tokio::select! {
        biased;
        error = renew(target, &path, &content) => Err(error),
        result = async {
            check_others(target, &path, &own).await?;
            work.await
        } => result,
    };

    // A lock that stays behind expires.
    let _ = target.delete(&path).await;
    result
}

/// Writes the lock again and again. Returns only when that has failed for too long.
async fn renew(target: &Target, path: &str, content: &bytes::Bytes) -> Error {
    // The wall clock also counts the time in which this machine was suspended.
    let mut renewed = SystemTime::now();
    loop {
        tokio::time::sleep(RENEWAL).await;
        if renewed.elapsed().is_ok_and(|time| time > LIFE / 2) {
            return Error::unavailable(format!("{target}: cannot renew the lock; try again"));
        }
        let started = SystemTime::now();
        let written = tokio::time::timeout(RENEWAL, target.put(path, content.clone())).await;
        if matches!(written, Ok(Ok(()))) {
            renewed = started;
        }
    }
}

async fn check_others(target: &Target, path: &str, own: &Holder) -> Result<()> {
    let locks = target.list(FOLDER).await?;
    // Only the clock of the target is used.
    let now = locks.iter().find(|lock| lock.location.as_ref() == path).map(|lock| lock.last_modified);
    let now = now.ok_or_else(|| Error::unavailable(format!("{target} does not list a file that was just written")))?;

    for lock in locks.iter().filter(|lock| lock.location.as_ref() != path) {
        let Some(bytes) = target.get(lock.location.as_ref()).await? else { continue };
        let holder = serde_json::from_slice::<Holder>(&bytes).ok();
        let is_old = (now - lock.last_modified).to_std().is_ok_and(|age| age > LIFE);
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
        target.delete(lock.location.as_ref()).await?;
    }
    Ok(())
}
