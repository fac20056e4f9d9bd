//! What becomes of the content that a restored pinset lacks, or asks less of.

mod leaving;
mod uploads;

use std::path::Path;

use pinfold_common::machine::member::REJOINED_FILE;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::consensus::decide_call::Call;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::{DecideCall, ReportPrivateCall, WatchCall};
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{TIMEOUT, TestCluster, internal_channel, programs};
use pinfold_tests::{process, stored};

use super::{Machine, copy_folder, ctl, ctl_prints, invite, start, upload_to, wait_for_text, wait_until_ready};

/// Returns the ID of a new state backup of the first peer.
async fn save_pinset(cluster: &TestCluster) -> String {
    let created = cluster.ctl_prints(0, &["backup", "create"]).await;
    created.split(" | ").next().unwrap().to_owned()
}

async fn restore_pinset(cluster: &TestCluster, backup: &str) {
    cluster.peer(0).stop().await;
    restore_and_start(cluster, backup).await;
}

async fn restore_on_new_machine(cluster: &TestCluster, backup: &str) {
    lose_machine(cluster).await;
    restore_and_start(cluster, backup).await;
}

/// The first peer loses its state, and keeps its keys, its saved pinsets and its data disk.
async fn lose_machine(cluster: &TestCluster) {
    let peer = cluster.peer(0);
    peer.stop().await;
    for state in ["raft", "tracker", "gateway", "monitor"] {
        std::fs::remove_dir_all(peer.folder.join(state)).unwrap();
    }
    std::fs::remove_file(peer.folder.join("member.json")).unwrap();
}

fn remove_index(peer_folder: &Path) {
    for file in stored::files_below(&peer_folder.join("ipfs")) {
        if file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("store.db")) {
            std::fs::remove_file(file).unwrap();
        }
    }
}

