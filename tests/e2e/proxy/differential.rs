//! Sends the same requests to Kubo and to a peer with an embedded node, and compares the answers and the effects.

use pinfold_common::address::{host_port, parse_multiaddr};
use pinfold_test_http::{Part, Reply, Request};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use serde_json::Value;

use crate::kubo::daemon::{self, Daemon};

/// The addresses of Kubo and of the peer, and the differences between their answers.
pub(super) struct Pair {
    pub(super) sides: [String; 2],
    differences: Vec<String>,
}

impl Pair {
    pub(super) async fn of_rpc(kubo: &Daemon, cluster: &TestCluster) -> Pair {
        let sides =
            [&kubo.api, &super::address(cluster, 0)].map(|api| host_port(&parse_multiaddr(api).unwrap()).unwrap());
        // A new Kubo node has pinned the empty directory.
        Request::new("POST", "/api/v0/pin/rm?arg=QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn")
            .send(&sides[0])
            .await
            .unwrap();
        Pair { sides, differences: Vec::new() }
    }

    /// Compares what `describe` says about both replies. Returns the reply of Kubo.
    pub(super) async fn compare(&mut self, request: &Request, describe: fn(&Reply) -> String) -> Reply {
        let (kubo, own) = (request.send(&self.sides[0]).await.unwrap(), request.send(&self.sides[1]).await.unwrap());
        if describe(&kubo) != describe(&own) {
            let show = |reply: &Reply| format!("{:.600} ({:.200})", describe(reply), reply.text());
            self.differences.push(format!(
                "{} {:?}\n  Kubo: {}\n  here: {}",
                request.target,
                request.headers,
                show(&kubo),
                show(&own)
            ));
        }
        kubo
    }

    pub(super) async fn call(&mut self, call: &str) {
        self.compare(&Request::new("POST", &format!("/api/v0/{call}")), answer).await;
    }

