//! The IPFS network of a run: a private swarm on loopback, with two stock Kubo nodes that belong to no cluster.

use pinfold_tests::kubo_node::KuboNode;
use serde_json::json;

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
    pub async fn start() -> Swarm {
        let (high, low): (u128, u128) = rand::random();
        let key = format!("/key/swarm/psk/1.0.0/\n/base16/\n{high:032x}{low:032x}\n");
        let server = KuboNode::start(None, &[("Routing.Type", json!("dhtserver"))], Some(&key)).await;
        let bootstrap = server.address().await;
        let settings = [("Routing.Type", json!("dhtclient")), ("Bootstrap", json!([bootstrap]))];
        let laptop = KuboNode::start(None, &settings, Some(&key)).await;
        Swarm { entrance: Entrance { key, bootstrap }, server, laptop }
    }
}
