//! Pins are found by their names although the search index lags behind, as it does on a busy machine.

use std::time::Duration;

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::starved_index::StarvableIndexes;

use super::Keeper;
use crate::space::EMBEDDED;
use crate::users;

async fn start(peers: u16, indexes: &StarvableIndexes) -> TestCluster {
    TestCluster::start_programs(peers, EMBEDDED, Vec::new(), indexes.programs()).await
}

async fn is_indexed(user: &Keeper, cid: &str) -> bool {
    user.run("ctl pin ls --min-size 1").await.out.contains(cid)
}

async fn until_indexed(user: &Keeper, cid: &str) {
    eventually("the pin in the index", || async { is_indexed(user, cid).await.then_some(()) }).await;
}

/// Adds a version of `letters` to each peer in turn, and checks that the next version goes to the same peer. Returns
/// the last version.
async fn assert_versions_stay_together(cluster: &TestCluster, keeper: &Keeper) -> String {
    let add = "ctl add -Q --wait --rmin=1 --rmax=1 --name letters note";
    let mut second = String::new();
    for peer in 0..cluster.len() {
        let id = cluster.peer(peer).peer_id.to_string();
        keeper.ok(&format!("echo first {peer} > note; {add} --allocations {id}")).await;
        second = keeper.ok(&format!("echo second {peer} > note; {add}")).await.out;
        let holders = cluster.rest(0).allocations().await[&second].allocations.clone().unwrap();
        assert_eq!(holders, [id]);
    }
    second
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_follows_one_that_the_index_lacks() {
    let indexes = StarvableIndexes::compile();
    let cluster = start(3, &indexes).await;
    let keeper = Keeper::new(&cluster).await;
    let oldest = keeper.ok("echo oldest > note; ctl add -Q --wait --rmin=1 --rmax=1 --name letters note").await.out;
    until_indexed(&keeper, &oldest).await;
    indexes.starve();

    let newest = assert_versions_stay_together(&cluster, &keeper).await;
    assert!(!is_indexed(&keeper, &newest).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_version_follows_the_old_one_before_the_index_is_open() {
    let indexes = StarvableIndexes::compile();
    indexes.starve();
    let cluster = start(3, &indexes).await;
    let keeper = Keeper::new(&cluster).await;

    assert_versions_stay_together(&cluster, &keeper).await;
    assert_eq!(keeper.ok("echo bill > note; ctl add -Q --wait --name bills note >&2; ctl cat bills").await.out, "bill");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_means_the_current_pin_whatever_the_index_says() {
    let indexes = StarvableIndexes::compile();
    let cluster = users::with_users(start(1, &indexes).await).await;
    let bob = Keeper::named(&cluster, "bob").await;
    let eve = Keeper::named(&cluster, "eve").await;
    bob.ok("echo kept > a; ctl add --wait --name maps a; echo old > a; ctl add --wait --name letters a").await;
    let renamed = bob.ok("echo renamed > a; ctl add -Q --wait --name drafts a").await.out;
    until_indexed(&bob, &renamed).await;
    cluster.settle_as("ann:ann-password").await;
    indexes.starve();

    bob.ok(&format!("ctl pin rm letters && ctl pin add --name bills {renamed}")).await;
    let new = bob.ok("echo new > a; ctl add -Q --wait --name letters a").await.out;
    assert_eq!(bob.ok("ctl cat maps && ctl cat letters && ctl cat bills").await.out, "kept\nnew\nrenamed");
    bob.fails("ctl cat drafts", "none of your pins").await;
    eve.fails("ctl pin rm letters", "none of your pins").await;
    assert!(!is_indexed(&bob, &new).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_a_pin_shows_copies_that_the_index_lacks() {
    let indexes = StarvableIndexes::compile();
    let cluster = start(2, &indexes).await;
    let keeper = Keeper::new(&cluster).await;
    until_indexed(&keeper, &keeper.ok("echo old > a; ctl add -Q --wait a").await.out).await;
    indexes.starve();

    let new = keeper.ok(&format!("echo new > b; ctl --host {} add -Q --wait b", cluster.peer(1).api)).await.out;
    eventually("the copy on the page", || async {
        let page = cluster.rest(0).get(&format!("/ui/pins/{new}")).await.text();
        page.contains(&format!("copy-{}", cluster.peer(1).peer_id)).then_some(())
    })
    .await;
    assert!(!is_indexed(&keeper, &new).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_has_not_settled_while_an_index_lacks_a_pin() {
    let indexes = StarvableIndexes::compile();
    let cluster = start(1, &indexes).await;
    let keeper = Keeper::new(&cluster).await;
    cluster.settle().await;
    indexes.starve();
    let cid = keeper.ok("echo new > a; ctl add -Q --wait a").await.out;
    assert!(tokio::time::timeout(Duration::from_secs(3), cluster.settle()).await.is_err());

    indexes.resume();
    cluster.settle().await;
    assert!(keeper.ok("ctl pin ls --status pinned").await.out.contains(&cid));
}
