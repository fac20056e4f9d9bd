//! Pins of content that only other IPFS nodes have.

use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::content::{absent_cid, bytes};
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use serde_json::json;

use super::{add, address, cluster, dht, eventually_has, proxy};

// guarantees: Q1
#[tokio::test(flavor = "multi_thread")]
async fn laptops_behind_nat_hand_over_their_content() {
    let name = "network::fetching::laptops_behind_nat_hand_over_their_content";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Nft]) else { return };
    let service = ("api.pinsvcapi.http_listen_multiaddress", json!(format!("/ip4/{ROUTER}/tcp/9097")));
    let (cluster, relay) = tokio::join!(
        cluster(1, "fetch", &[], vec![service, ("api.allow_insecure_listen", json!(true))]),
        dht(&internet, 1)
    );
    let (mut laptop, data) = (KuboNode::start(Some(internet.laptop()), &[], None).await, bytes(1, 3_000_000));
    let cid = laptop.add(&data).await;
    laptop.run(&["pin", "remote", "service", "add", "pinfold", &format!("http://{ROUTER}:9097"), "none"]).await;
    let printed = laptop.run(&["pin", "remote", "add", "--service=pinfold", &cid]).await;
    assert!(printed.contains("pinned"), "{printed}");
    laptop.kill().await;
    assert!(proxy(&cluster, 0, &format!("cat?arg={cid}")).await.body == data);

    // This laptop does not dial the delegates, as with automatic pins of its MFS.
    let settings = [
        ("Internal.Libp2pForceReachability", json!("private")),
        ("Swarm.RelayClient.StaticRelays", json!([relay[0].address().await])),
    ];
    let (laptop, data) = (KuboNode::start(Some(internet.laptop()), &settings, None).await, bytes(2, 3_000_000));
    let cid = laptop.add(&data).await;
    let origins = eventually("an address at the relay", || async {
        Some(laptop.run(&["id", "--format=<addrs>"]).await.replace('\n', ","))
            .filter(|origins| origins.contains("p2p-circuit"))
    })
    .await;
    // Kubo starts this service some time after it has an address, and dials back only for later connections.
    eventually("the service that dials back", || async {
        laptop.run(&["id", "--format=<protocols>"]).await.contains("/libp2p/dcutr").then_some(())
    })
    .await;
    assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}?origins={origins}")).await.status, 200);
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
    eventually_has(&cluster, 0, &cid, &data).await;
}

// guarantees: Q1, Q2
#[tokio::test(flavor = "multi_thread")]
async fn content_is_found_through_the_dht_and_nothing_is_given_back() {
    let name = "network::fetching::content_is_found_through_the_dht_and_nothing_is_given_back";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let mut servers = dht(&internet, 4).await;
    let bootstrap = [servers[0].address().await];
    let cluster = cluster(2, "fetch", &bootstrap, vec![("ipfs.gateway.content", json!("any"))]).await;
    let private = add(&cluster, b"not for strangers", &[]).await;
    let peers = proxy(&cluster, 0, "swarm/peers").await.text();
    assert!(
        servers.iter().all(|server| !peers.contains(&server.id)),
        "a peer has contacted a stranger without a need: {peers}"
    );

    // The provider is no server, so only its record leads to it.
    let settings = [("Routing.Type", json!("dhtclient")), ("Bootstrap", json!(bootstrap))];
    let provider = KuboNode::start(Some(internet.server()), &settings, None).await;
    let provide = async |data: &[u8]| {
        let cid = provider.add(data).await;
        eventually("the record", || async {
            provider.try_run(&["routing", "provide", &cid]).await.ok()?;
            proxy(&cluster, 1, &format!("routing/findprovs?arg={cid}"))
                .await
                .text()
                .contains(&provider.id)
                .then_some(())
        })
        .await;
        cid
    };
    let files = [1, 2, 3].map(|seed| bytes(seed, 2_000_000));
    let cids = [provide(&files[0]).await, provide(&files[1]).await, provide(&files[2]).await];
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cids[0]]).await;
    eventually_has(&cluster, 0, &cids[0], &files[0]).await;
    eventually_has(&cluster, 1, &cids[0], &files[0]).await;
    let gateway = pinfold_tests::rest::Rest::new(&cluster.port(0, "ipfs.gateway"));
    assert!(gateway.get(&format!("/ipfs/{}", cids[1])).await.body == files[1]);

    servers[1].run(&["swarm", "connect", &address(&cluster, 0).await]).await;
    assert!(servers[1].try_run(&["block", "get", "--timeout=3s", &private]).await.is_err());
    assert_eq!(servers[1].run(&["routing", "findprovs", &private]).await, "");

    let absent = absent_cid(1).to_string();
    cluster.ctl_prints(0, &["pin", "add", &absent]).await;
    eventually("the reason", || async {
        cluster.ctl_prints(0, &["pin", "explain", &absent]).await.contains("the DHT named no providers").then_some(())
    })
    .await;
    cluster.ctl_prints(0, &["pin", "rm", &absent]).await;

    // After a restart, the servers that have answered replace the bootstrap node.
    servers[0].kill().await;
    cluster.peer(1).service(ServiceKind::Connector).unwrap().stop().await;
    let connector = cluster.peer(0).service(ServiceKind::Connector).unwrap();
    connector.stop().await;
    connector.resume().await;
    cluster.peer(0).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    assert!(gateway.get(&format!("/ipfs/{}", cids[2])).await.body == files[2]);
}
