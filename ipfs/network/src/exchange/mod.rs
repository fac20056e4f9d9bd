//! The sources from which the embedded node fetches missing blocks: the connectors of other peers, providers on the public
//! IPFS network that can be reached over HTTP, and configured gateways.

mod endpoint;
mod gateways;
mod peers;
mod providers;

pub use crate::node::sources::{BlockExchange, Sources, Want};
pub use gateways::Gateways;
pub use peers::PeerExchange;
pub use providers::Providers;
