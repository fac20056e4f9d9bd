//! Creates the HTTP clients for servers outside of the cluster. Like programs in Go, they trust the certificates of the
//! system and of `SSL_CERT_FILE`, and use the proxy in `HTTPS_PROXY` and `HTTP_PROXY` except for this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, Url, redirect};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

use crate::address::is_public;
use crate::server_address::{ServerAddress, Socket};
use crate::{Error, Result};

const MAX_REDIRECTS: usize = 5;
const THIS_MACHINE: &str = "localhost,127.0.0.0/8,::1";

/// The usable certificates of the system's authorities.
static SYSTEM_AUTHORITIES: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let mut found = rustls_native_certs::load_native_certs().certs;
    found.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
    found
});

/// The public certificate authorities, and those of the system.
pub fn authorities() -> RootCertStore {
    let mut store = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    store.add_parsable_certificates(SYSTEM_AUTHORITIES.iter().cloned());
    store
}

/// The algorithms of all TLS connections. They include no post-quantum key exchange.
#[expect(deprecated, reason = "certificates, signatures and hashes use ring, and AWS-LC would be a second library")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// reqwest's own settings would need a cryptography provider for the whole process, which a library must not choose.
fn tls(authorities: RootCertStore, protocols: &[&str]) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions of TLS")
        .with_root_certificates(authorities)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    config
}

/// Lets a client trust exactly these authorities.
pub fn trusting(builder: ClientBuilder, authorities: RootCertStore) -> ClientBuilder {
    builder.tls_backend_preconfigured(tls(authorities, &["h2", "http/1.1"]))
}

/// Restricts a client to HTTP/1.1, also in what it offers during the TLS handshake. It trusts [`authorities`].
pub fn http1_only(builder: ClientBuilder) -> ClientBuilder {
    builder.http1_only().tls_backend_preconfigured(tls(authorities(), &["http/1.1"]))
}

/// Starts a client that uses no proxy.
pub fn direct() -> ClientBuilder {
    let builder = Client::builder()
        .no_proxy()
        .dns_resolver(Arc::new(SystemDns))
        .user_agent(concat!("pinfold/", env!("CARGO_PKG_VERSION")));
    trusting(builder, authorities())
}

/// Starts a client for a server that the user has chosen.
pub fn builder() -> ClientBuilder {
    let mut builder = direct();
    for scheme in [Scheme::Https, Scheme::Http] {
        if let Some(proxy) = scheme.proxy() {
            builder = builder.proxy(proxy);
        }
    }
    builder
}

/// Starts a client for servers that strangers name. A proxy could reach private servers, so only requests over TLS use
/// it: no private server has a certificate for a stranger's name.
pub fn for_strangers() -> ClientBuilder {
    let builder = direct().redirect(redirect::Policy::none());
    match Scheme::Https.proxy() {
        Some(proxy) => builder.proxy(proxy),
        None => builder,
    }
}

/// The host of the proxy for HTTPS, if there is one.
pub fn https_proxy_host() -> Option<String> {
    let address = Scheme::Https.proxy_address()?;
    let url = if address.contains("://") { address } else { format!("http://{address}") };
    Url::parse(&url).ok()?.host_str().map(str::to_owned)
}

/// Lets a client reach a server that may listen on a Unix socket.
pub fn to_server(builder: ClientBuilder, server: &ServerAddress) -> ClientBuilder {
    match &server.socket {
        Socket::Tcp(_) => builder,
        Socket::Unix(path) => builder.unix_socket(path.clone()),
    }
}

/// Returns the header for a secret in one of Kubo's forms: `bearer:<token>`, `basic:<user>:<password>`,
/// `basic:<base64>`, or only a token. The token may also be written as in the header, `Bearer <token>`.
pub fn authorization(secret: &str) -> Result<HeaderMap> {
    let secret = secret.trim();
    let (kind, rest) = secret.split_once([':', ' ']).unwrap_or(("", secret));
    let value = match kind.to_ascii_lowercase().as_str() {
        "basic" if rest.contains(':') => format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(rest)),
        "basic" => format!("Basic {rest}"),
        "bearer" => format!("Bearer {}", rest.trim_start()),
        _ => format!("Bearer {secret}"),
    };
    let mut value =
        HeaderValue::from_bytes(value.as_bytes()).map_err(|_| Error::invalid("must be one line of text"))?;
    value.set_sensitive(true);
    Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
}

