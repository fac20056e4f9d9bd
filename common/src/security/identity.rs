//! A peer's key pair and peer ID, stored in `identity.json` in the format of IPFS Cluster. New keys are Ed25519; RSA
//! keys of older installations are supported too.

use std::fmt;
use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use libp2p_identity::{KeyType, Keypair, PublicKey};
use prost::Message as _;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

use crate::files::{PRIVATE, check_private, write_once};
use crate::ids::parse_peer_id;
use crate::{Code, Error, PeerId, Result, text};

pub const IDENTITY_FILE: &str = "identity.json";
/// Environment variables that override the values in `identity.json`.
pub const ID_VARIABLE: &str = "CLUSTER_ID";
pub const PRIVATE_KEY_VARIABLE: &str = "CLUSTER_PRIVATEKEY";
const CONFIGURATION_FILE: &str = "service.json";
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// In PKCS#8, an Ed25519 private key consists of this prefix and the 32 bytes of its seed (RFC 8410).
const ED25519_PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// A key pair and its peer ID.
#[derive(Clone)]
pub struct Identity {
    pub peer_id: PeerId,
    keypair: Keypair,
    /// The private key in libp2p's protobuf encoding. It is kept here, because the library cannot encode RSA keys.
    encoded: Vec<u8>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("peer_id", &self.peer_id.to_string()).finish_non_exhaustive()
    }
}

#[derive(Serialize, Deserialize)]
struct File {
    id: String,
    private_key: String,
}

/// libp2p's protobuf encoding of a private key.
#[derive(prost::Message)]
struct PrivateKeyProto {
    #[prost(int32, required, tag = "1")]
    key_type: i32,
    #[prost(bytes = "vec", required, tag = "2")]
    data: Vec<u8>,
}

impl Identity {
    /// Creates an Ed25519 identity.
    pub fn generate() -> Identity {
        let keypair = Keypair::generate_ed25519();
        let encoded = match keypair.to_protobuf_encoding() {
            Ok(encoded) => encoded,
            Err(error) => unreachable!("cannot encode an Ed25519 key: {error}"),
        };
        Identity { peer_id: keypair.public().to_peer_id(), keypair, encoded }
    }

    /// Loads the identity from `CLUSTER_ID` and `CLUSTER_PRIVATEKEY`, or from `<folder>/identity.json`. If the file
    /// does not exist, uses the `cluster` section of `service.json`, where IPFS Cluster before version 0.11 stored the
    /// identity.
    pub fn load(folder: &Path) -> Result<Identity> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        load(folder, variable(ID_VARIABLE), variable(PRIVATE_KEY_VARIABLE))
    }

    /// Parses a private key, encoded as base64 of libp2p's protobuf format. Returns an error if `id` is not its peer
    /// ID.
    pub fn parse(id: &str, private_key: &str) -> Result<Identity> {
        let peer_id = parse_peer_id(id.trim()).map_err(|error| error.context("identity: id"))?;
        let encoded =
            STANDARD.decode(private_key.trim()).map_err(|_| Error::invalid("identity: private_key: not base64"))?;
        // Drop the library's error, because it may quote the private key.
        let keypair = Keypair::from_protobuf_encoding(&encoded)
            .map_err(|_| Error::invalid("identity: private_key: not an Ed25519 or RSA key as libp2p encodes it"))?;
        let derived = keypair.public().to_peer_id();
        if derived != peer_id {
            return Err(Error::invalid(format!(
                "identity: id {peer_id} does not match the private_key, which belongs to {derived}"
            )));
        }
        Ok(Identity { peer_id, keypair, encoded })
    }

    /// Creates `<folder>/identity.json`. Fails if the file exists.
    pub fn save(&self, folder: &Path) -> Result<()> {
        let path = folder.join(IDENTITY_FILE);
        let file = File { id: self.peer_id.to_string(), private_key: STANDARD.encode(&self.encoded) };
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                Error::rejected(format!("write {}: file exists; delete it to create a new identity", path.display()))
            }
            _ => Error::internal(format!("write {}: {error}", path.display())),
        };
        let mut bytes = serde_json::to_vec_pretty(&file).map_err(|error| failed(error.into()))?;
        bytes.push(b'\n');
        write_once(&path, &bytes, PRIVATE).map_err(failed)
    }

    /// Signs a message. `purpose` names the kind of message, so that the signature is not valid for messages of other
    /// kinds.
    pub fn sign(&self, purpose: &str, message: &[u8]) -> Result<Signature> {
        let bytes = self.keypair.sign(&signed_bytes(purpose, message));
        let bytes = bytes.map_err(|error| Error::internal(format!("sign with the identity key: {error}")))?;
        Ok(Signature { public_key: self.keypair.public().encode_protobuf(), bytes })
    }

    pub fn keypair(&self) -> &Keypair {
        &self.keypair
    }

    /// Returns the private key in the encoding that TLS needs.
    pub(crate) fn private_key_der(&self) -> Result<PrivateKeyDer<'static>> {
        let unusable = || Error::invalid("identity: private_key: neither Ed25519 nor RSA");
        match self.keypair.key_type() {
            KeyType::Ed25519 => {
                let pair = self.keypair.clone().try_into_ed25519().map_err(|_| unusable())?;
                Ok(ed25519_pkcs8(pair.secret().as_ref()))
            }
            KeyType::RSA => {
                let key = PrivateKeyProto::decode(self.encoded.as_slice()).map_err(|_| unusable())?;
                Ok(PrivatePkcs1KeyDer::from(key.data).into())
            }
            KeyType::Secp256k1 | KeyType::Ecdsa => Err(unusable()),
        }
    }
}

