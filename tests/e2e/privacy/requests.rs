//! How content becomes private and public, and what the commands say.

use pinfold_common::formats::json::AddedJson;
use pinfold_tests::router;
use std::sync::{Arc, Mutex};

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TestCluster, programs};
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::stored;
use serde_json::json;

use super::{add, ask_gateway, assert_hidden, is_served, piece_cid};
use crate::joining::join_with_variables;
use crate::notifications::Receiver;
use crate::space::EMBEDDED;
use crate::users::{self, BOB, EVE, as_ann};

/// Returns what `ctl` has said besides its result.
async fn notes(cluster: &TestCluster, arguments: &[&str]) -> String {
    let (code, _, notes) = cluster.run_ctl(0, arguments).await;
    assert_eq!(code, 0, "{arguments:?}: {notes}");
    notes
}

// guarantees: S18
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_changes_either_way_before_the_command_returns() {
    let cluster = TestCluster::start(3).await;
    let other = add(&cluster, &[3, 4], &["--replication=-1"]).await;
    let cid = add(&cluster, &[1, 2, 3], &["--replication=2", "--name=tax"]).await;
    assert!(is_served(&cluster, &piece_cid(1)).await);

    let said = notes(&cluster, &["pin", "add", "--no-status", "--private", &cid]).await;
    for part in ["was public until now", "at least 1 block", "has no users"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert_hidden(&cluster, &[cid.clone(), piece_cid(1)]).await;
    assert!(is_served(&cluster, &other).await && is_served(&cluster, &piece_cid(3)).await);
    for (flag, listed, left_out) in [("--private", &cid, &other), ("--public", &other, &cid)] {
        eventually("the list", || async {
            let list = cluster.ctl_prints(1, &["pin", "ls", flag]).await;
            (list.contains(listed) && !list.contains(left_out)).then_some(())
        })
        .await;
    }

    // Nothing becomes public by omission: not the same CID, a part of it, a pin with its name, or its successor.
    add(&cluster, &[1, 2, 3], &[]).await;
    assert_eq!(cluster.rest(1).post(&format!("/pins/{}", piece_cid(2))).await.status, 200);
    let same_name = add(&cluster, &[5, 6], &["--name=tax"]).await;
    let successor = add(&cluster, &[7, 8], &["--no-pin", "--private"]).await;
    cluster.ctl_prints(0, &["pin", "update", "--wait", &cid, &successor]).await;
    assert_hidden(&cluster, &[cid.clone(), piece_cid(2), same_name, successor]).await;

    notes(&cluster, &["pin", "add", "--no-status", "--public", &cid]).await;
    assert!(is_served(&cluster, &cid).await && is_served(&cluster, &piece_cid(1)).await);

    let silent = (cluster.leader(&[0, 1, 2]).await % 2) + 1;
    cluster.peer(silent).kill().await;
    let said = notes(&cluster, &["pin", "add", "--no-status", "--private", &cid]).await;
    assert!(said.contains(&format!("obey only when they are back: peer{silent}")), "{said}");
}

// guarantees: S18
#[tokio::test(flavor = "multi_thread")]
async fn privacy_is_inherited_from_uploads_removals_and_containing_pins() {
    let cluster = TestCluster::start(1).await;
    let unpinned = add(&cluster, &[1, 2], &["--private", "--no-pin"]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &unpinned]).await;
    assert!(!is_served(&cluster, &unpinned).await);

    cluster.ctl_prints(0, &["pin", "rm", "--wait", &unpinned]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &unpinned]).await;
    assert!(!is_served(&cluster, &unpinned).await);

    let part = add(&cluster, &[1], &[]).await;
    let public = add(&cluster, &[3], &[]).await;
    cluster.ctl_prints(0, &["pin", "update", "--wait", &public, &piece_cid(2)]).await;
    assert_hidden(&cluster, &[part, piece_cid(2)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn privacy_is_inherited_by_wrappers_and_by_parts_of_removed_pins() {
    let cluster = TestCluster::start(1).await;
    let removed = add(&cluster, &[1, 2], &["--private"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed]).await;
    cluster.settle().await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &piece_cid(1)]).await;
    assert!(!is_served(&cluster, &piece_cid(1)).await);

    let folder = tempfile::tempdir().unwrap();
    let [tax, note, other] = ["tax", "note", "other"].map(|name| {
        std::fs::write(folder.path().join(name), name).unwrap();
        folder.path().join(name).to_str().unwrap().to_owned()
    });
    let upload = async |arguments: &[&str]| {
        cluster.ctl_prints(0, &[&["add", "-Q", "--wait"], arguments].concat()).await.trim().to_owned()
    };
    let private = upload(&["--private", &tax]).await;
    assert!(!is_served(&cluster, &upload(&[&tax, &note]).await).await && !is_served(&cluster, &private).await);

    // An empty file is no secret.
    let empty = folder.path().join("empty").to_str().unwrap().to_owned();
    std::fs::write(&empty, "").unwrap();
    upload(&["--private", &empty, &tax]).await;
    assert!(is_served(&cluster, &upload(&[&other, &empty]).await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_many_pins_names_those_that_stay_public() {
    let cluster = TestCluster::start(1).await;
    let mut pieces: Vec<u64> = (1..=8).collect();
    for piece in &pieces {
        add(&cluster, &[*piece], &["--name=doc"]).await;
    }
    pieces.sort_by_key(|piece| piece_cid(*piece).parse::<cid::Cid>().unwrap().to_bytes());
    let public = add(&cluster, &pieces[1..], &[]).await;

    let said = notes(&cluster, &["pin", "set", "--filter=name=doc", "--private"]).await;
    assert_eq!(said.matches(&format!("the public pin {public} contains it")).count(), 5, "{said}");
    assert!(said.contains("2 further pins") && !said.contains(&piece_cid(pieces[0])), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_private_content_is_not_pinned_in_public_while_its_peer_is_down() {
    let cluster = TestCluster::start(3).await;
    let cid = add(&cluster, &[1, 2], &["--private", "--replication=1", "--allocations=peer2"]).await;
    add(&cluster, &[3, 4], &["--private", "--replication=2", "--allocations=peer0,peer1"]).await;
    cluster.settle().await;
    cluster.peer(2).service(ServiceKind::Connector).unwrap().stop().await;

    let refusal = cluster.rest(0).post(&format!("/pins/{}", piece_cid(1))).await;
    assert!(refusal.status >= 400 && refusal.text().contains("--public"), "{}", refusal.text());
    assert_eq!(cluster.rest(0).post("/pins/bafkqaaa?private=false").await.status, 200);

    // The peer still has the blocks. Other peers ask, because each one remembers its last result.
    for (peer, options) in [(1, &[][..]), (2, &["--purge"])] {
        cluster.ctl_prints(peer, &[&["pin", "rm", "--no-status", &cid], options].concat()).await;
        cluster.settle().await;
        let refusal = cluster.rest(peer).post(&format!("/pins/{}", piece_cid(1))).await;
        assert!(refusal.status >= 400 && refusal.text().contains("--public"), "{options:?}: {}", refusal.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_purged_private_content_is_not_pinned_in_public_while_one_of_its_peers_has_missed_the_purge() {
    let cluster = TestCluster::start(3).await;
    let cid = add(&cluster, &[1, 2], &["--private", "--replication=2", "--allocations=peer1,peer2"]).await;
    cluster.settle().await;
    cluster.peer(2).service(ServiceKind::Connector).unwrap().stop().await;
    cluster.ctl_prints(0, &["pin", "rm", "--no-status", "--purge", &cid]).await;
    eventually("the purge", || async { stored::intact(cluster.peer(1), &[1, 2]).is_empty() }).await;

    let refusal = cluster.rest(0).post(&format!("/pins/{}", piece_cid(1))).await;

    assert!(refusal.status >= 400 && refusal.text().contains("--public"), "{}", refusal.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_private_pin_is_not_pinned_in_public_while_its_new_holder_has_nothing() {
    let cluster = TestCluster::start(3).await;
    let cid = add(&cluster, &[1, 2], &["--private", "--replication=1", "--allocations=peer2"]).await;
    cluster.settle().await;
    cluster.peer(2).service(ServiceKind::Connector).unwrap().stop().await;
    cluster.ctl_prints(0, &["pin", "move", "--no-status", "--to=peer1", &cid]).await;
    let assert_refused = async |peer: usize| {
        let refusal = cluster.rest(peer).post(&format!("/pins/{}", piece_cid(1))).await;
        assert!(refusal.status >= 400 && refusal.text().contains("--public"), "{peer}: {}", refusal.text());
    };

    assert_refused(0).await;
    cluster.ctl_prints(1, &["pin", "rm", "--no-status", &cid]).await;
    cluster.settle().await;
    assert_refused(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_without_a_flag_go_on_if_all_private_content_has_a_peer_that_answers() {
    let cluster = TestCluster::start(3).await;
    add(&cluster, &[1, 2], &["--private", "--replication=2", "--allocations=peer1,peer2"]).await;
    let private = add(&cluster, &[3, 4], &["--private", "--replication=2", "--allocations=peer1,peer2"]).await;
    let public = add(&cluster, &[5, 6], &["--public", "--replication=1", "--allocations=peer2"]).await;
    for cid in [private, public] {
        cluster.ctl_prints(0, &["pin", "rm", &cid]).await;
    }
    cluster.settle().await;
    cluster.peer(2).service(ServiceKind::Connector).unwrap().stop().await;

    let other = format!("/pins/{}", piece_cid(9));
    eventually("a pin", || async { (cluster.rest(0).post(&other).await.status == 200).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_private_upload_or_of_a_pin_on_every_peer_is_not_published_while_its_peers_are_down() {
    let cluster = TestCluster::start(2).await;
    add(&cluster, &[1, 2], &["--private", "--replication=-1"]).await;
    let holder = format!("user-allocations={}&replication=1", cluster.peer(1).peer_id);
    let options = format!("{}&{holder}&private=true&no-pin=true", stored::AS_PIECES);
    assert_eq!(cluster.rest(0).add(&options, "file", &stored::file(&[3, 4])).await.status, 200);
    cluster.settle().await;

    for (peer, piece) in [(1, 3), (0, 1)] {
        cluster.peer(peer).service(ServiceKind::Connector).unwrap().stop().await;
        let refusal = cluster.rest(0).post(&format!("/pins/{}?replication=-1", piece_cid(piece))).await;
        assert!(refusal.status >= 400 && refusal.text().contains("--public"), "{piece}: {}", refusal.text());
    }
}

/// A cluster whose Kubo API fetches foreign content, and the CIDs for which it has asked its router.
struct Overheard {
    cluster: TestCluster,
    heard: Arc<Mutex<Vec<String>>>,
}

impl Overheard {
    async fn start(peers: u16) -> Overheard {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let recorder = heard.clone();
        let record = move |cid: &str| {
            recorder.lock().unwrap().push(cid.to_owned());
            None
        };
        let routers = json!([router::serve("application/json", record).await]);
        let settings = vec![("ipfs.routers", routers), ("api.ipfsproxy.content", json!("any"))];
        Overheard { cluster: TestCluster::start_with(peers, EMBEDDED, settings).await, heard }
    }

    /// Whether a read at the first peer asks the router.
    async fn is_asked_for(&self, cid: String) -> bool {
        let request = Request::new("POST", &format!("/api/v0/cat?timeout=3s&arg={cid}"));
        assert_ne!(request.send(&self.cluster.port(0, "api.ipfsproxy")).await.unwrap().status, 200);
        self.heard.lock().unwrap().contains(&cid)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_asks_no_router_while_the_peer_of_a_private_pin_is_down() {
    let overheard = Overheard::start(2).await;
    let cluster = &overheard.cluster;
    add(cluster, &[1, 2], &["--private", "--replication=1", "--allocations=peer1"]).await;
    cluster.settle().await;

    assert!(overheard.is_asked_for(piece_cid(9)).await);
    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;
    assert!(!overheard.is_asked_for(piece_cid(1)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_consensus_service_has_missed_the_first_private_pin_asks_no_router_for_it() {
    let overheard = Overheard::start(3).await;
    let cluster = &overheard.cluster;
    assert!(overheard.is_asked_for(piece_cid(9)).await);
    cluster.peer(0).service(ServiceKind::Consensus).unwrap().stop().await;
    cluster.leader(&[1, 2]).await;

    let options =
        format!("{}&user-allocations={}&replication=1&private=true", stored::AS_PIECES, cluster.peer(1).peer_id);
    let added = cluster.rest(1).add(&options, "file", &stored::file(&[1, 2])).await;
    assert_eq!(added.status, 200, "{}", added.text());
    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;

    assert!(!overheard.is_asked_for(piece_cid(1)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_over_rest_ends_when_the_peers_obey_and_says_who_can_read() {
    let cluster = TestCluster::start(2).await;
    for (piece, mode) in [(1, "true"), (2, "false")] {
        let cid = add(&cluster, &[piece], &["--replication=2"]).await;
        let query = format!("private=true&cid-version=1&stream-channels={mode}");
        let reply = cluster.rest(0).add(&query, "f", &stored::file(&[piece])).await;
        assert!(!is_served(&cluster, &cid).await);
        let entries: Vec<AddedJson> = if mode == "true" { reply.lines() } else { reply.parse() };
        assert_eq!((entries.len(), entries[0].cid.as_ref()), (1, Some(&cid)));
        assert!(entries[0].warnings.concat().contains("has no users"), "{}", reply.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unpinned_version_of_a_private_name_comes_back_private() {
    for command in ["restore", "add"] {
        let cluster = TestCluster::start(1).await;
        let first = add(&cluster, &[1], &["--no-pin"]).await;
        cluster.ctl_prints(0, &["publish", "tax", &first]).await;
        cluster.ctl_prints(0, &["name", "rm", "--force", "tax"]).await;
        eventually("the removal", || async { cluster.rest(0).allocations().await.is_empty().then_some(()) }).await;
        cluster.ctl_prints(0, &["publish", "--private", "tax", "bafkqaaa"]).await;

        cluster.ctl_prints(0, &["pin", command, "--wait", &first]).await;
        assert!(cluster.ctl_prints(0, &["pin", "ls", &first]).await.contains("Private"), "{command}");
        eventually("the hiding", || async { (!is_served(&cluster, &first).await).then_some(()) }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_gets_only_public_cids() {
    let (webhook, url) = Receiver::start().await;
    let (private, public) = (piece_cid(1), piece_cid(2));

    let settings = vec![("monitor.notify_url", json!(url)), ("monitor.notify_after", json!("1s"))];
    let cluster = TestCluster::start_with(1, EMBEDDED, settings).await;
    add(&cluster, &[1], &["--private"]).await;
    add(&cluster, &[2], &[]).await;

    // The failure of a backup names its target.
    let target = format!("backup.target=/dev/null/{private}/{public}");
    let arguments = ["--set", &target, "--set", "backup.target_interval=2s"];
    let _peer = join_with_variables(&cluster, &arguments, Vec::new()).await;
    webhook.wait_for("Alert", &format!("CID>/{public}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_version_of_a_private_name_is_private() {
    let cluster = TestCluster::start(1).await;
    let (folder, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (path, backups) = (folder.path().to_str().unwrap(), backups.path().to_str().unwrap());
    std::fs::write(folder.path().join("a"), "first").unwrap();
    let first = cluster.ctl_json(0, &["publish", "tax", path]).await["cid"].as_str().unwrap().to_owned();
    cluster.ctl_prints(0, &["backup", "push", backups]).await;
    cluster.ctl_prints(0, &["name", "rm", "--force", "tax"]).await;
    eventually("the removal", || async { cluster.rest(0).allocations().await.is_empty().then_some(()) }).await;
    cluster.ctl_prints(0, &["publish", "--private", "tax", "bafkqaaa"]).await;

    cluster.ctl_prints(0, &["backup", "restore", "--force", backups]).await;
    cluster.settle().await;
    assert!(cluster.ctl_prints(0, &["pin", "ls", &first]).await.contains("Private"));
    assert!(!is_served(&cluster, &first).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_name_looks_like_none_and_covers_all_versions() {
    let cluster = TestCluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let mut versions = Vec::new();
    for text in ["first", "second"] {
        std::fs::write(folder.path().join("index.html"), text).unwrap();
        versions.push(cluster.ctl_json(0, &["publish", "tax", path]).await["cid"].as_str().unwrap().to_owned());
    }
    let page = async |name: &str| {
        let reply = ask_gateway(&cluster, 0, Request::line("GET /").header("Host", &format!("{name}.localhost"))).await;
        (reply.status, reply.text().replace(name, "NAME"))
    };
    eventually("the site", || async { (page("tax").await.0 == 200).then_some(()) }).await;

    assert!(notes(&cluster, &["name", "set", "tax", "--private"]).await.contains("was public until now"));
    assert_eq!(page("tax").await, page("vat").await);
    std::fs::write(folder.path().join("index.html"), "third").unwrap();
    versions.push(cluster.ctl_json(0, &["publish", "tax", path]).await["cid"].as_str().unwrap().to_owned());
    assert_hidden(&cluster, &versions).await;
    assert_ne!(cluster.run_ctl(0, &["name", "set", "tax", "--domain=tax.example"]).await.0, 0);
    assert_ne!(cluster.run_ctl(0, &["publish", "--preview", "--public", "tax", "bafkqaaa"]).await.0, 0);

    cluster.ctl_prints(0, &["publish", "blog", "bafkqaaa"]).await;
    let (code, _, refusal) = cluster.run_ctl(0, &["publish", "blog", &versions[2]]).await;
    assert!(code != 0 && refusal.contains("--public"), "{refusal}");
    assert_hidden(&cluster, &versions).await;
    cluster.ctl_prints(0, &["publish", "--public", "blog", &versions[2]]).await;
    assert!(is_served(&cluster, &versions[2]).await && !is_served(&cluster, &versions[1]).await);
    assert!(notes(&cluster, &["name", "set", "tax", "--public"]).await.contains("All versions"));
    assert!(is_served(&cluster, &versions[1]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_covers_clients_that_cannot_ask() {
    let settings = vec![("cluster.private_by_default", json!(true))];
    let cluster = users::with_users(TestCluster::start_with(1, EMBEDDED, settings).await).await;
    as_ann(&cluster, 0, &["user", "set", "eve", "--default-privacy=public"], "").await;
    let proxy = cluster.port(0, "api.ipfsproxy");
    let store = async |user: &str, call: &str, piece: u64| {
        let data = stored::file(&[piece]);
        let request = Request::new("POST", &format!("/api/v0/{call}")).header("Authorization", user);
        let reply = request.multipart(&[Part::file("f", &data)]).send(&proxy).await.unwrap();
        assert_eq!(reply.status, 200, "{}", reply.text());
        piece_cid(piece)
    };

    for (piece, call) in (1..).zip(["add?cid-version=1", "add?cid-version=1&pin=false", "block/put"]) {
        assert!(!is_served(&cluster, &store(BOB, call, piece).await).await, "{call}");
        assert!(is_served(&cluster, &store(EVE, call, piece + 10).await).await, "{call}");
    }

    // A pin is public if any of its requests is.
    let cid = store(BOB, "add?cid-version=1", 11).await;
    let request = Request::new("POST", &format!("/pins/{cid}?private=true")).header("Authorization", BOB);
    let reply = request.send(&cluster.peer(0).api).await.unwrap();
    assert!(reply.header("x-privacy-warning").concat().contains("eve has a public pin"), "{:?}", reply.headers);
    assert!(is_served(&cluster, &cid).await);
    users::ctl(&cluster, 0, &["--basic-auth=eve:eve-password", "pin", "rm", "--no-status", &cid], "").await;
    eventually("the end of the public pin", || async { (!is_served(&cluster, &cid).await).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_write_private_pins_in_a_form_of_their_own() {
    let cluster = TestCluster::start(1).await;
    add(&cluster, &[1], &["--private"]).await;
    add(&cluster, &[2], &[]).await;
    let with_cid = |export: &str| export.lines().filter(|line| !line.starts_with("{\"private_pin\":")).count();

    let (_, export, said) = cluster.run_ctl(0, &["state", "export"]).await;
    assert!(with_cid(&export) == 1 && said.contains("1 private pin in a form"), "{export}{said}");
    let (_, export, said) = cluster.run_ctl(0, &["state", "export", "--without-privacy"]).await;
    assert!(
        with_cid(&export) == 2 && !export.contains("private") && said.contains("makes them public"),
        "{export}{said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_kubo_refuses_before_it_stores_a_byte() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, Vec::new()).await;
    let data = stored::file(&[1]);
    let reply = cluster.rest(0).add("private=true&cid-version=1&stream-channels=false", "f", &data).await;
    assert!(reply.status >= 400 && reply.text().contains("Kubo"), "{}", reply.text());
    for arguments in [&["pin", "add", "--private", "bafkqaaa"][..], &["publish", "--private", "tax", "bafkqaaa"]] {
        let (code, _, refusal) = cluster.run_ctl(0, arguments).await;
        assert!(code != 0 && refusal.contains("Kubo"), "{refusal}");
    }
    assert_eq!(cluster.rest(0).post("/pins/bafkqaaa?private=true").await.status, reply.status);
    assert!(cluster.rest(0).allocations().await.is_empty());
    let stat = Request::new("POST", &format!("/api/v0/block/stat?offline=true&arg={}", piece_cid(1)));
    assert_ne!(stat.send(&cluster.port(0, "api.ipfsproxy")).await.unwrap().status, 200);

    let export = tempfile::NamedTempFile::new().unwrap();
    let other = TestCluster::start(1).await;
    add(&other, &[1], &["--private"]).await;
    std::fs::write(&export, other.ctl_prints(0, &["state", "export"]).await).unwrap();
    cluster.peer(0).stop().await;
    let mut import = std::process::Command::new(programs().path("consensus-svc").unwrap());
    import.arg("--config").arg(&cluster.peer(0).folder).args(["state", "import", "--force"]).arg(export.path());
    let refusal = import.output().unwrap();
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("--without-privacy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_arrives_before_consensus_has_started_inherits_privacy_too() {
    let cluster = TestCluster::start(1).await;
    add(&cluster, &[1, 2], &["--private"]).await;
    let peer = cluster.peer(0);
    peer.stop().await;
    for kind in [ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway] {
        peer.service(kind).unwrap().resume().await;
    }
    eventually("the API", || async { Request::line("GET /health").send(&peer.api).await.is_ok() }).await;
    let part = piece_cid(1);
    let pin = || async { Request::line(&format!("POST /pins/{part}")).send(&peer.api).await.unwrap() };

    let (early, ()) = tokio::join!(pin(), peer.service(ServiceKind::Consensus).unwrap().resume());

    if early.status != 200 {
        eventually("the pin", || async { pin().await.status == 200 }).await;
    }
    let listed = cluster.ctl_prints(0, &["pin", "ls", &part]).await;
    assert!(listed.to_lowercase().contains("private"), "{listed}");
}
