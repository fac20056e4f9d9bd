//! The user who sent a request, and what that user may do.

use std::net::IpAddr;
use std::sync::Arc;

use pinfold_common::model::names::payer;
use pinfold_common::model::pin::MAX_USER_BYTES;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::{Code, Error, Result};
use pinfold_http::Credential;
use pinfold_proto::{Permission, types};

use super::account::{Account, Rights};

#[derive(Clone, Debug)]
pub enum User {
    /// Authentication is disabled: every client may do everything.
    Anyone,
    /// There are no users, but a proxy has forwarded the request from another machine. The sender may only read.
    Outsider,
    /// The request needs no credentials. The sender has no permissions for any other request.
    Nobody,
    Named(Arc<Login>),
}

/// An authenticated user.
#[derive(Debug)]
pub struct Login {
    pub(super) account: Arc<Account>,
    pub(super) proof: Proof,
    /// Those of the user or of the token, whichever are lower.
    pub(super) rights: Rights,
    /// Whether this peer has recently been in contact with the leader. If not, the credentials may have been revoked,
    /// so they allow only reading.
    pub(super) is_current: bool,
    /// Where the request has come from. `None` for the local socket.
    pub(super) client: Option<IpAddr>,
}

impl Login {
    pub fn client(&self) -> Option<IpAddr> {
        self.client
    }

    /// Fails if the user's credentials may have been revoked. Must be called before every change.
    fn require_contact(&self) -> Result<()> {
        if self.is_current {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "this peer has lost contact with the cluster, and cannot check whether {:?} may still make changes",
            self.account.name
        )))
    }
}

/// How a user has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    Password,
    /// A token created by `POST /token`. Its session ends at this Unix time.
    Session {
        id: String,
        end: i64,
    },
    /// An API token with this ID.
    ApiToken(String),
    /// The kernel has named the user at the socket in the peer's folder.
    Socket,
}

/// An API token as clients send it: `pinfold_<id>_<secret>`.
pub struct ApiToken {
    pub id: String,
    pub secret: String,
}

const TOKEN_PREFIX: &str = "pinfold_";
const NO_USERS: &str = "a cluster without users accepts no changes that a proxy forwards from other machines; run \
    `ctl user add --role admin <name>` on a peer, or set api.allow_insecure_listen if the proxy checks passwords";

impl ApiToken {
    pub fn parse(text: &str) -> Option<ApiToken> {
        let (id, secret) = text.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
        Some(ApiToken { id: id.to_owned(), secret: secret.to_owned() })
    }

    pub fn text(&self) -> String {
        format!("{TOKEN_PREFIX}{}_{}", self.id, self.secret)
    }

    /// The hash of the secret. The secret is random, so a fast hash without a salt is enough.
    pub fn secret_sha256(&self) -> Vec<u8> {
        ring::digest::digest(&ring::digest::SHA256, self.secret.as_bytes()).as_ref().to_vec()
    }
}

impl User {
    /// The name in logs.
    pub fn name(&self) -> &str {
        match self {
            User::Anyone | User::Outsider | User::Nobody => "",
            User::Named(login) => &login.account.name,
        }
    }

    /// Fails unless the user has the permission for the whole cluster. Tenants never have.
    pub fn require(&self, permission: Permission) -> Result<()> {
        if self.require_own(permission)?.tenant().is_some() {
            return Err(denied("a tenant sees only its own pins, names and usage; this request is about the cluster"));
        }
        Ok(())
    }

    /// For operations that show each user only what the result allows.
    pub fn require_own(&self, permission: Permission) -> Result<Viewer> {
        self.require_role(permission)?;
        match self {
            User::Named(login) if permission > Permission::Read && !login.rights.names.is_empty() => {
                Err(only_publishes(&login.rights.names))
            }
            User::Anyone | User::Outsider | User::Nobody | User::Named(_) => Ok(self.viewer()),
        }
    }

    /// Fails unless the credentials allow new versions of this name. Whose name it is, is not checked here.
    pub fn require_publisher(&self, name: &str) -> Result<()> {
        self.require_role(Permission::Pin)?;
        let User::Named(login) = self else { return Ok(()) };
        let names = &login.rights.names;
        if names.is_empty() || names.iter().any(|own| own == name) { Ok(()) } else { Err(only_publishes(names)) }
    }

    /// Fails unless the user is an administrator, or has logged in with a password or a session.
    pub fn require_admin_or_person(&self) -> Result<()> {
        match self {
            User::Named(login) if !matches!(login.proof, Proof::ApiToken(_)) => login.require_contact(),
            User::Anyone | User::Outsider | User::Nobody | User::Named(_) => self
                .require(Permission::Admin)
                .map_err(|error| error.context("to manage your tokens, log in with your password instead of a token")),
        }
    }

