//! Protects the API from malicious web pages. Any page that a user opens can make the browser send requests, even to a
//! peer on the same machine. The checks here use headers that only browsers send, so other clients are not affected.

use http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, Method, Request};
use pinfold_common::ids::shorten;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// How a request was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    None,
    /// A password. Browsers store it and add it to requests from every page.
    Password,
    Token,
}

/// Defines which web pages may make changes, and which host names are accepted.
#[derive(Clone, Debug)]
pub struct BrowserPolicy {
    /// `http` or `https`.
    scheme: &'static str,
    /// The section of the configuration that contains `cors_allowed_origins`.
    section: &'static str,
    /// Entries of `cors_allowed_origins`, without patterns that match every host.
    trusted_origins: Vec<String>,
    /// DNS names that requests without credentials may have in the `Host` header, in addition to `localhost`.
    hosts: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "web pages of {page} may not make changes; to allow them, add the origin to {section}.cors_allowed_origins"
    )]
    ForeignPage { page: String, section: &'static str },
    #[error("unknown host name {0:?}; to accept it, add it to api.allowed_hosts")]
    UnknownHost(String),
}

impl BrowserPolicy {
    /// `section` is the section of the configuration that contains `allowed_origins`.
    pub fn new(is_tls: bool, section: &'static str, allowed_origins: &[String], hosts: Vec<String>) -> BrowserPolicy {
        BrowserPolicy {
            scheme: if is_tls { "https" } else { "http" },
            section,
            trusted_origins: allowed_origins.iter().filter(|origin| names_a_host(origin)).cloned().collect(),
            hosts,
        }
    }

    /// Checks a request that has already been authenticated.
    pub fn check<B>(&self, request: &Request<B>, credential: Credential) -> Result<(), Refusal> {
        let host = host(request);
        // An attacker's web page can make its own DNS name resolve to this machine (DNS rebinding). Browsers send no
        // credentials to such a name, because they store credentials per host name.
        if credential == Credential::None
            && let Some(name) = host.map(without_port)
            && !is_ip_or_localhost(name)
            && !self.hosts.iter().any(|known| known.eq_ignore_ascii_case(name))
        {
            return Err(Refusal::UnknownHost(shorten(name)));
        }
        // A token is sufficient, because browsers do not add tokens to requests from foreign pages.
        let is_safe = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
        if is_safe || credential == Credential::Token {
            return Ok(());
        }
        match self.foreign_page(request.headers(), host) {
            Some(page) => Err(Refusal::ForeignPage { page: shorten(&page), section: self.section }),
            None => Ok(()),
        }
    }

    /// Returns the origin of the web page that sent the request, unless the page is trusted or the client is not a
    /// browser. Browsers omit `Sec-Fetch-Site` if the API has neither TLS nor a loopback address, but then they send
    /// `Origin` with every request that is not a GET.
    fn foreign_page(&self, headers: &HeaderMap, host: Option<&str>) -> Option<String> {
        let site = headers.get(SEC_FETCH_SITE);
        if site.is_some_and(|site| site == "same-origin" || site == "none") {
            return None;
        }
        let Some(origin) = headers.get(ORIGIN) else { return site.map(|_| "another site".to_owned()) };
        let origin = String::from_utf8_lossy(origin.as_bytes());
        let is_own = site.is_none() && host.is_some_and(|host| self.is_own_origin(&origin, host));
        let is_trusted = self.trusted_origins.iter().any(|pattern| matches_origin(pattern, &origin));
        (!is_own && !is_trusted).then(|| origin.into_owned())
    }

    fn is_own_origin(&self, origin: &str, host: &str) -> bool {
        let default_port = if self.scheme == "https" { ":443" } else { ":80" };
        let without_default = |host: &str| host.strip_suffix(default_port).unwrap_or(host).to_ascii_lowercase();
        let Some((scheme, authority)) = origin.split_once("://") else { return false };
        scheme == self.scheme && without_default(authority) == without_default(host)
    }
}

/// Whether a browser sent the request to a DNS name that an attacker may have pointed to this machine. Use this check
/// for ports without credentials. It does not restrict programs other than browsers.
pub fn may_be_rebound<B>(request: &Request<B>) -> bool {
    // Browsers always send `Accept-Language`. Programs such as Prometheus do not.
    let is_browser = request.headers().contains_key(ACCEPT_LANGUAGE);
    is_browser && host(request).is_some_and(|host| !is_ip_or_localhost(without_port(host)))
}

/// Whether `origin` matches an allowed origin, which may contain one `*`.
pub fn matches_origin(allowed: &str, origin: &str) -> bool {
    let allowed = allowed.to_ascii_lowercase();
    let origin = origin.to_ascii_lowercase();
    match allowed.split_once('*') {
        None => allowed == origin,
        Some((start, end)) => {
            origin.len() >= start.len() + end.len() && origin.starts_with(start) && origin.ends_with(end)
        }
    }
}

/// Whether an allowed origin is limited to certain hosts, unlike `*` and `https://*`.
pub fn names_a_host(allowed: &str) -> bool {
    allowed
        .split_once("://")
        .is_some_and(|(scheme, host)| !scheme.contains('*') && !host.starts_with("*:") && host != "*")
}

/// Returns the requested host, which is in a header in HTTP/1 and in the URI in HTTP/2.
fn host<B>(request: &Request<B>) -> Option<&str> {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    header.or_else(|| request.uri().authority().map(http::uri::Authority::as_str))
}

