//! Providers and bootstrap nodes that are hard to find.

use pinfold_test_support::wait::eventually;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::{Internet, ROUTER};
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::router;
use serde_json::json;
use tokio::net::UdpSocket;

use super::{cluster, dht, eventually_has, proxy};

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_that_only_the_dht_names_is_asked_over_http() {
    let name = "network::finding::a_provider_that_only_the_dht_names_is_asked_over_http";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let bootstrap = [servers[0].address().await];
    let machine = internet.server();
    let gateway = format!("/ip4/{}/tcp/8080", machine.ip);
    let settings = [
        ("Routing.Type", json!("dhtclient")),
        ("Bootstrap", json!(bootstrap)),
        ("Bitswap.ServerEnabled", json!(false)),
        ("Addresses.Gateway", json!([gateway])),
        ("Addresses.Announce", json!([format!("{gateway}/http")])),
        ("Gateway.NoFetch", json!(true)),
    ];
    let provider = KuboNode::start(Some(machine), &settings, None).await;
    let data = bytes(1, 3_000_000);
    let cid = provider.add(&data).await;
    eventually("the record", || async {
        provider.try_run(&["routing", "provide", &cid]).await.ok()?;
        servers[1].run(&["routing", "findprovs", &cid]).await.contains(&provider.id).then_some(())
    })
    .await;

    let cluster = cluster(1, "fetch", &bootstrap, Vec::new()).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
    eventually_has(&cluster, 0, &cid, &data).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_whose_record_has_only_quic_is_looked_up_again() {
    let name = "network::finding::a_provider_whose_record_has_only_quic_is_looked_up_again";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let servers = dht(&internet, 2).await;
    let bootstrap = [servers[0].address().await];
    let settings =
        [("Routing.Type", json!("dhtclient")), ("Bootstrap", json!(bootstrap)), ("Provide.Enabled", json!(false))];
    let provider = KuboNode::start(Some(internet.server()), &settings, None).await;
    eventually("the provider's address", || async {
        servers[0].try_run(&["routing", "findpeer", &provider.id]).await.ok()
    })
    .await;
    let data = bytes(2, 1000);
    let cid = provider.add(&data).await;

    let record = json!({"ID": provider.id, "Addrs": [format!("/ip4/{ROUTER}/udp/4001/quic-v1")]});
    let answer = json!({"Providers": [record]}).to_string().into_bytes();
    let router = router::serve("application/json", move |_| Some(answer.clone())).await;
    let cluster = cluster(1, "fetch", &bootstrap, vec![("ipfs.routers", json!([router]))]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
    eventually_has(&cluster, 0, &cid, &data).await;
}

/// Answers each query with all of these TXT records.
async fn serve_dns(texts: Vec<String>) {
    const HEADER_BYTES: usize = 12;
    let socket = UdpSocket::bind((ROUTER, 53)).await.unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query).await {
            // The name ends with a zero, and is followed by the type and the class.
            let question_bytes = query[HEADER_BYTES..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let mut answer = vec![query[0], query[1], 0x81, 0x80, 0, 1, 0, texts.len() as u8, 0, 0, 0, 0];
            answer.extend(&query[HEADER_BYTES..][..question_bytes]);
            for text in &texts {
                // The name of the question, TXT, the internet, one second, and the sizes of the record and of its text.
                answer.extend([0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 1, 0, text.len() as u8 + 1, text.len() as u8]);
                answer.extend(text.as_bytes());
            }
            socket.send_to(&answer, client).await.unwrap();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dns_server_that_is_named_after_the_start_is_used() {
    let name = "network::finding::a_dns_server_that_is_named_after_the_start_is_used";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let settings = tempfile::NamedTempFile::new().unwrap();
    internet.use_dns_settings(settings.path());
    let kubo = KuboNode::start(Some(internet.server()), &[], None).await;
    let cluster = cluster(1, "fetch", &[], Vec::new()).await;
    let calls =
        [format!("swarm/connect?arg=/dnsaddr/node.test/p2p/{}", kubo.id), "name/resolve?arg=site.test".to_owned()];
    for call in &calls {
        assert_ne!(proxy(&cluster, 0, call).await.status, 200, "{call}");
    }

    serve_dns(vec![format!("dnsaddr={}", kubo.address().await), "dnslink=/ipfs/bafkqaaa".to_owned()]).await;
    std::fs::write(settings.path(), format!("nameserver {ROUTER}\n")).unwrap();
    for call in &calls {
        let reply = proxy(&cluster, 0, call).await;
        assert_eq!(reply.status, 200, "{call}: {}", reply.text());
    }
}
