//! Tests `--zone`, `--data` and `--capacity` of a new peer.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::json;

use super::{EMBEDDED, upload};
use crate::joining::join;

#[tokio::test(flavor = "multi_thread")]
async fn copies_spread_over_the_zones_that_peers_join_with() {
    let cluster = TestCluster::start_with(2, EMBEDDED, vec![("informer.tags.tags", json!({"group": "attic"}))]).await;
    let disk = tempfile::tempdir().unwrap();
    let data = disk.path().join("content");
    let flags = ["--zone", "cellar", "--data", data.to_str().unwrap(), "--capacity", "20MB"];
    let cellar = join(&cluster, &flags).await;
    eventually("the zone and the disk in the list of peers", || async {
        let peers = cluster.ctl_prints(0, &["peers", "ls"]).await;
        (peers.contains("> Zone: cellar") && peers.contains(" of 20 MB")).then_some(())
    })
    .await;

    // The new peer has the least space, so only its zone speaks for it.
    for seed in 0..4 {
        let cid = upload(&cluster, "replication-min=2&replication-max=2", "a", &content::bytes(seed, 1000)).await;
        assert!(cluster.ctl_prints(0, &["pin", "ls", &cid]).await.contains(&cellar.id));
    }
    assert!(data.read_dir().unwrap().next().is_some() && !cellar.folder.join("ipfs").exists());
    eventually("the zone on the web page", || async {
        cluster.rest(0).get("/ui/peers").await.text().contains("in cellar").then_some(())
    })
    .await;
    eventually("the note about the voters", || async {
        let (_, findings, _) = cluster.run_ctl(0, &["doctor"]).await;
        findings.contains("The zone attic has 2 of the 3 voters.").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_joins_without_its_zone_is_reported() {
    let settings = vec![
        ("informer.tags.tags", json!({"room": "attic"})),
        ("allocator.balanced.allocate_by", json!(["tag:room", "freespace"])),
        ("repin.failure_domain", json!("room")),
    ];
    let cluster = TestCluster::start_with(1, EMBEDDED, settings).await;
    let folder = cluster.peer(0).folder.to_str().unwrap();
    let (_, _, notes) = cluster.run_ctl(0, &["--config", folder, "peers", "invite"]).await;
    assert!(notes.contains("Add --zone") && notes.contains("attic"), "{notes}");

    let _joined = join(&cluster, &["--set", "cluster.peername=new"]).await;
    eventually("the finding", || async {
        let (code, findings, _) = cluster.run_ctl(0, &["doctor"]).await;
        (code == 1 && findings.contains("new gets no pins, because it lacks the tag `room`")).then_some(())
    })
    .await;
    let health = cluster.ctl_prints(0, &["health"]).await;
    assert!(health.starts_with("Needs attention:") && health.contains("new gets no pins"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_and_a_dead_peer_are_shown_with_their_names_and_zones() {
    let cluster = TestCluster::start_with(2, EMBEDDED, Vec::new()).await;
    let _witness = join(&cluster, &["--witness", "--zone", "garage"]).await;
    eventually("the witness on the web page", || async {
        let page = cluster.rest(0).get("/ui/peers").await.text();
        (page.contains(">witness<") && page.contains("in garage")).then_some(())
    })
    .await;

    cluster.peer(1).kill().await;
    let table = cluster.ctl_prints(0, &["-o", "table", "peers", "ls"]).await;
    let row = table.lines().find(|line| line.starts_with(&cluster.peer(1).peer_id.to_string())).unwrap();
    assert!(row.contains("peer1") && row.contains("no answer") && row.len() < 130, "{table}");
}
