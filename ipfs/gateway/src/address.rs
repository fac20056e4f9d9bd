//! Finds out which content a URL names: `/ipfs/<cid>/…` on any host, or `/…` on a host such as `<cid>.ipfs.localhost`.
//! The second form gives each website an origin of its own, so that browsers keep its data apart from other websites.
//! This module does no I/O.

use bstr::{BString, ByteSlice as _};
use pinfold_base::content_address::name_of_label;
use pinfold_base::ids::{parse_cid, parse_peer_id, peer_id_base36, shorten};
use pinfold_base::query::{Plus, Query, unescape, unescape_bytes};
use pinfold_base::{Cid, domain};

use super::escape::{url_component, url_path};

/// Maximum length of a DNS label.
const MAX_LABEL: usize = 63;

/// Maximum number of characters of a path that an error message quotes in full.
const MAX_QUOTED_CHARS: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    Ipfs,
    Ipns,
}

impl Namespace {
    pub const fn name(self) -> &'static str {
        match self {
            Namespace::Ipfs => "ipfs",
            Namespace::Ipns => "ipns",
        }
    }

    fn parse(name: &str) -> Option<Namespace> {
        match name {
            "ipfs" => Some(Namespace::Ipfs),
            "ipns" => Some(Namespace::Ipns),
            _ => None,
        }
    }
}

/// The parts of a request that determine which content it names.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The host with its port, as the client knows it.
    pub host: &'a str,
    /// Whether the configuration maps this host to a website.
    pub host_kind: HostKind,
    /// Whether the client verifies the response itself.
    pub trust: Trust,
    /// `http` or `https`, as the client knows it.
    pub scheme: &'a str,
    /// The escaped path.
    pub path: &'a str,
    pub query: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostKind {
    Gateway,
    Website,
}

/// Whether a client trusts the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The client is a browser, or asks for a format that cannot be verified.
    Trusting,
    /// The client verifies blocks or signatures itself. It does not need a separate origin for each CID, and often does
    /// not follow redirects.
    Verifying,
}

/// Where content appears in URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mount {
    /// The URL begins with `/ipfs/<root>`. The content shares its origin with other content.
    Path,
    /// The content has a host of its own, `<root>.ipfs.<gateway>`.
    Subdomain { gateway: String },
    /// The content has a domain of its own, which is set in the configuration.
    Website { host: String },
}

/// A content path, and where it appears in the URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub namespace: Namespace,
    /// A CID, or an IPNS name.
    pub root: String,
    /// The names below the root, which need not be UTF-8.
    pub segments: Vec<BString>,
    /// Whether the path ends with a slash.
    pub has_slash: bool,
    pub mount: Mount,
}

impl Resource {
    /// The content path, such as `/ipfs/<cid>/folder/`.
    pub fn content_path(&self) -> String {
        let slash = if self.has_slash { "/" } else { "" };
        format!("/{}/{}{}{slash}", self.namespace.name(), self.root, self.rest())
    }

    /// The escaped path of the URL, without a final slash.
    pub fn url(&self) -> String {
        match self.mount {
            Mount::Subdomain { .. } | Mount::Website { .. } => url_path(self.rest()),
            Mount::Path => url_path(format!("/{}/{}", self.namespace.name(), self.root)) + &url_path(self.rest()),
        }
    }

    /// The unescaped path below the root, without a final slash.
    pub fn path(&self) -> String {
        self.rest().to_string()
    }

    fn rest(&self) -> BString {
        self.segments.iter().flat_map(|segment| [b"/", segment.as_slice()]).collect()
    }

    /// Whether this content has its own origin, so that browsers keep its data apart from other content.
    pub fn has_own_origin(&self) -> bool {
        match self.mount {
            Mount::Path => false,
            Mount::Subdomain { .. } | Mount::Website { .. } => true,
        }
    }

    /// The URL of the root, as a link that works on every page of the gateway.
    pub fn root_link(&self) -> String {
        match &self.mount {
            Mount::Path => format!("/{}/{}", self.namespace.name(), self.root),
            Mount::Subdomain { gateway } => format!("//{gateway}/{}/{}", self.namespace.name(), self.root),
            Mount::Website { host } => format!("//{host}"),
        }
    }

