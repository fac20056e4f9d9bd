//! The cluster secret, and the files with which a running peer changes it.
//!
//! `cluster.secret` in `service.json` is the secret that a peer uses. While a cluster changes its secret,
//! `secrets.json` lists the old and the new one, and the peer accepts both. All services of the peer read the two files
//! again whenever `secrets.json` has changed.

use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::files::replace_keeping_access;
use crate::{Error, Result};

pub const SECRETS_FILE: &str = "secrets.json";
/// Environment variable that overrides `cluster.secret`.
pub const SECRET_VARIABLE: &str = "CLUSTER_SECRET";
const CONFIGURATION_FILE: &str = "service.json";
const MAX_FILE_BYTES: u64 = 1024 * 1024;
const SECRET_BYTES: usize = 32;
const FINGERPRINT_PURPOSE: &[u8] = b"pinfold cluster secret fingerprint v1";

/// The secret that all peers of a cluster share. `Debug` does not reveal it.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret([u8; SECRET_BYTES]);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(hidden)")
    }
}

impl ClusterSecret {
    /// Parses 64 hexadecimal digits. Refuses an empty secret, which would disable encryption in IPFS Cluster.
    pub fn parse(text: &str) -> Result<ClusterSecret> {
        let text = text.trim();
        if text.is_empty() {
            return Err(Error::invalid("cluster.secret: empty; set the same 64 hexadecimal digits on all peers"));
        }
        let bytes = hex::decode(text).map_err(|_| Error::invalid("cluster.secret: not hexadecimal"))?;
        ClusterSecret::from_bytes(&bytes)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<ClusterSecret> {
        let length = bytes.len();
        bytes.try_into().map(ClusterSecret).map_err(|_| {
            Error::invalid(format!("cluster.secret: {length} bytes, must be {SECRET_BYTES} (64 hexadecimal digits)"))
        })
    }

    pub fn generate() -> ClusterSecret {
        let mut bytes = [0; SECRET_BYTES];
        match SystemRandom::new().fill(&mut bytes) {
            Ok(()) => ClusterSecret(bytes),
            Err(error) => panic!("cannot read random numbers from the operating system: {error}"),
        }
    }

    /// Returns the secret itself. Use this only to derive keys, and to send the secret to a member.
    pub fn as_bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }

    /// Returns the secret as text. Use this only to write a configuration file.
    pub fn to_hex(&self) -> String {
        hex::encode(self.0)
    }

    /// Returns a hash that identifies the secret without revealing it.
    pub fn fingerprint(&self) -> String {
        let mut digest = Context::new(&SHA256);
        digest.update(FINGERPRINT_PURPOSE);
        digest.update(&self.0);
        hex::encode(&digest.finish().as_ref()[..8])
    }
}

/// The secrets of a running service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    /// The service's own certificate is derived from this secret.
    pub used: ClusterSecret,
    /// Other peers may use these secrets. Includes `used`.
    pub accepted: Vec<ClusterSecret>,
}

impl Secrets {
    pub fn only(secret: ClusterSecret) -> Secrets {
        Secrets { accepted: vec![secret.clone()], used: secret }
    }

    /// Returns the accepted secret with this fingerprint.
    pub fn find(&self, fingerprint: &str) -> Option<&ClusterSecret> {
        self.accepted.iter().find(|secret| secret.fingerprint() == fingerprint)
    }
}

/// Content of `secrets.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct File {
    cluster_id: String,
    /// Number of the last step that the cluster has ordered (see [`Step`]). Earlier steps are ignored.
    step: u64,
    /// All accepted secrets.
    accepted: Vec<String>,
}

/// Identifies a version of `secrets.json`. Each time the file is replaced, this value changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    inode: u64,
    size_bytes: u64,
    modified: (i64, i64),
}

/// One step of a change of the cluster secret, as ordered by the cluster. Later steps have higher numbers.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    pub cluster_id: &'a [u8],
    pub number: u64,
}

/// The secrets in a peer's folder.
#[derive(Clone, Debug)]
pub struct SecretFiles {
    folder: PathBuf,
    /// Whether [`SECRET_VARIABLE`] overrides `cluster.secret`.
    is_overridden: bool,
}

impl SecretFiles {
    pub fn new(folder: &Path) -> SecretFiles {
        SecretFiles { folder: folder.to_owned(), is_overridden: std::env::var_os(SECRET_VARIABLE).is_some() }
    }

    /// Whether running services accept this secret without a restart, because it is in `secrets.json`. `None` if that
    /// file contains no secrets.
    pub fn contains(&self, secret: &ClusterSecret) -> Option<bool> {
        let accepted = self.load().ok()?.accepted;
        (!accepted.is_empty()).then(|| accepted.contains(&secret.to_hex()))
    }

    /// Returns the version of `secrets.json`, or `None` if the file does not exist.
    pub fn version(&self) -> Option<Version> {
        let metadata = std::fs::metadata(self.folder.join(SECRETS_FILE)).ok()?;
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        Some(Version { inode: metadata.ino(), size_bytes: metadata.size(), modified })
    }

