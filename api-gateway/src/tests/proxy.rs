//! Tests of the IPFS proxy over HTTP. `tests/e2e/proxy` tests it with the clients of Kubo.

use std::net::Ipv4Addr;

use ipfs_unixfs::MAX_BLOCK_BYTES;
use pinfold_common::memory::MemoryLimit;
use pinfold_http::{Body, ClientAddress, CloseConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::*;

const OTHER: &str = "bafkqaaa";
const FORM: &str = "Content-Type: multipart/form-data; boundary=B";

/// Maximum time that a test waits until a connection is closed. This is at least ten times the timeouts that these
/// tests configure, but much less than the default timeouts.
const TEST_DEADLINE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn pins_of_the_cluster_are_changed_and_listed_with_the_json_of_kubo() {
    let gateway = Gateway::start().await;
    let call = async |line: &str| {
        let reply = gateway.call(&format!("POST /api/v0/{line}")).await;
        assert_eq!((reply.status, header(&reply, "Content-Type")), (200, "application/json"), "{}", reply.text());
        reply.text()
    };
    assert_eq!(call("pin/ls").await, "{\"Keys\":{}}\n");
    assert_eq!(call(&format!("pin/add?arg={CID}&name=first")).await, format!("{{\"Pins\":[\"{CID}\"]}}\n"));
    let stored = gateway.send(&format!("GET /allocations/{CID}")).await.json();
    assert_eq!((&stored["name"], &stored["mode"]), (&json!("first"), &json!("recursive")));
    let listed = format!("{{\"Keys\":{{\"{CID}\":{{\"Type\":\"recursive\"}}}}}}\n");
    assert_eq!(call("pin/ls").await, listed);
    assert_eq!(call(&format!("pin/ls?arg=/ipfs/{CID}&type=recursive")).await, listed);
    assert_eq!(call("pin/ls?type=direct").await, "{\"Keys\":{}}\n");
    let streamed = format!("{{\"Cid\":\"{CID}\",\"Type\":\"recursive\",\"Name\":\"first\"}}\n");
    assert_eq!(call("pin/ls?stream=true&names=true").await, streamed);

    let updated = format!("{{\"Pins\":[\"{CID}\",\"{OTHER}\"]}}\n");
    assert_eq!(call(&format!("pin/update?arg={CID}&arg=/ipns/docs.example")).await, updated);
    assert_eq!(call("pin/ls?s=true").await, format!("{{\"Cid\":\"{OTHER}\",\"Type\":\"recursive\"}}\n"));
    assert_eq!(call(&format!("pin/rm/{OTHER}")).await, format!("{{\"Pins\":[\"{OTHER}\"]}}\n"));
    assert_eq!(gateway.send("GET /allocations").await.status, 204);
}

#[tokio::test]
async fn errors_have_the_format_of_kubo() {
    let gateway = Gateway::start().await;
    for (call, status, code, message) in [
        ("pin/rm?arg=bafkqaaa", 500, 0, "not pinned or pinned indirectly"),
        ("pin/ls?arg=bafkqaaa", 500, 0, "path 'bafkqaaa' is not pinned"),
        ("pin/ls?type=odd", 400, 1, "invalid type 'odd', must be one of {direct, indirect, recursive, all}"),
        ("pin/add", 400, 1, "argument \"arg\" is required"),
        ("pin/add?arg=bafkqaaa&recursive=perhaps", 400, 1, "parameter recursive invalid"),
        ("add?nocopy=False", 400, 1, "request Content-Type isn't multipart/form-data"),
        ("add?nocopy=true", 400, 1, "parameter nocopy: not supported"),
        ("config/show", 403, 0, "config/show: not allowed; "),
        ("nope", 403, 0, "nope: not allowed; "),
    ] {
        let reply = gateway.call(&format!("POST /api/v0/{call}")).await;
        let error = reply.json();
        let text = error["Message"].as_str().unwrap();
        assert!(text.starts_with(message), "{call}: {text}");
        assert_eq!((reply.status, &error["Code"], &error["Type"]), (status, &json!(code), &json!("error")), "{call}");
    }
    let get = gateway.call("GET /api/v0/version").await;
    assert_eq!((get.status, header(&get, "Allow")), (405, "POST"));
    assert_eq!(gateway.call("POST /pins").await.status, 404);
}

#[tokio::test]
async fn blocks_that_are_too_large_or_malformed_are_refused() {
    let gateway = Gateway::start().await;
    for (call, content, message) in [
        ("block/put", "x".repeat(MAX_BLOCK_BYTES + 1), "the file has more than"),
        // DAG-JSON encodes bytes as Base64, so the block is a third larger than the file.
        ("dag/put?input-codec=raw&store-codec=dag-json", "x".repeat(MAX_BLOCK_BYTES), "at most"),
        ("dag/put", "{\"a\":".to_owned(), "invalid dag-json"),
        ("dag/put", format!("[{}0]", "{},".repeat(100_000)), "too many values"),
    ] {
        let head = "Content-Disposition: form-data; name=\"file\"; filename=\"a\"";
        let body = format!("--B\r\n{head}\r\n\r\n{content}\r\n--B--\r\n");
        let reply = send(&gateway.proxy, &format!("POST /api/v0/{call}\n{FORM}"), &body).await;
        assert_eq!(reply.status, 400, "{call}: {}", reply.text());
        assert!(reply.text().contains(message), "{call}: {}", reply.text());
    }
}

#[tokio::test]
async fn reading_calls_are_forwarded_to_kubo_without_the_credentials_of_the_client() {
    let gateway = Gateway::start_with(&[("api.ipfsproxy.allowed_calls", json!(["files/*"]))]).await;
    let reply = gateway.call("POST /api/v0/cat?arg=bafkqaaa&api-auth=basic%3Aann%3Asecret&offset=2").await;
    assert_eq!((reply.text().as_str(), header(&reply, "Content-Type")), ("cat?arg=bafkqaaa&offset=2  ", "text/plain"));
    let with_body = send(&gateway.proxy, &format!("POST /api/v0/files/write?arg=/a\n{FORM}"), "hello").await;
    assert_eq!(with_body.text(), "files/write?arg=/a multipart/form-data; boundary=B hello end");
}

/// Calls `cat` without reading the content. Also returns the signal that closes the connection of this client.
async fn open(gateway: &Gateway, argument: &str) -> (http::Response<Body>, Shutdown) {
    let close = Shutdown::new();
    let request = http::Request::post(format!("/api/v0/cat?arg={argument}")).header("Host", "localhost");
    let mut request = request.body(Body::empty()).unwrap();
    request.extensions_mut().insert(ClientAddress(Ipv4Addr::LOCALHOST.into()));
    request.extensions_mut().insert(CloseConnection(close.clone()));
    let answer = gateway.proxy_handler.clone().handle(request).await;
    assert_eq!(answer.status(), 200);
    (answer, close)
}

/// All clients share one connection to ipfs-connector. Data that a client does not read must not block this connection
/// for the others.
// guarantees: K6
#[tokio::test]
async fn clients_that_do_not_read_content_do_not_stop_others() {
    let gateway = Gateway::start().await;
    let mut unread = Vec::new();
    let reading = async {
        for _ in 0..20 {
            unread.push(open(&gateway, services::LARGE).await);
        }
        gateway.call(&format!("POST /api/v0/cat?arg={}", services::LARGE)).await
    };
    let read = timeout(TEST_DEADLINE, reading).await.expect("the content arrives");
    assert_eq!(read.body.len(), services::LARGE_BYTES);
}

/// The 64 clients of this test use up the flow-control window of their connection to ipfs-connector.
// guarantees: K6
#[tokio::test]
async fn clients_that_do_not_read_content_never_stop_requests_for_a_status() {
    let gateway = Gateway::start().await;
    assert_eq!(gateway.send(&format!("POST /pins/{CID}")).await.status, 200);
    let mut unread = Vec::new();
    for _ in 0..64 {
        unread.push(open(&gateway, services::LARGE).await);
    }
    // Repeat the request, because the content is still arriving at first.
    for _ in 0..100 {
        let status = gateway.send(&format!("GET /pins/{CID}?local=true")).await;
        assert_eq!(status.status, 200, "{}", status.text());
        assert_eq!(status.json()["peer_map"][&gateway.own]["status"], "pinned");
    }
}

/// Blocks stay in memory until the client has read them, and all clients of the port share one memory limit.
// guarantees: K6
#[tokio::test]
async fn clients_that_do_not_read_content_are_disconnected_to_free_memory() {
    let embedded = [("ipfs.backend", json!("embedded"))];
    let limit = |config: &mut Config| config.proxy.as_mut().unwrap().memory = MemoryLimit::new(2_000_000);
    let gateway = Gateway::start_changed(&embedded, limit).await;
    let file = &services::FILE;
    let mut unread = Vec::new();
    for _ in 0..50 {
        unread.push(open(&gateway, &file.root.to_string()).await);
    }
    timeout(TEST_DEADLINE, unread[0].1.triggered()).await.expect("the first client makes room for the others");
    drop(unread);
    let read = gateway.call(&format!("POST /api/v0/cat?arg={}", file.root)).await;
    assert!(read.status == 200 && read.text() == file.content, "{}", read.status);
}

// guarantees: S1
#[tokio::test]
async fn a_foreign_web_page_cannot_use_the_ipfs_proxy() {
    let own = "https://pins.example";
    let gateway = Gateway::start_with(&[("api.restapi.cors_allowed_origins", json!([own]))]).await;
    for call in ["pin/rm?arg=bafkqaaa", "cat?arg=bafkqaaa", "version"] {
        for headers in
            ["Origin: http://evil.example", "Origin: null", "Sec-Fetch-Site: cross-site", "Host: evil.example"]
        {
            let refused = gateway.call(&format!("POST /api/v0/{call}\n{headers}")).await;
            assert_eq!((refused.status, &refused.json()["Type"]), (403, &json!("error")), "{call} with {headers}");
        }
    }
    let trusted = gateway.call(&format!("POST /api/v0/version\nOrigin: {own}")).await;
    assert_eq!((trusted.status, header(&trusted, "Access-Control-Allow-Origin")), (200, own));
}

/// Returns what the proxy sends until it closes the connection.
async fn read_to_close(socket: &mut TcpStream) -> String {
    let mut read = Vec::new();
    timeout(TEST_DEADLINE, socket.read_to_end(&mut read)).await.expect("the connection is closed").unwrap();
    String::from_utf8(read).unwrap()
}

// guarantees: C9
#[tokio::test]
async fn the_timeouts_of_the_ipfs_proxy_close_connections_of_slow_and_silent_clients() {
    let keys = ["read_timeout", "read_header_timeout", "idle_timeout"].map(|key| format!("api.ipfsproxy.{key}"));
    let gateway = Gateway::start_with(&keys.each_ref().map(|key| (key.as_str(), json!("500ms")))).await;
    let incomplete_header = "POST /api/v0/version HTTP/1.1\r\nHost: ".to_owned();
    let incomplete_body =
        format!("POST /api/v0/add HTTP/1.1\r\nHost: localhost\r\n{FORM}\r\nContent-Length: 9\r\n\r\n--B");
    for request in [incomplete_header, incomplete_body] {
        let mut socket = TcpStream::connect(&gateway.proxy).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let answer = read_to_close(&mut socket).await;
        assert!(!answer.contains("\"Hash\""), "{answer}");
    }
    let mut idle = TcpStream::connect(&gateway.proxy).await.unwrap();
    idle.write_all(b"POST /api/v0/pin/ls HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert!(read_to_close(&mut idle).await.starts_with("HTTP/1.1 200 OK\r\n"));
}

fn standard_input(lines: &str) -> String {
    format!("--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"stdin\"\r\n\r\n{lines}\r\n--B--\r\n")
}

#[tokio::test]
async fn arguments_in_the_body_follow_those_in_the_url_up_to_a_limit() {
    let gateway = Gateway::start().await;
    let call = async |call: &str, body: &str| {
        send(&gateway.proxy, &format!("POST /api/v0/{call}?arg={CID}\n{FORM}"), body).await
    };
    for too_much in [format!("{OTHER}\n").repeat(50_000), "x".repeat(5_000_000)] {
        let refused = call("pin/add", &standard_input(&too_much)).await;
        assert!(refused.status == 400 && refused.text().contains("split the list"), "{}", refused.text());
    }
    assert_eq!(gateway.send("GET /allocations").await.status, 204);

    let rest = standard_input(&format!("\n{OTHER}\r\n"));
    for name in ["pin/add", "pin/rm"] {
        assert_eq!(call(name, &rest).await.json(), json!({"Pins": [CID, OTHER]}), "{name}");
    }
    for nothing in ["", "--B--\r\n", &standard_input("")] {
        assert_eq!(call("pin/add", nothing).await.json(), json!({"Pins": [CID]}), "{nothing:?}");
    }
}
