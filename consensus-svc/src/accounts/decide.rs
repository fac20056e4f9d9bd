//! Computes the users and tokens after a change. Contains only pure functions: the caller passes in the time and random
//! keys.

use pinfold_common::ids::shorten;
use pinfold_common::model::pin::MAX_USER_BYTES;
use pinfold_common::security::password::MAX_SESSION_SECONDS;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::types::{AccessChange, Accounts, EndedSession, Role, Token, User};

use crate::pinset::share;

/// These limits ensure that all users, tokens and ended sessions together fit in one log entry.
const MAX_USERS: usize = 1000;
const MAX_TOKENS: usize = 5000;
const MAX_ENDED_SESSIONS: usize = 1000;
const MAX_TOKEN_NAME_BYTES: usize = 64;
/// Maximum number of names of one token.
const MAX_NAMES_PER_TOKEN: usize = 8;
/// Each change writes all tokens to the log, so users who manage their own get few.
const MAX_OWN_TOKENS: usize = 50;
const NO_ROLE: &str = "role: missing; choose read, pin, tenant or admin";

/// Returns the users and tokens after a change, without expired tokens and sessions. `new_key` becomes the session key
/// if a change asks for one and there is none yet.
pub fn decide(before: &Accounts, change: Change, now: Timestamp, new_key: [u8; 32]) -> Result<Accounts> {
    let mut accounts = before.clone();
    accounts.tokens.retain(|token| token.expire_at_seconds == 0 || token.expire_at_seconds > now.seconds);
    accounts.ended_sessions.retain(|ended| ended.end_seconds > now.seconds);
    match change {
        Change::AddUser(user) | Change::AddHeir(user) => {
            add_user(&mut accounts, User { created: Some(now.into()), ..user })?
        }
        Change::SetPassword(User { name, password_hash, .. }) => {
            find_user(&mut accounts, &name)?.password_hash = password_hash;
        }
        Change::RemoveUser(name) => remove_user(&mut accounts, &name)?,
        Change::AddToken(token) => add_token(&mut accounts, Token { created: Some(now.into()), ..token }, now)?,
        Change::AddOwnToken(token) => {
            check_token_share(&accounts, &token.owner)?;
            add_token(&mut accounts, Token { created: Some(now.into()), ..token }, now)?;
        }
        Change::SetAccess(access) => set_access(&mut accounts, &access)?,
        Change::RemoveToken(id) => {
            let count = accounts.tokens.len();
            accounts.tokens.retain(|token| token.id != id);
            if accounts.tokens.len() == count {
                return Err(Error::not_found(format!("there is no token {:?}", shorten(&id))));
            }
        }
        Change::ResetAdmin(user) => reset_admin(&mut accounts, user, now)?,
        Change::CreateSessionKey(_) => {
            if accounts.session_key.is_empty() {
                accounts.session_key = new_key.to_vec();
            }
        }
        Change::EndSession(session) => end_session(&mut accounts, session, now),
        Change::EndLinks(name) => match accounts.users.iter_mut().find(|user| user.name == name) {
            Some(user) => user.link_generation += 1,
            // The users of the configuration and of the machine share this number.
            None => accounts.link_generation += 1,
        },
        Change::SetLimits(limits) => {
            let user = find_user(&mut accounts, &limits.name)?;
            if limits.quota_bytes.is_some() || limits.clear_quota {
                user.quota_bytes = limits.quota_bytes;
            }
            if limits.max_pins.is_some() || limits.clear_max_pins {
                user.max_pins = limits.max_pins;
            }
        }
        Change::Restore(saved) => restore(&mut accounts, saved, now)?,
        Change::RestoreUsers(saved) => {
            let is_new = |user: &User| before.users.iter().all(|present| present.name != user.name);
            for user in saved.users.into_iter().filter(is_new) {
                add_user(&mut accounts, user)?;
            }
        }
    }
    accounts.users.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(accounts)
}

