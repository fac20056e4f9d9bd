//! The error type that services exchange, and its mapping to gRPC and HTTP status codes. Each service converts its own
//! errors to this type at its API boundary.

use std::fmt;

use pinfold_proto::consensus::Failure;

/// Error category. Callers must check the code, not the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Code {
    /// The request is malformed. The message names the field.
    InvalidArgument,
    /// The requested object does not exist.
    NotFound,
    /// The request is well-formed but violates a rule. Nothing was changed.
    Rejected,
    /// There are not enough suitable peers for the requested number of copies.
    NotEnoughPeers,
    /// The caller has no valid credentials or certificate.
    Unauthenticated,
    /// The caller is known, but may not make this request.
    PermissionDenied,
    /// The caller is not in this peer's copy of the peerset, which may be out of date. Retryable.
    UnknownMember,
    /// The caller was removed from the cluster. Not retryable.
    Removed,
    /// A temporary problem, such as a missing leader or an unreachable service. Nothing was changed. Retryable.
    Unavailable,
    /// A deadline passed or the connection broke. The request may or may not have taken effect.
    OutcomeUnknown,
    /// A limit is reached, such as the length of a queue. Retryable.
    Exhausted,
    /// The disk is full, or the IPFS node has reached its storage limit.
    StorageFull,
    /// Caller and callee have incompatible wire versions or belong to different clusters, or a peer is too old for the
    /// request.
    Incompatible,
    /// A bug, or a failure of the disk or the IPFS node.
    Internal,
}

impl Code {
    pub const ALL: [Code; 14] = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::Rejected,
        Code::NotEnoughPeers,
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::UnknownMember,
        Code::Removed,
        Code::Unavailable,
        Code::OutcomeUnknown,
        Code::Exhausted,
        Code::StorageFull,
        Code::Incompatible,
        Code::Internal,
    ];

    /// Name in gRPC messages: in the metadata `pinfold-code` and in `Failure.code`.
    pub const fn name(self) -> &'static str {
        match self {
            Code::InvalidArgument => "invalid_argument",
            Code::NotFound => "not_found",
            Code::Rejected => "rejected",
            Code::NotEnoughPeers => "not_enough_peers",
            Code::Unauthenticated => "unauthenticated",
            Code::PermissionDenied => "permission_denied",
            Code::UnknownMember => "unknown_member",
            Code::Removed => "removed",
            Code::Unavailable => "unavailable",
            Code::OutcomeUnknown => "outcome_unknown",
            Code::Exhausted => "exhausted",
            Code::StorageFull => "storage_full",
            Code::Incompatible => "incompatible",
            Code::Internal => "internal",
        }
    }

    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.into_iter().find(|code| code.name() == name)
    }

    pub const fn grpc(self) -> tonic::Code {
        match self {
            Code::InvalidArgument => tonic::Code::InvalidArgument,
            Code::NotFound => tonic::Code::NotFound,
            Code::Rejected | Code::NotEnoughPeers | Code::Incompatible => tonic::Code::FailedPrecondition,
            Code::Unauthenticated => tonic::Code::Unauthenticated,
            Code::PermissionDenied | Code::Removed => tonic::Code::PermissionDenied,
            Code::UnknownMember | Code::Unavailable => tonic::Code::Unavailable,
            Code::OutcomeUnknown => tonic::Code::DeadlineExceeded,
            Code::Exhausted | Code::StorageFull => tonic::Code::ResourceExhausted,
            Code::Internal => tonic::Code::Internal,
        }
    }

    /// Returns the HTTP status. Violated rules and temporary problems have status 500, because clients of IPFS Cluster
    /// rely on it. IPFS Cluster itself never returns 403, 429 or 507.
    pub const fn http(self) -> u16 {
        match self {
            Code::InvalidArgument => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::Exhausted => 429,
            Code::StorageFull => 507,
            Code::Rejected
            | Code::NotEnoughPeers
            | Code::UnknownMember
            | Code::Removed
            | Code::Unavailable
            | Code::OutcomeUnknown
            | Code::Incompatible
            | Code::Internal => 500,
        }
    }

    /// Whether the request had no effect and may succeed if it is repeated unchanged.
    pub const fn is_retryable(self) -> bool {
        match self {
            Code::Unavailable | Code::UnknownMember | Code::Exhausted => true,
            Code::InvalidArgument
            | Code::NotFound
            | Code::Rejected
            | Code::NotEnoughPeers
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::Removed
            | Code::OutcomeUnknown
            | Code::StorageFull
            | Code::Incompatible
            | Code::Internal => false,
        }
    }
}

/// An error code and a human-readable message. Messages name the object and the action, start in lower case and have no
/// full stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    pub code: Code,
    pub message: String,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Error {
        Error::new(Code::InvalidArgument, message)
    }

    pub fn not_found(message: impl Into<String>) -> Error {
        Error::new(Code::NotFound, message)
    }

    pub fn rejected(message: impl Into<String>) -> Error {
        Error::new(Code::Rejected, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Error {
        Error::new(Code::Unavailable, message)
    }

    pub fn outcome_unknown(message: impl Into<String>) -> Error {
        Error::new(Code::OutcomeUnknown, message)
    }

    pub fn internal(message: impl Into<String>) -> Error {
        Error::new(Code::Internal, message)
    }

    /// Prefixes the message with the failed action, as in "join cluster: connection refused".
    pub fn context(self, action: impl fmt::Display) -> Error {
        Error { code: self.code, message: format!("{action}: {}", self.message) }
    }

    /// The error for a CID that is not in the pinset. Clients of IPFS Cluster compare the message, so it must not
    /// change.
    pub fn not_in_pinset() -> Error {
        Error::not_found("pin is not part of the pinset")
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

/// Returns the innermost cause of an error, such as "Connection refused". Errors of HTTP clients need this, because
/// their own message only says that a request failed.
pub fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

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