async fn restore_and_start(cluster: &TestCluster, backup: &str) {
    let peer = cluster.peer(0);
    ctl_prints(&peer.folder, &["backup", "restore", "--force", backup]).await;
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_becomes_private_hides_the_version_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let first = &cluster.peer(0).folder;
    ctl_prints(first, &["files", "mkdir", "--public", "album/first"]).await;
    let backup = save_pinset(&cluster).await;
    let edited = ctl_prints(first, &["files", "mkdir", "album/second"]).await;
    let lost = edited.split_whitespace().find(|word| word.starts_with("bafy")).unwrap();
    crate::pinning::settled(&cluster, 0, lost, 1).await;
    restore_pinset(&cluster, &backup).await;
    wait_for_text(first, &["approve"], lost).await;

    ctl_prints(first, &["name", "set", "--private", "album"]).await;

    let gateway = cluster.port(0, "ipfs.gateway");
    let status = async || Request::line(&format!("GET /ipfs/{lost}?format=raw")).send(&gateway).await.unwrap().status;
    eventually("the refusal", || async { progress(status().await) == 404 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_held_private_pin_is_not_pinned_in_public_while_its_peer_is_down() {
    let cluster = start(1).await;
    let first = &cluster.peer(0).folder;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &["--private"]).await;
    restore_pinset(&cluster, &backup).await;
    wait_for_text(first, &["approve"], &lost).await;
    let second = Machine::init(&["--join", &invite(&cluster, &[]).await]).await;
    let _running = second.start();
    wait_until_ready(&second.folder).await;

    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    let (code, refusal) = ctl(&second.folder, &["pin", "add", "--no-status", &crate::privacy::piece_cid(1)]).await;
    assert!(code != 0 && refusal.contains("--public"), "{refusal}");

    // After the approval and a collection, the peer has nothing that only it knows.
    connector.resume().await;
    wait_for_text(first, &["approve"], &lost).await;
    ctl_prints(first, &["approve", "--all"]).await;
    eventually("the report", || async {
        ctl(first, &["ipfs", "gc"]).await;
        progress(with_unlisted_private(&cluster).await).is_empty()
    })
    .await;
    connector.stop().await;
    let other = ["pin", "add", "--no-status", "--replication=1", &crate::privacy::piece_cid(9)];
    eventually("a pin", || async { progress(ctl(&second.folder, &other).await).0 == 0 }).await;
}

/// Runs a command of `consensus-svc state` on the stopped first peer, and starts that peer.
async fn change_state(cluster: &TestCluster, arguments: &[&str]) {
    let peer = cluster.peer(0);
    let mut command = std::process::Command::new(programs().path("consensus-svc").unwrap());
    process::run(command.arg("--config").arg(&peer.folder).arg("state").args(arguments));
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
}

/// Adds a file of two blocks. Returns the CID and the content.
async fn add_file(cluster: &TestCluster, options: &[&str]) -> (String, Vec<u8>) {
    add_file_at(&cluster.peer(0).folder, options).await
}

async fn add_file_at(folder: &Path, options: &[&str]) -> (String, Vec<u8>) {
    let local = tempfile::tempdir().unwrap();
    let path = local.path().join("file");
    let content = stored::file(&[1, 2]);
    std::fs::write(&path, &content).unwrap();
    let add = [&["add", "-Q", "--wait", path.to_str().unwrap()], options, &stored::PIECE_ARGUMENTS[..]].concat();
    let added = ctl_prints(folder, &add).await;
    let cid = added.split_whitespace().find(|word| word.starts_with("bafy") || word.starts_with("Qm")).unwrap();
    (cid.to_owned(), content)
}

/// Adds a file, and restores an earlier pinset. Returns the CID and the content.
async fn lose_by_restore(cluster: &TestCluster, privacy: &str) -> (String, Vec<u8>) {
    let backup = save_pinset(cluster).await;
    let (lost, content) = add_file(cluster, &[privacy]).await;
    restore_pinset(cluster, &backup).await;
    wait_for_text(&cluster.peer(0).folder, &["approve"], &lost).await;
    (lost, content)
}

/// Removes a pin of the file from [`add_file`], and checks that its blocks wait for an approval.
async fn assert_removal_is_held(cluster: &TestCluster, cid: &str) {
    let first = &cluster.peer(0).folder;
    ctl_prints(first, &["pin", "rm", "--no-status", cid]).await;
    wait_for_text(first, &["approve"], cid).await;
    ctl_prints(first, &["ipfs", "gc"]).await;
    assert_eq!(stored::intact(cluster.peer(0), &[1, 2]), [1, 2]);
}

async fn is_listed_as_private(cluster: &TestCluster, cid: &str) -> bool {
    ctl_prints(&cluster.peer(0).folder, &["pin", "ls", cid]).await.to_lowercase().contains("private")
}

#[tokio::test(flavor = "multi_thread")]
async fn one_lost_pin_among_many_waits_for_approval() {
    let cluster = start(1).await;
    for piece in 10..31 {
        upload_to(&cluster, &[0], piece).await;
    }

    lose_by_restore(&cluster, "--public").await;

    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(stored::intact(cluster.peer(0), &[1, 2]), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_is_direct_again_keeps_its_other_blocks() {
    let cluster = start(1).await;
    let (cid, _) = add_file(&cluster, &[]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &cid]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=direct", &cid]).await;
    let backup = save_pinset(&cluster).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=recursive", &cid]).await;

    restore_pinset(&cluster, &backup).await;

    crate::pinning::settled(&cluster, 0, &cid, 1).await;
    assert_removal_is_held(&cluster, &cid).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_private_copy_counts_as_unlisted_if_the_restored_pin_is_on_another_peer() {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    let (cid, _) = add_file(&cluster, &["--private", "--replication=1", "--allocations=peer0"]).await;
    let backup = save_pinset(&cluster).await;
    ctl_prints(first, &["pin", "rm", "--wait", &cid]).await;
    ctl_prints(first, &["pin", "add", "--wait", "--private", "--replication=1", "--allocations=peer1", &cid]).await;
    restore_and_rejoin(&cluster, &backup).await;
    wait_for_text(first, &["approve"], &cid).await;
    let second = cluster.peer(1).peer_id.to_bytes();

    // Both peers check at the same interval. The first one has nothing unlisted, and is marked again to pass the time.
    let space = SpaceClient::new(internal_channel(cluster.peer(0), ServiceKind::Consensus));
    let own = cluster.peer(0).peer_id.to_bytes();
    for _ in 0..3 {
        eventually("the report", || async {
            ctl(first, &["ipfs", "gc"]).await;
            !progress(with_unlisted_private(&cluster).await).contains(&own)
        })
        .await;
        let mark = Call::ReportPrivate(ReportPrivateCall { peer_id: own.clone(), has_unlisted: true });
        space.clone().decide(DecideCall { call: Some(mark) }).await.unwrap();
    }

    assert!(with_unlisted_private(&cluster).await.contains(&second));
}

async fn with_unlisted_private(cluster: &TestCluster) -> Vec<Vec<u8>> {
    let mut peers = PeersClient::new(internal_channel(cluster.peer(0), ServiceKind::Consensus));
    let mut views = peers.watch(WatchCall {}).await.unwrap().into_inner();
    views.message().await.unwrap().unwrap().with_unlisted_private
}

/// Restores a pinset on the first peer, and lets the second one rejoin.
async fn restore_and_rejoin(cluster: &TestCluster, backup: &str) {
    cluster.settle().await;
    cluster.peer(1).stop().await;
    restore_pinset(cluster, backup).await;
    rejoin_second(cluster).await;
}

async fn rejoin_second(cluster: &TestCluster) {
    let second = cluster.peer(1);
    ctl_prints(&second.folder, &["rejoin", "--force", &invite(cluster, &[]).await]).await;
    second.resume().await;
    wait_until_ready(&second.folder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_expires_again_is_not_deleted_without_approval() {
    let cluster = start(1).await;
    let (cid, _) = add_file(&cluster, &["--expire-in=1h"]).await;
    let backup = save_pinset(&cluster).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--expire-in=never", &cid]).await;

    restore_pinset(&cluster, &backup).await;

    crate::pinning::settled(&cluster, 0, &cid, 1).await;
    assert_removal_is_held(&cluster, &cid).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_does_not_end_a_held_pin_on_the_disk_of_a_lost_machine() {
    let cluster = start(1).await;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &[]).await;
    restore_on_new_machine(&cluster, &backup).await;
    wait_for_text(&cluster.peer(0).folder, &["approve"], &lost).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=direct", &lost]).await;

    assert_removal_is_held(&cluster, &lost).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_pin_on_the_disk_of_a_lost_machine_is_private_when_it_is_pinned_again() {
    let cluster = start(1).await;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &["--private"]).await;
    restore_on_new_machine(&cluster, &backup).await;
    wait_for_text(&cluster.peer(0).folder, &["approve"], &lost).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", &lost]).await;

    assert!(is_listed_as_private(&cluster, &lost).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_private_pin_on_the_disk_of_a_lost_machine_is_private_when_it_is_pinned_again() {
    let cluster = start(1).await;
    let backup = save_pinset(&cluster).await;
    let (removed, _) = add_file(&cluster, &["--private"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed]).await;
    restore_on_new_machine(&cluster, &backup).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", &removed]).await;

    assert!(is_listed_as_private(&cluster, &removed).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_has_lost_its_index_and_its_machine_keeps_its_content_and_keeps_it_private() {
    let cluster = start(1).await;
    let first = &cluster.peer(0).folder;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &["--private"]).await;
    lose_machine(&cluster).await;
    remove_index(first);
    restore_and_start(&cluster, &backup).await;

    wait_for_text(first, &["ipfs", "gc", "--local"], "drop-inherited").await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &lost]).await;

    assert!(is_listed_as_private(&cluster, &lost).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_pin_that_exceeds_the_quota_keeps_its_content_when_it_is_pinned_again() {
    let cluster = crate::users::with_users(start(1).await).await;
    let first = &cluster.peer(0).folder;
    let (ann, bob) = ("--basic-auth=ann:ann-password", "--basic-auth=bob:bob-password");
    ctl_prints(first, &["user", "set", "bob", "--quota=1kB"]).await;
    let backup = ctl_prints(first, &["backup", "create"]).await;
    ctl_prints(first, &["user", "set", "bob", "--quota=1GB"]).await;
    let local = tempfile::NamedTempFile::new().unwrap();
    let pieces: Vec<u64> = (1..=200).collect();
    std::fs::write(local.path(), stored::file(&pieces)).unwrap();
    let add = [&[bob, "add", "-Q", "--wait", local.path().to_str().unwrap()], &stored::PIECE_ARGUMENTS[..]].concat();
    let lost =
        eventually("the larger quota", || async { cluster.run_ctl(0, &add).await.1.lines().next().map(str::to_owned) })
            .await;
    restore_pinset(&cluster, backup.split(" | ").next().unwrap()).await;
    wait_for_text(first, &["approve"], &lost).await;

    cluster.ctl_prints(0, &[bob, "pin", "add", "--no-status", &lost]).await;

    let has_ended = |status: String| status.contains("PINNED") || status.contains("quota");
    eventually("the end of the attempt", || async { has_ended(ctl_prints(first, &["status", &lost]).await) }).await;
    cluster.ctl_prints(0, &[ann, "ipfs", "gc"]).await;
    assert!(stored::has_all(cluster.peer(0), &pieces));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_on_a_new_machine_keeps_a_removed_private_pin_private() {
    let cluster = start(1).await;
    let first = &cluster.peer(0).folder;
    upload_to(&cluster, &[0], 3).await;
    let export = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(export.path(), cluster.ctl_prints(0, &["state", "export"]).await).unwrap();
    let (removed, _) = add_file(&cluster, &["--private"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed]).await;
    lose_machine(&cluster).await;
    change_state(&cluster, &["import", "--force", export.path().to_str().unwrap()]).await;

    ctl_prints(first, &["pin", "add", "--wait", &removed]).await;

    assert!(is_listed_as_private(&cluster, &removed).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_can_be_undone_after_a_recovery() {
    let cluster = start(1).await;
    let (removed, _) = add_file(&cluster, &["--private"]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed]).await;
    cluster.peer(0).stop().await;
    change_state(&cluster, &["recover", "--force"]).await;

    cluster.ctl_prints(0, &["pin", "restore", "--wait", &removed]).await;

    assert!(is_listed_as_private(&cluster, &removed).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_on_a_peer_that_was_down_publishes_no_private_content_of_one_that_rejoins() {
    for has_public_removal in [false, true] {
        let cluster = start(3).await;
        let (first, second) = (&cluster.peer(0).folder, &cluster.peer(1).folder);
        let on_second = ["--replication=1", "--allocations=peer1"];
        if has_public_removal {
            let (cid, _) = add_file(&cluster, &on_second).await;
            ctl_prints(first, &["pin", "rm", "--wait", &cid]).await;
        }
        cluster.settle().await;
        cluster.peer(0).stop().await;
        cluster.leader(&[1, 2]).await;
        let (cid, _) = add_file_at(second, &[&on_second[..], &["--private"]].concat()).await;
        if !has_public_removal {
            ctl_prints(second, &["pin", "rm", "--no-status", &cid]).await;
            eventually("the unpin", || async { !ctl(second, &["status", &cid]).await.1.contains("UNPIN_QUEUED") })
                .await;
        }
        cluster.peer(1).stop().await;
        cluster.peer(2).stop().await;
        change_state(&cluster, &["recover", "--force"]).await;
        ctl_prints(second, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
        cluster.peer(1).resume().await;
        wait_until_ready(second).await;
        eventually("the comparison", || async { !second.join(REJOINED_FILE).exists() }).await;

        ctl_prints(second, &["pin", "add", "--no-status", "--replication=1", &cid]).await;

        let listed = ctl_prints(second, &["pin", "ls", &cid]).await;
        assert!(listed.to_lowercase().contains("private"), "{has_public_removal}: {listed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_keeps_no_purge_that_the_peers_would_repeat() {
    let cluster = start(1).await;
    let (purged, _) = add_file(&cluster, &[]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", "--purge", &purged]).await;
    assert!(cluster.ctl_prints(0, &["pin", "ls", "--removed"]).await.contains(&purged));
    cluster.peer(0).stop().await;

    change_state(&cluster, &["recover", "--force"]).await;

    assert!(!cluster.ctl_prints(0, &["pin", "ls", "--removed"]).await.contains(&purged));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_pin_on_the_disk_of_a_lost_machine_is_public_when_it_is_pinned_again() {
    let cluster = start(1).await;
    let backup = save_pinset(&cluster).await;
    let (lost, _) = add_file(&cluster, &[]).await;
    restore_on_new_machine(&cluster, &backup).await;
    wait_for_text(&cluster.peer(0).folder, &["approve"], &lost).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", &lost]).await;

    assert!(!is_listed_as_private(&cluster, &lost).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_public_root_of_a_lost_private_pin_does_not_make_the_next_pin_public() {
    for is_root_removed in [false, true] {
        let cluster = start(1).await;
        let (lost, content) = lose_by_restore(&cluster, "--private").await;
        let cluster = crate::users::with_users(cluster).await;
        let first = &cluster.peer(0).folder;
        let as_user = async |login: &str, arguments: &[&str]| {
            ctl_prints(first, &[&["--basic-auth", login], arguments, &[lost.as_str()]].concat()).await;
        };
        as_user("bob:bob-password", &["pin", "add", "--wait", "--public", "--mode=direct"]).await;
        if is_root_removed {
            as_user("bob:bob-password", &["pin", "rm", "--no-status"]).await;
            wait_for_text(first, &["approve"], &lost).await;
        }

        as_user("eve:eve-password", &["pin", "add", "--wait"]).await;

        let gateway = cluster.port(0, "ipfs.gateway");
        let reply = Request::line(&format!("GET /ipfs/{lost}")).send(&gateway).await;
        assert!(!reply.is_ok_and(|reply| reply.body == content), "{is_root_removed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_pin_that_a_restore_has_lost_is_private_when_it_is_pinned_again() {
    let cluster = start(1).await;
    let (lost, _) = lose_by_restore(&cluster, "--private").await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", &lost]).await;

    assert!(is_listed_as_private(&cluster, &lost).await);
    let request = Request::line(&format!("GET /ipfs/{lost}?format=raw"));
    assert_eq!(request.send(&cluster.port(0, "ipfs.gateway")).await.unwrap().status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_private_pin_is_private_when_it_is_pinned_again_after_a_rebuild_of_the_index() {
    let cluster = start(1).await;
    let peer = cluster.peer(0);
    let (lost, _) = lose_by_restore(&cluster, "--private").await;
    peer.stop().await;
    remove_index(&peer.folder);
    peer.resume().await;
    wait_until_ready(&peer.folder).await;

    // The request is refused while the rebuild runs.
    eventually("the pin", || async { progress(cluster.run_ctl(0, &["pin", "add", "--wait", &lost]).await).0 == 0 })
        .await;

    assert!(is_listed_as_private(&cluster, &lost).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_request_of_a_tenant_that_a_restore_has_lost_is_private_when_it_is_made_again() {
    let cluster = crate::users::start(1).await;
    let first = &cluster.peer(0).folder;
    crate::users::as_ann(&cluster, 0, &["user", "add", "--role=tenant", "tom"], "tom-password").await;
    let tom = "--basic-auth=tom:tom-password";
    let (cid, _) = add_file(&cluster, &["--private", "--basic-auth=bob:bob-password"]).await;
    let backup = ctl_prints(first, &["backup", "create"]).await;
    add_file(&cluster, &["--private", tom]).await;
    cluster.settle_as("ann:ann-password").await;
    restore_pinset(&cluster, backup.split(" | ").next().unwrap()).await;
    cluster.settle_as("ann:ann-password").await;

    ctl_prints(first, &[tom, "pin", "add", "--wait", &cid]).await;

    assert!(ctl_prints(first, &[tom, "pin", "ls", &cid]).await.to_lowercase().contains("private"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_neither_ends_nor_publishes_the_rest_of_a_pin_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let (lost, content) = lose_by_restore(&cluster, "--public").await;
    let gateway = cluster.port(0, "ipfs.gateway");
    let request = || Request::line(&format!("GET /ipfs/{lost}"));
    let is_whole = async || request().send(&gateway).await.is_ok_and(|reply| reply.body == content);

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=direct", &lost]).await;
    eventually("the refusal", || async { !is_whole().await }).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--public", "--mode=recursive", &lost]).await;
    eventually("the whole file", || async { is_whole().await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_pin_shows_only_the_root_of_a_private_pin_that_a_restore_has_lost() {
    let cluster = start(1).await;
    let (lost, content) = lose_by_restore(&cluster, "--private").await;
    let cluster = crate::users::with_users(cluster).await;
    let first = &cluster.peer(0).folder;
    let gateway = cluster.port(0, "ipfs.gateway");
    let get = async |query: &str| Request::line(&format!("GET /ipfs/{lost}{query}")).send(&gateway).await;
    let is_whole = async || get("").await.is_ok_and(|reply| reply.body == content);
    let pin = ["--basic-auth", "bob:bob-password", "pin", "add", "--wait", "--public", &lost];

    ctl_prints(first, &[&pin[..], &["--mode=direct"]].concat()).await;
    eventually("the root", || async { progress(get("?format=raw").await.unwrap().status) == 200 }).await;
    assert!(!is_whole().await);

    ctl_prints(first, &[&pin[..], &["--mode=recursive"]].concat()).await;
    eventually("the whole file", || async { is_whole().await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_purge_of_one_user_spares_what_a_restore_has_lost_on_a_peer_that_rejoins() {
    let cluster = start(2).await;
    let (first, second) = (&cluster.peer(0).folder, &cluster.peer(1).folder);
    let backup = save_pinset(&cluster).await;
    let only = upload_to(&cluster, &[1], 1).await;
    let unwanted = upload_to(&cluster, &[1], 2).await;
    cluster.peer(1).stop().await;
    restore_pinset(&cluster, &backup).await;
    ctl_prints(second, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    cluster.peer(1).resume().await;
    wait_for_text(first, &["approve"], "2 unpins").await;
    wait_until_ready(second).await;
    let cluster = crate::users::with_users(cluster).await;
    let first = &cluster.peer(0).folder;

    let holder = cluster.peer(0).peer_id.to_string();
    let pin = ["pin", "add", "--no-status", "--mode=direct", "--replication=1", "--allocations", &holder];
    for (login, cid) in [("bob:bob-password", &only), ("ann:ann-password", &unwanted)] {
        ctl_prints(first, &[&["--basic-auth", login][..], &pin, &[cid.as_str()]].concat()).await;
        ctl_prints(first, &["--basic-auth", login, "pin", "rm", "--no-status", "--purge", cid]).await;
    }

    let left = || stored::intact(cluster.peer(1), &[1, 2]);
    eventually("the purge of the administrator", || async { !progress(left()).contains(&2) }).await;
    assert_eq!(left(), [1]);
    assert!(ctl_prints(first, &["approve"]).await.contains(&only));
    let removal = ctl_prints(first, &["peers", "rm", "--force", "peer1"]).await;
    assert!(removal.contains("warning") && removal.contains("for approval"), "{removal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_disk_of_a_restored_peer_belongs_to_the_restored_cluster() {
    let cluster = start(1).await;
    let peer = cluster.peer(0);
    let cid = upload_to(&cluster, &[0], 1).await;
    restore_pinset(&cluster, &save_pinset(&cluster).await).await;
    let later = upload_to(&cluster, &[0], 2).await;
    let disk = peer.folder.with_file_name("old-disk");
    let connector = peer.service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    copy_folder(&peer.folder.join("ipfs"), &disk);
    connector.resume().await;
    for removed in [&cid, &later] {
        ctl_prints(&peer.folder, &["pin", "rm", "--no-status", removed]).await;
    }

    let new = Machine::init(&["--join", &invite(&cluster, &[]).await, "--data", disk.to_str().unwrap()]).await;
    let _running = new.start();

    wait_for_text(&peer.folder, &["approve"], "2 unpins").await;
    let held = ctl_prints(&peer.folder, &["approve"]).await;
    assert!(!held.contains("belong to another cluster"), "{held}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_can_become_private_while_it_lacks_peers() {
    let cluster = start(2).await;
    let first = &cluster.peer(0).folder;
    let local = tempfile::tempdir().unwrap();
    std::fs::write(local.path().join("photo"), "photo").unwrap();
    ctl_prints(first, &["publish", "--replication=2", "album", local.path().to_str().unwrap()]).await;
    let backup = save_pinset(&cluster).await;
    cluster.peer(1).stop().await;
    restore_pinset(&cluster, &backup).await;

    let output = ctl_prints(first, &["name", "set", "--private", "album"]).await;

    assert!(output.contains("It is private"), "{output}");
}
