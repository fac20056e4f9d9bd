//! The private keys of IPNS names. Errors never quote a key.

use libp2p_identity::Keypair;
use pinfold_proto::types::Name;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;

use crate::{Error, PeerId, Result};

/// What Kubo calls its default key. It is also the label of the default key that administrators share.
pub const DEFAULT: &str = "self";
const USER_HASH_BYTES: usize = 6;
/// An RSA key of 8,192 bits is smaller.
pub const MAX_BYTES: usize = 8 * 1024;
const MAX_NAME_BYTES: usize = 255;
/// What precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410).
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// What the owner of a name calls its key in Kubo's API.
pub fn name_of(name: &Name) -> &str {
    if name.key_name.is_empty() { &name.name } else { &name.key_name }
}

/// The label of a user's own default key. If somebody else has taken it, the key gets this label with a number.
pub fn default_label(user: &str) -> String {
    // The names of users have characters that labels cannot have.
    let hash = ring::digest::digest(&ring::digest::SHA256, user.as_bytes());
    format!("{DEFAULT}-{}", hex::encode(&hash.as_ref()[..USER_HASH_BYTES]))
}

/// Whether a name has the label of its owner's default key, and no other key name.
pub fn is_default(name: &Name) -> bool {
    if !name.name.starts_with(DEFAULT) || !["", DEFAULT].contains(&name.key_name.as_str()) {
        return false;
    }
    let is_number = |end: &str| end.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok());
    name.name == DEFAULT
        || name.name.strip_prefix(&default_label(&name.owner)).is_some_and(|end| end.is_empty() || is_number(end))
}

pub fn check_name(key_name: &str) -> Result<()> {
    if !(1..=MAX_NAME_BYTES).contains(&key_name.len()) {
        return Err(Error::invalid(format!("the name of a key must have 1 to {MAX_NAME_BYTES} bytes")));
    }
    Ok(())
}

/// Has the text of Kubo.
pub fn exists(key_name: &str) -> Error {
    Error::rejected(format!("key with name '{key_name}' already exists"))
}

/// Returns a new key in libp2p's encoding.
pub fn generate() -> Result<Vec<u8>> {
    encode(&Keypair::generate_ed25519())
}

fn encode(key: &Keypair) -> Result<Vec<u8>> {
    key.to_protobuf_encoding().map_err(|_| Error::internal("cannot encode the key"))
}

pub fn decode(bytes: &[u8]) -> Result<Keypair> {
    let invalid = || {
        Error::invalid(
            "this is no private key as `ipfs key export` writes it by default, or an RSA key above 4,096 bits",
        )
    };
    if bytes.len() > MAX_BYTES {
        return Err(invalid());
    }
    Keypair::from_protobuf_encoding(bytes).map_err(|_| invalid())
}

/// The IPNS name of a key.
pub fn id(bytes: &[u8]) -> Result<PeerId> {
    Ok(decode(bytes)?.public().to_peer_id())
}

/// Reads a file that `ipfs key export` has written: in its default format, or an Ed25519 key in PEM.
pub fn from_file(bytes: Vec<u8>) -> Result<Vec<u8>> {
    if let Some(key) = ed25519_from_pem(&bytes) {
        return encode(&key);
    }
    decode(&bytes)?;
    Ok(bytes)
}

fn ed25519_from_pem(bytes: &[u8]) -> Option<Keypair> {
    let text = crate::text::decode(bytes).ok()?;
    let der = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).ok()?;
    let seed = der.secret_pkcs8_der().strip_prefix(&ED25519_PREFIX)?;
    Keypair::ed25519_from_bytes(seed.to_vec()).ok()
}