    /// Returns the attributes of an HTML link to other content. A website's own domain serves no other content, so its
    /// pages link to cid.ipfs.tech instead.
    pub fn link_to(&self, cid: &Cid, name: &str) -> String {
        // Escape the name twice, like Kubo.
        let query =
            if name.is_empty() { String::new() } else { format!("?filename={}", url_component(&url_path(name))) };
        match &self.mount {
            Mount::Path => format!("href=\"/ipfs/{cid}{query}\""),
            Mount::Subdomain { gateway } => format!("href=\"//{gateway}/ipfs/{cid}{query}\""),
            Mount::Website { .. } => {
                format!("href=\"https://cid.ipfs.tech/#{cid}\" target=\"_blank\" rel=\"noreferrer noopener\"")
            }
        }
    }
}

/// What to do with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Content(Resource),
    Redirect {
        to: String,
        status: u16,
    },
    /// A request to the routing API, which tells which peers have a block. Contains the segments of the path after
    /// `/routing`.
    Routing(Vec<String>),
    /// The path is empty.
    Home,
    Invalid(String),
    NotFound,
}

/// Decides how to respond to a request. `gateways` are the hosts whose subdomains serve content.
pub fn route(target: &Target<'_>, gateways: &[String]) -> Route {
    if let Some(route) = follow_uri(target) {
        return route;
    }

    let Some(bytes) = unescape_bytes(target.path.as_bytes(), Plus::IsPlus) else {
        return invalid(target.path, "invalid escape");
    };
    let path = bytes.to_str_lossy();
    let (segments, has_slash) = match split(&bytes) {
        Ok(split) => split,
        Err(reason) => return invalid(&path, reason),
    };

    if let Some(subdomain) = subdomain(target.host, gateways) {
        return route_subdomain(target, subdomain, segments, has_slash);
    }
    if target.host_kind == HostKind::Website {
        return Route::Content(Resource {
            namespace: Namespace::Ipns,
            root: without_port(target.host).to_ascii_lowercase(),
            segments,
            has_slash,
            mount: Mount::Website { host: target.host.to_owned() },
        });
    }

    let mut segments = segments.into_iter();
    let Some(first) = segments.next().map(|name| name.to_string()) else { return Route::Home };
    if first == "routing" {
        return Route::Routing(segments.map(|name| name.to_string()).collect());
    }
    let Some(namespace) = Namespace::parse(&first) else { return Route::NotFound };
    let Some(root) = segments.next().map(|name| name.to_string()) else { return Route::NotFound };
    if namespace == Namespace::Ipfs
        && let Err(error) = parse_cid(&root)
    {
        return invalid(&path, &error.message);
    }

    let is_domain = namespace == Namespace::Ipns && root.contains('.');
    let root = if is_domain { domain::canonical(&root) } else { root };

    let segments: Vec<BString> = segments.collect();
    let is_gateway = gateways.iter().any(|gateway| is_host(target.host, gateway));
    let resource = Resource { namespace, root, segments, has_slash, mount: Mount::Path };
    match target.trust {
        Trust::Trusting if is_gateway => to_subdomain(&resource, target),
        Trust::Trusting | Trust::Verifying => to_canonical_name(resource, target),
    }
}

fn route_subdomain(target: &Target<'_>, subdomain: Subdomain<'_>, segments: Vec<BString>, has_slash: bool) -> Route {
    let Subdomain { namespace, label, gateway } = subdomain;
    let canonical = match canonical_root(namespace, label) {
        Ok(canonical) => canonical,
        Err(reason) => return Route::Invalid(reason),
    };
    let root = label_to_name(namespace, label);
    if namespace == Namespace::Ipns && canonical != root {
        let to = format!("{}://{canonical}.ipns.{gateway}{}", target.scheme, target.path);
        return Route::Redirect { to: with_query(to, target.query), status: 301 };
    }
    let mount = Mount::Subdomain { gateway: gateway.to_owned() };
    Route::Content(Resource { namespace, root, segments, has_slash, mount })
}

fn invalid(path: &str, reason: &str) -> Route {
    Route::Invalid(format!("invalid path {:?}: {reason}", shorten_path(path)))
}

fn shorten_path(path: &str) -> String {
    if path.escape_debug().count() > MAX_QUOTED_CHARS { shorten(path) } else { path.to_owned() }
}

/// Splits a path at its slashes, and resolves `.` and `..`.
fn split(path: &[u8]) -> Result<(Vec<BString>, bool), &'static str> {
    let mut segments: Vec<BString> = Vec::new();
    for segment in path.split_str("/") {
        match segment {
            b"" | b"." => {}
            b".." => {
                if segments.pop().is_none() {
                    return Err("the path leads out of the root");
                }
            }
            name => segments.push(name.into()),
        }
    }
    Ok((segments, path.ends_with(b"/")))
}

