//! Runs Argon2id in the background, for one password at a time. Otherwise, attackers who try passwords could use up all
//! CPU cores and a lot of memory.

use std::sync::LazyLock;
use std::time::Duration;

use pinfold_common::security::password;
use pinfold_common::{Error, Result};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Maximum time to wait for other password operations.
const QUEUE_DEADLINE: Duration = Duration::from_secs(10);

static TURNS: Semaphore = Semaphore::const_new(1);
/// A hash that is compared with the passwords of unknown users, so that the response time does not reveal which users
/// exist.
static UNKNOWN_USER: LazyLock<String> = LazyLock::new(|| password::hash("unknown").unwrap_or_default());

/// Permission to hash or check one password. The number of parallel operations is limited, because Argon2id needs much
/// memory.
pub struct Turn {
    _permit: SemaphorePermit<'static>,
}

/// Waits until a password may be hashed or checked. Returns `None` if that takes too long.
pub async fn wait_for_turn() -> Option<Turn> {
    let permit = timeout(QUEUE_DEADLINE, TURNS.acquire()).await.ok()?.ok()?;
    Some(Turn { _permit: permit })
}

/// Whether the password matches the hash. `None` stands for the hash of an unknown user, which no password matches.
pub async fn verify(turn: Turn, password: String, hash: Option<String>) -> bool {
    let verified = tokio::task::spawn_blocking(move || {
        let is_right = password::verify(&password, hash.as_deref().unwrap_or_else(|| UNKNOWN_USER.as_str()));
        drop(turn);
        is_right && hash.is_some()
    });
    verified.await.unwrap_or(false)
}

/// Hashes a new password.
pub async fn hash(new: String) -> Result<String> {
    password::check_new(&new)?;
    let turn = wait_for_turn()
        .await
        .ok_or_else(|| Error::unavailable("hash the password: too many other password operations are waiting"))?;
    let hashed = tokio::task::spawn_blocking(move || {
        let hashed = password::hash(&new);
        drop(turn);
        hashed
    });
    hashed.await.map_err(|_| Error::internal("hash the password: the task was cancelled"))?
}