    /// Also compares the pins afterwards. Returns the last CID in the reply.
    pub(super) async fn change(&mut self, call: &str, parts: &[Part<'_>]) -> String {
        let request = Request::new("POST", &format!("/api/v0/{call}"));
        let reply = self.compare(&if parts.is_empty() { request } else { request.multipart(parts) }, answer).await;
        for mode in ["recursive", "direct"] {
            self.call(&format!("pin/ls?type={mode}&stream=true&names=true&after={}", call.replace('&', ","))).await;
        }
        let last: Value =
            reply.text().lines().last().and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default();
        let cid = ["/Hash", "/Key", "/Cid/~1"].iter().find_map(|field| last.pointer(field)?.as_str());
        cid.unwrap_or_default().to_owned()
    }

    pub(super) fn finish(self) {
        assert!(
            self.differences.is_empty(),
            "{} differences:\n{}",
            self.differences.len(),
            self.differences.join("\n")
        );
    }
}

/// Describes an answer of the RPC API. The text of errors, the order of lines and empty fields may differ.
pub(super) fn answer(reply: &Reply) -> String {
    if reply.status != 200 || reply.trailer("x-stream-error").iter().any(|error| !error.is_empty()) {
        return "an error".to_owned();
    }
    let values = serde_json::Deserializer::from_slice(&reply.body).into_iter::<Value>();
    let Ok(values) = values.collect::<Result<Vec<_>, _>>() else { return format!("{:?}", reply.body) };
    let mut lines: Vec<String> = values.into_iter().map(|value| essence(value).to_string()).collect();
    lines.sort();
    lines.join(" ")
}

fn essence(value: Value) -> Value {
    let is_empty =
        |value: &Value| ["null", "\"\"", "0", "{}", "[]", "\"0001-01-01T00:00:00Z\""].contains(&&*value.to_string());
    match value {
        Value::Array(values) => values.into_iter().map(essence).collect(),
        Value::Object(mut fields) => {
            fields.sort_keys();
            let fields = fields.into_iter().map(|(name, value)| (name, essence(value)));
            Value::Object(fields.filter(|(_, value)| !is_empty(value)).collect())
        }
        Value::Number(number) if number.as_f64() == Some(1.0) => 1.into(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

pub(super) fn folder(name: &str) -> Part<'_> {
    Part { file_name: Some(name), content_type: "application/x-directory", data: b"" }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_answers_like_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (kubo, cluster) = (daemon::start_with(&[], &["--offline"]), TestCluster::start(1).await);
    let mut pair = Pair::of_rpc(&kubo, &cluster).await;
    let big = content::bytes(41, 600_000);
    let link = Part { file_name: Some("top%2Flink"), content_type: "application/symlink", data: b"a" };
    let tree = [
        folder("top"),
        Part::file("top%2Fa", b"hello"),
        Part::file("top%2Fbig", &big),
        Part::file("top%2Fcaf%E8", b"1"),
        Part::file("top%2Fcaf%E9", b"2"),
        folder("top%2Fempty"),
        link,
    ];
    for options in [
        "n=true",
        "only-hash",
        "only-hash=TRUE&w=1",
        "n=t&empty-dirs=false",
        "n&E=False&nocopy=False",
        "n&t",
        "n&s=size-1000&max-file-links=7",
        "n&cid-version=1",
        "n&cid-version=1&raw-leaves=false",
        "n&raw-leaves",
        "n&cid-version=2",
        "n&cid-base=base36",
        "pin=0&max-directory-links=2&max-hamt-fanout=16",
        "n&hash=sha1",
        "n&hash=blake2b-160",
        "n&hash=blake2b-384",
        "n&hash=shake-256",
        "n&hash=dbl-sha2-256",
        "n&hash=blake3",
        "n&hash=md5",
        "n&silent",
        "n&progress",
        "n&pin=maybe",
        "n&s=buzhash",
        "n&s=size-0",
        "pin=false",
    ] {
        pair.change(&format!("add?{options}"), &tree).await;
    }
    for options in ["mode=0644", "mtime=1000&mtime-nsecs=5", "mtime=-1&cid-version=1", "mode=0600&raw-leaves=true"] {
        let request = Request::new("POST", &format!("/api/v0/add?n&{options}")).multipart(&[Part::file("a", &big)]);
        pair.compare(&request, |reply| {
            format!("{:?}", reply.text().split('"').find(|text| text.starts_with("Qm") || text.starts_with("baf")))
        })
        .await;
    }
    pair.change("add?w&pin=false", &[Part::file("%2Fslash", b"as the JavaScript client sends it")]).await;
    let top = pair.change("add?pin-name=first", &tree).await;
    let other = pair.change("add?pin=false", &[Part::file("other", b"other")]).await;

    for call in [
        "cat?arg=T/a",
        "cat?arg=T/a&o=1&l=2",
        "cat?arg=T/a&length=-1",
        "cat?arg=T",
        "cat?arg=T/none",
        "ls?arg=T",
        "ls?arg=T&s",
        "ls?arg=T&size=false",
        "ls?arg=T&resolve-type=false&size=false",
        "ls?arg=T&cid-base=base32",
        "refs?arg=T",
        "refs?arg=T&r&u",
        "refs?arg=T&r&e",
        "refs?arg=T&r&max-depth=1",
        "refs?arg=T/big&format=%3Csrc%3E-%3Cdst%3E",
        "files/stat?arg=/ipfs/T",
        "files/stat?arg=/ipfs/T/big",
        "files/stat?arg=/ipfs/T/big&with-local",
        "dag/stat?arg=T&progress=false",
        "dag/get?arg=T/a",
        "dag/resolve?arg=T/a",
        "resolve?arg=/ipfs/T/a",
        "resolve?arg=T/a&cid-base=base36",
        "block/stat?arg=T",
        "block/get?arg=T",
        "dag/export?arg=T",
        "pin/ls",
        "pin/ls?t=indirect&s",
        "pin/ls?arg=T/a",
        "pin/ls?arg=T/a&type=recursive",
        "pin/ls?n=irs",
        "pin/ls?n=none&s",
        "pin/ls?type=odd",
    ] {
        pair.call(&call.replace('T', &top)).await;
    }
    for call in [
        "pin/add?arg=<O>&r=false&n=direct",
        "pin/add?arg=<O>&n=wide",
        "pin/add?arg=<O>&r=false",
        "pin/rm?arg=<O>&r=false",
        "pin/rm?arg=<O>",
        "pin/rm?arg=<O>",
        "pin/rm?arg=<T>/a",
        "pin/update?arg=<T>&arg=<O>&unpin=False",
        "pin/rm?arg=<T>&arg=<O>",
    ] {
        pair.change(&call.replace("<T>", &top).replace("<O>", &other), &[]).await;
    }
    for options in [
        "",
        "cid-codec=raw&mhtype=sha2-512",
        "mhtype=blake3&mhlen=64",
        "mhtype=sha1&pin=True",
        "f=raw&cid-codec=dag-pb",
        "mhtype=none",
    ] {
        pair.change(&format!("block/put?{options}"), &[Part::file("block", b"block")]).await;
    }
    let (deep, long) = ("[".repeat(200) + &"]".repeat(200), format!("[{}0]", "0,".repeat(160_000)));
    for document in [
        r#"{"b":1.5,"a":[-9223372036854775808,{"/":{"bytes":"AA"}}]}"#,
        "[0.1e1,1e21,1e-7,0.000001,-2.5e300]",
        &deep,
        &long,
        "{]",
    ] {
        for options in ["pin", "pin&store-codec=dag-json&hash=blake2b-256"] {
            let cid = pair.change(&format!("dag/put?{options}"), &[Part::file("document", document.as_bytes())]).await;
            pair.call(&format!("dag/get?arg={cid}&output-codec=dag-cbor")).await;
            pair.call(&format!("dag/resolve?arg={cid}/a/0")).await;
        }
    }
    pair.finish();
}

/// Describes an answer of a gateway.
fn page(reply: &Reply) -> String {
    match reply.status {
        200 | 404 | 410 if reply.header("etag").len() == 1 => {
            format!("{} {:?} {}", reply.status, reply.header("content-type"), reply.text())
        }
        status => format!("{status} {:?}", reply.header("location")),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn websites_work_as_on_the_gateway_of_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let subdomains = r#"{"localhost": {"Paths": ["/ipfs"], "UseSubdomains": true, "DeserializedResponses": true}}"#;
    let settings = [("Gateway.PublicGateways", subdomains), ("Gateway.DeserializedResponses", "true")];
    let (kubo, cluster) = (daemon::start_with(&settings, &["--offline"]), TestCluster::start(1).await);
    let redirects = "/old /new.html\n/docs/* /sub 200\n/gone /new.html 410\n/find /new.html?from=find 302\n\
                     /post/:year/:title /sub/:title?year=:year 301\n/app/* /index.html 200\n";
    let mut site = vec![folder("s"), Part::file("s%2F_redirects", redirects.as_bytes())];
    let names = [
        "index.html",
        "new.html",
        "a.js",
        "a.mjs",
        "a.css",
        "a.json",
        "a.svg",
        "a.wasm",
        "a.txt",
        "a.png",
        "a.pdf",
        "a.webp",
        "noextension",
    ]
    .map(|name| (name, format!("s%2F{name}")));
    site.extend(names.iter().map(|(_, path)| Part::file(path, b"<html>some text")));
    site.extend([folder("s%2Fsub"), Part::file("s%2Fsub%2Findex.html", b"<html>inner")]);
    let mut rpc = Pair::of_rpc(&kubo, &cluster).await;
    let root = rpc.change("add?cid-version=1", &site).await;
    rpc.finish();

    let url = std::fs::read_to_string(kubo.folder.path().join("gateway")).unwrap();
    let sides = [url.trim().trim_start_matches("http://").to_owned(), cluster.port(0, "ipfs.gateway")];
    let mut pair = Pair { sides, differences: Vec::new() };
    let get = |path: &str| Request::new("GET", &format!("/{path}")).header("Host", &format!("{root}.ipfs.localhost"));
    let paths = [
        "",
        "sub",
        "sub?a=1&b=2",
        "sub/",
        "old",
        "old?x=1",
        "docs/a/b/",
        "gone",
        "find?q=1",
        "post/2026/x?z=1",
        "app/a?b",
        "none",
        "a.png?format=webp",
        "a.js?v=1;2&x=%zz",
    ];
    for path in names.iter().map(|(name, _)| *name).chain(paths) {
        pair.compare(&get(path), page).await;
    }
    for accept in [
        "application/json, text/plain, */*",
        "application/json",
        "text/html,application/xml;q=0.9,*/*;q=0.8",
        "image/webp,*/*",
    ] {
        for path in ["a.json", "new.html"] {
            pair.compare(&get(path).header("Accept", accept), page).await;
        }
    }
    pair.finish();
}
