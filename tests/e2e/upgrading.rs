//! Upgrades a running cluster from the previous release to the current source code. `make test-upgrade` builds both
//! versions and runs this test.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::{Ipfs, addresses};
use ctl::local::peer::Peer;
use ctl::local::ports::Ports;
use futures::future::join_all;
use pinfold_common::json::AddedJson;
use pinfold_common::tls::ClusterSecret;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, eventually, programs};
use pinfold_tests::rest::Rest;
use pinfold_tests::{content, needs};
use serde_json::json;
use tokio::sync::RwLock;

/// Environment variable with the path of the folder that contains the programs of the previous release.
const PREVIOUS: &str = "PINFOLD_PREVIOUS";
const PEERS: u16 = 3;
const CLIENTS: usize = 4;
/// Pause of a client between two pins.
const PAUSE: Duration = Duration::from_millis(20);
/// Number of pins that a client creates for each file that it uploads.
const PINS_PER_FILE: usize = 100;
/// Number of pins that must succeed before the next peer is upgraded.
const PINS_PER_STEP: usize = 200;

/// Clients that use all peers in turn. Like a load balancer, they send no requests to a peer that is being upgraded.
struct Load {
    peers: Vec<(Rest, RwLock<()>)>,
    is_over: AtomicBool,
    pins: AtomicUsize,
}

/// What a client has done.
#[derive(Default)]
struct Done {
    pinned: BTreeSet<String>,
    unpinned: BTreeSet<String>,
    /// Contents by CID.
    files: BTreeMap<String, String>,
}

impl Load {
    /// Sends requests until `is_over` is set. Each request must succeed at the first attempt.
    async fn client(&self, number: usize) -> Done {
        let mut done = Done::default();
        for n in 0_usize.. {
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
            let (rest, in_service) = &self.peers[(number + n) % self.peers.len()];
            let Ok(_in_use) = in_service.try_read() else { continue };
            let cid = content::identity_cid(&format!("client {number} pin {n}")).to_string();
            let pin = format!("/pins/{cid}");
            let pinned = rest.post(&format!("{pin}?replication-min=1&replication-max=2")).await;
            assert_eq!(pinned.status, 200, "pin {n} of client {number}: {}", pinned.text());
            assert_eq!(rest.status(&cid).await.cid, cid);
            if n.is_multiple_of(3) {
                let unpinned = rest.delete(&pin).await;
                assert_eq!(unpinned.status, 200, "unpin {n} of client {number}: {}", unpinned.text());
                done.unpinned.insert(cid);
            } else {
                done.pinned.insert(cid);
            }
            if n.is_multiple_of(PINS_PER_FILE) {
                let text = format!("file {n} of client {number}");
                let added = rest.add("replication-min=1&replication-max=2", "file.txt", text.as_bytes()).await;
                assert_eq!(added.status, 200, "{text}: {}", added.text());
                let root = added.lines::<AddedJson>().pop().and_then(|file| file.cid);
                done.files.insert(root.unwrap_or_else(|| panic!("{text}: {}", added.text())), text);
            }
            self.pins.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        done
    }

    async fn more_pins(&self) {
        let enough = self.pins.load(Ordering::Relaxed) + PINS_PER_STEP;
        eventually("more pins", || async { (self.pins.load(Ordering::Relaxed) >= enough).then_some(()) }).await;
    }
}

/// Creates the folders of the peers with `ctl init` of the previous release. The new release must accept this
/// configuration.
fn initialise(folder: &Path, ctl: &Path) {
    let secret = ClusterSecret::generate().to_hex();
    for index in 0..PEERS {
        let mut settings = addresses(&Ports::free().expect("free ports"));
        settings.extend([
            ("cluster.peername", json!(format!("peer{index}"))),
            ("cluster.monitor_ping_interval", json!("2s")),
            ("ipfs.routers", json!([])),
            ("ipfs.embedded.gateways", json!([])),
            ("logging.folder", json!("logs")),
        ]);
        let mut init = std::process::Command::new(ctl);
        init.arg("--config").arg(folder.join(format!("peer{index}")));
        init.args(["init", "--ipfs", "embedded", "--secret", &secret]);
        init.args(settings.iter().flat_map(|(key, value)| ["--set".to_owned(), format!("{key}={value}")]));
        let output = init.output().expect("the previous ctl runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// As the upgrade guide recommends, the leader is upgraded last.
// guarantees: E3
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_upgraded_peer_by_peer_without_a_failed_request() {
    let Some(previous) = std::env::var_os(PREVIOUS).map(PathBuf::from) else {
        let missing = "the programs of the previous release; `make test-upgrade` builds them and runs this test";
        needs::report_skipped("a_cluster_is_upgraded_peer_by_peer_without_a_failed_request", missing);
        return;
    };
    assert!(previous.join("consensus-svc").is_file(), "no programs in {}", previous.display());
    let ctl = previous.join("ctl");
    let offline = Ipfs::Embedded { gateways: Vec::new() };
    let old = Programs::in_folder(previous);
    let prepare = |folder: &Path| initialise(folder, &ctl);
    let mut cluster = TestCluster::start_prepared(PEERS, offline, Vec::new(), old, prepare).await;

    let all: Vec<usize> = (0..cluster.len()).collect();
    let load = Load {
        peers: all.iter().map(|index| (cluster.rest(*index), RwLock::new(()))).collect(),
        is_over: AtomicBool::new(false),
        pins: AtomicUsize::new(0),
    };
    let upgrade = async {
        let mut left = all.clone();
        while !left.is_empty() {
            load.more_pins().await;
            let leader = cluster.leader(&all).await;
            let next = left.iter().position(|index| *index != leader).unwrap_or(0);
            let index = left.remove(next);
            eprintln!("upgrading peer {index}; peer {leader} leads");
            let out_of_service = load.peers[index].1.write().await;
            cluster.peer(index).stop().await;
            let folder = cluster.peer(index).folder.clone();
            cluster.cluster.peers[index] =
                Peer::start(&folder, &programs(), &[], Arc::new(|service, message| eprintln!("{service}: {message}")))
                    .expect("the configuration of the previous release is valid");
            if let Err(error) = cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await {
                panic!("after the upgrade of peer {index}: {error}\n{}", cluster.logs());
            }
            drop(out_of_service);
        }
        load.more_pins().await;
        load.is_over.store(true, Ordering::Relaxed);
    };
    let ((), done) = tokio::join!(upgrade, join_all((0..CLIENTS).map(|number| load.client(number))));

    for index in all {
        eventually(&format!("exactly the acknowledged pins on peer {index}"), || async {
            let here = cluster.rest(index).allocations().await;
            let is_complete = |client: &Done| {
                client.pinned.iter().chain(client.files.keys()).all(|cid| here.contains_key(cid))
                    && !client.unpinned.iter().any(|cid| here.contains_key(cid))
            };
            done.iter().all(is_complete).then_some(())
        })
        .await;
    }
    for (number, (cid, text)) in done.iter().flat_map(|client| &client.files).enumerate() {
        assert_eq!(cluster.ctl_prints(number % cluster.len(), &["cat", cid]).await, *text);
    }
}