/// Whether the accounts show the effect of a change that must not be repeated. Password hashes and token IDs are random,
/// so they identify the request.
pub fn has_taken_effect(accounts: &Accounts, change: &Change) -> bool {
    match change {
        Change::AddUser(new) | Change::AddHeir(new) => {
            accounts.users.iter().any(|user| user.name == new.name && user.password_hash == new.password_hash)
        }
        Change::RemoveUser(name) => accounts.users.iter().all(|user| user.name != *name),
        Change::AddToken(new) | Change::AddOwnToken(new) => accounts.tokens.iter().any(|token| token.id == new.id),
        Change::RemoveToken(id) => accounts.tokens.iter().all(|token| token.id != *id),
        Change::Restore(saved) => accounts.users == saved.users,
        Change::SetLimits(_)
        | Change::SetAccess(_)
        | Change::RestoreUsers(_)
        | Change::SetPassword(_)
        | Change::ResetAdmin(_)
        | Change::CreateSessionKey(_)
        | Change::EndLinks(_)
        | Change::EndSession(_) => false,
    }
}

/// Checks the name of a new user. Only a few characters are allowed, because names appear in logs, in HTTP headers and
/// on terminals.
pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._@-".contains(letter);
    if name.is_empty() || name.len() > MAX_USER_BYTES || !name.chars().all(is_allowed) {
        return Err(Error::invalid(format!(
            "name: {:?} must consist of 1 to {MAX_USER_BYTES} letters, digits, and the characters . _ @ -",
            shorten(name)
        )));
    }
    Ok(())
}

fn find_user<'a>(accounts: &'a mut Accounts, name: &str) -> Result<&'a mut User> {
    let user = accounts.users.iter_mut().find(|user| user.name == name);
    user.ok_or_else(|| Error::not_found(format!("there is no user {:?}", shorten(name))))
}

fn add_user(accounts: &mut Accounts, mut user: User) -> Result<()> {
    check_name(&user.name)?;
    if accounts.users.iter().any(|existing| existing.name == user.name) {
        return Err(Error::rejected(format!("user {:?} already exists", user.name)));
    }
    if accounts.users.len() >= MAX_USERS {
        return Err(Error::rejected(format!("there are {MAX_USERS} users already, which is the maximum")));
    }
    let is_first = accounts.users.is_empty();
    match user.role() {
        Role::Unspecified | Role::Admin if is_first => user.set_role(Role::Admin),
        Role::Read | Role::Pin | Role::Tenant if is_first => {
            return Err(Error::rejected(
                "the first user must be an administrator, because only administrators can add further users",
            ));
        }
        Role::Unspecified => return Err(Error::invalid(NO_ROLE)),
        Role::Read | Role::Pin | Role::Tenant | Role::Admin => {}
    }
    accounts.users.push(user);
    Ok(())
}

fn restore(accounts: &mut Accounts, mut saved: Accounts, now: Timestamp) -> Result<()> {
    if !accounts.users.is_empty() {
        return Err(Error::rejected("the cluster has users already, so those of the backup are not restored"));
    }
    // The first user must be an administrator.
    saved.users.sort_by_key(|user| user.role() != Role::Admin);
    for user in saved.users {
        add_user(accounts, user)?;
    }

    saved.tokens.retain(|token| token.expire_at_seconds == 0 || token.expire_at_seconds > now.seconds);
    for token in saved.tokens {
        add_token(accounts, token, now)?;
    }
    Ok(())
}

fn remove_user(accounts: &mut Accounts, name: &str) -> Result<()> {
    find_user(accounts, name)?;
    accounts.users.retain(|user| user.name != name);
    check_has_admin(accounts, name)?;
    accounts.tokens.retain(|token| token.owner != name);
    Ok(())
}

/// Lets the cluster tell what this user has left from what belongs to other accounts of the same name.
pub fn remember_removed(accounts: &mut Accounts, user: &User) {
    let removed = &mut accounts.removed_users;
    removed.push(User { name: user.name.clone(), created: user.created, ..User::default() });
    removed.drain(..removed.len().saturating_sub(MAX_USERS));
}

/// `changed` is the user who may have been the last one.
fn check_has_admin(accounts: &Accounts, changed: &str) -> Result<()> {
    if !accounts.users.iter().any(|user| user.role() == Role::Admin && !user.suspended) {
        return Err(Error::rejected(format!("{changed:?} is the last administrator; add another one first")));
    }
    Ok(())
}

/// A tenant may change as much as the role `pin`. The tokens of a tenant see only what the tenant sees.
fn rank(role: Role) -> u8 {
    match role {
        Role::Unspecified => 0,
        Role::Read => 1,
        Role::Pin | Role::Tenant => 2,
        Role::Admin => 3,
    }
}

