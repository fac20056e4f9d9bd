//! Everything that the embedded IPFS node has to do with the world outside. Over HTTP: delegated routers, providers,
//! gateways and the records of IPNS names. Over libp2p: bitswap and the DHT, which [`Network`] runs.
//! The README of this crate explains the design.
//!
//! Over HTTP are `routers/` and `exchange/`, and over libp2p `swarm/`, `bitswap/`, `dht/` and `announce/`. `presence/`
//! keeps a public node findable, also behind NAT. `names/` resolves and publishes over both.

pub mod announce;
pub mod bitswap;
mod busy;
mod config;
mod content;
pub mod dht;
mod dns;
mod error;
pub mod exchange;
pub mod names;
mod network;
mod presence;
pub mod routers;
pub mod swarm;
#[cfg(test)]
mod tests;
mod trust;
mod wire;

pub use config::{Mode, NetworkConfig, Strategy, SwarmKey};
pub use content::Content;
pub use error::{FetchError, Result};
pub use ipfs_ipns as ipns;
pub use network::Network;
pub use presence::{ClosestServers, Findability};
