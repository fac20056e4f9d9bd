//! Tests the certificates that a peer obtains automatically for its public ports.

pub mod client;
mod pebble;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use ctl::local::cluster::Ipfs;
use ctl::local::ports::Ports;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{self, Need};
use reqwest::{Certificate, tls::TlsInfo};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::doctor::reports;
use pebble::Pebble;

const DOMAINS: [&str; 2] = ["gateway.pinfold.test", "www.pinfold.test"];
/// Lifetime of the certificates that are renewed during the test. The ports must have enough time to load the new
/// certificate before the old one expires.
const SHORT: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_secs(90 * 86_400);

/// Returns the certificate that a port uses for a domain. Returns `None` if the certificate is not valid, or if nothing
/// listens on the port.
async fn certificate(port: u16, domain: &str, root: &Certificate) -> Option<Vec<u8>> {
    let client = client::builder()
        .tls_certs_only([root.clone()])
        .resolve(domain, SocketAddr::from(([127, 0, 0, 1], port)))
        .tls_info(true)
        .build()
        .unwrap();
    let answer = client.get(format!("https://{domain}:{port}/")).send().await.ok()?;
    Some(answer.extensions().get::<TlsInfo>()?.peer_certificate()?.to_vec())
}

/// Waits until both ports use the same valid certificate, and this certificate differs from `previous`.
async fn new_certificate(ports: &Ports, root: &Certificate, previous: &[u8]) -> Vec<u8> {
    eventually("a new certificate at both ports", || async {
        let first = certificate(ports.gateway, DOMAINS[0], root).await?;
        let second = certificate(ports.ipfs_gateway, DOMAINS[1], root).await?;
        (first == second && first != previous).then_some(first)
    })
    .await
}

