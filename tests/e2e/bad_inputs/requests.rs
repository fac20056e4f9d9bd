//! Tests invalid REST requests: bad CIDs, paths, options and bodies, and malformed HTTP.

use cid::multibase::{self, Base};
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;

use super::cars::varint;
use super::{RefusalChecks, fields};

pub const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
const FORM: &str = "application/x-www-form-urlencoded";

/// Encodes arbitrary bytes in the same way as a CID.
fn base32(bytes: &[u8]) -> String {
    multibase::encode(Base::Base32Lower, bytes)
}

/// Invalid CIDs, escaped for use in a URL.
pub fn bad_cids() -> Vec<(&'static str, String)> {
    let identity = |length: usize| [vec![0x01, 0x55, 0x00], varint(length), vec![b'x'; length]].concat();
    let mut trailing = identity(3);
    trailing.push(0);
    let mut short = vec![0x01, 0x55, 0x12, 0x20];
    short.extend([7; 16]);
    let mut truncated_digest = vec![0x01, 0x55, 0x12, 0x10];
    truncated_digest.extend([7; 16]);
    vec![
        ("a word", "notacid".to_owned()),
        ("one character", "Q".to_owned()),
        ("600 characters", "b".repeat(600)),
        ("an unknown multibase prefix", "9bafkqaaa".to_owned()),
        ("a character outside the base32 alphabet", "bafkqaa1".to_owned()),
        ("v0 with a zero in it", "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbd0".to_owned()),
        ("v0 that is too short", "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbd".to_owned()),
        ("a digest shorter than its declared length", base32(&short)),
        ("a SHA-256 digest truncated to 16 bytes", base32(&truncated_digest)),
        ("an identity hash of 129 bytes", base32(&identity(129))),
        ("bytes after its end", base32(&trailing)),
        ("version 2", base32(&[0x02, 0x55, 0x00, 0x00])),
        ("a varint without end", base32(&[0xff; 12])),
        ("a version that is not minimal", base32(&[0x81, 0x00, 0x55, 0x00, 0x00])),
        ("no multihash", base32(&[0x01, 0x55])),
        ("a Cyrillic letter", "bafkq%D0%B0aa".to_owned()),
        ("a space before it", "%20bafkqaaa".to_owned()),
        ("a NUL after it", "bafkqaaa%00".to_owned()),
        ("a line break in it", "bafkq%0Aaaa".to_owned()),
        ("bytes that are not UTF-8", "bafkq%FFaaa".to_owned()),
        ("a peer ID", PEER.to_owned()),
    ]
}

