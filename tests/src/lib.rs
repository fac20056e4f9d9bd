//! The test harness. It starts clusters of real processes with the same code as `ctl up`, and has clients to examine
//! them.

pub mod browser;
pub mod certificates;
pub mod clock;
pub mod cluster;
pub mod consensus_peer;
pub mod content;
pub mod devtools;
pub mod hosted;
pub mod internet;
pub mod kubo_node;
pub mod loop_disk;
pub mod machine;
pub mod modules;
pub mod needs;
pub mod pins;
mod port_lease;
mod preload;
pub mod process;
pub mod raw;
pub mod rest;
pub mod router;
pub mod s3_server;
mod settle;
pub mod sites;
pub mod sources;
pub mod starved_index;
pub mod stored;
pub mod swarm;
pub mod tcp_line;
pub mod terminal;
pub mod video;
pub mod wan;
