//! Changes single files of names, with `ctl files` and over gRPC.

mod privacy;
mod pruning;
mod trees;
mod webdav;

use std::path::Path;

use ctl::local::cluster::Ipfs;
use futures::future::join_all;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::file_change::{Change, Destination, IfExists, Put, Remove};
use pinfold_proto::api::names_client::NamesClient;
use pinfold_proto::api::{EditRequest, FileChange};
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use rustix::process::Signal;
use serde_json::Value;
use tonic::transport::Channel;

use crate::privacy::{add, assert_hidden, piece_cid};
use crate::users::{self, as_ann};

fn write(folder: &Path, path: &str, data: impl AsRef<[u8]>) -> String {
    let path = folder.join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, data).unwrap();
    path.to_str().unwrap().to_owned()
}

fn cid_of(name: &Value) -> String {
    name["cid"].as_str().unwrap().to_owned()
}

async fn refusal(cluster: &TestCluster, arguments: &[&str]) -> String {
    let (code, _, said) = cluster.run_ctl(0, arguments).await;
    assert_ne!(code, 0, "{arguments:?}");
    said
}

async fn status_for_strangers(cluster: &TestCluster, cid: &str) -> u16 {
    Request::line(&format!("GET /ipfs/{cid}?format=raw")).send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status
}

fn names(cluster: &TestCluster, at: usize) -> NamesClient<Channel> {
    NamesClient::new(cluster.peer(at).channel_with_deadline(TIMEOUT).unwrap())
}

fn edit(name: &str, changes: impl IntoIterator<Item = Change>) -> EditRequest {
    let changes = changes.into_iter().map(|change| FileChange { change: Some(change) }).collect();
    EditRequest { name: name.to_owned(), changes, ..EditRequest::default() }
}

