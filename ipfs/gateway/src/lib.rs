//! An IPFS gateway for any source of blocks: an HTTP service from which browsers read files and websites, and from which
//! other IPFS software fetches verifiable blocks and CAR files. It implements the specifications of path, subdomain and
//! trustless gateways (<https://specs.ipfs.tech/http-gateways/>). On the same port, `routing` tells other IPFS nodes
//! which peers have a block.
//!
//! [`address`] finds out which content a request names, and [`format`] which format the client wants. The modules
//! `web`, `site`, `trustless` and `tar` create the responses. A [`Download`] uses some of them for the API's port.

mod absence;
mod address;
mod call;
mod compression;
mod conditions;
mod config;
mod denylist;
mod download;
mod escape;
mod etag;
mod file;
mod format;
pub mod http_date;
mod listing;
mod media_type;
mod node;
mod pages;
mod range;
mod reply;
mod request;
mod routing;
mod site;
mod tar;
#[cfg(test)]
mod tests;
mod trustless;
mod web;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use ipfs_network::names::{Names, Records};
use pinfold_base::Result;
use pinfold_base::memory::MemoryLimit;
use pinfold_base::shutdown::Shutdown;

use self::compression::Compressor;
use self::reply::Failure;
use self::site::RuleCache;

pub use config::Options;
pub use denylist::Rules as DenylistRules;
pub use denylist::{Denylist, check_denylists};
pub use download::Download;
pub use ipfs_network::names::{BY_DNS, Own};
pub use node::{AnyBlockSource, Neighbour, Node, Search, Standing};

/// An empty identity CID, with which clients check whether a gateway works.
pub const PROBE: &str = "/ipfs/bafkqaaa";

/// A website whose content can change while the gateway runs.
pub struct Site {
    /// Its subdomain of `localhost` and of the subdomain hosts.
    pub label: String,
    /// Its domains in lower case, and its IPNS name in base36.
    pub names: Vec<String>,
    pub content: Own,
}

/// Answers requests. Clones share the node.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    node: Arc<dyn Node>,
    config: Options,
    denylist: Denylist,
    names: Names,
    /// Limits the memory for the content of all responses.
    memory: MemoryLimit,
    compressor: Compressor,
    rules: RuleCache,
}

impl Gateway {
    /// Reads the denylists.
    pub async fn new(config: Options, node: impl Node, records: Records) -> Result<Gateway> {
        let denylist = Denylist::load(config.denylists.clone()).await?;
        let names = Names::new(config.sites.clone(), records);
        let node = Arc::new(node);
        let memory = MemoryLimit::default();
        Ok(Gateway(Arc::new(Shared {
            node,
            config,
            denylist,
            names,
            memory,
            compressor: Compressor::new(),
            rules: RuleCache::new(),
        })))
    }

    /// The owner of the gateway has to [watch](Denylist::watch) the lists.
    pub fn denylist(&self) -> Denylist {
        self.0.denylist.clone()
    }

    /// Replaces the websites that are not in the configuration. If two have one label, the last counts.
    pub fn set_sites(&self, sites: impl IntoIterator<Item = Site>) {
        let gateways: Vec<String> =
            self.0.config.subdomain_hosts.iter().map(|host| address::without_port(host).to_ascii_lowercase()).collect();

        let mut subdomains = BTreeMap::new();
        let mut others = BTreeMap::new();
        for Site { label, names, content } in sites {
            let hosts = gateways.iter().map(String::as_str).chain(["localhost"]);
            subdomains.extend(hosts.map(|host| (format!("{label}.{host}"), content)));
            others.extend(names.into_iter().map(|name| (name, content)));
        }

        subdomains.append(&mut others);
        subdomains.retain(|host, _| !gateways.contains(host));
        self.0.names.set_own(subdomains);
    }

    /// Answers a request. The gateway triggers `disconnect` if the client reads too slowly while memory is short.
    pub async fn answer(&self, head: &Parts, disconnect: Shutdown) -> Response<Body> {
        let answered = match head.method {
            Method::GET | Method::HEAD => request::answer(&self.0, head, disconnect).await,
            Method::OPTIONS => Ok(request::preflight(&self.0, head, disconnect).await),
            _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "the gateway is read-only")),
        };
        let reply = answered.unwrap_or_else(|failure| failure.into_reply(&head.headers));
        // Otherwise, a cache could send a block in place of a page or the reverse, or the page of one site under the
        // host of another.
        reply.varying_by("Accept, X-Forwarded-Host, X-Forwarded-Proto").finish(&head.method, &self.0.config.headers)
    }
}
