//! Tests how to replace a peer whose disk has failed, while its IPFS repository on another disk still works. A new peer
//! starts with this repository.

use std::collections::BTreeMap;

use pinfold_proto::api;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content;
use pinfold_tests::rest::Rest;
use serde_json::json;

use crate::cluster::{ChaosCluster, ClusterOptions};
use crate::report::Report;
use crate::scenarios::membership::wait_until_all_vote;
use crate::single_peer::copy;

const ITEMS: u64 = 24;
const ITEM_BYTES: usize = 20_000;

/// The allocations of each pin.
type Holders = BTreeMap<String, Vec<String>>;

/// If only the failed peer had a replica of a pin, the content must be restored from its repository. Replicas on other
/// peers must not move.
// guarantees: F16
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn the_pins_of_a_lost_peer_are_restored_from_its_saved_repository() {
    let mut report = Report::new("a lost disk is replaced");
    let settings = vec![("repin.grace", json!("1s")), ("repin.pins_per_second", json!(1000))];
    let mut cluster = ChaosCluster::start(ClusterOptions { spare: 1, settings, ..ClusterOptions::default() }).await;
    let lost = cluster.others(cluster.leader().await)[0];
    let gone = cluster.peers[lost].peer_id;
    for item in 0..ITEMS {
        // Every third file is stored only on the peer whose disk will fail.
        let (at, query) = match item % 3 {
            0 => (lost, "replication=1&local=true"),
            _ => ((item % 3) as usize, "replication=2"),
        };
        let data = content::bytes(item, ITEM_BYTES);
        let answer = Rest::new(cluster.api(at)).add(&format!("{query}&cid-version=1"), "item", &data).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    let contacted = cluster.others(lost)[0];
    let rest = Rest::new(cluster.api(contacted));
    let before = holders(&rest).await;
    pinned(&rest, &before).await;
    let id = gone.to_string();
    let alone = before.values().filter(|holders| **holders == [id.clone()]).count();
    assert!(alone > 0, "{before:?}");

    cluster.peers[lost].kill().await;
    let repository = cluster.peers[lost].folder.join("ipfs");
    copy(&repository, &cluster.next_folder().join("ipfs"));
    std::fs::remove_dir_all(cluster.peers[lost].folder.join("raft")).expect("the folder is writable");
    std::fs::remove_file(cluster.peers[lost].folder.join("identity.json")).expect("the folder is writable");
    report.fault("lost disk");
    let joined = cluster.join_through(contacted);
    cluster.peer_ready(joined).await;
    let client = api::cluster_client::ClusterClient::new(cluster.peers[contacted].channel().expect("a channel"));
    let order = api::RemovePeerRequest { peer_id: gone.to_bytes(), force: false, wait_ms: 1000, ..Default::default() };
    let after = eventually("the lost peer is removed and has no allocations", || async {
        // The peer is removed only after all its pins have moved. Repeat the request until then.
        let _ = tokio::time::timeout(TIMEOUT, client.clone().remove_peer(order.clone())).await;
        let peerset = cluster.status(contacted).await?.peerset?;
        let is_out = !peerset.peers.iter().any(|row| row.peer_id == gone.to_bytes());
        let after = holders(&rest).await;
        (is_out && after.values().all(|holders| !holders.contains(&id))).then_some(after)
    })
    .await;
    pinned(&rest, &after).await;
    cluster.drop_peer(lost);
    wait_until_all_vote(&cluster).await;

    assert_eq!(before.keys().collect::<Vec<_>>(), after.keys().collect::<Vec<_>>(), "no pin is missing");
    let mut moved = 0;
    for (cid, old) in &before {
        let new = &after[cid];
        let kept = old.iter().filter(|holder| **holder != id);
        assert!(
            kept.clone().all(|holder| new.contains(holder)),
            "{cid} was removed from a healthy peer: {old:?}, {new:?}"
        );
        assert_eq!(new.len(), old.len(), "{cid}: {old:?}, {new:?}");
        moved += usize::from(kept.count() < old.len());
    }
    report.note(format!("{moved} of {ITEMS} pins moved, {alone} of them restored from the saved repository"));
    cluster.stop().await;
    report.finish();
}

async fn holders(rest: &Rest) -> Holders {
    let pins = rest.allocations().await.into_iter();
    pins.map(|(cid, pin)| (cid, pin.allocations.unwrap_or_default())).collect()
}

/// Waits until each pin is pinned on all peers to which it is allocated.
async fn pinned(rest: &Rest, items: &Holders) {
    for (cid, holders) in items {
        eventually(&format!("{cid} is pinned at {holders:?}"), || async {
            let status = rest.status(cid).await;
            let is_pinned = |holder: &String| status.peer_map.get(holder).is_some_and(|at| at.status == "pinned");
            holders.iter().all(is_pinned).then_some(())
        })
        .await;
    }
}