// guarantees: K10
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_is_obtained_renewed_and_used_by_all_public_ports() {
    if !needs::are_met(&[Need::Pebble]) {
        return;
    }
    let ports = Ports::free().unwrap();
    let pebble = Pebble::new(ports.ipfs_gateway).await;
    let everywhere = |port: u16| json!(format!("/ip4/0.0.0.0/tcp/{port}"));
    let settings = vec![
        ("api.restapi.http_listen_multiaddress", everywhere(ports.gateway)),
        ("ipfs.gateway.http_listen_multiaddress", everywhere(ports.ipfs_gateway)),
        ("tls.acme_domains", json!(DOMAINS)),
        ("tls.acme_email", json!("ann@pinfold.test")),
        ("tls.acme_directory", json!(pebble.directory())),
        ("tls.acme_ca_file", json!(pebble.ca_file())),
    ];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let peer = cluster.peer(0);
    let gateway = peer.service(ServiceKind::Gateway).unwrap();
    reports(&peer.folder, "certificate", "cannot be used").await;

    let (server, root) = pebble.start(SHORT).await;
    gateway.kill().await;
    gateway.resume().await;
    let first = new_certificate(&ports, &root, &[]).await;
    new_certificate(&ports, &root, &first).await;

    // At the next renewal, the certificate authority no longer knows the account of this peer.
    drop(server);
    let (_server, root) = pebble.start(LONG).await;
    let kept = new_certificate(&ports, &root, &[]).await;
    peer.kill().await;
    let log = || std::fs::read_to_string(gateway.log_file().unwrap()).unwrap();
    let before = log().len();
    peer.resume().await;
    eventually("a start without an order", || async {
        log()[before..].contains("the next certificate is due").then_some(())
    })
    .await;
    assert!(!log()[before..].contains("obtained a certificate"));
    assert_eq!(new_certificate(&ports, &root, &[]).await, kept);

    let secrets = walk(&peer.folder.join("gateway/acme"));
    assert_eq!(secrets.len(), 2, "{secrets:?}");
    assert!(secrets.iter().all(|(_, mode)| *mode == 0o600), "{secrets:?}");
    // A router may forward port 80 to the HTTPS port. Requests without TLS must therefore be redirected.
    let plain = Request::new("GET", "/ipfs/bafkqaaa?format=raw").header("Host", DOMAINS[0]);
    let answer = plain.send(&format!("127.0.0.1:{}", ports.ipfs_gateway)).await.unwrap();
    let location = format!("https://{}/ipfs/bafkqaaa?format=raw", DOMAINS[0]);
    assert_eq!((answer.status, answer.header("location")), (308, vec![location.as_str()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_domain_of_a_name_gets_its_own_certificate_and_hints_for_renewal_are_followed() {
    if !needs::are_met(&[Need::Pebble]) {
        return;
    }
    let port = Ports::free().unwrap().ipfs_gateway;
    let pebble = Pebble::new(port).await;
    let (_server, root) = pebble.start(LONG).await;
    let settings = vec![
        ("ipfs.gateway.http_listen_multiaddress", json!(format!("/ip4/0.0.0.0/tcp/{port}"))),
        ("tls.acme_domains", json!([DOMAINS[0]])),
        ("tls.acme_directory", json!(pebble.directory())),
        ("tls.acme_ca_file", json!(pebble.ca_file())),
    ];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let own = eventually("the certificate of the peer", || certificate(port, DOMAINS[0], &root)).await;
    assert_eq!(certificate(port, DOMAINS[1], &root).await, None);
    crate::names::publish(&cluster, 0, "1", &["--domain", DOMAINS[1]]).await;
    assert_ne!(eventually("the certificate of the name", || certificate(port, DOMAINS[1], &root)).await, own);
    assert_eq!(certificate(port, DOMAINS[0], &root).await.as_ref(), Some(&own));

    pebble.advise_renewal(&own).await;
    // The gateway asks for hints when it starts, and otherwise only after hours.
    let gateway = cluster.peer(0).service(ServiceKind::Gateway).unwrap();
    gateway.stop().await;
    gateway.resume().await;
    eventually("an early renewal", || async { certificate(port, DOMAINS[0], &root).await.filter(|new| *new != own) })
        .await;
}

/// Passes each connection to the next of the ports, as DNS does with several addresses.
async fn take_turns(listener: TcpListener, ports: Vec<String>) {
    for port in ports.iter().cycle() {
        let (mut client, _) = listener.accept().await.unwrap();
        if let Ok(mut peer) = TcpStream::connect(port).await {
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut peer).await });
        }
    }
}

// guarantees: K10
#[tokio::test(flavor = "multi_thread")]
async fn each_peer_of_a_domain_obtains_its_own_certificate() {
    if !needs::are_met(&[Need::Pebble]) {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let pebble = Pebble::new(listener.local_addr().unwrap().port()).await;
    let (_server, root) = pebble.start(LONG).await;
    let cluster = TestCluster::start(3).await;
    crate::names::publish(&cluster, 0, "1", &["--domain", DOMAINS[1]]).await;
    let addresses: Vec<String> = (0..3).map(|peer| cluster.port(peer, "ipfs.gateway")).collect();
    let ports: Vec<u16> = addresses.iter().map(|address| address.parse::<SocketAddr>().unwrap().port()).collect();
    tokio::spawn(take_turns(listener, addresses));

    for (peer, port) in ports.iter().enumerate() {
        cluster.peer(peer).kill().await;
        let settings = vec![
            ("ipfs.gateway.http_listen_multiaddress", json!(format!("/ip4/0.0.0.0/tcp/{port}"))),
            ("tls.acme_domains", json!([DOMAINS[0]])),
            ("tls.acme_directory", json!(pebble.directory())),
            ("tls.acme_ca_file", json!(pebble.ca_file())),
        ];
        pinfold_common::config::update(&cluster.peer(peer).folder, settings).unwrap();
    }
    for peer in 0..3 {
        cluster.peer(peer).resume().await;
    }
    let mut certificates = BTreeSet::new();
    for port in ports {
        for domain in DOMAINS {
            certificates.insert(eventually(domain, || certificate(port, domain, &root)).await);
        }
    }
    assert_eq!(certificates.len(), 6);
}

/// The names and permissions of all files in a folder and its subfolders.
fn walk(folder: &std::path::Path) -> Vec<(String, u32)> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    entries
        .flat_map(|entry| match entry.file_type().unwrap().is_dir() {
            true => walk(&entry.path()),
            false => {
                let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
                vec![(entry.file_name().into_string().unwrap(), mode)]
            }
        })
        .collect()
}
