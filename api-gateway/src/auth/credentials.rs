//! Checks passwords and tokens. If there are neither users in the cluster nor `basic_auth_credentials`, authentication
//! is disabled.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::HeaderMap;
use parking_lot::Mutex;
use pinfold_common::security::password::MAX_SESSION_SECONDS;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;

use super::account::{Account, AccountOrigin, Rights};
use super::attempts::Attempts;
use super::directory::Directory;
use super::failure_log::FailureLog;
use super::follower::Accounts;
use super::header::{self, Denied, Presented};
use super::links::Sealed;
use super::links::{self, Issuer, Link};
use super::user::{Login, Proof, User};
use super::{passwords, sessions};
use crate::config::Anonymous;

/// The address that is used for clients whose real address is unknown.
const UNKNOWN_CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
/// An invalid upload link may have to wait this long too.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);

pub struct Credentials {
    /// The users in `basic_auth_credentials`; `None` if it is not set.
    configured: Option<BTreeMap<String, Arc<Account>>>,
    anonymous: Anonymous,
    accounts: Arc<Accounts>,
    attempts: Mutex<Attempts>,
    failures: FailureLog,
}

impl Credentials {
    pub fn new(
        configured: Option<BTreeMap<String, String>>,
        anonymous: Anonymous,
        accounts: Arc<Accounts>,
    ) -> Credentials {
        let administrator = |(name, password): (String, String)| {
            let account = Account::new(name.clone(), Rights::ADMIN, AccountOrigin::Configuration(password));
            (name, Arc::new(account))
        };
        let configured = configured.map(|users| users.into_iter().map(administrator).collect());
        Credentials { configured, anonymous, accounts, attempts: Mutex::default(), failures: FailureLog::default() }
    }

    /// Checks the `Authorization` header of a request, or the metadata of a gRPC call.
    pub async fn check(&self, headers: &HeaderMap, client: Option<IpAddr>) -> Result<User, Denied> {
        self.verify(header::parse(headers), client).await
    }

    /// Checks credentials. While there are no users, requests need no credentials.
    pub async fn verify(
        &self,
        presented: Result<Presented<'_>, Denied>,
        client: Option<IpAddr>,
    ) -> Result<User, Denied> {
        let directory = self.accounts.current();
        if self.configured.is_none() {
            match &directory {
                None => return Err(Denied::TryAgain),
                Some(directory) if !directory.has_users() => return self.without_users(client),
                Some(_) => {}
            }
        }
        let client = client.unwrap_or(UNKNOWN_CLIENT);
        let (name, checked) = match presented? {
            Presented::Password { user, password } => {
                let checked = self.check_password(&user, &password, directory.as_deref(), client).await;
                (user, checked.map(|account| (account.rights.clone(), account, Proof::Password)))
            }
            Presented::Session(token) => (String::new(), self.check_session(token, directory.as_deref())),
            Presented::ApiToken(token) => {
                let checked = match &directory {
                    Some(known) => known.check_token(&token, Timestamp::now().seconds).ok_or(Denied::BadToken),
                    None => Err(Denied::TryAgain),
                };
                let proof = Proof::ApiToken(token.id.clone());
                (token.id, checked.map(|(account, rights)| (rights, account, proof)))
            }
        };
        let checked = checked.and_then(|found| if found.1.is_suspended { Err(Denied::Suspended) } else { Ok(found) });
        let (rights, account, proof) = checked.inspect_err(|denied| self.failures.record(client, &name, *denied))?;
        let is_current = !is_revocable(&account, &proof) || self.accounts.is_current();
        Ok(User::Named(Arc::new(Login { account, proof, rights, is_current, client: Some(client) })))
    }

