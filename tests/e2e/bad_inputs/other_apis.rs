//! Tests invalid requests to the HTTP APIs that have their own ports: the Pinning Service API, the IPFS proxy and the
//! IPFS gateway. Also tests invalid gRPC-Web requests.

use pinfold_test_http::{Reply, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use serde_json::{Value, json};

use super::requests::{PEER, bad_cids, filled};
use super::{MAX_MESSAGE_BYTES, RefusalChecks};

#[derive(Clone, Copy, Debug)]
enum Api {
    Pinning,
    Proxy,
    Gateway,
}

use Api::{Gateway, Pinning, Proxy};

impl Api {
    /// The section of the configuration that contains the address of this API.
    fn section(self) -> &'static str {
        match self {
            Pinning => "api.pinsvcapi",
            Proxy => "api.ipfsproxy",
            Gateway => "ipfs.gateway",
        }
    }

    /// Returns the message in an error response of this API.
    fn message(self, reply: &Reply) -> Result<String, String> {
        let text = reply.text();
        if matches!(self, Gateway) {
            return Ok(text.trim_end().to_owned());
        }
        let document: Value = serde_json::from_str(&text).map_err(|error| format!("{error}: {text}"))?;
        let message = match self {
            Pinning => &document["error"]["details"],
            Proxy | Gateway => &document["Message"],
        };
        message.as_str().map(str::to_owned).ok_or_else(|| format!("not an error document: {text}"))
    }
}

