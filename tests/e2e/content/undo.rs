//! Tests that an undo brings back a pin with its content, or says that it cannot.

use std::time::Duration;

use ctl::local::peer::Peer;
use pinfold_common::model::metric::FREESPACE;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::clock::{self, ShiftableClocks};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored;
use serde_json::json;

use super::removals::{purge_new_piece, removed, until_gone};
use super::{EMBEDDED, cat, only_on, summary_when, upload, with_stopped_connector};
use crate::doctor::reports;
use crate::pinning::settled;

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_fails_if_the_content_has_been_collected() {
    let cluster = TestCluster::start(2).await;
    let cid = upload(&cluster, 0, "", &[1, 2]).await;
    settled(&cluster, 0, &cid, 2).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    assert_eq!(removed(&cluster).await[0]["content"], "present");

    let (_, _, notes) = cluster.run_ctl(0, &["ipfs", "gc"]).await;
    assert!(notes.contains("made 1 removal final"), "{notes}");
    assert_eq!(removed(&cluster).await[0]["content"], "gone");
    for selection in [&[cid.as_str()][..], &["--since", "1h"]] {
        let (code, out, errors) = cluster.run_ctl(0, &[&["pin", "restore"], selection].concat()).await;
        assert!(code != 0 && format!("{out}{errors}").contains("ctl backup restore"), "{out}{errors}");
    }
    assert!(cluster.rest(0).allocations().await.is_empty());

    cluster.ctl_prints(0, &["pin", "restore", "--force", "--no-status", &cid]).await;
    let summary = summary_when(&cluster, "an unavailable pin", |summary| summary.unavailable == 1).await;
    assert_eq!(summary.lost, 0);
    reports(&cluster.peer(0).folder, "unavailable", &cid).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_fails_too_if_the_pin_was_removed_before_it_was_recorded_as_stored() {
    let cluster = TestCluster::start(1).await;
    let folder = upload(&cluster, 0, "wrap-with-directory=true", &[1, 2]).await;
    let file = cluster.ctl_json(0, &["ls", &folder]).await["cid"].as_str().unwrap().to_owned();
    cluster.ctl_prints(0, &["pin", "add", "--wait", &file]).await;
    for cid in [&file, &folder] {
        cluster.ctl_prints(0, &["pin", "rm", "--wait", cid]).await;
    }
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    let (code, _, errors) = cluster.run_ctl(0, &["pin", "restore", "--no-status", &file]).await;
    assert!(code != 0 && errors.contains("ctl backup restore"), "{errors}");
}

// guarantees: P9
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_is_restored_while_its_only_holder_is_down_keeps_its_content() {
    let retention = Duration::from_secs(5);
    let settings =
        vec![("ipfs.embedded.retention", json!("5s")), ("pin_tracker.stateless.first_retry_delay", json!("1h"))];
    let cluster = TestCluster::start_with(3, EMBEDDED, settings).await;
    cluster.wait_for_metric(FREESPACE).await;
    let cid = upload(&cluster, 2, &only_on(&cluster, 2), &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    // This ends the lease of the upload.
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    let before = cluster.ctl_json(0, &["pin", "ls", &cid]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    cluster.wait_for_alert(0, 2).await;

    let (code, _, notes) = cluster.run_ctl(0, &["pin", "restore", "--no-status", &cid]).await;
    assert!(code == 0 && notes.contains("peer2 cannot tell"), "{notes}");
    assert_eq!(cluster.ctl_json(0, &["pin", "ls", &cid]).await["timestamp"], before["timestamp"]);
    cluster.peer(2).resume().await;
    cluster.peer(2).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    tokio::time::sleep(2 * retention).await;
    assert_eq!(cat(&cluster, 0, &cid).await, Some(stored::file(&[1, 2])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_is_not_repeated_after_a_restart() {
    let cluster = TestCluster::start(1).await;
    purge_new_piece(&cluster, 1).await;
    let again = upload(&cluster, 0, "", &[1, 2]).await;
    settled(&cluster, 0, &again, 1).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &again]).await;

    with_stopped_connector(&cluster, 0, || {}).await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    purge_new_piece(&cluster, 3).await;
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &again]).await;
    assert_eq!(cat(&cluster, 0, &again).await, Some(stored::file(&[1, 2])));
}

/// A power cut can make a peer forget that an upload has got its pin.
#[tokio::test(flavor = "multi_thread")]
async fn a_hold_from_before_a_restart_does_not_keep_purged_content_for_an_hour() {
    let cluster = TestCluster::start(1).await;
    let cid = upload(&cluster, 0, "", &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    let restore_hold = "UPDATE nodes SET refs = refs + 1 WHERE id = (SELECT child FROM links WHERE parent = -1);
        INSERT INTO links (parent, child) SELECT -(1 << 40), child FROM links WHERE parent = -1;
        INSERT INTO holds SELECT 1 << 40, 1, value - 400, 0, 0, '', 0, 0, cid FROM meta, pins WHERE key = 'clock'";
    assert_eq!(change_store(cluster.peer(0), restore_hold.to_owned()).await, 3);

    cluster.ctl_prints(0, &["pin", "rm", "--purge", &cid]).await;

    eventually("the end of the content", || async { stored::intact(cluster.peer(0), &[1, 2]).is_empty() }).await;
}

/// Advances the running time of a peer's block store, by which its garbage ages.
async fn let_time_pass(peer: &Peer, time: Duration) {
    let later = format!("UPDATE meta SET value = value + {} WHERE key = 'clock'", time.as_secs());
    assert_eq!(change_store(peer, later).await, 1);
}

/// Runs statements while the connector is stopped, and returns the number of changed rows.
async fn change_store(peer: &Peer, statements: String) -> u64 {
    let connector = peer.service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(peer.folder.join("ipfs/store.db"));
    let mut database = sqlx::ConnectOptions::connect(&options).await.unwrap();
    let changed = sqlx::raw_sql(sqlx::AssertSqlSafe(statements)).execute(&mut database).await.unwrap();
    sqlx::Connection::close(database).await.unwrap();
    connector.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    changed.rows_affected()
}

/// The retention is long enough for the undo, and short enough to see collections run.
// guarantees: P9
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_jumps_ahead_deletes_nothing() {
    let clocks = ShiftableClocks::compile();
    let settings = vec![("ipfs.embedded.retention", json!("40s"))];
    let cluster = TestCluster::start_programs(1, EMBEDDED, settings, clocks.programs()).await;
    let old = upload(&cluster, 0, "", &[1]).await;
    let recent = upload(&cluster, 0, "", &[2]).await;
    settled(&cluster, 0, &recent, 1).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &old]).await;
    let_time_pass(cluster.peer(0), Duration::from_secs(30)).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &recent]).await;

    clock::shift(cluster.peer(0), 8 * 24 * 3600);
    until_gone(&cluster, 1).await;
    cluster.ctl_prints(0, &["pin", "restore", "--wait", &recent]).await;
    assert_eq!(cat(&cluster, 0, &recent).await, Some(stored::file(&[2])));
}

// guarantees: I12
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_waits_for_approval_survives_the_loss_of_the_index() {
    let cluster = TestCluster::start(1).await;
    let peer = cluster.peer(0);
    let cid = upload(&cluster, 0, "", &[1]).await;
    settled(&cluster, 0, &cid, 1).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    // Without its table, the peer does not know who has made the pins of its node.
    with_stopped_connector(&cluster, 0, || std::fs::remove_dir_all(peer.folder.join("tracker")).unwrap()).await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    settled(&cluster, 0, &cid, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &cid]).await;
    eventually("the held unpin", || async { cluster.run_ctl(0, &["approve"]).await.1.contains(&cid).then_some(()) })
        .await;

    with_stopped_connector(&cluster, 0, || std::fs::remove_file(peer.folder.join("ipfs/store.db")).unwrap()).await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    eventually("the rebuild", || async { (cluster.run_ctl(0, &["ipfs", "gc"]).await.0 == 0).then_some(()) }).await;
    // This lets the week pass for which a rebuild keeps all that it has found.
    let_time_pass(peer, Duration::from_secs(8 * 24 * 3600)).await;

    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert!(stored::has_all(peer, &[1]));
}
