//! Getting content, pins, users and versions back.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored::{self, Damage};

use super::Keeper;
use crate::users::{self, as_ann};

#[tokio::test(flavor = "multi_thread")]
async fn a_download_saves_all_that_it_can() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("box/0-lost", stored::file(&[1, 2]));
    for name in [".ctl-get/inside", "z/last"] {
        keeper.write(&format!("box/{name}"), name);
    }
    let cid = keeper.ok(&format!("ctl add -rHQ --wait {} box", stored::PIECE_ARGUMENTS.join(" "))).await.out;
    keeper.assert_reads_back(&cid, "box").await;

    assert!(stored::damage(cluster.peer(0), 2, Damage::Delete));
    keeper.fails(&format!("ctl get {cid} -o rest"), "rest/0-lost").await;
    keeper.ok("diff -r box/z rest/z && diff -r box/.ctl-get rest/.ctl-get && test ! -e rest/0-lost").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_gives_each_owner_the_pin_back_and_can_add_users() {
    let cluster = users::start(1).await;
    let ann = Keeper::named(&cluster, "ann").await;
    let bob = Keeper::named(&cluster, "bob").await;
    let eve = Keeper::named(&cluster, "eve").await;
    bob.fill("box", 0..1);
    bob.write("both", "both");
    let folder = bob.ok("ctl add -rQ --wait box").await.out;
    let file = bob.ok("ctl add -Q --wait both").await.out;
    eve.ok(&format!("ctl pin add --mode direct {folder} && ctl pin add {file}")).await;
    ann.ok("ctl backup push target").await;

    bob.ok(&format!("ctl pin rm {folder} && ctl pin rm {file}")).await;
    eventually("the content is gone", || async {
        ann.ok("ctl ipfs gc").await;
        (stored::bytes_of_blocks(cluster.peer(0)) == 0).then_some(())
    })
    .await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    assert!(ann.ok("ctl backup restore target").await.errors.contains("--add-users"));
    ann.fails("ctl backup restore target --add-users=zoe", "no user").await;
    ann.ok("ctl backup restore target --add-users=bob").await;
    bob.assert_reads_back("box", "box").await;
    assert_eq!(bob.ok("ctl cat both").await.out, "both");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_is_revived_without_its_content_stops_no_backup() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("f", "old");
    let cid = keeper.ok("ctl add -Q --wait f").await.out;
    keeper.ok(&format!("ctl pin rm --wait {cid}")).await;
    eventually("the content is gone", || async {
        keeper.ok("ctl ipfs gc && ctl pin ls --removed").await.out.to_lowercase().contains("gone").then_some(())
    })
    .await;
    keeper.ok(&format!("ctl pin restore --force {cid}")).await;
    keeper.ok("ctl publish letters f && ctl backup push --with-keys target && ctl backup push target").await;

    let pruned = keeper.ok("ctl backup prune --keep 1 target").await;
    assert!(pruned.errors.contains("the only backup with the keys"), "{pruned:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_does_not_wait_for_a_peer_that_is_down() {
    let cluster = TestCluster::start(3).await;
    let keeper = Keeper::new(&cluster).await;
    for text in ["good", "broken"] {
        keeper.write("site/page", text);
        keeper.ok("ctl publish --replication 3 blog site").await;
    }
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    keeper.ok("ctl name rollback blog").await;
    assert_eq!(keeper.ok("ctl cat blog/page").await.out, "good");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_that_has_outgrown_its_peer_goes_to_another_one() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.fill("box", 0..1);
    keeper.ok("ctl publish --replication 1 letters box").await;
    let first = cluster.peer(usize::from(stored::bytes_of_blocks(cluster.peer(0)) == 0));
    first.kill().await;
    let limit = vec![("ipfs.embedded.storage_max_bytes", serde_json::json!(10_000_000))];
    pinfold_common::config::update(&first.folder, limit).unwrap();
    first.resume().await;
    first.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    eventually("the limit", || async { keeper.run("ctl usage").await.out.contains("of 10").then_some(()) }).await;

    keeper.fill("box", 1..14);
    keeper.ok("ctl publish letters box").await;
    keeper.assert_reads_back("letters", "box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_goes_on_after_a_block_that_an_absent_peer_might_have() {
    let cluster = TestCluster::start(2).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("box/0-lost", stored::file(&[1, 2]));
    keeper.write("box/last", "intact");
    let cid = keeper.ok(&format!("ctl add -rQ --wait --local {} box", stored::PIECE_ARGUMENTS.join(" "))).await.out;
    cluster.peer(1).kill().await;

    assert!(stored::damage(cluster.peer(0), 2, Damage::Delete));
    keeper.fails(&format!("ctl get {cid} -o rest"), "rest/0-lost").await;
    keeper.ok("cmp box/last rest/last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_mends_damage_that_nobody_has_found_yet() {
    let cluster = TestCluster::start(1).await;
    let keeper = Keeper::new(&cluster).await;
    keeper.write("box/f", stored::file(&[1, 2]));
    let cid = keeper.ok(&format!("ctl add -rQ --wait {} box", stored::PIECE_ARGUMENTS.join(" "))).await.out;
    keeper.ok("ctl backup push target").await;

    assert!(stored::damage(cluster.peer(0), 2, Damage::Delete));
    keeper.ok("ctl backup restore target").await;
    keeper.assert_reads_back(&cid, "box").await;
}
