//! The errors of the block store.

use std::io;

pub type Result<T, E = StoreError> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("{0}")]
    Closed(String),
    #[error("{0}")]
    Timeout(String),
    /// The disk is full, or the storage limit is reached.
    #[error("{0}")]
    DiskFull(String),
    /// Retrying will not help.
    #[error("{0}")]
    Refused(String),
    /// Any other error of the disk or the index.
    #[error("{0}")]
    Other(String),
}

impl StoreError {
    /// Converts an error of the disk. `doing` begins the message.
    pub fn of_disk(doing: &str, error: &io::Error) -> StoreError {
        crate::disk_errors().notify_one();
        let text = format!("{doing}: {error}");
        if is_full(error) { StoreError::DiskFull(text) } else { StoreError::Other(text) }
    }
}

/// Whether there is no space left, or the user's quota is used up.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
