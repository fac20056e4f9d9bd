//! The options of the embedded node.

use std::path::PathBuf;
use std::time::Duration;

use ipfs_blockstore::disks::Predecessors;
use ipfs_network::NetworkConfig;
use ipfs_network::exchange::Providers;
use ipfs_network::routers::Routers;
use multiaddr::Multiaddr;
use pinfold_base::shutdown::Shutdown;

/// Default number of blocks that one pin fetches in parallel.
const FETCH_PARALLEL: usize = 24;
const BATCH_BLOCKS: usize = 1024;

/// Settings of the embedded node.
#[derive(Clone, Debug)]
pub struct EmbeddedConfig {
    /// The node's folder, `<peer folder>/ipfs`. It is created if it does not exist.
    pub folder: PathBuf,
    /// The folders for the blocks. If there is none, they are in `folder`.
    pub disks: Vec<PathBuf>,
    /// How long the blocks of an absent disk are not fetched again.
    pub disk_grace: Duration,
    /// The ID of the peer, for the labels of the disks.
    pub owner: String,
    pub predecessors: Predecessors,
    /// Maximum total size of all blocks. `None` follows the size of the disk.
    pub storage_max_bytes: Option<u64>,
    /// Maximum size of the cache of what readers have fetched from outside of the cluster.
    pub cache_bytes: u64,
    /// Delegated routers, which name providers for content that no peer has. `None` prevents such look-ups.
    pub routers: Option<Routers>,
    /// `None` turns libp2p off.
    pub network: Option<NetworkConfig>,
    /// URLs of trustless gateways, queried in this order after the other peers and the providers.
    pub gateways: Vec<String>,
    /// Number of blocks that one pin fetches in parallel; at least 1.
    pub fetch_parallel: usize,
    /// Number of blocks that one pin looks up and requests together; at least 1.
    pub batch_blocks: usize,
    /// Maximum time without progress before a pin is given up.
    pub pin_timeout: Duration,
    /// If set, the owner of the node collects garbage after this time, and strangers do not get removed content.
    pub retention: Option<Duration>,
    /// URL of the IPFS gateway that serves this node's content.
    pub own_gateway: Option<String>,
    /// Addresses at which other IPFS nodes reach this peer's IPFS gateway.
    pub own_addresses: Vec<Multiaddr>,
    /// Whether the disk takes no writes. The node then only serves what it has.
    pub is_read_only: bool,
    /// Triggered if a task of the node panics.
    pub shutdown: Shutdown,
}

impl EmbeddedConfig {
    pub fn new(folder: impl Into<PathBuf>) -> EmbeddedConfig {
        EmbeddedConfig {
            folder: folder.into(),
            disks: Vec::new(),
            disk_grace: Duration::ZERO,
            owner: String::new(),
            predecessors: Predecessors::nobody(),
            storage_max_bytes: None,
            cache_bytes: 0,
            routers: None,
            network: None,
            gateways: Vec::new(),
            fetch_parallel: FETCH_PARALLEL,
            batch_blocks: BATCH_BLOCKS,
            pin_timeout: Duration::from_secs(120),
            retention: None,
            own_gateway: None,
            own_addresses: Vec::new(),
            is_read_only: false,
            shutdown: Shutdown::new(),
        }
    }
}

impl EmbeddedConfig {
    /// The source that fetches from providers over HTTP. Without routers, only the public DHT can name them.
    pub(crate) fn providers(&self) -> pinfold_base::Result<Option<Providers>> {
        let routers = match (&self.routers, &self.network) {
            (Some(routers), _) => routers.clone(),
            (None, Some(network)) if network.swarm_key.is_none() => Routers::none(network.trust_in_strangers)?,
            (None, _) => return Ok(None),
        };
        Ok(Some(Providers::new(routers)))
    }
}
