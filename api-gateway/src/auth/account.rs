//! A user of the API. Checking a password with Argon2id is slow, so an [`Account`] remembers the password after a
//! successful check. When a user is changed, a new [`Account`] replaces the old one, and remembers no password yet.

use std::fmt;
use std::sync::LazyLock;

use parking_lot::Mutex;
use pinfold_proto::Permission;
use pinfold_proto::types::{Role, Token};
use ring::hmac;
use ring::rand::SystemRandom;

/// Key for the HMACs by which passwords are remembered and compared in constant time. If no random key can be
/// generated, a fixed key is used, which only weakens the protection against timing attacks.
static REMEMBERED: LazyLock<hmac::Key> = LazyLock::new(|| {
    hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
        .unwrap_or_else(|_| hmac::Key::new(hmac::HMAC_SHA256, &[0; 32]))
});

/// What a user or a token may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    pub permission: Permission,
    /// Sees nothing of other users, or of the cluster as a whole.
    pub is_tenant: bool,
    /// If not empty, the only change that is allowed is to publish these names.
    pub names: Vec<String>,
}

impl Rights {
    pub const ADMIN: Rights = Rights { permission: Permission::Admin, is_tenant: false, names: Vec::new() };

    /// `None` if the role is unknown.
    pub fn of(role: Role) -> Option<Rights> {
        let permission = match role {
            Role::Unspecified => return None,
            Role::Read => Permission::Read,
            Role::Pin | Role::Tenant => Permission::Pin,
            Role::Admin => Permission::Admin,
        };
        Some(Rights { permission, is_tenant: role == Role::Tenant, names: Vec::new() })
    }

    /// A token never allows more than its owner's role.
    pub fn of_token(token: &Token, owner: &Rights) -> Option<Rights> {
        let own = Rights::of(token.role())?;
        Some(Rights {
            permission: own.permission.min(owner.permission),
            is_tenant: own.is_tenant || owner.is_tenant,
            names: token.names.clone(),
        })
    }
}

pub struct Account {
    pub name: String,
    pub rights: Rights,
    pub is_suspended: bool,
    pub origin: AccountOrigin,
    /// HMAC of the right password, once it is known.
    remembered: Mutex<Option<hmac::Tag>>,
}

/// Where an account is defined.
#[derive(Clone, PartialEq, Eq)]
pub enum AccountOrigin {
    /// A user in `basic_auth_credentials` of this peer, with the password.
    Configuration(String),
    /// A user of the cluster, with the hash of the password.
    Cluster(String),
    /// A user of the operating system.
    Machine,
}

/// Leaves out the secrets.
impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("name", &self.name).field("rights", &self.rights).finish_non_exhaustive()
    }
}

impl AccountOrigin {
    pub fn password_hash(&self) -> Option<&str> {
        match self {
            AccountOrigin::Configuration(_) | AccountOrigin::Machine => None,
            AccountOrigin::Cluster(hash) => Some(hash),
        }
    }
}

impl Account {
    pub fn new(name: String, rights: Rights, origin: AccountOrigin) -> Account {
        let known = match &origin {
            AccountOrigin::Configuration(password) => Some(hmac::sign(&REMEMBERED, password.as_bytes())),
            AccountOrigin::Cluster(_) | AccountOrigin::Machine => None,
        };
        Account { name, rights, is_suspended: false, origin, remembered: Mutex::new(known) }
    }

    /// Whether this is the remembered password.
    pub fn remembers(&self, password: &str) -> bool {
        let remembered = *self.remembered.lock();
        remembered.is_some_and(|tag| hmac::verify(&REMEMBERED, password.as_bytes(), tag.as_ref()).is_ok())
    }

    pub fn remember(&self, password: &str) {
        *self.remembered.lock() = Some(hmac::sign(&REMEMBERED, password.as_bytes()));
    }

    /// Returns an HMAC of the account and its current password.
    pub fn fingerprint(&self, key: &hmac::Key) -> String {
        let (kind, secret) = match &self.origin {
            AccountOrigin::Configuration(password) => ("configuration", password.as_str()),
            AccountOrigin::Cluster(hash) => ("cluster", hash.as_str()),
            AccountOrigin::Machine => ("machine", ""),
        };
        let mut context = hmac::Context::with_key(key);
        for part in [kind, &self.name, secret] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part.as_bytes());
        }
        hex::encode(&context.sign().as_ref()[..16])
    }
}
