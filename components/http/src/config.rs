//! Configuration of a public port, from a section such as `api.restapi`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use multiaddr::Multiaddr;
use pinfold_common::address::is_local;
use pinfold_common::config::{File, PortCertificate};
use pinfold_common::telemetry::output::LogFile;
use pinfold_common::{Error, Result};

use super::connections::ConnectionLimits;
use super::cors::Cors;
use super::proxies::headers::TrustedProxies;

/// Smallest and largest value of the setting `max_header_bytes`. The smallest one is the same as in IPFS Cluster.
const MIN_HEADER_BYTES: u64 = 4096;
const MAX_HEADER_BYTES: u64 = 1024 * 1024;
/// Number of bytes that are accepted in excess of `max_header_bytes`, as in Go's HTTP server.
const HEADER_SLACK_BYTES: usize = 4096;
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Configuration of one public port.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// Name of the configuration section, for error messages.
    pub section: &'static str,
    pub listen: Vec<Multiaddr>,
    pub tls: Option<PortCertificate>,
    /// Maximum time to receive a request, including its body. For all timeouts here, zero means no limit.
    pub read_timeout: Duration,
    /// Maximum time to send a response.
    pub write_timeout: Duration,
    pub read_header_timeout: Duration,
    pub idle_timeout: Duration,
    /// Timeout for a client that stops sending a request or reading a response. Not configurable, and never zero.
    pub stall_timeout: Duration,
    pub header_bytes: usize,
    pub connections: ConnectionLimits,
    pub credentials: Option<BTreeMap<String, String>>,
    pub log_file: Option<LogFile>,
    /// Headers that are added to every response.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub cors: Cors,
    pub proxies: TrustedProxies,
    /// The folder for temporary files.
    pub scratch: PathBuf,
}

impl HttpConfig {
    pub fn from_file(file: &File, section: &'static str) -> Result<HttpConfig> {
        let credentials = credentials(file, section)?;
        let cors = Cors::from_file(file, section)?;
        Ok(HttpConfig { credentials, cors, ..HttpConfig::read_only(file, section)? })
    }

    /// Reads the section of a port that has neither credentials nor settings for CORS.
    pub fn read_only(file: &File, section: &'static str) -> Result<HttpConfig> {
        let key = |name: &str| format!("{section}.{name}");
        let listen = file.multiaddrs(&key("http_listen_multiaddress"))?;
        if listen.is_empty() {
            return Err(Error::invalid(format!("{section}.http_listen_multiaddress: no address")));
        }
        let header_bytes = file.uint(&key("max_header_bytes"))?;
        if !(MIN_HEADER_BYTES..=MAX_HEADER_BYTES).contains(&header_bytes) {
            return Err(Error::invalid(format!(
                "{section}.max_header_bytes: {header_bytes} is not between {MIN_HEADER_BYTES} and {MAX_HEADER_BYTES}"
            )));
        }
        let log_file = file.string(&key("http_log_file"))?;
        Ok(HttpConfig {
            section,
            listen,
            tls: file.port_certificate(section)?,
            read_timeout: file.duration(&key("read_timeout"))?,
            write_timeout: file.duration(&key("write_timeout"))?,
            read_header_timeout: file.duration(&key("read_header_timeout"))?,
            idle_timeout: file.duration(&key("idle_timeout"))?,
            stall_timeout: STALL_TIMEOUT,
            header_bytes: header_bytes as usize + HEADER_SLACK_BYTES,
            connections: ConnectionLimits::default(),
            credentials: None,
            log_file: match log_file.as_str() {
                "" => None,
                path => Some(LogFile { path: file.folder().join(path), limits: file.log_file_limits()? }),
            },
            headers: headers(file, section)?,
            cors: Cors::default(),
            proxies: TrustedProxies::from_file(file)?,
            scratch: file.folder().to_owned(),
        })
    }

    /// Returns an error if other machines can reach the port without TLS. Credentials are not checked here, because
    /// users can be added to the cluster later.
    pub fn require_tls(&self) -> Result<()> {
        if self.tls.is_some() {
            return Ok(());
        }
        let Some(address) = self.listen.iter().find(|address| !is_local(address)) else { return Ok(()) };
        let section = self.section;
        Err(Error::invalid(format!(
            "{section}.http_listen_multiaddress: {address} is reachable from other machines, but the API has no TLS; set \
             tls.acme_domains, or {section}.ssl_cert_file and {section}.ssl_key_file; or set api.allow_insecure_listen \
             to true if a proxy or firewall protects it"
        )))
    }
}

