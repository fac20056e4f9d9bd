//! The main job, from the first upload to the restore of a backup, with the commands of a user.

use std::path::Path;

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::stored::{self, PIECE_ARGUMENTS};

use crate::repin;

const PIECES: [u64; 3] = [1, 2, 3];

async fn assert_reads_back(cluster: &TestCluster, at: usize, cid: &str) {
    let folder = tempfile::tempdir().unwrap();
    let saved = folder.path().join("saved");
    cluster.ctl_prints(at, &["get", "--output", text(&saved), cid]).await;
    assert!(std::fs::read(saved.join("film")).unwrap() == stored::file(&PIECES));
    assert_eq!(std::fs::read_to_string(saved.join("notes/today")).unwrap(), "rain");
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_survives_a_lost_peer_a_restart_and_the_loss_of_the_cluster() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("archive");
    std::fs::create_dir_all(folder.join("notes")).unwrap();
    std::fs::write(folder.join("film"), stored::file(&PIECES)).unwrap();
    std::fs::write(folder.join("notes/today"), "rain").unwrap();

    let cluster = repin::start(3, repin::settings("5s")).await;
    let added = cluster.ctl_prints(0, &[&["add", "-rQ", "--wait", text(&folder)], &PIECE_ARGUMENTS[..]].concat()).await;
    let cid = added.trim();
    cluster.settle().await;
    let has_copy = |peer: &usize| stored::has_all(cluster.peer(*peer), &PIECES);
    let holders: Vec<usize> = (0..3).filter(has_copy).collect();
    assert_eq!(holders.len(), 2);

    cluster.peer(holders[0]).kill().await;
    let survivors: Vec<usize> = (0..3).filter(|peer| *peer != holders[0]).collect();
    eventually("a new copy", || async { survivors.iter().all(has_copy) }).await;
    cluster.settle().await;
    assert_reads_back(&cluster, survivors[0], cid).await;

    cluster.cluster.stop().await;
    for &peer in &survivors {
        cluster.peer(peer).resume().await;
    }
    for &peer in &survivors {
        cluster.peer(peer).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    cluster.settle().await;
    assert_reads_back(&cluster, survivors[1], cid).await;

    let target = home.path().join("backup");
    cluster.ctl_prints(survivors[0], &["backup", "push", text(&target)]).await;
    drop(cluster);
    let restored = TestCluster::start(2).await;
    restored.ctl_prints(0, &["backup", "restore", text(&target)]).await;
    restored.settle().await;
    for peer in 0..2 {
        assert!(stored::has_all(restored.peer(peer), &PIECES));
        assert_reads_back(&restored, peer, cid).await;
    }
}
