//! Tests that pins go where they fit, and that rebalancing evens out the fill levels.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::{Value, json};

use super::{EMBEDDED, get_when, upload, wait_until_only_on};
use crate::joining::join;
use crate::repin::settings;

const MB: usize = 1_000_000;
const ONE_COPY: &str = "replication-min=1&replication-max=1";

async fn with_disks_of(peers: u16, bytes: usize) -> TestCluster {
    let mut keys = settings("30s");
    keys.push(("ipfs.embedded.storage_max_bytes", json!(bytes)));
    keys.push(("informer.disk.metric_ttl", json!("2s")));
    TestCluster::start_with(peers, EMBEDDED, keys).await
}

/// The fill level of each peer, in percent.
fn fills(plan: &Value, key: &str) -> Vec<f64> {
    let fill = |peer: &Value| peer[key].as_f64().unwrap() * 100.0 / peer["capacity"].as_f64().unwrap();
    plan["peers"].as_array().unwrap().iter().map(fill).collect()
}

fn apart(fills: &[f64]) -> f64 {
    fills.iter().copied().fold(0.0, f64::max) - fills.iter().copied().fold(100.0, f64::min)
}

async fn wait_for_disks(cluster: &TestCluster) {
    let has_disks = |usage: &Value| usage["peers"].as_array().unwrap().iter().all(|peer| peer["disk"].is_object());
    get_when(cluster, "/usage", "all disks are known", has_disks).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_large_new_disk_relieves_full_ones() {
    let cluster = with_disks_of(2, 60 * MB).await;
    for number in 0..50 {
        upload(&cluster, ONE_COPY, "file", &content::bytes(number, if number % 2 == 0 { MB } else { 3 * MB })).await;
    }
    let large = join(&cluster, &["--set", "ipfs.embedded.storage_max_bytes=6GB"]).await;
    wait_for_disks(&cluster).await;
    let plan = cluster.ctl_json(0, &["rebalance", "--dry-run"]).await;
    assert!(apart(&fills(&plan, "size")) > 75.0 && apart(&fills(&plan, "size_after")) <= 5.0, "{plan}");

    cluster.ctl_prints(0, &["rebalance", "--apply"]).await;
    let after = cluster.ctl_json(0, &["rebalance", "--dry-run"]).await;
    assert!(after["moves"] == 0 && apart(&fills(&after, "size")) <= 5.0, "{after}");

    // Only the new peer has room for this file, although the user prefers another one.
    let query = format!("{ONE_COPY}&user-allocations={}", cluster.peer(1).peer_id);
    let cid = upload(&cluster, &query, "huge", &content::bytes(99, 70 * MB)).await;
    wait_until_only_on(&cluster, &cid, &large.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_in_one_region_are_counted_and_spread_when_another_region_has_a_peer() {
    let cluster = with_disks_of(2, 1000 * MB).await;
    let cid = upload(&cluster, "replication-min=2&replication-max=2", "file", b"in two regions").await;
    // By default, all peers have the same value for this tag, and `allocate_by` begins with it.
    let west = join(&cluster, &["--set", r#"informer.tags.tags={"group":"west"}"#]).await;
    let badly_spread = async |pins: u64| {
        let is_counted = || async { (cluster.ctl_json(0, &["health"]).await["badly_spread"] == pins).then_some(()) };
        eventually("the number of badly spread pins", is_counted).await;
    };
    badly_spread(1).await;
    wait_for_disks(&cluster).await;
    cluster.ctl_prints(0, &["rebalance", "--apply"]).await;
    badly_spread(0).await;
    let has_moved = |info: &Value| {
        info["peer_map"][&west.id]["status"] == "pinned" && info["allocations"].as_array().unwrap().len() == 2
    };
    get_when(&cluster, &format!("/pins/{cid}"), "a copy in the other region", has_moved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_turns_out_too_large_for_its_peer_goes_to_another() {
    let cluster = with_disks_of(1, 5 * MB).await;
    let large = join(&cluster, &["--set", "ipfs.embedded.storage_max_bytes=1GB"]).await;
    wait_for_disks(&cluster).await;
    let cid = upload(&cluster, ONE_COPY, "large", &content::bytes(1, 8 * MB)).await;
    let small = cluster.peer(0).peer_id.to_string();
    let (code, _, refusal) = cluster.run_ctl(0, &["pin", "move", &cid, "--to", &small]).await;
    assert!(code != 0 && refusal.contains("room"), "{refusal}");

    // Without its pin, the cluster does not know the size of the content.
    cluster.ctl_prints(0, &["pin", "rm", &cid]).await;
    let pinned = cluster.rest(0).post(&format!("/pins/{cid}?{ONE_COPY}&user-allocations={small}")).await;
    assert_eq!(pinned.json()["allocations"], json!([small]));
    wait_until_only_on(&cluster, &cid, &large.id).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run it with make chaos"]
async fn a_pin_moves_on_request_within_a_limit_that_can_change_meanwhile() {
    let cluster = with_disks_of(2, 1000 * MB).await;
    let [first, second] = [0, 1].map(|at| cluster.peer(at).peer_id.to_string());
    let cid =
        upload(&cluster, &format!("{ONE_COPY}&user-allocations={first}"), "file", &content::bytes(1, 40 * MB)).await;
    let again = ["pin", "add", "--rmin", "1", "--rmax", "1", "--allocations", &second, &cid];
    let (code, _, note) = cluster.run_ctl(0, &again).await;
    assert!(code == 0 && note.contains("ctl pin move"), "{note}");

    // At this limit, the move takes more than an hour.
    cluster.ctl_prints(0, &["repin", "rate", "--bytes", "10kB"]).await;
    assert!(cluster.ctl_prints(1, &["repin", "status"]).await.contains("Bandwidth: at most"));
    cluster.ctl_prints(0, &["pin", "move", "--no-status", &cid, "--to", &second]).await;
    get_when(&cluster, &format!("/pins/{cid}"), "the copy begins", |info| {
        info["peer_map"][&second]["status"] == "pinning"
    })
    .await;
    // Uploads have no limit. While the same peer receives twice as much, a move without a limit would finish.
    upload(&cluster, &format!("{ONE_COPY}&user-allocations={second}"), "control", &content::bytes(2, 80 * MB)).await;
    let status = cluster.rest(0).status(&cid).await.peer_map.remove(&second).unwrap().status;
    assert_eq!(status, "pinning");

    cluster.ctl_prints(1, &["repin", "rate", "--bytes", "none"]).await;
    wait_until_only_on(&cluster, &cid, &second).await;
}
