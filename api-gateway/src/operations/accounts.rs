//! Manages users and tokens. Passwords and tokens are hashed here, so that no other service ever sees them.

use pinfold_common::ids::shorten;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::api::AddUserRequest;
use pinfold_proto::consensus::ChangeAccountsCall;
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::types::{self, Role};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{Operations, Permission, audit};
use crate::auth::{ApiToken, User, hash_password};
use crate::cluster::WRITE_DEADLINE;

const TOKEN_ID_BYTES: usize = 6;
const TOKEN_SECRET_BYTES: usize = 32;

impl Operations {
    pub fn users(&self, user: &User) -> Result<Vec<types::User>> {
        user.require(Permission::Admin)?;
        Ok(self.accounts.list()?.users)
    }

    pub fn removed_users(&self, user: &User) -> Result<Vec<types::User>> {
        user.require(Permission::Admin)?;
        Ok(self.accounts.list()?.removed_users)
    }

    /// Administrators see all tokens, and other users their own.
    pub fn tokens(&self, user: &User) -> Result<Vec<types::Token>> {
        user.require_admin_or_person()?;
        let mut tokens = self.accounts.list()?.tokens;
        tokens.retain(|token| user.is_admin() || token.owner == user.name());
        Ok(tokens)
    }

    /// Adds a user and returns its role.
    pub async fn add_user(&self, user: &User, request: AddUserRequest) -> Result<Role> {
        user.require(Permission::Admin)?;
        let AddUserRequest { name, role, password, give_back } = request;
        let add = async {
            let password_hash = hash_password(password).await?;
            let new = types::User { name: name.clone(), role, password_hash, ..types::User::default() };
            self.change_accounts(if give_back { Change::AddHeir(new) } else { Change::AddUser(new) }).await
        };
        let added = add.await;
        audit::record(user, "add user", &name, &added);
        added?;
        // The user exists now, even if this gateway has not received the new list.
        let users = self.accounts.list().map(|known| known.users).unwrap_or_default();
        Ok(users.iter().find(|user| user.name == name).map_or(Role::Unspecified, types::User::role))
    }

    /// Users may change their own password, after they have logged in with the old one.
    pub async fn set_password(&self, user: &User, name: String, password: String) -> Result<()> {
        user.require_admin_or_self(&name)?;
        let set = async {
            let password_hash = hash_password(password).await?;
            let changed = types::User { name: name.clone(), password_hash, ..types::User::default() };
            self.change_accounts(Change::SetPassword(changed)).await
        };
        let set = set.await;
        audit::record(user, "set password", &name, &set);
        set
    }

    pub async fn set_limits(&self, user: &User, limits: types::LimitsChange) -> Result<()> {
        user.require(Permission::Admin)?;
        let object = format!("{limits:?}");
        let changed = self.change_accounts(Change::SetLimits(limits)).await;
        audit::record(user, "set limits", &object, &changed);
        changed
    }

    pub async fn set_access(&self, user: &User, access: types::AccessChange) -> Result<()> {
        user.require(Permission::Admin)?;
        let object = format!("{access:?}");
        let changed = self.change_accounts(Change::SetAccess(access)).await;
        audit::record(user, "set access", &object, &changed);
        changed
    }

    pub async fn remove_user(&self, user: &User, name: String) -> Result<()> {
        user.require(Permission::Admin)?;
        let removed = self.change_accounts(Change::RemoveUser(name.clone())).await;
        audit::record(user, "remove user", &name, &removed);
        removed
    }

    /// Creates a token for the user `token.owner`, or for the caller if `owner` is empty.
    pub async fn create_token(&self, user: &User, mut token: types::Token) -> Result<ApiToken> {
        user.require_admin_or_person()?;
        if token.owner.is_empty() {
            token.owner = user.name().to_owned();
        }
        if token.owner != user.name() {
            user.require(Permission::Admin)?;
        }
        let secret = ApiToken { id: random_hex::<TOKEN_ID_BYTES>()?, secret: random_hex::<TOKEN_SECRET_BYTES>()? };
        (token.id, token.secret_sha256) = (secret.id.clone(), secret.secret_sha256());
        let object = format!("{} ({}) of {}", token.id, token.name, token.owner);
        let change = if user.is_admin() { Change::AddToken(token) } else { Change::AddOwnToken(token) };
        let created = self.change_accounts(change).await;
        audit::record(user, "create token", &object, &created);
        created.map(|()| secret)
    }

    pub async fn revoke_token(&self, user: &User, id: String) -> Result<()> {
        user.require_admin_or_person()?;
        if !user.is_admin() && self.tokens(user)?.iter().all(|token| token.id != id) {
            return Err(Error::not_found(format!("there is no token {:?}", shorten(&id))));
        }
        let revoked = self.change_accounts(Change::RemoveToken(id.clone())).await;
        audit::record(user, "revoke token", &id, &revoked);
        revoked
    }

    /// Ends the session of a user on all peers. API tokens stay valid, because other programs may use them too.
    pub async fn log_out(&self, user: &User) -> Result<()> {
        let Some(session) = user.session() else { return Ok(()) };
        let ended = self.change_accounts(Change::EndSession(session)).await;
        audit::record(user, "log out", &user.name(), &ended);
        ended
    }

    /// Makes sure that there is a key that signs the tokens of `POST /token`.
    pub async fn prepare_sessions(&self, user: &User) -> Result<()> {
        let has_key = || self.accounts.current().is_some_and(|directory| directory.session_key.is_some());
        match user {
            User::Named(_) if !has_key() => self.change_accounts(Change::CreateSessionKey(true)).await,
            User::Anyone | User::Outsider | User::Nobody | User::Named(_) => Ok(()),
        }
    }

    /// Commits a change, and waits until this gateway knows it.
    pub(super) async fn change_accounts(&self, change: Change) -> Result<()> {
        let mut client = self.cluster.accounts();
        let changed = client.change(ChangeAccountsCall { change: Some(change) });
        let reply = call("change the users or tokens", WRITE_DEADLINE, changed).await?;
        self.accounts.wait_for(reply.revision).await;
        Ok(())
    }
}

fn random_hex<const BYTES: usize>() -> Result<String> {
    let mut bytes = [0; BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Error::internal("create a token: no random numbers are available"))?;
    Ok(hex::encode(bytes))
}
