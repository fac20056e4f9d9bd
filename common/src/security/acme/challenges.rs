//! The challenges TLS-ALPN-01 (RFC 8737) that the public ports of this peer answer: its own, and those of other peers.
//! Each is a file, because the ports belong to several processes. None contains a key.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use crate::files::{PRIVATE, create_private_folder, read_small, write_atomically};
use crate::time::Timestamp;
use crate::{PeerId, domain};

/// Time after which a challenge ends by itself, in case its peer has failed.
const CHALLENGE_LIFETIME: Duration = Duration::from_secs(180);
const DIGEST_BYTES: usize = 32;
const MAX_FILE_BYTES: u64 = 1024;
/// Each peer has one challenge at a time.
const MAX_CHALLENGES: usize = 1000;

#[derive(Clone, Debug)]
pub struct Challenges {
    pub(super) folder: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Granted,
    /// Another peer has a challenge for the domain.
    Busy,
}

#[derive(Serialize, Deserialize)]
struct Challenge {
    peer: String,
    #[serde(with = "hex")]
    digest: [u8; DIGEST_BYTES],
    /// Unix time.
    since: i64,
}

impl Challenges {
    pub fn claim(&self, domain: &str, peer: &PeerId, digest: &[u8]) -> io::Result<Claim> {
        let digest = digest.try_into().map_err(|_| io::Error::other("the digest must have 32 bytes"))?;
        let path = self.path(domain);
        let _lock = self.lock()?;
        let mut running = 0;
        for entry in std::fs::read_dir(&self.folder)? {
            let other = entry?.path();
            match read(&other) {
                Some(challenge) if other == path && challenge.peer != peer.to_string() => return Ok(Claim::Busy),
                Some(_) => running += 1,
                None => std::fs::remove_file(other)?,
            }
        }
        if running >= MAX_CHALLENGES {
            return Ok(Claim::Busy);
        }
        let challenge = Challenge { peer: peer.to_string(), digest, since: Timestamp::now().seconds };
        write_atomically(&path, &serde_json::to_vec(&challenge)?, PRIVATE)?;
        Ok(Claim::Granted)
    }

    pub fn release(&self, domain: &str, peer: &PeerId) -> io::Result<()> {
        let path = self.path(domain);
        let _lock = self.lock()?;
        if read(&path).is_some_and(|challenge| challenge.peer == peer.to_string()) {
            std::fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Creates the certificate that answers the challenge for a domain, with a key for this one connection.
    pub fn proof(&self, domain: &str) -> Option<(CertificateDer<'static>, PrivateKeyDer<'static>)> {
        let challenge = read(&self.path(domain))?;
        let mut params = CertificateParams::new(vec![domain::canonical(domain)]).ok()?;
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(&challenge.digest)];
        let key = KeyPair::generate().ok()?;
        let certificate = params.self_signed(&key).ok()?;
        Some((certificate.der().clone(), PrivateKeyDer::Pkcs8(key.serialize_der().into())))
    }

    /// The name of a file could not hold the longest domains.
    fn path(&self, domain: &str) -> PathBuf {
        let hash = ring::digest::digest(&ring::digest::SHA256, domain::canonical(domain).as_bytes());
        self.folder.join(hex::encode(hash))
    }

    /// Keeps other processes from changing the challenges, until the result is dropped.
    fn lock(&self) -> io::Result<File> {
        create_private_folder(&self.folder)?;
        let folder = File::open(&self.folder)?;
        folder.lock()?;
        Ok(folder)
    }
}

/// `None` if the challenge is missing, damaged or over.
fn read(path: &Path) -> Option<Challenge> {
    let challenge: Challenge = serde_json::from_slice(&read_small(path, MAX_FILE_BYTES).ok()??).ok()?;
    (Timestamp::now().seconds.abs_diff(challenge.since) < CHALLENGE_LIFETIME.as_secs()).then_some(challenge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_has_one_challenge_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let challenges = Challenges { folder: folder.path().join("challenges") };
        let (one, other) = (PeerId::random(), PeerId::random());
        let claim = |domain, peer| challenges.claim(domain, peer, &[1; 32]).unwrap();
        assert_eq!([claim("a.example", &one), claim("a.example", &one)], [Claim::Granted; 2]);
        challenges.release("a.example", &other).unwrap();
        assert_eq!([claim("A.example.", &other), claim("b.example", &other)], [Claim::Busy, Claim::Granted]);
        assert!(challenges.proof("a.example").is_some() && challenges.proof("c.example").is_none());

        challenges.release("a.example", &one).unwrap();
        assert_eq!(claim("a.example", &other), Claim::Granted);
        let abandoned = Challenge { peer: other.to_string(), digest: [1; 32], since: 0 };
        std::fs::write(challenges.path("a.example"), serde_json::to_vec(&abandoned).unwrap()).unwrap();
        assert_eq!(claim("a.example", &one), Claim::Granted);
    }
}
