//! Parses the `Authorization` header of a request, or the metadata of a gRPC call. Pure functions.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use pinfold_common::Code;

use super::user::ApiToken;

/// Maximum size of an `Authorization` header.
const MAX_AUTHORIZATION_BYTES: usize = 4096;

/// Credentials that have not been checked yet.
pub enum Presented<'a> {
    Password {
        user: String,
        password: String,
    },
    /// A token created by `POST /token`.
    Session(&'a str),
    ApiToken(ApiToken),
}

impl Presented<'_> {
    /// Recognises whether a token is an API token or was created by `POST /token`.
    pub fn token(text: &str) -> Presented<'_> {
        ApiToken::parse(text).map_or(Presented::Session(text), Presented::ApiToken)
    }
}

/// Why credentials are rejected. The response depends on the reason, as in IPFS Cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    NothingSent,
    BadPassword,
    BadToken,
    /// The credentials are right, but their user is suspended.
    Suspended,
    /// More than one `Authorization` header.
    Ambiguous,
    /// Too many wrong passwords. The client must wait for this time before it can try again.
    TooManyAttempts(Duration),
    /// The users are not known yet, or too many passwords are being checked.
    TryAgain,
}

impl Denied {
    pub const fn message(self) -> &'static str {
        match self {
            Denied::NothingSent => "unauthorized: no auth provided",
            Denied::BadPassword => "unauthorized: access denied",
            Denied::BadToken => "unauthorized: invalid token",
            Denied::Suspended => "this account is suspended; ask an administrator of the cluster",
            Denied::Ambiguous => "more than one Authorization header",
            Denied::TooManyAttempts(_) => "too many wrong passwords; try again later",
            Denied::TryAgain => "the credentials cannot be checked now; try again",
        }
    }

    pub const fn code(self) -> Code {
        match self {
            Denied::NothingSent | Denied::BadPassword | Denied::BadToken | Denied::Ambiguous => Code::Unauthenticated,
            Denied::Suspended => Code::PermissionDenied,
            Denied::TooManyAttempts(_) => Code::Exhausted,
            Denied::TryAgain => Code::Unavailable,
        }
    }

    /// The status of an HTTP response. gRPC uses [`Denied::code`].
    pub const fn status(self) -> StatusCode {
        match self {
            Denied::NothingSent | Denied::BadPassword | Denied::BadToken => StatusCode::UNAUTHORIZED,
            Denied::Suspended => StatusCode::FORBIDDEN,
            Denied::Ambiguous => StatusCode::BAD_REQUEST,
            Denied::TooManyAttempts(_) => StatusCode::TOO_MANY_REQUESTS,
            Denied::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// When the client may try again. `None` if other credentials are needed.
    pub fn retry_after_seconds(self) -> Option<u64> {
        match self {
            Denied::TooManyAttempts(delay) => Some(delay.as_secs() + 1),
            Denied::TryAgain => Some(1),
            Denied::NothingSent | Denied::BadPassword | Denied::BadToken | Denied::Ambiguous | Denied::Suspended => {
                None
            }
        }
    }

    /// The values of the `WWW-Authenticate` headers.
    pub const fn challenges(self) -> &'static [&'static str] {
        const BASIC: &str = "Basic realm=\"Restricted IPFS Cluster API\"";
        match self {
            Denied::NothingSent => &["Bearer realm=\"Restricted IPFS Cluster API\"", BASIC],
            Denied::BadPassword => &[BASIC],
            Denied::BadToken => &["Bearer realm=\"Restricted IPFS Cluster API\", error=\"invalid_token\""],
            Denied::Ambiguous | Denied::Suspended | Denied::TooManyAttempts(_) | Denied::TryAgain => &[],
        }
    }
}

pub fn parse(headers: &HeaderMap) -> Result<Presented<'_>, Denied> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next().ok_or(Denied::NothingSent)?;
    if values.next().is_some() {
        return Err(Denied::Ambiguous);
    }
    let value = value.to_str().map_err(|_| Denied::NothingSent)?;
    if value.len() > MAX_AUTHORIZATION_BYTES {
        return Err(Denied::NothingSent);
    }
    let (scheme, rest) = value.split_once(' ').ok_or(Denied::NothingSent)?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("basic") {
        let decoded = STANDARD.decode(rest).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let decoded = decoded.ok_or(Denied::NothingSent)?;
        let (user, password) = decoded.split_once(':').ok_or(Denied::NothingSent)?;
        if user.is_empty() || password.is_empty() {
            return Err(Denied::BadPassword);
        }
        Ok(Presented::Password { user: user.to_owned(), password: password.to_owned() })
    } else if scheme.eq_ignore_ascii_case("bearer") {
        Ok(Presented::token(rest))
    } else {
        Err(Denied::NothingSent)
    }
}