fn without_port(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        // `[::1]` has no port: the text after the last colon belongs to the address.
        Some((name, port)) if !port.contains(']') => name,
        Some(_) | None => host,
    };
    name.trim_end_matches('.')
}

fn is_ip_or_localhost(name: &str) -> bool {
    let bare = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    name.eq_ignore_ascii_case("localhost") || bare.parse::<std::net::IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(origins: &[&str]) -> BrowserPolicy {
        let origins: Vec<String> = origins.iter().map(|&origin| origin.to_owned()).collect();
        BrowserPolicy::new(false, "api.restapi", &origins, vec!["pins.example.com".to_owned()])
    }

    fn check(policy: &BrowserPolicy, method: &str, headers: &[(&str, &str)]) -> Result<(), Refusal> {
        let mut request = Request::builder().method(method).uri("/pins/x");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        policy.check(&request.body(()).unwrap(), Credential::None)
    }

    #[test]
    fn foreign_web_pages_may_read_but_not_change_anything() {
        let policy = policy(&["*", "https://*", "http://*:80", "https://*.example.com", "http://app.test:3000"]);
        let host = ("Host", "localhost:9094");
        for foreign in [
            "http://evil.example",
            "https://localhost:9094",
            "http://localhost",
            "http://localhost:3000",
            "http://127.0.0.1:9094",
            "https://example.com.evil.test",
            "null",
        ] {
            for method in ["POST", "DELETE", "PUT", "PATCH"] {
                let refused = check(&policy, method, &[host, ("Origin", foreign)]);
                let refusal = Refusal::ForeignPage { page: foreign.to_owned(), section: "api.restapi" };
                assert_eq!(refused, Err(refusal), "{method}");
            }
            assert_eq!(check(&policy, "GET", &[host, ("Origin", foreign)]), Ok(()));
        }
        for site in ["cross-site", "same-site"] {
            assert!(check(&policy, "POST", &[host, ("Sec-Fetch-Site", site)]).is_err(), "{site}");
            let disguised = [host, ("Sec-Fetch-Site", site), ("Origin", "http://localhost:9094")];
            assert!(check(&policy, "POST", &disguised).is_err(), "{site}");
            let trusted = [host, ("Sec-Fetch-Site", site), ("Origin", "http://app.test:3000")];
            assert_eq!(check(&policy, "POST", &trusted), Ok(()), "{site}");
        }
        for own in ["http://localhost:9094", "http://LOCALHOST:9094", "https://a.example.com", "http://app.test:3000"] {
            assert_eq!(check(&policy, "POST", &[host, ("Origin", own)]), Ok(()), "{own}");
        }
        assert_eq!(check(&policy, "POST", &[("Host", "localhost"), ("Origin", "http://localhost:80")]), Ok(()));
        assert_eq!(check(&policy, "POST", &[host]), Ok(()), "not a browser");
        assert_eq!(check(&policy, "POST", &[host, ("Sec-Fetch-Site", "none")]), Ok(()));
        // The origin begins with `https`, because a proxy in front of the API adds TLS.
        let proxied = [host, ("Sec-Fetch-Site", "same-origin"), ("Origin", "https://localhost:9094")];
        assert_eq!(check(&policy, "POST", &proxied), Ok(()));
    }

    #[test]
    fn a_request_with_a_token_is_accepted_from_every_page() {
        let request = Request::post("/pins/x").header("Host", "localhost").header("Origin", "http://evil.example");
        let request = request.body(()).unwrap();
        assert_eq!(policy(&[]).check(&request, Credential::Token), Ok(()));
        assert!(policy(&[]).check(&request, Credential::Password).is_err());
    }

    /// Prevents DNS rebinding, in which an attacker's domain resolves to this machine.
    // guarantees: S1
    #[test]
    fn unknown_host_names_are_refused() {
        let policy = policy(&[]);
        for known in
            ["localhost", "localhost:9094", "localhost.:1", "127.0.0.1:9094", "[::1]:9094", "[::1]", "10.1.2.3"]
        {
            assert_eq!(check(&policy, "GET", &[("Host", known)]), Ok(()), "{known}");
        }
        assert_eq!(check(&policy, "GET", &[("Host", "pins.EXAMPLE.com:9094")]), Ok(()));
        for unknown in ["evil.example:9094", "evil.example", "localhost.evil.example", "127.0.0.1.evil.example", ""] {
            assert!(matches!(check(&policy, "GET", &[("Host", unknown)]), Err(Refusal::UnknownHost(_))), "{unknown:?}");
        }
        let request = Request::get("/pins").header("Host", "any.example").body(()).unwrap();
        for credential in [Credential::Password, Credential::Token] {
            assert_eq!(policy.check(&request, credential), Ok(()), "{credential:?}");
        }
    }

    #[test]
    fn only_browsers_may_not_use_dns_names_of_open_ports() {
        let is_refused = |host: &str, is_browser: bool| {
            let request = Request::get("/metrics").header("Host", host);
            let request = if is_browser { request.header("Accept-Language", "en") } else { request };
            may_be_rebound(&request.body(()).unwrap())
        };
        assert!(is_refused("evil.example:8888", true) && !is_refused("peer0.example:8888", false));
        for local in ["localhost:8888", "127.0.0.1:8888", "[::1]:8888", "10.1.2.3"] {
            assert!(!is_refused(local, true), "{local}");
        }
    }
}
