//! Tests peers that fail while the cluster is in use.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;

/// Kills the peer through which all other peers have joined. The other peers must continue to work, even after they
/// have been restarted.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_survives_the_loss_of_its_bootstrap_peer() {
    let cluster = TestCluster::start(3).await;
    let before = content::identity_cid("before").to_string();
    assert_eq!(cluster.rest(0).post(&format!("/pins/{before}?replication=-1")).await.status, 200);
    cluster.peer(0).kill().await;
    let leader = cluster.leader(&[1, 2]).await;
    for index in [1, 2] {
        let cid = content::identity_cid(&format!("after {index}, led by {leader}")).to_string();
        let answer = eventually("a pin without the first peer", || async {
            let answer = cluster.rest(index).post(&format!("/pins/{cid}?replication-min=1&replication-max=2")).await;
            (answer.status == 200).then_some(answer)
        })
        .await;
        assert!(answer.text().contains(&cid));
    }
    // Restart both remaining peers while the bootstrap peer is still down.
    for index in [1, 2] {
        cluster.peer(index).stop().await;
    }
    for index in [1, 2] {
        cluster.peer(index).resume().await;
    }
    cluster.leader(&[1, 2]).await;
    for index in [1, 2] {
        // The gateway may still be starting.
        eventually(&format!("the first pin at peer {index}"), || async {
            let answer = cluster.rest(index).send("GET /allocations").await.ok()?;
            answer.text().contains(&before).then_some(())
        })
        .await;
    }
}

/// Several clients pin through the other peers while the leader is killed. Afterwards, every peer must list each
/// acknowledged pin exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_acknowledged_pin() {
    const CLIENTS: usize = 8;
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let acknowledged = Mutex::new(BTreeSet::new());
    let stop = AtomicBool::new(false);
    let client = |number: usize| {
        let (others, acknowledged, stop, cluster) = (&others, &acknowledged, &stop, &cluster);
        async move {
            for n in 0.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let cid = content::identity_cid(&format!("client {number} pin {n}")).to_string();
                let pin = format!("POST /pins/{cid}?replication-min=1&replication-max=3");
                let answer = cluster.rest(others[n % 2]).send(&pin).await;
                if answer.is_ok_and(|answer| answer.status == 200) {
                    acknowledged.lock().unwrap().insert(cid);
                }
            }
        }
    };
    let enough = |more_than: usize| {
        let acknowledged = &acknowledged;
        eventually("acknowledged pins", move || async move {
            (progress(acknowledged.lock().unwrap().len()) > more_than).then_some(())
        })
    };
    let drive = async {
        enough(100).await;
        cluster.peer(leader).service(ServiceKind::Consensus).unwrap().kill().await;
        let so_far = acknowledged.lock().unwrap().len();
        cluster.leader(&others).await;
        enough(so_far + 100).await;
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(drive, futures::future::join_all((0..CLIENTS).map(client)));

    cluster.peer(leader).service(ServiceKind::Consensus).unwrap().resume().await;
    cluster.peer(leader).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let acknowledged = acknowledged.into_inner().unwrap();
    for index in 0..3 {
        // `allocations` panics if a pin is listed twice.
        eventually(&format!("all {} acknowledged pins on peer {index}", acknowledged.len()), || async {
            let here = cluster.rest(index).allocations().await;
            acknowledged.iter().all(|cid| here.contains_key(cid)).then_some(())
        })
        .await;
    }
}
