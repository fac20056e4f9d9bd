//! Three peers of IPFS Cluster in Raft mode that keep two copies, each with a Kubo that syncs.

use std::path::Path;

use pinfold_test_http::{Part, Request};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::needed;
use super::process::{free_ports, spawn, when_ready};
use crate::node::{Node, run};
use crate::rest::BenchError;

const PEERS: usize = 3;
/// The swarm, the REST API, the IPFS proxy and the Pinning Service API.
const PORTS_PER_PEER: usize = 4;

pub struct IpfsCluster {
    peers: Vec<Child>,
    nodes: Vec<Node>,
    /// The REST API of the leader, as host:port.
    pub api: String,
}

fn read_json(path: &Path) -> Result<Value, BenchError> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

fn local(port: impl std::fmt::Display) -> String {
    format!("/ip4/127.0.0.1/tcp/{port}")
}

impl IpfsCluster {
    /// Returns `None` if `ipfs-cluster-service` is not on the PATH.
    pub async fn start(folder: &Path) -> Result<Option<IpfsCluster>, BenchError> {
        let Some(program) = ctl::local::on_path("ipfs-cluster-service") else { return Ok(None) };
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let own_folder = |peer: usize| folder.join(format!("ipfs-cluster{peer}"));
        let command = |peer: usize| {
            let mut command = Command::new(&program);
            command.arg("-c").arg(own_folder(peer)).env("CLUSTER_SECRET", &secret);
            command
        };

        let mut nodes = Vec::new();
        let mut ids = Vec::new();
        for peer in 0..PEERS {
            nodes.push(needed(Node::kubo_with_syncs(&folder.join(format!("node{peer}"))).await?, "ipfs")?);
            run(command(peer).args(["init", "--consensus", "raft"])).await?;
            let identity = read_json(&own_folder(peer).join("identity.json"))?;
            ids.push(identity["id"].as_str().unwrap_or_default().to_owned());
        }

        let ports = free_ports(PEERS * PORTS_PER_PEER)?;
        let mut peers = Vec::new();
        for (peer, node) in nodes.iter().enumerate() {
            let path = own_folder(peer).join("service.json");
            let mut config = read_json(&path)?;
            configure(&mut config, peer, &ids, &ports, &node.rpc()?);
            std::fs::write(path, config.to_string())?;
            peers.push(spawn(command(peer).args(["-l", "error,raft:info", "daemon"]), &own_folder(peer).join("log"))?);
        }

        let api = |peer: usize| format!("127.0.0.1:{}", ports[peer * PORTS_PER_PEER + 1]);
        let probe =
            Request::line("POST /add?replication-min=3&replication-max=3").multipart(&[Part::file("f", b"ready")]);
        when_ready(async || {
            let answer = probe.send(&api(0)).await?.text();
            if answer.contains("\"cid\"") { Ok(()) } else { Err(answer.into()) }
        })
        .await?;

        let log = std::fs::read_to_string(own_folder(0).join("log"))?;
        let announcement = log.lines().rfind(|line| line.contains("Current Raft Leader")).unwrap_or_default();
        let leader = ids.iter().position(|id| announcement.contains(id)).ok_or("IPFS Cluster has named no leader")?;
        Ok(Some(IpfsCluster { peers, nodes, api: api(leader) }))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.peers.iter().filter_map(Child::id).chain(self.nodes.iter().flat_map(Node::pids)).collect()
    }

    pub async fn stop(self) {
        drop(self.peers);
        for node in self.nodes {
            node.stop().await;
        }
    }
}

fn configure(config: &mut Value, peer: usize, ids: &[String], ports: &[u16], kubo: &str) {
    let address = |peer: usize, offset: usize| local(ports[peer * PORTS_PER_PEER + offset]);
    let others = (0..PEERS).filter(|other| *other != peer);
    let others: Vec<String> = others.map(|other| format!("{}/p2p/{}", address(other, 0), ids[other])).collect();
    let kubo = local(kubo.rsplit(':').next().unwrap_or_default());
    for (key, value) in [
        ("cluster.listen_multiaddress", json!([address(peer, 0)])),
        ("cluster.peer_addresses", json!(others)),
        ("cluster.mdns_interval", json!("0s")),
        ("cluster.enable_relay_hop", json!(false)),
        ("cluster.replication_factor_min", json!(2)),
        ("cluster.replication_factor_max", json!(2)),
        ("consensus.raft.init_peerset", json!(ids)),
        ("consensus.raft.wait_for_leader_timeout", json!("90s")),
        ("api.restapi.http_listen_multiaddress", json!(address(peer, 1))),
        ("api.ipfsproxy.listen_multiaddress", json!(address(peer, 2))),
        ("api.pinsvcapi.http_listen_multiaddress", json!(address(peer, 3))),
        ("api.ipfsproxy.node_multiaddress", json!(kubo)),
        ("ipfs_connector.ipfshttp.node_multiaddress", json!(kubo)),
    ] {
        *key.split('.').fold(&mut *config, |section, name| &mut section[name]) = value;
    }
}
