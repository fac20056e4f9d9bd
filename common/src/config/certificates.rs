//! Determines which certificate a public port uses.

use std::path::PathBuf;

use super::File;
use crate::address::is_local;
use crate::security::acme::AcmeFiles;
use crate::{Error, Result};

const ACME_DOMAINS: &str = "tls.acme_domains";

/// The certificate of a public port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortCertificate {
    /// A certificate in files that the operator provides and renews.
    Files { certificates: PathBuf, key: PathBuf },
    /// The certificate that `api-gateway` obtains and renews.
    Acme(AcmeFiles),
}

impl File {
    /// Returns the certificate of the port that `section` configures, or `None` if the port does not use TLS.
    pub fn port_certificate(&self, section: &str) -> Result<Option<PortCertificate>> {
        let certificates = self.string(&format!("{section}.ssl_cert_file"))?;
        let key = self.string(&format!("{section}.ssl_key_file"))?;
        match (certificates.is_empty(), key.is_empty()) {
            (true, true) if self.needs_acme(section)? => Ok(self.acme_files()?.map(PortCertificate::Acme)),
            (true, true) => Ok(None),
            (false, false) => Ok(Some(PortCertificate::Files {
                certificates: self.folder().join(certificates),
                key: self.folder().join(key),
            })),
            (true, false) => {
                Err(Error::invalid(format!("{section}.ssl_cert_file: must be set if {section}.ssl_key_file is set")))
            }
            (false, true) => {
                Err(Error::invalid(format!("{section}.ssl_key_file: must be set if {section}.ssl_cert_file is set")))
            }
        }
    }

    /// Returns the files of the ACME certificate, or `None` if `tls.acme_domains` is empty.
    pub fn acme_files(&self) -> Result<Option<AcmeFiles>> {
        let has_domains = !self.strings(ACME_DOMAINS)?.is_empty();
        let files = AcmeFiles::new(self.folder(), &self.string("tls.acme_directory")?);
        Ok(has_domains.then_some(files))
    }

    /// Whether a port without a certificate of its own uses the ACME certificate. A port that only this machine can
    /// reach uses plain HTTP, because local programs do not connect to the domain in the certificate. With
    /// `api.allow_insecure_listen`, the APIs also use plain HTTP.
    fn needs_acme(&self, section: &str) -> Result<bool> {
        if section.starts_with("api.") && self.bool("api.allow_insecure_listen")? {
            return Ok(false);
        }
        let addresses = self.multiaddrs(&format!("{section}.http_listen_multiaddress"))?;
        Ok(!addresses.iter().all(is_local))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ports_that_other_machines_reach_have_the_automatic_certificate() {
        let listen = |section: &str, ip: &str| {
            let address = json!([format!("/ip4/{ip}/tcp/80")]);
            let file = File::defaults().with(ACME_DOMAINS, json!(["a.example"]));
            file.with(&format!("{section}.http_listen_multiaddress"), address)
        };
        let is_acme = |file: &File, section| match file.port_certificate(section).unwrap() {
            Some(PortCertificate::Acme(_)) => true,
            Some(PortCertificate::Files { .. }) | None => false,
        };
        for section in ["api.restapi", "ipfs.gateway"] {
            let public = listen(section, "0.0.0.0");
            assert!(is_acme(&public, section) && !is_acme(&listen(section, "127.0.0.1"), section));
            assert!(!is_acme(&public.clone().without(ACME_DOMAINS), section));
            let own = public.with(&format!("{section}.ssl_cert_file"), json!("c"));
            assert!(!is_acme(&own.with(&format!("{section}.ssl_key_file"), json!("k")), section));
        }
        let behind_proxy = listen("api.restapi", "0.0.0.0").with("api.allow_insecure_listen", json!(true));
        assert!(!is_acme(&behind_proxy, "api.restapi"));
    }
}
