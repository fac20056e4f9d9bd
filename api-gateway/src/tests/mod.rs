//! Tests of the gateway over HTTP and gRPC, with fake implementations of the other services. The expected responses are
//! those recorded from IPFS Cluster in `tests/testdata/original/rest`.

#[path = "../../../ipfs-connector/tests/daemon/mod.rs"]
pub mod daemon;
mod forwarded;
mod grpc_web;
mod proxy;
mod roles;
mod services;
mod tenants;
mod web;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use pinfold_common::config::File;
use pinfold_common::shutdown::Shutdown;
use pinfold_http as server;
use pinfold_http::{Handler, HttpConfig};
use pinfold_proto::api;
use pinfold_proto::api::cluster_client::ClusterClient;
use pinfold_proto::api::pins_client::PinsClient;
use pinfold_test_http::{Reply, Request};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tonic_health::pb::health_client::HealthClient;

use self::services::FakeServices;
use crate::Apis;
use crate::api::Proxy;
use crate::auth::Accounts;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::index::Index;

const CID: &str = "bafkqafgebs2vlb3ssrb2sxp732rutwdw7mnwbpy";

/// A gateway on free ports, with fake services. All of them stop when this value is dropped.
struct Gateway {
    address: String,
    /// Address of the Pinning Service API.
    pinning: String,
    /// Address of the IPFS proxy.
    proxy: String,
    /// Handles the requests to the IPFS proxy.
    proxy_handler: Proxy,
    own: String,
    peers: Vec<String>,
    accounts: services::FakeAccounts,
    shutdown: Shutdown,
    _folder: tempfile::TempDir,
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

impl Gateway {
    async fn start() -> Gateway {
        Gateway::start_with(&[]).await
    }

    async fn start_with(keys: &[(&str, Value)]) -> Gateway {
        Gateway::start_changed(keys, |_| {}).await
    }

    /// Starts a gateway. `change` can modify settings that the configuration file does not have.
    async fn start_changed(keys: &[(&str, Value)], change: impl FnOnce(&mut Config)) -> Gateway {
        let shutdown = Shutdown::new();
        let services = FakeServices::start(&shutdown).await;
        let folder = tempfile::tempdir().unwrap();
        services.own.save(folder.path()).unwrap();
        let mut file =
            File::defaults().in_folder(folder.path()).with("cluster.secret", json!(services.secret.to_hex()));
        for (key, value) in keys {
            file = file.with(key, value.clone());
        }
        for section in ["restapi", "pinsvcapi", "ipfsproxy"] {
            file = file.with(&format!("api.{section}.http_listen_multiaddress"), json!("/ip4/127.0.0.1/tcp/0"));
        }
        let listening =
            [("consensus", &services.consensus), ("monitor", &services.monitor), ("connector", &services.connector)];
        for (name, address) in listening {
            let address = format!("/ip4/{}", address.replace(':', "/tcp/"));
            file = file.with(&format!("services.{name}.listen_multiaddress"), json!(address));
        }
        let mut config = Config::from_file(&file).unwrap();
        let peerset = pinfold_proto::types::PeerSet::from(services.peers.current().peerset.clone());
        std::fs::create_dir(&config.folder).unwrap();
        std::fs::write(config.folder.join("peerset.pb"), prost::Message::encode_to_vec(&peerset)).unwrap();
        change(&mut config);
        let cluster =
            Cluster::with_peers(config.peername.clone(), &config.services, services.channels(), services.peers.clone());
        let accounts = Accounts::follow(&services.channels(), &services.consensus, shutdown.clone());
        accounts.wait_until_known(Duration::from_secs(60)).await;
        let apis = Apis::new(&config, Arc::new(cluster), Index::default(), accounts, shutdown.clone()).unwrap();
        let address = serve(config.rest, apis.rest_and_grpc, &shutdown).await;
        let pinning = serve(config.pinning.unwrap().0, apis.pinning.unwrap(), &shutdown).await;
        let proxy_handler = apis.proxy.unwrap();
        let proxy = serve(config.proxy.unwrap().http, proxy_handler.clone(), &shutdown).await;
        let peers = services.peers.current().peerset.peers.iter().map(|peer| peer.peer_id.to_string()).collect();
        let (own, accounts) = (services.own.peer_id.to_string(), services.accounts.clone());
        Gateway { address, pinning, proxy, proxy_handler, own, peers, accounts, shutdown, _folder: folder }
    }

