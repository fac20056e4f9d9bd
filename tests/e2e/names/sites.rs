//! Names are served as static hosts serve sites, and other content as the specifications say.

use std::io::Read as _;
use std::os::unix::fs::symlink;

use ctl::local::ports::Ports;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::{Need, are_met};
use serde_json::json;

use super::{Folder, serves, visit};

/// Publishes a folder whose first page is "home" as `blog`. Returns the address of the gateway, the CID and the link.
async fn deploy(cluster: &TestCluster, folder: &Folder, options: &[&str]) -> (String, String, String) {
    let name = cluster.ctl_json(0, &[&["publish", "blog", folder.top()], options].concat()).await;
    serves(cluster, 0, "blog.localhost", "home").await;
    let text = |key: &str| name[key].as_str().unwrap().to_owned();
    (cluster.port(0, "ipfs.gateway"), text("cid"), text("ipns"))
}

fn outcome(reply: &Reply) -> (u16, String) {
    (reply.status, reply.header("location").first().map_or_else(|| reply.text(), |to| (*to).to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_has_short_paths_links_and_a_page_for_errors() {
    let cluster = TestCluster::start(1).await;
    let folder = Folder::with(&[
        ("index.html", "home"),
        ("about.html", "about"),
        ("404.html", "missing"),
        ("v2/index.html", "docs"),
        ("en/index.html", "hello"),
        ("de/index.html", "hallo"),
        ("files/notes.txt", "<script>"),
        (".well-known/assetlinks.json", "{}"),
        (".env", "secret"),
        ("_redirects", "/old /about 301\n/app/* /about 200"),
    ]);
    symlink("v2", folder.path("latest")).unwrap();
    symlink(folder.path("files/notes.txt"), folder.path("absolute.txt")).unwrap();
    symlink(folder.top(), folder.path("en/top")).unwrap();
    symlink("../de", folder.path("en/de")).unwrap();
    symlink("../en", folder.path("de/en")).unwrap();
    let (gateway, cid, link) = deploy(&cluster, &folder, &["--site", "--domain=my_site.example."]).await;
    for (path, status, text) in [
        ("/about", 200, "about"),
        ("/about/?a=1", 301, "/about?a=1"),
        ("/latest", 301, "/latest/"),
        ("/latest/", 200, "docs"),
        ("/en/top/about", 200, "about"),
        ("/en/de/en/de/", 200, "hallo"),
        ("/app/search?format=json", 200, "about"),
        ("/files/?format=tar", 404, "missing"),
        ("/absolute.txt", 200, "<script>"),
        ("/.well-known/assetlinks.json", 200, "{}"),
        ("/old", 301, "/about"),
        ("/app/a/b", 200, "about"),
        ("/files/", 404, "missing"),
        ("/files", 404, "missing"),
        ("/.env", 404, "missing"),
    ] {
        for host in ["blog.localhost", "My_Site.example.:8080"] {
            assert_eq!(outcome(&visit(&gateway, host, path).await), (status, text.to_owned()), "{host}{path}");
        }
    }
    let part = Request::new("GET", "/nothing").header("Host", "blog.localhost").header("Range", "bytes=1-2");
    assert_eq!(outcome(&part.send(&gateway).await.unwrap()), (404, "missing".to_owned()));
    assert_eq!(visit(&gateway, &gateway, &format!("{link}/about")).await.text(), "about");

    let plain = format!("{cid}.ipfs.localhost");
    assert_eq!(visit(&gateway, &plain, "/about").await.status, 404);
    assert_eq!(visit(&gateway, &plain, "/files/").await.status, 200);
    assert_eq!(visit(&gateway, &plain, "/latest/").await.text(), "docs", "the link is a copy for other gateways");

    let link = Part { content_type: "application/symlink", ..Part::file("site/index.html", b"real.html") };
    let upload = Request::line("POST /names/blog").multipart(&[link, Part::file("site/real.html", b"linked")]);
    upload.send(&cluster.peer(0).api).await.unwrap();
    serves(&cluster, 0, "blog.localhost", "linked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_name_has_its_ttl_and_compressed_text() {
    let cluster = TestCluster::start(1).await;
    let script = "let a = 1;\n".repeat(300_000);
    let folder = Folder::with(&[("index.html", "home"), ("a.js", &script), ("a.png", &script), ("a.txt", "<p>")]);
    let (gateway, cid, link) = deploy(&cluster, &folder, &[]).await;
    let get = async |host: &str, path: &str, header: (&str, &str)| {
        let request = Request::new("GET", path).header("Host", host).header("Accept-Encoding", "br, gzip");
        request.header(header.0, header.1).send(&gateway).await.unwrap()
    };
    let none = ("Accept", "*/*");
    for (host, path) in [("blog.localhost", "/a.js".to_owned()), (&gateway, format!("{link}/a.js"))] {
        let reply = get(host, &path, none).await;
        assert_eq!(
            (reply.header("cache-control"), reply.header("vary")),
            (vec!["public, max-age=60"], vec!["Accept-Encoding, Accept, X-Forwarded-Host, X-Forwarded-Proto"])
        );
        let mut text = String::new();
        flate2::read::GzDecoder::new(reply.body.as_slice()).read_to_string(&mut text).unwrap();
        assert!(text == script && reply.body.len() < 100_000);
        let again = get(host, &path, ("If-None-Match", reply.header("etag")[0])).await;
        assert_eq!((again.status, again.header("etag")), (304, reply.header("etag")));
    }
    assert_eq!(get("blog.localhost", "/a.js", ("Range", "bytes=0-2")).await.text(), "let");
    assert_eq!(get("blog.localhost", "/a.png", none).await.text(), script);
    assert_eq!(get(&gateway, &format!("/ipfs/{cid}/a.js"), none).await.text(), script);
    let refusing = Request::new("GET", "/a.js").header("Host", "blog.localhost").header("Accept-Encoding", "gzip;q=0");
    assert!(refusing.send(&gateway).await.unwrap().text() == script);

    for name in ["x.html", "x.svg", "x.js", "x"] {
        let reply = visit(&gateway, "blog.localhost", &format!("/a.txt?filename={name}")).await;
        assert_eq!(reply.header("content-type"), ["text/plain; charset=utf-8"], "{name}");
    }
    let plain = visit(&gateway, &gateway, &format!("/ipfs/{cid}/a.txt?filename=x.html")).await;
    assert_eq!(plain.header("content-type"), ["text/html"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_sets_allowed_headers_on_its_own_hosts() {
    let cluster = TestCluster::start(1).await;
    let rules = "/*\n  Content-Security-Policy: default-src *\n  Set-Cookie: a=b\n\
        /assets/*\n  Cache-Control: immutable\n  Content-Type: text/x-own\n  Access-Control-Allow-Headers: X-Key\n\
        /index.html\n  X-Frame-Options: DENY";
    let folder = Folder::with(&[("index.html", "home"), ("404.html", "no"), ("assets/a", "a"), ("_headers", rules)]);
    let (code, _, err) = cluster.run_ctl(0, &["publish", "blog", folder.top(), "--site"]).await;
    assert!(code == 0 && err.contains("_headers, line 3: Set-Cookie is left out"), "{err}");
    let (gateway, cid, link) = deploy(&cluster, &folder, &[]).await;

    let headers = async |host: &str, path: &str| {
        let reply = visit(&gateway, host, path).await;
        assert!(reply.header("set-cookie").is_empty());
        ["content-security-policy", "cache-control", "content-type"].map(|name| reply.header(name).concat())
    };
    assert_eq!(headers("blog.localhost", "/assets/a").await, ["default-src *", "immutable", "text/x-own"]);
    for path in ["/", "/index.html?format=json", "/assets/missing"] {
        assert_eq!(
            headers("blog.localhost", path).await,
            ["default-src *", "public, max-age=60", "text/html; charset=utf-8"]
        );
    }
    assert_eq!(visit(&gateway, "blog.localhost", "/").await.header("x-frame-options"), ["DENY"]);
    assert!(headers(&gateway, &format!("{link}/")).await[0].starts_with("sandbox"));
    assert_eq!(headers(&format!("{cid}.ipfs.localhost"), "/").await[0], "");
    let preflight = Request::new("OPTIONS", "/assets/a").header("Host", "blog.localhost").send(&gateway).await.unwrap();
    assert_eq!((preflight.status, preflight.header("access-control-allow-headers")), (204, vec!["X-Key"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_give_the_same_results_as_in_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let rules = "/help /#faq 302\n/app /?tab=1#/start\n/a/:id /b/:id_x/:idy/:splat 303\n/news/* /blog/:splat 307\n\
        /t/ /u/ 308\n/d/:x/:x /e/:x\n/up/* /x/../y//:splat\n/p/:a-b /z/:a-b\n/out/* https://example.com:8443/:splat\n\
        /page/:name /:name.html 200\n/gone/* /index.html 410\n/star* /never";
    let folder = Folder::with(&[("index.html", "home"), ("_redirects", rules)]);
    let cluster = TestCluster::start(1).await;
    let ports = Ports::free().unwrap();
    let settings = [
        ("Addresses.Gateway", json!(format!("/ip4/127.0.0.1/tcp/{}", ports.gateway))),
        ("Gateway.PublicGateways", json!({"kubo.test": {"UseSubdomains": true, "Paths": ["/ipfs"]}})),
    ];
    let kubo = KuboNode::start(None, &settings, None).await;
    let host = format!("{}.ipfs.kubo.test", kubo.run(&["add", "-rQ", "--cid-version=1", folder.top()]).await);
    let paths = "/help /help?ref=mail /app?x=1 /app?tab=2 /a/7 /a/7/8 /news/a/b/ /t /t/ /d/1/2 /up/k /p/4 \
        /out/a?b=c /page/index /gone/a";
    for setting in ["--site=false", "--site"] {
        let (gateway, ..) = deploy(&cluster, &folder, &[setting]).await;
        for path in paths.split(' ') {
            let expected = outcome(&visit(&format!("127.0.0.1:{}", ports.gateway), &host, path).await);
            let found = outcome(&visit(&gateway, "blog.localhost", path).await);
            assert!(found == expected || (found.0, expected.0) == (404, 404), "{path}: {found:?}, not {expected:?}");
        }
        // Kubo answers these with 404.
        assert_eq!(visit(&gateway, "blog.localhost", "/news").await.header("location"), ["/blog/"]);
        assert_eq!(
            visit(&gateway, "blog.localhost", "/stars").await.status,
            if setting == "--site" { 301 } else { 404 }
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_asks_for_a_password_needs_force() {
    let cluster = TestCluster::start(1).await;
    let folder = Folder::with(&[("index.html", "home"), ("_headers", "/*\n  basic-auth: board:hunter2")]);
    for (force, expected) in [(None, 2), (Some("--force"), 0)] {
        let arguments = [&["publish", "club", folder.top(), "--site"], force.as_slice()].concat();
        let (code, _, err) = cluster.run_ctl(0, &arguments).await;
        assert!(code == expected && err.contains("line 2: Basic-Auth") && !err.contains("hunter2"), "{code} {err}");
    }
}
