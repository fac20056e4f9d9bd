//! What Pinfold adds to WebDAV. `tests/deploy/webdav.sh` checks the protocol with litmus and rclone.

use pinfold_test_http::{Reply, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::cid_of;
use crate::privacy::assert_hidden;
use crate::proxy::as_kubo::add_tenants;
use crate::users::{ANN, BOB, EVE, as_ann};

/// A client of the first peer with this `Authorization` header.
struct Dav<'a>(&'a TestCluster, &'a str);

impl Dav<'_> {
    /// `line` has a method, and a path below `/dav/`.
    async fn send(&self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let mut request = Request::line(&line.replacen(' ', " /dav/", 1)).header("Authorization", self.1);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = if body.is_empty() { request } else { request.body("application/octet-stream", body) };
        request.send(&self.0.peer(0).api).await.unwrap()
    }

    async fn expect(&self, status: u16, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let reply = self.send(line, headers, body).await;
        assert_eq!(reply.status, status, "{line} {headers:?}: {}", reply.text());
        reply
    }

    async fn list(&self, path: &str) -> String {
        self.expect(207, &format!("PROPFIND {path}"), &[("Depth", "1")], b"").await.text()
    }
}

async fn root_of(cluster: &TestCluster, name: &str) -> String {
    cid_of(&cluster.rest(0).get(&format!("/names/{name}")).await.json())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_top_level_takes_only_new_folders() {
    let cluster = TestCluster::start(1).await;
    let dav = Dav(&cluster, ANN);
    dav.expect(201, "MKCOL photos", &[], b"").await;
    dav.expect(201, "MKCOL photos/inner/", &[], b"").await;
    let before = root_of(&cluster, "photos").await;

    for (line, destination, reason) in [
        ("DELETE photos/", "", "ctl name rm"),
        ("DELETE ", "", "top level"),
        ("PUT file.txt", "", "top level"),
        ("PUT photos", "", "top level"),
        ("LOCK file.txt", "", "top level"),
        ("MOVE photos", "/dav/album", "top level"),
        ("MOVE photos", "/dav/photos/inner/all", "top level"),
        ("COPY photos/inner", "/dav/album", "top level"),
        ("MOVE photos/inner", "/dav/photos", "top level"),
        ("MOVE photos/inner", "/dav/photos/inner/deeper", "within it"),
        ("MKCOL New%20Folder", "", "lower-case"),
        ("MKCOL _", "", "underscore"),
    ] {
        let said = dav.expect(403, line, &[("Destination", destination)], b"").await.text();
        assert!(said.contains(reason), "{line}: {said}");
    }
    dav.expect(405, "MKCOL photos", &[], b"").await;
    dav.expect(409, "PUT album/a", &[], b"a").await;
    dav.expect(400, "PUT photos/inner/%2e%2e/a", &[], b"a").await;
    dav.expect(400, &format!("PUT photos/{}", "x".repeat(256)), &[], b"a").await;
    assert_eq!(dav.expect(200, "GET ", &[], b"").await.text(), "photos/\n");
    assert_eq!(root_of(&cluster, "photos").await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn files_keep_their_times_stay_private_and_run_as_no_page() {
    let cluster = TestCluster::start(1).await;
    let dav = Dav(&cluster, ANN);
    dav.expect(201, "MKCOL papers", &[], b"").await;
    let mut cids = Vec::new();
    for (name, data) in [("page.html", b"<script>1</script>".to_vec()), ("large", content::bytes(1, 3_000_000))] {
        let stored = dav.expect(201, &format!("PUT papers/{name}"), &[("X-OC-Mtime", "1000000000")], &data).await;
        assert_eq!(stored.header("x-oc-mtime"), ["accepted"]);
        let read = dav.expect(200, &format!("GET papers/{name}"), &[], b"").await;
        assert!(read.body == data && read.header("etag") == stored.header("etag"));
        assert_eq!(read.header("last-modified"), ["Sun, 09 Sep 2001 01:46:40 GMT"]);
        assert!(read.header("content-security-policy")[0].contains("sandbox"));
        cids.push(stored.header("etag")[0].trim_matches('"').to_owned());
    }
    assert_eq!(dav.list("papers").await.matches("09 Sep 2001").count(), 2);
    assert_eq!(dav.expect(206, "GET papers/page.html", &[("Range", "bytes=1-6")], b"").await.text(), "script");

    cluster.ctl_prints(0, &["files", "mkdir", "--public", "open"]).await;
    for method in ["COPY", "MOVE"] {
        let refused = dav.send(&format!("{method} papers/large"), &[("Destination", "/dav/open/large")], b"").await;
        assert!(refused.status >= 400 && refused.text().contains("private"), "{}", refused.text());
    }
    dav.expect(403, "DELETE papers/large", &[("Origin", "https://foreign.example")], b"").await;
    dav.expect(200, "HEAD papers/large", &[], b"").await;
    cids.push(root_of(&cluster, "papers").await);
    assert_hidden(&cluster, &cids).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_or_outdated_put_changes_nothing() {
    let cluster = TestCluster::start(1).await;
    let dav = Dav(&cluster, ANN);
    dav.expect(201, "MKCOL notes", &[], b"").await;
    let first = dav.expect(201, "PUT notes/a", &[("If-None-Match", "*")], b"first").await;
    let first = first.header("etag")[0];
    dav.expect(204, "PUT notes/a", &[("If-Match", first)], b"second").await;
    dav.expect(201, "PUT notes/new", &[], b"third").await;
    let before = root_of(&cluster, "notes").await;

    dav.expect(412, "PUT notes/a", &[("If-Match", first)], b"third").await;
    dav.expect(412, "PUT notes/a", &[("If-None-Match", "*")], b"third").await;
    dav.expect(412, "PUT notes/a", &[("If", &format!("(<opaquelocktoken:1> [{first}])"))], b"third").await;
    for date in ["Sun, 09 Sep 2001 01:46:40 GMT", "Sunday, 09-Sep-01 01:46:40 GMT", "Sun Sep  9 01:46:40 2001"] {
        dav.expect(412, "PUT notes/a", &[("If-Unmodified-Since", date)], b"third").await;
    }
    dav.expect(412, "PUT notes/a", &[("If", "(<DAV:no-lock>)")], b"third").await;
    dav.expect(412, "MKCOL notes/b", &[("If-Match", first)], b"").await;
    let outdated = format!("</dav/notes/a> ([{first}])");
    dav.expect(412, "MOVE notes/new", &[("Destination", "/dav/notes/a"), ("If", &outdated)], b"").await;
    dav.expect(412, "DELETE notes/a", &[("If-Match", first)], b"").await;
    dav.expect(412, "PUT notes/a", &[("If-None-Match", first), ("If-None-Match", "*")], b"third").await;
    dav.expect(412, "PUT notes/%C3%BC", &[("If", &format!("</dav/notes/ü> ([{first}])"))], b"third").await;
    dav.expect(412, "LOCK notes/b", &[("If-Match", first)], b"<lockinfo xmlns='DAV:'><owner/></lockinfo>").await;
    dav.expect(412, "PROPPATCH notes/a", &[("If-Match", first)], b"<propertyupdate xmlns='DAV:'/>").await;
    dav.expect(412, "PUT notes/a", &[("If-Match", "")], b"third").await;
    dav.expect(412, "PROPFIND notes/a", &[("If", &outdated)], b"").await;
    dav.expect(412, "UNLOCK notes/a", &[("If", &outdated), ("Lock-Token", "<opaquelocktoken:1>")], b"").await;
    dav.expect(412, "GET notes/a", &[("If", &outdated)], b"").await;
    dav.expect(400, "PUT notes/a", &[("X-Expected-Entity-Length", "9")], b"third").await;
    let address = &cluster.peer(0).api;
    for sent_bytes in [10, 2_000_000] {
        for framing in ["Content-Length: 5000000\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n4c4b40\r\n"] {
            let mut connection = TcpStream::connect(address).await.unwrap();
            let head = format!("PUT /dav/notes/a HTTP/1.1\r\nHost: {address}\r\n{framing}");
            connection.write_all(&[head.into_bytes(), content::bytes(1, sent_bytes)].concat()).await.unwrap();
            connection.shutdown().await.unwrap();
            let mut answer = Vec::new();
            let _ = connection.read_to_end(&mut answer).await;
            assert!(!answer.starts_with(b"HTTP/1.1 2"), "{}", String::from_utf8_lossy(&answer));
        }
    }
    // This is how rclone cleans up after a failure.
    dav.expect(409, "DELETE notes/a", &[], b"").await;
    cluster.settle().await;
    assert_eq!(root_of(&cluster, "notes").await, before);
    dav.expect(204, "DELETE notes/a", &[], b"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_of_finder_and_windows_store_a_file() {
    const LOCK: &[u8] = br#"<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope></D:lockinfo>"#;
    const TIMES: &[u8] = br#"<D:propertyupdate xmlns:D="DAV:" xmlns:Z="urn:schemas-microsoft-com:"><D:set><D:prop>
        <Z:Win32FileAttributes>00000020</Z:Win32FileAttributes></D:prop></D:set></D:propertyupdate>"#;
    let cluster = TestCluster::start(1).await;
    let dav = Dav(&cluster, ANN);
    assert_eq!(dav.expect(200, "OPTIONS ", &[], b"").await.header("dav"), ["1, 2"]);
    dav.expect(201, "MKCOL notes", &[], b"").await;

    let locked = dav.expect(201, "LOCK notes/a", &[], LOCK).await;
    let token = locked.header("lock-token")[0];
    let condition = format!("({token})");
    dav.expect(204, "PUT notes/a", &[("If", &condition), ("X-Expected-Entity-Length", "4")], b"text").await;
    assert_eq!(dav.expect(200, "LOCK notes/a", &[("If", &condition)], b"").await.header("lock-token"), [token]);
    assert!(dav.expect(207, "PROPPATCH notes/a", &[], TIMES).await.text().contains("200 OK"));
    dav.expect(204, "UNLOCK notes/a", &[("Lock-Token", token)], b"").await;
    assert_eq!(cluster.ctl_prints(0, &["cat", "notes/a"]).await, "text");
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_have_only_their_own_names_within_their_quota() {
    let cluster = add_tenants(TestCluster::start(1).await).await;
    let (ann, bob, eve) = (Dav(&cluster, ANN), Dav(&cluster, BOB), Dav(&cluster, EVE));
    bob.expect(201, "MKCOL of-bob", &[], b"").await;
    bob.expect(201, "PUT of-bob/secret", &[], b"secret").await;
    eve.expect(201, "MKCOL of-eve", &[], b"").await;
    eve.expect(201, "PUT of-eve/own", &[], b"own").await;

    assert!(!eve.list("").await.contains("of-bob") && ann.list("").await.contains("of-bob"));
    eve.expect(404, "GET of-bob/secret", &[], b"").await;
    eve.expect(404, "DELETE of-bob/secret", &[], b"").await;
    eve.expect(404, "COPY of-bob/secret", &[("Destination", "/dav/of-eve/taken")], b"").await;
    eve.expect(409, "MOVE of-eve/own", &[("Destination", "/dav/of-bob/secret")], b"").await;
    eve.expect(403, "MKCOL of-bob", &[], b"").await;
    Dav(&cluster, "Basic bm86bm8=").expect(401, "GET of-bob/secret", &[], b"").await;
    bob.expect(507, "PUT of-bob/large", &[], &content::bytes(1, 6_000_000)).await;

    as_ann(&cluster, 0, &["user", "set", "eve", "--role=read"], "").await;
    eve.expect(403, "PUT of-eve/more", &[], b"more").await;
    ann.expect(201, "MOVE of-eve/own", &[("Destination", "/dav/of-bob/gift")], b"").await;
    assert_eq!(bob.expect(200, "GET of-bob/gift", &[], b"").await.text(), "own");
    ann.expect(404, "GET of-eve/own", &[], b"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_files_can_be_sent_to_a_private_and_a_public_name() {
    let cluster = TestCluster::start(1).await;
    let dav = Dav(&cluster, ANN);
    cluster.ctl_prints(0, &["files", "mkdir", "--public", "open"]).await;
    dav.expect(201, "MKCOL papers", &[], b"").await;
    for name in ["papers", "open"] {
        for bytes in [0, 10, 300_000] {
            dav.expect(201, &format!("PUT {name}/{bytes}"), &[("X-OC-Mtime", "-86400")], &content::bytes(1, bytes))
                .await;
        }
    }
    assert_eq!(dav.list("open").await.matches("Wed, 31 Dec 1969 00:00:00 GMT").count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_of_a_single_file_can_only_be_read() {
    let (cluster, local) = (TestCluster::start(1).await, tempfile::tempdir().unwrap());
    let dav = Dav(&cluster, ANN);
    cluster.ctl_prints(0, &["publish", "single", &super::write(local.path(), "file", "text")]).await;
    dav.expect(201, "MKCOL notes", &[], b"").await;
    assert_eq!(dav.expect(200, "GET single/single", &[], b"").await.text(), "text");
    for line in ["MOVE single/single", "DELETE single/single", "PUT single/other", "MKCOL single/other"] {
        let said = dav.expect(403, line, &[("Destination", "/dav/notes/moved")], b"").await.text();
        assert!(said.contains("a single file"), "{line}: {said}");
    }
    dav.expect(201, "COPY single/single", &[("Destination", "/dav/notes/moved"), ("Overwrite", "F")], b"").await;
}