    /// Sends a request to the REST API, given as its request line without the HTTP version, followed by header lines.
    async fn send(&self, request: &str) -> Reply {
        self.send_with_body(request, "").await
    }

    async fn send_with_body(&self, request: &str, body: &str) -> Reply {
        send(&self.address, request, body).await
    }

    /// Sends a request to the IPFS proxy.
    async fn call(&self, request: &str) -> Reply {
        send(&self.proxy, request, "").await
    }
}

/// Serves an API on a free port, and returns its address.
async fn serve(http: HttpConfig, handler: impl Handler, shutdown: &Shutdown) -> String {
    let listeners = server::bind(&http).await.unwrap();
    let address = listeners[0].local_addr().unwrap().to_string();
    let stop = shutdown.clone();
    tokio::spawn(async move { server::serve(&http, listeners, handler, stop).await.unwrap() });
    address
}

async fn send(address: &str, request: &str, body: &str) -> Reply {
    let (line, headers) = request.split_once('\n').unwrap_or((request, ""));
    let headers = headers.lines().map(|header| header.split_once(": ").unwrap());
    let mut request = headers.fold(Request::line(line), |request, (name, value)| request.header(name, value));
    if !request.headers.iter().any(|(name, _)| name == "Host") {
        request = request.header("Host", "localhost");
    }
    let body = (!body.is_empty()).then(|| body.to_owned().into());
    Request { body, ..request }.send(address).await.unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// The first header with this name, or an empty string.
fn header<'a>(reply: &'a Reply, name: &str) -> &'a str {
    reply.header(name).first().copied().unwrap_or_default()
}

#[tokio::test]
async fn redirects_cors_and_routing_errors_match_ipfs_cluster() {
    let gateway = Gateway::start().await;
    let wrong = gateway.send("PUT /id").await;
    assert_eq!((wrong.status, wrong.text().as_str(), header(&wrong, "Content-Type")), (405, "", ""));
    let unknown = gateway.send("GET /nope").await;
    assert_eq!((unknown.status, unknown.text().as_str()), (404, "{\"code\":404,\"message\":\"not found\"}\n"));
    assert_eq!(header(&unknown, "Content-Type"), "application/json");
    assert_eq!(header(&unknown, "Vary"), "Origin");
    assert_eq!(gateway.send("GET /").await.status, 404);
    let slash = gateway.send("GET /pins/?local=true").await;
    assert_eq!((slash.status, header(&slash, "Location")), (307, "/pins?local=true"));
    assert_eq!(slash.text(), "<a href=\"/pins?local=true\">Temporary Redirect</a>.\n\n");
    let moved = gateway.send("POST /pins//x?name=a%20b").await;
    assert_eq!((moved.status, header(&moved, "Location"), moved.text().as_str()), (301, "/pins/x?name=a%20b", ""));
    for (line, location) in [("GET //example.com/..", "/"), ("GET //", "/"), ("GET //id", "/id")] {
        assert_eq!(header(&gateway.send(line).await, "Location"), location, "{line}");
    }
    assert_eq!(gateway.send("GET http://example.com/nope").await.status, 404);
    assert_eq!(gateway.send("GET /%2fid%2fx").await.status, 404);
    assert_eq!(gateway.send("GET /pins/%zz").await.status, 400);
    assert_eq!(gateway.send("TRACE /id").await.status, 405);
    let health = gateway.send("GET /health").await;
    assert_eq!((health.status, header(&health, "Content-Type")), (204, "application/json"));
    let preflight = gateway.send("OPTIONS /pins\nOrigin: http://example.com\nAccess-Control-Request-Method: GET").await;
    assert_eq!((preflight.status, header(&preflight, "Access-Control-Allow-Origin")), (200, ""));
    let cross = gateway.send("GET /version\nOrigin: http://example.com").await;
    assert_eq!((cross.status, header(&cross, "Access-Control-Allow-Origin")), (200, ""));
    assert_eq!(gateway.send("GET /health/bandwidth").await.text(), "null\n");
    assert_eq!(gateway.send("GET /monitor/metrics").await.text(), "[\"ping\",\"freespace\"]\n");
    assert_eq!(gateway.send("GET /monitor/metrics/none").await.text(), "[]\n");
    assert_eq!(gateway.send("POST /token").await.text(), "{\"code\":401,\"message\":\"unauthorized\"}\n");
    assert_eq!(gateway.send(&format!("DELETE /peers/{}", gateway.own)).await.status, 204);
}

