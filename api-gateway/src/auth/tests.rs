//! Tests of logins, without other services.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use pinfold_common::Code;
use pinfold_common::security::password;
use pinfold_proto::Permission;
use pinfold_proto::types::{self, Role};

use super::follower::Accounts;
use super::{ApiToken, Credentials, Denied, User};
use crate::config::Anonymous;

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

fn user(name: &str, role: Role, password: &str) -> types::User {
    let password_hash = password::hash(password).unwrap();
    types::User {
        name: name.to_owned(),
        role: role.into(),
        password_hash,
        created: None,
        max_pins: None,
        quota_bytes: None,
        suspended: false,
        default_privacy: 0,
        link_generation: 0,
    }
}

/// Ann is an administrator, and Bob may pin. Their passwords are their names.
fn two_users() -> types::Accounts {
    let users = vec![user("ann", Role::Admin, "ann"), user("bob", Role::Pin, "bob")];
    types::Accounts { revision: 1, users, session_key: vec![1; 32], ..types::Accounts::default() }
}

fn credentials(configured: &[(&str, &str)], accounts: types::Accounts) -> (Credentials, Arc<Accounts>) {
    let accounts = Accounts::fixed(accounts);
    let pairs = configured.iter().map(|(name, password)| ((*name).to_owned(), (*password).to_owned()));
    let configured: BTreeMap<String, String> = pairs.collect();
    let configured = (!configured.is_empty()).then_some(configured);
    (Credentials::new(configured, Anonymous::FromThisMachine, accounts.clone()), accounts)
}

async fn check(credentials: &Credentials, value: &str) -> Result<User, Denied> {
    check_from(HERE, credentials, value).await
}

async fn check_from(client: IpAddr, credentials: &Credentials, value: &str) -> Result<User, Denied> {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, value.parse().unwrap());
    credentials.check(&headers, Some(client)).await
}

fn basic(pair: &str) -> String {
    format!("Basic {}", STANDARD.encode(pair))
}

/// The highest permission of a user.
fn permission(user: &User) -> Option<Permission> {
    [Permission::Admin, Permission::Pin, Permission::Read]
        .into_iter()
        .find(|permission| user.require(*permission).is_ok())
}

#[tokio::test]
async fn wrong_and_malformed_passwords_are_rejected_with_different_reasons() {
    let (credentials, _) = credentials(&[("eve", "secret")], two_users());
    for (pair, expected) in
        [("ann:ann", Permission::Admin), ("bob:bob", Permission::Pin), ("eve:secret", Permission::Admin)]
    {
        let user = check(&credentials, &basic(pair)).await.unwrap();
        assert_eq!((user.name(), permission(&user)), (pair.split(':').next().unwrap(), Some(expected)));
    }
    for pair in ["ann:wrong", "ann:", ":ann", "eve:ann", "eve:", "ann:bob", "nobody:ann", "ann:ann2"] {
        assert_eq!(check(&credentials, &basic(pair)).await.unwrap_err(), Denied::BadPassword, "{pair}");
    }
    for value in ["Basic !!!", "Basic", "Digest x", &basic("nocolon")] {
        assert_eq!(check(&credentials, value).await.unwrap_err(), Denied::NothingSent, "{value}");
    }
    assert_eq!(credentials.check(&HeaderMap::new(), None).await.unwrap_err(), Denied::NothingSent);
    let mut twice = HeaderMap::new();
    twice.append(AUTHORIZATION, basic("ann:ann").parse().unwrap());
    twice.append(AUTHORIZATION, basic("ann:ann").parse().unwrap());
    assert_eq!(credentials.check(&twice, None).await.unwrap_err(), Denied::Ambiguous);
}

#[tokio::test]
async fn everyone_may_do_everything_only_if_there_are_certainly_no_users() {
    let (open, accounts) = credentials(&[], types::Accounts::default());
    let local = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));
    assert!(matches!(open.check(&HeaderMap::new(), local).await, Ok(User::Anyone)));
    assert_eq!(open.check(&HeaderMap::new(), Some(HERE)).await.unwrap_err(), Denied::NothingSent);
    accounts.replace(two_users());
    assert_eq!(open.check(&HeaderMap::new(), local).await.unwrap_err(), Denied::NothingSent);
    let unknown = Credentials::new(None, Anonymous::FromEverywhere, Accounts::unknown());
    assert_eq!(unknown.check(&HeaderMap::new(), None).await.unwrap_err(), Denied::TryAgain);
}

