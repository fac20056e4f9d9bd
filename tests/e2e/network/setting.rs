//! What `ctl init` chooses for the IPFS network, and says about it.

use std::net::TcpListener;
use std::process::Command;

use ctl::local::ports::Ports;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use serde_json::{Value, json};

use super::{NETWORK, add, reconfigure};

/// Returns the section `ipfs` of the new configuration, and the messages.
fn init(arguments: &[&str]) -> (Value, String) {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(TestCluster::ctl())
        .arg("--config")
        .arg(folder.path())
        .arg("init")
        .args(arguments)
        .output()
        .unwrap();
    let config: Value =
        serde_json::from_slice(&std::fs::read(folder.path().join("service.json")).unwrap_or(b"{}".to_vec())).unwrap();
    (config["ipfs"].clone(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn new_peers_fetch_unless_they_are_told_otherwise() {
    for (option, network, words) in [
        ("--force", "fetch", "to publish, set ipfs.embedded.network to public"),
        ("--network=public", "public", "cannot be undone"),
        ("--network=off", "off", "only over HTTP"),
        ("--offline", "off", "offline"),
        ("--set=ipfs.routers=[]", "off", "offline"),
    ] {
        let (config, messages) = init(&["--ipfs=embedded", option]);
        assert_eq!(config["embedded"]["network"], network, "{option}");
        assert!(messages.contains(&format!("IPFS network: {network} (")) && messages.contains(words), "{messages}");
    }
    assert!(init(&["--network=public"]).1.contains("needs --ipfs embedded"));
}

#[test]
fn a_port_that_kubo_has_is_left_to_it() {
    let port = Ports::free().unwrap().kubo_swarm;
    let _kubo = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let (config, messages) = init(&["--ipfs=embedded", &format!("--port-offset={}", port - 4001)]);
    assert!(messages.contains(&format!("port {port} is in use")), "{messages}");
    let listen = config["embedded"]["listen_multiaddress"][0].as_str().unwrap();
    assert!(listen.starts_with("/ip4/0.0.0.0/tcp/") && !listen.ends_with(&port.to_string()), "{listen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_port_is_a_warning() {
    let (cluster, other) = (TestCluster::start(1).await, TcpListener::bind("127.0.0.1:0").unwrap());
    let listen = json!(format!("/ip4/127.0.0.1/tcp/{}", other.local_addr().unwrap().port()));
    reconfigure(&cluster, 0, &[(NETWORK, json!("fetch")), ("ipfs.embedded.listen_multiaddress", listen)]).await;
    eventually("the warning", || async {
        cluster.ctl_prints(0, &["health", "ready"]).await.contains("other IPFS nodes cannot connect").then_some(())
    })
    .await;
    add(&cluster, b"the peer still works", &[]).await;
}
