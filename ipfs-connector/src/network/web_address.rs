//! Finds the HTTPS addresses of the IPFS gateway that browsers can use, so that a public node announces them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipfs_network::Network;
use ipfs_network::routers::gateway_url;
use multiaddr::{Multiaddr, Protocol};
use pinfold_common::address::{is_local, with_transport};
use pinfold_common::config::{File, PortCertificate};
use pinfold_common::files::read_small;
use pinfold_common::{Result, http_client};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;

const SETTING: &str = "ipfs.embedded.announce_gateway";
/// Interval at which the certificate is read again.
const INTERVAL: Duration = Duration::from_secs(10);
const MAX_CERTIFICATE_BYTES: u64 = 1024 * 1024;
/// Provider records carry all addresses, so there must be few.
const MAX_ADDRESSES: usize = 2;
const HTTPS_PORT: u16 = 443;

/// Where the addresses come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebAddress {
    /// There are none, for this reason.
    None(String),
    Configured(Vec<Multiaddr>),
    /// The first domain of a certificate, while browsers would accept it.
    Certificate {
        file: PathBuf,
        port: u16,
    },
}

impl WebAddress {
    pub fn from_file(file: &File) -> Result<WebAddress> {
        let Some(gateway) = file.ipfs_gateway()? else { return Ok(WebAddress::gateway_is_off()) };
        if file.string("ipfs.backend")? != "embedded" {
            return Ok(WebAddress::None("Kubo announces its own addresses".to_owned()));
        }
        if !file.bool(SETTING)? {
            return Ok(WebAddress::None(format!("{SETTING} is false")));
        }
        let is_https =
            |address: &Multiaddr| gateway_url(&address.to_string()).is_some_and(|url| url.scheme() == "https");
        if !gateway.announced.is_empty() {
            let secure: Vec<Multiaddr> = gateway.announced.into_iter().filter(is_https).take(MAX_ADDRESSES).collect();
            if secure.is_empty() {
                return Ok(WebAddress::None("ipfs.gateway.announce_multiaddress does not end in /tls/http".to_owned()));
            }
            return Ok(WebAddress::Configured(secure));
        }

        let listen = file.multiaddrs("ipfs.gateway.http_listen_multiaddress")?;
        let port = listen.iter().filter(|address| !is_local(address)).find_map(tcp_port);
        Ok(match (port, file.port_certificate("ipfs.gateway")?) {
            (None, _) => WebAddress::None("its IPFS gateway listens only on this machine".to_owned()),
            (Some(_), None) => WebAddress::None("its IPFS gateway has no domain with a certificate".to_owned()),
            (Some(_), Some(PortCertificate::Acme(files))) => {
                WebAddress::Certificate { file: files.certificate(), port: HTTPS_PORT }
            }
            (Some(port), Some(PortCertificate::Files { certificates, .. })) => {
                WebAddress::Certificate { file: certificates, port }
            }
        })
    }

    pub fn gateway_is_off() -> WebAddress {
        WebAddress::None("its IPFS gateway is off".to_owned())
    }

    /// Keeps the addresses of the node up to date, until the future is dropped.
    pub async fn announce(self, network: &Network) {
        loop {
            let source = self.clone();
            if let Ok(addresses) = tokio::task::spawn_blocking(move || source.addresses()).await {
                network.swarm().addresses.set_web(addresses);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn addresses(self) -> Result<Vec<Multiaddr>, String> {
        match self {
            WebAddress::None(why) => Err(why),
            WebAddress::Configured(addresses) => Ok(addresses),
            WebAddress::Certificate { file, port } => {
                let address = |domain: String| Multiaddr::from(Protocol::Dns(domain.into())).with(Protocol::Tcp(port));
                Ok(vec![with_transport(address(valid_domain(&file)?), "https")])
            }
        }
    }
}

fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| if let Protocol::Tcp(port) = part { Some(port) } else { None })
}

fn valid_domain(file: &Path) -> Result<String, String> {
    let pem = read_small(file, MAX_CERTIFICATE_BYTES).ok().flatten().unwrap_or_default();
    let chain: Vec<CertificateDer> = CertificateDer::pem_slice_iter(&pem).flatten().collect();
    let (own, issuers) = chain.split_first().ok_or("its IPFS gateway has no certificate yet")?;
    let domain =
        domains_of(own).into_iter().next().ok_or("the certificate of its IPFS gateway names no single host")?;
    let first = ServerName::try_from(domain.clone()).map_err(|error| error.to_string())?;

    let provider = pinfold_common::http_client::crypto_provider();
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(http_client::authorities()), provider).build();
    let verified =
        verifier.map_err(|error| error.to_string())?.verify_server_cert(own, issuers, &first, &[], UnixTime::now());
    verified.map_err(|error| format!("browsers would refuse the certificate of its IPFS gateway ({error})"))?;
    Ok(domain)
}

/// Wildcards name no host.
fn domains_of(certificate: &CertificateDer) -> Vec<String> {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let domains = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(domain) if domain.contains('.') && !domain.contains('*') => Some((*domain).to_owned()),
        _ => None,
    });
    domains.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_address_with_https_is_announced_and_only_on_request() {
        let addresses = |file: &File| WebAddress::from_file(file).unwrap().addresses();
        let announce = "ipfs.gateway.announce_multiaddress";
        let https = "/dns4/a.example/tcp/443/tls/http";
        let upgraded = File::defaults().with("ipfs.backend", json!("embedded")).with(announce, json!([https]));
        assert!(addresses(&upgraded).unwrap_err().contains(SETTING));
        let new = upgraded.with(SETTING, json!(true));
        assert_eq!(addresses(&new), Ok(vec![https.parse().unwrap()]));
        assert!(addresses(&new.clone().with(announce, json!(["/dns4/a.example/tcp/80/http"]))).is_err());

        let open =
            new.without(announce).with("ipfs.gateway.http_listen_multiaddress", json!(["/ip4/0.0.0.0/tcp/8080"]));
        let waiting = open.with("tls.acme_domains", json!(["a.example"]));
        assert!(addresses(&waiting).unwrap_err().contains("no certificate yet"));
    }
}