    /// Reads the secrets again. `current` contains the secrets that the service has used so far. A secret that an
    /// operator has written to `service.json` since the service started is ignored until the next start.
    pub fn read(&self, current: &Secrets) -> Result<Secrets> {
        let mut accepted: Vec<ClusterSecret> =
            self.load()?.accepted.iter().map(|text| ClusterSecret::parse(text)).collect::<Result<_>>()?;
        let in_configuration = if self.is_overridden { None } else { self.configured()? };
        let is_known = |secret: &ClusterSecret| accepted.contains(secret) || current.accepted.contains(secret);
        let used = in_configuration.filter(is_known).unwrap_or_else(|| current.used.clone());
        if !accepted.contains(&used) {
            accepted.push(used.clone());
        }
        Ok(Secrets { used, accepted })
    }

    /// Checks that `service.json` contains the secret `used`, so that this peer can replace it.
    pub fn check_replaceable(&self, used: &ClusterSecret) -> Result<()> {
        if self.is_overridden {
            return Err(Error::rejected(format!(
                "its cluster secret is set by the environment variable {SECRET_VARIABLE}, which Pinfold cannot change; \
                 write the secret to cluster.secret in service.json, remove the variable and restart the peer"
            )));
        }
        if self.configured()?.as_ref() != Some(used) {
            return Err(Error::rejected(
                "its service.json does not contain the cluster secret that the peer uses; write the secret to \
                 cluster.secret and restart the peer",
            ));
        }
        Ok(())
    }

    /// Accepts a new secret in addition to the present ones.
    pub fn accept(&self, step: Step<'_>, used: &ClusterSecret, new: &ClusterSecret) -> Result<()> {
        let before = self.before(step)?;
        self.check_replaceable(used)?;
        self.save_with(step, before, [used, new])
    }

    /// Uses a new secret from now on, and continues to accept the others.
    pub fn replace(&self, step: Step<'_>, used: &ClusterSecret, new: &ClusterSecret) -> Result<()> {
        let before = self.before(step)?;
        // After a crash, `service.json` may have the new secret already.
        if self.is_overridden || self.configured()?.as_ref() != Some(new) {
            self.check_replaceable(used)?;
            self.configure(new)?;
        }
        // Writing `secrets.json` makes the other services read both files again, so it comes last.
        self.save_with(step, before, [used, new])
    }

    /// Accepts only the secret in `service.json` from now on.
    pub fn accept_only_configured(&self, step: Step<'_>) -> Result<()> {
        self.before(step)?;
        let configured = if self.is_overridden { None } else { self.configured()? };
        // `secrets.json` must still contain this secret. Otherwise, a service that reads the files late would assume
        // that an operator has changed the secret in `service.json`.
        self.save(step, configured.iter().map(ClusterSecret::to_hex).collect())
    }

    /// Reads `secrets.json`. Fails if the peer has already taken a later step.
    fn before(&self, step: Step<'_>) -> Result<File> {
        let file = self.load()?;
        if file.cluster_id == hex::encode(step.cluster_id) && file.step > step.number {
            let old = step.number;
            let new = file.step;
            return Err(Error::unavailable(format!("step {old} of the change of the secret is older than step {new}")));
        }
        Ok(file)
    }

    fn save_with(&self, step: Step<'_>, before: File, secrets: [&ClusterSecret; 2]) -> Result<()> {
        let mut accepted = before.accepted;
        for text in secrets.map(ClusterSecret::to_hex) {
            if !accepted.contains(&text) {
                accepted.push(text);
            }
        }
        self.save(step, accepted)
    }

    /// Writes `secrets.json`, unless nothing has changed.
    fn save(&self, step: Step<'_>, accepted: Vec<String>) -> Result<()> {
        let file = File { cluster_id: hex::encode(step.cluster_id), step: step.number, accepted };
        if file == self.load()? { Ok(()) } else { write(&self.folder.join(SECRETS_FILE), &file) }
    }

    fn load(&self) -> Result<File> {
        let path = self.folder.join(SECRETS_FILE);
        match read(&path)? {
            None => Ok(File::default()),
            // The error does not quote the file, because it contains secrets.
            Some(text) => serde_json::from_str(&text)
                .map_err(|_| Error::invalid(format!("read {}: the file is damaged", path.display()))),
        }
    }

    /// Returns `cluster.secret` from `service.json`.
    fn configured(&self) -> Result<Option<ClusterSecret>> {
        let Some(tree) = self.configuration()? else { return Ok(None) };
        Ok(tree["cluster"]["secret"].as_str().and_then(|text| ClusterSecret::parse(text).ok()))
    }

    fn configuration(&self) -> Result<Option<Value>> {
        let path = self.folder.join(CONFIGURATION_FILE);
        let Some(text) = read(&path)? else { return Ok(None) };
        let invalid = |_| Error::invalid(format!("read {}: not valid JSON", path.display()));
        serde_json::from_str(&text).map(Some).map_err(invalid)
    }