    pub fn is_admin(&self) -> bool {
        match self {
            User::Anyone => true,
            User::Outsider | User::Nobody => false,
            User::Named(login) => login.rights.permission == Permission::Admin,
        }
    }

    pub fn viewer(&self) -> Viewer {
        match self.requester() {
            None => Viewer::Anonymous,
            Some(requester) if requester.is_tenant => Viewer::Tenant(requester.user),
            Some(requester) => Viewer::User(requester.user),
        }
    }

    /// The check with which an API refuses a request before it reads it. Each operation has a stricter one.
    pub fn require_role(&self, permission: Permission) -> Result<()> {
        let login = match self {
            User::Anyone => return Ok(()),
            User::Outsider if permission == Permission::Read => return Ok(()),
            User::Outsider => return Err(denied(NO_USERS)),
            User::Nobody => return Err(Error::new(Code::Unauthenticated, "the request has no credentials")),
            User::Named(login) => login,
        };
        let rights = &login.rights;
        if rights.permission < permission {
            let needed = role_name(permission);
            let is_full_tenant = rights.is_tenant && rights.permission == Permission::Pin;
            let own = if is_full_tenant { "tenant" } else { role_name(rights.permission) };
            return Err(Error::new(
                Code::PermissionDenied,
                format!(
                    "the request needs the role {needed}, but this login of {:?} has the role {own}",
                    login.account.name
                ),
            ));
        }
        if permission > Permission::Read { login.require_contact() } else { Ok(()) }
    }

    /// Fails unless the user is an administrator, or has logged in with the password of the account `name`.
    pub fn require_admin_or_self(&self, name: &str) -> Result<()> {
        match self {
            User::Named(login) if login.account.name == name && login.proof == Proof::Password => {
                login.require_contact()
            }
            User::Anyone | User::Outsider | User::Nobody | User::Named(_) => self.require(Permission::Admin),
        }
    }

    /// The session of this login, so that it can be ended. `None` if the request has a password or an API token.
    pub fn session(&self) -> Option<types::EndedSession> {
        let User::Named(login) = self else { return None };
        match &login.proof {
            Proof::Session { id, end } => {
                Some(types::EndedSession { user: login.account.name.clone(), id: id.clone(), end_seconds: *end })
            }
            Proof::Password | Proof::ApiToken(_) | Proof::Socket => None,
        }
    }

    /// Makes an idempotency key unique to the user, because different users may choose the same key.
    pub fn own_key(&self, key: Vec<u8>) -> Vec<u8> {
        let User::Named(login) = self else { return key };
        if key.is_empty() {
            return key;
        }
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        hash.update(&(login.account.name.len() as u64).to_be_bytes());
        hash.update(login.account.name.as_bytes());
        hash.update(&key);
        hash.finish().as_ref().to_vec()
    }

    /// Describes the user to consensus-svc, which records who owns a pin.
    pub fn requester(&self) -> Option<types::Requester> {
        let User::Named(login) = self else { return None };
        let name = &login.account.name;
        // Shorten names that are too long. Only `basic_auth_credentials` can contain such names.
        let end = name.floor_char_boundary(MAX_USER_BYTES);
        Some(types::Requester {
            user: name[..end].to_owned(),
            is_admin: self.is_admin(),
            is_tenant: login.rights.is_tenant,
        })
    }

    /// Returns in whose name a request is made. `named` is the user that the request itself names.
    pub fn acting_for(&self, named: Option<&types::Requester>) -> Result<Option<types::Requester>> {
        let Some(named) = named else { return Ok(self.requester()) };
        if named.user != self.name() {
            self.require(Permission::Admin)?;
        }
        if named.user.len() > MAX_USER_BYTES || named.user != payer(&named.user) {
            return Err(Error::invalid("owner: not the name of a user"));
        }
        // As a tenant's, the request neither changes those of others nor inherits from them.
        Ok(Some(types::Requester { user: named.user.clone(), is_admin: false, is_tenant: true }))
    }

    pub(super) fn credential(&self) -> Credential {
        match self {
            User::Anyone | User::Outsider | User::Nobody => Credential::None,
            User::Named(login) => match login.proof {
                Proof::Password => Credential::Password,
                Proof::Session { .. } | Proof::ApiToken(_) | Proof::Socket => Credential::Token,
            },
        }
    }
}

fn denied(why: impl Into<String>) -> Error {
    Error::new(Code::PermissionDenied, why)
}

fn only_publishes(names: &[String]) -> Error {
    denied(format!("this token can only publish {}", names.join(", ")))
}

fn role_name(permission: Permission) -> &'static str {
    match permission {
        Permission::Read => "read",
        Permission::Pin => "pin",
        Permission::Admin => "admin",
    }
}