/// A client that gets status 401 does not try again.
#[tokio::test]
async fn an_api_token_is_not_refused_while_the_tokens_of_the_cluster_are_unknown() {
    let configured = BTreeMap::from([("eve".to_owned(), "secret".to_owned())]);
    let credentials = Credentials::new(Some(configured), Anonymous::FromThisMachine, Accounts::unknown());
    assert_eq!(check(&credentials, "Bearer pinfold_reader_s3cret").await.unwrap_err(), Denied::TryAgain);
    assert!(check(&credentials, &basic("eve:secret")).await.is_ok());
}

#[tokio::test]
async fn a_change_of_a_user_ends_its_logins_and_no_others() {
    let (credentials, accounts) = credentials(&[], two_users());
    let (ann, bob) = (basic("ann:ann"), basic("bob:bob"));
    let ann_before = check(&credentials, &ann).await.unwrap();
    let bob_before = check(&credentials, &bob).await.unwrap();
    let session = format!("Bearer {}", credentials.session_token(&bob_before).unwrap().unwrap());
    assert_eq!(check(&credentials, &session).await.unwrap().name(), "bob");

    let mut changed = accounts.list().unwrap();
    changed.users[1] = user("bob", Role::Pin, "new");
    changed.revision += 1;
    accounts.replace(changed);
    assert_eq!(check(&credentials, &bob).await.unwrap_err(), Denied::BadPassword);
    assert_eq!(check(&credentials, &session).await.unwrap_err(), Denied::BadToken);
    assert!(check(&credentials, &basic("bob:new")).await.is_ok() && check(&credentials, &ann).await.is_ok());
    credentials.revocation(&bob_before).unwrap().await;
    assert!(futures::poll!(credentials.revocation(&ann_before).unwrap()).is_pending());
}

#[tokio::test]
async fn an_ended_session_is_refused_while_others_of_the_user_continue() {
    let (credentials, accounts) = credentials(&[], two_users());
    let bob = check(&credentials, &basic("bob:bob")).await.unwrap();
    assert!(bob.session().is_none());
    let new_token = |user: &User| format!("Bearer {}", credentials.session_token(user).unwrap().unwrap());
    let (first, second) = (new_token(&bob), new_token(&bob));
    let login = check(&credentials, &first).await.unwrap();
    let renewed = new_token(&login);

    let mut changed = accounts.list().unwrap();
    changed.ended_sessions.push(login.session().unwrap());
    accounts.replace(changed.clone());
    credentials.revocation(&login).unwrap().await;
    for token in [&first, &renewed] {
        assert_eq!(check(&credentials, token).await.unwrap_err(), Denied::BadToken);
    }
    let other = check(&credentials, &second).await.unwrap().session().unwrap();
    changed.ended_sessions.push(types::EndedSession { id: String::new(), ..other });
    accounts.replace(changed);
    assert_eq!(check(&credentials, &second).await.unwrap_err(), Denied::BadToken);
}

#[tokio::test]
async fn a_token_has_its_own_role_until_it_expires_or_is_revoked() {
    let secret = |id: &str| ApiToken { id: id.to_owned(), secret: "s3cret".to_owned() };
    let token = |id: &str, owner: &str, role: Role, expire_at_seconds: i64| types::Token {
        id: id.to_owned(),
        owner: owner.to_owned(),
        role: role.into(),
        secret_sha256: secret(id).secret_sha256(),
        expire_at_seconds,
        ..types::Token::default()
    };
    let tokens = vec![
        token("reader", "ann", Role::Read, 0),
        token("expired", "ann", Role::Read, 1),
        token("too-much", "bob", Role::Admin, 0),
        token("orphan", "eve", Role::Read, 0),
    ];
    let (credentials, accounts) = credentials(&[], types::Accounts { tokens, ..two_users() });
    let bearer = |token: &ApiToken| format!("Bearer {}", token.text());
    let reader = check(&credentials, &bearer(&secret("reader"))).await.unwrap();
    assert_eq!((reader.name(), permission(&reader)), ("ann", Some(Permission::Read)));
    assert_eq!(credentials.session_token(&reader).unwrap_err().code, Code::PermissionDenied);
    let limited = check(&credentials, &bearer(&secret("too-much"))).await.unwrap();
    assert_eq!(permission(&limited), Some(Permission::Pin), "its owner has the role pin");
    let wrong = ApiToken { secret: "other".to_owned(), ..secret("reader") };
    for token in [secret("expired"), secret("orphan"), secret("unknown"), wrong] {
        assert_eq!(check(&credentials, &bearer(&token)).await.unwrap_err(), Denied::BadToken, "{}", token.id);
    }
    let revocation = credentials.revocation(&reader).unwrap();
    accounts.replace(two_users());
    revocation.await;
    assert_eq!(check(&credentials, &bearer(&secret("reader"))).await.unwrap_err(), Denied::BadToken);
}

