//! A user who has the name of a removed one is another person.

use super::as_kubo::{Rpc, with_tenants};
use crate::users::{ANN, BOB, as_ann, ctl};
use pinfold_test_http::Part;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

const AS_ANN: &str = "--basic-auth=ann:ann-password";

async fn replace_bob(cluster: &TestCluster) {
    as_ann(cluster, 0, &["user", "rm", "--remove-pins", "bob"], "").await;
    as_ann(cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_from_a_backup_gets_the_pins_of_a_later_namesake_only_on_request() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().to_str().unwrap();
    as_ann(&cluster, 0, &["backup", "push", target], "").await;
    replace_bob(&cluster).await;
    let cid = bob.add("", 1, 1000).await.unwrap();
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;

    let (code, _, notes) = cluster.run_ctl(0, &[AS_ANN, "backup", "restore", target, "--add-users"]).await;

    assert!(code != 0 && notes.contains("--give-back=bob"), "{notes}");
    assert!(!as_ann(&cluster, 0, &["user", "ls"], "").await.contains("bob"));
    as_ann(&cluster, 0, &["backup", "restore", target, "--add-users", "--give-back=bob"], "").await;
    assert!(bob.ok("pin/ls").await.text().contains(&cid));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_of_an_orphaned_name_is_not_pinned_for_a_namesake() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    bob.ok("key/gen?arg=blog").await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    as_ann(&cluster, 0, &["user", "add", "--role=tenant", "bob"], "bob-password").await;
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("index.html"), "for the first bob").unwrap();
    let publish = [AS_ANN, "publish", "blog", site.path().to_str().unwrap()];

    let (code, _, notes) = cluster.run_ctl(0, &publish).await;

    assert!(code != 0 && notes.contains("`ctl name set blog --give-back`"), "{notes}");
    assert_eq!(as_ann(&cluster, 0, &["pin", "ls"], "").await, "");
    as_ann(&cluster, 0, &["name", "set", "blog", "--give-back"], "").await;
    ctl(&cluster, 0, &publish, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_or_a_purge_leaves_the_removal_of_an_earlier_namesake() {
    let cluster = with_tenants().await;
    let bob = Rpc(&cluster, BOB);
    let cids = [bob.add("name=first", 1, 1000).await.unwrap(), bob.add("name=first", 2, 1000).await.unwrap()];
    replace_bob(&cluster).await;
    for seed in [1, 2] {
        bob.add("name=second", seed, 1000).await.unwrap();
    }

    ctl(&cluster, 0, &["--basic-auth=bob:bob-password", "pin", "rm", "--wait", &cids[0]], "").await;
    ctl(&cluster, 0, &["--basic-auth=bob:bob-password", "pin", "rm", "--purge", &cids[1]], "").await;

    let removed = as_ann(&cluster, 0, &["pin", "ls", "--removed"], "").await;
    assert_eq!(removed.matches("first").count(), 2, "{removed}");
    let restored = as_ann(&cluster, 0, &["pin", "restore", "--owner=bob", &cids[0]], "").await;
    assert!(restored.contains("second"), "{restored}");
    as_ann(&cluster, 0, &["pin", "restore", "--owner=bob", "--give-back=bob", &cids[1]], "").await;
    assert!(Rpc(&cluster, ANN).has(&cids[1]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_spares_the_blocks_that_it_shares_with_the_removal_of_an_earlier_namesake() {
    let cluster = with_tenants().await;
    let (ann, bob) = (Rpc(&cluster, ANN), Rpc(&cluster, BOB));
    let file = bob.add("", 1, 1000).await.unwrap();
    replace_bob(&cluster).await;
    let added = bob.send("add?wrap-with-directory=true", &[Part::file("f", &content::bytes(1, 1000))]).await;
    let folder = added.lines::<serde_json::Value>().pop().unwrap()["Hash"].as_str().unwrap().to_owned();

    ctl(&cluster, 0, &["--basic-auth=bob:bob-password", "pin", "rm", "--purge", &folder], "").await;

    eventually("the purge", || async { !ann.has(&folder).await }).await;
    as_ann(&cluster, 0, &["pin", "restore", "--wait", "--owner=bob", "--give-back=bob", &file], "").await;
    assert!(ann.has(&file).await);
}
