//! No peer creates a cluster by accident.

use pinfold_common::machine::member::{JOINING_FILE, Member};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;

use crate::daemon::stop;

use super::{Machine, copy_folder, ctl, ctl_prints, invite, start, upload_to, wait_for_text, wait_until_ready};

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_option_that_should_name_a_cluster_is_an_error_and_an_empty_variable_is_unset() {
    let machine = Machine::new();
    for option in ["--join", "--secret", "--peers"] {
        let (code, output) = ctl(&machine.folder, &["init", option, ""]).await;
        assert!(code != 0 && output.contains(&format!("{option} is empty")), "{output}");
    }

    let variables = ["PINFOLD_INVITATION", "CLUSTER_SECRET"].map(|name| (name.to_owned(), String::new()));
    for command in [&["init", "--ipfs=embedded", "--offline"][..], &["config", "check"]] {
        let output = crate::daemon::ctl(&machine.folder, command, &variables).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let (code, output) = ctl(&machine.folder, &["daemon", "--bootstrap", ""]).await;
    assert!(code != 0 && output.contains("--bootstrap is empty"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_disk_founds_a_cluster_only_on_request_and_its_pins_are_named_as_those_of_another() {
    let cluster = start(1).await;
    upload_to(&cluster, &[0], 1).await;
    cluster.peer(0).stop().await;
    let disk = Machine::new();
    copy_folder(&cluster.peer(0).folder.join("ipfs"), &disk.folder);

    let new = Machine::init(&["--data", disk.folder.to_str().unwrap()]).await;
    let _running = new.start();

    wait_for_text(&new.folder, &["health", "ready"], "the content of an earlier cluster").await;
    for command in [&["health"][..], &["pin", "ls"]] {
        let output = ctl(&new.folder, command).await.1;
        assert!(output.contains("an earlier cluster") && !output.contains("does not know this request"), "{output}");
    }
    ctl_prints(&new.folder, &["init", "--found"]).await;
    wait_until_ready(&new.folder).await;
    wait_for_text(&new.folder, &["approve"], "belong to another cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consensus_service_that_starts_by_itself_founds_no_cluster_on_a_used_disk() {
    let cluster = start(1).await;
    upload_to(&cluster, &[0], 1).await;
    cluster.peer(0).stop().await;
    let new = Machine::init(&[]).await;
    let _ = std::fs::remove_dir_all(new.folder.join("ipfs"));
    copy_folder(&cluster.peer(0).folder.join("ipfs"), &new.folder.join("ipfs"));

    let mut service = tokio::process::Command::new(TestCluster::ctl().with_file_name("consensus-svc"));
    let _running = service.arg("--config").arg(&new.folder).kill_on_drop(true).spawn().unwrap();

    eventually("the decision to wait", || async { new.folder.join(JOINING_FILE).exists() }).await;
    assert!(Member::load(&new.folder).unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_follows_an_invitation_only_if_its_own_cluster_is_empty() {
    let cluster = start(3).await;
    cluster.peer(2).kill().await;
    cluster.leader(&[0, 1]).await;
    let invitation = invite(&cluster, &["--replace", "peer2"]).await;
    let [used, empty] = [Machine::init(&[]).await, Machine::init(&[]).await];
    for machine in [&used, &empty] {
        let running = machine.start();
        wait_until_ready(&machine.folder).await;
        if machine.folder == used.folder {
            let cid = pinfold_tests::content::absent_cid(1).to_string();
            ctl_prints(&machine.folder, &["pin", "add", "--no-status", &cid]).await;
        }
        stop(running).await;
    }
    let unit = ["init", "--if-missing", "--join", &invitation];

    assert!(ctl_prints(&used.folder, &unit).await.contains("does not join with the invitation"));
    assert!(ctl_prints(&empty.folder, &unit).await.contains("follows the invitation"));

    let _running = empty.start();
    wait_for_text(&cluster.peer(0).folder, &["peers", "ls"], &format!("{} | peer2", empty.id())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_configuration_founds_no_cluster_on_its_old_disk() {
    let cluster = start(1).await;
    upload_to(&cluster, &[0], 1).await;
    cluster.peer(0).stop().await;
    let restored = Machine::init(&[]).await;
    copy_folder(&cluster.peer(0).folder.join("ipfs"), &restored.folder.join("ipfs"));

    let _running = restored.start();

    wait_for_text(&restored.folder, &["health", "ready"], "the content of an earlier cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_lost_only_its_state_founds_no_cluster() {
    let machine = Machine::init(&[]).await;
    let running = machine.start();
    wait_for_text(&machine.folder, &["health"], "All is well").await;
    stop(running).await;
    // A conversion of the state leaves such a folder too, and the disk may be mounted later.
    std::fs::rename(machine.folder.join("raft"), machine.folder.join("raft.old.0")).unwrap();
    std::fs::rename(machine.folder.join("ipfs"), machine.folder.join("unmounted")).unwrap();
    std::fs::remove_dir_all(machine.folder.join("gateway")).unwrap();
    std::fs::remove_file(machine.folder.join("member.json")).unwrap();

    let notes = ctl_prints(&machine.folder, &["init", "--if-missing"]).await;

    assert!(notes.contains("the content of an earlier cluster"), "{notes}");
}
