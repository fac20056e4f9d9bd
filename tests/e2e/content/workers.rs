//! Tests that operators see the maintenance of all peers, and can hold it up without hiding damage.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::process::nice_values;
use pinfold_tests::stored::{self, Damage};
use serde_json::{Value, json};

use super::{EMBEDDED, cat, summary_when, upload, without_retries};
use crate::pinning::settled;

/// The worker with this name on the first peer, once it satisfies the condition.
async fn worker_when(cluster: &TestCluster, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(name, || async {
        let peer = cluster.ctl_json(0, &["workers", "--local"]).await;
        peer["workers"].as_array()?.iter().find(|worker| worker["name"] == name && condition(worker)).cloned()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_workers_of_all_peers_are_listed_paused_and_throttled() {
    let cluster = TestCluster::start_with(2, EMBEDDED, vec![("backup.interval", json!("1s"))]).await;
    let cid = upload(&cluster, 0, "", &[1, 2, 3]).await;
    settled(&cluster, 0, &cid, 2).await;
    let listed = cluster.ctl_prints(0, &["workers"]).await;
    let rows = |name: &str| listed.lines().filter(|line| line.split_whitespace().nth(1) == Some(name)).count();
    let names = ["backups", "collection", "compaction", "healing", "missing-blocks", "state-check", "search-index"];
    assert_eq!(names.map(rows), [2, 2, 2, 2, 2, 2, 1], "{listed}");
    worker_when(&cluster, "backups", |worker| worker["last_run"]["items"] == 1).await;

    let paused = cluster.ctl_prints(1, &["workers", "pause", "collection", "--for", "2h"]).await;
    assert_eq!(paused.matches("paused").count(), 2, "{paused}");
    let (_, out, err) = cluster.run_ctl(0, &["ipfs", "gc"]).await;
    assert!((out + &err).contains("ctl workers resume collection"), "{err}");
    let page = cluster.rest(0).get(&format!("/ui/peers/{}", cluster.peer(1).peer_id)).await.text();
    assert!(page.contains("state-check") && page.contains("continues 1 hour from now"), "{page}");

    cluster.ctl_prints(0, &["workers", "resume", "collection", "--local"]).await;
    cluster.ctl_prints(0, &["workers", "throttle", "collection", "20%"]).await;
    cluster.ctl_prints(0, &["ipfs", "gc", "--local"]).await;
    let collection = worker_when(&cluster, "collection", |worker| worker["state"] == "idle").await;
    assert_eq!((&collection["throttle_percent"], &collection["last_run"]["items"]), (&json!(20), &json!(0)));
    assert!(cluster.ctl_prints(1, &["workers", "--local"]).await.contains("paused"));

    for (arguments, message) in [
        (&["workers", "pause", "heeling"][..], "choose one of backups, collection, compaction, evacuation, healing"),
        (&["workers", "throttle", "backups", "50"], "pause it instead"),
        (&["workers", "pause", "healing", "--for", "169h"], "at most 168h"),
    ] {
        let (code, _, err) = cluster.run_ctl(0, arguments).await;
        assert!(code != 0 && err.contains(message), "{arguments:?}: {err}");
    }
}

// guarantees: P2
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_stops_counting_even_while_healing_is_paused() {
    let cluster = TestCluster::start_with(1, EMBEDDED, without_retries()).await;
    let cids = [upload(&cluster, 0, "", &[1, 2]).await, upload(&cluster, 0, "", &[3, 4]).await];
    cluster.ctl_prints(0, &["workers", "pause", "healing"]).await;
    for (lost, cid) in (1..).zip(&cids) {
        settled(&cluster, 0, cid, 1).await;
        assert!(stored::damage(cluster.peer(0), 2 * lost, Damage::FlipBit));
        assert_eq!(cat(&cluster, 0, cid).await, None);
        summary_when(&cluster, "a lost pin", |summary| summary.lost == lost).await;
    }
    cluster.ctl_prints(0, &["workers", "resume", "healing"]).await;
    let healing = worker_when(&cluster, "healing", |worker| worker["state"] == "failed").await;
    assert_eq!(healing["last_run"]["items"], 2, "{healing}");
}

/// Each step of the nice value costs a fifth of the share of a busy processor, whoever keeps it busy.
#[tokio::test(flavor = "multi_thread")]
async fn no_work_is_left_to_starve_beside_a_busy_program() {
    let cluster = TestCluster::start(1).await;
    cluster.settle().await;
    let normal = nice_values(std::process::id())[0];
    for service in cluster.peer(0).services() {
        let highest = nice_values(service.pid().unwrap()).into_iter().max().unwrap();
        assert!(highest <= normal + 1, "a thread of {} has the nice value {highest}", service.name());
    }
}
