//! Everything that the embedded IPFS node asks of the world outside: delegated routers, providers and gateways that
//! speak HTTP, and the records of IPNS names.

mod error;
pub mod exchange;
pub mod ipns;
pub mod routers;

pub use error::{FetchError, Result};
