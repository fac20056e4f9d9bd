//! The TLS certificate of a public port. A renewed certificate is loaded automatically, without a restart.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use pinfold_common::config::PortCertificate;
use pinfold_common::security::acme::{CHALLENGE_PROTOCOL, StoredCertificate};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::essential;
use pinfold_common::{Error, Result, domain, text};
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// Interval at which the certificate files are read. Comparing modification times would not be reliable, because some
/// tools preserve them when they replace a file.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Configures TLS with the certificate of a public port, and reloads the certificate until `shutdown`. Connections
/// between peers use the cluster's own CA instead.
pub fn acceptor(section: &'static str, source: &PortCertificate, shutdown: Shutdown) -> Result<TlsAcceptor> {
    let provider = pinfold_common::http_client::crypto_provider();
    let port = Arc::new(Port {
        current: RwLock::new(Arc::new(first(section, source, &provider)?)),
        of_domains: RwLock::new(load_domains(source, &provider)),
        section,
        source: source.clone(),
        provider: provider.clone(),
    });
    let mut tls = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(|error| Error::internal(format!("{section}: TLS: {error}")))?
        .with_no_client_auth()
        .with_cert_resolver(port.clone());
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    if let PortCertificate::Acme(_) = source {
        tls.alpn_protocols.push(CHALLENGE_PROTOCOL.to_vec());
    }
    tokio::spawn(essential("certificate reloader", reload(port, shutdown.clone()), shutdown));
    Ok(TlsAcceptor::from(Arc::new(tls)))
}

/// Fails if a port could not start with this certificate.
pub(crate) fn check(section: &str, source: &PortCertificate) -> Result<()> {
    if let PortCertificate::Files { .. } = source {
        load(section, source, &pinfold_common::http_client::crypto_provider())?;
    }
    Ok(())
}

/// The certificates of a port.
#[derive(Debug)]
struct Port {
    /// The certificate for new connections.
    current: RwLock<Arc<CertifiedKey>>,
    /// The certificates for the domains of names.
    of_domains: RwLock<HashMap<String, Arc<CertifiedKey>>>,
    section: &'static str,
    source: PortCertificate,
    provider: Arc<CryptoProvider>,
}

impl ResolvesServerCert for Port {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_check = client.alpn().is_some_and(|mut protocols| protocols.any(|name| name == CHALLENGE_PROTOCOL));
        if is_check && let PortCertificate::Acme(files) = &self.source {
            // This blocks the thread only briefly, because it reads one small and local file.
            let (certificate, key) = files.challenges().proof(client.server_name()?)?;
            // The certificate has an extension that rustls does not know, so rustls cannot compare it with the key.
            let key = self.provider.key_provider.load_private_key(key).ok()?;
            return Some(Arc::new(CertifiedKey::new(vec![certificate], key)));
        }
        if let Some(name) = client.server_name()
            && let Some(certificate) = self.of_domains.read().get(&domain::canonical(name))
        {
            return Some(certificate.clone());
        }
        Some(self.current.read().clone())
    }
}

/// Returns the certificate that a port uses at startup.
fn first(section: &str, source: &PortCertificate, provider: &CryptoProvider) -> Result<CertifiedKey> {
    match (source, load(section, source, provider)) {
        (_, Ok(Some(loaded))) => Ok(loaded),
        (PortCertificate::Files { .. }, Err(error)) => Err(error),
        (PortCertificate::Files { .. } | PortCertificate::Acme(_), Ok(None)) => temporary(provider),
        (PortCertificate::Acme(_), Err(error)) => {
            tracing::error!(%error, "the certificate is damaged; a new one will be obtained");
            temporary(provider)
        }
    }
}

/// Creates a self-signed certificate, which the port uses until a trusted one has been obtained. Until then, only
/// programs that do not verify certificates can connect.
fn temporary(provider: &CryptoProvider) -> Result<CertifiedKey> {
    let failed = |error: &dyn std::fmt::Display| Error::internal(format!("create a temporary certificate: {error}"));
    let key = KeyPair::generate().map_err(|error| failed(&error))?;
    let certificate = CertificateParams::new(vec!["temporary.invalid".to_owned()])
        .and_then(|params| params.self_signed(&key))
        .map_err(|error| failed(&error))?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    CertifiedKey::from_der(vec![certificate.der().clone()], key, provider).map_err(|error| failed(&error))
}

