//! Why a source has not returned a block.

pub type Result<T, E = FetchError> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The source cannot be reached, or its response is unusable.
    #[error("{0}")]
    Down(String),
    #[error("{0}")]
    Timeout(String),
    /// All nodes have answered, and none has the block.
    #[error("{0}")]
    NoProviders(String),
    /// The source is overloaded, or limits the rate of requests. It may have the block.
    #[error("{0}")]
    Busy(String),
    /// The data does not match the CID, or the source is not configured correctly.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Other(String),
}
