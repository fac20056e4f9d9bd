//! Tests what happens after a real `kill -9`. The test binary starts itself again, and kills this second process.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_test_support::wait::eventually;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::harness::{CLUSTER_ID, DEADLINE};
use super::put;
use crate::raft::{Links, Node, NodeAndPeer, RaftConfig, Start};
use crate::store::Stores;

const FOLDER: &str = "PINFOLD_TEST_VICTIM_FOLDER";
const VICTIM: &str = "raft::tests::crash::victim";
const WRITERS: usize = 16;
/// Number of writes to wait for in each round before the process is killed.
const ACKNOWLEDGED: usize = 400;

/// Starts a cluster of one node, which other nodes cannot reach. Its log is purged continuously.
async fn start(folder: &Path) -> Node {
    let identity = Identity::generate();
    let tls = Tls::new(&ClusterSecret::generate(), &identity, ServiceKind::Consensus).unwrap();
    let start = Start {
        config: RaftConfig {
            snapshot_threshold: 20,
            snapshot_interval: Duration::from_millis(50),
            trailing_logs: 10,
            ..RaftConfig::default()
        },
        cluster_id: CLUSTER_ID.to_vec(),
        node_id: 1,
        stores: Stores::open(folder).await.unwrap(),
        links: Links::new(&tls, &Default::default()),
        introduction: Default::default(),
    };
    let node = Node::start(start).await.unwrap();
    if node.stores().log.status().last.is_none() {
        let own = NodeAndPeer { node_id: 1, peer_id: identity.peer_id, address: "127.0.0.1:1".to_owned() };
        node.initialize(&[own]).await.unwrap();
    }
    let status = node.status();
    eventually("it leads", async || status.borrow().is_ready_to_lead).await;
    node
}

/// The log is purged continuously, so an entry that was purged too early would be missing after the restart.
#[tokio::test(flavor = "multi_thread")]
async fn kill_9_loses_no_acknowledged_pin() {
    let folder = tempfile::TempDir::new().unwrap();
    let mut acknowledged = BTreeSet::new();
    for round in 0..3 {
        let mut victim = tokio::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", VICTIM, "--ignored", "--nocapture"])
            .env(FOLDER, folder.path())
            .env("PINFOLD_TEST_VICTIM_ROUND", round.to_string())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(victim.stdout.take().unwrap()).lines();
        let before = acknowledged.len();
        let reading = async {
            while acknowledged.len() < before + ACKNOWLEDGED {
                let line = lines.next_line().await.unwrap().expect("the victim is running");
                acknowledged.extend(line.strip_prefix("acknowledged ").map(str::to_owned));
            }
        };
        tokio::time::timeout(DEADLINE, reading).await.expect("the victim writes");
        // Sends SIGKILL.
        victim.kill().await.unwrap();
    }
    let node = start(folder.path()).await;
    for cid in &acknowledged {
        assert!(node.stores().state.get(cid.as_bytes()).await.unwrap().is_some(), "{cid} was acknowledged");
    }
    assert!(node.stores().log.status().purged.is_some(), "the log was purged in the meantime");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "started and killed by the test above"]
async fn victim() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let round = std::env::var("PINFOLD_TEST_VICTIM_ROUND").unwrap();
    let node = start(Path::new(&folder)).await;
    let writers = (0..WRITERS).map(|writer| {
        let (node, round) = (node.clone(), round.clone());
        tokio::spawn(async move {
            for number in 0..u32::MAX {
                let cid = format!("pin-{round}-{writer}-{number}");
                node.propose(put(&cid)).await.unwrap();
                println!("acknowledged {cid}");
            }
        })
    });
    futures::future::join_all(writers).await;
}
