//! Converts errors to and from the statuses of gRPC.

use crate::{Code, Error};

impl Code {
    pub const fn grpc(self) -> tonic::Code {
        match self {
            Code::InvalidArgument => tonic::Code::InvalidArgument,
            Code::NotFound => tonic::Code::NotFound,
            Code::Rejected | Code::NotEnoughPeers | Code::Incompatible => tonic::Code::FailedPrecondition,
            Code::Unauthenticated => tonic::Code::Unauthenticated,
            Code::PermissionDenied | Code::Removed => tonic::Code::PermissionDenied,
            Code::UnknownMember | Code::Unavailable => tonic::Code::Unavailable,
            Code::OutcomeUnknown => tonic::Code::DeadlineExceeded,
            Code::Exhausted | Code::StorageFull | Code::OverQuota => tonic::Code::ResourceExhausted,
            Code::Internal => tonic::Code::Internal,
        }
    }
}

/// Metadata key for [`Code::name`], because gRPC has fewer status codes than there are [`Code`]s.
const CODE_KEY: &str = "pinfold-code";

impl From<Error> for tonic::Status {
    fn from(error: Error) -> tonic::Status {
        let mut status = tonic::Status::new(error.code.grpc(), error.message);
        status.metadata_mut().insert(CODE_KEY, tonic::metadata::MetadataValue::from_static(error.code.name()));
        status
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Error {
        let named = status.metadata().get(CODE_KEY).and_then(|value| value.to_str().ok()).and_then(Code::from_name);
        let code = named.unwrap_or(match status.code() {
            tonic::Code::InvalidArgument | tonic::Code::OutOfRange => Code::InvalidArgument,
            tonic::Code::NotFound => Code::NotFound,
            tonic::Code::Unauthenticated => Code::Unauthenticated,
            tonic::Code::PermissionDenied => Code::PermissionDenied,
            tonic::Code::Unavailable => Code::Unavailable,
            tonic::Code::ResourceExhausted => Code::Exhausted,
            tonic::Code::FailedPrecondition | tonic::Code::AlreadyExists => Code::Rejected,
            // The gRPC library also uses these codes when the client times out, so the server may have handled the
            // request.
            tonic::Code::Cancelled | tonic::Code::DeadlineExceeded | tonic::Code::Aborted | tonic::Code::Unknown => {
                Code::OutcomeUnknown
            }
            tonic::Code::Unimplemented => Code::Incompatible,
            tonic::Code::Ok | tonic::Code::Internal | tonic::Code::DataLoss => Code::Internal,
        });
        let message = match status.message() {
            "" if code == Code::Incompatible => "the server does not know this request: install a newer release there",
            message => message,
        };
        Error { code, message: message.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_survive_the_conversion_to_a_grpc_status() {
        for code in Code::ALL {
            let error = Error::new(code, "open log store: read header");
            assert_eq!(Error::from(tonic::Status::from(error.clone())), error);
            assert_eq!(Code::from_name(code.name()), Some(code));
        }
    }

    #[test]
    fn a_request_that_an_older_server_does_not_know_is_explained() {
        let error = Error::from(tonic::Status::unimplemented(""));
        assert!(error.code == Code::Incompatible && error.message.contains("newer release"), "{error}");
    }
}
