//! Files of the TLS certificate that `api-gateway` obtains automatically through ACME (RFC 8555). `api-gateway` writes
//! these files; all public ports and `ctl doctor` read them.

mod challenges;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::files::{PRIVATE, read_small, write_atomically};

pub use challenges::{Challenges, Claim};

/// ALPN protocol with which a certificate authority checks a domain (RFC 8737).
pub const CHALLENGE_PROTOCOL: &[u8] = b"acme-tls/1";

const FOLDER: &str = "gateway/acme";
const DOMAINS: &str = "domains";
/// Maximum length of a folder name that is derived from the URL of a certificate authority.
const MAX_NAME: usize = 100;
const MAX_PROBLEM_BYTES: u64 = 64 * 1024;

/// The folder with the files that belong to one certificate authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeFiles {
    /// Has the files that all certificates share.
    authority: PathBuf,
    folder: PathBuf,
}

impl AcmeFiles {
    /// `directory` is the ACME URL of the certificate authority. Each authority has its own folder, so that
    /// certificates of a test authority are never used by mistake.
    pub fn new(peer_folder: &Path, directory: &str) -> AcmeFiles {
        let url = directory.trim_start_matches("https://").chars().take(MAX_NAME);
        let name: String = url.map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' }).collect();
        let folder = peer_folder.join(FOLDER).join(name);
        AcmeFiles { authority: folder.clone(), folder }
    }

    /// The files for a domain of a name. It has a certificate of its own, because it may lead to another peer.
    pub fn of_domain(&self, domain: &str) -> AcmeFiles {
        AcmeFiles { authority: self.authority.clone(), folder: self.authority.join(DOMAINS).join(domain) }
    }

    /// The domains of names that have files.
    pub fn domains(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.authority.join(DOMAINS)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Path of the certificate chain and its key. Both are in one file, so that they always belong together.
    pub fn certificate(&self) -> PathBuf {
        self.folder.join("certificate.pem")
    }

    /// Path of the credentials for this peer's account at the certificate authority.
    pub fn account(&self) -> PathBuf {
        self.authority.join("account.json")
    }

    pub fn challenges(&self) -> Challenges {
        Challenges { folder: self.authority.join("challenges") }
    }

    fn problem_file(&self) -> PathBuf {
        self.folder.join("problem.json")
    }

    /// Returns the current certificate. `None` if there is none, or if the certificate or its key is damaged.
    pub fn stored(&self) -> Option<StoredCertificate> {
        let path = self.certificate();
        PrivateKeyDer::from_pem_file(&path).ok()?;
        StoredCertificate::parse(&CertificateDer::from_pem_file(&path).ok()?)
    }

    /// Returns why the last attempt to obtain a certificate failed, or `None` if it succeeded.
    pub fn problem(&self) -> Option<AcmeProblem> {
        let bytes = read_small(&self.problem_file(), MAX_PROBLEM_BYTES).ok()??;
        serde_json::from_slice(&bytes).ok()
    }

    /// Records the result of an attempt to obtain a certificate. `None` means success.
    pub fn set_problem(&self, problem: Option<&AcmeProblem>) -> io::Result<()> {
        let path = self.problem_file();
        match problem {
            Some(problem) => write_atomically(&path, &serde_json::to_vec(problem)?, PRIVATE),
            None if path.exists() => std::fs::remove_file(&path),
            None => Ok(()),
        }
    }
}

/// Domains and validity period of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCertificate {
    pub domains: BTreeSet<String>,
    /// Start and end of the validity period, in Unix seconds.
    pub valid_from: i64,
    pub valid_until: i64,
}

impl StoredCertificate {
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<StoredCertificate> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let names = parsed.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|extension| &extension.value.general_names);
        let domains = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        Some(StoredCertificate {
            domains: domains.collect(),
            valid_from: parsed.validity().not_before.timestamp(),
            valid_until: parsed.validity().not_after.timestamp(),
        })
    }
}

/// Why no certificate could be obtained (`what`), and what to do about it (`action`). Both fields contain full
/// sentences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeProblem {
    pub what: String,
    pub action: String,
    pub domains: Vec<String>,
    /// Unix time of the attempt.
    pub failed_at: i64,
    /// Earliest Unix time at which the rate limits of the certificate authority allow another attempt.
    pub earliest_retry: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_authority_has_a_folder_of_its_own() {
        let files = |url| AcmeFiles::new(Path::new("/peer"), url);
        let production = files("https://acme-v02.api.letsencrypt.org/directory");
        let expected = "/peer/gateway/acme/acme-v02-api-letsencrypt-org-directory/certificate.pem";
        assert_eq!(production.certificate(), Path::new(expected));
        assert_ne!(production, files("https://acme-staging-v02.api.letsencrypt.org/directory"));
        assert_eq!(files("https://../../..").folder().parent(), Some(Path::new("/peer/gateway/acme")));
    }

    #[test]
    fn a_problem_is_kept_until_the_next_success() {
        let folder = tempfile::tempdir().unwrap();
        let files = AcmeFiles::new(folder.path(), "https://ca.example");
        std::fs::create_dir_all(files.folder()).unwrap();
        let problem = AcmeProblem {
            what: "It fails.".to_owned(),
            action: "Repair it.".to_owned(),
            domains: vec!["a.example".to_owned()],
            failed_at: 1,
            earliest_retry: 2,
        };
        files.set_problem(Some(&problem)).unwrap();
        assert_eq!(files.problem(), Some(problem));
        files.set_problem(None).unwrap();
        files.set_problem(None).unwrap();
        assert_eq!(files.problem(), None);
    }
}