/// One of the three peers does not respond during this test.
#[tokio::test]
async fn a_pin_is_created_read_and_deleted_with_the_json_of_ipfs_cluster() {
    let gateway = Gateway::start().await;
    let posted = gateway.send(&format!("POST /pins/{CID}?name=first&meta-k=v&user-allocations={}", gateway.own)).await;
    assert_eq!(posted.status, 200, "{}", posted.text());
    let pin = posted.json();
    assert_eq!(pin["metadata"], json!({"k": "v"}));
    assert_eq!((&pin["origins"], &pin["user_allocations"]), (&Value::Null, &json!([gateway.own])));
    assert_eq!((&pin["mode"], &pin["max_depth"], &pin["type"]), (&json!("recursive"), &json!(-1), &json!("pin")));

    let stored = gateway.send(&format!("GET /allocations/{CID}")).await.json();
    assert_eq!((&stored["origins"], &stored["user_allocations"]), (&json!([]), &Value::Null));
    let listed = gateway.send("GET /allocations").await;
    assert_eq!(listed.json(), stored);
    assert_eq!((listed.trailer("X-Stream-Error"), listed.header("Trailer")), (vec![""], vec!["X-Stream-Error"]));

    let status = gateway.send(&format!("GET /pins/{CID}")).await.json();
    let map = status["peer_map"].as_object().unwrap();
    assert_eq!(map.len(), 3);
    for peer in &gateway.peers {
        let expected = if *peer == gateway.own { "pinned" } else { "remote" };
        assert_eq!(map[peer]["status"], expected);
        assert!(map[peer]["peername"].as_str().unwrap().starts_with('p') && map[peer]["ipfs_peer_id"].is_string());
    }
    assert_eq!(gateway.send("GET /pins").await.json()["peer_map"][&gateway.own]["status"], "pinned");
    assert_eq!(gateway.send("GET /pins?filter=pinned").await.json()["peer_map"].as_object().unwrap().len(), 2);

    // Without allocations, the pin belongs on all peers, including the one that does not answer.
    gateway.send(&format!("POST /pins/{CID}?mode=direct")).await;
    let status = gateway.send(&format!("GET /pins/{CID}")).await.json();
    let statuses = status["peer_map"].as_object().unwrap().values().map(|entry| entry["status"].as_str().unwrap());
    let mut statuses: Vec<&str> = statuses.collect();
    statuses.sort_unstable();
    assert_eq!(statuses, ["cluster_error", "pinned", "pinned"]);

    let removed = gateway.send(&format!("DELETE /pins/{CID}")).await;
    assert_eq!((removed.status, &removed.json()["mode"]), (200, &json!("direct")));
    let again = gateway.send(&format!("DELETE /pins/{CID}")).await;
    assert_eq!(
        (again.status, again.text().as_str()),
        (404, "{\"code\":404,\"message\":\"pin is not part of the pinset\"}\n")
    );
    assert_eq!(gateway.send(&format!("GET /allocations/{CID}")).await.status, 404);
    let unpinned = gateway.send(&format!("GET /pins/{CID}")).await.json();
    assert_eq!((&unpinned["allocations"], &unpinned["origins"]), (&json!([]), &Value::Null));
    assert!(unpinned["peer_map"].as_object().unwrap().values().all(|entry| entry["status"] == "unpinned"));
    let empty = gateway.send("GET /pins").await;
    assert_eq!((empty.status, header(&empty, "Content-Type")), (204, "application/json"));
    assert_eq!(gateway.send(&format!("POST /pins/{CID}/recover?local=true")).await.status, 404);
    let retried = gateway.send(&format!("POST /pins/{CID}/recover")).await.json();
    assert_eq!(retried["peer_map"][&gateway.own]["status"], "unpin_queued", "failed unpins are retried too");
    assert_eq!(gateway.send("POST /pins/recover").await.status, 204);
}