/// Loads the certificate and its key. Returns `None` if no certificate has been obtained yet.
fn load(section: &str, source: &PortCertificate, provider: &CryptoProvider) -> Result<Option<CertifiedKey>> {
    let loaded = match source {
        PortCertificate::Files { certificates, key } => {
            read(certificates, key, provider).map_err(|problem| match problem {
                Unusable::Certificates(what) => Error::invalid(format!("{section}.ssl_cert_file: {what}")),
                Unusable::Key(what) => Error::invalid(format!("{section}.ssl_key_file: {what}")),
            })?
        }
        PortCertificate::Acme(files) => {
            let path = files.certificate();
            if !path.exists() {
                return Ok(None);
            }
            read(&path, &path, provider).map_err(|problem| match problem {
                Unusable::Certificates(what) | Unusable::Key(what) => Error::internal(what),
            })?
        }
    };
    if let Some(certificate) = loaded.cert.first().and_then(StoredCertificate::parse) {
        metrics::gauge!("pinfold_gateway_certificate_expiry_timestamp_seconds", "section" => section.to_owned())
            .set(certificate.valid_until as f64);
    }
    Ok(Some(loaded))
}

/// Leaves out damaged certificates, which `api-gateway` replaces.
fn load_domains(source: &PortCertificate, provider: &CryptoProvider) -> HashMap<String, Arc<CertifiedKey>> {
    let PortCertificate::Acme(files) = source else { return HashMap::new() };
    let load = |domain: String| {
        let path = files.of_domain(&domain).certificate();
        Some((domain, Arc::new(read(&path, &path, provider).ok()?)))
    };
    files.domains().into_iter().filter_map(load).collect()
}

/// Says which of the two files cannot be used, and why.
enum Unusable {
    Certificates(String),
    Key(String),
}

/// Reads a certificate chain and its key. Fails if the key does not belong to the certificate.
fn read(certificates: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, Unusable> {
    let unreadable = |path: &Path, error: &dyn std::fmt::Display| format!("read {}: {error}", path.display());
    let pem = |path: &Path| text::read_to_string(path).map_err(|error| unreadable(path, &error));

    let chain_pem = pem(certificates).map_err(Unusable::Certificates)?;
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| Unusable::Certificates(unreadable(certificates, &error)))?;

    let key_pem = pem(key).map_err(Unusable::Key)?;
    let private =
        PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|error| Unusable::Key(unreadable(key, &error)))?;

    CertifiedKey::from_der(chain, private, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => Unusable::Key(format!(
            "the key in {} does not belong to the certificate in {}",
            key.display(),
            certificates.display()
        )),
        error => Unusable::Certificates(format!("{}: {error}", certificates.display())),
    })
}

async fn reload(port: Arc<Port>, shutdown: Shutdown) {
    let section = port.section;
    let mut last_error = None;
    while shutdown.race(tokio::time::sleep(RELOAD_INTERVAL)).await.is_some() {
        let reading = port.clone();
        let loading = tokio::task::spawn_blocking(move || {
            let of_domains = load_domains(&reading.source, &reading.provider);
            *reading.of_domains.write() = of_domains;
            load(section, &reading.source, &reading.provider)
        });
        let loaded = loading.await.unwrap_or_else(|error| Err(Error::internal(error.to_string())));
        match loaded {
            Ok(new) => {
                last_error = None;
                if let Some(new) = new.filter(|new| new.cert != port.current.read().cert) {
                    *port.current.write() = Arc::new(new);
                    tracing::info!(section, "loaded the new certificate");
                }
            }
            Err(error) if last_error.as_ref() != Some(&error) => {
                tracing::error!(%error, "cannot reload the certificate; the previous one stays in use");
                last_error = Some(error);
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::telemetry;
    use pinfold_common::time::Timestamp;

    use super::*;

    #[test]
    fn each_port_reports_when_its_own_certificate_expires() {
        let recorded = telemetry::recorder().unwrap();
        let provider = pinfold_common::http_client::crypto_provider();
        let folder = tempfile::tempdir().unwrap();
        let ports = [("first", 2030), ("second", 2031)];
        for (section, year) in ports {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 31);
            let path = folder.path().join(section);
            std::fs::write(&path, key.serialize_pem() + &params.self_signed(&key).unwrap().pem()).unwrap();
            let source = PortCertificate::Files { certificates: path.clone(), key: path };
            assert!(load(section, &source, &provider).unwrap().is_some());
        }
        let page = recorded.render();
        for (section, year) in ports {
            let expiry = Timestamp::parse(&format!("{year}-01-31T00:00:00Z")).unwrap().seconds;
            let line =
                format!("pinfold_gateway_certificate_expiry_timestamp_seconds{{section=\"{section}\"}} {expiry}\n");
            assert!(page.contains(&line), "{line:?} in {page}");
        }
    }
}
