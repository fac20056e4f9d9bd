//! Conversions between messages and the basic types.

use pinfold_base::time::Timestamp;
use pinfold_base::{Code, Error};

use crate::consensus::Failure;
use crate::types;

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { code: error.code.name().to_owned(), message: error.message }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::new(Code::from_name(&failure.code).unwrap_or(Code::Internal), failure.message)
    }
}

impl From<types::Time> for Timestamp {
    fn from(time: types::Time) -> Timestamp {
        Timestamp { seconds: time.seconds, nanos: time.nanos.min(999_999_999) }
    }
}

impl From<Timestamp> for types::Time {
    fn from(time: Timestamp) -> types::Time {
        types::Time { seconds: time.seconds, nanos: time.nanos }
    }
}
