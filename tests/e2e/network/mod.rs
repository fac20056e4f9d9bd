//! The embedded node on the IPFS network, with stock Kubo and Helia as the other nodes.

mod archives;
pub mod at_home;
mod browsers;
mod fetching;
mod finding;
mod mirrors;
mod mixed;
mod names;
mod offering;
mod private_content;
mod providing;
mod publishing;
mod punching;
mod readers;
mod setting;
mod transports;
mod trial;

use ctl::local::cluster::Ipfs;
use pinfold_common::config::Overrides;
use pinfold_test_http::{Client, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::internet::Machine;
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::npm_package;
use serde_json::{Value, json};

const NETWORK: &str = "ipfs.embedded.network";

/// Starts a DHT of stock Kubo nodes, which are relays too. The first one is the bootstrap node.
pub async fn dht(internet: &Internet, servers: usize) -> Vec<KuboNode> {
    let mut settings =
        vec![("Routing.Type", json!("dhtserver")), ("Internal.Libp2pForceReachability", json!("public"))];
    // By default, a server dials one node back three times a minute. A real DHT has enough servers to make up for that.
    settings.push(("AutoNAT.Throttle", json!({"GlobalLimit": 1000, "PeerLimit": 100, "Interval": "1m"})));
    let mut nodes = vec![KuboNode::start(Some(internet.server()), &settings, None).await];
    settings.push(("Bootstrap", json!([nodes[0].address().await])));
    nodes.extend(
        futures::future::join_all((1..servers).map(|_| KuboNode::start(Some(internet.server()), &settings, None)))
            .await,
    );
    eventually("the public DHT", || async {
        let table = nodes[0].run(&["stats", "dht", "wan"]).await;
        nodes[1..].iter().all(|node| table.contains(&node.id)).then_some(())
    })
    .await;
    nodes
}

/// Runs `helia.mjs`, and returns what it has printed.
async fn helia(machine: &Machine, arguments: &[&str], environment: &[(&str, &str)]) -> String {
    // Node.js looks for the packages of a module only in the folders above it.
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(npm_package("helia").unwrap().parent().unwrap(), folder.path().join("node_modules"))
        .unwrap();
    std::fs::write(folder.path().join("helia.mjs"), include_str!("helia.mjs")).unwrap();
    let mut helia = tokio::process::Command::new("ip");
    helia.args(["netns", "exec", &machine.name, "node", "helia.mjs"]).args(arguments).current_dir(folder.path());
    let output =
        tokio::time::timeout(TIMEOUT, helia.envs(environment.iter().copied()).output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Starts a cluster on the router of the test's internet.
async fn cluster(peers: u16, network: &str, bootstrap: &[String], more: Overrides) -> TestCluster {
    let mut settings = vec![
        (NETWORK, json!(network)),
        ("ipfs.embedded.bootstrap", json!(bootstrap)),
        ("ipfs.embedded.listen_multiaddress", json!(format!("/ip4/{ROUTER}/tcp/0"))),
    ];
    settings.extend(more);
    TestCluster::start_with(peers, Ipfs::Embedded { gateways: Vec::new() }, settings).await
}

/// Restarts a peer with other settings.
async fn reconfigure(cluster: &TestCluster, peer: usize, settings: &[(&str, Value)]) {
    let path = cluster.peer(peer).folder.join("service.json");
    let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    for (key, value) in settings {
        *key.split('.').fold(&mut config, |section, name| &mut section[name]) = value.clone();
    }
    cluster.peer(peer).stop_without_leaving().await;
    std::fs::write(path, config.to_string()).unwrap();
    cluster.peer(peer).resume().await;
    cluster.peer(peer).wait_ready(TIMEOUT, |_| {}).await.unwrap();
}

/// Calls the IPFS proxy of a peer.
async fn proxy(cluster: &TestCluster, peer: usize, call: &str) -> pinfold_test_http::Reply {
    Client::new(&cluster.port(peer, "api.ipfsproxy"))
        .send(&Request::new("POST", &format!("/api/v0/{call}")))
        .await
        .unwrap()
}

/// The first address of a peer's IPFS node.
async fn address(cluster: &TestCluster, peer: usize) -> String {
    eventually("an address", || async {
        Some(proxy(cluster, peer, "id").await.json()["Addresses"][0].as_str()?.to_owned())
    })
    .await
}

/// Adds a file, and waits for its copies.
async fn add(cluster: &TestCluster, data: &[u8], options: &[&str]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), data).unwrap();
    let arguments = [&["add", "-Q", "--wait", file.path().to_str().unwrap()], options].concat();
    cluster.ctl_prints(0, &arguments).await.trim().to_owned()
}

async fn eventually_has(cluster: &TestCluster, peer: usize, cid: &str, data: &[u8]) {
    let stored = eventually("a copy", || async {
        pinfold_tests::content::read_file(&mut cluster.blocks(peer), &cid.parse().unwrap()).await.ok()
    });
    assert!(stored.await == data, "{cid} has other content");
}

/// Waits until this many peers have announced a pin, and returns their numbers.
async fn announcers(cluster: &TestCluster, at: usize, cid: &str, count: usize) -> Vec<usize> {
    let request = pinfold_proto::api::StatusRequest {
        cid: cid.parse::<cid::Cid>().unwrap().to_bytes(),
        local: false,
        former_holders: true,
    };
    eventually("the announcements", || async {
        let peers = cluster.pins(at).status(request.clone()).await.ok()?.into_inner().peers;
        let names = peers
            .iter()
            .filter(|peer| peer.announced.is_some())
            .map(|peer| peer.peername["peer".len()..].parse().unwrap());
        Some(names.collect::<Vec<usize>>()).filter(|names| names.len() >= count)
    })
    .await
}
