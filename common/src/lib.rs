//! What the programs of a cluster share. Code that only one of them needs belongs in that one.
//!
//! Each group uses only those before it: [`machine`], [`security`], [`telemetry`], [`rpc`], [`config`], [`model`],
//! [`formats`], [`program`]. The basic types of `pinfold-base` are exported here too.

pub mod arguments;
pub mod config;
pub mod formats;
pub mod machine;
pub mod model;
pub mod program;
pub mod rpc;
pub mod security;
pub mod telemetry;

pub use pinfold_base::disk_label;
pub use pinfold_base::{Cid, Code, Error, PeerId, Result, VERSION};
pub use pinfold_base::{
    address, backoff, byte_rate, content_address, disk, domain, error, files, http_client, idle, ids, key_set, memory,
    pace, query, server_address, shutdown, size, streamed, tasks, text, time,
};