/// Returns the pause that a response asks for in `Retry-After`.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = httpdate::parse_http_date(text).ok()?;
    date.duration_since(SystemTime::now()).ok()
}

#[derive(Clone, Copy)]
enum Scheme {
    Http,
    Https,
}

impl Scheme {
    fn proxy_address(self) -> Option<String> {
        let own = match self {
            Scheme::Http => "HTTP_PROXY",
            Scheme::Https => "HTTPS_PROXY",
        };
        variable(own).or_else(|| variable("ALL_PROXY"))
    }

    fn proxy(self) -> Option<Proxy> {
        let proxy = match self {
            Scheme::Http => Proxy::http(self.proxy_address()?),
            Scheme::Https => Proxy::https(self.proxy_address()?),
        };
        let exceptions = format!("{THIS_MACHINE},{}", variable("NO_PROXY").unwrap_or_default());
        Some(proxy.ok()?.no_proxy(NoProxy::from_string(&exceptions)))
    }
}

/// Reads a variable whose name may also be in lower case.
fn variable(name: &str) -> Option<String> {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    read(name).or_else(|| read(&name.to_ascii_lowercase()))
}

/// Follows the redirects of a configured server, unless they could lead to another private server.
pub fn safe_redirects() -> redirect::Policy {
    redirect::Policy::custom(|attempt| match attempt.previous() {
        [first, ..] if attempt.previous().len() <= MAX_REDIRECTS && is_safe(first, attempt.url()) => attempt.follow(),
        _ => attempt.stop(),
    })
}

fn is_safe(first: &Url, next: &Url) -> bool {
    let old = first.host_str().unwrap_or_default();
    let new = next.host_str().unwrap_or_default();
    let is_subdomain = first.domain().is_some() && new.ends_with(&format!(".{old}"));
    let is_within_host = new == old || is_subdomain;
    let is_same_server = is_within_host && first.scheme() == next.scheme() && first.port() == next.port();
    let is_private_address = new.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| !is_public(ip));
    let is_private_host = is_private_address || is_localhost(new);
    is_same_server || (next.scheme() == "https" && (is_within_host || !is_private_host))
}

fn is_localhost(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

/// The resolver of the system, which does not always know that the subdomains of `localhost` are this machine.
struct SystemDns;

impl Resolve for SystemDns {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            // reqwest replaces the port.
            let found: Vec<SocketAddr> = if is_localhost(name.as_str()) {
                vec![(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()]
            } else {
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect()
            };
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_cannot_lead_to_another_private_server() {
        let follows = |first: &str, next: &str| is_safe(&first.parse().unwrap(), &next.parse().unwrap());
        assert!(follows("http://localhost:8080/ipfs/x", "http://x.ipfs.localhost:8080/"));
        assert!(follows("http://10.0.0.1/a", "http://10.0.0.1/b") && follows("http://10.0.0.1", "https://10.0.0.1"));
        assert!(follows("https://one.example", "https://other.example"));
        for next in ["http://one.example", "http://10.0.0.1", "https://10.0.0.1", "https://localhost", "https://[::1]"]
        {
            assert!(!follows("https://one.example", next), "{next}");
        }
        assert!(!follows("http://127.0.0.1:8080", "http://127.0.0.1:5001"));
    }

    #[test]
    fn secrets_have_the_forms_of_kubo() {
        let header = |secret| authorization(secret).unwrap()[AUTHORIZATION].to_str().unwrap().to_owned();
        for secret in ["t0ken\n", "bearer:t0ken", "Bearer t0ken"] {
            assert_eq!(header(secret), "Bearer t0ken");
        }
        assert_eq!([header("basic:a:b"), header("basic:YTpi")], ["Basic YTpi"; 2]);
        assert!(authorization("two\nlines").is_err());
    }
}
