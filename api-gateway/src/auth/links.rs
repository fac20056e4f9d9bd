//! Upload links and download links carry their terms and their issuer, encrypted with a key that all peers share. Nothing
//! is stored when one is issued, and its holder learns nothing from it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::api::CreateUploadLinkRequest;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use super::directory::Directory;
use super::user::{Proof, User};

/// Proxies accept URLs of about 8 KiB.
const MAX_TEXT_BYTES: usize = 4096;
/// An ID consists of random bytes, and the revision of the accounts at which the link was issued.
const RANDOM_BYTES: usize = 16;
const ID_BYTES: usize = RANDOM_BYTES + 8;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Claims {
    #[prost(message, required, tag = 1)]
    pub terms: CreateUploadLinkRequest,
    #[prost(int64, tag = 2)]
    pub expire_at_seconds: i64,
    /// Of the replicated state.
    #[prost(uint64, tag = 3)]
    pub lineage: u64,
    /// Absent if the cluster had no users.
    #[prost(message, optional, tag = 4)]
    pub issuer: Option<Issuer>,
    /// See `User.link_generation`.
    #[prost(uint64, tag = 5)]
    pub generation: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DownloadClaims {
    /// The CID of the file or folder.
    #[prost(bytes, tag = 1)]
    pub cid: Vec<u8>,
    #[prost(int64, tag = 2)]
    pub expire_at_seconds: i64,
    #[prost(uint64, tag = 3)]
    pub lineage: u64,
    #[prost(message, optional, tag = 4)]
    pub issuer: Option<Issuer>,
    #[prost(uint64, tag = 5)]
    pub generation: u64,
    /// The CID of the pin or the version that contains the content.
    #[prost(bytes, tag = 6)]
    pub root: Vec<u8>,
    /// Empty for a pin.
    #[prost(string, tag = 7)]
    pub name: String,
    /// From the top of the name to the content.
    #[prost(bytes, repeated, tag = 8)]
    pub path: Vec<Vec<u8>>,
    /// Whose pin or name it is.
    #[prost(string, tag = 9)]
    pub owner: String,
}

/// The content of one kind of link.
pub trait Sealed: prost::Message + Default {
    /// Part of the key, so that no link can be used as one of another kind.
    const KIND: &'static str;

    /// The issuer, and the generation of the issuer's links.
    fn origin(&self) -> (Option<&Issuer>, u64);
}

impl Sealed for Claims {
    const KIND: &'static str = "upload link";

    fn origin(&self) -> (Option<&Issuer>, u64) {
        (self.issuer.as_ref(), self.generation)
    }
}

impl Sealed for DownloadClaims {
    const KIND: &'static str = "download link";

    fn origin(&self) -> (Option<&Issuer>, u64) {
        (self.issuer.as_ref(), self.generation)
    }
}

/// A login, without its secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Issuer {
    #[prost(string, tag = 1)]
    pub(super) name: String,
    /// See `Account::fingerprint`.
    #[prost(string, tag = 2)]
    pub(super) fingerprint: String,
    #[prost(string, optional, tag = 3)]
    token: Option<String>,
    #[prost(string, optional, tag = 4)]
    session: Option<String>,
    #[prost(int64, tag = 5)]
    session_end: i64,
    #[prost(bool, tag = 6)]
    is_local: bool,
}

impl Issuer {
    pub fn of(user: &User, directory: &Directory) -> Option<Issuer> {
        let User::Named(login) = user else { return None };
        let fingerprint = directory.session_key.as_ref().map(|key| login.account.fingerprint(key)).unwrap_or_default();
        let issuer = Issuer { name: login.account.name.clone(), fingerprint, ..Issuer::default() };
        Some(match login.proof.clone() {
            Proof::Password => issuer,
            Proof::ApiToken(id) => Issuer { token: Some(id), ..issuer },
            Proof::Session { id, end } => Issuer { session: Some(id), session_end: end, ..issuer },
            Proof::Socket => Issuer { is_local: true, ..issuer },
        })
    }

