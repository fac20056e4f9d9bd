//! Errors that end this service, with their exit codes. Failed requests use `pinfold_common::Error` instead.

use std::process::ExitCode;

use pinfold_common::program::service::{EXIT_NOT_LEFT, EXIT_REFUSED, EXIT_REMOVED, Fatal};

use crate::pinset::Halt;
use crate::store;

pub const EXIT_FAILURE: u8 = 1;
/// A disk read or write failed.
pub const EXIT_DISK: u8 = 74;
/// Another process uses the state folder.
pub const EXIT_LOCKED: u8 = 75;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data on disk does not match the configuration or the command.
    #[error("{0}")]
    Refused(String),
    /// This peer was removed from its cluster.
    #[error("{0}")]
    Removed(String),
    /// This peer could not leave its cluster and is still a member.
    #[error("{0}")]
    NotLeft(String),
    /// Another process holds the lock of the state folder.
    #[error("error obtaining execution lock: {0}")]
    Locked(String),
    /// A file other than a SQLite database could not be read or written.
    #[error("{0}")]
    Io(String),
    /// A SQLite database or its disk failed. The process must end, because it cannot know which writes reached the
    /// disk.
    #[error("{0}")]
    Store(#[from] store::Error),
    #[error("{0}")]
    Common(#[from] pinfold_common::Error),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Returns the error for a small file that could not be written. Like a database error, it ends the process.
    pub fn disk(error: impl std::fmt::Display) -> Error {
        Error::Io(error.to_string())
    }
}

impl Fatal for Error {
    fn exit_code(&self) -> ExitCode {
        use pinfold_common::Code;
        ExitCode::from(match self {
            Error::Refused(_) => EXIT_REFUSED,
            Error::Removed(_) => EXIT_REMOVED,
            Error::NotLeft(_) => EXIT_NOT_LEFT,
            Error::Locked(_) => EXIT_LOCKED,
            Error::Io(_) => EXIT_DISK,
            Error::Common(error) => match error.code {
                Code::InvalidArgument | Code::Incompatible | Code::Removed => EXIT_REFUSED,
                Code::NotFound
                | Code::Rejected
                | Code::NotEnoughPeers
                | Code::Unauthenticated
                | Code::PermissionDenied
                | Code::UnknownMember
                | Code::Unavailable
                | Code::OutcomeUnknown
                | Code::Exhausted
                | Code::StorageFull
                | Code::OverQuota
                | Code::Internal => EXIT_FAILURE,
            },
            // A restart does not help, because it would find the same data.
            Error::Store(
                store::Error::Refused(_)
                | store::Error::Newer(_)
                | store::Error::Damaged(_)
                | store::Error::Halt(Halt::UnknownCommand { .. }),
            ) => EXIT_REFUSED,
            Error::Store(store::Error::Sqlite { .. } | store::Error::Io { .. }) => EXIT_DISK,
            Error::Store(store::Error::InUse(_)) => EXIT_LOCKED,
            Error::Store(
                store::Error::Halt(Halt::Malformed { .. } | Halt::NotLoaded { .. }) | store::Error::Closed,
            ) => EXIT_FAILURE,
        })
    }
}
