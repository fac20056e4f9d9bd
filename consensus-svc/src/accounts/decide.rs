//! Computes the users and tokens after a change. Contains only pure functions: the caller passes in the time and random
//! keys.

use pinfold_common::ids::shorten;
use pinfold_common::password::MAX_SESSION_SECONDS;
use pinfold_common::pin::MAX_USER_BYTES;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_accounts_call::Change;
use pinfold_proto::types::{Accounts, EndedSession, Role, Token, User};

/// These limits ensure that all users, tokens and ended sessions together fit in one log entry.
const MAX_USERS: usize = 1000;
const MAX_TOKENS: usize = 5000;
const MAX_ENDED_SESSIONS: usize = 1000;
const MAX_TOKEN_NAME_BYTES: usize = 64;

/// Returns the users and tokens after a change, without expired tokens and sessions. `new_key` becomes the session key
/// if a change asks for one and there is none yet.
pub fn decide(before: &Accounts, change: Change, now: Timestamp, new_key: [u8; 32]) -> Result<Accounts> {
    let mut accounts = before.clone();
    accounts.tokens.retain(|token| token.expire_at_seconds == 0 || token.expire_at_seconds > now.seconds);
    accounts.ended_sessions.retain(|ended| ended.end_seconds > now.seconds);
    match change {
        Change::AddUser(user) => add_user(&mut accounts, User { created: Some(now.into()), ..user })?,
        Change::SetPassword(User { name, password_hash, .. }) => {
            find_user(&mut accounts, &name)?.password_hash = password_hash;
        }
        Change::RemoveUser(name) => remove_user(&mut accounts, &name)?,
        Change::AddToken(token) => add_token(&mut accounts, Token { created: Some(now.into()), ..token }, now)?,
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
    }
    accounts.users.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(accounts)
}

/// Whether the accounts show the effect of a change that must not be repeated. Password hashes and token IDs are random,
/// so they identify the request.
pub fn has_taken_effect(accounts: &Accounts, change: &Change) -> bool {
    match change {
        Change::AddUser(new) => {
            accounts.users.iter().any(|user| user.name == new.name && user.password_hash == new.password_hash)
        }
        Change::RemoveUser(name) => accounts.users.iter().all(|user| user.name != *name),
        Change::AddToken(new) => accounts.tokens.iter().any(|token| token.id == new.id),
        Change::RemoveToken(id) => accounts.tokens.iter().all(|token| token.id != *id),
        Change::Restore(saved) => accounts.users == saved.users,
        Change::SetLimits(_)
        | Change::SetPassword(_)
        | Change::ResetAdmin(_)
        | Change::CreateSessionKey(_)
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
        Role::Read | Role::Pin if is_first => {
            return Err(Error::rejected(
                "the first user must be an administrator, because only administrators can add further users",
            ));
        }
        Role::Unspecified => return Err(Error::invalid("role: missing; choose read, pin or admin")),
        Role::Read | Role::Pin | Role::Admin => {}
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
    if !accounts.users.iter().any(|user| user.role() == Role::Admin) {
        return Err(Error::rejected(format!("{name:?} is the last administrator; add another one first")));
    }
    accounts.tokens.retain(|token| token.owner != name);
    Ok(())
}

fn add_token(accounts: &mut Accounts, token: Token, now: Timestamp) -> Result<()> {
    let owner = accounts.users.iter().find(|user| user.name == token.owner);
    let owner = owner.ok_or_else(|| {
        let owner = shorten(&token.owner);
        Error::rejected(format!("owner: {owner:?} is not a user of the cluster; add it first: ctl user add"))
    })?;
    if token.role() == Role::Unspecified {
        return Err(Error::invalid("role: missing; choose read, pin or admin"));
    }
    if token.role > owner.role {
        return Err(Error::rejected(format!("role: a token cannot have more rights than its owner {:?}", owner.name)));
    }
    if token.name.len() > MAX_TOKEN_NAME_BYTES || token.name.chars().any(char::is_control) {
        return Err(Error::invalid(format!(
            "name: must have at most {MAX_TOKEN_NAME_BYTES} bytes and no control characters"
        )));
    }
    if token.expire_at_seconds != 0 && token.expire_at_seconds <= now.seconds {
        return Err(Error::invalid("expire_at_seconds: in the past"));
    }
    if accounts.tokens.len() >= MAX_TOKENS {
        return Err(Error::rejected(format!("there are {MAX_TOKENS} tokens already, which is the maximum")));
    }
    accounts.tokens.push(token);
    Ok(())
}

/// Ends a session. If the list of ended sessions is full, ends all sessions of the user, because that takes only one
/// entry.
fn end_session(accounts: &mut Accounts, session: EndedSession, now: Timestamp) {
    if accounts.ended_sessions.len() < MAX_ENDED_SESSIONS {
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
        User {
            name: name.to_owned(),
            role: role.into(),
            password_hash: "hash".to_owned(),
            created: None,
            max_pins: None,
            quota_bytes: None,
        }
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
