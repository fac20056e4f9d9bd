//! Private content goes into a public name only with consent.

use std::collections::HashMap;

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::connector::KeepersCall;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TestCluster, internal_channel};
use pinfold_tests::{content, router};

use super::{refusal, status_for_strangers, write};
use crate::privacy::assert_hidden;
use crate::proxy::as_kubo::Rpc;
use crate::users::{self, ANN, as_ann};

/// The name `site` is public, and stores neither times nor CIDs of version 1, like `ctl add`.
async fn with_site() -> (TestCluster, tempfile::TempDir) {
    let (cluster, local) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    write(local.path(), "site/index.html", "hello");
    let site = local.path().join("site");
    cluster.ctl_prints(0, &["publish", "--profile=unixfs-v0-2015", "site", site.to_str().unwrap()]).await;
    (cluster, local)
}

async fn add(cluster: &TestCluster, arguments: &[&str]) -> String {
    cluster.ctl_prints(0, &[&["add", "-Q"], arguments].concat()).await.trim().to_owned()
}

async fn has_keepers(cluster: &TestCluster, cid: &str) -> bool {
    let mut holdings = HoldingsClient::new(internal_channel(cluster.peer(0), ServiceKind::Connector));
    let call = KeepersCall { cid: cid.parse::<cid::Cid>().unwrap().to_bytes(), ..KeepersCall::default() };
    let reply = holdings.keepers(call).await.unwrap().into_inner();
    !reply.pins.is_empty() || !reply.uploads.is_empty()
}

