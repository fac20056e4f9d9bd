//! The connector's errors, and how they map to the error codes that all services share.

use pinfold_common::{Code, Error};

use crate::node::NodeError;

pub type Result<T, E = ConnectorError> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectorError {
    /// An error of SQLite or of the disk.
    #[error("tracker store: cannot {doing}: {why}")]
    Store { doing: &'static str, why: String },
    /// The database contains a value that this version of the program cannot read.
    #[error("tracker store: {what}; to rebuild the store, stop the connector and delete the folder tracker/")]
    Corrupt { what: String },
    /// The store is shutting down.
    #[error("tracker store: shutting down")]
    Stopping,
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A request that is malformed or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// An error returned by another service.
    #[error(transparent)]
    Service(#[from] Error),
}

impl From<ipfs_blockstore::StoreError> for ConnectorError {
    fn from(error: ipfs_blockstore::StoreError) -> ConnectorError {
        ConnectorError::Node(error.into())
    }
}

impl From<ConnectorError> for Error {
    fn from(error: ConnectorError) -> Error {
        let message = error.to_string();
        match error {
            ConnectorError::Store { .. } | ConnectorError::Corrupt { .. } => Error::internal(message),
            ConnectorError::Stopping => Error::unavailable(message),
            ConnectorError::Node(error) => error.into(),
            ConnectorError::Invalid(_) => Error::new(Code::InvalidArgument, message),
            ConnectorError::Service(error) => error,
        }
    }
}

impl From<ConnectorError> for tonic::Status {
    fn from(error: ConnectorError) -> tonic::Status {
        Error::from(error).into()
    }
}
