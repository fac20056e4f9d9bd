//! Tests that the space of removed pins comes back by itself, and that removals can be undone until then.

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{EMBEDDED, cat, upload};
use crate::pinning::settled;

async fn gateway_status(cluster: &TestCluster, at: usize, cid: &str) -> u16 {
    Request::new("GET", &format!("/ipfs/{cid}")).send(&cluster.port(at, "ipfs.gateway")).await.unwrap().status
}

pub(super) async fn removed(cluster: &TestCluster) -> Vec<Value> {
    let listed = cluster.ctl_prints(0, &["--enc", "json", "pin", "ls", "--removed"]).await;
    serde_json::Deserializer::from_str(&listed).into_iter().map(Result::unwrap).collect()
}

pub(super) async fn until_gone(cluster: &TestCluster, piece: u64) {
    let is_gone = || (0..cluster.len()).all(|at| !stored::has_all(cluster.peer(at), &[piece]));
    eventually("the collection", || async { is_gone().then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_content_is_hidden_until_its_pin_is_restored() {
    let cluster = TestCluster::start(2).await;
    let cid = upload(&cluster, 0, "name=thesis&meta-year=2026&replication-min=1&replication-max=1", &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    for at in 0..2 {
        eventually("the refusal", || async { (gateway_status(&cluster, at, &cid).await == 404).then_some(()) }).await;
    }
    let listed = removed(&cluster).await;
    assert_eq!(
        (&listed[0]["cid"], &listed[0]["name"], &listed[0]["state"]),
        (&json!(cid), &json!("thesis"), &json!("removed"))
    );
    let page = cluster.rest(0).get("/ui/pins/removed").await.text();
    assert!(page.contains("thesis") && page.contains("Restore"), "{page}");

    cluster.ctl_prints(1, &["pin", "restore", "--wait", &cid]).await;
    let pin = cluster.ctl_json(1, &["pin", "ls", &cid]).await;
    assert_eq!(
        (&pin["name"], &pin["metadata"]["year"], &pin["replication_factor_max"]),
        (&json!("thesis"), &json!("2026"), &json!(1))
    );
    for at in 0..2 {
        eventually("the content", || async { (gateway_status(&cluster, at, &cid).await == 200).then_some(()) }).await;
    }
    assert_eq!(removed(&cluster).await, Vec::<Value>::new());
    let never = pinfold_tests::content::absent_cid(1).to_string();
    assert_ne!(cluster.run_ctl(0, &["pin", "restore", &never]).await.0, 0);
}

async fn a_mistaken_bulk_removal_is_undone(ipfs: Ipfs) {
    let cluster = TestCluster::start_with(1, ipfs, Vec::new()).await;
    let mut cids = Vec::new();
    for (piece, name) in (1..).zip(["photo-1", "photo-2", "draft"]) {
        cids.push(upload(&cluster, 0, &format!("name={name}"), &[piece]).await);
    }
    cluster.ctl_prints(0, &["pin", "rm", "--filter", "name=*", "--force"]).await;
    cluster.ctl_prints(0, &["pin", "restore", "--filter", "name=photo-*", "--dry-run"]).await;
    assert_eq!(removed(&cluster).await.len(), 3);
    cluster.ctl_prints(0, &["pin", "restore", "--filter", "name=photo-*", "--wait"]).await;
    assert_eq!(removed(&cluster).await.iter().map(|removal| &removal["name"]).collect::<Vec<_>>(), ["draft"]);
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(cat(&cluster, 0, &cids[1]).await, Some(stored::file(&[2])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistaken_bulk_removal_is_undone_on_an_embedded_node() {
    a_mistaken_bulk_removal_is_undone(EMBEDDED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistaken_bulk_removal_is_undone_on_kubo() {
    if are_met(&[Need::Kubo]) {
        a_mistaken_bulk_removal_is_undone(Ipfs::StartKubo).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn content_goes_after_the_retention_unless_another_pin_needs_it() {
    let cluster = TestCluster::start_with(2, EMBEDDED, vec![("ipfs.embedded.retention", json!("2s"))]).await;
    let kept = upload(&cluster, 0, "", &[1, 2]).await;
    upload(&cluster, 0, "expire-in=3s", &[2, 3]).await;
    until_gone(&cluster, 3).await;
    assert_eq!(cat(&cluster, 1, &kept).await, Some(stored::file(&[1, 2])));
    assert_eq!(removed(&cluster).await[0]["state"], "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_content_makes_room_for_an_upload() {
    let cluster =
        TestCluster::start_with(1, EMBEDDED, vec![("ipfs.embedded.storage_max_bytes", json!(1_000_000))]).await;
    let old = upload(&cluster, 0, "", &Vec::from_iter(0..10)).await;
    settled(&cluster, 0, &old, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &old]).await;
    let pieces = Vec::from_iter(10..20);
    let new = upload(&cluster, 0, "", &pieces).await;
    assert_eq!(cat(&cluster, 0, &new).await, Some(stored::file(&pieces)));
}

/// This is what an upgraded cluster does.
#[tokio::test(flavor = "multi_thread")]
async fn with_manual_collection_only_purged_content_goes_even_from_a_peer_that_was_down() {
    let settings =
        vec![("ipfs.embedded.collect_automatically", json!(false)), ("ipfs.embedded.retention", json!("1s"))];
    let cluster = TestCluster::start_with(3, EMBEDDED, settings).await;
    let (removed_cid, secret) =
        (upload(&cluster, 0, "", &[1]).await, upload(&cluster, 0, "replication=-1", &[2, 3]).await);
    settled(&cluster, 0, &secret, 3).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed_cid]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", "--no-status", &secret]).await;
    cluster.peer(2).resume().await;
    until_gone(&cluster, 2).await;
    assert_eq!(gateway_status(&cluster, 0, &removed_cid).await, 200);
    let listed = cluster.ctl_prints(0, &["pin", "ls", "--removed"]).await;
    assert!(listed.contains(&format!("{removed_cid} | file | REMOVED")), "an upload shows its file name: {listed}");
    let (code, _, errors) = cluster.run_ctl(0, &["pin", "restore", &secret]).await;
    assert!(code != 0 && errors.contains("purged"), "{errors}");
    let (_, advice, _) = cluster.run_ctl(0, &["doctor"]).await;
    assert!(advice.contains("collect_automatically"), "{advice}");
}

/// Purges a new upload, and waits until it is gone. The peer has then dealt with all earlier purges too.
pub(super) async fn purge_new_piece(cluster: &TestCluster, piece: u64) {
    let cid = upload(cluster, 0, "", &[piece]).await;
    settled(cluster, 0, &cid, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", "--no-status", &cid]).await;
    until_gone(cluster, piece).await;
}

/// Starts a peer on which the purge of piece 1 waits for approval.
async fn with_held_purge() -> (TestCluster, String) {
    let settings = vec![("ipfs.embedded.collect_automatically", json!(false))];
    let cluster = TestCluster::start_with(1, EMBEDDED, settings).await;
    let held = upload(&cluster, 0, "", &[1]).await;
    settled(&cluster, 0, &held, 1).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    // Without its table, the peer does not know who has made the pins of its node.
    cluster.peer(0).kill().await;
    std::fs::remove_dir_all(cluster.peer(0).folder.join("tracker")).unwrap();
    cluster.peer(0).resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    settled(&cluster, 0, &held, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", "--no-status", &held]).await;
    purge_new_piece(&cluster, 2).await;
    (cluster, held)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_that_needs_approval_does_not_hold_up_others_and_follows_its_approval() {
    let (cluster, _) = with_held_purge().await;
    assert!(stored::has_all(cluster.peer(0), &[1]));
    cluster.ctl_prints(0, &["approve", "--all"]).await;
    until_gone(&cluster, 1).await;
}

/// Two removed files each share a piece with a purged one. One is removed after that purge, and the other before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_purge_spares_the_pins_that_were_removed_after_it_and_no_others() {
    let cluster = TestCluster::start(1).await;
    let mut cids = Vec::new();
    for pieces in [[1, 2], [2, 3], [4, 5], [5, 6]] {
        let cid = upload(&cluster, 0, "", &pieces).await;
        settled(&cluster, 0, &cid, 1).await;
        cids.push(cid);
    }
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;

    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.signal(Signal::STOP).unwrap();
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", "--purge", &cids[0]]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cids[1]]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cids[3]]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", "--purge", &cids[2]]).await;
    connector.signal(Signal::CONT).unwrap();
    for piece in [1, 4, 5] {
        until_gone(&cluster, piece).await;
    }
    purge_new_piece(&cluster, 7).await;
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &cids[1]]).await;
    assert_eq!(cat(&cluster, 0, &cids[1]).await, Some(stored::file(&[2, 3])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_purge_spares_only_the_root_of_a_direct_pin() {
    let cluster = TestCluster::start(1).await;
    let (purged, direct) = (upload(&cluster, 0, "", &[1, 2]).await, upload(&cluster, 0, "", &[2, 3]).await);
    settled(&cluster, 0, &purged, 1).await;
    settled(&cluster, 0, &direct, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &direct]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode", "direct", &direct]).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;

    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.signal(Signal::STOP).unwrap();
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", "--purge", &purged]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &direct]).await;
    connector.signal(Signal::CONT).unwrap();
    until_gone(&cluster, 2).await;
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &direct]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_purge_spares_content_that_was_pinned_and_removed_since() {
    let (cluster, cid) = with_held_purge().await;
    // The connector never sees the new pin.
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.signal(Signal::STOP).unwrap();
    for verb in ["add", "rm"] {
        cluster.ctl_prints(0, &["pin", verb, "--no-status", &cid]).await;
    }
    connector.signal(Signal::CONT).unwrap();
    purge_new_piece(&cluster, 3).await;
    cluster.ctl_prints(0, &["approve", "--all"]).await;
    purge_new_piece(&cluster, 4).await;
    assert!(stored::has_all(cluster.peer(0), &[1]));
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &cid]).await;
}