    /// While there are no users, pins have no owner, so a local administrator has no name either.
    pub fn local_administrator(&self, name: String) -> User {
        if !self.has_users() {
            return User::Anyone;
        }
        let account = Arc::new(Account::new(name, Rights::ADMIN, AccountOrigin::Machine));
        User::Named(Arc::new(Login {
            account,
            proof: Proof::Socket,
            rights: Rights::ADMIN,
            is_current: true,
            client: None,
        }))
    }

    /// Whether there are any users. Also true while this gateway does not know the cluster's users yet.
    pub fn has_users(&self) -> bool {
        self.configured.is_some() || self.accounts.current().is_none_or(|directory| directory.has_users())
    }

    /// While there are no users, clients on this machine may do everything, for example add the first user. Other
    /// clients may do so only if the configuration allows it.
    fn without_users(&self, client: Option<IpAddr>) -> Result<User, Denied> {
        let is_local = client.is_none_or(|client| client.to_canonical().is_loopback());
        match self.anonymous {
            Anonymous::FromThisMachine if !is_local => Err(Denied::NothingSent),
            Anonymous::FromThisMachine | Anonymous::FromEverywhere => Ok(User::Anyone),
        }
    }

    /// The accounts with this name: the configuration and the cluster may each have one.
    fn accounts_of<'a>(
        &'a self,
        name: &'a str,
        directory: Option<&'a Directory>,
    ) -> impl Iterator<Item = &'a Arc<Account>> {
        let configured = self.configured.as_ref().and_then(|users| users.get(name));
        configured.into_iter().chain(directory.and_then(|directory| directory.user(name)))
    }

    async fn check_password(
        &self,
        user: &str,
        password: &str,
        directory: Option<&Directory>,
        client: IpAddr,
    ) -> Result<Arc<Account>, Denied> {
        let may_try = || match self.attempts.lock().delay(client, user, Instant::now()) {
            Some(delay) => Err(Denied::TooManyAttempts(delay)),
            None => Ok(()),
        };
        let remembered = || self.accounts_of(user, directory).find(|account| account.remembers(password)).cloned();
        may_try()?;
        if let Some(account) = remembered() {
            return Ok(account);
        }
        if let Some(directory) = directory.filter(|directory| directory.has_users()) {
            let turn = passwords::wait_for_turn().await.ok_or(Denied::TryAgain)?;
            // While this request waited, another one may have checked the same password, or used up the attempts.
            may_try()?;
            if let Some(account) = remembered() {
                return Ok(account);
            }
            let account = directory.user(user);
            let hash = account.and_then(|account| account.origin.password_hash()).map(str::to_owned);
            if passwords::verify(turn, password.to_owned(), hash).await
                && let Some(account) = account
            {
                account.remember(password);
                return Ok(account.clone());
            }
        }
        self.attempts.lock().record_failure(client, user, Instant::now());
        Err(Denied::BadPassword)
    }

    fn check_session(
        &self,
        token: &str,
        directory: Option<&Directory>,
    ) -> Result<(Rights, Arc<Account>, Proof), Denied> {
        let found = directory.and_then(|directory| {
            let key = directory.session_key.as_ref()?;
            let claims = sessions::verify(key, token, Timestamp::now().seconds)?;
            if directory.has_ended(&claims.iss, &claims.jti, claims.exp) {
                return None;
            }
            let mut accounts = self.accounts_of(&claims.iss, Some(directory));
            let account = accounts.find(|account| account.fingerprint(key) == claims.account)?;
            Some((account.rights.clone(), account.clone(), Proof::Session { id: claims.jti, end: claims.exp }))
        });
        found.ok_or(Denied::BadToken)
    }

    /// Checks a link, and whether its issuer could still issue it with the same credentials. The link may have expired.
    pub async fn check_link<T: Sealed>(&self, text: &str, client: Option<IpAddr>) -> Result<Link<T>> {
        // The peer that has issued the link may be ahead of this one.
        if let Some(revision) = links::revision(text) {
            let _ = tokio::time::timeout(CATCH_UP_DEADLINE, self.accounts.wait_for(revision)).await;
        }
        let directory = self.accounts.current().ok_or_else(|| Error::unavailable("the peer is starting; try again"))?;
        let opened = directory.session_key.as_ref().and_then(|key| links::open::<T>(key, text));
        let (id, claims) = opened.ok_or_else(|| links::refused::<T>("is not valid"))?;
        let (issuer, generation) = claims.origin();
        if generation != directory.link_generation(issuer.map_or("", |issuer| &issuer.name)) {
            return Err(links::refused::<T>("has been ended by its issuer"));
        }
        let user = match issuer {
            None => (!self.has_users()).then_some(User::Anyone),
            Some(issuer) => self.login_of(issuer, &directory, client).map(|login| User::Named(Arc::new(login))),
        };
        Ok(Link {
            id,
            claims,
            user: user.ok_or_else(|| links::refused::<T>("has ended with the login of its issuer"))?,
        })
    }

    fn login_of(&self, issuer: &Issuer, directory: &Directory, client: Option<IpAddr>) -> Option<Login> {
        let key = directory.session_key.as_ref()?;
        let proof = issuer.proof();
        let account = match &proof {
            Proof::Socket => Arc::new(Account::new(issuer.name.clone(), Rights::ADMIN, AccountOrigin::Machine)),
            Proof::ApiToken(_) => directory.user(&issuer.name)?.clone(),
            Proof::Password | Proof::Session { .. } => {
                let mut accounts = self.accounts_of(&issuer.name, Some(directory));
                accounts.find(|account| account.fingerprint(key) == issuer.fingerprint)?.clone()
            }
        };
        let may_upload = !account.is_suspended && account.rights.permission >= Permission::Pin;
        let is_current = !is_revocable(&account, &proof) || self.accounts.is_current();
        let rights = account.rights.clone();
        let login = Login { account, proof, rights, is_current, client };
        let is_valid = directory.still_allows(&login) && !directory.has_expired(&login, Timestamp::now().seconds);
        (may_upload && is_valid).then_some(login)
    }

    /// Creates a token for `POST /token`. If the request was itself authenticated with such a token, the new one
    /// belongs to the same session, so both end together. Returns `None` if authentication is disabled.
    pub fn session_token(&self, user: &User) -> Result<Option<String>> {
        let User::Named(login) = user else { return Ok(None) };
        let (id, end) = match &login.proof {
            Proof::Password => {
                (format!("{:032x}", rand::random::<u128>()), Timestamp::now().seconds + MAX_SESSION_SECONDS)
            }
            Proof::Session { id, end } => (id.clone(), *end),
            Proof::Socket => return Err(Error::new(Code::PermissionDenied, "only users with a password get a token")),
            Proof::ApiToken(_) => {
                return Err(Error::new(Code::PermissionDenied, "an API token cannot be exchanged for another token"));
            }
        };
        let directory = self.accounts.current();
        let key = directory.as_ref().and_then(|directory| directory.session_key.as_ref());
        let key = key.ok_or_else(|| Error::unavailable("the key that signs tokens is not known yet"))?;
        Ok(Some(sessions::create(key, &login.account, id, end)))
    }

    /// Completes when the user's credentials are revoked. Returns `None` if they cannot be revoked.
    pub fn revocation(&self, user: &User) -> Option<BoxFuture<'static, ()>> {
        match user {
            User::Named(login) if is_revocable(&login.account, &login.proof) => {
                Some(self.accounts.clone().revoked(login.clone()).boxed())
            }
            User::Anyone | User::Outsider | User::Nobody | User::Named(_) => None,
        }
    }
}

/// Whether credentials can be revoked while they are in use. Sessions can always be ended, but passwords in the
/// configuration cannot be revoked.
fn is_revocable(account: &Account, proof: &Proof) -> bool {
    matches!(account.origin, AccountOrigin::Cluster(_)) || matches!(proof, Proof::Session { .. })
}