/// The IPFS node receives the unescaped path. A path that cannot be resolved returns status 500 and pins nothing.
#[tokio::test]
async fn paths_are_resolved_over_rest_and_grpc() {
    let gateway = Gateway::start().await;
    let channel = tonic::transport::Endpoint::new(format!("http://{}", gateway.address)).unwrap().connect_lazy();
    let mut pins = PinsClient::new(channel);
    for (path, cid) in services::PATHS {
        let escaped = path.replace(' ', "%20").replace('\u{e9}', "%C3%A9");
        let posted = gateway.send(&format!("POST /pins{escaped}?name=by-path")).await;
        assert_eq!((posted.status, &posted.json()["cid"]), (200, &json!(cid)), "{path}: {}", posted.text());
        assert_eq!(gateway.send(&format!("GET /allocations/{cid}")).await.json()["name"], "by-path");
        let removed = gateway.send(&format!("DELETE /pins{escaped}")).await;
        assert_eq!((removed.status, &removed.json()["cid"]), (200, &json!(cid)), "{path}: {}", removed.text());
        assert_eq!(gateway.send(&format!("GET /allocations/{cid}")).await.status, 404);

        let bytes = pinfold_common::ids::parse_cid(cid).unwrap().to_bytes();
        let request = Some(api::PinRequest::default());
        let call = api::PinPathRequest { path: path.to_owned(), request, request_key: Vec::new() };
        assert_eq!(pins.pin_path(call).await.unwrap().into_inner().pin.unwrap().cid, bytes, "{path}");
        let call = api::UnpinPathRequest { path: path.to_owned(), request_key: Vec::new(), purge: false };
        assert_eq!(pins.unpin_path(call).await.unwrap().into_inner().pin.unwrap().cid, bytes, "{path}");
    }
    let nowhere = gateway.send("POST /pins/ipns/nobody.example").await;
    let message = nowhere.json()["message"].to_string();
    assert!(nowhere.status == 500 && message.contains("no such name"), "{}", nowhere.text());
    assert_eq!(gateway.send("GET /allocations").await.status, 204);
}

