//! The users and tokens of the cluster, indexed for lookups. Does no I/O.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use pinfold_proto::types::{self, EndedSession};
use ring::hmac;

use super::account::{Account, AccountOrigin, Rights};
use super::user::{ApiToken, Login, Proof};

#[derive(Default)]
pub struct Directory {
    pub accounts: types::Accounts,
    users: HashMap<String, Arc<Account>>,
    /// The position of each token in `accounts.tokens`, by token ID.
    tokens: HashMap<String, usize>,
    /// IDs of the sessions that have been ended.
    ended_sessions: HashSet<String>,
    /// Users whose sessions have all been ended. The value is a Unix time: all sessions that would expire by then are
    /// invalid.
    logged_out: HashMap<String, i64>,
    pub session_key: Option<hmac::Key>,
}

impl Directory {
    /// Indexes a new list of users and tokens. Unchanged users keep their [`Account`], which may remember the password.
    pub fn new(accounts: types::Accounts, previous: Option<&Directory>) -> Directory {
        let users = accounts.users.iter().filter_map(|user| {
            let origin = AccountOrigin::Cluster(user.password_hash.clone());
            let mut new = Account::new(user.name.clone(), Rights::of(user.role())?, origin);
            new.is_suspended = user.suspended;
            let is_same = |known: &&Arc<Account>| {
                known.rights == new.rights && known.origin == new.origin && known.is_suspended == new.is_suspended
            };
            let known = previous.and_then(|previous| previous.users.get(&user.name)).filter(is_same);
            let account = known.cloned().unwrap_or_else(|| Arc::new(new));
            Some((user.name.clone(), account))
        });
        let users = users.collect();
        let tokens = accounts.tokens.iter().enumerate().map(|(at, token)| (token.id.clone(), at)).collect();
        let key = Some(&accounts.session_key).filter(|key| !key.is_empty());
        let session_key = key.map(|key| hmac::Key::new(hmac::HMAC_SHA256, key));
        let ended = accounts.ended_sessions.iter().cloned();
        let (whole_users, single): (Vec<EndedSession>, Vec<EndedSession>) =
            ended.partition(|ended| ended.id.is_empty());
        let logged_out = whole_users.into_iter().map(|ended| (ended.user, ended.end_seconds)).collect();
        let ended_sessions = single.into_iter().map(|ended| ended.id).collect();
        Directory { users, tokens, ended_sessions, logged_out, session_key, accounts }
    }

    /// Whether a session was ended before it expired. `end` is the Unix time at which it expires.
    pub fn has_ended(&self, user: &str, id: &str, end: i64) -> bool {
        self.ended_sessions.contains(id) || self.logged_out.get(user).is_some_and(|latest| end <= *latest)
    }

    pub fn has_users(&self) -> bool {
        !self.accounts.users.is_empty()
    }

    /// The links of a user are valid only while this number stays the same.
    pub fn link_generation(&self, name: &str) -> u64 {
        let user = self.accounts.users.iter().find(|user| user.name == name);
        user.map_or(self.accounts.link_generation, |user| user.link_generation)
    }

    pub fn user(&self, name: &str) -> Option<&Arc<Account>> {
        self.users.get(name)
    }

    /// Returns the owner of a token, and the rights of the token. `None` if the token is invalid.
    pub fn check_token(&self, sent: &ApiToken, now: i64) -> Option<(Arc<Account>, Rights)> {
        let token = self.token(&sent.id, now)?;
        // The comparison need not take constant time, because both values are hashes of random secrets.
        if token.secret_sha256 != sent.secret_sha256() {
            return None;
        }
        let owner = self.user(&token.owner)?;
        Some((owner.clone(), Rights::of_token(token, &owner.rights)?))
    }

    fn token(&self, id: &str, now: i64) -> Option<&types::Token> {
        let token = self.accounts.tokens.get(*self.tokens.get(id)?)?;
        (token.expire_at_seconds == 0 || now < token.expire_at_seconds).then_some(token)
    }

    /// Whether the credentials of a login are still valid, and allow as much as before.
    pub fn still_allows(&self, login: &Login) -> bool {
        let is_same = match &login.account.origin {
            AccountOrigin::Configuration(_) | AccountOrigin::Machine => true,
            AccountOrigin::Cluster(_) => {
                self.user(&login.account.name).is_some_and(|account| Arc::ptr_eq(account, &login.account))
            }
        };
        let is_proven = match &login.proof {
            Proof::ApiToken(id) => self.tokens.contains_key(id),
            Proof::Session { id, end } => !self.has_ended(&login.account.name, id, *end),
            Proof::Password | Proof::Socket => true,
        };
        is_same && is_proven
    }

    /// Whether the credentials of a login have expired. [`still_allows`](Directory::still_allows) ignores this, because
    /// uploads and downloads that have already begun may finish.
    pub fn has_expired(&self, login: &Login, now: i64) -> bool {
        match &login.proof {
            Proof::ApiToken(id) => self.token(id, now).is_none(),
            Proof::Session { end, .. } => *end <= now,
            Proof::Password | Proof::Socket => false,
        }
    }
}
