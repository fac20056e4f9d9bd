//! Tests restarts and crashes of services, peers and the whole cluster. All acknowledged pins must survive.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use ctl::local::peer::Peer;
use ctl::local::service::Service;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_test_support::scope::scope;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};
use pinfold_tests::content;
use pinfold_tests::pins::pin_range;
use rustix::process::Signal;

use crate::pinning::settled;

const PINS: usize = 200;

async fn pin_some(cluster: &TestCluster, label: &str) -> Vec<String> {
    pin_range(cluster.pins(0), label, 0..PINS).await
}

async fn wait_for_pins(cluster: &TestCluster, cids: &[String]) {
    for index in 0..cluster.len() {
        eventually(&format!("{} pins on peer {index}", cids.len()), || async {
            let answer = cluster.rest(index).send("GET /allocations").await.ok()?;
            let here: std::collections::BTreeSet<String> = answer
                .lines::<pinfold_common::formats::json::PinJson>()
                .into_iter()
                .filter_map(|pin| pin.cid)
                .collect();
            cids.iter().all(|cid| here.contains(cid)).then_some(())
        })
        .await;
    }
}

/// Kills each service of one peer in turn, while the other peers accept new pins. After a restart, the peer must have
/// all pins.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_service_catches_up_after_its_restart() {
    let cluster = TestCluster::start(3).await;
    let mut cids = pin_some(&cluster, "before").await;
    for kind in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway] {
        let service = cluster.peer(1).service(kind).unwrap();
        service.kill().await;
        cids.extend(pin_some(&cluster, kind.name()).await);
        service.resume().await;
        cluster.peer(1).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    wait_for_pins(&cluster, &cids).await;
    // The connector must also pin content that was allocated to its peer while the connector was down.
    for cid in [&cids[0], &cids[PINS * 3 + 7], &cids[PINS * 4 + 11]] {
        settled(&cluster, 0, cid, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_survive_a_restart_of_the_whole_cluster() {
    let cluster = TestCluster::start(3).await;
    let cids = pin_some(&cluster, "kept").await;
    for cid in &cids[..5] {
        settled(&cluster, 0, cid, 2).await;
    }
    cluster.cluster.stop().await;
    for peer in &cluster.cluster.peers {
        peer.resume().await;
    }
    cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.unwrap();
    wait_for_pins(&cluster, &cids).await;
    for cid in &cids[..5] {
        settled(&cluster, 1, cid, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_all_peers_at_once_loses_no_acknowledged_pin() {
    let cluster = TestCluster::start(3).await;
    let mut cids = pin_some(&cluster, "acknowledged").await;
    let stream = pin_until_refused(&cluster, 0, "in flight");
    let (acknowledged, ()) = tokio::join!(stream, async {
        // Kill all peers while pins are being created.
        eventually("some pins of the stream", || async {
            (progress(cluster.rest(1).allocations().await.len()) > PINS + 20).then_some(())
        })
        .await;
        futures::future::join_all(cluster.cluster.peers.iter().map(|peer| peer.kill())).await;
    });
    cids.extend(acknowledged);
    futures::future::join_all(cluster.cluster.peers.iter().map(|peer| peer.resume())).await;
    cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.unwrap();
    wait_for_pins(&cluster, &cids).await;
}

/// Creates pins one after the other until a request fails. Returns the CIDs of the acknowledged pins.
async fn pin_until_refused(cluster: &TestCluster, index: usize, label: &str) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for n in 0..100_000 {
        let cid = content::identity_cid(&format!("{label} {n}")).to_string();
        match cluster.rest(index).send(&format!("POST /pins/{cid}")).await {
            Ok(answer) if answer.status == 200 => acknowledged.push(cid),
            Ok(_) | Err(_) => break,
        }
    }
    acknowledged
}

/// The cluster secret is changed while the peer is stopped. When the peer starts, it must use the new secret, and must
/// remove other users' access to its folder.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_uses_its_new_secret_and_a_private_folder() {
    let mut cluster = TestCluster::start(1).await;
    let folder = cluster.peer(0).folder.clone();
    let mode = || std::fs::metadata(&folder).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o700);
    cluster.peer(0).kill().await;
    std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    let file = folder.join("service.json");
    let mut configuration: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    configuration["cluster"]["secret"] = ClusterSecret::generate().to_hex().into();
    std::fs::write(&file, configuration.to_string()).unwrap();
    cluster.cluster.peers[0] = Peer::start(&folder, &programs(), &[], Arc::new(|_, _| {})).unwrap();
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert_eq!(mode(), 0o700);
    let is_logged = |service: &Service| {
        std::fs::read_to_string(service.log_file().unwrap()).unwrap().contains("mode from 755 to 700")
    };
    assert!(cluster.peer(0).services().any(is_logged), "{}", cluster.logs());
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_pin_outlasts_a_peer_that_is_silent_for_a_moment() {
    let cluster = TestCluster::start(2).await;
    let cid = content::identity_cid("awaited").to_string();
    let add = ["pin", "add", "--wait", "--replication", "-1", &cid];
    cluster.ctl_prints(0, &add).await;

    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    let (code, _, errors) = cluster.run_ctl(0, &[&add[..], &["--wait-timeout", "1s"]].concat()).await;
    assert!(code == 1 && errors.contains("did not respond"), "{errors}");

    let comes_back = async {
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        connector.resume().await;
    };
    tokio::join!(cluster.ctl_prints(0, &add), comes_back);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_list_of_pins_outlasts_a_holder_that_is_silent_for_a_moment() {
    let cluster = TestCluster::start(2).await;
    let cid = content::identity_cid("awaited").to_string();
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&list, &cid).unwrap();
    let holder = cluster.peer(1).peer_id.to_string();
    let add = ["pin", "add", "--wait", "--replication", "1", "--allocations", &holder];
    let add = [&add[..], &["--from-file", list.path().to_str().unwrap()]].concat();
    cluster.ctl_prints(0, &add).await;

    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.kill().await;
    let comes_back = async {
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        connector.resume().await;
    };
    tokio::join!(cluster.ctl_prints(0, &add), comes_back);
}

/// The outages overlap, and together they last longer than the 30 seconds that a peer may be silent.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn waiting_for_a_pin_gives_each_silent_peer_its_own_time() {
    let cluster = TestCluster::start(3).await;
    let cid = content::identity_cid("awaited").to_string();
    let add = ["pin", "add", "--wait", "--replication", "-1", &cid];
    cluster.ctl_prints(0, &add).await;

    let [first, second] = [1, 2].map(|at| cluster.peer(at).service(ServiceKind::Connector).unwrap());
    let pause = || tokio::time::sleep(std::time::Duration::from_secs(17));
    first.kill().await;
    let outages = async {
        pause().await;
        second.kill().await;
        first.resume().await;
        pause().await;
        second.resume().await;
    };
    tokio::join!(cluster.ctl_prints(0, &add), outages);
}

/// If each group of look-ups waited for the peer, the command would take ten minutes.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_list_of_pins_is_not_held_up_again_and_again_by_a_peer_that_hangs() {
    let cluster = TestCluster::start(2).await;
    let cids: Vec<String> =
        (0..600).map(|number| content::identity_cid(&format!("item {number}")).to_string()).collect();
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&list, cids.join("\n")).unwrap();
    let add = ["pin", "add", "--wait", "--replication", "-1", "--from-file", list.path().to_str().unwrap()];
    cluster.ctl_prints(0, &add).await;
    cluster.settle().await;
    let unfinished = cluster.rest(0).get("/pins?filter=error,remote").await;
    assert_eq!(unfinished.status, 204, "{}", unfinished.text());

    cluster.peer(1).service(ServiceKind::Connector).unwrap().signal(Signal::STOP).unwrap();
    // The timeout never cuts a round of look-ups short. Without it, the peer gets 30 seconds to return.
    let timeout = scope().choose("1s", "0s");
    cluster.ctl_prints(0, &[&add[..], &["--wait-timeout", timeout]].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_ends_when_the_pin_is_removed_or_added_again_meanwhile() {
    let cluster = TestCluster::start(2).await;
    let cid = content::identity_cid("awaited").to_string();
    let pin_status = async |status: u16| {
        let has_status = async || cluster.rest(0).get(&format!("/allocations/{cid}")).await.status == status;
        eventually("the change", || async { has_status().await.then_some(()) }).await;
    };
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    let add = ["pin", "add", "--wait", "--replication", "-1", &cid];

    connector.kill().await;
    let remove = async {
        pin_status(200).await;
        cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cid]).await;
    };
    let ((code, _, errors), ()) = tokio::join!(cluster.run_ctl(0, &add), remove);
    assert!(code == 1 && errors.contains("has been removed"), "{errors}");

    connector.resume().await;
    cluster.ctl_prints(0, &add).await;
    connector.signal(Signal::STOP).unwrap();
    let add_again = async {
        pin_status(404).await;
        cluster.ctl_prints(0, &["pin", "add", "--no-status", "--replication", "-1", &cid]).await;
        connector.signal(Signal::CONT).unwrap();
    };
    let remove = ["pin", "rm", "--wait", &cid];
    let ((code, _, errors), ()) = tokio::join!(cluster.run_ctl(0, &remove), add_again);
    assert!(code == 1 && errors.contains("has been pinned again"), "{errors}");
}
