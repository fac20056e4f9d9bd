//! What a restore does to uploads without a pin.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored;

use super::{lose_machine, remove_index, restore_and_start, save_pinset};
use crate::lifecycle::{ctl_prints, start};
use crate::privacy::{add, assert_hidden, is_served};

async fn is_listed(cluster: &TestCluster, cid: &str) -> bool {
    cluster.ctl_prints(0, &["--enc=json", "uploads", "ls"]).await.contains(cid)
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
        let record = cluster.ctl_json(0, &["uploads", "ls"]).await;
        cluster.ctl_prints(0, &["uploads", "rm", record["id"].as_str().unwrap()]).await;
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
    let record = cluster.ctl_json(0, &["uploads", "ls"]).await;
    cluster.ctl_prints(0, &["uploads", "rm", record["id"].as_str().unwrap()]).await;
    cluster.peer(0).stop().await;
    remove_index(&cluster.peer(0).folder);
    ctl_prints(&cluster.peer(0).folder, &["backup", "restore", "--force", &older]).await;

    restore_and_start(&cluster, &newer).await;

    assert!(!is_listed(&cluster, &ended).await);
}
