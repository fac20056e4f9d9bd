//! What a restore does to uploads without a pin.

use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::consensus::EndedHoldsCall;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_test_http::{Part, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TestCluster, internal_channel};
use pinfold_tests::stored;
use serde_json::json;

use super::{change_state, lose_machine, rejoin_second, remove_index, restore_and_start, restore_pinset, save_pinset};
use crate::lifecycle::{Machine, copy_folder, ctl_prints, invite, start, wait_for_text, wait_until_ready};
use crate::privacy::{add, assert_hidden, is_served};

async fn is_listed(cluster: &TestCluster, cid: &str) -> bool {
    cluster.ctl_prints(0, &["--enc=json", "uploads", "ls"]).await.contains(cid)
}

async fn cancel_only_upload(cluster: &TestCluster) {
    let record = cluster.ctl_json(0, &["uploads", "ls"]).await;
    cluster.ctl_prints(0, &["uploads", "rm", record["id"].as_str().unwrap()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_outlast_the_loss_of_the_index_together_with_the_state() {
    let cluster = start(1).await;
    let public = add(&cluster, &[1, 2], &["--no-pin"]).await;
    let private = add(&cluster, &[3, 4], &["--no-pin", "--private"]).await;
    let backup = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(&cluster.peer(0).folder);

    restore_and_start(&cluster, &backup).await;

    assert!(is_listed(&cluster, &public).await && is_listed(&cluster, &private).await);
    eventually("the public upload", || is_served(&cluster, &public)).await;
    assert_hidden(&cluster, &[private]).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(stored::intact(cluster.peer(0), &[1, 2, 3, 4]), [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_is_newer_than_the_backup_outlasts_a_restore_without_the_index() {
    let cluster = start(1).await;
    let backup = save_pinset(&cluster).await;
    let newer = add(&cluster, &[1, 2], &["--no-pin"]).await;
    cluster.peer(0).kill().await;
    remove_index(&cluster.peer(0).folder);

    restore_and_start(&cluster, &backup).await;

    assert!(is_listed(&cluster, &newer).await);
    eventually("the upload", || is_served(&cluster, &newer)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_bring_back_an_upload_that_the_index_or_the_state_knows_to_have_ended() {
    for has_index in [true, false] {
        let cluster = start(1).await;
        let ended = add(&cluster, &[1, 2], &["--no-pin"]).await;
        let backup = save_pinset(&cluster).await;
        cancel_only_upload(&cluster).await;
        eventually("the end", || async { !is_served(&cluster, &ended).await }).await;
        if has_index {
            lose_machine(&cluster).await;
        } else {
            cluster.peer(0).stop().await;
            remove_index(&cluster.peer(0).folder);
        }

        restore_and_start(&cluster, &backup).await;

        eventually("the end of the record", || async { !is_listed(&cluster, &ended).await }).await;
        assert!(!is_served(&cluster, &ended).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_come_back_with_their_backup_after_an_older_one_has_run_without_the_index() {
    let cluster = start(1).await;
    let older = save_pinset(&cluster).await;
    let upload = add(&cluster, &[1, 2], &["--no-pin"]).await;
    let newer = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(&cluster.peer(0).folder);
    restore_and_start(&cluster, &older).await;
    cluster.settle().await;
    cluster.peer(0).stop().await;

    restore_and_start(&cluster, &newer).await;

    eventually("the upload", || is_served(&cluster, &upload)).await;
    assert!(is_listed(&cluster, &upload).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_stays_ended_after_the_restore_of_an_older_backup_and_then_of_its_own() {
    let cluster = start(1).await;
    let older = save_pinset(&cluster).await;
    let ended = add(&cluster, &[1, 2], &["--no-pin"]).await;
    let newer = save_pinset(&cluster).await;
    cancel_only_upload(&cluster).await;
    cluster.peer(0).stop().await;
    remove_index(&cluster.peer(0).folder);
    ctl_prints(&cluster.peer(0).folder, &["backup", "restore", "--force", &older]).await;

    restore_and_start(&cluster, &newer).await;

    assert!(!is_listed(&cluster, &ended).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_public_if_its_copy_is_although_the_backup_has_a_private_one() {
    let cluster = start(1).await;
    let older = save_pinset(&cluster).await;
    let upload = add(&cluster, &[1, 2], &["--no-pin", "--private"]).await;
    let newer = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(&cluster.peer(0).folder);
    restore_and_start(&cluster, &older).await;
    add(&cluster, &[1, 2], &["--no-pin", "--public"]).await;
    cluster.peer(0).stop().await;
    ctl_prints(&cluster.peer(0).folder, &["backup", "restore", "--force", &newer]).await;

    restore_and_start(&cluster, &newer).await;

    eventually("the record", || is_listed(&cluster, &upload)).await;
    eventually("the upload", || is_served(&cluster, &upload)).await;
    assert_ne!(cluster.ctl_json(0, &["uploads", "ls"]).await["private"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_whose_blocks_were_lost_with_the_index_is_a_finding() {
    let cluster = start(1).await;
    let folder = &cluster.peer(0).folder;
    add(&cluster, &[1, 2], &["--no-pin"]).await;
    let backup = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(folder);
    stored::delete_packs(cluster.peer(0));

    restore_and_start(&cluster, &backup).await;

    wait_for_text(folder, &["health"], "lost blocks of 1 upload without a pin").await;
}

const ON_SECOND: [&str; 3] = ["--no-pin", "--replication=1", "--allocations=peer1"];

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_rejoins_without_its_index_gets_its_uploads_back() {
    let cluster = start(2).await;
    let public = add(&cluster, &[1, 2], &ON_SECOND).await;
    let private = add(&cluster, &[3, 4], &[&ON_SECOND[..], &["--private"]].concat()).await;
    let backup = save_pinset(&cluster).await;
    cluster.peer(1).stop().await;
    remove_index(&cluster.peer(1).folder);
    lose_machine(&cluster).await;
    restore_and_start(&cluster, &backup).await;
    assert!(!is_listed(&cluster, &public).await);

    rejoin_second(&cluster).await;

    eventually("the records", || async { is_listed(&cluster, &public).await && is_listed(&cluster, &private).await })
        .await;
    assert_hidden(&cluster, &[private]).await;
    ctl_prints(&cluster.peer(1).folder, &["disks", "drop-inherited"]).await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(stored::intact(cluster.peer(1), &[1, 2, 3, 4]), [1, 2, 3, 4]);
}

/// Kills the second of three peers, and prepares a new one with its disk.
async fn replace_second_without_index(cluster: &TestCluster) -> Machine {
    cluster.peer(1).kill().await;
    cluster.leader(&[0, 2]).await;
    remove_index(&cluster.peer(1).folder);
    let disk = cluster.peer(1).folder.with_file_name("old-disk");
    copy_folder(&cluster.peer(1).folder.join("ipfs"), &disk);
    Machine::init(&["--join", &invite(cluster, &[]).await, "--data", disk.to_str().unwrap()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_gets_the_uploads_of_a_disk_without_its_index() {
    let cluster = start(3).await;
    let upload = add(&cluster, &[1, 2], &ON_SECOND).await;
    let new = replace_second_without_index(&cluster).await;
    let _running = new.start();
    wait_for_text(&cluster.peer(0).folder, &["health"], "collects no garbage").await;

    cluster.ctl_prints(0, &["peers", "rm", "--force", "peer1"]).await;

    let gone = cluster.peer(1).peer_id.to_string();
    eventually("the departure", || async { !is_listed(&cluster, &gone).await }).await;
    eventually("the record", || is_listed(&cluster, &upload)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_gets_an_upload_that_a_pin_covers_before_the_earlier_peer_is_removed() {
    let cluster = start(3).await;
    add(&cluster, &[1, 2], &["--replication=-1"]).await;
    let upload = add(&cluster, &[1], &ON_SECOND).await;
    eventually("the record", || is_listed(&cluster, &upload)).await;
    let new = replace_second_without_index(&cluster).await;
    let _running = new.start();

    let holders = async || cluster.ctl_json(0, &["uploads", "ls"]).await["peers"].as_array().unwrap().len();
    eventually("the copy of the new peer", || async { holders().await == 2 }).await;
    cluster.ctl_prints(0, &["peers", "rm", "--force", "peer1"]).await;

    eventually("the departure", || async { holders().await == 1 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inherited_upload_that_was_collected_does_not_return_within_private_content() {
    collect_inherited_and_upload_privately(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inherited_upload_that_was_absent_does_not_return_within_private_content() {
    collect_inherited_and_upload_privately(false).await;
}

async fn collect_inherited_and_upload_privately(is_on_disk: bool) {
    let keeps = vec![
        ("api.ipfsproxy.keep_unpinned", json!(true)),
        ("cluster.replication_factor_min", json!(3)),
        ("cluster.replication_factor_max", json!(3)),
    ];
    let cluster = crate::repin::start(3, [crate::repin::settings("10m"), keeps].concat()).await;
    let data = stored::file(&[1]);
    let request = Request::line(&format!("POST /api/v0/add?pin=false&{}", stored::AS_PIECES));
    let added = request.multipart(&[Part::file("f", &data)]).send(&cluster.port(1, "api.ipfsproxy")).await.unwrap();
    let upload = added.json()["Hash"].as_str().unwrap().to_owned();
    eventually("the record", || is_listed(&cluster, &upload)).await;
    if !is_on_disk {
        cluster.peer(1).kill().await;
        stored::delete_packs(cluster.peer(1));
    }
    let new = replace_second_without_index(&cluster).await;
    let running = new.start();
    let new_id = new.id();
    let on_new = format!("--allocations={new_id}");
    wait_until_ready(&new.folder).await;
    eventually("the copy of the new peer", || async { is_listed(&cluster, &new_id).await == is_on_disk }).await;
    ctl_prints(&new.folder, &["disks", "drop-inherited"]).await;
    cluster.run_ctl(0, &["ipfs", "gc"]).await;
    eventually("the end of that copy", || async { !is_listed(&cluster, &new_id).await }).await;
    add(&cluster, &[1, 2], &["--no-pin", "--private", "--replication=1", &on_new]).await;

    drop(running);
    let _running = new.start();

    wait_until_ready(&new.folder).await;
    // The peer ends this upload only when it has compared its holds with the records.
    let later = add(&cluster, &[9], &["--no-pin", "--public", "--replication=1", &on_new]).await;
    cluster.run_ctl(0, &["pin", "rm", "--purge", "--force", &later]).await;
    let gateway = cluster.port(0, "ipfs.gateway");
    let status = async |cid: &str| Request::line(&format!("GET /ipfs/{cid}")).send(&gateway).await.unwrap().status;
    eventually("the end of the later upload", || async { status(&later).await != 200 }).await;
    assert_ne!(status(&upload).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_have_ended_while_their_peer_was_down_stay_ended_after_a_recovery() {
    let cluster = start(3).await;
    let cancelled = add(&cluster, &[1, 2], &ON_SECOND).await;
    let record = cluster.ctl_json(0, &["uploads", "ls"]).await;
    let replaced = add(&cluster, &[5, 6], &ON_SECOND).await;
    let other = add(&cluster, &[3, 4], &ON_SECOND).await;
    cluster.peer(1).stop().await;
    cluster.leader(&[0, 2]).await;
    cluster.ctl_prints(0, &["uploads", "rm", record["id"].as_str().unwrap()]).await;
    add(&cluster, &[5, 6], &["--no-pin", "--private", "--replication=1", "--allocations=peer0"]).await;
    cluster.peer(2).stop().await;
    cluster.peer(0).stop().await;
    change_state(&cluster, &["recover", "--force"]).await;

    rejoin_second(&cluster).await;

    eventually("the other record", || is_listed(&cluster, &other)).await;
    assert!(!is_listed(&cluster, &cancelled).await);
    let request = Request::line(&format!("GET /ipfs/{replaced}?format=raw"));
    assert_eq!(request.send(&cluster.port(1, "ipfs.gateway")).await.unwrap().status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_backup_ends_the_uploads_of_the_present_state() {
    let cluster = start(1).await;
    let peer = cluster.peer(0);
    let ended = add(&cluster, &[1, 2], &["--no-pin"]).await;
    peer.stop().await;
    let earlier = peer.folder.with_file_name("earlier");
    copy_folder(&peer.folder.join("raft"), &earlier);
    peer.resume().await;
    wait_until_ready(&peer.folder).await;
    cancel_only_upload(&cluster).await;
    let backup = save_pinset(&cluster).await;
    peer.stop().await;
    std::fs::remove_dir_all(peer.folder.join("raft")).unwrap();
    std::fs::rename(earlier, peer.folder.join("raft")).unwrap();
    remove_index(&peer.folder);

    restore_and_start(&cluster, &backup).await;

    assert!(!is_listed(&cluster, &ended).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_backup_ends_the_uploads_that_the_restore_of_an_older_one_has_brought_back() {
    let cluster = start(1).await;
    let ended = add(&cluster, &[1, 2], &["--no-pin"]).await;
    let older = save_pinset(&cluster).await;
    cancel_only_upload(&cluster).await;
    let newer = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(&cluster.peer(0).folder);
    for _ in 0..2 {
        ctl_prints(&cluster.peer(0).folder, &["backup", "restore", "--force", &older]).await;
    }

    restore_and_start(&cluster, &newer).await;

    assert!(!is_listed(&cluster, &ended).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_backup_does_not_end_an_upload_with_which_the_restored_cluster_has_run() {
    let cluster = start(1).await;
    let upload = add(&cluster, &[1, 2], &["--no-pin"]).await;
    let older = save_pinset(&cluster).await;
    cancel_only_upload(&cluster).await;
    let space = SpaceClient::new(internal_channel(cluster.peer(0), ServiceKind::Consensus));
    eventually("the report of the end", || async {
        space.clone().ended_holds(EndedHoldsCall {}).await.unwrap().into_inner().holds.is_empty()
    })
    .await;
    let newer = save_pinset(&cluster).await;
    lose_machine(&cluster).await;
    remove_index(&cluster.peer(0).folder);
    restore_and_start(&cluster, &older).await;
    eventually("the upload", || is_served(&cluster, &upload)).await;
    cluster.peer(0).stop().await;
    remove_index(&cluster.peer(0).folder);

    restore_and_start(&cluster, &newer).await;

    eventually("the upload", || is_served(&cluster, &upload)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_all_content_of_an_owner_reaches_a_peer_that_has_yet_to_rejoin() {
    let cluster = crate::users::start(2).await;
    let removed = add(&cluster, &[1, 2], &[&ON_SECOND[..], &["--basic-auth=bob:bob-password"]].concat()).await;
    let other = add(&cluster, &[3, 4], &[&ON_SECOND[..], &["--basic-auth=ann:ann-password"]].concat()).await;
    let first = &cluster.peer(0).folder;
    let uploads = async || ctl_prints(first, &["--enc=json", "uploads", "ls"]).await;
    assert!(uploads().await.contains(&removed));
    cluster.peer(1).stop().await;
    cluster.peer(0).stop().await;
    change_state(&cluster, &["recover", "--force"]).await;

    ctl_prints(first, &["pin", "rm", "--force", "--filter", "owner=bob"]).await;

    rejoin_second(&cluster).await;
    eventually("the other record", || async { uploads().await.contains(&other) }).await;
    assert!(!uploads().await.contains(&removed));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_completes_after_a_restore_replaces_the_uploads_within_it() {
    let cluster = start(3).await;
    let part = add(&cluster, &[1], &ON_SECOND).await;
    let whole = add(&cluster, &[1, 2], &ON_SECOND).await;
    let other = add(&cluster, &[5], &ON_SECOND).await;
    cluster.peer(1).stop().await;
    cluster.leader(&[0, 2]).await;
    cluster.ctl_prints(0, &["pin", "add", "--no-status", "--replication=1", "--allocations=peer0", &whole]).await;
    add(&cluster, &[3], &["--no-pin", "--replication=1", "--allocations=peer0"]).await;
    let backup = save_pinset(&cluster).await;
    add(&cluster, &[4], &["--no-pin", "--replication=1", "--allocations=peer0"]).await;
    cluster.peer(2).stop().await;
    restore_pinset(&cluster, &backup).await;

    rejoin_second(&cluster).await;

    eventually("the records of that peer", || is_listed(&cluster, &other)).await;
    eventually("the end of both records", || async {
        !is_listed(&cluster, &whole).await && !is_listed(&cluster, &part).await
    })
    .await;
}
