//! Upgrades a running cluster from the previous release to the current source code. `make test-upgrade` builds both
//! versions and runs this test.

mod load;
mod stock;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ctl::local::Programs;
use ctl::local::cluster::{Ipfs, addresses};
use ctl::local::peer::Peer;
use ctl::local::ports::Ports;
use futures::future::join_all;
use pinfold_common::json::AddedJson;
use pinfold_common::tls::ClusterSecret;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, eventually, programs};
use pinfold_tests::needs;
use pinfold_tests::rest::Rest;
use serde_json::json;

use self::load::{Done, Load};
use self::stock::{Operator, Stock};
use crate::examples;

/// Environment variable with the path of the folder that contains the programs of the previous release.
const PREVIOUS: &str = "PINFOLD_PREVIOUS";
/// Environment variable with the path of its source code.
const PREVIOUS_SOURCE: &str = "PINFOLD_PREVIOUS_SOURCE";
const PEERS: u16 = 3;
const CLIENTS: usize = 4;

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
            ("ipfs.embedded.network", json!("off")),
            ("ipfs.embedded.bootstrap", json!([])),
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

/// The TCP and UDP addresses on which the services listen.
fn open_ports(cluster: &TestCluster) -> BTreeSet<String> {
    let services = cluster.cluster.peers.iter().flat_map(Peer::services);
    let owners: Vec<String> = services.map(|service| format!("pid={},", service.pid().unwrap())).collect();
    let listed = std::process::Command::new("ss").arg("-Hlntup").output().expect("`ss` of iproute2 runs");
    let listed = String::from_utf8(listed.stdout).unwrap();
    let own = listed.lines().filter(|line| owners.iter().any(|owner| line.contains(owner)));
    let ports: BTreeSet<String> = own.map(|line| line.split_whitespace().nth(4).unwrap().to_owned()).collect();
    assert!(ports.contains(&cluster.peer(0).api), "{listed}");
    ports
}

/// Updates a pin through the first upgraded peer, to content that arrives only later. The old version must stay
/// until then.
async fn update_slowly(cluster: &TestCluster, at: usize, token: &str) {
    let (rest, proxy) =
        (cluster.rest(at).with_token(token), Rest::new(&cluster.port(at, "api.ipfsproxy")).with_token(token));
    let add = async |query: &str, data: &[u8]| {
        rest.add(query, "file", data).await.lines::<AddedJson>().pop().unwrap().cid.unwrap()
    };
    let old = add("", b"old").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "new").unwrap();
    let new =
        cluster.ctl_prints(at, &["--token", token, "add", "-Q", "--only-hash", file.path().to_str().unwrap()]).await;
    let update = format!("/api/v0/pin/update?arg={old}&arg={}", new.trim());
    let arrive = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(rest.allocations().await.contains_key(&old));
        add("", b"new").await;
        rest.post(&format!("/pins/{}/recover", new.trim())).await;
    };
    let (updated, ()) = tokio::join!(proxy.post(&update), arrive);
    assert_eq!(updated.status, 200, "{}", updated.text());
    let is_released = || async { (!rest.allocations().await.contains_key(&old)).then_some(()) };
    eventually("the leader unpins the old version", is_released).await;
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
    let (new_ctl, host) = (TestCluster::ctl(), cluster.peer(0).api.clone());
    let (old, new) = (Operator { ctl: &ctl, host: host.clone() }, Operator { ctl: &new_ctl, host });
    let stock = Stock::create(&cluster, &old).await;
    let ports = open_ports(&cluster);
    let load = Load::new(&cluster, &stock).await;
    let upgrade = async {
        let mut left = all.clone();
        while !left.is_empty() {
            load.more_pins().await;
            let leader = cluster.leader(&all).await;
            let next = left.iter().position(|index| *index != leader).unwrap_or(0);
            let index = left.remove(next);
            eprintln!("upgrading peer {index}; peer {leader} leads");
            let mut out_of_service = load.avoid(index).await;
            cluster.peer(index).stop().await;
            let folder = cluster.peer(index).folder.clone();
            cluster.cluster.peers[index] =
                Peer::start(&folder, &programs(), &[], Arc::new(|service, message| eprintln!("{service}: {message}")))
                    .expect("the configuration of the previous release is valid");
            if let Err(error) = cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await {
                panic!("after the upgrade of peer {index}: {error}\n{}", cluster.logs());
            }
            out_of_service.gets_reads = true;
            drop(out_of_service);
            if left.len() == all.len() - 1 {
                update_slowly(&cluster, index, &stock.token).await;
            }
        }
        load.more_pins().await;
        load.end();
    };
    let ((), done) = tokio::join!(upgrade, join_all((0..CLIENTS).map(|number| load.client(number))));

    for index in all {
        eventually(&format!("exactly the acknowledged pins on peer {index}"), || async {
            let here = cluster.rest(index).with_token(&stock.token).allocations().await;
            let is_complete = |client: &Done| {
                client.pinned.iter().chain(client.files.keys()).all(|cid| here.contains_key(cid))
                    && !client.unpinned.iter().any(|cid| here.contains_key(cid))
            };
            done.iter().all(is_complete).then_some(())
        })
        .await;
    }
    for (number, (cid, text)) in done.iter().flat_map(|client| &client.files).enumerate() {
        assert_eq!(cluster.ctl_prints(number % cluster.len(), &["--token", &stock.token, "cat", cid]).await, *text);
    }
    stock.assert_is_whole(&cluster, &old, &new).await;
    assert_eq!(open_ports(&cluster), ports);
    for at in 0..cluster.len() {
        let config = cluster.config(at);
        assert_eq!(config.string("ipfs.embedded.network").unwrap(), "off");
    }
    let health = new.run(&["health"]).await;
    assert!(!health.contains("anybody can read"), "{health}");
    let source = PathBuf::from(std::env::var_os(PREVIOUS_SOURCE).expect(PREVIOUS_SOURCE));
    examples::run_all(&source, &cluster, &stock.token).await;
}
