//! `ctl ipfs peering`: prints the `Peering` section for the configuration of the cluster's Kubo nodes. Kubo never
//! closes connections to the nodes in this section.

use multiaddr::{Multiaddr, Protocol};
use pinfold_common::address::is_http;
use pinfold_common::ids;
use pinfold_proto::api::PeersRequest;
use serde_json::{Value, json};

use crate::client::{Client, Outcome};
use crate::output;

pub async fn run(client: &Client) -> Outcome {
    let mut peers = client.cluster().peers(PeersRequest {}).await?.into_inner();
    let mut nodes = Vec::new();
    while let Some(peer) = peers.message().await? {
        let name = if peer.peername.is_empty() { ids::peer_from_bytes(&peer.id)?.to_string() } else { peer.peername };
        let ipfs = peer.ipfs.unwrap_or_default();
        if !peer.error.is_empty() || ipfs.id.is_empty() {
            let why = if peer.error.is_empty() { &ipfs.error } else { &peer.error };
            output::note(format_args!("skipping {name}: its IPFS node is unknown: {why}"));
            continue;
        }
        let accepts_libp2p = |text: &String| text.parse().is_ok_and(|address| !is_http(&address));
        if !ipfs.addresses.iter().any(accepts_libp2p) {
            output::note(format_args!("skipping {name}: its IPFS node does not accept connections ({})", peer.backend));
            continue;
        }
        nodes.push((ids::peer_from_bytes(&ipfs.id)?.to_string(), ipfs.addresses));
    }
    nodes.sort();
    output::print_json(&section(&nodes))?;
    output::note("On each node, run `ipfs config --json Peering \"$(ctl ipfs peering)\"` and restart the daemon.");
    Ok(())
}

/// Builds a `Peering` section that is the same for all nodes. Each node ignores the entry with its own ID.
fn section(nodes: &[(String, Vec<String>)]) -> Value {
    let peers: Vec<Value> = nodes
        .iter()
        .map(|(id, addresses)| {
            let addresses: Vec<String> = addresses.iter().filter_map(|address| dialable(address)).collect();
            json!({"ID": id, "Addrs": addresses})
        })
        .collect();
    json!({"Peers": peers})
}

/// Returns the address without its peer ID, or `None` for a loopback address.
fn dialable(address: &str) -> Option<String> {
    let address: Multiaddr = address.parse().ok()?;
    let is_loopback = address.iter().any(|part| match part {
        Protocol::Ip4(ip) => ip.is_loopback(),
        Protocol::Ip6(ip) => ip.is_loopback(),
        _ => false,
    });
    let parts = address.iter().filter(|part| !matches!(part, Protocol::P2p(_)));
    (!is_loopback && !is_http(&address)).then(|| parts.collect::<Multiaddr>().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kubo expects addresses without the peer ID. Loopback addresses are of no use to the other nodes.
    // guarantees: D8
    #[test]
    fn the_peering_section_has_neither_peer_id_suffixes_nor_loopback_addresses() {
        let id = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
        let addresses = ["/ip4/127.0.0.1/tcp/4001", "/ip4/10.0.0.7/tcp/4001", "/ip4/10.0.0.7/udp/4001/quic-v1"]
            .map(|address| format!("{address}/p2p/{id}"));
        let expected = json!({"Peers": [
            {"ID": id, "Addrs": ["/ip4/10.0.0.7/tcp/4001", "/ip4/10.0.0.7/udp/4001/quic-v1"]}
        ]});
        assert_eq!(section(&[(id.to_owned(), addresses.to_vec())]), expected);
    }
}
