//! Providers that are hard to fetch from.

use std::path::Path;
use std::sync::Arc;

use pinfold_common::PeerId;
use pinfold_tests::content::bytes;
use pinfold_tests::internet::Internet;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::Need;
use pinfold_tests::router;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{cluster, eventually_has};

/// Ends TLS in front of a server, and returns its own port.
async fn tls_proxy(certificate: &Path, key: &Path, server: String) -> u16 {
    let builder = ServerConfig::builder_with_provider(pinfold_common::http_client::crypto_provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let acceptor = TlsAcceptor::from(Arc::new(
        builder.with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap()).unwrap(),
    ));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (accepting, server) = (acceptor.accept(client), server.clone());
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut accepting.await?, &mut TcpStream::connect(server).await?).await
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_completes_from_a_kubo_that_listens_only_on_websocket() {
    let name = "network::transports::a_pin_completes_from_a_kubo_that_listens_only_on_websocket";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = (folder.path().join("crt"), folder.path().join("key"));
    internet.write_certificate("localhost", &certificate, &key);
    let cluster = cluster(1, "fetch", &[], Vec::new()).await;

    for (seed, form) in (1..).zip([
        "/ip4/IP/tcp/4001/ws",
        "/dns4/localhost/tcp/PORT/wss",
        "/ip4/127.0.0.1/tcp/PORT/tls/sni/localhost/ws",
    ]) {
        let machine = internet.server();
        let ip = machine.ip.clone();
        let kubo =
            KuboNode::start(Some(machine), &[("Addresses.Swarm", json!([format!("/ip4/{ip}/tcp/4001/ws")]))], None)
                .await;
        let port = tls_proxy(&certificate, &key, format!("{ip}:4001")).await;
        let data = bytes(seed, 3_000_000);
        let cid = kubo.add(&data).await;
        let origin = format!("{}/p2p/{}", form.replace("IP", &ip).replace("PORT", &port.to_string()), kubo.id);
        cluster.ctl_prints(0, &["pin", "add", "--wait", "--origins", &origin, &cid]).await;
        eventually_has(&cluster, 0, &cid, &data).await;
    }
}

/// Kubo never sends the block of the empty file.
#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_an_empty_file_comes_from_one_provider_among_many_that_have_left() {
    let name = "network::transports::a_folder_with_an_empty_file_comes_from_one_provider_among_many_that_have_left";
    let Some(internet) = Internet::enter(name, &[Need::Kubo]) else { return };
    let machine = internet.server();
    let alive = format!("/ip4/{}/tcp/4001", machine.ip);
    let kubo = KuboNode::start(Some(machine), &[], None).await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("empty.css"), "").unwrap();
    std::fs::write(folder.path().join("index.html"), "home").unwrap();
    let cid = kubo.run(&["add", "-rQ", "--cid-version=1", folder.path().to_str().unwrap()]).await;

    let gone = (1..90)
        .map(|host| json!({"ID": PeerId::random().to_string(), "Addrs": [format!("/ip4/26.0.0.{host}/tcp/4001")]}));
    let providers: Vec<_> = gone.chain([json!({"ID": kubo.id, "Addrs": [alive]})]).collect();
    let answer = json!({"Providers": providers}).to_string().into_bytes();
    let router = router::serve("application/json", move |_| Some(answer.clone())).await;
    let cluster = cluster(1, "fetch", &[], vec![("ipfs.routers", json!([router]))]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", &cid]).await;
    assert_eq!(cluster.ctl_prints(0, &["cat", &format!("{cid}/empty.css")]).await, "");
}
