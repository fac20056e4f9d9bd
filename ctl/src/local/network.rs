//! The part that the embedded node of a new peer takes in the IPFS network.

use std::net::{Ipv4Addr, TcpListener};

use pinfold_common::address::{host_port, is_local};
use pinfold_common::config::{File, Overrides};
use serde_json::json;

use crate::output;

const NETWORK: &str = "ipfs.embedded.network";
const LISTEN: &str = "ipfs.embedded.listen_multiaddress";

/// Number of ports after the usual one that are tried. The next local peer has the one after them.
const OTHER_PORTS: u16 = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Network {
    /// Use no libp2p. Content from outside comes only over HTTP
    Off,
    /// Fetch content from the IPFS network, and publish nothing
    Fetch,
    /// Also serve and announce the public pins of all users. This cannot be undone
    Public,
}

/// From where other IPFS nodes can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    Loopback,
    AllInterfaces,
}

impl Network {
    pub fn setting(self) -> (&'static str, serde_json::Value) {
        let name = match self {
            Network::Off => "off",
            Network::Fetch => "fetch",
            Network::Public => "public",
        };
        (NETWORK, json!(name))
    }
}

/// The ways in which a new peer lets others reach it, if it is or becomes public. An upgrade does not turn them on.
pub fn ways_in() -> Overrides {
    vec![("ipfs.embedded.announce_gateway", json!(true)), ("ipfs.embedded.use_relays", json!(true))]
}

/// The settings of a peer that contacts nobody outside of its cluster.
pub fn offline() -> Overrides {
    vec![Network::Off.setting(), ("ipfs.routers", json!([])), ("ipfs.embedded.bootstrap", json!([]))]
}

pub fn listen(port: u16, exposure: Exposure) -> (&'static str, serde_json::Value) {
    let hosts: &[&str] = match exposure {
        Exposure::Loopback => &["ip4/127.0.0.1"],
        Exposure::AllInterfaces => &["ip4/0.0.0.0", "ip6/::"],
    };
    (LISTEN, hosts.iter().map(|host| format!("/{host}/tcp/{port}")).collect())
}

/// Returns the usual port, or a later one if a program such as Kubo has it.
pub fn free_port(usual: u16) -> u16 {
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok();
    let port = (usual..=usual.saturating_add(OTHER_PORTS)).find(is_free).unwrap_or(usual);
    if port != usual {
        output::note(format_args!("port {usual} is in use, perhaps by Kubo; the embedded IPFS node gets port {port}"));
    }
    port
}

/// The TCP ports on which the embedded node accepts connections from other machines.
pub fn open_ports(file: &File) -> Vec<String> {
    let uses_libp2p = file.string("ipfs.backend").is_ok_and(|backend| backend == "embedded")
        && file.string(NETWORK).is_ok_and(|network| !network.eq_ignore_ascii_case("off"));
    let addresses = file.multiaddrs(LISTEN).unwrap_or_default();
    let open = addresses.iter().filter(|address| uses_libp2p && !is_local(address));
    let mut ports: Vec<String> =
        open.filter_map(|address| Some(host_port(address).ok()?.rsplit_once(':')?.1.to_owned())).collect();
    ports.dedup();
    ports
}

/// `None` if there are no open ports.
pub fn describe_ports(ports: &[String]) -> Option<String> {
    let noun = match ports.len() {
        0 => return None,
        1 => "port",
        _ => "ports",
    };
    Some(format!("Open to other IPFS nodes: TCP {noun} {}", ports.join(", ")))
}

/// Says in one line what an embedded node does on the IPFS network. `None` with Kubo.
pub fn describe(file: &File) -> Option<String> {
    if file.string("ipfs.backend").ok()? != "embedded" {
        return None;
    }
    let network = file.string(NETWORK).ok()?;
    if network == "public" {
        return Some(
            "public (anybody can find and read the public pins of all users; this cannot be undone)".to_owned(),
        );
    }

    let has = |key: &str| file.strings(key).is_ok_and(|list| !list.is_empty());
    let text = if network == "fetch" {
        "fetch (gets content from others, publishes nothing)"
    } else if has("ipfs.routers") {
        "off (gets content from others only over HTTP)"
    } else if has("ipfs.embedded.gateways") {
        "off (gets content from the gateways in the configuration)"
    } else {
        return Some("off (content comes only from these peers: offline)".to_owned());
    };
    let is_loopback = file.multiaddrs(LISTEN).is_ok_and(|addresses| addresses.iter().all(is_local));
    let how = if is_loopback {
        "use --network public in a new folder".to_owned()
    } else {
        format!("set {NETWORK} to public")
    };
    Some(format!("{text}; to publish, {how}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_another_program_has_is_avoided() {
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let usual = other.local_addr().unwrap().port();
        assert!((usual + 1..=usual + OTHER_PORTS).contains(&free_port(usual)));
    }
}