/// A signature with a peer's identity key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The peer's public key, in libp2p's protobuf encoding.
    pub public_key: Vec<u8>,
    pub bytes: Vec<u8>,
}

impl Signature {
    /// Verifies the signature of a message, and returns the peer that has signed it.
    pub fn verify(&self, purpose: &str, message: &[u8]) -> Result<PeerId> {
        let invalid = || Error::new(Code::PermissionDenied, format!("{purpose}: invalid signature"));
        let key = PublicKey::try_decode_protobuf(&self.public_key).map_err(|_| invalid())?;
        match key.verify(&signed_bytes(purpose, message), &self.bytes) {
            true => Ok(key.to_peer_id()),
            false => Err(invalid()),
        }
    }
}

fn signed_bytes(purpose: &str, message: &[u8]) -> Vec<u8> {
    [b"pinfold signature: ", purpose.as_bytes(), b"\0", message].concat()
}

/// Encodes the 32-byte seed of an Ed25519 key as PKCS#8.
pub(crate) fn ed25519_pkcs8(seed: &[u8]) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from([ED25519_PKCS8_PREFIX.as_slice(), seed].concat()).into()
}

fn load(folder: &Path, id: Option<String>, private_key: Option<String>) -> Result<Identity> {
    if let (Some(id), Some(private_key)) = (&id, &private_key) {
        return Identity::parse(id, private_key)
            .map_err(|error| error.context(format!("{ID_VARIABLE} and {PRIVATE_KEY_VARIABLE}")));
    }
    let path = folder.join(IDENTITY_FILE);
    if private_key.is_none() {
        check_private(&path)?;
    }
    let named = |error: Error| error.context(path.display());
    let file = match read(&path)? {
        Some(text) => serde_json::from_str::<File>(&text)
            // Drop the library's error, because it may quote the private key.
            .map_err(|_| named(Error::invalid("expected a JSON object with the fields id and private_key")))?,
        None => from_old_configuration(folder)?
            .ok_or_else(|| named(Error::invalid("not found; create it with `ctl init`")))?,
    };
    Identity::parse(&id.unwrap_or(file.id), &private_key.unwrap_or(file.private_key)).map_err(named)
}

/// Reads `cluster.id` and `cluster.private_key` from `service.json`.
fn from_old_configuration(folder: &Path) -> Result<Option<File>> {
    let Some(json) = read(&folder.join(CONFIGURATION_FILE))? else { return Ok(None) };
    // Ignore syntax errors here, because they are reported when the configuration is loaded.
    let Ok(tree) = serde_json::from_str::<serde_json::Value>(&json) else { return Ok(None) };
    let text = |key: &str| tree["cluster"][key].as_str().filter(|value| !value.is_empty()).map(str::to_owned);
    Ok(text("id").zip(text("private_key")).map(|(id, private_key)| File { id, private_key }))
}

