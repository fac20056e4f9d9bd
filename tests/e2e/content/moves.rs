//! Tests that nothing is released before its successor is complete.

use std::time::Duration;

use bytes::Bytes;
use ctl::local::cluster::Ipfs;
use pinfold_common::formats::json::AddedJson;
use pinfold_common::model::metric::FREESPACE;
use pinfold_test_http::{Client, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored::{self, AS_PIECES, Damage};
use tokio_stream::wrappers::ReceiverStream;

use super::{EMBEDDED, cat, only_on, summary_when, upload, with_stopped_connector, without_retries};
use crate::pinning::settled;

const ONE_COPY: &str = "replication-min=1&replication-max=1";

async fn remove(cluster: &TestCluster, peer: usize) {
    cluster.ctl_prints(0, &["peers", "rm", &cluster.peer(peer).peer_id.to_string()]).await;
    cluster.peer(peer).kill().await;
}

async fn a_move_hashes_leftovers(ipfs: Ipfs) {
    let cluster = TestCluster::start_with(2, ipfs, without_retries()).await;
    let cid = upload(&cluster, 0, &only_on(&cluster, 0), &[1, 2, 3]).await;
    settled(&cluster, 0, &cid, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    upload(&cluster, 1, &only_on(&cluster, 1), &[1, 2, 3]).await;
    settled(&cluster, 0, &cid, 1).await;
    assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit));
    remove(&cluster, 1).await;
    assert!(stored::has_all(cluster.peer(0), &[1, 2, 3]));
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn damaged_leftovers_do_not_replace_the_last_good_copy() {
    a_move_hashes_leftovers(EMBEDDED).await;
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn damaged_leftovers_in_kubo_do_not_replace_the_last_good_copy() {
    if are_met(&[Need::Kubo]) {
        a_move_hashes_leftovers(Ipfs::StartKubo).await;
    }
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_hashes_the_remaining_copy_of_a_pin_that_does_not_move() {
    for (factor, is_repinning_disabled) in [(-1, false), (2, true)] {
        let settings = vec![("cluster.disable_repinning", is_repinning_disabled.into())];
        let cluster = TestCluster::start_with(2, EMBEDDED, [settings, without_retries()].concat()).await;
        let cid = upload(&cluster, 0, &format!("replication-min={factor}&replication-max={factor}"), &[1, 2]).await;
        settled(&cluster, 0, &cid, 2).await;
        assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit));
        remove(&cluster, 1).await;
        assert!(stored::has_all(cluster.peer(0), &[1, 2]), "factor {factor}");
    }
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_move_hashes_the_blocks_that_the_new_holder_has_for_another_pin() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    cluster.wait_for_metric(FREESPACE).await;
    let staying = upload(&cluster, 0, &only_on(&cluster, 0), &[1, 2]).await;
    let moving = upload(&cluster, 0, &only_on(&cluster, 1), &[2, 3]).await;
    for cid in [&staying, &moving] {
        settled(&cluster, 0, cid, 1).await;
    }
    assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit));
    remove(&cluster, 1).await;
    assert!(stored::has_all(cluster.peer(0), &[2, 3]));
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_move_does_not_release_the_only_copy_whose_root_is_damaged() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    cluster.wait_for_metric(FREESPACE).await;
    let cid = upload(&cluster, 0, &format!("wrap-with-directory=true&{}", only_on(&cluster, 0)), &[1, 2]).await;
    settled(&cluster, 0, &cid, 1).await;
    // This ends the lease of the upload.
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    let link_name = b"\x12\x04file";
    with_stopped_connector(&cluster, 0, || assert!(stored::damage_store(cluster.peer(0), link_name) > 0)).await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();

    let other = cluster.peer(1).peer_id.to_string();
    cluster.run_ctl(0, &["pin", "move", "--no-status", &cid, "--to", &other]).await;
    // The leader has looked at this move several times when later ones have ended.
    for piece in 3..6 {
        let later = upload(&cluster, 0, &only_on(&cluster, 0), &[piece]).await;
        cluster.ctl_prints(0, &["pin", "move", "--no-status", &later, "--to", &other]).await;
        settled(&cluster, 0, &later, 1).await;
        eventually("the release of a copy", || async {
            cluster.run_ctl(0, &["ipfs", "gc"]).await;
            (!stored::has_all(cluster.peer(0), &[piece])).then_some(())
        })
        .await;
    }
    assert!(stored::has_all(cluster.peer(0), &[1, 2]));
    summary_when(&cluster, "a lost pin", |summary| summary.lost == 1).await;
}