#[tokio::test]
async fn malformed_requests_return_400_and_rejected_pins_500() {
    let gateway = Gateway::start().await;
    for (request, message) in [
        ("POST /pins/notacid", "error decoding Cid: "),
        ("GET /pins/recover", "error decoding Cid: "),
        ("GET /pins?filter=bogus", "invalid filter value"),
        ("GET /pins?cids=nope", "error decoding Cid: "),
        ("GET /allocations?filter=bogus", "invalid filter value"),
        ("POST /pins/bafkqaaa?expire-at=yesterday", "expire-at cannot be parsed: "),
        ("GET /pins/bafkqaaa?replication-min=x", "parameter replication-min invalid"),
        ("POST /pins/bafkqaaa?max-depth=2", "parameter max-depth invalid: 2 is neither -1 nor 0"),
        ("POST /pins/ipfs/bafkqaaa?max-depth=-5", "parameter max-depth invalid: -5 is neither -1 nor 0"),
        ("POST /pins/ipfs/nope/x", "error parsing path: invalid path \"/ipfs/nope/x\": invalid cid: "),
        ("DELETE /peers/nope", "error decoding Peer ID: "),
        ("POST /peers", "error decoding request body"),
        ("POST /add", "request Content-Type isn't multipart/form-data"),
    ] {
        let answer = gateway.send(request).await;
        assert_eq!(answer.status, 400, "{request}: {}", answer.text());
        assert!(answer.json()["message"].as_str().unwrap().starts_with(message), "{request}: {}", answer.text());
    }
    let bad = gateway.send_with_body("POST /peers", "{\"peer_id\":\"nope\"}").await;
    assert_eq!((bad.status, bad.text().as_str()), (400, "{\"code\":400,\"message\":\"error decoding peer_id\"}\n"));
    let array = gateway.send_with_body("POST /peers", "[\"12D3KooW\"]").await;
    assert_eq!(array.json()["message"], "error decoding request body");
    let rule = gateway.send("POST /pins/bafkqaaa?replication-min=3&replication-max=2").await;
    assert_eq!(
        (rule.status, &rule.json()["message"]),
        (500, &json!("cluster.replication_factor_min is larger than max"))
    );
    assert_eq!(gateway.send("GET /allocations").await.status, 204);
}

#[tokio::test]
async fn peer_lists_contain_an_error_for_a_peer_that_does_not_answer() {
    let gateway = Gateway::start().await;
    let id = gateway.send("GET /id").await.json();
    let keys: Vec<&String> = id.as_object().unwrap().keys().collect();
    assert_eq!(
        keys,
        [
            "id",
            "addresses",
            "cluster_peers",
            "cluster_peers_addresses",
            "version",
            "commit",
            "rpc_protocol_version",
            "error",
            "ipfs",
            "peername"
        ]
    );
    assert_eq!((&id["id"], &id["peername"]), (&json!(gateway.own), &json!("p0")));
    assert_eq!(id["cluster_peers"], json!(gateway.peers));
    assert_eq!(id["cluster_peers_addresses"].as_array().unwrap().len(), 2);
    let peers = gateway.send("GET /peers").await;
    let records: Vec<Value> = peers.lines();
    assert_eq!(records.len(), 3);
    let unreachable: Vec<&Value> = records.iter().filter(|record| record["error"] != "").collect();
    assert_eq!(
        (unreachable.len(), &unreachable[0]["addresses"], &unreachable[0]["version"]),
        (1, &Value::Null, &json!(""))
    );
    let graph = gateway.send("GET /health/graph").await.json();
    assert_eq!(graph["cluster_links"][unreachable[0]["id"].as_str().unwrap()], json!([]));
    assert_eq!(graph["cluster_links"][&gateway.own].as_array().unwrap().len(), 1);
    let gc = gateway.send("POST /ipfs/gc?local=true").await.json();
    assert_eq!(gc["peer_map"][&gateway.own]["keys"], json!([{"key": "bafkqaaa"}]));
    assert_eq!(gateway.send("POST /ipfs/gc").await.json()["peer_map"].as_object().unwrap().len(), 3);
}

#[tokio::test]
async fn an_upload_that_fails_before_its_first_line_has_an_error_status() {
    let gateway = Gateway::start().await;
    let body = "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a\"\r\n\r\nhello\r\n--B--\r\n";
    let escape = body.replace("filename=\"a\"", "filename=\"../a\"");
    for (query, body, status, message) in [
        ("", body, 500, "no peers to allocate"),
        ("chunker=bogus", body, 400, "unrecognized chunker option: bogus"),
        ("layout=odd", body, 400, "layout"),
        ("", &escape, 400, "must not contain '..'"),
    ] {
        for is_streamed in [true, false] {
            let line = format!("POST /add?stream-channels={is_streamed}&{query}");
            let request = format!("{line}\nContent-Type: multipart/form-data; boundary=B");
            let answer = gateway.send_with_body(&request, body).await;
            assert!(answer.status == status && answer.text().contains(message), "{line}: {}", answer.text());
            assert_eq!(answer.json()["code"], status, "{line}");
            assert!(!header(&answer, "X-Pinfold-Code").is_empty(), "{line}");
        }
    }
}

