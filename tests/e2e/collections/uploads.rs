//! Unfinished uploads can be listed and cancelled, and hold only what their users pay for.

use ctl::local::cluster::Ipfs;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored;
use serde_json::Value;

use super::{Keeper, MB};
use crate::kubo;
use crate::users::{self, as_ann};

impl Keeper {
    async fn uploads(&self) -> Vec<Value> {
        let listed = self.ok("ctl --enc json uploads ls").await.out;
        serde_json::Deserializer::from_str(&listed).into_iter().map(Result::unwrap).collect()
    }

    /// Waits until the only upload has this state.
    async fn upload_in(&self, state: &str) -> Value {
        eventually(state, || async { self.uploads().await.pop().filter(|upload| upload["state"] == state) }).await
    }

    async fn until_no_uploads(&self) {
        eventually("no uploads", || async { self.uploads().await.is_empty().then_some(()) }).await;
    }
}

async fn until_collected(cluster: &TestCluster, megabytes: u64) {
    eventually(&format!("less than {megabytes} MB on each peer"), || async {
        as_ann(cluster, 0, &["ipfs", "gc"], "").await;
        (0..cluster.len()).all(|peer| stored::bytes_of_blocks(cluster.peer(peer)) < megabytes * MB).then_some(())
    })
    .await;
}