/// The uploads are large, so that a removal that does not wait for them ends before they are copied.
// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn a_drained_peer_is_not_removed_with_the_only_copy_of_an_upload() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    cluster.wait_for_metric(FREESPACE).await;
    let (slow_pieces, local_pieces): (Vec<u64>, Vec<u64>) = ((0..1500).collect(), (2000..3500).collect());
    let (client, target) = (Client::new(&cluster.peer(0).api), format!("/add?{AS_PIECES}&{}", only_on(&cluster, 1)));
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    // This takes seconds, and the server does not wait that long for the head of a request.
    let first_part = Bytes::from(stored::file(&slow_pieces[..1499]));
    let send_and_drain = async {
        sender.send(Ok(first_part)).await.unwrap();
        eventually("the first blocks", || async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(!sender.is_closed(), "the upload has ended");
            assert!(!stored::has_all(cluster.peer(0), &[0]), "the upload goes to the wrong peer");
            stored::has_all(cluster.peer(1), &[0]).then_some(())
        })
        .await;
        cluster.ctl_prints(0, &["peers", "drain", &cluster.peer(1).peer_id.to_string()]).await;
        let local = upload(&cluster, 1, &format!("local=true&{ONE_COPY}"), &local_pieces).await;
        sender.send(Ok(Bytes::from(stored::file(&slow_pieces[1499..])))).await.unwrap();
        drop(sender);
        local
    };
    let (slow, local) = tokio::join!(client.upload(&target, "slow", ReceiverStream::new(receiver)), send_and_drain);
    let slow = slow.unwrap().lines::<AddedJson>().pop().unwrap().cid.unwrap();
    remove(&cluster, 1).await;
    assert!(cat(&cluster, 0, &slow).await == Some(stored::file(&slow_pieces)));
    assert!(cat(&cluster, 0, &local).await == Some(stored::file(&local_pieces)));
}

// guarantees: P5
#[tokio::test(flavor = "multi_thread")]
async fn an_updated_pin_stays_until_the_new_version_has_arrived() {
    let cluster = TestCluster::start_with(1, EMBEDDED, without_retries()).await;
    let old = upload(&cluster, 0, "", &[1, 2]).await;
    let new = upload(&cluster, 0, "", &[1, 3]).await;
    // Until the node has pinned an upload, its lease keeps the blocks, and they would not be hashed a second time.
    settled(&cluster, 0, &new, 1).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &new]).await;
    assert!(stored::damage(cluster.peer(0), 3, Damage::Delete));

    let update = Request::line(&format!("POST /api/v0/pin/update?arg={old}&arg={new}"));
    let reply = update.send(&cluster.port(0, "api.ipfsproxy")).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert!(cluster.rest(0).allocations().await.contains_key(&old));
    assert_eq!(cat(&cluster, 0, &old).await, Some(stored::file(&[1, 2])));

    upload(&cluster, 0, "", &[1, 3]).await;
    let is_replaced = || async { cluster.rest(0).allocations().await.into_keys().eq([new.clone()]).then_some(()) };
    eventually("only the new pin", is_replaced).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_move_ends_only_when_the_new_holder_has_the_content() {
    let cluster = TestCluster::start_with(2, EMBEDDED, without_retries()).await;
    cluster.wait_for_metric(FREESPACE).await;
    let cid = upload(&cluster, 0, &only_on(&cluster, 0), &[1, 2, 3]).await;
    settled(&cluster, 0, &cid, 1).await;

    let other = cluster.peer(1).peer_id.to_string();
    let printed = cluster.ctl_prints(0, &["pin", "move", "--wait", &cid, "--to", &other]).await;
    assert!(printed.lines().any(|line| line.contains("peer1") && line.contains(": PINNED")), "{printed}");
}