    /// The same user with the password that has begun the session, so that a link outlasts that session.
    pub fn without_session(self) -> Issuer {
        Issuer { session: None, session_end: 0, ..self }
    }

    pub(super) fn proof(&self) -> Proof {
        match (self.token.clone(), self.session.clone()) {
            (Some(id), _) => Proof::ApiToken(id),
            (None, Some(id)) => Proof::Session { id, end: self.session_end },
            (None, None) if self.is_local => Proof::Socket,
            (None, None) => Proof::Password,
        }
    }
}

/// An authentic link.
pub struct Link<T = Claims> {
    pub id: Vec<u8>,
    pub claims: T,
    /// The issuer. Use it for nothing but what the link allows.
    pub user: User,
}

impl Link {
    /// After its expiry, a link takes no further upload, but still tells its result.
    pub fn unexpired(self) -> Result<Link> {
        if self.claims.expire_at_seconds <= Timestamp::now().seconds {
            return Err(refused::<Claims>("has expired"));
        }
        Ok(self)
    }
}

pub fn refused<T: Sealed>(why: &str) -> Error {
    Error::new(Code::PermissionDenied, format!("the {} {why}; ask for a new one", T::KIND))
}

/// Each link has its own key, so all can have the same nonce.
fn cipher<T: Sealed>(session_key: &hmac::Key, id: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = hmac::sign(session_key, &[T::KIND.as_bytes(), b" ", id].concat());
    let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
}

pub fn seal<T: Sealed>(directory: &Directory, claims: &T) -> Result<String> {
    let session_key =
        directory.session_key.as_ref().ok_or_else(|| Error::unavailable("the key for links is not known yet"))?;
    let revision = directory.accounts.revision;
    let id = [&rand::random::<[u8; RANDOM_BYTES]>()[..], &revision.to_be_bytes()].concat();
    let mut sealed = claims.encode_to_vec();
    cipher::<T>(session_key, &id)
        .and_then(|(key, nonce)| key.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).ok())
        .ok_or_else(|| Error::internal("cannot encrypt the link"))?;
    let text = URL_SAFE_NO_PAD.encode([&id[..], &sealed].concat());
    if text.len() > MAX_TEXT_BYTES {
        return Err(Error::invalid(format!(
            "the link would be longer than {MAX_TEXT_BYTES} bytes; use less metadata, or a shorter path"
        )));
    }
    Ok(text)
}

/// The revision of the accounts that a peer needs to judge a link. It is not verified yet.
pub(super) fn revision(text: &str) -> Option<u64> {
    Some(u64::from_be_bytes(URL_SAFE_NO_PAD.decode(text).ok()?.get(RANDOM_BYTES..ID_BYTES)?.try_into().ok()?))
}

/// Returns the ID and the claims. The caller must check the expiry and the issuer.
pub(super) fn open<T: Sealed>(session_key: &hmac::Key, text: &str) -> Option<(Vec<u8>, T)> {
    let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (id, sealed) = bytes.split_at_mut_checked(ID_BYTES)?;
    let (key, nonce) = cipher::<T>(session_key, id)?;
    let plain = key.open_in_place(nonce, Aad::empty(), sealed).ok()?;
    Some((id.to_vec(), T::decode(&*plain).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_link_of_the_same_cluster_opens() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &[1; 32]);
        let accounts = pinfold_proto::types::Accounts { revision: 5, session_key: vec![1; 32], ..Default::default() };
        let directory = Directory::new(accounts, None);
        let claims = Claims { expire_at_seconds: 7, ..Claims::default() };
        let text = seal(&directory, &claims).unwrap();
        assert_eq!(open::<Claims>(&key, &text).unwrap().1, claims);
        assert_eq!(revision(&text), Some(5));
        assert_ne!(seal(&directory, &claims).unwrap(), text);

        assert!(open::<Claims>(&hmac::Key::new(hmac::HMAC_SHA256, &[2; 32]), &text).is_none());
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "Q" } else { "A" };
            assert!(open::<Claims>(&key, &format!("{}{other}{}", &text[..at], &text[at + 1..])).is_none());
            assert!(open::<Claims>(&key, &text[..at]).is_none());
        }
    }
}