/// `GET /ipfs/?uri=ipfs://…`, which browsers send for links with the schemes `ipfs` and `ipns`.
fn follow_uri(target: &Target<'_>) -> Option<Route> {
    if !matches!(target.path, "/ipfs/" | "/ipns/" | "/ipfs" | "/ipns") {
        return None;
    }
    let query = Query::parse(target.query);
    let uri = query.get("uri").trim();
    if uri.is_empty() {
        return None;
    }

    let (namespace, rest) = match uri.split_once("://") {
        Some((scheme, rest)) => (Namespace::parse(&scheme.to_ascii_lowercase()), rest),
        // Users may also enter a CID or a path without a scheme.
        None => match uri.trim_start_matches('/').split_once('/') {
            Some((name, rest)) if Namespace::parse(name).is_some() => (Namespace::parse(name), rest),
            Some(_) | None => (Some(Namespace::Ipfs), uri.trim_start_matches('/')),
        },
    };
    let Some(namespace) = namespace else {
        return Some(Route::Invalid("uri: the scheme must be ipfs or ipns".to_owned()));
    };

    let (path, query) = match rest.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (rest, None),
    };
    // The path in a URI is escaped already.
    let path = unescape(path, Plus::IsPlus).unwrap_or(path.into());
    let to = format!("/{}/{}", namespace.name(), url_path(path.trim_start_matches('/')));
    Some(Route::Redirect { to: with_query(to, query), status: 301 })
}

fn with_query(url: String, query: Option<&str>) -> String {
    match query.filter(|query| !query.is_empty()) {
        Some(query) => format!("{url}?{query}"),
        None => url,
    }
}

/// Whether the header `Host` names the gateway. The port matters only if the configured host has one.
fn is_host(host: &str, gateway: &str) -> bool {
    host.eq_ignore_ascii_case(gateway) || without_port(host).eq_ignore_ascii_case(gateway)
}

pub fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        Some(_) | None => host,
    }
}

/// `example.org.:8080` is the same host as `example.org:8080`.
pub fn without_final_dot(host: &str) -> String {
    let (name, port) = host.split_at(without_port(host).len());
    format!("{}{port}", name.trim_end_matches('.'))
}

/// The parts of a host such as `<label>.ipfs.localhost:8080`.
struct Subdomain<'a> {
    namespace: Namespace,
    label: &'a str,
    gateway: &'a str,
}

fn subdomain<'a>(host: &'a str, gateways: &[String]) -> Option<Subdomain<'a>> {
    for (at, _) in host.match_indices('.') {
        let labels = &host[..at];
        let gateway = &host[at + 1..];
        if !gateways.iter().any(|known| is_host(gateway, known)) {
            continue;
        }
        if let Some((label, name)) = labels.rsplit_once('.')
            && let Some(namespace) = Namespace::parse(&name.to_ascii_lowercase())
        {
            return Some(Subdomain { namespace, label, gateway });
        }
    }
    None
}

/// Returns the canonical form of the root in a subdomain.
fn canonical_root(namespace: Namespace, root: &str) -> Result<String, String> {
    match namespace {
        Namespace::Ipfs => {
            let cid = parse_cid(root).map_err(|error| format!("invalid CID {:?}: {error}", shorten(root)))?;
            if root.len() > MAX_LABEL { label_of(&cid) } else { Ok(root.to_owned()) }
        }
        Namespace::Ipns => Ok(canonical_name(root).unwrap_or_else(|| label_to_name(namespace, root))),
    }
}

/// Returns an IPNS key in the form that fits into a host name. Returns `None` if `root` is a DNS name.
fn canonical_name(root: &str) -> Option<String> {
    if let Ok(peer) = parse_peer_id(root) {
        return Some(peer_id_base36(&peer));
    }
    // Old software encodes IPNS keys as CIDs with a codec other than libp2p-key.
    let cid = parse_cid(root).ok()?;
    pinfold_base::PeerId::from_bytes(&cid.hash().to_bytes()).ok().map(|peer| peer_id_base36(&peer))
}

