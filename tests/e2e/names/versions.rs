//! When a name moves, and what it keeps.

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

use super::{fails, publish, serves, state, visit, write_site};

// guarantees: Y1
#[tokio::test(flavor = "multi_thread")]
async fn a_name_waits_for_the_copies_and_releases_only_its_own_pins() {
    let cluster = TestCluster::start(3).await;
    let first = publish(&cluster, 0, "1", &["--keep", "1", "--replication", "3", "--if-current", "none"]).await;
    cluster.ctl_prints(0, &["pin", "add", "--no-status", &first]).await;
    let second = publish(&cluster, 1, "2", &["--if-current", &first]).await;
    fails(&cluster, &["pin", "rm", &second], "a version of the name blog").await;
    let folder = tempfile::tempdir().unwrap();
    write_site(folder.path(), "3");
    fails(
        &cluster,
        &["publish", "blog", folder.path().to_str().unwrap(), "--if-current", &first],
        &format!("points to {second}"),
    )
    .await;

    let absent = content::absent_cid(1).to_string();
    fails(&cluster, &["publish", "blog", &absent, "--wait-timeout", "1s"], "stays pending").await;
    serves(&cluster, 2, "blog.localhost", "2").await;
    let name = cluster.ctl_json(0, &["name", "rollback", "blog"]).await;
    assert_eq!((&name["cid"], &name["pending"]), (&json!(second), &json!(null)));

    // Two of the three copies are not enough.
    let cid = cluster
        .ctl_prints(0, &["add", "-r", "-Q", "--wait", "--rmin=3", "--rmax=3", folder.path().to_str().unwrap()])
        .await;
    let connector = cluster.peer(2).service(pinfold_common::security::tls::ServiceKind::Connector).unwrap();
    connector.kill().await;
    fails(&cluster, &["publish", "blog", cid.trim(), "--wait-timeout", "2s"], "stays pending").await;
    assert_eq!(state(&cluster, 0, "blog").await["cid"], second);
    connector.resume().await;
    serves(&cluster, 0, "blog.localhost", "3").await;

    let mut expected = vec![first.clone(), cid.trim().to_owned()];
    expected.sort();
    eventually("the end of the old versions", || async {
        cluster.rest(0).allocations().await.into_keys().eq(expected.clone()).then_some(())
    })
    .await;
    assert_eq!(cluster.ctl_json(0, &["name", "rollback", "blog", "--to", "2"]).await["cid"], second);
    serves(&cluster, 1, "blog.localhost", "2").await;
}

/// `sent` is what the three uploads report.
async fn versions_are_published(ipfs: Ipfs, sent: [&str; 3]) {
    let cluster = TestCluster::start_with(3, ipfs, vec![("ipfs.gateway.with_kubo", json!(true))]).await;
    let (folder, mut large) = (tempfile::tempdir().unwrap(), content::bytes(0, 5_000_000));
    let site = folder.path().to_str().unwrap();
    write_site(folder.path(), "1");
    std::os::unix::fs::symlink("index.html", folder.path().join("link")).unwrap();
    for number in 1..100 {
        std::fs::write(folder.path().join(format!("pages/{number}")), content::bytes(number, 50_000)).unwrap();
    }
    for expected in &sent[..2] {
        large[2_000_000] ^= 1;
        std::fs::write(folder.path().join("large"), &large).unwrap();
        let (code, out, err) = cluster.run_ctl(0, &["publish", "blog", site]).await;
        assert!(code == 0 && err.contains(expected), "{out}{err}");
    }
    assert!(cluster.run_ctl(0, &["publish", "blog", site]).await.2.contains(sent[2]));
    let name = state(&cluster, 0, "blog").await;
    let cid = name["cid"].as_str().unwrap();
    assert_eq!(name["versions"].as_array().unwrap().len(), 2);
    assert_eq!(
        cluster.ctl_prints(0, &["add", "-r", "-Q", "--only-hash", "--profile=unixfs-v1-2025", site]).await.trim(),
        cid
    );
    cluster.ctl_prints(0, &["pin", "verify", cid]).await;
    for peer in 0..3 {
        serves(&cluster, peer, "blog.localhost", "1").await;
        let gateway = cluster.port(peer, "ipfs.gateway");
        eventually("the new file", || async {
            (visit(&gateway, "blog.localhost", "/large").await.body == large).then_some(())
        })
        .await;
    }

    let other = tempfile::tempdir().unwrap();
    let car = other.path().join("site.car").display().to_string();
    cluster.ctl_prints(0, &["export", "-o", &car, cid]).await;
    assert_eq!(cluster.ctl_json(1, &["publish", "copy", &car]).await["cid"], cid);
    cluster.ctl_prints(0, &["name", "rm", "-f", "blog"]).await;
    assert!(cluster.rest(0).allocations().await.into_keys().eq([cid.to_owned()]), "the other name keeps its version");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_changes_are_sent_to_embedded_nodes() {
    versions_are_published(Ipfs::Embedded { gateways: Vec::new() }, ["sent 10", "sent 1.0 MB", "sent 0 B"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_is_sent_whole_to_kubo() {
    if are_met(&[Need::Kubo]) {
        versions_are_published(Ipfs::StartKubo, ["sent 10"; 3]).await;
    }
}
