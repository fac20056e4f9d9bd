//! The configuration section `tls`.

use std::path::PathBuf;

use pinfold_common::address::host_port;
use pinfold_common::config::{File, PortCertificate};
use pinfold_common::security::acme::AcmeFiles;
use pinfold_common::{Error, Result};
use rustls_pki_types::DnsName;

const DOMAINS: &str = "tls.acme_domains";
/// Maximum number of domains in one certificate. Let's Encrypt has the same limit.
const MAX_DOMAINS: usize = 100;
/// Configuration sections of the ports that can use the automatic certificate.
const PORTS: [&str; 4] = ["api.restapi", "ipfs.gateway", "api.pinsvcapi", "api.ipfsproxy"];

#[derive(Clone, Debug)]
pub struct AcmeConfig {
    /// Domains for which to obtain a certificate, in lower case and without duplicates.
    pub domains: Vec<String>,
    pub email: Option<String>,
    /// URL of the certificate authority's ACME directory.
    pub directory: String,
    /// Additional certificates to trust when connecting to the certificate authority.
    pub ca_file: Option<PathBuf>,
    pub files: AcmeFiles,
    /// Addresses of the ports that use the automatic certificate, as `host:port`.
    pub ports: Vec<String>,
}

impl AcmeConfig {
    /// Returns `None` if there are no domains.
    pub fn from_file(file: &File) -> Result<Option<AcmeConfig>> {
        let Some(files) = file.acme_files()? else { return Ok(None) };
        let mut domains = Vec::new();
        for domain in file.strings(DOMAINS)? {
            let domain = checked(&domain)?;
            if !domains.contains(&domain) {
                domains.push(domain);
            }
        }
        if domains.len() > MAX_DOMAINS {
            return Err(Error::invalid(format!("{DOMAINS}: more than {MAX_DOMAINS} names")));
        }
        let directory = file.string("tls.acme_directory")?;
        if !directory.starts_with("https://") || directory.parse::<http::Uri>().is_err() {
            return Err(Error::invalid(format!("tls.acme_directory: {directory:?} is not a URL with https://")));
        }
        let email = file.string("tls.acme_email")?;
        if !email.is_empty() && !email.contains('@') {
            return Err(Error::invalid(format!("tls.acme_email: {email:?} is not an e-mail address")));
        }
        let ca_file = file.string("tls.acme_ca_file")?;
        Ok(Some(AcmeConfig {
            domains,
            email: (!email.is_empty()).then_some(email),
            directory,
            ca_file: (!ca_file.is_empty()).then(|| file.folder().join(ca_file)),
            files,
            ports: ports(file)?,
        }))
    }
}

/// Returns the canonical form of a domain. Fails if a certificate authority cannot check it.
fn checked(domain: &str) -> Result<String> {
    let invalid = |what: &str| Error::invalid(format!("{DOMAINS}: {domain:?} {what}"));
    if domain.starts_with("*.") {
        return Err(invalid(
            "is a wildcard, which needs a check by DNS; obtain such a certificate with another program, and set \
             ssl_cert_file and ssl_key_file of the port",
        ));
    }
    let domain = pinfold_common::domain::canonical(domain);
    let is_address = domain.parse::<std::net::IpAddr>().is_ok();
    if is_address || DnsName::try_from(domain.as_str()).is_err() {
        return Err(invalid("is not a domain such as gateway.example.com"));
    }
    Ok(domain)
}

/// Returns the addresses of the ports that use the automatic certificate. Fails if there is no such port, because the
/// certificate authority must be able to connect to one.
fn ports(file: &File) -> Result<Vec<String>> {
    let mut ports = Vec::new();
    for section in PORTS {
        let is_open = section != "ipfs.gateway" || file.ipfs_gateway()?.is_some();
        if let Some(PortCertificate::Acme(_)) = file.port_certificate(section)?.filter(|_| is_open) {
            let key = format!("{section}.http_listen_multiaddress");
            for address in file.multiaddrs(&key)? {
                ports.push(host_port(&address).map_err(|error| error.context(&key))?);
            }
        }
    }
    if ports.is_empty() {
        return Err(Error::invalid(format!(
            "{DOMAINS}: no port uses the certificate; let other machines reach one, for example with \
             ipfs.gateway.http_listen_multiaddress set to /ip4/0.0.0.0/tcp/8080"
        )));
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(changes: &[(&str, Value)]) -> Result<Option<AcmeConfig>> {
        let public = File::defaults()
            .with("ipfs.backend", json!("embedded"))
            .with("ipfs.gateway.http_listen_multiaddress", json!("/ip4/0.0.0.0/tcp/8080"))
            .with(DOMAINS, json!(["a.example"]));
        AcmeConfig::from_file(&changes.iter().fold(public, |file, (key, value)| file.with(key, value.clone())))
    }

    #[test]
    fn domains_are_names_that_an_authority_can_check() {
        assert!(read(&[(DOMAINS, json!([]))]).unwrap().is_none());
        let config = read(&[(DOMAINS, json!(["A.example", "a.example", "b.example"]))]).unwrap().unwrap();
        assert_eq!(config.domains, ["a.example", "b.example"]);
        assert_eq!(config.ports, ["0.0.0.0:8080"]);
        for invalid in ["*.a.example", "10.0.0.1", "a_b/c", "https://a.example", ""] {
            let error = read(&[(DOMAINS, json!([invalid]))]).unwrap_err();
            assert!(error.message.starts_with(DOMAINS), "{error}");
        }
    }

    #[test]
    fn errors_name_the_setting() {
        for (key, value) in [
            ("tls.acme_directory", json!("http://ca.example")),
            ("tls.acme_email", json!("ann")),
            ("ipfs.gateway.http_listen_multiaddress", json!("/ip4/127.0.0.1/tcp/8080")),
            ("ipfs.backend", json!("kubo")),
        ] {
            let error = read(&[(key, value)]).unwrap_err();
            assert!(error.message.contains(key.split_once('.').unwrap().0), "{key}: {error}");
        }
    }
}
