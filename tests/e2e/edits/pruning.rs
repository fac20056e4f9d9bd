//! Removes the earlier versions of a name, and purges what only they had.

use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;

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