fn put(cid: &str, path: &str) -> Change {
    let to =
        Destination { path: path.into(), if_exists: IfExists::Fail.into(), makes_parents: true, ..Default::default() };
    Change::Put(Put { cid: cid.parse::<cid::Cid>().unwrap().to_bytes(), to: Some(to) })
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_make_one_version_with_the_cid_of_an_upload() {
    let cluster = TestCluster::start(3).await;
    let local = tempfile::tempdir().unwrap();
    for (path, text) in [("old/2026/a.jpg", "a"), ("old/old.jpg", "old"), ("old/notes.txt", "first"), ("more/x/y", "y")]
    {
        write(local.path(), path, text);
    }
    let at = |path: &str| local.path().join(path).to_str().unwrap().to_owned();
    let first = cid_of(&cluster.ctl_json(0, &["publish", "--replication=2", "photos", &at("old")]).await);

    let (new, notes) = (write(local.path(), "new.jpg", "new"), write(local.path(), "notes.txt", "second"));
    let mut roots = Vec::new();
    for (step, command) in [
        &["put", &new, "photos/2026"][..],
        &["put", &new, &notes, "photos"],
        &["put", "-r", &at("more"), "photos/"],
        &["mv", "photos/2026/a.jpg", "photos/best/"],
        &["rm", "photos/old.jpg", "photos/new.jpg"],
        &["cp", "photos@1/notes.txt", "photos/first.txt"],
        &["cp", "photos/best", "photos/more"],
        &["mkdir", "photos/empty/inner"],
    ]
    .into_iter()
    .enumerate()
    {
        roots.push(cid_of(&cluster.ctl_json(step % 3, &[&["files"], command].concat()).await));
        let seen = cluster.rest((step + 1) % 3).get("/names/photos").await.json();
        assert_eq!(cid_of(&seen), roots[step], "{command:?}");
    }

    let files = [("2026/new.jpg", "new"), ("notes.txt", "second"), ("first.txt", "first"), ("more/x/y", "y")];
    for (path, text) in files.into_iter().chain([("best/a.jpg", "a"), ("more/best/a.jpg", "a")]) {
        write(&local.path().join("expected"), path, text);
    }
    std::fs::create_dir_all(at("expected/empty/inner")).unwrap();
    let hashed =
        cluster.ctl_prints(0, &["add", "-Qr", "--only-hash", "--profile=unixfs-v1-2025", &at("expected")]).await;
    let last = roots.pop().unwrap();
    assert_eq!(last, hashed.trim());

    // The roots within the burst can be read, but are in no list.
    cluster.settle().await;
    let pins = cluster.rest(1).allocations().await;
    assert!(pins.len() == 2 && pins.contains_key(&first) && pins.contains_key(&last), "{:?}", pins.keys());
    assert_eq!(cluster.ctl_prints(0, &["pin", "ls", "--removed"]).await.trim(), "");
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(cluster.ctl_prints(2, &["cat", &format!("{}/new.jpg", roots[1])]).await, "new");
    assert_eq!(status_for_strangers(&cluster, &roots[1]).await, 200);

    let log = cluster.ctl_prints(0, &["files", "log", "photos/notes.txt"]).await;
    let log: Vec<Vec<&str>> = log.lines().map(|line| line.split_whitespace().step_by(2).collect()).collect();
    assert_eq!(log, [["photos@2", "changed"], ["photos@1", "added"]]);

    cluster.ctl_prints(0, &["name", "set", "photos", "--private"]).await;
    let file = cluster.ctl_prints(0, &["add", "-Q", "--only-hash", "--cid-version=1", &notes]).await.trim().to_owned();
    assert_hidden(&cluster, &[roots[1].clone(), last, file]).await;
    let (_, _, said) = cluster.run_ctl(0, &["publish", "--preserve-mtime", "photos", &at("old")]).await;
    assert!(said.contains("replaces the edits of version 2") && said.contains("--preserve-mtime"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_edits_on_all_peers_are_kept_and_survive_a_holder() {
    let cluster = TestCluster::start(3).await;
    cluster.ctl_prints(0, &["files", "mkdir", "shared"]).await;
    cluster.ctl_prints(0, &["name", "set", "shared", "--replication=2"]).await;
    // It is on one peer, so at least one holder must fetch it.
    let file = add(&cluster, &[1, 2], &["--replication=1"]).await;
    cluster.settle().await;
    names(&cluster, 0).edit(edit("shared", [put(&file, "first")])).await.unwrap();

    let cluster = &cluster;
    let edits =
        (0..30).map(async |at| names(cluster, at % 3).edit(edit("shared", [put(&file, &format!("d/{at}"))])).await);
    join_all(edits).await.into_iter().for_each(|edited| drop(edited.unwrap()));
    let rivals = (0..6).map(async |at| names(cluster, at % 3).edit(edit("shared", [put(&file, "once")])).await.is_ok());
    assert_eq!(join_all(rivals).await.into_iter().filter(|has_won| *has_won).count(), 1);

    cluster.ctl_prints(0, &["pin", "rm", "--no-status", &file]).await;
    let root = cid_of(&cluster.rest(0).get("/names/shared").await.json());
    let pins = cluster.rest(0).allocations().await;
    assert_eq!(pins.keys().collect::<Vec<_>>(), [&root]);
    let holder_id = pins[&root].allocations.as_ref().unwrap()[0].clone();
    let holder = cluster.index_of(&holder_id.parse().unwrap());
    cluster.peer(holder).service(ServiceKind::Connector).unwrap().stop().await;
    let other = (holder + 1) % 3;
    assert_eq!(cluster.ctl_prints(other, &["ls", "shared/d"]).await.lines().count(), 30);

    // Edits go on, and the name stays with its holders.
    let remove = || Change::Remove(Remove { path: "d".into(), is_recursive: true, may_be_missing: true });
    eventually("an edit", || async { names(cluster, other).edit(edit("shared", [remove()])).await.ok() }).await;
    let result = cid_of(&cluster.rest(other).get("/names/shared").await.json());
    let holders = cluster.rest(other).allocations().await.remove(&result).unwrap().allocations.unwrap();
    assert!(result != root && holders.contains(&holder_id), "{holders:?}");
    assert_eq!(cluster.ctl_prints(other, &["ls", "shared"]).await.lines().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_edits_name_their_cause_and_change_nothing() {
    let cluster = TestCluster::start(1).await;
    let local = tempfile::tempdir().unwrap();
    let file = write(local.path(), "index.html", "page");
    let folder = local.path().to_str().unwrap();
    cluster.ctl_prints(0, &["publish", "--site", "site", folder]).await;
    cluster.ctl_prints(0, &["publish", "waiting", folder]).await;
    cluster.ctl_prints(0, &["publish", "--no-wait", "waiting", &content::absent_cid(1).to_string()]).await;
    let secret = add(&cluster, &[1, 2], &["--private"]).await;
    let other = tempfile::tempdir().unwrap();
    let tax = write(other.path(), "tax", "secret");
    let tax_cid = cluster.ctl_prints(0, &["add", "-Q", "--wait", "--private", "--cid-version=1", &tax]).await;
    let before = cluster.rest(0).allocations().await.into_keys().collect::<Vec<_>>();

    let long = format!("site/{}", "x".repeat(256));
    for (arguments, cause) in [
        (&["put", &file, "other/"][..], "ctl files mkdir"),
        (&["put", &file, "waiting/"], "would discard this edit"),
        (&["put", folder, "site/"], "add -r"),
        (&["mkdir", "site/a/../b"], "the part . or .."),
        (&["mkdir", "site/a//b"], "an empty part"),
        (&["mkdir", &long], "at most 255"),
        (&["mkdir", "site/index.html/a"], "is no folder"),
        (&["mv", "site/index.html", "waiting/"], "two names"),
        (&["mv", "site/index.html", "site/index.html/a"], "into itself"),
        (&["rm", "site/index.html", "site/absent"], "does not exist"),
        (&["rm", "site/index.html"], "no files for visitors"),
        (&["rm", "site@1/index.html"], "cannot be changed"),
        (&["mv", "site/a/x", "site/b/x", "site/c/"], "two sources"),
        (&["put", &tax, "site/"], "--public"),
        (&["put", &tax, &file, "site/"], "--public"),
        (&["cp", &content::absent_cid(2).to_string(), "site/a"], "cannot be fetched"),
        (&["cp", &secret, "site/a"], "--public"),
        (&["cp", &piece_cid(1), "site/a"], "--public"),
    ] {
        let said = refusal(&cluster, &[&["files"], arguments].concat()).await;
        assert!(said.contains(cause), "{arguments:?}: {said}");
    }
    let many = names(&cluster, 0).edit(edit("site", vec![put(&secret, "a"); 1001])).await.unwrap_err();
    assert!(many.message().contains("at most 1000"), "{many}");
    assert_eq!(cluster.rest(0).allocations().await.into_keys().collect::<Vec<_>>(), before);

    assert_eq!(status_for_strangers(&cluster, tax_cid.trim()).await, 404);
    assert!(!cluster.ctl_prints(0, &["uploads", "ls"]).await.contains("tax"));

    cluster.ctl_prints(0, &["files", "cp", "--public", &secret, "site/a"]).await;
    eventually("the file", || async { (status_for_strangers(&cluster, &secret).await == 200).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_from_mkdir_is_private_and_keeps_times() {
    let cluster = TestCluster::start(1).await;
    let local = tempfile::tempdir().unwrap();
    let file = write(local.path(), "tax.pdf", "secret");
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
    std::fs::File::options().write(true).open(&file).unwrap().set_modified(time).unwrap();

    cluster.ctl_prints(0, &["files", "mkdir", "papers"]).await;
    let passing = cid_of(&cluster.ctl_json(0, &["files", "put", &file, "papers"]).await);
    let root = cid_of(&cluster.ctl_json(0, &["files", "mv", "papers/tax.pdf", "papers/2026/"]).await);
    let options = ["--only-hash", "--profile=unixfs-v1-2025", "--preserve-mtime"];
    let hashed = cluster.ctl_prints(0, &[&["add", "-Q", &file][..], &options].concat()).await.trim().to_owned();
    assert!(cluster.ctl_prints(0, &["ls", "papers/2026"]).await.contains(&hashed));

    cluster.ctl_prints(0, &["pin", "add", "--wait", &passing]).await;
    assert_hidden(&cluster, &[passing, root, hashed]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_pay_once_for_what_they_share() {
    let cluster = users::start(1).await;
    as_ann(&cluster, 0, &["user", "set", "bob", "--quota=4MB"], "").await;
    let as_bob = |arguments: &[&'static str], path: &str, last: &[&str]| {
        let all = [&["--basic-auth=bob:bob-password"], arguments, &[path], last].concat();
        all.into_iter().map(str::to_owned).collect::<Vec<String>>()
    };
    let run =
        async |arguments: Vec<String>| cluster.run_ctl(0, &Vec::from_iter(arguments.iter().map(String::as_str))).await;
    let wait_for_charge = async |expected: std::ops::Range<u64>| {
        eventually(&format!("a charge of {expected:?}"), || async {
            let usage =
                Request::line("GET /usage").header("Authorization", users::ANN).send(&cluster.peer(0).api).await;
            let usage = usage.unwrap().json();
            let bob = usage["users"].as_array().unwrap().iter().find(|user| user["name"] == "bob").unwrap();
            expected.contains(&bob["charged"].as_u64().unwrap()).then_some(())
        })
        .await;
    };

    let (local, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write(local.path(), "large", content::bytes(1, 3_000_000));
    for text in ["first", "second", "third"] {
        write(local.path(), "note", text);
        let (code, _, said) = run(as_bob(&["publish", "album"], local.path().to_str().unwrap(), &[])).await;
        assert_eq!(code, 0, "{text}: {said}");
        wait_for_charge(3_000_000..3_010_000).await;
    }

    let small = write(other.path(), "small", content::bytes(2, 600_000));
    let (code, _, said) = run(as_bob(&["files", "put"], &small, &["album"])).await;
    assert_eq!(code, 0, "{said}");
    wait_for_charge(3_600_000..3_610_000).await;
    let (code, _, said) =
        run(as_bob(&["files", "put"], &write(other.path(), "more", content::bytes(3, 600_000)), &["album"])).await;
    assert!(code != 0 && said.contains("quota exceeded"), "{said}");

    as_ann(&cluster, 0, &["user", "set", "bob", "--quota=1MB"], "").await;
    assert_ne!(run(as_bob(&["files", "mkdir"], "album/new", &[])).await.0, 0);
    assert_eq!(run(as_bob(&["files", "rm"], "album/large", &["album/small"])).await.0, 0);
    // The earlier versions still have the large file.
    wait_for_charge(3_000_000..3_010_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_and_diff_say_what_changes() {
    let cluster = TestCluster::start(1).await;
    let local = tempfile::tempdir().unwrap();
    let folder = local.path().to_str().unwrap();
    for (path, data) in [("large", content::bytes(1, 2_500_000)), ("other", content::bytes(2, 2_500_000))] {
        write(local.path(), path, data);
    }
    let small = write(local.path(), "small", "text");
    cluster.ctl_prints(0, &["publish", "--keep=2", "album", folder]).await;
    write(
        local.path(),
        "other",
        [content::bytes(2, 2_499_999), vec![!content::bytes(2, 2_500_000)[2_499_999]]].concat(),
    );
    cluster.ctl_prints(0, &["publish", "--preserve-mtime", "album", folder]).await;
    let (code, listed, _) = cluster.run_ctl(0, &["diff", "album@1", "album"]).await;
    assert_eq!((code, listed.as_str()), (3, "touched large\nchanged other\ntouched small\n"));

    let (_, _, said) = cluster.run_ctl(0, &["publish", "album", &small]).await;
    assert!(said.contains("3 of 3 files leave album") && said.contains("version 1 is unpinned"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_kubo_refuses_edits() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, Vec::new()).await;
    assert!(refusal(&cluster, &["files", "mkdir", "--public", "photos"]).await.contains("Kubo"));
    assert_eq!(cluster.rest(0).get("/names/photos").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_does_not_wait_for_a_frozen_holder() {
    let cluster = TestCluster::start(3).await;
    cluster.ctl_prints(0, &["files", "mkdir", "shared"]).await;
    cluster.ctl_prints(0, &["name", "set", "shared", "--replication=2"]).await;
    let root = cid_of(&cluster.ctl_json(0, &["files", "mkdir", "shared/first"]).await);
    let file = add(&cluster, &[1], &[]).await;
    cluster.settle().await;
    let holders = cluster.rest(0).allocations().await.remove(&root).unwrap().allocations.unwrap();
    let frozen = cluster.index_of(&holders[0].parse().unwrap());
    let connector = cluster.peer(frozen).service(ServiceKind::Connector).unwrap();

    let other = (frozen + 1) % 3;
    // A new connection to a frozen peer would fail by itself.
    cluster.ctl_prints(other, &["files", "cp", &file, "shared/early"]).await;

    connector.signal(Signal::STOP).unwrap();
    cluster.ctl_prints(other, &["files", "cp", &file, "shared/late"]).await;
    connector.signal(Signal::CONT).unwrap();
    assert!(cluster.ctl_prints(frozen, &["ls", "shared"]).await.contains("late"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_whose_only_holder_drains_is_edited_and_has_one_pin_for_its_burst() {
    let cluster = TestCluster::start(2).await;
    let local = tempfile::tempdir().unwrap();
    write(local.path(), "first", "first");
    let publish = ["publish", "--replication=1", "notes", local.path().to_str().unwrap()];
    let root = cid_of(&cluster.ctl_json(0, &publish).await);
    cluster.settle().await;
    let holder = cluster.rest(0).allocations().await.remove(&root).unwrap().allocations.unwrap().remove(0);
    cluster.ctl_prints(0, &["repin", "pause"]).await;
    cluster.ctl_prints(0, &["peers", "drain", &holder]).await;

    for number in 0..5 {
        let put = Request::new("PUT", &format!("/dav/notes/{number}")).body("text/plain", number.to_string());
        assert_eq!(put.send(&cluster.peer(0).api).await.unwrap().status, 201);
        // The published version, and the current one.
        assert_eq!(cluster.rest(0).allocations().await.len(), 2);
    }

    for (path, text) in [("notes/first", "first"), ("notes/4", "4")] {
        assert_eq!(cluster.ctl_prints(1, &["cat", path]).await, text);
    }
}
