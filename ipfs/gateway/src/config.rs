//! The options of a gateway.

use std::collections::BTreeMap;
use std::path::PathBuf;

use http::{HeaderName, HeaderValue};
use multiaddr::Multiaddr;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Whether clients connect over TLS.
    pub has_tls: bool,
    /// Headers that are added to every response.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// Host names under which each website gets a subdomain of its own.
    pub subdomain_hosts: Vec<String>,
    pub denylists: Vec<PathBuf>,
    /// Websites with their own domains, and the content path of each domain.
    pub sites: BTreeMap<String, String>,
    /// Addresses that the routing API names besides the one that the client has used. Usually empty.
    pub announced: Vec<Multiaddr>,
}
