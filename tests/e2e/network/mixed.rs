//! Embedded nodes beside Kubo: in one cluster, and in a private swarm. Everything here runs on loopback.

use ctl::local::cluster::Ipfs;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::bytes;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

use super::{NETWORK, add, address, announcers, eventually_has, proxy, reconfigure};

// guarantees: Q7
#[tokio::test(flavor = "multi_thread")]
async fn kubo_is_replaced_on_one_peer_and_copies_go_both_ways() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let settings = vec![("ipfs.routers", json!([])), ("ipfs.embedded.bootstrap", json!([]))];
    let cluster = TestCluster::start_with(2, Ipfs::StartKubo, settings).await;
    let (old, new) = (bytes(1, 2_000_000), bytes(2, 2_000_000));
    let cid = add(&cluster, &old, &[]).await;
    cluster.cluster.kubos[1].stop().await;
    let listen = ("ipfs.embedded.listen_multiaddress", json!("/ip4/127.0.0.1/tcp/0"));
    reconfigure(&cluster, 1, &[("ipfs.backend", json!("embedded")), (NETWORK, json!("fetch")), listen]).await;
    eventually_has(&cluster, 1, &cid, &old).await;

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &new).unwrap();
    let cid = cluster.ctl_prints(1, &["add", "-Q", "--local", "--wait", file.path().to_str().unwrap()]).await;
    eventually_has(&cluster, 0, cid.trim(), &new).await;
    assert!(
        proxy(&cluster, 1, "stats/bw").await.json()["TotalOut"].as_u64().unwrap() > 2_000_000,
        "Kubo has used bitswap"
    );
}

// guarantees: Q4
#[tokio::test(flavor = "multi_thread")]
async fn one_public_peer_serves_the_whole_cluster_to_a_private_swarm() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let key = format!("/key/swarm/psk/1.0.0/\n/base16/\n{}\n", "5a".repeat(32));
    let server = [("Routing.Type", json!("dhtserver"))];
    let (kubo, outsider, cluster) = tokio::join!(
        KuboNode::start(None, &server, Some(&key)),
        KuboNode::start(None, &[], None),
        TestCluster::start(2)
    );
    let on_second = ["--replication-min=1", "--replication-max=1", "--allocations=peer1"];
    let data = [1, 2, 3, 4].map(|seed| bytes(seed, 1_500_000));
    let (kept, denied) = (add(&cluster, &data[0], &on_second).await, add(&cluster, &data[1], &[]).await);
    let removed = add(&cluster, &data[2], &[]).await;
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &removed]).await;
    std::fs::write(cluster.peer(0).folder.join("swarm.key"), &key).unwrap();
    std::fs::write(cluster.peer(0).folder.join("deny"), format!("/ipfs/{denied}\n")).unwrap();
    let settings = [
        (NETWORK, json!("public")),
        ("ipfs.embedded.bootstrap", json!([kubo.address().await])),
        ("ipfs.gateway.denylists", json!(["deny"])),
    ];
    reconfigure(&cluster, 0, &settings).await;

    assert_eq!(announcers(&cluster, 1, &kept, 1).await, [0]);
    let node = address(&cluster, 0).await;
    assert!(node.ends_with(&kubo.run(&["routing", "findprovs", &kept]).await));
    assert!(kubo.try_run(&["cat", &kept]).await.unwrap() == data[0]);
    assert!(pinfold_tests::content::get_block(&mut cluster.blocks(0), &kept.parse().unwrap()).await.is_err());
    for cid in [&denied, &removed] {
        assert!(kubo.try_run(&["block", "get", "--timeout=2s", cid]).await.is_err());
        assert_eq!(kubo.run(&["routing", "findprovs", cid]).await, "");
    }
    let later = add(&cluster, b"pinned on the other peer while this one runs", &on_second).await;
    announcers(&cluster, 1, &later, 1).await;
    let offered = kubo.add(&data[3]).await;
    cluster.ctl_prints(0, &["pin", "add", &offered]).await;
    eventually_has(&cluster, 1, &offered, &data[3]).await;

    // The other peer is not public itself, but says that the cluster is.
    eventually("the summary", || async {
        cluster
            .ctl_prints(1, &["health"])
            .await
            .contains("anybody can read the pins of all users, through peer0")
            .then_some(())
    })
    .await;
    assert!(cluster.run_ctl(1, &["doctor"]).await.1.contains("The cluster is public"));
    eventually("the web page", || async {
        cluster.rest(1).get("/ui/").await.text().contains("This cluster is public").then_some(())
    })
    .await;

    // Kubo's command line understands the answers of the proxy.
    let api = format!("--api=/ip4/{}", cluster.port(0, "api.ipfsproxy").replace(':', "/tcp/"));
    assert_eq!(
        outsider.run(&[&api, "swarm", "connect", &kubo.address().await]).await,
        format!("connect {} success", kubo.id)
    );
    assert!(outsider.run(&[&api, "swarm", "peers", "--verbose"]).await.contains(&kubo.id));
    assert!(outsider.run(&[&api, "stats", "bw"]).await.contains("TotalOut: 1."));
    assert!(node.contains(&outsider.run(&[&api, "routing", "findprovs", "-n", "1", &kept]).await));
    assert!(outsider.run(&[&api, "id"]).await.contains("/ipfs/bitswap/1.2.0"));
    let refused = outsider.try_run(&[&api, "swarm", "connect", &outsider.address().await]).await.unwrap_err();
    assert!(refused.contains("cannot be reached"), "{refused}");
}