/// Returns the CID as text that fits into a DNS label and does not depend on upper and lower case.
fn label_of(cid: &Cid) -> Result<String, String> {
    let cid = Cid::new_v1(cid.codec(), *cid.hash());
    let label = cid.to_string();
    if label.len() <= MAX_LABEL {
        return Ok(label);
    }
    match cid.to_string_of_base(cid::multibase::Base::Base36Lower) {
        Ok(label) if label.len() <= MAX_LABEL => Ok(label),
        Ok(label) => Err(format!("CID incompatible with DNS label length limit of {MAX_LABEL}: {label}")),
        Err(error) => Err(format!("CID incompatible with DNS: {error}")),
    }
}

/// Writes a DNS name as a single label, so that a wildcard certificate covers it: `en.my-site.org` becomes
/// `en-my--site-org`.
fn name_to_label(name: &str) -> String {
    name.replace('-', "--").replace('.', "-")
}

fn label_to_name(namespace: Namespace, label: &str) -> String {
    let is_inlined = namespace == Namespace::Ipns && !label.contains('.') && label.contains('-');
    if is_inlined { name_of_label(label) } else { label.to_owned() }
}

/// Redirects from a shared origin to the subdomain of the content.
fn to_subdomain(resource: &Resource, target: &Target<'_>) -> Route {
    let label = match resource.namespace {
        Namespace::Ipfs => {
            match parse_cid(&resource.root).map_err(|error| error.message).and_then(|cid| label_of(&cid)) {
                Ok(label) => label,
                Err(reason) => return Route::Invalid(reason),
            }
        }
        Namespace::Ipns => canonical_name(&resource.root).unwrap_or_else(|| name_to_label(&resource.root)),
    };
    if label.len() > MAX_LABEL {
        let label = shorten(&label);
        return Route::Invalid(format!("name incompatible with DNS label length limit of {MAX_LABEL}: {label}"));
    }
    let rest = url_path(bstr::join("/", &resource.segments));
    let slash = if resource.has_slash && !rest.is_empty() { "/" } else { "" };
    let to = format!("{}://{label}.{}.{}/{rest}{slash}", target.scheme, resource.namespace.name(), target.host);
    Route::Redirect { to: with_query(to, target.query), status: 301 }
}

