//! Storage errors. [`Failure`] keeps the first one after which the process must stop.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;

use crate::pinset::Halt;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("{action}: {source}")]
    Sqlite { action: Cow<'static, str>, source: Arc<sqlx::Error> },
    #[error("{action}: {source}")]
    Io { action: &'static str, source: Arc<std::io::Error> },
    /// Data on disk, or received from a peer, is inconsistent.
    #[error("{0}")]
    Damaged(String),
    /// The data is intact, but this release cannot use it.
    #[error("{0}")]
    Refused(String),
    /// The data was written by a later version.
    #[error("{0}")]
    Newer(String),
    /// Another process has the file open.
    #[error("{0}")]
    InUse(String),
    #[error(transparent)]
    Halt(#[from] Halt),
    #[error("the store is closed")]
    Closed,
}

impl Error {
    pub(super) fn sqlite(action: &'static str) -> impl FnOnce(sqlx::Error) -> Error {
        move |source| Error::Sqlite { action: action.into(), source: Arc::new(source) }
    }

    pub(super) fn io(action: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |source| Error::Io { action, source: Arc::new(source) }
    }

    /// Converts an error that occurred when a database was first accessed. If another process has the database open,
    /// the new error says so.
    pub(super) fn at_first_access(self, path: &Path) -> Error {
        match self {
            Error::Sqlite { source, .. } if code(&source) == Some(BUSY) => {
                Error::InUse(format!("{}: another process has this database open; close it there", path.display()))
            }
            other => other.in_file(path),
        }
    }

    /// If the error reports damage, adds the path of the file.
    pub(super) fn in_file(self, path: &Path) -> Error {
        match self {
            Error::Sqlite { action, source } if is_damage(&source) => {
                Error::Damaged(format!("{}: {action}: {source}", path.display()))
            }
            Error::Sqlite { action, source } if !action.contains(&*path.to_string_lossy()) => {
                Error::Sqlite { action: format!("{}: {action}", path.display()).into(), source }
            }
            Error::Damaged(what) if !what.contains(&*path.to_string_lossy()) => {
                Error::Damaged(format!("{}: {what}", path.display()))
            }
            other => other,
        }
    }

    /// Whether there is too little disk space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Error::Io { source, .. } if source.kind() == std::io::ErrorKind::StorageFull)
    }

    /// Whether an inserted row violated a unique constraint.
    pub(super) fn is_unique_violation(&self) -> bool {
        matches!(self, Error::Sqlite { source, .. } if source.as_database_error().is_some_and(|e| e.is_unique_violation()))
    }

    pub(super) fn damaged(what: impl Into<String>) -> Error {
        Error::Damaged(what.into())
    }
}

/// Whether SQLite reports a damaged file. The code `ERROR` counts as well, because correct statements cause it only if
/// the file has unexpected tables.
fn is_damage(error: &sqlx::Error) -> bool {
    matches!(code(error), Some(ERROR | CORRUPT | NOT_A_DATABASE))
}

/// Whether the disk can no longer be trusted after this error.
fn is_disk_failure(error: &sqlx::Error) -> bool {
    matches!(code(error), Some(IO | CORRUPT | NOT_A_DATABASE))
}

const ERROR: u32 = 1;
const BUSY: u32 = 5;
const IO: u32 = 10;
const CORRUPT: u32 = 11;
const NOT_A_DATABASE: u32 = 26;

/// SQLite's primary result code.
fn code(error: &sqlx::Error) -> Option<u32> {
    let code = error.as_database_error()?.code()?.parse::<u32>().ok()?;
    Some(code & 0xff)
}

/// Keeps the first fatal storage error. All clones share it.
#[derive(Clone, Debug)]
pub struct Failure(Arc<watch::Sender<Option<Error>>>);

impl Default for Failure {
    fn default() -> Failure {
        Failure(Arc::new(watch::Sender::new(None)))
    }
}

impl Failure {
    pub fn set(&self, error: &Error) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::error!(%error, "storage failed; this process must stop");
                *first = Some(error.clone());
            }
            is_first
        });
    }

    /// Records an error that occurred while reading `file`, but only if the disk has failed or the file is damaged.
    /// Later reads would then fail as well.
    pub(super) fn set_if_fatal(&self, error: &Error, file: &Path) {
        let Error::Sqlite { source, .. } = error else { return };
        if is_disk_failure(source) {
            self.set(&error.clone().in_file(file));
        }
    }

    pub fn get(&self) -> Option<Error> {
        self.0.borrow().clone()
    }

    /// Waits for the first fatal error.
    pub async fn occurred(&self) -> Error {
        let mut receiver = self.0.subscribe();
        loop {
            if let Some(error) = receiver.borrow_and_update().clone() {
                return error;
            }
            if receiver.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
