//! The settings with which a peer stands in for Kubo.

use std::path::Path;

use pinfold_common::config::{File, Overrides};
use pinfold_common::program::optional_port::IPFS_PROXY;
use serde_json::{Value, json};

use super::ports::Ports;

/// Kubo's default limit for its repository.
const CACHE_BYTES: u64 = 10_000_000_000;
/// Kubo has no such limit.
const MAX_FETCHED_BYTES: u64 = 1_000_000_000_000;
pub const NEEDS_EMBEDDED: &str = "--as-kubo needs the embedded node; leave out --ipfs";

fn addresses(ports: &Ports) -> Value {
    json!([ports.ipfs_proxy, ports.kubo_rpc].map(|port| format!("/ip4/127.0.0.1/tcp/{port}")))
}

pub fn settings(ports: &Ports) -> Overrides {
    vec![
        (IPFS_PROXY, addresses(ports)),
        ("api.ipfsproxy.content", json!("any")),
        ("api.ipfsproxy.wait_for_pins", json!(true)),
        ("api.ipfsproxy.keep_unpinned", json!(true)),
        ("ipfs.gateway.content", json!("any")),
        ("ipfs.gateway.max_fetched_bytes", json!(MAX_FETCHED_BYTES)),
        ("ipfs.embedded.cache_bytes", json!(CACHE_BYTES)),
    ]
}

/// The warning for a new peer in this folder that has to do without Kubo's port.
pub fn port_in_use(ports: &Ports, folder: &Path) -> String {
    format!(
        "warning: port {} is in use, so Kubo's API is only on port {}. When it is free, run \
         `ctl --config {} config set {IPFS_PROXY} '{}'`, and restart",
        ports.kubo_rpc,
        ports.ipfs_proxy,
        folder.display(),
        addresses(ports)
    )
}

pub fn is_on(file: &File) -> bool {
    file.string("api.ipfsproxy.content").is_ok_and(|content| content == "any")
}

/// What to say if the option is given for a peer that was created without it.
pub const ONLY_FOR_NEW_PEERS: &str = "--as-kubo applies only to new peers; for this one, set the keys in \
    docs/guides/replace-kubo.md with `ctl config set`";