fn set_access(accounts: &mut Accounts, change: &AccessChange) -> Result<()> {
    let role = Role::try_from(change.role).map_err(|_| Error::invalid("role: unknown"))?;
    let user = find_user(accounts, &change.name)?;
    user.suspended = change.suspended.unwrap_or(user.suspended);
    if let Some(privacy) = change.default_privacy {
        user.set_default_privacy(privacy.try_into().map_err(|_| Error::invalid("default_privacy: unknown"))?);
    }
    if role != Role::Unspecified {
        user.set_role(role);
        let own_tokens = accounts.tokens.iter_mut().filter(|token| token.owner == change.name);
        own_tokens.filter(|token| rank(token.role()) > rank(role)).for_each(|token| token.set_role(role));
    }
    check_has_admin(accounts, &change.name)
}

fn check_token_share(accounts: &Accounts, owner: &str) -> Result<()> {
    let own = accounts.tokens.iter().filter(|token| token.owner == owner).count();
    if own >= MAX_OWN_TOKENS || !share::has_room(own, MAX_TOKENS.saturating_sub(accounts.tokens.len())) {
        return Err(Error::rejected(format!("{owner} has {own} tokens, and cannot have more; revoke one first")));
    }
    Ok(())
}

fn check_token_names(token: &Token) -> Result<()> {
    if token.names.len() > MAX_NAMES_PER_TOKEN {
        return Err(Error::invalid(format!(
            "names: {} given, at most {MAX_NAMES_PER_TOKEN} allowed",
            token.names.len()
        )));
    }
    if !token.names.is_empty() && token.role() == Role::Admin {
        return Err(Error::invalid("role: a token that is limited to names cannot have the role admin"));
    }
    token.names.iter().try_for_each(|name| pinfold_common::model::names::check_name(name))
}

fn add_token(accounts: &mut Accounts, token: Token, now: Timestamp) -> Result<()> {
    let owner = accounts.users.iter().find(|user| user.name == token.owner);
    let owner = owner.ok_or_else(|| {
        let owner = shorten(&token.owner);
        Error::rejected(format!("owner: {owner:?} is not a user of the cluster; add it first: ctl user add"))
    })?;
    if token.role() == Role::Unspecified {
        return Err(Error::invalid(NO_ROLE));
    }
    if rank(token.role()) > rank(owner.role()) {
        return Err(Error::rejected(format!("role: a token cannot have more rights than its owner {:?}", owner.name)));
    }
    if token.name.len() > MAX_TOKEN_NAME_BYTES || token.name.chars().any(char::is_control) {
        return Err(Error::invalid(format!(
            "name: must have at most {MAX_TOKEN_NAME_BYTES} bytes and no control characters"
        )));
    }
    check_token_names(&token)?;
    if token.expire_at_seconds != 0 && token.expire_at_seconds <= now.seconds {
        return Err(Error::invalid("expire_at_seconds: in the past"));
    }
    if accounts.tokens.len() >= MAX_TOKENS {
        return Err(Error::rejected(format!("there are {MAX_TOKENS} tokens already, which is the maximum")));
    }
    accounts.tokens.push(token);
    Ok(())
}

/// Ends a session. If the user's share of the list is full, ends all sessions of the user, because that takes only one
/// entry.
fn end_session(accounts: &mut Accounts, session: EndedSession, now: Timestamp) {
    let own = accounts.ended_sessions.iter().filter(|ended| ended.user == session.user).count();
    if share::has_room(own, MAX_ENDED_SESSIONS.saturating_sub(accounts.ended_sessions.len())) {
        accounts.ended_sessions.push(session);
        return;
    }
    accounts.ended_sessions.retain(|ended| ended.user != session.user);
    // Keep this entry until all sessions of the user have expired. A session from a peer whose clock is ahead can end
    // more than `MAX_SESSION_SECONDS` from now.
    let end_seconds = session.end_seconds.max(now.seconds + MAX_SESSION_SECONDS);
    accounts.ended_sessions.push(EndedSession { user: session.user, id: String::new(), end_seconds });
}

