//! Tests invalid uploads. If the response has begun, its trailer has the error. Otherwise, the response has an error
//! status. In both cases, nothing may be pinned.

use pinfold_test_http::{BOUNDARY, Part, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::raw::Connection;

use super::RefusalChecks;
use super::cars::bad_cars;

const HELLO: &[Part<'_>] = &[Part { file_name: Some("hello.txt"), content_type: "text/plain", data: b"hello\n" }];

/// Queries that must be refused before the upload is read, each with the start of the expected error message.
const QUERIES: &[(&str, &str)] = &[
    ("layout=bogus", "layout parameter is invalid"),
    ("format=zip", "format parameter is invalid"),
    ("cid-version=x", "parameter cid-version invalid"),
    ("raw-leaves=yes", "parameter raw-leaves invalid"),
    ("wrap-with-directory=2", "parameter wrap-with-directory invalid"),
    ("stream-channels=no", "parameter stream-channels invalid"),
    ("progress=x", "parameter progress invalid"),
    ("local=x", "parameter local invalid"),
    ("no-pin=x", "parameter no-pin invalid"),
    ("hidden=x", "parameter hidden invalid"),
    ("recursive=x", "parameter recursive invalid"),
    ("shard=x", "parameter shard invalid"),
    ("nocopy=x", "parameter nocopy invalid"),
    ("shard-size=x", "parameter shard_size is invalid"),
    ("replication-min=x", "parameter replication-min invalid"),
    ("expire-in=1ms", "expire-in duration too short"),
    ("user-allocations=abc", "parameter user-allocations invalid: "),
    ("origins=x", "error decoding multiaddress: "),
    // `nocopy` is refused, because it could be used to read files on the server. Sharding is not supported.
    ("nocopy=true", "parameter nocopy invalid"),
    ("shard=true&shard-size=1000000", "parameter shard invalid"),
];

/// Queries that are refused while the upload is read, each with the start of the expected error message.
const OPTIONS: &[(&str, &str)] = &[
    ("chunker=bogus", "unrecognized chunker option: bogus"),
    ("chunker=size-0", ""),
    ("chunker=size-9999999999", ""),
    ("chunker=size-", ""),
    ("chunker=size--5", ""),
    ("chunker=rabin-1-2-3", ""),
    ("chunker=rabin-9-8-7", ""),
    ("hash=nothing", "hash function name not known"),
    ("hash=identity&cid-version=1", ""),
    ("hash=sha2-512", ""),
    ("cid-version=7", "bad CID Version"),
    ("cid-version=-1", "bad CID Version"),
    ("format=car&wrap-with-directory=true", "cannot wrap a CAR file upload"),
    ("format=car", ""),
    ("replication=9", "not enough peers to allocate CID. "),
    ("replication-min=3&replication-max=2", "cluster.replication_factor_min is larger than max"),
    ("expire-at=2020-01-01T00:00:00Z", "pin.ExpireAt set before current time"),
];

/// Error messages for requests that break a rule of the cluster start with one of these texts. As in IPFS Cluster, such
/// requests have status 500.
const RULES: &[&str] = &["not enough peers", "cluster.replication_factor", "pin.ExpireAt"];

/// File names that are invalid or lead out of the uploaded directory.
const NAMES: &[&str] = &[
    "../x",
    "../../etc/passwd",
    "a/../../b",
    "..",
    "%2e%2e/x",
    "..%2fx",
    "/../passwd",
    "%2F..%2Fpasswd",
    "a%00b",
    "a/%00/b",
];

/// Uploads whose parts are malformed or contradict each other. Each test case has a description, a query, and a body
/// with the boundary `B`.
const PARTS: &[(&str, &str, &str)] = &[
    ("nested multipart content", "", "--B\nContent-Type: multipart/mixed; boundary=C\n\n--C--\n--B--\n"),
    ("a part header without a colon", "", "--B\nContent-Disposition\n\nx\n--B--\n"),
    ("a mode that is not octal", "", "--B\nContent-Disposition: form-data; name=\"file?mode=9\"\n\nx\n--B--\n"),
    ("a time in words", "", "--B\nContent-Disposition: form-data; name=\"file?mtime=now\"\n\nx\n--B--\n"),
    (
        "a second of 10^9 nanoseconds",
        "",
        "--B\nContent-Disposition: form-data; name=\"file?mtime=1&mtime-nsecs=1000000000\"\n\nx\n--B--\n",
    ),
    (
        "a directory without a name",
        "",
        "--B\nContent-Disposition: form-data; name=\"f\"\nContent-Type: application/x-directory\n\n\n--B--\n",
    ),
    (
        "two files with the same path",
        "",
        "--B\nContent-Disposition: form-data; name=\"f\"; filename=\"a/b\"\n\nx\n\
         --B\nContent-Disposition: form-data; name=\"f\"; filename=\"a/b\"\n\ny\n--B--\n",
    ),
    (
        "a file below a file",
        "wrap-with-directory=true",
        "--B\nContent-Disposition: form-data; name=\"f\"; filename=\"a\"\n\nx\n\
         --B\nContent-Disposition: form-data; name=\"f\"; filename=\"a/b\"\n\ny\n--B--\n",
    ),
    (
        "a directory in place of a file",
        "wrap-with-directory=true",
        "--B\nContent-Disposition: form-data; name=\"f\"; filename=\"a\"\n\nx\n--B\nContent-Disposition: form-data; \
         name=\"f\"; filename=\"a\"\nContent-Type: application/x-directory\n\n\n--B--\n",
    ),
];

fn upload(query: &str) -> Request {
    Request::line(&format!("POST /add?{query}"))
}

fn multipart(body: &[u8]) -> Request {
    upload("").body(&format!("multipart/form-data; boundary={BOUNDARY}"), body)
}

impl RefusalChecks<'_> {
    /// Sends the upload twice, with and without a streamed response. Both must report the same error.
    async fn expect_upload_refusal(&mut self, what: &str, request: &Request, message: &str) {
        let status = if RULES.iter().any(|rule| message.starts_with(rule)) { 500 } else { 400 };
        let authority = self.authority();
        let streamed = match request.send(&authority).await {
            Err(error) => Err(error.to_string()),
            Ok(reply) if reply.status != 200 || reply.body.is_empty() => super::error_document(&reply, status, message),
            Ok(reply) => {
                let failure = reply.trailer("x-stream-error").concat();
                match (reply.status, failure) {
                    (200, failure) if !failure.is_empty() && failure.starts_with(message) => Ok(()),
                    (status, failure) => Err(format!("{status} {failure:?} {}", reply.text())),
                }
            }
        };
        self.record(what, streamed);
        let separator = if request.target.ends_with('?') { "" } else { "&" };
        let whole =
            Request { target: format!("{}{separator}stream-channels=false", request.target), ..request.clone() };
        self.expect_refusal(&format!("{what}, not streamed"), &whole, status, message).await;
    }
}

// guarantees: S8
#[tokio::test(flavor = "multi_thread")]
async fn invalid_uploads_are_refused_and_pin_nothing() {
    let cluster = TestCluster::start(3).await;
    let mut checks = RefusalChecks::new(&cluster);
    for (query, message) in QUERIES {
        checks.expect_refusal(query, &upload(query).multipart(HELLO), 400, message).await;
    }
    for (query, message) in OPTIONS {
        checks.expect_upload_refusal(query, &upload(query).multipart(HELLO), message).await;
    }
    let no_upload = "request Content-Type isn't multipart/form-data";
    checks.expect_refusal("no content type", &upload(""), 400, no_upload).await;
    checks.expect_refusal("a form", &upload("").body("application/x-www-form-urlencoded", "x=y"), 400, no_upload).await;
    checks.expect_refusal("JSON", &upload("").body("application/json", "{}"), 400, no_upload).await;
    checks.expect_refusal("no boundary", &upload("").body("multipart/form-data", "x"), 400, "").await;
    checks.expect_refusal("an empty boundary", &upload("").body("multipart/form-data; boundary=", "x"), 400, "").await;
    let long = format!("multipart/form-data; boundary={}", "b".repeat(71));
    checks.expect_refusal("a boundary of 71 characters", &upload("").body(&long, "x"), 400, "multipart boundary").await;
    for (what, query, body) in PARTS {
        let request = upload(query).body("multipart/form-data; boundary=B", body.replace('\n', "\r\n"));
        checks.expect_upload_refusal(what, &request, "").await;
    }
    let link = [Part { file_name: Some("l"), content_type: "application/symlink", data: &[b'x'; 5000] }];
    checks.expect_upload_refusal("a symlink that is too long", &upload("").multipart(&link), "").await;

    for name in NAMES {
        let parts = [Part::file(name, b"x")];
        checks.expect_upload_refusal(&format!("a file named {name}"), &upload("").multipart(&parts), "").await;
    }
    let directory = [Part { file_name: Some("../d"), content_type: "application/x-directory", data: b"" }];
    checks.expect_upload_refusal("a directory outside the upload", &upload("").multipart(&directory), "").await;
    let late = [Part::file("good.txt", b"good"), Part::file("../bad.txt", b"bad")];
    checks.expect_upload_refusal("a second file outside the upload", &upload("").multipart(&late), "").await;
    let long = "n".repeat(5000);
    checks.expect_upload_refusal("a name of 5,000 bytes", &upload("").multipart(&[Part::file(&long, b"x")]), "").await;
    let deep = "d/".repeat(300) + "f";
    checks.expect_upload_refusal("300 directories deep", &upload("").multipart(&[Part::file(&deep, b"x")]), "").await;

    let head = format!("--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n");
    let cut = format!("{head}some of it");
    checks.expect_upload_refusal("no final boundary", &multipart(cut.as_bytes()), "").await;
    checks.expect_upload_refusal("no body", &multipart(b""), "").await;
    checks.expect_upload_refusal("no boundary in the body", &multipart(b"nothing like it"), "").await;
    checks.expect_upload_refusal("no part", &multipart(format!("--{BOUNDARY}--\r\n").as_bytes()), "").await;
    checks.expect_upload_refusal("a truncated part header", &multipart(&head.as_bytes()[..head.len() - 3]), "").await;
    let many = format!("--{BOUNDARY}\r\n{}\r\nx\r\n--{BOUNDARY}--\r\n", "X-Part: value\r\n".repeat(5000));
    checks.expect_upload_refusal("a part with 5,000 headers", &multipart(many.as_bytes()), "").await;

    for (what, data) in bad_cars() {
        let part = Part { file_name: Some("x.car"), content_type: "application/octet-stream", data: &data };
        checks.expect_upload_refusal(what, &upload("format=car").multipart(&[part]), "").await;
    }

    // Disconnect during the upload: first before the announced length is reached, then between two chunks.
    for promise in ["Content-Length: 1000000", "Transfer-Encoding: chunked"] {
        let mut connection = Connection::open(&checks.authority()).await.unwrap();
        let request = format!(
            "POST /add?name=gone HTTP/1.1\r\nHost: x\r\nContent-Type: multipart/form-data; boundary={BOUNDARY}\r\n\
             {promise}\r\n\r\n"
        );
        connection.write(request.as_bytes()).await;
        let part = format!("{head}{}", "x".repeat(1000));
        let part = if promise.starts_with('T') { format!("{:x}\r\n{part}\r\n", part.len()) } else { part };
        connection.write(part.as_bytes()).await;
        connection.finish().await;
        let ended = connection.read_to_close().await.map(drop).ok_or_else(|| "the connection stays open".to_owned());
        checks.record(&format!("a client that disconnects ({promise})"), ended);
    }
    checks.finish(100).await;
}
