//! Tests that an unmodified Kubo node can read content of the cluster. The node knows only the address of one peer. It
//! asks this peer which peers have the content, and fetches the blocks from them over HTTP. It uses neither the DHT nor
//! libp2p.

use std::path::Path;

use ctl::local::cluster::Ipfs;
use pinfold_common::address::{host_port, parse_multiaddr};
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::certificates::write_certificate;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::{Value, json};

use super::{add, address, get};
use crate::kubo::daemon::{self, Daemon};
use crate::pinning::settled;

/// Starts a Kubo daemon that finds content only through this delegated router.
fn start_kubo(router: &str, environment: &[(&str, &Path)]) -> Daemon {
    let routing = json!({"Type": "delegated", "DelegatedRouters": [router]}).to_string();
    daemon::start_in(&[("Routing", &routing)], &[], environment)
}

/// Runs `ipfs cat`.
async fn cat(kubo: &Daemon, cid: &str) -> Vec<u8> {
    let authority = host_port(&parse_multiaddr(&kubo.api).unwrap()).unwrap();
    let request = Request::line(&format!("POST /api/v0/cat?arg={cid}&timeout=60s"));
    let reply = request.send(&authority).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.body
}

/// The addresses at which the content is available, according to the first peer.
async fn providers(cluster: &TestCluster, cid: &str) -> Vec<String> {
    let answer = get(cluster, 0, &format!("/routing/v1/providers/{cid}")).await.json();
    let addresses = |provider: &Value| provider["Addrs"][0].as_str().unwrap().to_owned();
    answer["Providers"].as_array().unwrap().iter().map(addresses).collect()
}

/// Peers 1 and 2 have the files. Kubo knows only the address of peer 0.
// guarantees: K7
#[tokio::test(flavor = "multi_thread")]
async fn kubo_reads_from_the_holders_even_if_one_is_down() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start(3).await;
    let holders = format!("{},{}", cluster.peer(1).peer_id, cluster.peer(2).peer_id);
    let files = [31, 32].map(|seed| content::bytes(seed, 3_000_001));
    let mut cids = Vec::new();
    for data in &files {
        cids.push(add(&cluster, &format!("replication=2&user-allocations={holders}"), data).await);
        settled(&cluster, 0, &cids[cids.len() - 1], 2).await;
    }
    let gateway_of =
        |index| format!("/ip4/127.0.0.1/tcp/{}/http", address(&cluster, index).rsplit(':').next().unwrap());
    let mut expected = [gateway_of(1), gateway_of(2)];
    expected.sort();
    // The answer leaves out peers that respond too late, so try again.
    eventually("both holders, and then the asked peer, which has no copy", || async {
        let mut named = providers(&cluster, &cids[0]).await;
        let last = named.pop();
        named.sort();
        (last == Some(gateway_of(0)) && named == expected).then_some(())
    })
    .await;

    let kubo = start_kubo(&format!("http://{}", address(&cluster, 0)), &[]);
    assert!(cat(&kubo, &cids[0]).await == files[0]);
    cluster.peer(1).stop().await;
    assert!(cat(&kubo, &cids[1]).await == files[1]);
}

/// Kubo accepts gateways on the internet only with HTTPS and HTTP/2, and does not follow redirects to subdomains.
// guarantees: K7
#[tokio::test(flavor = "multi_thread")]
async fn kubo_reads_from_a_public_gateway_with_a_certificate() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = ["gateway.pem", "gateway.key"].map(|name| folder.path().join(name));
    write_certificate("localhost", &certificate, &key);
    let settings = vec![("ipfs.gateway.ssl_cert_file", json!(certificate)), ("ipfs.gateway.ssl_key_file", json!(key))];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let data = content::bytes(33, 1_000_001);
    let cid = add(&cluster, "", &data).await;
    let port = address(&cluster, 0).rsplit(':').next().unwrap().to_owned();
    let kubo = start_kubo(&format!("https://localhost:{port}"), &[("SSL_CERT_FILE", certificate.as_path())]);
    assert!(cat(&kubo, &cid).await == data);
}
