//! The error type that services exchange, and its mapping to HTTP status codes. Each service converts its own
//! errors to this type at its API boundary.

use std::fmt;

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
    /// The request would exceed the quota of its user.
    OverQuota,
    /// Caller and callee have incompatible wire versions or belong to different clusters, or a peer is too old for the
    /// request.
    Incompatible,
    /// A bug, or a failure of the disk or the IPFS node.
    Internal,
}

impl Code {
    pub const ALL: [Code; 15] = [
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
        Code::OverQuota,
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
            Code::OverQuota => "over_quota",
            Code::Incompatible => "incompatible",
            Code::Internal => "internal",
        }
    }

    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.into_iter().find(|code| code.name() == name)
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
            Code::StorageFull | Code::OverQuota => 507,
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
            | Code::OverQuota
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

/// Returns the innermost cause of an error, such as "Connection refused". Errors of HTTP clients need this, because
/// their own message only says that a request failed.
pub fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}
