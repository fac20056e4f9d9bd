//! The gateways serve names.

use std::sync::atomic::{AtomicBool, Ordering};

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use serde_json::json;

use super::{guide_commands, publish, serves, state, visit, write_site};

// guarantees: Y1
#[tokio::test(flavor = "multi_thread")]
async fn readers_see_only_complete_versions_while_a_peer_is_killed() {
    let cluster =
        TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, vec![("repin.grace", json!("3s"))]).await;
    publish(&cluster, 0, "0", &[]).await;
    let victim = cluster.leader(&[0, 1, 2]).await;
    let (one, other, is_done) = ((victim + 1) % 3, (victim + 2) % 3, AtomicBool::new(false));
    serves(&cluster, one, "blog.localhost", "0").await;
    serves(&cluster, other, "blog.localhost", "0").await;
    let read = async |at: usize| {
        let (gateway, mut last, mut changes) = (cluster.port(at, "ipfs.gateway"), 0, 0);
        while !is_done.load(Ordering::Relaxed) {
            for (path, prefix) in [("/", ""), ("/pages/about.html", "about ")] {
                let reply = visit(&gateway, "blog.localhost", path).await;
                assert_eq!(reply.status, 200, "{}", reply.text());
                let version: u32 = reply.text().strip_prefix(prefix).unwrap().parse().unwrap();
                assert!(version >= last, "version {version} after {last}");
                (changes, last) = (changes + u32::from(version > last), version);
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        assert!(changes > 10, "the reader has seen only {changes} changes");
    };
    let deploy = async {
        let folder = tempfile::tempdir().unwrap();
        for version in 1..=50 {
            write_site(folder.path(), &version.to_string());
            let arguments = ["publish", "blog", folder.path().to_str().unwrap()];
            // An upload to the dead peer fails until the cluster has noticed its death.
            let publishing =
                eventually("a deployment", || async { (cluster.run_ctl(one, &arguments).await.0 == 0).then_some(()) });
            if version == 25 {
                tokio::join!(publishing, cluster.peer(victim).kill());
            } else {
                publishing.await;
            }
        }
        serves(&cluster, other, "blog.localhost", "50").await;
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(read(one), read(other), deploy);
    assert_eq!(state(&cluster, one, "blog").await["versions"][0]["version"], 51);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_for_websites_works() {
    let settings = vec![("ipfs.gateway.subdomain_hosts", json!(["sites.example"]))];
    let cluster = TestCluster::start_with(2, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    publish(&cluster, 0, "first", &[]).await;
    let folder = tempfile::tempdir().unwrap();
    write_site(folder.path(), "second");
    let commands = guide_commands("website.md");
    assert_eq!(commands.len(), 6);
    for (command, shown) in commands.iter().zip(["second", "second", "first", "first", "second", "second"]) {
        let words =
            command.split(' ').skip(1).map(|word| if word == "dist" { folder.path().to_str().unwrap() } else { word });
        cluster.ctl_prints(0, &words.collect::<Vec<_>>()).await;
        serves(&cluster, 1, "blog.localhost:8080", shown).await;
    }
    serves(&cluster, 1, "WWW.example.com", "second").await;
    serves(&cluster, 1, "blog.sites.example", "second").await;
    let (gateway, link) =
        (cluster.port(1, "ipfs.gateway"), state(&cluster, 0, "blog").await["ipns"].as_str().unwrap().to_owned());
    assert_eq!(visit(&gateway, &gateway, &format!("{link}/pages/about.html")).await.text(), "about second");

    cluster.peer(1).kill().await;
    cluster.peer(1).resume().await;
    cluster.peer(1).wait_ready(pinfold_tests::cluster::TIMEOUT, |_| {}).await.unwrap();
    serves(&cluster, 1, "www.example.com", "second").await;
    cluster.ctl_prints(0, &["name", "rm", "--force", "blog"]).await;
    assert!(cluster.rest(0).allocations().await.is_empty());
    eventually("the end of the site", || async {
        (visit(&gateway, "www.example.com", "/index.html").await.status == 404).then_some(())
    })
    .await;
}
