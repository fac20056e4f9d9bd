//! The tokens of `POST /token`: JSON Web Tokens, signed with a random key that all peers share. A token names its user
//! and its session, which ends after a day, when the user logs out, or when the password changes. Pure functions.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::account::Account;

/// The header of every token. Tokens with any other header are refused, so that clients cannot choose the algorithm or
/// the key.
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

#[derive(Debug, Serialize, Deserialize)]
pub struct Claims {
    /// The name of the user, as in the tokens of IPFS Cluster.
    pub iss: String,
    /// The end of the session, as Unix time.
    pub exp: i64,
    /// The random ID of the session.
    pub jti: String,
    /// [`Account::fingerprint`]
    pub account: String,
}

pub fn create(key: &hmac::Key, account: &Account, id: String, end: i64) -> String {
    let claims = Claims { iss: account.name.clone(), exp: end, jti: id, account: account.fingerprint(key) };
    let claims = serde_json::to_vec(&claims).unwrap_or_default();
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(HEADER), URL_SAFE_NO_PAD.encode(claims));
    let tag = hmac::sign(key, signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(tag))
}

/// Returns the claims of a token if its signature is valid and it has not expired. The caller must compare the
/// fingerprint, and check whether the session has been ended.
pub fn verify(key: &hmac::Key, token: &str, now: i64) -> Option<Claims> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;
    if URL_SAFE_NO_PAD.decode(header).ok()? != HEADER.as_bytes() {
        return None;
    }
    hmac::verify(key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    (now < claims.exp).then_some(claims)
}

#[cfg(test)]
mod tests {
    use super::super::account::{AccountOrigin, Rights};
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn key(byte: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[byte; 32])
    }

    fn account(password: &str) -> Account {
        Account::new("ann".to_owned(), Rights::ADMIN, AccountOrigin::Configuration(password.to_owned()))
    }

    #[test]
    fn a_token_is_valid_until_its_end_and_names_its_user() {
        let token = create(&key(1), &account("secret"), "s1".to_owned(), NOW + 10);
        let claims = verify(&key(1), &token, NOW).unwrap();
        assert_eq!((claims.iss.as_str(), claims.jti.as_str()), ("ann", "s1"));
        assert_eq!(claims.account, account("secret").fingerprint(&key(1)));
        assert!(verify(&key(1), &token, NOW + 10).is_none());
        assert!(verify(&key(2), &token, NOW).is_none());
    }

    #[test]
    fn each_password_and_each_source_has_its_own_fingerprint() {
        let own = account("secret").fingerprint(&key(1));
        assert_ne!(own, account("other").fingerprint(&key(1)));
        let in_cluster = Account::new("ann".to_owned(), Rights::ADMIN, AccountOrigin::Cluster("secret".to_owned()));
        assert_ne!(own, in_cluster.fingerprint(&key(1)));
    }

    #[test]
    fn forged_and_malformed_tokens_are_rejected() {
        let sign = |header: &str, claims: &str| {
            let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
            let tag = hmac::sign(&key(1), signed.as_bytes());
            format!("{signed}.{}", URL_SAFE_NO_PAD.encode(tag))
        };
        let claims = format!(r#"{{"iss":"ann","exp":{},"jti":"s1","account":"x"}}"#, NOW + 1);
        assert!(verify(&key(1), &sign(HEADER, &claims), NOW).is_some());
        for (header, claims) in [
            (r#"{"alg":"none"}"#, claims.as_str()),
            (r#"{"alg":"RS256","typ":"JWT"}"#, claims.as_str()),
            (HEADER, r#"{"iss":"ann"}"#),
            (HEADER, r#"{"iss":"ann","exp":"never","jti":"s1","account":"x"}"#),
            (HEADER, r#"["ann"]"#),
        ] {
            assert!(verify(&key(1), &sign(header, claims), NOW).is_none(), "{header} {claims}");
        }
        let valid = sign(HEADER, &claims);
        let unsigned = &valid[..=valid.rfind('.').unwrap()];
        for token in ["", "a", "a.b", "a.b.c", "a.b.c.d", "....", unsigned] {
            assert!(verify(&key(1), token, NOW).is_none(), "{token}");
        }
    }
}
