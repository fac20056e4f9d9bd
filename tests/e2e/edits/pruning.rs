//! Removes the earlier versions of a name, and purges what only they had.

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::{content, stored};

use super::{cid_of, status_for_strangers, write};

pub async fn is_stored(cluster: &TestCluster, cid: &str) -> bool {
    cluster.run_ctl(0, &["cat", cid]).await.0 == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_deletes_what_only_earlier_versions_and_edits_had() {
    let cluster = TestCluster::start(2).await;
    let (album, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let hash = async |path: &str| {
        cluster.ctl_prints(0, &["add", "-Q", "--only-hash", "--cid-version=1", path]).await.trim().to_owned()
    };
    let in_version = hash(&write(album.path(), "old", "only in the first version")).await;
    let current = hash(&write(album.path(), "stays", "in all versions")).await;
    let shared_path = write(album.path(), "shared", "also in a pin");
    let shared = cluster.ctl_prints(0, &["add", "-Q", "--wait", "--cid-version=1", &shared_path]).await;
    cluster.ctl_prints(0, &["publish", "album", album.path().to_str().unwrap()]).await;
    let passing_path = write(other.path(), "passing", "only within a burst");
    let in_burst = hash(&passing_path).await;
    cluster.ctl_prints(0, &["files", "put", &passing_path, "album/"]).await;
    let root = cluster.ctl_json(1, &["files", "rm", "album/old", "album/passing", "album/shared"]).await;
    assert!(is_stored(&cluster, &in_burst).await);

    cluster.ctl_prints(0, &["name", "prune", "album"]).await;
    let pins = cluster.rest(0).allocations().await;
    assert!(pins.len() == 2 && pins.contains_key(&cid_of(&root)), "{:?}", pins.keys());
    assert!(is_stored(&cluster, &in_version).await, "without a purge, the retention applies");

    cluster.ctl_prints(1, &["name", "prune", "--purge", "album"]).await;
    for cid in [&in_version, &in_burst] {
        eventually("the purge", || async { (!is_stored(&cluster, cid).await).then_some(()) }).await;
        assert_eq!(status_for_strangers(&cluster, cid).await, 404);
    }
    assert!(is_stored(&cluster, &current).await && is_stored(&cluster, shared.trim()).await);

    // The purge does not concern what is put later.
    cluster.ctl_prints(0, &["files", "put", &passing_path, "album/"]).await;
    cluster.settle().await;
    cluster.ctl_prints(0, &["ipfs", "gc"]).await;
    assert_eq!(cluster.ctl_prints(1, &["cat", "album/passing"]).await, "only within a burst");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_leaves_the_current_version_on_a_peer_that_stands_in() {
    let cluster = TestCluster::start(3).await;
    cluster.ctl_prints(0, &["files", "mkdir", "album"]).await;
    cluster.ctl_prints(0, &["name", "set", "album", "--replication=2"]).await;
    let root = cid_of(&cluster.ctl_json(0, &["files", "mkdir", "album/first"]).await);
    cluster.settle().await;
    let allocations = cluster.rest(0).allocations().await.remove(&root).unwrap().allocations.unwrap();
    let holders: Vec<usize> = allocations.iter().map(|id| cluster.index_of(&id.parse().unwrap())).collect();
    let stand_in = (0..3).find(|peer| !holders.contains(peer)).unwrap();
    cluster.peer(holders[0]).service(ServiceKind::Connector).unwrap().stop().await;

    let local = tempfile::tempdir().unwrap();
    let (kept, removed) = (content::bytes(1, 100_000), content::bytes(2, 100_000));
    let paths = [write(local.path(), "kept", &kept), write(local.path(), "removed", &removed)];
    let has = |data: &[u8]| stored::contains(cluster.peer(stand_in), data);
    eventually("an edit that reaches the stand-in", || async {
        let code = cluster.run_ctl(stand_in, &["files", "put", &paths[0], &paths[1], "album/"]).await.0;
        (code == 0 && has(&kept) && has(&removed)).then_some(())
    })
    .await;
    cluster.ctl_prints(stand_in, &["files", "rm", "album/removed"]).await;

    cluster.ctl_prints(stand_in, &["name", "prune", "--purge", "album"]).await;
    eventually("the purge", || async { (!has(&removed)).then_some(()) }).await;
    assert!(has(&kept), "the second copy is gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_reaches_the_edits_that_a_restore_has_undone() {
    let cluster = TestCluster::start(1).await;
    cluster.ctl_prints(0, &["files", "mkdir", "--public", "album/first"]).await;
    let created = cluster.ctl_prints(0, &["backup", "create"]).await;
    let backup = created.split(" | ").next().unwrap();
    // The restored log does not reach the indexes of the later edits.
    for number in 0..10 {
        cluster.ctl_prints(0, &["files", "mkdir", &format!("album/{number}")]).await;
    }
    let passing = cid_of(&cluster.ctl_json(0, &["files", "mkdir", "album/passing"]).await);
    cluster.ctl_prints(0, &["files", "mv", "album/passing", "album/last"]).await;
    cluster.settle().await;

    let peer = cluster.peer(0);
    peer.stop().await;
    let mut restore = tokio::process::Command::new(TestCluster::ctl());
    restore.arg("--config").arg(&peer.folder).args(["backup", "restore", "--force", backup]);
    let output = restore.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    peer.resume().await;
    peer.wait_ready(TIMEOUT, |_| {}).await.unwrap();
    let has_status = async |status: u16| (status_for_strangers(&cluster, &passing).await == status).then_some(());
    eventually("the root of the edit", || has_status(200)).await;

    cluster.ctl_prints(0, &["name", "prune", "--purge", "album"]).await;
    eventually("the purge", || has_status(404)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_can_be_removed_from_a_full_peer() {
    let settings = vec![("ipfs.embedded.storage_max_bytes", 20_000_000.into())];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let local = tempfile::tempdir().unwrap();
    let put = async |seed: u64| {
        let path = write(local.path(), &seed.to_string(), content::bytes(seed, 4_800_000));
        cluster.run_ctl(0, &["files", "put", &path, "album/"]).await
    };
    cluster.ctl_prints(0, &["files", "mkdir", "album"]).await;
    for seed in 1..=4 {
        assert_eq!(put(seed).await.0, 0);
    }
    eventually("a full peer", || async { put(5).await.2.contains("disk full").then_some(()) }).await;

    cluster.ctl_prints(0, &["files", "mv", "album/1", "album/first"]).await;
    cluster.ctl_prints(0, &["files", "rm", "album/2", "album/3"]).await;
    cluster.ctl_prints(0, &["name", "prune", "--purge", "album"]).await;
    eventually("room for another file", || async { (put(5).await.0 == 0).then_some(()) }).await;
}
