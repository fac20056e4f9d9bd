//! Tests the commands with which operators monitor a cluster: `ctl health`, `ctl pin <cid>` and `ctl pin ls <cid>`.

use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AlertJson;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use serde_json::json;

async fn allocations(cluster: &TestCluster, cid: &str) -> usize {
    cluster.ctl_json(0, &["pin", "ls", cid]).await["allocations"].as_array().unwrap().len()
}

/// Alerts about missing pings of one peer, newest first.
async fn pings_missed(cluster: &TestCluster, of: &str) -> Vec<AlertJson> {
    let alerts: Vec<AlertJson> = serde_json::from_value(cluster.ctl_json(0, &["health", "alerts"]).await).unwrap();
    alerts.into_iter().filter(|alert| alert.metric.name == "ping" && alert.metric.peer == of).collect()
}

/// While a peer is down, all other peers report an alert, and the failed peer gets no new pins. This must also work if
/// re-pinning is disabled. When the peer is running again, the alert is resolved, and `ctl pin <cid>` adds replicas up
/// to the maximum.
// guarantees: C3, G4, G5, G6, H7, H8, H10
#[tokio::test(flavor = "multi_thread")]
async fn all_peers_report_a_failed_peer_until_it_returns() {
    let settings = vec![
        ("cluster.monitor_ping_interval", json!("1s")),
        ("monitor.pubsubmon.check_interval", json!("500ms")),
        ("cluster.disable_repinning", json!(true)),
    ];
    let cluster = TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let before = content::identity_cid("before").to_string();
    cluster.ctl_prints(0, &["pin", &before, "--rmin", "1", "--rmax", "3"]).await;
    assert_eq!(allocations(&cluster, &before).await, 3);
    let names = cluster.ctl_json(0, &["health", "metrics"]).await;
    assert_eq!(names, json!(["freespace", "ping", "pinqueue", "tag:group"]));
    let spaces = cluster.ctl_prints(1, &["health", "metrics", "freespace"]).await;
    assert_eq!(spaces.lines().filter(|line| line.contains("| freespace: ")).count(), 3, "{spaces}");
    let graph = cluster.ctl_prints(0, &["health", "graph"]).await;
    assert!(graph.starts_with("digraph cluster {"), "{graph}");
    assert!(graph.contains("C0 -> T") || graph.contains("T0 -> C"), "{graph}");

    let lost = cluster.peer(2).peer_id.to_string();
    cluster.peer(2).stop().await;
    eventually("the alert", || async {
        let alerts = pings_missed(&cluster, &lost).await;
        alerts.first().is_some_and(|alert| alert.resolved_at.is_none()).then_some(())
    })
    .await;
    eventually("the peer is reported as unhealthy", || async {
        let text = cluster.ctl_prints(0, &["health"]).await;
        let is_told = text.contains("Pins:             1\n") && text.contains("Peers:            3, 2 of them healthy");
        is_told.then_some(())
    })
    .await;
    // The leader's monitor may notice the failure a moment later than the other peers. Until then, new pins may still
    // be allocated to the failed peer.
    let mut pins = 1;
    let during = loop {
        let cid = content::identity_cid(&format!("during {pins}")).to_string();
        cluster.ctl_prints(0, &["pin", "add", &cid, "--rmin", "1", "--rmax", "3"]).await;
        pins += 1;
        match allocations(&cluster, &cid).await {
            2 => break cid,
            count => assert!(count == 3 && pins < 100, "new pins are still allocated to the missing peer: {count}"),
        }
    };

    cluster.peer(2).resume().await;
    cluster.peer(2).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    eventually("the alert is resolved", || async {
        let alerts = pings_missed(&cluster, &lost).await;
        alerts.first().is_some_and(|alert| alert.resolved_at.is_some()).then_some(())
    })
    .await;
    eventually("the pin has its maximum number of replicas", || async {
        cluster.ctl_prints(0, &["pin", &during, "--rmin", "1", "--rmax", "3", "--no-status"]).await;
        (progress(allocations(&cluster, &during).await) == 3).then_some(())
    })
    .await;
    // The restarted peer gets the history of alerts from the other peers.
    eventually("the alert history on the returned peer", || async {
        let text = cluster.ctl_prints(2, &["health", "alerts"]).await;
        text.lines().any(|line| line.starts_with(&lost) && line.contains(": ping. ")).then_some(())
    })
    .await;
    let summary = cluster.ctl_json(0, &["health"]).await;
    for (key, expected) in [("pins", pins), ("under_replicated", 0), ("over_replicated", 0), ("lost", 0)] {
        assert_eq!(summary[key], json!(expected), "{key}: {summary}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_not_well_while_it_refuses_plain_pins_or_repairs_are_paused() {
    let settings = vec![("cluster.replication_factor_min", json!(2)), ("cluster.replication_factor_max", json!(2))];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let says = async |text: &str| {
        eventually(text, || async { cluster.ctl_prints(0, &["health"]).await.contains(text).then_some(()) }).await;
    };
    says("lacks 1 peer for the default number of copies").await;
    let _second = crate::joining::join(&cluster, &[]).await;
    says("All is well.").await;
    cluster.ctl_prints(0, &["repin", "pause"]).await;
    says("Repairs are paused.").await;
}
