//! The trees in which users have Kubo's mutable files. `proxy::mutable_files` compares their calls with Kubo's.

use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

use super::status_for_strangers;
use crate::privacy::assert_hidden;
use crate::proxy::as_kubo::{Rpc, with_tenants};
use crate::users::{ANN, BOB, EVE, as_ann};

/// Returns the CID of the file.
async fn write(client: &Rpc<'_>, path: &str, text: &str) -> String {
    let call = format!("files/write?arg={path}&create=true&parents=true&truncate=true");
    let reply = client.send(&call, &[Part::file("data", text.as_bytes())]).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    hash(client, path).await
}

async fn hash(client: &Rpc<'_>, path: &str) -> String {
    client.ok(&format!("files/stat?arg={path}")).await.json()["Hash"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_has_one_tree_without_host_or_key() {
    let cluster = with_tenants().await;
    let (bob, eve) = (Rpc(&cluster, BOB), Rpc(&cluster, EVE));
    as_ann(&cluster, 0, &["user", "set", "eve", "--default-privacy=private"], "").await;
    let of_bob = write(&bob, "/note", "of Bob").await;
    assert_eq!(eve.ok("files/ls").await.text().trim(), r#"{"Entries":null}"#);
    let of_eve = write(&eve, "/note", "of Eve").await;

    as_ann(&cluster, 0, &["ipfs", "gc"], "").await;
    assert_eq!(bob.ok("files/read?arg=/note").await.text(), "of Bob");
    assert_eq!(status_for_strangers(&cluster, &of_bob).await, 200);
    assert_hidden(&cluster, &[of_eve, hash(&eve, "/").await]).await;

    assert!(!as_ann(&cluster, 0, &["name", "ls"], "").await.contains("bob"));
    assert!(!bob.ok("key/list").await.text().contains("_bob"));
    assert!(!bob.ok("pin/ls?type=recursive").await.text().contains(&hash(&bob, "/").await));
    let at_host = Request::line("GET /note").header("Host", "_bob.localhost");
    assert_ne!(at_host.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status, 200);
    let foreign = Request::line("GET /dav/_bob/note").header("Authorization", EVE);
    assert_eq!(foreign.send(&cluster.peer(0).api).await.unwrap().status, 404);

    as_ann(&cluster, 0, &["user", "rm", "bob", "--remove-pins", "--force"], "").await;
    let is_gone = || async { !as_ann(&cluster, 0, &["pin", "ls"], "").await.contains("_bob") };
    eventually("the end of the tree", || async { is_gone().await.then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tree_comes_back_from_a_backup() {
    let (cluster, target) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let (client, target) = (Rpc(&cluster, ANN), target.path().to_str().unwrap());
    write(&client, "/a/note", "saved").await;
    let before = hash(&client, "/").await;
    let failed = client.call(&format!("files/cp?arg=/ipfs/{}&arg=/absent", content::absent_cid(1))).await;
    assert!(failed.status != 200 && hash(&client, "/").await == before, "{}", failed.text());
    cluster.ctl_prints(0, &["backup", "push", target]).await;

    let restored = TestCluster::start(1).await;
    restored.ctl_prints(0, &["backup", "restore", target]).await;
    let client = Rpc(&restored, ANN);
    write(&client, "/a/later", "added").await;
    assert_eq!(client.ok("files/read?arg=/a/note").await.text(), "saved");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_added_to_a_private_tree_is_private() {
    let cluster = TestCluster::start(1).await;
    let client = Rpc(&cluster, ANN);
    client.ok("files/mkdir?arg=/a").await;
    let published = client.add("", 3, 1000).await.unwrap();
    cluster.ctl_prints(0, &["name", "set", "_", "--private"]).await;
    client.add("to-files=/a/published", 3, 1000).await.unwrap();
    assert_eq!(cluster.rest(0).get(&format!("/allocations/{published}")).await.json().get("private"), None);
    let pinned = client.add("to-files=/a/pinned", 1, 1000).await.unwrap();
    let unpinned = client.add("to-files=/a/unpinned&pin=false", 2, 1000).await.unwrap();
    assert_hidden(&cluster, &[pinned, unpinned]).await;
}
