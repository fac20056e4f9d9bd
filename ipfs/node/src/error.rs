//! The errors of an IPFS node. There is one variant for each case that callers treat differently.

use ipfs_blockstore::StoreError;
use ipfs_network::FetchError;
use ipfs_unixfs::InvalidBlock;
use pinfold_base::{Code, Error};

pub type Result<T, E = NodeError> = std::result::Result<T, E>;

/// An error of an IPFS node. The message names the failed call, and users see it in the `error` field of a pin's
/// status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The node cannot be reached, or closed the connection during a response.
    #[error("{0}")]
    Down(String),
    /// The node accepted the request, but did not respond in time.
    #[error("{0}")]
    Timeout(String),
    /// A pin made no progress for the configured time.
    #[error("{0}")]
    Stalled(String),
    /// No source has a block.
    #[error("{0}")]
    NoProviders(String),
    /// A source is overloaded, or limits the rate of requests. It may have the block.
    #[error("{0}")]
    Busy(String),
    /// A block of a pinned DAG is missing or has the wrong content, and cannot be replaced.
    #[error("{0}")]
    Damaged(String),
    /// The disk is full, or the node's storage limit is reached.
    #[error("{0}")]
    DiskFull(String),
    /// Retrying will not help: the hash or codec is unknown, the block is too large, or its data does not match the
    /// CID.
    #[error("{0}")]
    Refused(String),
    /// A path does not exist.
    #[error("{0}")]
    NotFound(String),
    /// Any other error of the node or its disk.
    #[error("{0}")]
    Other(String),
}

impl NodeError {
    /// Whether the problem affects the whole node and not just one CID. In this case, all work should pause.
    pub fn is_node_trouble(&self) -> bool {
        match self {
            NodeError::Down(_) | NodeError::Timeout(_) | NodeError::DiskFull(_) => true,
            NodeError::Stalled(_)
            | NodeError::Busy(_)
            | NodeError::Damaged(_)
            | NodeError::NoProviders(_)
            | NodeError::Refused(_)
            | NodeError::NotFound(_)
            | NodeError::Other(_) => false,
        }
    }

    /// Puts the failed operation in front of the message.
    pub fn context(self, doing: impl std::fmt::Display) -> NodeError {
        match self {
            NodeError::Down(text) => NodeError::Down(format!("{doing}: {text}")),
            NodeError::Timeout(text) => NodeError::Timeout(format!("{doing}: {text}")),
            NodeError::Stalled(text) => NodeError::Stalled(format!("{doing}: {text}")),
            NodeError::NoProviders(text) => NodeError::NoProviders(format!("{doing}: {text}")),
            NodeError::Busy(text) => NodeError::Busy(format!("{doing}: {text}")),
            NodeError::Damaged(text) => NodeError::Damaged(format!("{doing}: {text}")),
            NodeError::DiskFull(text) => NodeError::DiskFull(format!("{doing}: {text}")),
            NodeError::Refused(text) => NodeError::Refused(format!("{doing}: {text}")),
            NodeError::NotFound(text) => NodeError::NotFound(format!("{doing}: {text}")),
            NodeError::Other(text) => NodeError::Other(format!("{doing}: {text}")),
        }
    }
}

impl From<StoreError> for NodeError {
    fn from(error: StoreError) -> NodeError {
        match error {
            StoreError::Closed(text) => NodeError::Down(text),
            StoreError::Timeout(text) => NodeError::Timeout(text),
            StoreError::DiskFull(text) => NodeError::DiskFull(text),
            StoreError::Refused(text) => NodeError::Refused(text),
            StoreError::Other(text) => NodeError::Other(text),
        }
    }
}

impl From<FetchError> for NodeError {
    fn from(error: FetchError) -> NodeError {
        match error {
            FetchError::Down(text) => NodeError::Down(text),
            FetchError::Timeout(text) => NodeError::Timeout(text),
            FetchError::NoProviders(text) => NodeError::NoProviders(text),
            FetchError::Busy(text) => NodeError::Busy(text),
            FetchError::Refused(text) => NodeError::Refused(text),
            FetchError::Other(text) => NodeError::Other(text),
        }
    }
}

impl From<InvalidBlock> for NodeError {
    fn from(error: InvalidBlock) -> NodeError {
        NodeError::Refused(error.to_string())
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Error {
        let code = match &error {
            NodeError::Down(_) | NodeError::Busy(_) => Code::Unavailable,
            NodeError::Timeout(_) | NodeError::Stalled(_) => Code::OutcomeUnknown,
            NodeError::NoProviders(_) | NodeError::Damaged(_) | NodeError::NotFound(_) => Code::NotFound,
            NodeError::DiskFull(_) => Code::StorageFull,
            NodeError::Refused(_) => Code::Rejected,
            NodeError::Other(_) => Code::Internal,
        };
        Error::new(code, error.to_string())
    }
}