#[tokio::test]
async fn expired_credentials_end_only_streams_without_an_end() {
    let secret = ApiToken { id: "reader".to_owned(), secret: "s3cret".to_owned() };
    let token = types::Token {
        id: secret.id.clone(),
        owner: "ann".to_owned(),
        role: Role::Read.into(),
        secret_sha256: secret.secret_sha256(),
        ..types::Token::default()
    };
    let (credentials, accounts) = credentials(&[], types::Accounts { tokens: vec![token], ..two_users() });
    let reader = check(&credentials, &format!("Bearer {}", secret.text())).await.unwrap();
    let bob = check(&credentials, &basic("bob:bob")).await.unwrap();
    let session = format!("Bearer {}", credentials.session_token(&bob).unwrap().unwrap());
    let session = check(&credentials, &session).await.unwrap();
    assert!([&reader, &bob, &session].into_iter().all(|user| accounts.check_expiry(user).is_ok()));

    let mut changed = accounts.list().unwrap();
    changed.tokens[0].expire_at_seconds = 1;
    accounts.replace(changed);
    assert_eq!(accounts.check_expiry(&reader).unwrap_err().code, Code::Unauthenticated);
    assert!(futures::poll!(credentials.revocation(&reader).unwrap()).is_pending(), "uploads may finish");
    let (directory, end) = (accounts.current().unwrap(), session.session().unwrap().end_seconds);
    let User::Named(login) = &session else { panic!("{session:?}") };
    assert!(!directory.has_expired(login, end - 1) && directory.has_expired(login, end));
}

// guarantees: S7
#[tokio::test]
async fn wrong_passwords_slow_down_only_the_client_that_sends_them() {
    let (credentials, _) = credentials(&[("ann", "secret")], types::Accounts::default());
    let right = basic("ann:secret");
    let mut is_right_refused = false;
    // Try several times, because on a busy machine, the delay may be over before the right password is checked.
    for _ in 0..20 {
        assert!(check(&credentials, &basic("ann:guess")).await.is_err());
        is_right_refused |= matches!(check(&credentials, &right).await, Err(Denied::TooManyAttempts(_)));
    }
    assert!(is_right_refused, "even the right password is refused during the delay");
    assert!(check_from(THERE, &credentials, &right).await.is_ok());
}

#[tokio::test]
async fn without_contact_to_the_cluster_its_users_may_only_read() {
    let (credentials, accounts) = credentials(&[("eve", "secret")], two_users());
    accounts.lose_contact();
    let ann = check(&credentials, &basic("ann:ann")).await.unwrap();
    assert_eq!(permission(&ann), Some(Permission::Read));
    assert_eq!(ann.require(Permission::Admin).unwrap_err().code, Code::Unavailable);
    let own_password = ann.require_admin_or_self("ann");
    assert_eq!(own_password.unwrap_err().code, Code::Unavailable, "the old password may be a stolen one");
    let configured = check(&credentials, &basic("eve:secret")).await.unwrap();
    assert_eq!(permission(&configured), Some(Permission::Admin));
}

#[tokio::test]
async fn only_administrators_set_the_passwords_of_others() {
    let (credentials, _) = credentials(&[], two_users());
    let bob = check(&credentials, &basic("bob:bob")).await.unwrap();
    assert!(bob.require_admin_or_self("bob").is_ok() && bob.require_admin_or_self("ann").is_err());
    let session = format!("Bearer {}", credentials.session_token(&bob).unwrap().unwrap());
    let session = check(&credentials, &session).await.unwrap();
    assert!(session.require_admin_or_self("bob").is_err(), "a stolen token must not take over the user");
    let ann = check(&credentials, &basic("ann:ann")).await.unwrap();
    assert!(ann.require_admin_or_self("bob").is_ok());
}

#[tokio::test]
async fn users_who_choose_the_same_idempotency_key_do_not_share_results() {
    let (credentials, _) = credentials(&[], two_users());
    let (ann, bob) =
        (check(&credentials, &basic("ann:ann")).await.unwrap(), check(&credentials, &basic("bob:bob")).await.unwrap());
    let key = || b"key".to_vec();
    assert_eq!(ann.own_key(key()), ann.own_key(key()));
    assert_ne!(ann.own_key(key()), bob.own_key(key()));
    assert!(ann.own_key(Vec::new()).is_empty(), "a missing key remains empty");
}