/// Test cases: API, request line, expected status, and start of the expected error message. `{cid}` is replaced with a
/// CID that is not pinned.
const ROWS: &[(Api, &str, u16, &str)] = &[
    // Lists of pin objects.
    (Pinning, "GET /pins?limit=0", 400, "limit: 0 is not between 1 and 1000"),
    (Pinning, "GET /pins?limit=1001", 400, "limit: 1001 is not between 1 and 1000"),
    (Pinning, "GET /pins?limit=-1", 400, "parameter limit invalid"),
    (Pinning, "GET /pins?status=done", 400, "status: \"done\" is not queued, pinning, pinned or failed"),
    (Pinning, "GET /pins?status=pinned,{2000}", 400, "status: "),
    (Pinning, "GET /pins?match=regex", 400, "match: \"regex\" is not exact, iexact, partial or ipartial"),
    (Pinning, "GET /pins?before=yesterday", 400, "before: "),
    (Pinning, "GET /pins?after=2027-02-30T00:00:00Z", 400, "after: "),
    (Pinning, "GET /pins?meta=%5B%5D", 400, "meta: "),
    (Pinning, "GET /pins?meta=%7B%22a%22%3A1%7D", 400, "meta: "),
    (Pinning, "GET /pins?meta=%7B%22a%22%3A%22%5Cu0000%22%7D", 400, "meta: contains a NUL character"),
    (Pinning, "GET /pins?name={2000}", 400, "name: longer than 255 characters"),
    (Pinning, "GET /pins?name=a%00b", 400, "name: contains a NUL character"),
    (Pinning, "GET /pins?cid=nope", 400, "cid: "),
    (Pinning, "GET /pins?cid={cid},nope", 400, "cid: "),
    // Single pin objects.
    (Pinning, "GET /pins/nope", 404, "there is no such pin object"),
    (Pinning, "GET /pins/{2000}", 404, "there is no such pin object"),
    (Pinning, "GET /pins/-000000000000001", 404, "there is no such pin object"),
    (Pinning, "GET /pins/0000000000000001", 404, "there is no such pin object"),
    (Pinning, "DELETE /pins/0000000000000001", 404, "there is no such pin object"),
    (Pinning, "DELETE /pins/%00", 404, "there is no such pin object"),
    (Pinning, "GET /allocations", 404, "there is no such path"),
    (Pinning, "GET /pins/../id", 404, ""),
    (Pinning, "POST /token", 401, "the request has no credentials"),
    // Requests that the IPFS proxy does not support.
    (Proxy, "GET /api/v0/version", 405, "calls of the IPFS API must use the method POST"),
    (Proxy, "DELETE /api/v0/pin/rm?arg={cid}", 405, "calls of the IPFS API must use the method POST"),
    (Proxy, "POST /pins/{cid}", 404, "this port has only the IPFS API"),
    (Proxy, "POST /api/v0/%zz", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/config/show", 501, "config/show: the IPFS proxy does not support this call"),
    (Proxy, "POST /api/v0/shutdown", 501, "shutdown: "),
    (Proxy, "POST /api/v0/files/write?arg=/a", 400, "request Content-Type isn't multipart/form-data"),
    (Proxy, "POST /api/v0/../pins/{cid}", 501, "../pins/"),
    (Proxy, "POST /api/v0/{2000}", 501, "nnn"),
    // Pins.
    (Proxy, "POST /api/v0/pin/add", 400, "argument \"arg\" is required"),
    (Proxy, "POST /api/v0/pin/add?arg=nope", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/pin/add?arg=/ipfs/{cid}/..", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/pin/add?arg={cid}&recursive=perhaps", 400, "parameter recursive invalid"),
    (Proxy, "POST /api/v0/pin/add?arg={cid}&replication-min=x", 400, "parameter replication-min invalid"),
    (Proxy, "POST /api/v0/pin/add?arg={cid}&expire-at=yesterday", 400, "expire-at cannot be parsed: "),
    (Proxy, "POST /api/v0/pin/add?arg={cid}&name={2000}", 400, "parameter name invalid"),
    (Proxy, "POST /api/v0/pin/rm", 400, "argument \"arg\" is required"),
    (Proxy, "POST /api/v0/pin/rm?arg={cid}", 500, "not pinned or pinned indirectly"),
    (Proxy, "POST /api/v0/pin/ls?arg={cid}", 500, "path '"),
    (Proxy, "POST /api/v0/pin/ls?type=odd", 400, "invalid type 'odd', "),
    (Proxy, "POST /api/v0/pin/ls?type={2000}", 400, "invalid type 'nnn"),
    (Proxy, "POST /api/v0/pin/ls?stream=perhaps", 400, "parameter stream invalid"),
    (Proxy, "POST /api/v0/pin/update?arg={cid}", 400, "arguments \"from-path\" and \"to-path\" are required"),
    (Proxy, "POST /api/v0/pin/verify?verbose=perhaps", 400, "parameter verbose invalid"),
    // Content.
    (Proxy, "POST /api/v0/cat", 400, "argument \"arg\" is required"),
    (Proxy, "POST /api/v0/cat?arg={cid}&offset=-1", 400, "parameter offset invalid"),
    (Proxy, "POST /api/v0/cat?arg=nope", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/cat?arg=/ipns/docs.example&offline", 500, "could not resolve name: docs.example is no name"),
    (Proxy, "POST /api/v0/block/get?arg={cid}&arg={cid}", 400, "2 arguments given, but only one is allowed"),
    (Proxy, "POST /api/v0/block/stat?arg=nope", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/dag/get?arg={cid}&output-codec=zip", 400, "parameter output-codec: unknown codec"),
    (Proxy, "POST /api/v0/dag/export?arg=nope", 400, "error parsing path: "),
    (Proxy, "POST /api/v0/id?arg=x", 400, "id: looking up other nodes needs Kubo"),
    // Uploads.
    (Proxy, "POST /api/v0/add", 400, "request Content-Type isn't multipart/form-data"),
    (Proxy, "POST /api/v0/block/put", 400, "request Content-Type isn't multipart/form-data"),
    (Proxy, "POST /api/v0/block/put?cid-codec=zip", 400, "parameter cid-codec: unknown codec"),
    (Proxy, "POST /api/v0/block/put?mhtype=rot13", 400, "parameter mhtype: "),
    (Proxy, "POST /api/v0/dag/put?store-codec=zip", 400, "parameter store-codec: unknown codec"),
    // The gateway only reads.
    (Gateway, "POST /ipfs/{cid}", 405, "the gateway is read-only"),
    (Gateway, "PUT /ipfs/{cid}", 405, "the gateway is read-only"),
    (Gateway, "DELETE /ipfs/{cid}", 405, "the gateway is read-only"),
    (Gateway, "GET /api/v0/version", 404, "not found"),
    (Gateway, "GET /pins", 404, "not found"),
    (Gateway, "GET /ipfs/%zz", 400, "invalid path "),
    (Gateway, "GET /ipfs/../../pins", 400, "invalid path "),
    (Gateway, "GET /ipfs/{cid}/nope", 404, "no link named \"nope\" under "),
    (Gateway, "GET /ipfs/?uri=http://example.com", 400, "uri: the scheme must be ipfs or ipns"),
    (Gateway, "GET /ipfs/{cid}?format=ipns-record", 400, "format=ipns-record: "),
    (Gateway, "GET /ipfs/{cid}?format=car&car-version=2", 400, "unsupported CAR version \"2\""),
    (Gateway, "GET /ipfs/{cid}?format=car&car-order=random", 400, "unsupported order of blocks \"random\""),
    (Gateway, "GET /ipfs/{cid}?format=car&dag-scope=some", 400, "dag-scope: "),
    (Gateway, "GET /ipfs/{cid}?format=car&entity-bytes=all", 400, "entity-bytes: "),
    (Gateway, "GET /routing/v1/providers/nope", 422, "error decoding Cid: "),
    (Gateway, "GET /routing/v1/providers/{2000}", 422, "error decoding Cid: "),
    (Gateway, "GET /routing/v1/peers/nope", 422, ""),
    (Gateway, "GET /routing/v1/ipns/x", 501, "only /routing/v1/providers/"),
];

/// Returns invalid bodies for `POST /pins` of the Pinning Service API, each with a description and the start of the
/// expected error message.
fn bad_pins() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let not_a_pin = "the body is not a pin: ";
    let with = |field: &str, value: Value| json!({"cid": "bafkqaaa", field: value}).to_string().into_bytes();
    let origin = format!("/ip4/1.2.3.4/tcp/4001/p2p/{PEER}");
    let entries = |count: usize| -> serde_json::Map<String, Value> {
        (0..count).map(|number| (number.to_string(), Value::from("v"))).collect()
    };
    vec![
        ("no body", Vec::new(), not_a_pin),
        ("an array", b"[\"bafkqaaa\"]".to_vec(), not_a_pin),
        ("text", b"\"bafkqaaa\"".to_vec(), not_a_pin),
        ("truncated JSON", b"{\"cid\":\"bafkqaaa\"".to_vec(), not_a_pin),
        ("bytes that are not UTF-8", b"{\"cid\":\"\xff\"}".to_vec(), not_a_pin),
        ("nested arrays", b"[".repeat(100_000), not_a_pin),
        ("no CID", b"{}".to_vec(), not_a_pin),
        ("an invalid CID", b"{\"cid\":\"nope\"}".to_vec(), "cid: "),
        ("1 MiB", with("name", "n".repeat(1 << 20).into()), "the body cannot be read: "),
        ("a long text for an object", with("meta", "m".repeat(100_000).into()), not_a_pin),
        ("a long name", with("name", "n".repeat(256).into()), "name: longer than 255 characters"),
        ("a NUL in the name", with("name", "a\0b".into()), "name: contains a NUL character"),
        ("1,001 metadata entries", with("meta", entries(1001).into()), "meta: 1001 entries"),
        ("a number in the metadata", with("meta", json!({"a": 1})), not_a_pin),
        ("an invalid origin", with("origins", json!(["nope"])), "origins: "),
        ("an origin without a peer", with("origins", json!(["/ip4/1.2.3.4/tcp/4001"])), "origins: "),
        ("an origin twice", with("origins", json!([origin, origin])), "origins: an address is given twice"),
        ("501 origins", with("origins", json!(vec![&origin; 501])), "origins: 501 given"),
    ]
}

/// Sends a request. The API must answer with this status and an error message that starts with `message`.
async fn expect_refusal(
    checks: &mut RefusalChecks<'_>,
    what: &str,
    api: Api,
    request: &Request,
    status: u16,
    message: &str,
) {
    let address = checks.cluster.port(0, api.section());
    let refused = async {
        let reply = request.send(&address).await.map_err(|error| error.to_string())?;
        let actual = api.message(&reply)?;
        let is_right = reply.status == status && !actual.is_empty() && actual.starts_with(message);
        match is_right && actual.len() <= MAX_MESSAGE_BYTES {
            true => Ok(()),
            false => Err(format!("{} with {} bytes: {actual:.200}", reply.status, actual.len())),
        }
    };
    let found = refused.await;
    checks.record(&format!("{api:?}: {what}"), found);
}

/// Sends a malformed gRPC-Web message, as a web page could. The server must report an error, either in the header or at
/// the end of the response.
async fn expect_web_refusal(checks: &mut RefusalChecks<'_>, what: &str, media_type: &str, body: Vec<u8>) {
    let request = Request::new("POST", "/pinfold.api.v1.Pins/Pin").header("X-Grpc-Web", "1").body(media_type, body);
    let found = match request.send(&checks.authority()).await {
        Err(error) => Err(error.to_string()),
        Ok(reply) => {
            let text = reply.text();
            let trailer = text.split_once("grpc-status:").map(|(_, rest)| rest.lines().next().unwrap_or_default());
            match reply.header("grpc-status").first().copied().or(trailer) {
                Some(status) if status.trim() != "0" => Ok(()),
                _ => Err(format!("{} {:?} {text:?}", reply.status, reply.headers)),
            }
        }
    };
    checks.record(&format!("gRPC-web: {what}"), found);
}

// guarantees: S8
#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_to_the_other_apis_are_refused_and_change_nothing() {
    let cluster = TestCluster::start(1).await;
    let mut checks = RefusalChecks::new(&cluster);
    let cid = content::identity_cid("could be pinned").to_string();
    for (api, line, status, message) in ROWS {
        expect_refusal(&mut checks, line, *api, &Request::line(&filled(line, &cid)), *status, message).await;
    }
    for (what, bad) in bad_cids() {
        let request = Request::new("GET", &format!("/ipfs/{bad}"));
        expect_refusal(&mut checks, what, Gateway, &request, 400, "invalid path ").await;
        let request = Request::new("POST", &format!("/api/v0/pin/add?arg={bad}"));
        expect_refusal(&mut checks, what, Proxy, &request, 400, "error parsing path: ").await;
    }
    for (what, body, message) in bad_pins() {
        let request = Request::line("POST /pins").body("application/json", body);
        expect_refusal(&mut checks, what, Pinning, &request, 400, message).await;
    }
    let pin = |line: &str| Request::line(line).body("application/json", "{\"cid\":\"bafkqaaa\"}");
    let unknown = pin("POST /pins/0000000000000001");
    expect_refusal(&mut checks, "replace nothing", Pinning, &unknown, 404, "there is no such pin object").await;
    let long_key = pin("POST /pins").header("Idempotency-Key", &"k".repeat(65));
    expect_refusal(&mut checks, "a long request key", Pinning, &long_key, 400, "Idempotency-Key: ").await;
    let segments = Request::new("GET", &format!("/ipfs/{cid}{}", "/a".repeat(300)));
    expect_refusal(&mut checks, "a long path", Gateway, &segments, 400, "a path of 300 segments").await;
    let host = Request::line("GET /").header("Host", "nope.ipfs.localhost");
    expect_refusal(&mut checks, "a host with an invalid CID", Gateway, &host, 400, "invalid CID \"nope\": ").await;
    let worker = Request::new("GET", &format!("/ipfs/{cid}")).header("Service-Worker", "script");
    expect_refusal(&mut checks, "a service worker", Gateway, &worker, 400, "navigator.serviceWorker: ").await;

    for (what, body) in [
        ("no message", Vec::new()),
        ("an incomplete message", vec![0, 0, 0, 0, 9, 0x0a]),
        ("a message of 4 GiB", vec![0, 0xff, 0xff, 0xff, 0xff, 0x0a]),
        ("a malformed message", vec![0, 0, 0, 0, 3, 0x0a, 0x7f, 0x01]),
        ("an unknown flag", vec![7, 0, 0, 0, 0]),
    ] {
        expect_web_refusal(&mut checks, what, "application/grpc-web+proto", body).await;
    }
    expect_web_refusal(&mut checks, "text that is not base64", "application/grpc-web-text", b"!!!!".to_vec()).await;
    checks.finish(150).await;
}
