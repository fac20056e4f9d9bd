//! Other IPFS nodes find and read the content of a public cluster.

use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_test_support::wait::eventually;

use pinfold_tests::content::bytes;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::json;

use super::{add, address, announcers, cluster, dht, helia};

// guarantees: Q3
#[tokio::test(flavor = "multi_thread")]
async fn content_stays_findable_when_an_announcer_dies() {
    let name = "network::publishing::content_stays_findable_when_an_announcer_dies";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 4).await;
    let bootstrap = [servers[0].address().await];
    let cluster = cluster(3, "public", &bootstrap, vec![("repin.grace", json!("3s"))]).await;
    let everywhere = ["--replication-min=-1", "--replication-max=-1"];
    let (one, other) = (bytes(1, 3_000_000), bytes(2, 3_000_000));
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("inner")).unwrap();
    std::fs::write(folder.path().join("inner/file"), &one).unwrap();
    let root =
        cluster.ctl_prints(0, &["add", "-r", "-Q", "--wait", folder.path().to_str().unwrap()]).await.trim().to_owned();
    let second = add(&cluster, &other, &everywhere).await;
    announcers(&cluster, 0, &root, 2).await;
    let before = announcers(&cluster, 0, &second, 2).await;
    assert_eq!(before.len(), 2);
    let explained = cluster.ctl_prints(0, &["pin", "explain", &second]).await;
    assert!(
        explained.contains("Announced on the IPFS network by peer") && explained.contains("DHT knows 2 providers"),
        "{explained}"
    );
    assert!(cluster.rest(2).get(&format!("/ui/pins/{second}")).await.text().contains("Announced on the IPFS network"));

    let settings = [("Routing.Type", json!("dhtclient")), ("Bootstrap", json!(bootstrap))];
    let reader = KuboNode::start(Some(internet.server()), &settings, None).await;
    let file = reader.run(&["add", "-Q", "--only-hash", folder.path().join("inner/file").to_str().unwrap()]).await;
    eventually("the record of a file in the folder", || async {
        (!servers[1].run(&["routing", "findprovs", &file]).await.is_empty()).then_some(())
    })
    .await;
    assert!(reader.try_run(&["cat", &file]).await.unwrap() == one);

    let counts = async || {
        cluster.ctl_json(before[0], &["workers", "--local"]).await["workers"]
            .as_array()
            .unwrap()
            .iter()
            .find(|worker| worker["name"] == "announce")
            .unwrap()["last_run"]["items"]
            .as_u64()
    };
    cluster.ctl_prints(0, &["pin", "rm", "--wait", &root]).await;
    eventually("a run with only the remaining pin", || async {
        cluster.ctl_prints(before[0], &["workers", "--local", "start", "announce"]).await;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        (counts().await == Some(1)).then_some(())
    })
    .await;

    let successor = (0..3).find(|peer| !before.contains(peer)).unwrap();
    cluster.peer(before[0]).kill().await;
    let reader = KuboNode::start(Some(internet.server()), &settings, None).await;
    assert!(reader.try_run(&["cat", &second]).await.unwrap() == other);
    eventually("the successor", || async {
        announcers(&cluster, successor, &second, 1).await.contains(&successor).then_some(())
    })
    .await;
}

// guarantees: Q3
#[tokio::test(flavor = "multi_thread")]
async fn helia_finds_and_fetches_a_file() {
    let Some(internet) =
        Internet::enter("network::publishing::helia_finds_and_fetches_a_file", &[Need::Kubo, Need::Helia])
    else {
        return;
    };
    let servers = dht(&internet, 2).await;
    let bootstrap = [servers[0].address().await];
    let cluster = cluster(1, "public", &bootstrap, vec![("ipfs.embedded.announce", json!("blocks"))]).await;
    let data = bytes(1, 3_000_000);
    let cid = add(&cluster, &data, &["--cid-version=1"]).await;
    let leaves = super::proxy(&cluster, 0, &format!("refs?arg={cid}")).await.lines::<serde_json::Value>();
    let leaves: Vec<&str> = leaves.iter().map(|leaf| leaf["Ref"].as_str().unwrap()).collect();
    eventually("the record of a piece", || async {
        (!servers[0].run(&["routing", "findprovs", leaves[0]]).await.is_empty()).then_some(())
    })
    .await;

    let printed = helia(&internet.server(), &[&[&*bootstrap[0]], &leaves[..]].concat(), &[]).await;
    let expected: String = Code::Sha2_256.digest(&data).digest().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(printed, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_says_whether_a_public_peer_can_be_reached() {
    let name = "network::publishing::doctor_says_whether_a_public_peer_can_be_reached";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let servers = dht(&internet, 2).await;
    internet.close_port(4001);
    let listen = ("ipfs.embedded.listen_multiaddress", json!("/ip4/0.0.0.0/tcp/4001"));
    let cluster = cluster(1, "public", &[servers[0].address().await], vec![listen]).await;
    let says = async |text: &str| {
        eventually(text, || async {
            Some(cluster.run_ctl(0, &["doctor"]).await.1).filter(|advice| advice.contains(text))
        })
        .await
    };
    let advice = says("cannot be reached from outside").await;
    assert!(advice.contains("Open TCP port 4001") && advice.contains("The cluster is public"), "{advice}");
    internet.open_ports();
    says("can be reached from outside at").await;
    assert!(address(&cluster, 0).await.contains("/tcp/4001/p2p/"));
}

/// Other nodes dial back only the address from which the peer comes.
#[tokio::test(flavor = "multi_thread")]
async fn doctor_judges_the_announced_address_and_not_the_one_that_others_see() {
    let name = "network::publishing::doctor_judges_the_announced_address_and_not_the_one_that_others_see";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    // The router has this address too, but does not use it for its own connections to the servers.
    let balancer = internet.server().ip.replace(".0.2", ".0.1");
    let settings = vec![
        ("ipfs.embedded.listen_multiaddress", json!("/ip4/0.0.0.0/tcp/4001")),
        ("ipfs.embedded.announce_multiaddress", json!(format!("/ip4/{balancer}/tcp/14001"))),
    ];
    let cluster = cluster(1, "public", &[servers[0].address().await], settings).await;
    let says = async |text: &str| {
        eventually(text, || async { cluster.run_ctl(0, &["doctor"]).await.1.contains(text).then_some(()) }).await
    };
    says("not known yet whether").await;

    let listener = tokio::net::TcpListener::bind((balancer.as_str(), 14001)).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut visitor, _)) = listener.accept().await {
            let mut peer = tokio::net::TcpStream::connect("127.0.0.1:4001").await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut visitor, &mut peer).await });
        }
    });
    says(&format!("reaches itself at /ip4/{balancer}/tcp/14001")).await;
    assert!(!cluster.run_ctl(0, &["doctor"]).await.1.contains("can be reached from outside"));
}