/// Stores a document of Bob without a pin, and returns its CID.
async fn put_link(cluster: &TestCluster, linked: &str) -> String {
    let document = format!(r#"{{"link":{{"/":"{linked}"}}}}"#);
    let put = Request::line("POST /api/v0/dag/put").header("Authorization", users::BOB);
    let put = put.multipart(&[Part::file("document", document.as_bytes())]);
    let reply = put.send(&cluster.port(0, "api.ipfsproxy")).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["Cid"]["/"].as_str().unwrap().to_owned()
}

async fn with_quota(peers: u16, quota: &str) -> (TestCluster, Keeper) {
    let cluster = users::start(peers).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", quota], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    (cluster, bob)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_upload_outlasts_its_leader_and_can_be_cancelled() {
    let (cluster, bob) = with_quota(1, "30MB").await;
    bob.fill("box", 0..24);
    bob.fill("other", 100..116);
    bob.interrupt(&cluster, "ctl add -r box", 22 * MB).await;
    let upload = bob.upload_in("interrupted").await;
    let id = upload["id"].as_str().unwrap();
    assert_eq!((&upload["description"], &upload["owner"]), (&"box".into(), &"bob".into()));

    cluster.peer(0).kill().await;
    cluster.peer(0).resume().await;
    eventually("the peer", || async { bob.run("ctl add -r other").await.errors.contains(id).then_some(()) }).await;

    let eve = Keeper::named(&cluster, "eve").await;
    assert!(eve.uploads().await.is_empty());
    eve.fails(&format!("ctl uploads rm {id}"), "there is no upload").await;
    bob.ok(&format!("ctl uploads rm {id}")).await;
    until_collected(&cluster, 1).await;
    bob.ok("ctl add -r other").await;
    assert!(bob.uploads().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_upload_stops_when_it_is_cancelled_or_its_user_is_removed() {
    let (cluster, bob) = with_quota(1, "100MB").await;
    let ann = Keeper::named(&cluster, "ann").await;
    bob.fill("box", 0..12);
    let endless = "(cat box/*; while echo; do sleep 1; done) | ctl add -";
    let cancelling = async {
        let id = ann.upload_in("running").await["id"].take();
        ann.ok(&format!("ctl uploads rm {id}")).await;
    };
    tokio::join!(bob.fails(endless, "has been cancelled"), cancelling);
    until_collected(&cluster, 1).await;

    bob.fill("box", 12..24);
    bob.interrupt(&cluster, "ctl add -r box", 20 * MB).await;
    ann.upload_in("interrupted").await;
    ann.ok("ctl user rm bob").await;
    assert!(ann.uploads().await.is_empty());
    until_collected(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_neither_pays_for_what_it_skips_nor_keeps_it() {
    let (cluster, bob) = with_quota(1, "30MB").await;
    bob.fill("box", 0..16);
    let first = bob.ok("ctl add -rQ --wait box").await.out;
    assert_eq!(bob.ok("ctl add -rQ box").await.out, first);

    bob.fill("box", 16..22);
    bob.fails("ctl add -r box", "quota exceeded").await;
    let reserved = bob.upload_in("interrupted").await["reserved"].as_u64().unwrap();
    assert!((6 * MB..7 * MB).contains(&reserved), "{reserved}");
    bob.ok(&format!("ctl pin rm --wait {first}")).await;
    until_collected(&cluster, 7).await;

    let added = bob.ok("ctl add -rQ --wait box").await;
    assert!(added.sent_bytes < 17 * MB, "{added:?}");
    bob.assert_reads_back(&added.out, "box").await;
    assert!(bob.uploads().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_without_a_pin_keep_nothing_else_and_count_until_they_are_pinned_or_cancelled() {
    let (cluster, bob) = with_quota(1, "30MB").await;
    bob.fill("box", 0..8);
    let old = bob.ok("ctl add -rQ --wait box").await.out;
    bob.fill("loose", 8..10);
    bob.ok("ctl add -rQ --no-pin loose").await;
    put_link(&cluster, &old).await;
    bob.ok(&format!("ctl pin rm --wait {old}")).await;
    until_collected(&cluster, 3).await;
    assert!(stored::bytes_of_blocks(cluster.peer(0)) >= 2 * MB);

    for upload in bob.uploads().await {
        bob.ok(&format!("ctl uploads rm {}", upload["id"])).await;
    }
    until_collected(&cluster, 1).await;

    let cid = bob.ok("ctl add -rQ --no-pin box").await.out;
    bob.upload_in("unpinned").await;
    bob.ok(&format!("ctl pin add --wait {cid}")).await;
    bob.fill("other", 20..41);
    bob.ok("ctl add -rQ other").await;
    bob.until_no_uploads().await;
    bob.assert_reads_back(&cid, "box").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_upload_keeps_nothing() {
    let (cluster, bob) = with_quota(1, "1kB").await;
    bob.fill("box", 0..1);
    bob.fails("ctl add box/000", "quota exceeded").await;
    until_collected(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_gets_its_root_on_more_peers_and_nothing_else() {
    let cluster = users::start(3).await;
    as_ann(&cluster, 0, &["user", "set", "eve", "--role", "tenant"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    let eve = Keeper::named(&cluster, "eve").await;
    bob.fill("box", 0..2);
    let cid = bob.ok("ctl add -rQ --wait --replication 1 box").await.out;
    let status = eve.ok(&format!("ctl pin add --mode direct --replication 3 --wait {cid}")).await.out;
    assert_eq!(status.matches("PINNED").count(), 3, "{status}");
    assert_eq!(bob.ok(&format!("ctl status {cid}")).await.out.matches("PINNED").count(), 1);
    assert_eq!((0..3).filter(|peer| stored::bytes_of_blocks(cluster.peer(*peer)) > MB).count(), 1);

    bob.ok(&format!("ctl pin rm {cid}")).await;
    let verified = eve.ok(&format!("ctl pin add --mode direct --wait {cid} && ctl pin verify {cid}")).await.out;
    assert!(verified.contains("Complete copies: 3 of 3"), "{verified}");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_kubo_blocks_without_a_pin_keep_nothing_else_either() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = users::with_users(TestCluster::start_with(1, Ipfs::StartKubo, Vec::new()).await).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "30MB"], "").await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..1);
    bob.fill("loose", 1..2);
    let linked = bob.ok("ctl add -Q --wait box/*").await.out;
    let loose = bob.ok("ctl add -Q --no-pin loose/*").await.out;
    let document = put_link(&cluster, &linked).await;

    bob.ok(&format!("ctl pin rm --wait {linked}")).await;
    eventually("the linked file is collected", || async {
        as_ann(&cluster, 0, &["ipfs", "gc"], "").await;
        kubo::cat(&cluster, 0, &linked).await.err()
    })
    .await;

    assert!(kubo::cat(&cluster, 0, &loose).await.is_ok());
    let get = Request::line(&format!("POST /api/v0/dag/get?arg={document}"));
    let stored = get.header("Authorization", users::BOB).send(&cluster.port(0, "api.ipfsproxy")).await.unwrap();
    assert_eq!(stored.json()["link"]["/"], linked);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_without_a_pin_keeps_all_of_its_blocks_also_right_after_a_cancellation() {
    let (cluster, bob) = with_quota(1, "30MB").await;
    bob.fill("box", 0..3);
    let pinned = bob.ok("ctl add -Q --wait box/000").await.out;
    bob.ok("echo earlier | ctl add --no-pin -").await;
    bob.ok(&format!("ctl uploads rm {}", bob.upload_in("unpinned").await["id"])).await;

    let cid = bob.ok("ctl add -rQ --no-pin box").await.out;
    bob.ok(&format!("ctl pin rm --wait {pinned}")).await;
    as_ann(&cluster, 0, &["ipfs", "gc"], "").await;

    bob.assert_reads_back(&cid, "box").await;
    assert!(bob.upload_in("unpinned").await["reserved"].as_u64() >= Some(3 * MB));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_uploads_from_pipes_in_one_folder_have_a_reservation_each() {
    let (_cluster, bob) = with_quota(1, "100MB").await;
    bob.fill("box", 0..12);
    let slow = bob.ok("(cat box/*; until test -e go; do sleep 0.1; done) | ctl add -");
    let quick = async {
        let id = bob.upload_in("running").await["id"].take();
        bob.ok("cat box/001 box/000 | ctl add -").await;
        assert_eq!(bob.uploads().await.pop().map(|upload| upload["id"].clone()), Some(id));
        bob.write("go", "");
    };
    tokio::join!(slow, quick);
    bob.until_no_uploads().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_reaches_content_that_was_uploaded_without_a_pin() {
    let (cluster, bob) = with_quota(1, "30MB").await;
    bob.fill("box", 0..2);
    bob.ok("cid=$(ctl add -rQ --no-pin box) && ctl pin add --wait $cid && ctl pin rm --purge $cid").await;
    assert!(bob.uploads().await.is_empty());
    until_collected(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_stops_an_upload_that_has_begun_without_it() {
    let cluster = users::start(1).await;
    let bob = Keeper::named(&cluster, "bob").await;
    bob.fill("box", 0..12);
    bob.fill("more", 12..22);
    let upload = "(cat box/*; until test -e go; do sleep 0.1; done; cat more/*) | ctl add --no-pin -";
    let limit = async {
        bob.upload_in("running").await;
        as_ann(&cluster, 0, &["user", "set", "bob", "--quota", "1MB"], "").await;
        bob.write("go", "");
    };
    tokio::join!(bob.fails(upload, "quota exceeded"), limit);
}
