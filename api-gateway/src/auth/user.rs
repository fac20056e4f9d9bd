//! The user who sent a request, and what that user may do.

use std::sync::Arc;

use pinfold_common::pin::MAX_USER_BYTES;
use pinfold_common::{Code, Error, Result};
use pinfold_http::Credential;
use pinfold_proto::{Permission, types};

use super::account::Account;

#[derive(Clone, Debug)]
pub enum User {
    /// Authentication is disabled: every client may do everything.
    Anyone,
    /// The request needs no credentials. The sender has no permissions for any other request.
    Nobody,
    Named(Arc<Login>),
}

/// An authenticated user.
#[derive(Debug)]
pub struct Login {
    pub(super) account: Arc<Account>,
    pub(super) proof: Proof,
    /// The role of the user or of the token, whichever is lower.
    pub(super) permission: Permission,
    /// Whether this peer has recently been in contact with the leader. If not, the credentials may have been revoked,
    /// so they allow only reading.
    pub(super) is_current: bool,
}

impl Login {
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
}

/// An API token as clients send it: `pinfold_<id>_<secret>`.
pub struct ApiToken {
    pub id: String,
    pub secret: String,
}

const TOKEN_PREFIX: &str = "pinfold_";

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
            User::Anyone | User::Nobody => "",
            User::Named(login) => &login.account.name,
        }
    }

    /// Fails unless the user has the permission.
    pub fn require(&self, permission: Permission) -> Result<()> {
        let login = match self {
            User::Anyone => return Ok(()),
            User::Nobody => return Err(Error::new(Code::Unauthenticated, "the request has no credentials")),
            User::Named(login) => login,
        };
        if login.permission < permission {
            let needed = role_name(permission);
            let own = role_name(login.permission);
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
            User::Anyone | User::Nobody | User::Named(_) => self.require(Permission::Admin),
        }
    }

    /// The session of this login, so that it can be ended. `None` if the request has a password or an API token.
    pub fn session(&self) -> Option<types::EndedSession> {
        let User::Named(login) = self else { return None };
        match &login.proof {
            Proof::Session { id, end } => {
                Some(types::EndedSession { user: login.account.name.clone(), id: id.clone(), end_seconds: *end })
            }
            Proof::Password | Proof::ApiToken(_) => None,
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
        let is_admin = login.permission == Permission::Admin;
        let name = &login.account.name;
        // Shorten names that are too long. Only `basic_auth_credentials` can contain such names.
        let end = name.floor_char_boundary(MAX_USER_BYTES);
        Some(types::Requester { user: name[..end].to_owned(), is_admin })
    }

    pub(super) fn credential(&self) -> Credential {
        match self {
            User::Anyone | User::Nobody => Credential::None,
            User::Named(login) => match login.proof {
                Proof::Password => Credential::Password,
                Proof::Session { .. } | Proof::ApiToken(_) => Credential::Token,
            },
        }
    }
}

fn role_name(permission: Permission) -> &'static str {
    match permission {
        Permission::Read => "read",
        Permission::Pin => "pin",
        Permission::Admin => "admin",
    }
}
