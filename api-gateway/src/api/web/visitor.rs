//! The person who uses a page.

use http::Request;
use http::header::HOST;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;

use crate::auth::User;

#[derive(Clone)]
pub struct Visitor {
    pub user: User,
    /// The value that the field `token` of each form must have.
    pub form_token: String,
    /// The host in the address of the page, without the port.
    pub host: String,
}

impl Visitor {
    pub fn may(&self, permission: Permission) -> bool {
        self.user.require_own(permission).is_ok()
    }

    pub fn is_tenant(&self) -> bool {
        self.user.viewer().tenant().is_some()
    }

    /// Fails unless a form comes from a page of this peer.
    pub fn check_form(&self, token: &str) -> Result<()> {
        check_form(&self.form_token, token)
    }
}

pub fn check_form(expected: &str, token: &str) -> Result<()> {
    if token != expected {
        let message = "this form is no longer valid: go back, reload the page, and send it again";
        return Err(Error::new(Code::PermissionDenied, message));
    }
    Ok(())
}

/// Returns the host in the address of the page, without the port.
pub fn host_of(request: &Request<()>) -> String {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = header.and_then(|host| host.parse::<http::uri::Authority>().ok());
    let authority = authority.or_else(|| request.uri().authority().cloned());
    authority.map(|authority| authority.host().to_owned()).unwrap_or_default()
}
