//! Why an operation has failed.

use pinfold_base::error::root_cause;
use pinfold_base::{Code, Error};

/// Why an operation has failed. The text is for people, and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A problem on this machine, such as a bad argument or an unreadable file.
    #[error("error {action}: {message}")]
    Local { action: String, message: String },
    /// The API could not be reached.
    #[error("{0}")]
    Network(String),
    /// The API returned an error.
    #[error("{0}")]
    Api(Error),
    /// The connection broke during a request.
    #[error("{0}")]
    Broken(Error),
    /// The copies were not complete in time.
    #[error("error waiting for pin status: context deadline exceeded")]
    WaitTimedOut,
    /// The calling program wants to end with this exit code. Only its own callbacks return this.
    #[error("exit code {0}")]
    Exit(u8),
}

pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub fn local(action: impl Into<String>, message: impl ToString) -> Failure {
        Failure::Local { action: action.into(), message: message.to_string() }
    }

    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Failure::Network(_) | Failure::Broken(_) => true,
            Failure::Api(error) => error.code.is_retryable() || error.code == Code::OutcomeUnknown,
            Failure::Local { .. } | Failure::WaitTimedOut | Failure::Exit(_) => false,
        }
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        // Only a local transport error has a source. A status from the server has none.
        let transport = std::error::Error::source(&status).is_some_and(|source| !source.is::<tonic::Status>());
        if transport && status.code() == tonic::Code::Unavailable {
            return Failure::Network(root_cause(&status).to_string());
        }
        if status.code() == tonic::Code::Cancelled && status.message().contains("Timeout") {
            return Failure::Network("no reply within --timeout, so the outcome is unknown".to_owned());
        }
        if transport { Failure::Broken(status.into()) } else { Failure::Api(status.into()) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Api(error)
    }
}
