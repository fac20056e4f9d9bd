//! A private IPFS network with two stock Kubo nodes that belong to no cluster.

use std::net::Ipv4Addr;

use serde_json::json;

use crate::kubo_node::KuboNode;

/// What an IPFS node needs to join the swarm.
#[derive(Clone, Debug)]
pub struct Entrance {
    /// The content of `swarm.key`.
    pub key: String,
    pub bootstrap: String,
}

pub struct Swarm {
    pub entrance: Entrance,
    /// The only server of the DHT.
    pub server: KuboNode,
    /// Knows only the server.
    pub laptop: KuboNode,
}

impl Swarm {
    /// The nodes listen on this address of this process.
    pub async fn start(address: Ipv4Addr) -> Swarm {
        let secret = pinfold_common::security::tls::ClusterSecret::generate().to_hex();
        let key = format!("/key/swarm/psk/1.0.0/\n/base16/\n{secret}\n");
        let listen = ("Addresses.Swarm", json!([format!("/ip4/{address}/tcp/0")]));

        let settings = [listen.clone(), ("Routing.Type", json!("dhtserver"))];
        let server = KuboNode::start(None, &settings, Some(&key)).await;
        let bootstrap = server.address().await;

        let settings = [listen, ("Routing.Type", json!("dhtclient")), ("Bootstrap", json!([bootstrap]))];
        let laptop = KuboNode::start(None, &settings, Some(&key)).await;
        Swarm { entrance: Entrance { key, bootstrap }, server, laptop }
    }
}
