//! Addresses that change, and ports that are closed. Here, ports stand in for the addresses of machines.

use futures::future::join_all;
use pinfold_common::address::host_port;

use super::{Machine, ctl, ctl_prints, daemon, invite, start, wait_for_text, wait_until_ready};
use crate::daemon::free_addresses;

#[tokio::test(flavor = "multi_thread")]
async fn one_command_on_one_peer_heals_a_cluster_whose_addresses_have_all_changed() {
    let cluster = start(3).await;
    join_all((0..3).map(|at| cluster.peer(at).stop())).await;
    let mut running = Vec::new();
    let mut addresses = Vec::new();
    for at in 0..3 {
        let variables: Vec<_> = free_addresses().collect();
        let (_, consensus) = variables.iter().find(|(name, _)| name.contains("CONSENSUS_LISTEN")).unwrap();
        addresses.push(host_port(&consensus.parse().unwrap()).unwrap());
        let moving = variables.iter().map(|(name, value)| {
            let key = pinfold_common::config::keys::Key::all()
                .find(|key| pinfold_common::config::keys::environment_name(key.path) == *name);
            (key.unwrap().path, serde_json::json!(value))
        });
        pinfold_common::config::update(&cluster.peer(at).folder, moving.collect()).unwrap();
        running.push(daemon(&cluster.peer(at).folder, &[]));
    }
    let first = &cluster.peer(0).folder;
    for at in 0..3 {
        wait_for_text(&cluster.peer(at).folder, &["health", "ready"], "no leader").await;
    }
    let (_, advice) = ctl(first, &["doctor"]).await;
    assert!(advice.find("ctl peers connect").unwrap() < advice.find("state recover").unwrap(), "{advice}");

    let (code, output) = ctl(first, &["peers", "connect", "127.0.0.1:1"]).await;
    assert!(code == 1 && output.contains("Still not found: ") && output.contains("refused"), "{output}");
    let output = ctl_prints(first, &["peers", "connect", &addresses[1], &addresses[2]]).await;
    assert!(output.contains(&format!("peer2 is at {}", addresses[2])), "{output}");
    for at in 0..3 {
        wait_until_ready(&cluster.peer(at).folder).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_names_the_closed_port() {
    let cluster = start(1).await;
    let invitation = invite(&cluster, &[]).await;
    let closed = "cluster.announce_multiaddress=/ip4/127.0.0.1/tcp/1";
    let machine = Machine::init(&["--join", &invitation, "--set", closed]).await;
    let _waiting = machine.start();
    wait_for_text(&machine.folder, &["health", "ready"], "cannot connect to this peer's consensus-svc at 127.0.0.1:1")
        .await;
    assert!(!ctl_prints(&cluster.peer(0).folder, &["peers", "ls"]).await.contains(&machine.id()));
}
