//! Tests what a malicious web page can do in the browser of a user who has access to a peer.

mod files;
mod folder;
mod generators;
mod names;
mod open_page;
mod person;
mod private_content;
mod web_page;

use std::collections::{BTreeMap, BTreeSet};

use ctl::local::cluster::Ipfs;
use pinfold_common::address::host_port;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::browser::Site;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content::identity_cid;
use pinfold_tests::needs::{self, Need};
use serde_json::json;

const PAGE: &str = include_str!("attacks.html");
/// Ways in which a web page can send requests that change pins.
const CHANGING: [&str; 6] = ["form-urlencoded", "form-multipart", "form-text", "fetch-cors", "fetch-no-cors", "beacon"];
/// Like `CHANGING`, but the browser first sends a CORS preflight request to the API.
const CHANGING_AFTER_PREFLIGHT: [&str; 1] = ["fetch-json"];
/// Requests that can never change a pin.
const HARMLESS: [&str; 8] =
    ["fetch-same-origin", "fetch-put", "fetch-patch", "fetch-get", "fetch-head", "image", "script", "frame"];

/// The names of all pins of the cluster, by CID.
async fn pins(cluster: &TestCluster) -> BTreeMap<String, String> {
    cluster.rest(0).allocations().await.into_iter().map(|(cid, pin)| (cid, pin.name)).collect()
}

/// Opens the malicious page under this host name. The page sends its requests to `api`, and this function returns what
/// the page could read.
async fn attack(site: &mut Site, host: &str, api: &str, kept: &str) -> String {
    let techniques = CHANGING.into_iter().chain(CHANGING_AFTER_PREFLIGHT).chain(HARMLESS);
    let targets: BTreeMap<&str, String> =
        techniques.map(|technique| (technique, identity_cid(technique).to_string())).collect();
    let (pins, read) = (json!(targets).to_string(), format!("{api}/allocations"));
    site.open(host, &[("api", api), ("pins", &pins), ("delete", kept), ("read", &read)]).await
}

/// Waits until the access log contains the refused requests of these techniques. Without this check, the test would
/// succeed even if the browser had sent no requests.
async fn wait_for_refusals(cluster: &TestCluster, techniques: &[&str], times: usize) {
    let log = cluster.peer(0).folder.join("access.log");
    for technique in techniques {
        let request = format!("POST /pins/{}?name={technique} HTTP/1.1\" 403", identity_cid(technique));
        eventually(&format!("{times} refused requests with {technique}"), || async {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            (progress(text.matches(&request).count()) >= times).then_some(())
        })
        .await;
    }
}

// guarantees: S1
#[tokio::test(flavor = "multi_thread")]
async fn foreign_web_pages_neither_change_nor_read_anything() {
    if !needs::are_met(&[Need::Chromium]) {
        return;
    }
    let mut page = Site::start(PAGE, None).await;
    let settings = vec![
        ("api.restapi.cors_allowed_origins", json!([page.origin("friend.example")])),
        ("api.restapi.http_log_file", json!("access.log")),
        ("observations.metrics.enable_stats", json!(true)),
    ];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let kept = identity_cid("kept").to_string();
    cluster.ctl_prints(0, &["pin", "add", &kept, "--name", "kept"]).await;
    let before = pins(&cluster).await;
    let gateway = cluster.peer(0).api.clone();
    let api = format!("http://{}", gateway.replace("127.0.0.1", "localhost"));

    let seen = attack(&mut page, "evil.example", &api, &kept).await;
    assert!(seen.starts_with("cannot read"), "{seen}");
    wait_for_refusals(&cluster, &CHANGING, 1).await;
    assert_eq!(pins(&cluster).await, before);

    // DNS rebinding: the malicious page and the gateway have the same host name, so the browser considers them to be
    // the same server.
    let mut rebound = Site::start(PAGE, Some(gateway)).await;
    let origin = rebound.origin("evil.example");
    let seen = attack(&mut rebound, "evil.example", &origin, &kept).await;
    assert!(seen.contains("unknown host name"), "{seen}");
    wait_for_refusals(&cluster, &CHANGING, 2).await;
    wait_for_refusals(&cluster, &CHANGING_AFTER_PREFLIGHT, 1).await;
    assert_eq!(pins(&cluster).await, before);
    let metrics = cluster.config(0).metrics_listen(ServiceKind::Gateway).unwrap().expect("metrics are enabled");
    let mut rebound = Site::start(PAGE, Some(host_port(&metrics).unwrap())).await;
    let read = format!("{}/metrics", rebound.origin("evil.example"));
    let seen = rebound.open("evil.example", &[("pins", "{}"), ("read", &read)]).await;
    assert!(seen.starts_with("open this page with the IP address"), "{seen}");

    // A trusted page can send the same requests successfully. This proves that the other tests would have detected an
    // attack.
    let seen = attack(&mut page, "friend.example", &api, &kept).await;
    assert!(seen.contains("\"name\":\"kept\""), "{seen}");
    let pinned =
        CHANGING.into_iter().chain(CHANGING_AFTER_PREFLIGHT).map(|technique| identity_cid(technique).to_string());
    let expected: BTreeSet<String> = pinned.chain([kept]).collect();
    eventually("the pins of the trusted page", || async {
        (pins(&cluster).await.into_keys().collect::<BTreeSet<_>>() == expected).then_some(())
    })
    .await;
}