// guarantees: S2
#[tokio::test]
async fn with_credentials_only_health_checks_and_preflights_are_open() {
    let gateway = Gateway::start_with(&[("api.restapi.basic_auth_credentials", json!({"ann": "secret"}))]).await;
    let denied = gateway.send("GET /id").await;
    assert_eq!(denied.status, 401);
    assert_eq!(denied.header("Www-Authenticate").len(), 2);
    assert!(!denied.headers.contains_key("Vary"));
    assert_eq!(gateway.send("GET /health").await.status, 204);
    assert_eq!(gateway.send("OPTIONS /id").await.status, 405);
    let basic = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("ann:secret"));
    let token = gateway.send(&format!("POST /token\nAuthorization: {basic}")).await.json()["token"].clone();
    let bearer = format!("Bearer {}", token.as_str().unwrap());
    assert_eq!(gateway.send(&format!("GET /id\nAuthorization: {bearer}")).await.status, 200);
    for (address, line) in [(&gateway.pinning, "GET /pins"), (&gateway.proxy, "POST /api/v0/pin/ls")] {
        assert_eq!(send(address, line, "").await.status, 401, "{line}");
        assert_eq!(send(address, &format!("{line}\nAuthorization: {basic}"), "").await.status, 200, "{line}");
    }

    let channel = tonic::transport::Endpoint::new(format!("http://{}", gateway.address)).unwrap().connect_lazy();
    let refused = ClusterClient::new(channel.clone()).version(api::VersionRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    let mut request = tonic::Request::new(api::VersionRequest::default());
    request.metadata_mut().insert("authorization", basic.parse().unwrap());
    let version = ClusterClient::new(channel.clone()).version(request).await.unwrap().into_inner();
    assert_eq!(version.wire_version, pinfold_proto::WIRE_VERSION);
    HealthClient::new(channel).check(tonic_health::pb::HealthCheckRequest::default()).await.unwrap();
}

