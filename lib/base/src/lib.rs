//! What every part of Pinfold needs, including the IPFS node in `ipfs/`: errors, IDs, files, times, and the patterns
//! for background work. This crate knows nothing of the cluster or its configuration.

pub mod address;
pub mod admin_socket;
pub mod backoff;
pub mod byte_rate;
#[cfg(feature = "grpc")]
pub mod calls;
pub mod cgroup;
pub mod content_address;
pub mod disk;
pub mod disk_label;
pub mod domain;
pub mod error;
pub mod files;
#[cfg(feature = "grpc")]
mod grpc;
#[cfg(feature = "http-client")]
pub mod http_client;
pub mod idle;
pub mod ids;
pub mod key_set;
pub mod memory;
pub mod pace;
mod pin_mode;
mod privacy;
pub mod query;
pub mod server_address;
pub mod shutdown;
pub mod size;
#[cfg(feature = "server")]
pub mod streamed;
pub mod tasks;
pub mod text;
pub mod time;
pub mod worker;

pub use error::{Code, Error, Result};
pub use ids::{Cid, PeerId};
pub use pin_mode::PinMode;
pub use privacy::{Exposure, Privacy};

/// Release version, for display. Whether peers are compatible depends on the version of their protocol.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