/// Redirects from an outdated form of an IPNS key to the canonical one.
fn to_canonical_name(resource: Resource, target: &Target<'_>) -> Route {
    if resource.namespace == Namespace::Ipns
        && let Ok(peer) = parse_peer_id(&resource.root)
        && peer_id_base36(&peer) != resource.root
        && !resource.root.starts_with(['k', 'b'])
    {
        let rest = target.path.splitn(4, '/').nth(3).map_or(String::new(), |rest| format!("/{rest}"));
        let to = format!("/ipns/{}{rest}", peer_id_base36(&peer));
        return Route::Redirect { to: with_query(to, target.query), status: 302 };
    }
    Route::Content(resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V0: &str = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";
    const V1: &str = "bafybeie5nqv6kd3qnfjupgvz34woh3oksc3iau6abmyajn7qvtf6d2ho34";
    const PEER: &str = "12D3KooWRBy97UB99e3J6hiPesre1MZeuNQvfan4gBziswrRJsNK";
    const PEER_36: &str = "k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v8";

    fn go(host: &str, url: &str) -> Route {
        let (path, query) = url.split_once('?').map_or((url, None), |(path, query)| (path, Some(query)));
        let trust = if url.ends_with("format=raw") { Trust::Verifying } else { Trust::Trusting };
        let target = Target { host, host_kind: HostKind::Gateway, trust, scheme: "http", path, query };
        route(&target, &["localhost".to_owned(), "example.com".to_owned()])
    }

    fn resource(host: &str, url: &str) -> Resource {
        match go(host, url) {
            Route::Content(resource) => resource,
            other => panic!("{host} {url}: {other:?}"),
        }
    }

    fn redirect(host: &str, url: &str) -> String {
        match go(host, url) {
            Route::Redirect { to, .. } => to,
            other => panic!("{host} {url}: {other:?}"),
        }
    }

    #[test]
    fn paths_are_content_on_any_other_host() {
        for host in ["127.0.0.1:8080", "[::1]:8080", "other.example", "notlocalhost"] {
            let resource = resource(host, &format!("/ipfs/{V0}/a%20b/c/../%C4%85/"));
            assert_eq!(resource.segments, ["a b", "ą"]);
            assert!(!resource.has_own_origin());
            assert_eq!(resource.content_path(), format!("/ipfs/{V0}/a b/ą/"));
            assert_eq!(resource.url(), format!("/ipfs/{V0}/a%20b/%C4%85"));
        }
        assert_eq!(resource("127.0.0.1", &format!("/ipfs/{V0}/")).content_path(), format!("/ipfs/{V0}/"));
        assert_eq!(go("127.0.0.1", "/"), Route::Home);
        assert_eq!(go("127.0.0.1", "/favicon.ico"), Route::NotFound);
        assert_eq!(go("localhost", "/routing/v1/x"), Route::Routing(vec!["v1".to_owned(), "x".to_owned()]));
        for bad in ["/ipfs/QmInvalidCID", "/ipfs/../../x", "/ipfs/%zz"] {
            assert!(
                matches!(go("127.0.0.1", bad), Route::Invalid(text) if text.starts_with("invalid path \"")),
                "{bad}"
            );
        }
    }

    // guarantees: K4
    #[test]
    fn a_gateway_with_subdomains_gives_each_root_its_own_origin() {
        let to = redirect("localhost:8080", &format!("/ipfs/{V0}/a%252C+b?x=1"));
        assert_eq!(to, format!("http://{V1}.ipfs.localhost:8080/a%252C+b?x=1"));
        assert_eq!(redirect("example.com", &format!("/ipfs/{V1}/")), format!("http://{V1}.ipfs.example.com/"));
        assert_eq!(resource("localhost", &format!("/ipfs/{V1}?format=raw")).mount, Mount::Path);
        let resource = resource(&format!("{V1}.ipfs.localhost:8080"), "/ipfs/file.txt");
        assert_eq!((resource.root.as_str(), resource.segments.len(), resource.has_own_origin()), (V1, 2, true));
        assert_eq!(resource.url(), "/ipfs/file.txt");
        assert_eq!(resource.root_link(), format!("//localhost:8080/ipfs/{V1}"));
        let long = "bafkrgqhhyivzstcz3hhswshfjgy6ertgmnqeleynhwt4dlfsthi4hn7zgh4uvlsb5xncykzapi3ocd4lzogukir6ksdy6wzrnz6ohnv4aglcs";
        for (host, url) in
            [("localhost", format!("/ipfs/{long}/")), (&format!("{long}.ipfs.localhost"), "/".to_owned())]
        {
            let Route::Invalid(reason) = go(host, &url) else { panic!("{host}") };
            assert!(reason.contains("CID incompatible with DNS label length limit of 63"), "{reason}");
        }
    }

    #[test]
    fn names_have_one_form() {
        assert_eq!(redirect("127.0.0.1", &format!("/ipns/{PEER}/a/")), format!("/ipns/{PEER_36}/a/"));
        assert_eq!(redirect("localhost", &format!("/ipns/{PEER}")), format!("http://{PEER_36}.ipns.localhost/"));
        assert_eq!(redirect("localhost", "/ipns/en.my-site.org/w/"), "http://en-my--site-org.ipns.localhost/w/");
        assert_eq!(redirect("localhost", "/ipns/My_Site.org./"), "http://my_site-org.ipns.localhost/");
        assert_eq!(resource("127.0.0.1", "/ipns/b%C3%BCcher.example.").root, "xn--bcher-kva.example");
        assert_eq!(["a.org.:80", "a.org.", "[::1]:80"].map(without_final_dot), ["a.org:80", "a.org", "[::1]:80"]);
        for host in ["en-my--site-org.ipns.localhost", "en.my-site.org.ipns.localhost"] {
            assert_eq!(resource(host, "/").root, "en.my-site.org");
        }
        assert_eq!(resource(&format!("{PEER_36}.ipns.localhost"), "/").root, PEER_36);
    }

    #[test]
    fn links_of_browsers_become_paths() {
        let to = |uri: &str| redirect("localhost", &format!("/ipfs/?uri={uri}"));
        assert_eq!(to(&format!("ipfs%3A%2F%2F{V0}%2Fwiki%2Fa.html")), format!("/ipfs/{V0}/wiki/a.html"));
        assert_eq!(to("ipns%3A%2F%2Fa.example%3Fx%3D1"), "/ipns/a.example?x=1");
        assert_eq!((to(V0), to(&format!("/ipfs/{V0}"))), (format!("/ipfs/{V0}"), format!("/ipfs/{V0}")));
        assert!(matches!(go("localhost", "/ipfs/?uri=https://evil.example"), Route::Invalid(_)));
    }
}