#[tokio::test]
async fn grpc_requests_are_served_on_the_port_of_the_rest_api() {
    let gateway = Gateway::start().await;
    let channel = tonic::transport::Endpoint::new(format!("http://{}", gateway.address)).unwrap().connect_lazy();
    let mut pins = PinsClient::new(channel.clone());
    let cid = pinfold_common::ids::parse_cid(CID).unwrap();
    let request = api::PinRequest::from(pinfold_common::model::pin::PinRequest::new(cid));
    let item = api::PinItem { request: Some(request), request_key: Vec::new() };
    assert_eq!(pins.pin(item).await.unwrap().into_inner().index, 1);
    let status = api::StatusRequest { cid: cid.to_bytes(), local: false, former_holders: false };
    assert_eq!(pins.status(status).await.unwrap().into_inner().peers.len(), 3);
    let mut all = pins.status_all(api::StatusAllRequest::default()).await.unwrap().into_inner();
    assert_eq!(all.message().await.unwrap().unwrap().items[0].cid, cid.to_bytes());
    assert!(all.message().await.unwrap().is_none());
    let gone = pins.get(api::GetRequest { cid: vec![1, 0x55, 0, 0], consistent: false }).await.unwrap_err();
    assert_eq!((gone.code(), gone.message()), (tonic::Code::NotFound, "pin is not part of the pinset"));
    let garbage = http::Request::post(format!("http://{}/pinfold.api.v1.Pins/Pin", gateway.address))
        .header("content-type", "application/grpc")
        .body(http_body_util::Full::from(&[0, 0, 0, 0, 3, 0x0a, 0x7f, 0x01][..]))
        .unwrap();
    let socket = hyper_util::rt::TokioIo::new(TcpStream::connect(&gateway.address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake::<_, _, http_body_util::Full<bytes::Bytes>>(
        hyper_util::rt::TokioExecutor::new(),
        socket,
    )
    .await
    .unwrap();
    tokio::spawn(connection);
    assert_eq!(sender.send_request(garbage).await.unwrap().headers()["grpc-status"], "3");
    // GET requests must fail, because the protection against cross-site requests does not cover them.
    let get = http::Request::get(format!("http://{}/pinfold.api.v1.Cluster/Version", gateway.address))
        .header("content-type", "application/grpc")
        .body(http_body_util::Full::from(&[0; 5][..]))
        .unwrap();
    let refused = sender.send_request(get).await.unwrap();
    assert_eq!(refused.headers()["grpc-message"], "gRPC%20requests%20must%20use%20the%20method%20POST");
    let health = ClusterClient::new(channel).health(api::HealthRequest {}).await.unwrap().into_inner();
    assert!(health.ready, "{health:?}");
    assert_eq!(health.services.len(), 4);
}

/// One of the three peers does not respond.
#[tokio::test]
async fn the_list_of_unpins_that_need_approval_begins_with_their_number_for_each_peer() {
    let gateway = Gateway::start().await;
    let channel = tonic::transport::Endpoint::new(format!("http://{}", gateway.address)).unwrap().connect_lazy();
    let mut replies = PinsClient::new(channel).held(api::HeldRequest::default()).await.unwrap().into_inner();
    let mut counts = Vec::new();
    while let Some(reply) = replies.message().await.unwrap() {
        counts.push((reply.count, reply.error.is_empty()));
    }
    counts.sort_unstable();
    assert_eq!(counts, [(0, false), (1, true), (1, true)]);
}

/// Without this check, any web page could delete the pins of a cluster that runs on the visitor's machine.
#[tokio::test]
async fn a_web_page_from_another_host_cannot_change_pins() {
    let gateway = Gateway::start().await;
    assert_eq!(gateway.send(&format!("POST /pins/{CID}?name=kept")).await.status, 200);
    for request in [
        format!("POST /pins/{CID}?expire-in=2s\nOrigin: http://evil.example"),
        format!("POST /pins/{CID}?expire-in=2s\nSec-Fetch-Site: cross-site"),
        format!("POST /pins/{CID}?expire-in=2s\nHost: evil.example\nOrigin: http://evil.example"),
        format!("DELETE /pins/{CID}\nOrigin: null"),
        format!("GET /pins/{CID}\nHost: evil.example"),
    ] {
        let refused = gateway.send(&request).await;
        assert_eq!((refused.status, &refused.json()["code"]), (403, &json!(403)), "{request}");
    }
    let pin = gateway.send(&format!("GET /allocations/{CID}")).await.json();
    assert_eq!((&pin["name"], &pin["expire_at"]), (&json!("kept"), &json!("0001-01-01T00:00:00Z")));
    let own = format!("POST /pins/{CID}?name=new\nOrigin: http://localhost");
    assert_eq!(gateway.send(&own).await.status, 200);
    // Health checks accept any host name, because load balancers may send their own.
    assert_eq!(gateway.send("GET /health\nHost: pins.example").await.status, 204);
}

/// After the end of a stream, browsers reconnect and send the last ID. After an error response, they do not reconnect.
// guarantees: N2
#[tokio::test]
async fn clients_that_follow_events_keep_their_position_while_there_is_no_index() {
    let gateway = Gateway::start().await;
    let reply = gateway.send("GET /events?after=0000beef-12").await;
    assert_eq!((reply.status, reply.text().as_str()), (200, "id: 0000beef-12\n\n"));
    assert_eq!(gateway.send("GET /events").await.status, 500, "a new client has no position yet");
}