/// Test cases: request line, expected status, and start of the expected error message. `{cid}` is replaced with a CID
/// that is not pinned.
const ROWS: &[(&str, u16, &str)] = &[
    // Every route with a CID.
    ("GET /pins/nope", 400, "error decoding Cid: "),
    ("GET /allocations/nope", 400, "error decoding Cid: "),
    ("DELETE /pins/nope", 400, "error decoding Cid: "),
    ("POST /pins/nope/recover", 400, "error decoding Cid: "),
    ("POST /pins/sync", 400, "error decoding Cid: "),
    ("GET /pins/recover", 400, "error decoding Cid: "),
    ("GET /pins?cids=nope", 400, "error decoding Cid: "),
    ("GET /pins?cids={cid},nope", 400, "error decoding Cid: "),
    ("GET /pins?cids={cid},,{cid}", 400, "error decoding Cid: "),
    // Paths.
    ("POST /pins/ipfs", 400, "error decoding Cid: "),
    ("POST /pins/ipfs/nope", 400, "error parsing path: "),
    ("POST /pins/ipfs/nope/x", 400, "error parsing path: "),
    ("POST /pins/ipld/nope", 400, "error parsing path: "),
    ("DELETE /pins/ipfs/nope", 400, "error parsing path: "),
    ("POST /pins/ipfs/{cid}/a%00b", 400, "error parsing path: "),
    ("POST /pins/ipfs/{cid}/no/such/link", 500, ""),
    ("POST /pins/ipns/no-such-name.invalid", 500, ""),
    // Replication factors. As in IPFS Cluster, the status is 400 for values that cannot be parsed, and 500 for values
    // that break a rule.
    ("POST /pins/{cid}?replication-min=x", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-max=1.5", 400, "parameter replication-max invalid"),
    ("POST /pins/{cid}?replication-min=2147483648", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-max=%223%22", 400, "parameter replication-max invalid"),
    ("POST /pins/{cid}?replication-min=null", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication=many", 400, "parameter replication-min invalid"),
    ("POST /pins/{cid}?replication-min=3&replication-max=2", 500, "cluster.replication_factor_min is larger than max"),
    ("POST /pins/{cid}?replication=-2", 500, "cluster.replication_factor_min is wrong"),
    ("POST /pins/{cid}?replication-min=-3&replication-max=-2", 500, "cluster.replication_factor_min is wrong"),
    (
        "POST /pins/{cid}?replication-min=-1&replication-max=2",
        500,
        "cluster.replication_factor_min and max must be -1 when one of them is",
    ),
    ("POST /pins/{cid}?replication-min=1&replication-max=-1", 500, "cluster.replication_factor_min is larger than max"),
    (
        "POST /pins/{cid}?replication=9",
        500,
        "not enough peers to allocate CID. Needed at least: 9. Wanted at most: 9. Available candidates: 3. See logs for \
         more info.",
    ),
    ("POST /pins/{cid}?replication=2147483647", 500, "not enough peers to allocate CID. "),
    ("POST /pins/ipfs/{cid}?replication-min=x", 400, "parameter replication-min invalid"),
    ("DELETE /pins/{cid}?replication-min=x", 400, "parameter replication-min invalid"),
    ("GET /allocations/{cid}?replication-min=x", 400, "parameter replication-min invalid"),
    // The depth must be -1 (recursive) or 0 (direct).
    ("POST /pins/{cid}?max-depth=5", 400, "parameter max-depth invalid: 5 is neither -1 nor 0"),
    ("POST /pins/ipfs/{cid}?max-depth=1", 400, "parameter max-depth invalid: 1 is neither -1 nor 0"),
    ("POST /pins/{cid}?max-depth=-5", 400, "parameter max-depth invalid: -5 is neither -1 nor 0"),
    ("POST /pins/{cid}?max-depth=all", 400, "parameter max-depth invalid"),
    ("POST /pins/{cid}?max-depth=0&mode=recursive", 400, "parameter max-depth invalid: 0 contradicts mode recursive"),
    // Sizes and names.
    ("POST /pins/{cid}?shard-size=x", 400, "parameter shard_size is invalid"),
    ("POST /pins/{cid}?shard-size=-1", 400, "parameter shard_size is invalid"),
    ("POST /pins/{cid}?shard-size=18446744073709551616", 400, "parameter shard_size is invalid"),
    ("POST /pins/{cid}?name={2000}", 400, "parameter name invalid"),
    // Times.
    ("POST /pins/{cid}?expire-at=yesterday", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=1700000000", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=9999999-01-01T00:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-02-30T00:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-06-30T23:59:60Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01T00:00:00%2B99:99", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2027-01-01", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=-2027-01-01T00:00:00Z", 400, "expire-at cannot be parsed: "),
    ("POST /pins/{cid}?expire-at=2020-01-01T00:00:00Z", 500, "pin.ExpireAt set before current time"),
    ("POST /pins/{cid}?expire-in=soon", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=5", 400, "expire-in cannot be parsed: "),
    ("POST /pins/{cid}?expire-in=500ms", 400, "expire-in duration too short"),
    ("POST /pins/{cid}?expire-in=-48h", 400, "expire-in duration too short"),
    ("POST /pins/{cid}?expire-in=99999999999999h", 400, "expire-in cannot be parsed: "),
    // Origins, user allocations and updates.
    ("POST /pins/{cid}?origins=nope", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/ip4/300.1.1.1/tcp/4001/p2p/{peer}", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/ip4/1.2.3.4/tcp/99999/p2p/{peer}", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?origins=/ip4/1.2.3.4/tcp/4001", 400, "multiaddress does not contain peer ID: "),
    ("POST /pins/{cid}?origins=/ip4/1.2.3.4/tcp/4001/p2p/{peer},x", 400, "error decoding multiaddress: "),
    ("POST /pins/{cid}?user-allocations=abc", 400, "parameter user-allocations invalid: "),
    ("POST /pins/{cid}?user-allocations={peer},abc", 400, "parameter user-allocations invalid: "),
    ("POST /pins/{cid}?user-allocations={cid}", 400, "parameter user-allocations invalid: "),
    ("POST /pins/{cid}?pin-update=nope", 400, "error decoding update option parameter: "),
    ("POST /pins/{cid}?pin-update=bafkqaaa", 404, "pin is not part of the pinset"),
    // CIDs that are not pinned.
    ("DELETE /pins/{cid}", 404, "pin is not part of the pinset"),
    ("DELETE /pins/ipfs/{cid}", 404, "pin is not part of the pinset"),
    ("GET /allocations/{cid}", 404, "pin is not part of the pinset"),
    ("POST /pins/{cid}/recover?local=true", 404, "pin is not part of the pinset"),
    // Lists.
    ("GET /pins?filter=bogus", 400, "invalid filter value"),
    ("GET /pins?filter=undefined", 400, "invalid filter value"),
    ("GET /pins?filter=PINNED", 400, "invalid filter value"),
    ("GET /pins?filter=%27%3BDROP%20TABLE%20pins", 400, "invalid filter value"),
    ("GET /allocations?filter=bogus", 400, "invalid filter value"),
    ("GET /allocations?filter=pin%20,x", 400, "invalid filter value"),
    ("GET /allocations?limit=-1", 400, "parameter limit invalid"),
    ("GET /allocations?limit=x", 400, "parameter limit invalid"),
    ("GET /allocations?after=nope", 400, "error decoding Cid: "),
    ("GET /pins?after=nope", 400, "error decoding Cid: "),
    ("GET /pins?limit=1e3", 400, "parameter limit invalid"),
    // Peers.
    ("DELETE /peers/nope", 400, "error decoding Peer ID: "),
    ("DELETE /peers/{cid}", 400, "error decoding Peer ID: "),
    // Unknown routes.
    ("GET /", 404, "not found"),
    ("GET /nope", 404, "not found"),
    ("POST /pins/{cid}/sync", 404, "not found"),
    ("POST /pins/{cid}/recover/x", 404, "not found"),
    ("GET /api/v0/version", 404, "not found"),
    ("GET /metrics", 404, "not found"),
    ("GET /debug/pprof/heap", 404, "not found"),
    ("GET /ID", 404, "not found"),
    ("GET /monitor/metrics/a/b", 404, "not found"),
    ("POST /token", 401, "unauthorized"),
];

/// Returns the test cases for `POST /peers`: a description, an invalid body, and the start of the expected error
/// message.
fn bad_bodies() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let undecodable = "error decoding request body";
    vec![
        ("no body", Vec::new(), undecodable),
        ("a body that is not JSON", b"peer_id=x".to_vec(), undecodable),
        ("truncated JSON", br#"{"peer_id":"#.to_vec(), undecodable),
        ("an array", br#"["12D3KooW"]"#.to_vec(), undecodable),
        ("null", b"null".to_vec(), undecodable),
        ("a number", br#"{"peer_id":5}"#.to_vec(), undecodable),
        ("a number too large for any type", br#"{"peer_id":1e999}"#.to_vec(), undecodable),
        ("an unpaired surrogate", br#"{"peer_id":"\ud800"}"#.to_vec(), undecodable),
        ("bytes that are not UTF-8", b"{\"peer_id\":\"\xff\"}".to_vec(), undecodable),
        ("UTF-16", "{}".encode_utf16().flat_map(u16::to_be_bytes).collect(), undecodable),
        ("a byte order mark", format!("\u{feff}{{\"peer_id\":\"{PEER}\"}}").into_bytes(), undecodable),
        ("text after the document", format!("{{\"peer_id\":\"{PEER}\"}}{{}}").into_bytes(), undecodable),
        ("a comment", format!("{{\"peer_id\":\"{PEER}\"/* x */}}").into_bytes(), undecodable),
        ("single quotes", format!("{{'peer_id':'{PEER}'}}").into_bytes(), undecodable),
        ("an address that is a list", format!("{{\"peer_id\":\"{PEER}\",\"address\":[]}}").into_bytes(), undecodable),
        ("a CID as peer ID", br#"{"peer_id":"bafkqaaa"}"#.to_vec(), "error decoding peer_id"),
        ("100,000 nested arrays", b"[".repeat(100_000), undecodable),
        ("2 MiB", format!("{{\"peer_id\":\"{}\"}}", "x".repeat(2 << 20)).into_bytes(), undecodable),
        ("an invalid peer ID", br#"{"peer_id":"nope"}"#.to_vec(), "error decoding peer_id"),
        ("an empty peer ID", br#"{"peer_id":""}"#.to_vec(), "error decoding peer_id"),
    ]
}

pub fn filled(line: &str, cid: &str) -> String {
    let line = line.replace("{cid}", cid).replace("{peer}", PEER).replace("{2000}", &"n".repeat(2000));
    line.replace("{513 umlauts}", &"%C3%BC".repeat(513)).replace("{4100 letters}", &"a".repeat(4100))
}

// guarantees: S8
#[tokio::test(flavor = "multi_thread")]
async fn invalid_rest_requests_are_refused_and_change_nothing() {
    let cluster = TestCluster::start(3).await;
    let mut checks = RefusalChecks::new(&cluster);
    let cid = content::identity_cid("could be pinned").to_string();
    for (what, bad) in bad_cids() {
        let request = Request::new("POST", &format!("/pins/{bad}"));
        checks.expect_refusal(&format!("a CID: {what}"), &request, 400, "error decoding Cid: ").await;
        let request = Request::new("POST", &format!("/pins/ipfs/{bad}"));
        checks.expect_refusal(&format!("a path: {what}"), &request, 400, "error parsing path: ").await;
    }
    for (line, status, message) in ROWS.iter().chain(fields::ROWS) {
        checks.expect_refusal(line, &Request::line(&filled(line, &cid)), *status, message).await;
    }
    for (what, body, message) in bad_bodies() {
        let request = Request::line("POST /peers").body("application/json", body);
        checks.expect_refusal(&format!("POST /peers: {what}"), &request, 400, message).await;
    }
    let stranger = format!("{{\"peer_id\":\"{PEER}\"}}");
    checks
        .expect_refusal("a peer without an address", &Request::line("POST /peers").body(FORM, stranger), 500, "")
        .await;
    let nowhere = format!("{{\"peer_id\":\"{PEER}\",\"address\":\"/ip4/127.0.0.1/tcp/1\"}}");
    checks
        .expect_refusal("a peer that does not listen", &Request::line("POST /peers").body(FORM, nowhere), 500, "")
        .await;
    let segments = format!("POST /pins/ipfs/{cid}{}", "/a".repeat(1000));
    checks.expect_refusal("a path with 1,000 segments", &Request::line(&segments), 400, "error parsing path: ").await;
    let wishes = format!("POST /pins/{cid}?user-allocations={}", "a,".repeat(300));
    checks
        .expect_refusal("301 user allocations", &Request::line(&wishes), 400, "parameter user-allocations invalid: ")
        .await;
    let origins = vec![format!("/ip4/1.2.3.4/tcp/1/p2p/{PEER}"); 65].join(",");
    checks.expect_refusal("65 origins", &Request::line(&format!("POST /pins/{cid}?origins={origins}")), 400, "").await;
    let key = Request::line(&format!("POST /pins/{cid}")).header("Idempotency-Key", &"k".repeat(65));
    checks.expect_refusal("a request key of 65 bytes", &key, 400, "Idempotency-Key: ").await;
    checks.finish(210).await;
}

/// Ambiguous requests allow request smuggling: a proxy forwards them as one request, but the server behind it reads
/// two.
#[tokio::test(flavor = "multi_thread")]
async fn malformed_or_ambiguous_http_is_refused() {
    let cluster = TestCluster::start(3).await;
    let mut checks = RefusalChecks::new(&cluster);
    let smuggled = "POST /pins/bafkqaaa HTTP/1.1\r\nHost: x\r\n\r\n";
    let with =
        |headers: &str, body: &str| format!("POST /peers HTTP/1.1\r\nHost: x\r\n{headers}\r\n{body}").into_bytes();
    for (what, bytes) in [
        (
            "both Content-Length and Transfer-Encoding",
            with("Content-Length: 4\r\nTransfer-Encoding: chunked\r\n", &format!("0\r\n\r\n{smuggled}")),
        ),
        ("two lengths", with("Content-Length: 4\r\nContent-Length: 5\r\n", smuggled)),
        ("a list of lengths", with("Content-Length: 4, 4\r\n", smuggled)),
        ("a length with a sign", with("Content-Length: +4\r\n", smuggled)),
        ("a length beyond 64 bits", with("Content-Length: 99999999999999999999\r\n", smuggled)),
        ("an unsupported transfer encoding", with("Transfer-Encoding: gzip, chunked\r\n", smuggled)),
        ("chunked twice", with("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", smuggled)),
        ("a space before the colon", with("Content-Length : 4\r\nTransfer-Encoding: chunked\r\n", smuggled)),
        ("bare line feeds", format!("GET /id HTTP/1.1\nHost: x\n\n{smuggled}").into_bytes()),
        ("a NUL in a header", b"GET /id HTTP/1.1\r\nHost: x\r\nX: a\0b\r\n\r\n".to_vec()),
        ("a folded header", b"GET /id HTTP/1.1\r\nHost: x\r\nX: a\r\n b: c\r\n\r\n".to_vec()),
        ("a header without a colon", b"GET /id HTTP/1.1\r\nHost: x\r\nnonsense\r\n\r\n".to_vec()),
        ("an unknown HTTP version", b"GET /id HTTP/9.9\r\nHost: x\r\n\r\n".to_vec()),
        ("a TLS client hello", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n".to_vec()),
        ("a space in the target", b"GET /id x HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
    ] {
        checks.expect_disconnection(what, &bytes, &[400]).await;
    }
    for (what, bytes) in [
        ("a header of 9 KiB", format!("GET /id HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "a".repeat(9 * 1024))),
        ("1,000 headers", format!("GET /id HTTP/1.1\r\nHost: x\r\n{}\r\n", "X-Header: value\r\n".repeat(1000))),
        ("a target of 100 KiB", format!("GET /pins/{} HTTP/1.1\r\nHost: x\r\n\r\n", "b".repeat(100 * 1024))),
        ("a header that never ends", format!("GET /id HTTP/1.1\r\nHost: x\r\nX: {}", "a".repeat(64 * 1024))),
    ] {
        checks.expect_disconnection(what, bytes.as_bytes(), &[431, 414]).await;
    }
    // A header of 7 KiB is accepted. The limit is 4096 bytes, with the same tolerance as in Go's HTTP server.
    let large = Request::line("GET /version").header("X-Large", &"a".repeat(7 * 1024));
    let found = large.send(&checks.authority()).await.map_err(|error| error.to_string());
    checks.record(
        "a header of 7 KiB",
        found.and_then(|reply| if reply.status == 200 { Ok(()) } else { Err(reply.text()) }),
    );

    for line in [
        "PUT /pins/bafkqaaa",
        "PATCH /pins/bafkqaaa",
        "HEAD /pins/bafkqaaa",
        "POST /pins",
        "GET /pins/bafkqaaa/recover",
        "GET /ipfs/gc",
        "DELETE /id",
        "TRACE /id",
        "BREW /id",
        "GET /pins/ipfs/bafkqaaa",
    ] {
        let found = match Request::line(line).send(&checks.authority()).await {
            Ok(reply) if (reply.status, reply.body.len()) == (405, 0) => Ok(()),
            Ok(reply) => Err(format!("{} {}", reply.status, reply.text())),
            Err(error) => Err(error.to_string()),
        };
        checks.record(line, found);
    }
    let overridden = Request::line("GET /pins/bafkqaaa").header("X-HTTP-Method-Override", "POST");
    let found = overridden.send(&checks.authority()).await.map_err(|error| error.to_string());
    checks.record(
        "a method override is ignored",
        found.and_then(|reply| if reply.status == 200 { Ok(()) } else { Err(reply.text()) }),
    );
    for (line, location) in [
        ("POST /x/../pins/bafkqaaa", "/pins/bafkqaaa"),
        ("POST //pins/bafkqaaa", "/pins/bafkqaaa"),
        ("POST /./pins/bafkqaaa", "/pins/bafkqaaa"),
        ("POST /pins/%2e%2e/pins/bafkqaaa", "/pins/bafkqaaa"),
        ("POST /pins/ipfs/bafkqaaa/../../bafkqaaa", "/pins/bafkqaaa"),
    ] {
        let found = match Request::line(line).send(&checks.authority()).await {
            Ok(reply) if reply.status == 301 && reply.header("location") == [location] => Ok(()),
            Ok(reply) => Err(format!("{} {:?} {}", reply.status, reply.header("location"), reply.text())),
            Err(error) => Err(error.to_string()),
        };
        checks.record(line, found);
    }
    checks.expect_refusal("a broken escape", &Request::line("GET /pins/%zz"), 400, "").await;
    checks
        .expect_refusal("an escaped slash is not a separator", &Request::line("GET /%2fid%2fx"), 404, "not found")
        .await;
    let other_host = Request::new("GET", "http://example.com/nope");
    checks.expect_refusal("an absolute URL as target", &other_host, 404, "not found").await;
    checks.finish(35).await;
}

/// Names and metadata may contain any characters. They are stored unchanged, and are escaped in JSON in the same way as
/// in Go.
#[tokio::test(flavor = "multi_thread")]
async fn special_characters_are_stored_unchanged_and_escaped_in_json() {
    let cluster = TestCluster::start(3).await;
    for (at, (escaped, text)) in [
        ("%27%3B%20DROP%20TABLE%20pins%3B--", "'; DROP TABLE pins;--"),
        ("%3Cscript%3Ealert(1)%3C/script%3E%26", "<script>alert(1)</script>&"),
        ("%24(reboot)%60reboot%60%25n%25s", "$(reboot)`reboot`%n%s"),
        ("a%0Ab%0Dc%1B%5B2Jd%00e", "a\nb\rc\u{1b}[2Jd\0e"),
        ("%E2%80%AEgpj.exe%E2%80%A8", "\u{202e}gpj.exe\u{2028}"),
        ("%3Dcmd()%7C%7B%7B7*7%7D%7D", "=cmd()|{{7*7}}"),
        ("a%FFb", "a\u{fffd}b"),
        ("%22%5C%22", "\"\\\""),
        ("__proto__", "__proto__"),
    ]
    .into_iter()
    .enumerate()
    {
        let cid = content::identity_cid(&format!("strange {at}"));
        let line = format!("POST /pins/{cid}?name={escaped}&meta-{escaped}={escaped}");
        let reply = Request::line(&line).send(&cluster.peer(0).api).await.unwrap();
        assert_eq!(reply.status, 200, "{text:?}: {}", reply.text());
        for reply in
            [reply, Request::line(&format!("GET /allocations/{cid}")).send(&cluster.peer(0).api).await.unwrap()]
        {
            let pin = reply.json();
            assert_eq!(pin["name"], text);
            assert_eq!(pin["metadata"][text], text, "{pin}");
            assert!(!reply.text().contains(['<', '>', '&', '\u{2028}', '\0', '\u{1b}']), "{}", reply.text());
        }
        assert_eq!(cluster.rest(1).delete(&format!("/pins/{cid}")).await.status, 200);
    }
    // The other peers need a moment to apply the change.
    eventually("the pins are removed everywhere", || async {
        cluster.rest(2).allocations().await.is_empty().then_some(())
    })
    .await;
}
