//! An IPFS gateway for any source of blocks: an HTTP service from which browsers read files and websites, and from which
//! other IPFS software fetches verifiable blocks and CAR files. It implements the specifications of path, subdomain and
//! trustless gateways (<https://specs.ipfs.tech/http-gateways/>). On the same port, `routing` tells other IPFS nodes
//! which peers have a block.
//!
//! [`address`] finds out which content a request names, and [`format`] which format the client wants. The modules
//! `web`, `trustless` and `tar` create the responses.

mod address;
mod call;
mod config;
mod denylist;
mod escape;
mod etag;
mod format;
mod media_type;
mod names;
mod node;
mod pages;
mod range;
mod redirects;
mod reply;
mod request;
mod routing;
mod tar;
#[cfg(test)]
mod tests;
mod trustless;
mod web;

use std::sync::Arc;

use axum::body::Body;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use ipfs_network::routers::Routers;
use pinfold_base::Result;
use pinfold_base::memory::MemoryLimit;
use pinfold_base::shutdown::Shutdown;

use self::names::Names;
use self::reply::{Failure, Reply};

pub use config::Options;
pub use denylist::Rules as DenylistRules;
pub use denylist::{Denylist, check_denylists};
pub use names::BY_DNS;
pub use node::{Neighbour, Node, Search, Source};
pub use redirects::find as find_redirect;

/// An empty identity CID, with which clients check whether a gateway works.
pub const PROBE: &str = "/ipfs/bafkqaaa";

/// Answers requests. Clones share the node.
#[derive(Clone)]
pub struct Gateway(Arc<Shared>);

struct Shared {
    node: Box<dyn Node>,
    config: Options,
    denylist: Denylist,
    names: Names,
    /// Limits the memory for the content of all responses.
    memory: MemoryLimit,
}

impl Gateway {
    /// Reads the denylists. `routers` are asked for the records of IPNS names.
    pub async fn new(config: Options, node: impl Node, routers: Option<Routers>) -> Result<Gateway> {
        let denylist = Denylist::load(config.denylists.clone()).await?;
        let names = Names::new(config.sites.clone(), routers);
        let (node, memory) = (Box::new(node), MemoryLimit::default());
        Ok(Gateway(Arc::new(Shared { node, config, denylist, names, memory })))
    }

    /// The owner of the gateway has to [watch](Denylist::watch) the lists.
    pub fn denylist(&self) -> Denylist {
        self.0.denylist.clone()
    }

    /// Answers a request. The gateway triggers `disconnect` if the client reads too slowly while memory is short.
    pub async fn answer(&self, head: &Parts, disconnect: Shutdown) -> Response<Body> {
        let answered = match head.method {
            Method::GET | Method::HEAD => request::answer(&self.0, head, disconnect).await,
            Method::OPTIONS => Ok(Reply::new(StatusCode::NO_CONTENT).with("allow", reply::METHODS)),
            _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "the gateway is read-only")),
        };
        let reply = answered.unwrap_or_else(|failure| failure.into_reply(&head.headers));
        reply.finish(&head.method, &self.0.config.headers)
    }
}
