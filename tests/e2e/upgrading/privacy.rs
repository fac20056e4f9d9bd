//! The previous release cannot keep content private, so it must never get any.

use std::sync::Arc;

use ctl::local::Programs;
use ctl::local::peer::Peer;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster, programs};

use super::operator::Operator;
use super::previous_programs;
use crate::privacy::{add, assert_hidden, piece_cid};
use crate::space::EMBEDDED;

async fn restart_with(cluster: &mut TestCluster, index: usize, programs: &Programs) {
    cluster.peer(index).stop().await;
    let folder = cluster.peer(index).folder.clone();
    cluster.cluster.peers[index] = Peer::start(&folder, programs, &[], Arc::new(|_, _| {})).unwrap();
}

// guarantees: S18
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous release; run it with make test-upgrade"]
async fn the_previous_release_gets_no_private_content() {
    let old_programs = Programs::in_folder(previous_programs());
    let old_ctl_at = |cluster: &TestCluster| Operator {
        ctl: previous_programs().join("ctl"),
        host: cluster.peer(0).api.clone(),
        user: None,
        variables: Vec::new(),
    };
    let mut cluster = TestCluster::start_programs(2, EMBEDDED, Vec::new(), old_programs.clone()).await;
    for (index, reason) in [(0, "this peer is older"), (1, "still to be upgraded: peer1")] {
        let (code, _, refusal) = cluster.run_ctl(0, &["pin", "add", "--private", &piece_cid(1)]).await;
        assert!(code != 0 && refusal.contains(reason), "{refusal}");
        assert!(cluster.rest(0).allocations().await.is_empty());
        restart_with(&mut cluster, index, &programs()).await;
        cluster.cluster.wait_ready(TIMEOUT, |_, _| {}).await.unwrap();
    }

    let is_accepted = || async { cluster.run_ctl(0, &["pin", "add", "--private", "bafkqaaa"]).await.0 == 0 };
    eventually("a private pin", || async { is_accepted().await.then_some(()) }).await;
    let cid = add(&cluster, &[1, 2], &["--private"]).await;
    old_ctl_at(&cluster).run(&["pin", "add", "--wait", "--name=tax", &cid]).await;
    assert_hidden(&cluster, &[cid, piece_cid(1)]).await;

    let backups = tempfile::tempdir().unwrap();
    let backups = backups.path().to_str().unwrap();
    cluster.ctl_prints(0, &["backup", "push", backups]).await;
    let other = TestCluster::start_programs(1, EMBEDDED, Vec::new(), old_programs.clone()).await;
    old_ctl_at(&other).fail(&["backup", "restore", "--force", backups]).await;
    assert!(other.rest(0).allocations().await.is_empty());

    restart_with(&mut cluster, 1, &old_programs).await;
    eventually("the refusal", || async { cluster.logs().contains("later Pinfold").then_some(()) }).await;
}