    /// Replaces `cluster.secret` in `service.json`. All other settings and their order stay the same.
    fn configure(&self, secret: &ClusterSecret) -> Result<()> {
        let path = self.folder.join(CONFIGURATION_FILE);
        let mut tree = self.configuration()?.unwrap_or_default();
        let Some(value) = tree.pointer_mut("/cluster/secret") else {
            return Err(Error::invalid(format!("write {}: it has no key cluster.secret", path.display())));
        };
        *value = Value::String(secret.to_hex());
        write(&path, &tree)
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    crate::text::read(path, MAX_FILE_BYTES)
        .map_err(|error| Error::internal(format!("read {}: {error}", path.display())))
}

fn write(path: &Path, content: &impl Serialize) -> Result<()> {
    let failed = |error: io::Error| Error::internal(format!("write {}: {error}", path.display()));
    let mut bytes = serde_json::to_vec_pretty(content).map_err(|error| failed(error.into()))?;
    bytes.push(b'\n');
    replace_keeping_access(path, &bytes).map_err(failed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CLUSTER: &[u8] = b"cluster";

    fn step(number: u64) -> Step<'static> {
        Step { cluster_id: CLUSTER, number }
    }

    fn configured(folder: &Path, secret: &ClusterSecret) {
        write(
            &folder.join(CONFIGURATION_FILE),
            &json!({"z": 1, "cluster": {"secret": secret.to_hex(), "peername": "a"}, "b": [1]}),
        )
        .unwrap();
    }

    #[test]
    fn a_peer_accepts_both_secrets_until_the_change_is_complete() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
        configured(folder.path(), &old);
        let files = SecretFiles::new(folder.path());
        let first = Secrets::only(old.clone());
        assert_eq!((files.version(), files.read(&first).unwrap()), (None, first.clone()));

        files.accept(step(1), &old, &new).unwrap();
        let both = files.read(&first).unwrap();
        assert_eq!((&both.used, both.accepted.len()), (&old, 2));
        assert_eq!(both.find(&new.fingerprint()), Some(&new));
        let version = files.version();

        // Simulate a crash after `service.json` was replaced, but before `secrets.json` was.
        configured(folder.path(), &new);
        assert_eq!(files.read(&Secrets::only(old.clone())).unwrap().used, new);
        for _ in 0..2 {
            files.replace(step(2), &old, &new).unwrap();
            let now = files.read(&both).unwrap();
            assert_eq!((&now.used, now.accepted.len()), (&new, 2), "repeating a step changes nothing");
        }
        assert_ne!(files.version(), version);
        let text = std::fs::read_to_string(folder.path().join(CONFIGURATION_FILE)).unwrap();
        assert!(text.find("\"z\"") < text.find("\"cluster\"") && text.contains(&new.to_hex()), "{text}");

        files.accept_only_configured(step(3)).unwrap();
        // `first` belongs to a service that has not read the files since the change began.
        for service in [&both, &first] {
            assert_eq!(files.read(service).unwrap(), Secrets::only(new.clone()));
        }
        assert!(files.accept(step(2), &new, &old).is_err(), "a late message has no effect");
        assert_eq!(files.read(&both).unwrap(), Secrets::only(new));
    }

    /// A service applies a secret that was edited in `service.json` only when it restarts, as with every other setting.
    #[test]
    fn a_secret_that_the_operator_wrote_does_not_apply_to_a_running_service() {
        let folder = tempfile::tempdir().unwrap();
        let running = Secrets::only(ClusterSecret::generate());
        configured(folder.path(), &ClusterSecret::generate());
        let files = SecretFiles::new(folder.path());
        assert_eq!(files.read(&running).unwrap(), running);
        assert!(files.check_replaceable(&running.used).unwrap_err().message.contains("service.json"));
    }

    #[test]
    fn a_secret_from_the_environment_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [used, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
        configured(folder.path(), &used);
        let files = SecretFiles { is_overridden: true, ..SecretFiles::new(folder.path()) };
        for refused in [files.accept(step(1), &used, &new), files.replace(step(2), &used, &new)] {
            let refused = refused.unwrap_err();
            assert!(
                refused.message.contains(SECRET_VARIABLE) && !refused.message.contains(&used.to_hex()),
                "{refused}"
            );
        }
        configured(folder.path(), &new);
        let running = Secrets::only(used);
        assert_eq!(files.read(&running).unwrap(), running);
    }

    #[test]
    fn invalid_secrets_are_refused_without_quoting_them() {
        assert!(ClusterSecret::parse("").unwrap_err().message.contains("empty"));
        for text in ["abcd", "zz", &"ab".repeat(33)] {
            let error = ClusterSecret::parse(text).unwrap_err();
            assert!(error.message.starts_with("cluster.secret: ") && !error.message.contains(text), "{error}");
        }
        let secret = ClusterSecret::generate();
        assert!(!format!("{secret:?}").contains(&secret.to_hex()));
        assert!(!secret.to_hex().contains(&secret.fingerprint()));
    }
}