fn read(path: &Path) -> Result<Option<String>> {
    text::read(path, MAX_FILE_BYTES).map_err(|error| Error::invalid(format!("read {}: {error}", path.display())))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// An RSA identity, as created by old versions of IPFS Cluster.
    pub(crate) fn rsa_identity() -> Identity {
        let pkcs1 = STANDARD.decode(include_str!("testdata/rsa-2048.pkcs1.base64").replace('\n', "")).unwrap();
        let encoded = PrivateKeyProto { key_type: 0, data: pkcs1 }.encode_to_vec();
        let keypair = Keypair::from_protobuf_encoding(&encoded).unwrap();
        Identity { peer_id: keypair.public().to_peer_id(), keypair, encoded }
    }

    #[test]
    fn a_saved_identity_is_private_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        assert!(load(folder.path(), None, None).unwrap_err().message.contains("ctl init"));
        let identity = Identity::generate();
        identity.save(folder.path()).unwrap();
        let path = folder.path().join(IDENTITY_FILE);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(identity.peer_id.to_string().starts_with("12D3KooW"));
        assert_eq!(load(folder.path(), None, None).unwrap().peer_id, identity.peer_id);
        assert!(Identity::generate().save(folder.path()).is_err());
        assert_eq!(load(folder.path(), None, None).unwrap().peer_id, identity.peer_id);
    }

    /// The file's mode does not matter if other users cannot enter its folder, or if the key comes from the
    /// environment.
    #[test]
    fn a_world_readable_key_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let mode = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
        let identity = Identity::generate();
        identity.save(folder.path()).unwrap();
        let path = folder.path().join(IDENTITY_FILE);
        mode(folder.path(), 0o755);
        assert!(load(folder.path(), None, None).is_ok());
        mode(&path, 0o644);
        let error = load(folder.path(), None, None).unwrap_err();
        assert!(error.message.contains(&format!("chmod 600 {}", path.display())), "{error}");
        let (id, key) = (identity.peer_id.to_string(), STANDARD.encode(&identity.encoded));
        assert!(load(folder.path(), Some(id), Some(key)).is_ok());
        mode(folder.path(), 0o700);
        assert!(load(folder.path(), None, None).is_ok());
    }

    #[test]
    fn an_rsa_identity_is_loaded_and_saved_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let identity = rsa_identity();
        assert!(identity.peer_id.to_string().starts_with("Qm"));
        identity.save(folder.path()).unwrap();
        let loaded = load(folder.path(), None, None).unwrap();
        assert_eq!(loaded.peer_id, identity.peer_id);
        assert_eq!(loaded.encoded, identity.encoded);
    }

    #[test]
    fn a_peer_id_that_does_not_match_the_key_is_refused_without_quoting_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let (ours, other) = (Identity::generate(), Identity::generate());
        ours.save(folder.path()).unwrap();
        let key = STANDARD.encode(&other.encoded);
        let error = load(folder.path(), None, Some(key.clone())).unwrap_err();
        assert!(error.message.contains("does not match"), "{error}");
        assert!(!error.message.contains(&key));
        assert!(load(folder.path(), Some(other.peer_id.to_string()), None).is_err());
        let both = load(folder.path(), Some(other.peer_id.to_string()), Some(key)).unwrap();
        assert_eq!(both.peer_id, other.peer_id);
        for key in ["", "!", "AAAA"] {
            assert!(Identity::parse(&ours.peer_id.to_string(), key).is_err());
        }
    }

    #[test]
    fn an_error_does_not_quote_a_file_that_contains_only_the_key() {
        let folder = tempfile::tempdir().unwrap();
        write_once(&folder.path().join(IDENTITY_FILE), b"\"hunter2\"", PRIVATE).unwrap();
        let error = load(folder.path(), None, None).unwrap_err();
        assert!(error.message.contains("private_key") && !error.message.contains("hunter2"), "{error}");
    }

    #[test]
    fn a_signature_counts_only_for_its_message_and_purpose() {
        for identity in [Identity::generate(), rsa_identity()] {
            let signature = identity.sign("greeting", b"hello").unwrap();
            assert_eq!(signature.verify("greeting", b"hello").unwrap(), identity.peer_id);
            assert!(signature.verify("greeting", b"hello!").is_err());
            assert!(signature.verify("order", b"hello").is_err());
            let other = Identity::generate().sign("greeting", b"hello").unwrap();
            assert!(Signature { bytes: other.bytes, ..signature }.verify("greeting", b"hello").is_err());
        }
    }

    #[test]
    fn an_identity_in_service_json_is_loaded() {
        let folder = tempfile::tempdir().unwrap();
        let identity = Identity::generate();
        let tree = serde_json::json!({"cluster": {
            "id": identity.peer_id.to_string(), "private_key": STANDARD.encode(&identity.encoded)}});
        std::fs::write(folder.path().join(CONFIGURATION_FILE), tree.to_string()).unwrap();
        assert_eq!(load(folder.path(), None, None).unwrap().peer_id, identity.peer_id);
        assert!(!folder.path().join(IDENTITY_FILE).exists());
    }
}
