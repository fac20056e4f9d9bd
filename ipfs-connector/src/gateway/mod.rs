//! Runs the IPFS gateway (`ipfs-gateway`) on its port, with the embedded node and the other peers as its sources.

mod config;
mod holders;

use async_trait::async_trait;
use http::{Request, Response};
use ipfs_gateway::{Denylist, Gateway, Neighbour, PROBE, Search, Source};
use ipfs_network::routers::Routers;
use ipfs_node::{EmbeddedNode, Reach, Reader};
use pinfold_common::memory::ReaderMemory;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Cid, PeerId, Result};
use pinfold_http::{Body, CloseConnection, Handler, bind, serve};
use tokio::net::TcpListener;

pub use config::{GatewayConfig, denylists};
pub use holders::Holders;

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

    /// Returns the denylist of the gateway, and the task that serves requests until `shutdown`. `routers` are asked for
    /// the records of IPNS names.
    pub async fn prepare(
        self,
        node: EmbeddedNode,
        routers: Option<Routers>,
        holders: Holders,
        shutdown: Shutdown,
    ) -> Result<(Denylist, impl Future<Output = Result<()>>)> {
        let GatewayPorts { config, listeners } = self;
        let gateway = Gateway::new(config.options, ClusterNode { node, reach: config.reach, holders }, routers).await?;
        Ok((gateway.denylist(), async move { serve(&config.http, listeners, Port(gateway), shutdown).await }))
    }
}

#[derive(Clone)]
struct Port(Gateway);

impl Handler for Port {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        request.uri().path() == PROBE
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        let (head, _) = request.into_parts();
        self.0.answer(&head, CloseConnection::signal_of(&head.extensions)).await
    }
}

/// The embedded node, with the other peers as its neighbours.
struct ClusterNode {
    node: EmbeddedNode,
    reach: Reach,
    holders: Holders,
}

#[async_trait]
impl ipfs_gateway::Node for ClusterNode {
    fn id(&self) -> PeerId {
        self.node.node_id().peer_id
    }

    fn blocks(&self, root: Cid, search: Search, memory: ReaderMemory) -> Source {
        let reach = match search {
            Search::OwnDisk => Reach::Disk,
            Search::AllSources => self.reach,
        };
        Source::new(self.node.blocks(root, reach, memory))
    }

    async fn has_block(&self, cid: &Cid) -> Result<bool> {
        Ok(self.node.get_run(&[*cid], Reader::Stranger).await?.iter().any(Option::is_some))
    }

    async fn neighbours(&self, cid: Option<&Cid>) -> Vec<Neighbour> {
        self.holders.ask(cid).await
    }
}
