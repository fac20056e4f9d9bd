//! The IPFS gateway of the embedded node: an HTTP port from which browsers read files and websites, and from which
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

use http::{Method, Request, Response, StatusCode};
use pinfold_common::Result;
use pinfold_common::http::{Body, Handler, bind, serve};
use pinfold_common::memory::MemoryLimit;
use pinfold_common::shutdown::Shutdown;
use tokio::net::TcpListener;

use crate::node::embedded::EmbeddedNode;
use crate::routers::Routers;
use denylist::Denylist;
use names::Names;
use reply::{Failure, Reply};

pub use config::GatewayConfig;
pub use denylist::Rules as DenylistRules;
pub use names::Record as IpnsRecord;
pub use redirects::find as find_redirect;
pub use routing::Holders;

/// An empty identity CID, with which clients check whether a gateway works.
const PROBE: &str = "/ipfs/bafkqaaa";

/// The gateway of one peer. Clones share the node.
#[derive(Clone)]
struct Gateway(Arc<Shared>);

struct Shared {
    node: EmbeddedNode,
    config: GatewayConfig,
    denylist: Denylist,
    names: Names,
    holders: Holders,
    /// Limits the memory for the content of all responses.
    memory: MemoryLimit,
}

/// The open ports of the gateway.
pub struct GatewayPorts {
    config: GatewayConfig,
    listeners: Vec<TcpListener>,
}

impl GatewayPorts {
    pub async fn bind(config: GatewayConfig) -> Result<GatewayPorts> {
        let listeners = bind(&config.http).await?;
        Ok(GatewayPorts { config, listeners })
    }

    /// Serves requests until `shutdown`. `routers` are asked for the records of IPNS names.
    pub async fn serve(
        self,
        node: EmbeddedNode,
        routers: Option<Routers>,
        holders: Holders,
        shutdown: Shutdown,
    ) -> Result<()> {
        let GatewayPorts { config, listeners } = self;
        let denylist = Denylist::load(config.denylists.clone()).await?;
        let names = Names::new(config.sites.clone(), routers)?;
        let watching = denylist.clone().watch(shutdown.clone());
        let http = config.http.clone();
        let memory = MemoryLimit::default();
        let gateway = Gateway(Arc::new(Shared { node, config, denylist, names, holders, memory }));
        let (served, ()) = tokio::join!(serve(&http, listeners, gateway, shutdown), watching);
        served
    }
}

impl Handler for Gateway {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        request.uri().path() == PROBE
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        let (head, _) = request.into_parts();
        let answered = match head.method {
            Method::GET | Method::HEAD => request::answer(&self.0, &head).await,
            Method::OPTIONS => Ok(Reply::new(StatusCode::NO_CONTENT).with("allow", reply::METHODS)),
            _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "the gateway is read-only")),
        };
        let reply = answered.unwrap_or_else(|failure| failure.into_reply(&head.headers));
        reply.finish(&head.method, &self.0.config.http.headers)
    }
}