fn reset_admin(accounts: &mut Accounts, user: User, now: Timestamp) -> Result<()> {
    check_name(&user.name)?;
    let before = match find_user(accounts, &user.name) {
        Ok(existing) => existing.clone(),
        Err(_) => User { created: Some(now.into()), ..User::default() },
    };
    accounts.users.retain(|existing| existing.name != user.name);
    accounts.users.push(User {
        name: user.name,
        role: Role::Admin.into(),
        password_hash: user.password_hash,
        suspended: false,
        ..before
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp { seconds: 1_790_000_000, nanos: 0 };
    const KEY: [u8; 32] = [7; 32];

    fn user(name: &str, role: Role) -> User {
        User { name: name.to_owned(), role: role.into(), password_hash: "hash".to_owned(), ..User::default() }
    }

    fn token(owner: &str, role: Role) -> Token {
        Token { id: "t1".to_owned(), owner: owner.to_owned(), role: role.into(), ..Token::default() }
    }

    fn changed(before: &Accounts, change: Change) -> Result<Accounts> {
        decide(before, change, NOW, KEY)
    }

    /// Ann is an administrator, and Bob may pin.
    fn two_users() -> Accounts {
        let first = changed(&Accounts::default(), Change::AddUser(user("ann", Role::Unspecified))).unwrap();
        changed(&first, Change::AddUser(user("bob", Role::Pin))).unwrap()
    }

    #[test]
    fn there_is_always_an_administrator() {
        let none = Accounts::default();
        assert!(changed(&none, Change::AddUser(user("ann", Role::Pin))).is_err());
        let two = two_users();
        assert_eq!(two.users[0].role(), Role::Admin);
        assert!(changed(&two, Change::RemoveUser("ann".to_owned())).is_err());
        let three = changed(&two, Change::AddUser(user("eve", Role::Admin))).unwrap();
        let names: Vec<String> = changed(&three, Change::RemoveUser("ann".to_owned()))
            .unwrap()
            .users
            .into_iter()
            .map(|user| user.name)
            .collect();
        assert_eq!(names, ["bob", "eve"]);
    }

    #[test]
    fn invalid_users_are_rejected() {
        let two = two_users();
        for name in ["", "a b", "a:b", "a\n", "ä", &"a".repeat(65)] {
            assert!(changed(&two, Change::AddUser(user(name, Role::Read))).is_err(), "{name:?}");
        }
        assert!(changed(&two, Change::AddUser(user("ann", Role::Read))).is_err(), "the name is taken");
        assert!(changed(&two, Change::AddUser(user("eve", Role::Unspecified))).is_err());
        assert!(changed(&two, Change::SetPassword(user("eve", Role::Read))).is_err());
    }

    #[test]
    fn a_token_has_no_more_rights_than_its_owner_and_ends_with_it() {
        let two = two_users();
        assert!(changed(&two, Change::AddToken(token("bob", Role::Admin))).is_err());
        assert!(changed(&two, Change::AddToken(token("eve", Role::Read))).is_err());
        let with_token = changed(&two, Change::AddToken(token("bob", Role::Pin))).unwrap();
        assert!(changed(&with_token, Change::RemoveToken("t2".to_owned())).is_err());
        assert!(changed(&with_token, Change::RemoveToken("t1".to_owned())).unwrap().tokens.is_empty());
        assert!(changed(&with_token, Change::RemoveUser("bob".to_owned())).unwrap().tokens.is_empty());
    }

    #[test]
    fn a_new_role_limits_the_tokens_and_leaves_an_active_administrator() {
        let access = |name: &str, role: Role, suspended| {
            Change::SetAccess(AccessChange {
                name: name.to_owned(),
                role: role.into(),
                suspended,
                default_privacy: None,
            })
        };
        let accounts = changed(&two_users(), Change::AddToken(token("bob", Role::Pin))).unwrap();
        let tenant = changed(&accounts, access("bob", Role::Tenant, Some(true))).unwrap();
        assert_eq!(
            (tenant.users[1].role(), tenant.users[1].suspended, tenant.tokens[0].role()),
            (Role::Tenant, true, Role::Pin)
        );
        assert!(changed(&tenant, Change::AddToken(token("bob", Role::Admin))).is_err());
        let reader = changed(&tenant, access("bob", Role::Read, None)).unwrap();
        assert_eq!((reader.users[1].suspended, reader.tokens[0].role()), (true, Role::Read));

        let suspended_admin = changed(&tenant, access("bob", Role::Admin, None)).unwrap();
        assert!(changed(&suspended_admin, access("ann", Role::Pin, None)).is_err());
        assert!(changed(&suspended_admin, access("ann", Role::Unspecified, Some(true))).is_err());
    }

    #[test]
    fn one_user_can_take_neither_all_tokens_nor_the_list_of_ended_sessions() {
        let mut accounts = two_users();
        while let Ok(more) = changed(&accounts, Change::AddOwnToken(token("bob", Role::Pin))) {
            accounts = more;
        }
        assert_eq!(accounts.tokens.len(), MAX_OWN_TOKENS);

        let session = |user: &str, id: usize| {
            Change::EndSession(EndedSession {
                user: user.to_owned(),
                id: id.to_string(),
                end_seconds: NOW.seconds + 10,
            })
        };
        for id in 0..MAX_ENDED_SESSIONS {
            accounts = changed(&accounts, session("bob", id)).unwrap();
        }
        assert_eq!(changed(&accounts, session("ann", 1)).unwrap().ended_sessions.last().unwrap().id, "1");
    }

    #[test]
    fn expired_tokens_are_removed_with_the_next_change() {
        let expiring = Token { expire_at_seconds: NOW.seconds + 10, ..token("ann", Role::Read) };
        let accounts = changed(&two_users(), Change::AddToken(expiring.clone())).unwrap();
        let change = || Change::SetPassword(user("bob", Role::Unspecified));
        assert_eq!(changed(&accounts, change()).unwrap().tokens.len(), 1);
        let later = Timestamp { seconds: NOW.seconds + 10, nanos: 0 };
        assert!(decide(&accounts, change(), later, KEY).unwrap().tokens.is_empty());
        assert!(decide(&accounts, Change::AddToken(expiring), later, KEY).is_err());
    }

    #[test]
    fn a_reset_makes_any_user_an_administrator_and_keeps_the_others() {
        for name in ["bob", "eve"] {
            let reset = User { password_hash: "new".to_owned(), ..user(name, Role::Unspecified) };
            let accounts = changed(&two_users(), Change::ResetAdmin(reset)).unwrap();
            let found = accounts.users.iter().find(|user| user.name == name).unwrap();
            assert_eq!((found.role(), found.password_hash.as_str()), (Role::Admin, "new"));
            assert!(accounts.users.iter().any(|user| user.name == "ann"));
        }
    }

    #[test]
    fn the_list_of_ended_sessions_is_limited_and_forgets_those_that_have_expired() {
        let session = |user: &str, number: usize| EndedSession {
            user: user.to_owned(),
            id: number.to_string(),
            end_seconds: NOW.seconds + 10,
        };
        let mut accounts = changed(&two_users(), Change::EndSession(session("ann", 0))).unwrap();
        assert_eq!(accounts.ended_sessions, [session("ann", 0)]);
        accounts.ended_sessions.extend((1..MAX_ENDED_SESSIONS).map(|number| session("bob", number)));
        let full = changed(&accounts, Change::EndSession(session("bob", 0))).unwrap();
        let end_seconds = NOW.seconds + MAX_SESSION_SECONDS;
        let all_of_bob = EndedSession { user: "bob".to_owned(), id: String::new(), end_seconds };
        assert_eq!(full.ended_sessions, [session("ann", 0), all_of_bob.clone()]);
        let ahead = EndedSession { end_seconds: end_seconds + 5, ..session("bob", 0) };
        let full_ahead = changed(&accounts, Change::EndSession(ahead)).unwrap();
        assert_eq!(full_ahead.ended_sessions[1].end_seconds, end_seconds + 5, "the clock of another peer is ahead");
        let later = Timestamp { seconds: NOW.seconds + 10, nanos: 0 };
        assert_eq!(decide(&full, Change::CreateSessionKey(true), later, KEY).unwrap().ended_sessions, [all_of_bob]);
    }

    #[test]
    fn the_session_key_is_created_only_once() {
        let first = changed(&Accounts::default(), Change::CreateSessionKey(true)).unwrap();
        assert_eq!(first.session_key, KEY);
        let second = decide(&first, Change::CreateSessionKey(true), NOW, [8; 32]).unwrap();
        assert_eq!(second.session_key, KEY);
    }
}
