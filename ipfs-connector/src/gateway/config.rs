//! The configuration section `ipfs.gateway`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ipfs_gateway::{BY_DNS, Options};
use ipfs_node::Reach;
use multiaddr::Multiaddr;
use pinfold_common::config::File;
use pinfold_common::content_address::Content;
use pinfold_common::domain::canonical;
use pinfold_common::program::optional_port::{IPFS_GATEWAY, OptionalPort};
use pinfold_common::{Error, Result};
use pinfold_http::HttpConfig;

const SECTION: &str = "ipfs.gateway";

#[derive(Clone, Debug)]
pub struct GatewayConfig {
    pub http: HttpConfig,
    pub port: OptionalPort,
    /// What users are told.
    pub url: String,
    pub options: Options,
    /// Where the gateway looks for blocks that are not on this peer's disk.
    pub reach: Reach,

    /// Multiaddresses at which other IPFS nodes reach the gateway.
    pub addresses: Vec<Multiaddr>,
}

impl GatewayConfig {
    /// Returns `None` if the gateway is off.
    pub fn from_file(file: &File) -> Result<Option<GatewayConfig>> {
        let Some(gateway) = file.ipfs_gateway()? else { return Ok(None) };
        let subdomain_hosts = file.strings("ipfs.gateway.subdomain_hosts")?;
        for host in &subdomain_hosts {
            let name = host.split(':').next().unwrap_or_default();
            if name.is_empty() || name.parse::<std::net::IpAddr>().is_ok() || host.contains(['/', '*', '[']) {
                let what = format!("ipfs.gateway.subdomain_hosts: {host:?} is not a host name such as example.com");
                return Err(Error::invalid(what));
            }
        }
        let reach = match file.string("ipfs.gateway.content")?.as_str() {
            "pinned" => Reach::Cluster,
            "any" if file.string("ipfs.backend")? == "kubo" => {
                return Err(Error::invalid("ipfs.gateway.content: `any` needs the embedded node"));
            }
            "any" => Reach::Everywhere { max_outside_bytes: file.uint("ipfs.gateway.max_fetched_bytes")? },
            other => return Err(Error::invalid(format!("ipfs.gateway.content: {other:?} is neither pinned nor any"))),
        };

        let http = HttpConfig::read_only(file, SECTION)?;
        let options = Options {
            has_tls: http.tls.is_some(),
            headers: http.headers.clone(),
            subdomain_hosts: subdomain_hosts.iter().map(|host| canonical(host)).collect(),
            denylists: denylists(file)?,
            sites: sites(file)?,
            announced: gateway.announced,
        };
        let port = OptionalPort::of(file, IPFS_GATEWAY)?;
        Ok(Some(GatewayConfig { http, port, url: gateway.url, options, reach, addresses: gateway.addresses }))
    }
}

pub fn denylists(file: &File) -> Result<Vec<PathBuf>> {
    Ok(file.strings("ipfs.gateway.denylists")?.into_iter().map(|path| file.folder().join(path)).collect())
}

fn sites(file: &File) -> Result<BTreeMap<String, String>> {
    let mut sites = BTreeMap::new();
    for (domain, text) in file.map("ipfs.gateway.sites")? {
        if text == BY_DNS {
            sites.insert(canonical(&domain), text);
            continue;
        }
        let content = match Content::parse(&text) {
            Ok(Content::Cid(cid)) => format!("/ipfs/{cid}"),
            Ok(Content::Path(path)) => path,
            // The gateway starts, and reports the invalid CID to visitors of this one site.
            Err(_) if text.len() > "/ipfs/".len() && text.starts_with("/ipfs/") => text,
            Err(_) => {
                let what =
                    format!("ipfs.gateway.sites.{domain}: {text:?} is neither a path like /ipfs/<cid> nor {BY_DNS:?}");
                return Err(Error::invalid(what));
            }
        };
        sites.insert(canonical(&domain), content);
    }
    Ok(sites)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_settings_are_named() {
        let embedded = File::defaults().with("ipfs.backend", json!("embedded"));
        let read = |key: &str, value| GatewayConfig::from_file(&embedded.clone().with(key, value));
        assert!(read("ipfs.gateway.http_listen_multiaddress", json!([])).unwrap().is_none());
        assert_eq!(
            read("ipfs.gateway.content", json!("any")).unwrap().unwrap().reach,
            Reach::Everywhere { max_outside_bytes: 1 << 30 }
        );
        for (key, value) in [
            ("ipfs.gateway.content", json!("all")),
            ("ipfs.gateway.subdomain_hosts", json!(["127.0.0.1"])),
            ("ipfs.gateway.subdomain_hosts", json!(["https://a.example"])),
            ("ipfs.gateway.sites", json!({"a.example": "bafy"})),
            ("ipfs.gateway.max_header_bytes", json!(1)),
        ] {
            let error = read(key, value).unwrap_err();
            assert!(error.message.starts_with(key), "{error}");
        }
    }
}
