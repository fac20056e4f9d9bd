//! An upload does not start again from zero.

use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::{content, stored};

use super::{Keeper, MB};
use crate::users::{self, as_ann};

const ADD: &str = "ctl add -rQ --wait --rmin=2 --rmax=2 box";

// guarantees: P11
#[tokio::test(flavor = "multi_thread")]
async fn an_upload_survives_a_broken_connection_and_a_restart_of_its_peer() {
    let cluster = TestCluster::start(3).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..100);
    keeper.line.stop_after(40 * MB);
    let disturbing = async {
        keeper.line.until_stopped().await;
        keeper.line.reset();
        keeper.line.stop_after(50 * MB);
        keeper.line.until_stopped().await;
        cluster.peer(0).kill().await;
        keeper.line.reset();
        cluster.peer(0).resume().await;
    };
    let (added, ()) = tokio::join!(keeper.ok("ctl add -r --wait box"), disturbing);
    // Beginning again from zero would take 190 MB.
    assert!(added.sent_bytes < 160 * MB, "{added:?}");
    assert_eq!(added.out, keeper.ok("ctl add -r --only-hash box").await.out, "each result is printed once");
    keeper.assert_reads_back("box", "box").await;
}

// guarantees: P11
#[tokio::test(flavor = "multi_thread")]
async fn the_same_command_continues_on_the_same_peers_even_after_a_restart_and_a_collection() {
    let cluster = TestCluster::start(4).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..40);
    keeper.interrupt(&cluster, ADD, 36 * MB).await;
    assert!(cluster.rest(0).allocations().await.is_empty());

    let cid = keeper.ok("ctl add -Q --only-hash box/020").await.out;
    eventually("the blocks on the disks", || async {
        let holders = (0..4).filter(|peer| stored::bytes_of_blocks(cluster.peer(*peer)) >= 35 * MB);
        (progress(holders.count()) == 2).then_some(())
    })
    .await;
    // This also waits until the index has the files that are on the disks.
    keeper.ok("ctl ipfs gc").await;
    for peer in 0..4 {
        let request = Request::line(&format!("GET /ipfs/{cid}"));
        assert_eq!(request.send(&cluster.port(peer, "ipfs.gateway")).await.unwrap().status, 404);
        let connector = cluster.peer(peer).service(pinfold_common::security::tls::ServiceKind::Connector).unwrap();
        connector.kill().await;
        connector.resume().await;
        cluster.peer(peer).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    eventually("a collection on all peers", || async { (keeper.run("ctl ipfs gc").await.code == 0).then_some(()) })
        .await;

    let added = keeper.ok(ADD).await;
    assert!(added.sent_bytes <= 6 * MB, "{added:?}");
    keeper.assert_reads_back(&added.out, "box").await;
    let request = Request::line(&format!("GET /ipfs/{cid}"));
    assert_eq!(request.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_counts_towards_the_quota_until_it_is_finished() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "30MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..24);
    bob.fill("other", 100..116);
    bob.fill("small", 200..204);
    bob.interrupt(&cluster, "ctl add -r box", 22 * MB).await;
    bob.fails("ctl add -r other", "belong to unfinished uploads").await;
    assert!(bob.ok("ctl add -r box").await.sent_bytes < 6 * MB);
    bob.ok("ctl add -r small").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_stays_charged_if_it_is_over_the_quota_when_it_is_interrupted() {
    let cluster = users::start(1).await;
    let set_quota = async |quota| as_ann(&cluster, 0, &["user", "set", "bob", "--quota", quota], "").await;
    set_quota("30MB").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..24);
    bob.line.stop_after(15 * MB);
    let mut running = bob.shell("exec ctl add -rQ box").spawn().unwrap();
    eventually("the blocks", || async { (stored::bytes_of_blocks(cluster.peer(0)) >= 13 * MB).then_some(()) }).await;
    set_quota("10MB").await;
    running.kill().await.unwrap();
    bob.line.reset();

    // Only the last report of the upload, after its end, shows that it is too large.
    bob.write("small", "a few bytes");
    eventually("the charge", || async { bob.run("ctl add small").await.errors.contains("unfinished").then_some(()) })
        .await;

    // A further attempt is refused, and the peer gives up all blocks.
    bob.fails("ctl add -r box", "quota").await;
    bob.ok("ctl add small").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_whose_pin_is_refused_continues_when_the_user_has_made_room() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "20MB", "--max-pins", "1"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.write("small", "a few bytes");
    bob.fill("box", 0..12);
    let small = bob.ok("ctl add -Q small").await.out;
    // The second attempt skips what the first has sent.
    for _ in 0..2 {
        bob.fails("ctl add -r box", "1 of 1 pins").await;
    }
    bob.ok(&format!("ctl pin rm {small}")).await;
    assert!(bob.ok("ctl add -r box").await.sent_bytes < MB);

    // What a refused second version shares with the first does not count twice.
    as_ann(&cluster, 0, &["user", "set", "bob", "--max-pins", "5"], "").await;
    bob.write("box/more", "a few more bytes");
    bob.fails("ctl add -r box", "quota").await;
    bob.ok("ctl add small").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_upload_continues_although_it_shares_a_file_with_a_pin() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "20MB", "--max-pins", "1"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..12);
    let shared = bob.ok("ctl add -Q --wait box/001").await.out;
    bob.fails("ctl add -rQ box", "1 of 1 pins").await;
    bob.ok(&format!("ctl pin rm {shared}")).await;
    let added = bob.ok("ctl add -rQ box").await;
    assert!(added.sent_bytes < 2 * MB, "{added:?}");
    bob.assert_reads_back(&added.out, "box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_uploads_are_not_charged_for_what_they_share_with_a_pin() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "8MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    for day in 0..4 {
        bob.write(&format!("day{day}/file"), content::bytes(0, 6 * MB as usize));
        bob.write(&format!("day{day}/log"), day.to_string());
    }
    // An upload skips the blocks of a pin only when the peer has pinned it.
    bob.ok("ctl add -r --wait day0").await;
    for day in 1..4 {
        bob.fails(&format!("ctl add -r day{day}"), "quota").await;
    }
    bob.write("small", "a few bytes");
    bob.ok("ctl add small").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_does_not_block_the_same_command_with_other_content() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "30MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..24);
    bob.interrupt(&cluster, "ctl add -r box", 22 * MB).await;
    bob.ok("rm box/*").await;
    bob.fill("box", 100..124);
    let cid = bob.ok("ctl add -rQ --wait box").await.out;
    bob.assert_reads_back(&cid, "box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_gives_way_when_the_disk_needs_the_room() {
    let settings = vec![("ipfs.embedded.storage_max_bytes", serde_json::json!(50 * MB))];
    let cluster = TestCluster::start_with(1, crate::space::EMBEDDED, settings).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..35);
    keeper.fill("other", 100..130);
    keeper.interrupt(&cluster, "ctl add -r box", 30 * MB).await;
    let cid = keeper.ok("ctl add -rQ --wait other").await.out;
    keeper.assert_reads_back(&cid, "other").await;
}

// guarantees: P11
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_continues() {
    let cluster = TestCluster::start(1).await;
    let first = Keeper::new(&cluster).await;
    first.fill("box", 0..30);
    let cid = first.ok("ctl add -rQ --wait box").await.out;
    first.ok("ctl backup push target").await;
    drop(cluster);

    let cluster = TestCluster::start(1).await;
    let keeper = Keeper { folder: first.folder, ..Keeper::new(&cluster).await };
    keeper.interrupt(&cluster, "ctl backup restore target", 27 * MB).await;
    let restored = keeper.ok("ctl backup restore target").await;
    assert!(restored.sent_bytes < 10 * MB, "{restored:?}");
    keeper.assert_reads_back(&cid, "box").await;
}
