//! Tests restores under the conditions of a bad day: too few machines, or none.

use pinfold_test_support::wait::eventually;
use pinfold_tests::stored::{self, AS_PIECES};

use super::*;
use crate::joining::join;
use crate::names::publish;

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_on_one_machine_keeps_all_options_and_the_copies_follow_when_a_peer_joins() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = TestCluster::start(2).await;
    let cid = upload(&cluster, "replication-min=2&replication-max=2&meta-year=2026", "thesis", b"two copies").await;
    publish(&cluster, 0, "first", &["--replication", "2"]).await;
    publish(&cluster, 0, "second", &[]).await;
    let before = eventually("the sizes of the pins", || async {
        Some(pins(&cluster).await).filter(|pins| pins.iter().all(|pin| pin["size"].is_number()))
    })
    .await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = TestCluster::start_with(1, EMBEDDED, vec![("informer.disk.metric_ttl", json!("2s"))]).await;
    assert_eq!(target.run(&cluster, "restore", &[]).await["pins"], 3);
    assert_eq!(cat(&cluster, 0, &cid).await, b"two copies");
    assert_eq!(pins(&cluster).await, before);
    let lacking =
        || async { serde_json::from_str::<Value>(&cluster.run_ctl(0, &["--enc", "json", "health"]).await.1).unwrap() };
    eventually("three pins with too few copies", || async {
        let health = lacking().await;
        (health["under_replicated"] == 3 && health["lost"] == 0).then_some(())
    })
    .await;

    let _peer = join(&cluster, &[]).await;
    eventually("the second copies", || async { (lacking().await["under_replicated"] == 0).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_was_purged_can_be_edited_after_its_restore() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = TestCluster::start(1).await;
    // The log of the new cluster is shorter than this one.
    for number in 0..10 {
        cluster.ctl_prints(0, &["files", "mkdir", &format!("album/{number}")]).await;
    }
    cluster.ctl_prints(0, &["name", "prune", "--purge", "album"]).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let cluster = TestCluster::start(1).await;
    target.run(&cluster, "restore", &[]).await;
    cluster.ctl_prints(0, &["files", "mkdir", "album/later"]).await;
    assert_eq!(cluster.ctl_prints(0, &["ls", "album"]).await.lines().count(), 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_that_several_pins_need_are_sent_once() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let cluster = TestCluster::start(2).await;
    let version = |number: u64| stored::file(&[Vec::from_iter(0..20), vec![100 + number]].concat());
    let mut cids = Vec::new();
    // Pins with different options never share an upload.
    for (number, (min, max)) in (0..).zip([(1, 1), (1, 2), (2, 2), (-1, -1)]) {
        let query = format!("{AS_PIECES}&replication-min={min}&replication-max={max}");
        cids.push(upload(&cluster, &query, "version", &version(number)).await);
    }
    let stored_bytes = target.run(&cluster, "push", &[]).await["uploaded"].as_u64().unwrap();
    drop(cluster);

    let cluster = TestCluster::start(2).await;
    let restored = target.run(&cluster, "restore", &[]).await;
    assert!(restored["size"].as_u64().unwrap() <= stored_bytes, "{restored}");
    for (number, cid) in (0..).zip(&cids) {
        assert!(cat(&cluster, 1, cid).await == version(number));
    }
    settled(&cluster, 0, &cids[2], 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_come_out_of_a_backup_without_a_cluster_even_if_one_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let target = Target::folder(folder.path());
    let site = folder.path().join("site");
    std::fs::create_dir_all(site.join("photos")).unwrap();
    let files = [
        ("index.html", content::bytes(1, 100)),
        ("photos/a.jpg", content::bytes(2, 600_000)),
        ("photos/b.jpg", content::bytes(3, 5000)),
    ];
    for (name, data) in &files {
        std::fs::write(site.join(name), data).unwrap();
    }
    let cluster = TestCluster::start(1).await;
    let root = add_folder(&cluster, &site).await;
    target.run(&cluster, "push", &[]).await;
    drop(cluster);

    let restore = async |path: &str, to: &str| {
        let mut command = Command::new(TestCluster::ctl());
        command.args(["--host", "127.0.0.1:1", "backup", "restore", &target.0, path, "--to", to]);
        let output = command.current_dir(folder.path()).output().await.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let read = |path: &str| std::fs::read(folder.path().join(path)).ok();
    let (is_done, errors) = restore(&format!("{root}/photos/a.jpg"), "one").await;
    assert!(is_done && read("one/a.jpg").as_ref() == Some(&files[1].1), "{errors}");
    let (is_done, errors) = restore(&format!("{root}/photos/c.jpg"), "none").await;
    assert!(!is_done && errors.contains("c.jpg"), "{errors}");

    let pack = &target.packs()[0];
    let mut bytes = std::fs::read(pack).unwrap();
    let at = bytes.windows(100).position(|window| window == &files[1].1[300_000..300_100]).unwrap();
    bytes[at] ^= 1;
    std::fs::write(pack, bytes).unwrap();
    let (is_done, errors) = restore(&root, "all").await;
    assert!(!is_done && errors.contains("a.jpg"), "{errors}");
    assert_eq!(read("all/photos/a.jpg"), None);
    assert!(read("all/index.html").as_ref() == Some(&files[0].1));
    assert!(read("all/photos/b.jpg").as_ref() == Some(&files[2].1));
}
