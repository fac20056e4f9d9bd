//! Reasons why an edit cannot be applied.

use bytes::Bytes;
use pinfold_base::Error;
use pinfold_base::ids::shorten;

use super::{MAX_MERGED_ENTRIES, Path};
use crate::InvalidBlock;
use crate::content::ReadError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    #[error("{:?} does not exist", path_text(.0))]
    Missing(Path),
    #[error("the folder {:?} does not exist", path_text(.0))]
    NoParent(Path),
    #[error("{:?} exists already", path_text(.0))]
    Exists(Path),
    #[error("{:?} is no folder", path_text(.0))]
    NotFolder(Path),
    #[error("{:?} is a folder", path_text(.0))]
    IsFolder(Path),
    /// A condition does not hold.
    #[error("{:?} has changed in the meantime", path_text(.0))]
    Changed(Path),
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A path for a message.
pub fn path_text(path: &[Bytes]) -> String {
    shorten(&format!("/{}", String::from_utf8_lossy(&path.join(&b'/'))))
}

pub(super) fn too_large() -> EditError {
    EditError::Invalid(format!(
        "the edit touches too many folders, or merges more than {MAX_MERGED_ENTRIES} entries; split it into several"
    ))
}

impl From<InvalidBlock> for EditError {
    fn from(error: InvalidBlock) -> EditError {
        EditError::Read(error.into())
    }
}

impl From<Error> for EditError {
    fn from(error: Error) -> EditError {
        EditError::Read(error.into())
    }
}

impl From<EditError> for Error {
    fn from(error: EditError) -> Error {
        let message = error.to_string();
        match error {
            EditError::Missing(_) | EditError::NoParent(_) => Error::not_found(message),
            EditError::Exists(_) | EditError::NotFolder(_) | EditError::IsFolder(_) | EditError::Changed(_) => {
                Error::rejected(message)
            }
            EditError::Invalid(_) => Error::invalid(message),
            EditError::Read(error) => error.into(),
        }
    }
}
