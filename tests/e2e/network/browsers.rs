//! A page that fetches from the IPFS network by itself, as the gateways that run in a browser do.

use pinfold_test_support::wait::eventually;
use pinfold_tests::devtools::Tab;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::{Need, npm_package};
use serde_json::json;

use super::{add, announcers, cluster, dht};

const ROUTER_URL: &str = "http://127.0.0.1:8081";

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_finds_the_gateway_through_a_router_and_verifies_a_file() {
    let name = "network::browsers::a_browser_finds_the_gateway_through_a_router_and_verifies_a_file";
    let Some(internet) = Internet::enter(name, &[Need::Kubo, Need::Chromium, Need::VerifiedFetch]) else { return };
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = (folder.path().join("crt"), folder.path().join("key"));
    internet.write_certificate("gateway.example", &certificate, &key);
    let servers = dht(&internet, 2).await;
    let bootstrap = [servers[0].address().await];
    let settings = vec![
        ("ipfs.embedded.announce_gateway", json!(true)),
        ("ipfs.embedded.upload_limit", json!(200_000)),
        ("ipfs.gateway.http_listen_multiaddress", json!("/ip4/0.0.0.0/tcp/8443")),
        ("ipfs.gateway.ssl_cert_file", json!(certificate)),
        ("ipfs.gateway.ssl_key_file", json!(key)),
    ];
    let cluster = cluster(1, "public", &bootstrap, settings).await;
    eventually("the address for browsers", || async {
        let advice = cluster.run_ctl(0, &["doctor"]).await.1;
        advice.contains("/dns/gateway.example/tcp/8443/tls/http").then_some(())
    })
    .await;
    let text: String = (0..120_000).map(|number| format!("{number:07}\n")).collect();
    let cid = add(&cluster, text.as_bytes(), &[]).await;
    announcers(&cluster, 0, &cid, 1).await;

    let router = [
        ("Routing.Type", json!("dhtclient")),
        ("Bootstrap", json!(bootstrap)),
        ("Addresses.Swarm", json!([])),
        ("Addresses.Gateway", json!("/ip4/127.0.0.1/tcp/8081")),
        ("Gateway.ExposeRoutingAPI", json!(true)),
        ("Gateway.NoFetch", json!(true)),
        ("Swarm.AddrFilters", json!([])),
    ];
    let router = KuboNode::start(None, &router, None).await;
    eventually("the router's DHT", || async {
        router.try_run(&["routing", "findprovs", "-n", "1", &cid]).await.ok().filter(|found| !found.is_empty())
    })
    .await;

    let library =
        std::fs::read_to_string(npm_package("@helia/verified-fetch").unwrap().join("dist/index.min.js")).unwrap();
    let mut tab = Tab::start().await;
    tab.accept_all_certificates().await;
    // This CID stands for an empty page.
    tab.open(&format!("{ROUTER_URL}/ipfs/bafkqabr4nb2g23b6")).await;
    tab.run(&format!("(0, eval)({}); true", json!(library))).await.unwrap();
    let script = format!(
        "(async () => {{
            const options = {{ gateways: [], routers: ['{ROUTER_URL}'], libp2pConfig: {{ peerDiscovery: [] }} }}
            const fetch = await HeliaVerifiedFetch.createVerifiedFetch(options)
            document.body.textContent = await (await fetch('ipfs://{cid}')).text()
            return document.body.textContent
        }})()"
    );
    let started = std::time::Instant::now();
    let shown = tab.run(&script).await.unwrap();
    assert!(shown == text, "{:.500}", shown.to_string());
    assert!(started.elapsed().as_secs() >= 3, "the upload limit does not apply");
}