async fn assert_refused(cluster: &TestCluster, arguments: &[&str], secret: &str) {
    let said = refusal(cluster, &[&["files", "put"], arguments, &["site/"]].concat()).await;
    assert!(said.contains(&format!("{secret} is private")), "{said}");
    assert_hidden(cluster, &[secret.to_owned()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_file_is_found_in_nested_and_sharded_folders() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "nested/a/b/secret", "secret");
    let secret = add(&cluster, &["--private", &file]).await;
    write(local.path(), "sharded/secret", "secret");
    for number in 0..950 {
        write(local.path(), &format!("sharded/{number:0>250}"), "same");
    }
    let [nested, sharded] = ["nested", "sharded"].map(|name| local.path().join(name).to_str().unwrap().to_owned());
    assert_refused(&cluster, &["-r", &nested], &secret).await;
    assert_refused(&cluster, &["-r", &sharded], &secret).await;

    cluster.ctl_prints(0, &["files", "put", "--public", "-r", &nested, "site/"]).await;
    cluster.settle().await;
    cluster.ctl_prints(0, &["files", "put", &file, "site/"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_a_removed_private_pin_stay_private_and_those_of_a_refused_edit_do_not() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "papers/tax", "secret");
    let secret = add(&cluster, &["--only-hash", &file]).await;
    let papers = add(&cluster, &["--private", "-r", local.path().join("papers").to_str().unwrap()]).await;
    cluster.ctl_prints(0, &["pin", "rm", &papers]).await;
    cluster.settle().await;

    let harmless = write(local.path(), "harmless", "harmless");
    assert_refused(&cluster, &[&file], &secret).await;
    assert_refused(&cluster, &[&file, &harmless], &secret).await;
    let cid = add(&cluster, &["--only-hash", &harmless]).await;
    eventually("the refused upload has ended", async || !has_keepers(&cluster, &cid).await).await;
    assert_eq!(status_for_strangers(&cluster, &add(&cluster, &[&harmless]).await).await, 200);
    assert_refused(&cluster, &[&file], &secret).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_root_block_is_no_consent_for_the_rest() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "films/own/film", content::bytes(1, 600_000));
    let [films, own] = ["films", "films/own"].map(|name| local.path().join(name).to_str().unwrap().to_owned());
    add(&cluster, &["--private", "-r", &films]).await;
    for path in [&file, &own] {
        let cid = add(&cluster, &["--only-hash", "-r", path]).await;
        cluster.ctl_prints(0, &["pin", "add", "--public", "--wait", "--mode=direct", &cid]).await;
        let said = refusal(&cluster, &["files", "cp", &cid, "site/copy"]).await;
        assert!(said.contains("is private"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_public_pin_is_public_when_it_is_added_again() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "films/film", content::bytes(1, 6_000_000));
    let film = add(&cluster, &[&file]).await;
    let films = add(&cluster, &["--private", "-r", local.path().join("films").to_str().unwrap()]).await;
    for cid in [&films, &film] {
        cluster.ctl_prints(0, &["pin", "rm", cid]).await;
        cluster.settle().await;
    }
    assert_eq!(status_for_strangers(&cluster, &add(&cluster, &[&file]).await).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_private_pin_is_recognized_within_a_folder() {
    let (cluster, local) = with_site().await;
    let secret = add(&cluster, &["--private", &write(local.path(), "papers/tax", "secret")]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", &secret]).await;
    eventually("the purge", async || !super::pruning::is_stored(&cluster, &secret).await).await;
    assert_refused(&cluster, &["-r", local.path().join("papers").to_str().unwrap()], &secret).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_public_pin_is_no_consent_for_a_file_of_a_removed_private_folder() {
    let (cluster, local) = with_site().await;
    let film = add(&cluster, &["--only-hash", &write(local.path(), "films/film", content::bytes(1, 600_000))]).await;
    let films = add(&cluster, &["--private", "-r", local.path().join("films").to_str().unwrap()]).await;
    cluster.ctl_prints(0, &["pin", "add", "--public", "--wait", "--mode=direct", &film]).await;
    for removed in [&films, &film] {
        cluster.ctl_prints(0, &["pin", "rm", removed]).await;
        cluster.settle().await;
        let said = refusal(&cluster, &["files", "cp", &film, "site/film"]).await;
        assert!(said.contains("is private"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_a_removed_public_name_do_not_count_as_private() {
    let (cluster, local) = with_site().await;
    add(&cluster, &["--private", &write(local.path(), "unrelated", "secret")]).await;
    cluster.ctl_prints(0, &["files", "put", &write(local.path(), "news", "news"), "site/"]).await;
    let page = write(local.path(), "page", "hello");
    let cid = add(&cluster, &["--only-hash", &page]).await;
    cluster.ctl_prints(0, &["name", "rm", "--force", "site"]).await;
    eventually("nothing keeps the page", async || !has_keepers(&cluster, &cid).await).await;
    assert_eq!(status_for_strangers(&cluster, &add(&cluster, &[&page]).await).await, 200);
}

/// Like any `add`, it publishes all of a new folder, so a refusal would come too late.
#[tokio::test(flavor = "multi_thread")]
async fn an_add_to_files_is_refused_only_if_it_is_private() {
    let (cluster, local) = with_site().await;
    let client = Rpc(&cluster, ANN);
    let secret = add(&cluster, &["--private", &write(local.path(), "secret", "secret")]).await;
    let alone = Request::line("POST /api/v0/add?to-files=/alone").multipart(&[Part::file("secret", b"secret")]);
    assert!(alone.send(&cluster.port(0, "api.ipfsproxy")).await.is_err(), "the response breaks off");
    assert_hidden(&cluster, std::slice::from_ref(&secret)).await;

    client.send("add?to-files=/folder", &[Part::file("folder/secret", b"secret")]).await;
    assert_eq!(client.ok("files/read?arg=/folder/secret").await.text(), "secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_versions_of_a_private_name_stay_private_when_its_key_is_removed() {
    let (cluster, local) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let at = |label: &str| local.path().join(label).to_str().unwrap().to_owned();
    let publish = ["publish", "--private", "--profile=unixfs-v0-2015"];
    let mut contents = Vec::new();
    for label in ["ownerless", "orphan", "direct", "expiring"] {
        let file = add(&cluster, &["--only-hash", &write(local.path(), &format!("{label}/secret"), label)]).await;
        contents.push((label, add(&cluster, &["--only-hash", "-r", &at(label)]).await, file));
    }
    cluster.ctl_prints(0, &[&publish[..], &["ownerless", &at("ownerless")]].concat()).await;
    let cluster = users::with_users(cluster).await;
    let as_bob = ["--basic-auth", "bob:bob-password"];
    users::ctl(&cluster, 0, &[&as_bob[..], &publish, &["orphan", &at("orphan")]].concat(), "").await;
    as_ann(&cluster, 0, &["user", "rm", "bob"], "").await;
    for ((label, root, _), limit) in contents[2..].iter().zip(["--mode=direct", "--expire-in=1h"]) {
        let as_eve = ["--basic-auth", "eve:eve-password"];
        users::ctl(&cluster, 0, &[&as_eve[..], &publish, &[*label, &at(label)]].concat(), "").await;
        users::ctl(&cluster, 0, &[&as_eve[..], &["pin", "add", "--public", limit, root]].concat(), "").await;
    }

    let ann = Rpc(&cluster, ANN);
    let list = ann.ok("key/list").await.json();
    for (label, root, file) in &contents {
        let mut titles = list["Keys"].as_array().unwrap().iter().map(|key| key["Name"].as_str().unwrap());
        ann.ok(&format!("key/rm?arg={}", titles.find(|title| title.contains(*label)).unwrap())).await;
        let request = Request::line(&format!("GET /allocations/{root}")).header("Authorization", ANN);
        assert_eq!(request.send(&cluster.peer(0).api).await.unwrap().json()["private"], true, "{label}");
        eventually("strangers get nothing", async || status_for_strangers(&cluster, file).await == 404).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_from_the_network_is_checked_before_it_is_fetched() {
    let (outside, local) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let at = |path: &str| local.path().join(path).to_str().unwrap().to_owned();
    let file = write(local.path(), "mixed/inner/secret", "secret");
    write(local.path(), "harmless/inner/page", "hello");
    let mixed = add(&outside, &["--wait", "-r", &at("mixed")]).await;
    let harmless = add(&outside, &["--wait", "-r", &at("harmless")]).await;
    let mut blocks = HashMap::new();
    for path in ["mixed", "mixed/inner", "harmless", "harmless/inner", "harmless/inner/page"] {
        let cid = add(&outside, &["--only-hash", "-r", &at(path)]).await;
        let reply = Request::line(&format!("GET /ipfs/{cid}?format=raw")).send(&outside.port(0, "ipfs.gateway")).await;
        blocks.insert(*cid.parse::<cid::Cid>().unwrap().hash(), reply.unwrap().body.to_vec());
    }
    drop(outside);

    let block = move |cid: &str| blocks.get(cid.parse::<cid::Cid>().ok()?.hash()).cloned();
    let gateways = vec![router::serve("application/vnd.ipld.raw", block).await];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways }, Vec::new()).await;
    let secret = add(&cluster, &["--private", &file]).await;
    cluster.ctl_prints(0, &["files", "mkdir", "--public", "site"]).await;
    let said = refusal(&cluster, &["files", "cp", &mixed, "site/mixed"]).await;
    assert!(said.contains(&format!("{secret} is private")), "{said}");
    assert_eq!(status_for_strangers(&cluster, &secret).await, 404);
    cluster.ctl_prints(0, &["files", "cp", &harmless, "site/harmless"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_private_pin_from_before_the_first_user_stays_private_for_administrators() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "papers/tax", "secret");
    let secret = add(&cluster, &["--private", &file]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", &secret]).await;
    eventually("the purge", async || !super::pruning::is_stored(&cluster, &secret).await).await;

    let cluster = users::with_users(cluster).await;
    let papers = local.path().join("papers");
    let put = ["--basic-auth", "ann:ann-password", "files", "put", "-r", papers.to_str().unwrap(), "site/"];
    let said = refusal(&cluster, &put).await;
    assert!(said.contains(&format!("{secret} is private")), "{said}");
    as_ann(&cluster, 0, &["add", "--wait", &file], "").await;
    assert_hidden(&cluster, &[secret]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_pin_of_the_root_as_raw_data_is_no_consent_for_the_rest() {
    let (cluster, local) = with_site().await;
    let film = add(&cluster, &["--private", &write(local.path(), "film", content::bytes(1, 600_000))]).await;
    let raw = cid::Cid::new_v1(ipfs_unixfs::codec::RAW, *film.parse::<cid::Cid>().unwrap().hash()).to_string();
    cluster.ctl_prints(0, &["pin", "add", "--public", "--wait", &raw]).await;
    let said = refusal(&cluster, &["files", "cp", &film, "site/film"]).await;
    assert!(said.contains("is private"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_an_ended_private_upload_needs_consent() {
    let (cluster, local) = with_site().await;
    let file = write(local.path(), "tax", "secret");
    let secret = add(&cluster, &["--private", "--no-pin", &file]).await;
    let uploads = cluster.ctl_prints(0, &["uploads", "ls"]).await;
    let upload = uploads.lines().find(|line| line.contains(&secret)).unwrap();
    cluster.ctl_prints(0, &["uploads", "rm", upload.split(' ').next().unwrap()]).await;
    eventually("the upload has ended", async || !has_keepers(&cluster, &secret).await).await;
    assert_refused(&cluster, &[&file], &secret).await;
}

/// It copies many folders, because the outcome depended on a race.
#[tokio::test(flavor = "multi_thread")]
async fn an_edit_does_not_take_the_folder_that_it_fetches_for_private_content() {
    let (outside, local) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let mut blocks = HashMap::new();
    let mut folders = Vec::new();
    for number in 0..12 {
        let file = write(local.path(), &format!("{number}/page"), format!("page {number}"));
        let folder = add(&outside, &["--wait", "-r", local.path().join(number.to_string()).to_str().unwrap()]).await;
        for cid in [&folder, &add(&outside, &["--only-hash", &file]).await] {
            let request = Request::line(&format!("GET /ipfs/{cid}?format=raw"));
            let reply = request.send(&outside.port(0, "ipfs.gateway")).await.unwrap();
            blocks.insert(*cid.parse::<cid::Cid>().unwrap().hash(), reply.body.to_vec());
        }
        folders.push(folder);
    }
    drop(outside);

    let block = move |cid: &str| blocks.get(cid.parse::<cid::Cid>().ok()?.hash()).cloned();
    let gateways = vec![router::serve("application/vnd.ipld.raw", block).await];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways }, Vec::new()).await;
    cluster.ctl_prints(0, &["files", "mkdir", "notes"]).await;
    cluster.ctl_prints(0, &["files", "mkdir", "--public", "site"]).await;
    for (folder, name) in folders.iter().zip(["notes", "site"].into_iter().cycle()) {
        cluster.ctl_prints(0, &["files", "cp", folder, &format!("{name}/{folder}")]).await;
    }
}
