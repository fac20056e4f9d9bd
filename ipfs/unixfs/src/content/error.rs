//! Reasons why content cannot be read.

use pinfold_base::ids::shorten;
use pinfold_base::{Cid, Code, Error};

use crate::InvalidBlock;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// A segment of the path does not exist.
    #[error("no link named {:?} under {cid}", shorten(name))]
    NoSuchLink { cid: Box<Cid>, name: String },
    /// The request is not possible for this content.
    #[error("{0}")]
    Unsupported(String),
    #[error(transparent)]
    Invalid(#[from] InvalidBlock),
    /// The source cannot provide a block.
    #[error("{0}")]
    Source(#[from] Error),
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        let message = error.to_string();
        match error {
            ReadError::NoSuchLink { .. } => Error::not_found(message),
            ReadError::Unsupported(_) => Error::invalid(message),
            ReadError::Invalid(_) => Error::new(Code::Rejected, message),
            ReadError::Source(error) => error,
        }
    }
}
