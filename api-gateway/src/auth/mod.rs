//! Authentication and authorisation of requests.
//!
//! A request has a password or a token in its `Authorization` header ([`header`]). Users and tokens are part of the
//! cluster's state; consensus-svc streams them to each gateway ([`follower`]), which checks requests without asking
//! other services ([`credentials`]). Users in `basic_auth_credentials` are administrators of this peer only, like
//! the [`local`] users who reach the socket in its folder.

mod account;
mod attempts;
mod credentials;
mod directory;
mod failure_log;
mod follower;
mod header;
pub mod links;
mod local;
mod outsiders;
mod passwords;
mod sessions;
#[cfg(test)]
mod tests;
mod user;

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::Request;
use pinfold_common::{Code, Error, Result};
use pinfold_http::{BrowserPolicy, ClientAddress, Credential, Forwarded, Refusal as BrowserRefusal};

pub use credentials::Credentials;
pub use directory::Directory;
pub use follower::Accounts;
pub use header::{Denied, Presented};
pub use outsiders::Outsiders;
pub use passwords::hash as hash_password;
pub use user::{ApiToken, User};

/// Decides which requests reach an API: checks the credentials, and rejects browser requests from other websites.
pub struct AccessControl {
    pub credentials: Arc<Credentials>,
    pub browsers: BrowserPolicy,
    pub outsiders: Arc<Outsiders>,
}

/// Whether a request needs credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The request changes nothing and reveals nothing, so any client may send it, with any host name.
    Open,
    Restricted,
}

/// Why a request is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Denied(Denied),
    Browser(BrowserRefusal),
}

impl AccessControl {
    pub async fn admit(&self, request: &Request<()>, access: Access) -> Result<User, Refusal> {
        if access == Access::Open {
            return Ok(User::Nobody);
        }
        if let Some(name) = local::administrator(request) {
            return Ok(self.credentials.local_administrator(name));
        }
        let user = self.credentials.check(request.headers(), self.client(request)).await.map_err(Refusal::Denied)?;
        self.browsers.check(request, user.credential()).map_err(Refusal::Browser)?;
        Ok(self.unless_outsider(user, request))
    }

    /// Like [`admit`](AccessControl::admit), for a request of the web page, whose credentials are in a cookie or a
    /// form.
    pub async fn admit_page(
        &self,
        request: &Request<()>,
        presented: Result<Presented<'_>, Denied>,
    ) -> Result<User, Refusal> {
        let user = self.credentials.verify(presented, self.client(request)).await.map_err(Refusal::Denied)?;
        let credential = match user.credential() {
            Credential::None => Credential::None,
            // Check cookies like passwords, because browsers may add both to requests from foreign pages.
            Credential::Password | Credential::Token => Credential::Password,
        };
        self.browsers.check(request, credential).map_err(Refusal::Browser)?;
        Ok(self.unless_outsider(user, request))
    }

    /// Completes when the user's credentials are revoked. Returns `None` if they cannot be revoked.
    pub fn revocation(&self, user: &User) -> Option<BoxFuture<'static, ()>> {
        self.credentials.revocation(user)
    }

    fn client(&self, request: &Request<()>) -> Option<IpAddr> {
        match request.extensions().get::<Forwarded>() {
            // Without users, it makes no difference whether a proxy is trusted.
            Some(forwarded) if !self.credentials.has_users() => Some(forwarded.proxy),
            Some(_) | None => request.extensions().get().map(|ClientAddress(address)| *address),
        }
    }

    fn unless_outsider(&self, user: User, request: &Request<()>) -> User {
        let is_far = request.extensions().get::<Forwarded>().is_some_and(|forwarded| forwarded.is_from_other_machine);
        if is_far && matches!(user, User::Anyone) { self.outsiders.admit() } else { user }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::Denied(denied) => Error::new(denied.code(), denied.message()),
            Refusal::Browser(refusal) => Error::new(Code::PermissionDenied, refusal.to_string()),
        }
    }
}