fn credentials(file: &File, section: &str) -> Result<Option<BTreeMap<String, String>>> {
    let key = format!("{section}.basic_auth_credentials");
    let Some(credentials) = file.optional_map(&key)? else { return Ok(None) };
    if credentials.is_empty() {
        return Err(Error::invalid(format!("{key}: must not be empty; to disable authentication, set it to null")));
    }
    for (user, password) in &credentials {
        if user.is_empty() || user.contains(':') {
            return Err(Error::invalid(format!("{key}: user name {user:?} is empty or contains a colon")));
        }
        if password.is_empty() {
            return Err(Error::invalid(format!("{key}: the password of {user:?} is empty")));
        }
    }
    Ok(Some(credentials))
}

fn headers(file: &File, section: &str) -> Result<Vec<(HeaderName, HeaderValue)>> {
    let bad = |name: &str, what: &str| Error::invalid(format!("{section}.headers: {name:?}: {what}"));
    let mut headers = Vec::new();
    for (name, values) in file.lists(&format!("{section}.headers"))? {
        let parsed = HeaderName::from_bytes(name.as_bytes()).map_err(|_| bad(&name, "invalid header name"))?;
        for value in values {
            let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| bad(&name, "invalid header value"))?;
            headers.push((parsed.clone(), value));
        }
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(changes: &[(&str, Value)]) -> Result<HttpConfig> {
        let mut file = File::defaults();
        for (name, value) in changes {
            file = file.with(&format!("api.restapi.{name}"), value.clone());
        }
        HttpConfig::from_file(&file, "api.restapi")
    }

    #[test]
    fn a_configured_header_may_have_any_letters() {
        let headers = config(&[("headers", json!({"x-place": ["Zürich"]}))]).unwrap().headers;
        assert_eq!(headers[0].1.as_bytes(), "Zürich".as_bytes());
    }

    #[test]
    fn errors_name_the_invalid_key() {
        let refusal = |name: &str, value: Value| config(&[(name, value)]).map(drop).unwrap_err().message;
        let defaults = config(&[]).unwrap();
        assert_eq!((defaults.header_bytes, defaults.read_header_timeout), (8192, Duration::from_secs(5)));
        assert!(defaults.credentials.is_none() && defaults.tls.is_none() && defaults.log_file.is_none());
        assert!(refusal("max_header_bytes", json!(4095)).contains("api.restapi.max_header_bytes"));
        assert!(refusal("basic_auth_credentials", json!({})).contains("api.restapi.basic_auth_credentials"));
        assert!(refusal("basic_auth_credentials", json!({"a": ""})).contains("\"a\""));
        assert!(refusal("ssl_cert_file", json!("a.pem")).contains("api.restapi.ssl_key_file"));
        assert!(refusal("headers", json!({"a b": ["c"]})).contains("api.restapi.headers"));
        assert!(refusal("cors_allowed_methods", json!(["a b"])).contains("api.restapi.cors_allowed_methods"));
    }

    #[test]
    fn an_api_without_tls_must_not_be_reachable_from_other_machines() {
        let everywhere = ("http_listen_multiaddress", json!(["/ip4/127.0.0.1/tcp/9094", "/ip4/0.0.0.0/tcp/9094"]));
        let credentials = ("basic_auth_credentials", json!({"a": "b"}));
        let tls = [("ssl_cert_file", json!("c")), ("ssl_key_file", json!("k"))];
        let check = |changes: &[(&str, Value)]| config(changes).unwrap().require_tls();
        assert!(check(&[]).is_ok());
        assert!(check(std::slice::from_ref(&everywhere)).unwrap_err().message.contains("/ip4/0.0.0.0/tcp/9094"));
        assert!(check(&[everywhere.clone(), credentials]).is_err());
        assert!(check(&[everywhere, tls[0].clone(), tls[1].clone()]).is_ok());
    }
}
