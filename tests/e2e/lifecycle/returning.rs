//! Peers that come back with an old state, with none, or twice.

use pinfold_common::machine::member::Member;
use pinfold_common::program::service::EXIT_REFUSED;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::stored;

use super::{
    Machine, copy_folder, ctl, ctl_prints, daemon, invite, start, upload_to, wait_for_text, wait_until_pinned,
    wait_until_ready,
};
use crate::daemon::{free_addresses, stop};

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_peer_rejoins_after_a_change_of_the_secret_and_unpins_nothing() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let forgotten = upload_to(&cluster, &[2], 1).await;
    let old = invite(&cluster, &[]).await;
    assert!(ctl_prints(third, &["rejoin", "--force", &old]).await.contains("a working member"));
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "rm", "--no-status", &forgotten]).await;
    ctl_prints(first, &["secret", "rotate"]).await;

    let (code, output) = ctl(third, &["rejoin", "--force", &old]).await;
    assert!(code == 1 && output.contains("different cluster secret") && third.join("member.json").exists(), "{output}");
    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);
    wait_until_ready(third).await;
    wait_for_text(first, &["approve"], &forgotten).await;
    assert!(stored::has_all(cluster.peer(2), &[1]) && third.join("raft.old.0").exists());
    wait_for_text(first, &["health", "--without", "peer2"], "may be on no other peer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_reaches_a_peer_that_rejoins_and_spares_its_other_pins() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let purged = upload_to(&cluster, &[2], 1).await;
    let removed = upload_to(&cluster, &[2], 2).await;
    let pinned_again = upload_to(&cluster, &[2], 3).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    for cid in [&pinned_again, &purged] {
        ctl_prints(first, &["pin", "rm", "--no-status", "--purge", cid]).await;
    }
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "add", "--no-status", &pinned_again]).await;
    for cid in [&pinned_again, &removed] {
        ctl_prints(first, &["pin", "rm", "--no-status", cid]).await;
    }

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);

    eventually("the purge", || async { progress(stored::intact(cluster.peer(2), &[1, 2, 3])) == [2, 3] }).await;
    let held = ctl_prints(first, &["approve"]).await;
    assert!(held.contains(&removed) && held.contains(&pinned_again) && !held.contains(&purged), "{held}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_without_a_source_is_tried_again_when_its_only_copy_rejoins() {
    let retries = vec![
        ("ipfs_connector.ipfshttp.pin_timeout", serde_json::json!("2s")),
        ("pin_tracker.stateless.first_retry_delay", serde_json::json!("1h")),
    ];
    let cluster = crate::repin::start(3, [crate::repin::settings("10m"), retries].concat()).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let only = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["repin", "pause"]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "move", "--no-status", "--to", "peer1", &only]).await;
    wait_for_text(first, &["status", &only], "PIN_ERROR").await;

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);

    wait_until_pinned(&cluster, &only, &cluster.peer(1).peer_id.to_string()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_spares_the_last_copy_of_a_listed_pin() {
    let cluster = start(3).await;
    let (first, third) = (&cluster.peer(0).folder, &cluster.peer(2).folder);
    let only = upload_to(&cluster, &[2], 1).await;
    cluster.peer(2).stop().await;
    cluster.leader(&[0, 1]).await;
    ctl_prints(first, &["repin", "pause"]).await;
    ctl_prints(first, &["peers", "rm", "--force", "peer2"]).await;
    ctl_prints(first, &["pin", "move", "--no-status", "--to", "peer1", &only]).await;
    // The new holder cannot fetch the content while its connector is down.
    let connector = cluster.peer(1).service(ServiceKind::Connector).unwrap();
    connector.kill().await;

    ctl_prints(third, &["rejoin", "--force", &invite(&cluster, &[]).await]).await;
    let _running = daemon(third, &[]);
    wait_for_text(first, &["approve"], &only).await;
    let (code, output) = ctl(first, &["approve", "--all", "--peer", "peer2"]).await;
    assert!(code == 2 && output.contains("0 unpins approved") && output.contains(&only), "{output}");

    connector.resume().await;
    wait_for_text(first, &["recover", &only], "PINNED").await;
    assert!(ctl_prints(first, &["approve", "--all"]).await.contains("1 unpin approved"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_snapshot_returns_as_a_new_node_without_a_command() {
    let cluster = start(3).await;
    let restored = cluster.peer(2);
    let kept = upload_to(&cluster, &[2], 1).await;
    let snapshot = restored.folder.with_file_name("snapshot");
    restored.stop().await;
    copy_folder(&restored.folder, &snapshot);
    cluster.leader(&[0, 1]).await;
    restored.resume().await;
    crate::protection::wait_until_protected(&cluster, 2).await;
    let later = upload_to(&cluster, &[1, 2], 2).await;

    restored.stop().await;
    std::fs::remove_dir_all(&restored.folder).unwrap();
    std::fs::rename(&snapshot, &restored.folder).unwrap();
    let node = || Member::load(&restored.folder).unwrap().map(|member| member.node_id);
    let old_node = node();
    restored.resume().await;
    eventually("a new node", || async { progress(node()).filter(|new| Some(*new) != old_node) }).await;
    for cid in [&kept, &later] {
        wait_until_pinned(&cluster, cid, &restored.peer_id.to_string()).await;
    }
    crate::protection::wait_until_protected(&cluster, 0).await;
    assert!(restored.folder.join("raft.old.0").exists() && !restored.folder.join("joining.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_stops_and_the_original_keeps_its_place() {
    let cluster = start(2).await;
    let clone = Machine::new();
    cluster.peer(1).stop().await;
    copy_folder(&cluster.peer(1).folder, &clone.folder);
    cluster.peer(1).resume().await;
    wait_until_ready(&cluster.peer(1).folder).await;

    let variables: Vec<_> = free_addresses().collect();
    let ended =
        tokio::time::timeout(TIMEOUT, crate::daemon::ctl(&clone.folder, &["daemon"], &variables).output()).await;
    let ended = ended.unwrap().unwrap();
    assert_eq!(ended.status.code(), Some(EXIT_REFUSED.into()));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("this is a clone"), "{ended:?}");
    upload_to(&cluster, &[0, 1], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_state_founds_no_cluster_beside_the_one_that_it_knows_of() {
    let cluster = start(1).await;
    let config = cluster.config(0);
    let secret = config.secret().unwrap().to_hex();
    let has_joined = async |machine: &Machine| {
        wait_until_ready(&machine.folder).await;
        assert!(ctl_prints(&cluster.peer(0).folder, &["peers", "ls"]).await.contains(&machine.id()));
    };
    let invited = Machine::init(&["--secret", &secret]).await;
    ctl_prints(&invited.folder, &["init", "--if-missing", "--join", &invite(&cluster, &[]).await]).await;
    let _invited = invited.start();
    has_joined(&invited).await;

    let others = format!("cluster.other_peers={}", config.listen(ServiceKind::Consensus).unwrap());
    let first = Machine::init(&["--secret", &secret, "--set", &others]).await;
    let running = first.start();
    has_joined(&first).await;
    stop(running).await;

    cluster.peer(0).kill().await;
    let alone = Machine::init(&["--secret", &secret, "--set", &others]).await;
    let _alone = alone.start();
    wait_for_text(&alone.folder, &["health", "ready"], "ctl init --found").await;
    ctl_prints(&alone.folder, &["init", "--found"]).await;
    wait_until_ready(&alone.folder).await;
}
