//! Tests that copies return to all zones without a command, and what `ctl health` says about the zones meanwhile.

use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

use super::{start_in, wait_until_protected};
use crate::space::upload;

const TWO_COPIES: &str = "replication-min=2&replication-max=2";

/// The peers that have complete copies.
async fn holders(cluster: &TestCluster, cid: &str) -> Vec<usize> {
    let status = cluster.rest(0).get(&format!("/pins/{cid}")).await.json();
    let has_copy = |at: &usize| status["peer_map"][cluster.peer(*at).peer_id.to_string()]["status"] == "pinned";
    (0..cluster.len()).filter(has_copy).collect()
}

async fn wait_for_holders(cluster: &TestCluster, cid: &str, condition: impl Fn(&[usize]) -> bool) {
    eventually("the holders", || async { condition(&progress(holders(cluster, cid).await)).then_some(()) }).await;
}

// guarantees: H13
#[tokio::test(flavor = "multi_thread")]
async fn a_room_that_returns_has_a_copy_of_everything_again() {
    let cluster = start_in(&[("room-a", "one"), ("room-a", "two"), ("room-b", "three")], "3s").await;
    let before = upload(&cluster, TWO_COPIES, "before", &content::bytes(1, 1000)).await;
    wait_for_holders(&cluster, &before, |holders| holders.len() == 2 && holders.contains(&2)).await;
    wait_until_protected(&cluster, 0).await;
    let health = cluster.ctl_prints(0, &["health"]).await;
    assert!(health.contains("If one machine fails   all content stays readable, and changes go on"), "{health}");
    assert!(health.contains("If room-a fails        all content stays readable; changes stop until it"), "{health}");
    assert!(cluster.rest(0).get("/ui/").await.text().contains("needed for changes"));
    assert!(cluster.rest(0).get(&format!("/ui/pins/{before}")).await.text().contains("in room-b"));
    cluster.ctl_prints(0, &["health", "--without", "room-b"]).await;
    let (code, _, refusal) = cluster.run_ctl(0, &["health", "--without", "room-c"]).await;
    assert!(code == 2 && refusal.contains("room-a"), "{refusal}");

    cluster.peer(2).kill().await;
    wait_for_holders(&cluster, &before, |holders| holders == [0, 1]).await;
    let during = upload(&cluster, TWO_COPIES, "during", &content::bytes(2, 1000)).await;
    let named = format!("{TWO_COPIES}&user-allocations={},{}", cluster.peer(0).peer_id, cluster.peer(1).peer_id);
    let chosen = upload(&cluster, &named, "chosen", &content::bytes(3, 1000)).await;
    let (code, prediction, _) = cluster.run_ctl(0, &["health", "--without", "peer0,two"]).await;
    assert!(code == 1 && prediction.starts_with("3 pins (") && prediction.contains(&before), "{prediction}");

    cluster.peer(2).resume().await;
    for cid in [&before, &during] {
        wait_for_holders(&cluster, cid, |holders| holders.len() == 2 && holders.contains(&2)).await;
    }
    wait_until_protected(&cluster, 0).await;
    assert_eq!(holders(&cluster, &chosen).await, [0, 1]);
    let outage = &cluster.rest(0).get("/health/survival?without=room-a").await.json()["outages"][0];
    assert_eq!(outage["unreadable_cids"], serde_json::json!([chosen]));
}
