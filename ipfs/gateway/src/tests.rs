//! Tests of whole requests, with a real embedded node.

mod caching;
mod listings;

use std::io::Read as _;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use ipfs_network::FetchError;
use ipfs_network::exchange::{BlockExchange, Want};
use ipfs_network::routers::Routers;
use ipfs_network::swarm::Trust;
use ipfs_node::{Block, EmbeddedConfig, NodeError, PinAdd, PinEvent};
use ipfs_node::{EmbeddedNode, Reach};
use ipfs_unixfs::car::CarReader;
use ipfs_unixfs::{Attributes, CidFormat, DirectoryEntries, FileBuilder, Layout, Node};
use ipld_dagpb::{PbLink, PbNode};
use multihash_codetable::Code;
use pinfold_base::PeerId;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, PinMode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;

struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Answer {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A node without neighbours, and what its owner has promised.
struct Alone(EmbeddedNode, Vec<(Cid, Standing)>);

/// A source of blocks that cannot be asked.
struct Broken;

#[async_trait::async_trait]
impl BlockExchange for Broken {
    fn name(&self) -> &'static str {
        "other peers"
    }

    async fn fetch(&self, _: Want) -> Result<Option<ipfs_unixfs::Verified>, FetchError> {
        Err(FetchError::Down("connection refused".to_owned()))
    }
}

#[async_trait::async_trait]
impl crate::Node for Alone {
    async fn id(&self) -> Result<PeerId> {
        Ok(self.0.node_id().peer_id)
    }

    fn blocks(&self, root: Cid, search: Search, memory: ReaderMemory) -> AnyBlockSource {
        AnyBlockSource::new(self.0.blocks(
            root,
            if search == Search::OwnDisk { Reach::Disk } else { Reach::Cluster },
            memory,
        ))
    }

    async fn has_block(&self, cid: &Cid) -> Result<bool> {
        Ok(self.0.get_block_local(cid).await?.is_some())
    }

    async fn standing(&self, root: &Cid) -> Result<Standing> {
        Ok(self.1.iter().find(|(cid, _)| cid == root).map_or(Standing::Unknown, |(_, standing)| *standing))
    }

    async fn neighbours(&self, _: Option<&Cid>) -> Vec<Neighbour> {
        Vec::new()
    }
}

/// A gateway with its node, and the node's folder, which is deleted on drop.
struct Fixture {
    gateway: Gateway,
    node: EmbeddedNode,
    folder: TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        Fixture::with_denylist("").await
    }

    async fn with_denylist(rules: &str) -> Fixture {
        Fixture::with(rules, Vec::new(), Vec::new()).await
    }

    async fn with(rules: &str, sources: Vec<Arc<dyn BlockExchange>>, known: Vec<(Cid, Standing)>) -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let node = EmbeddedNode::open(EmbeddedConfig::new(folder.path().join("ipfs")), sources).await.unwrap();

        let list = folder.path().join("list.deny");
        std::fs::write(&list, rules).unwrap();
        let config =
            Options { denylists: vec![list], subdomain_hosts: vec!["localhost".to_owned()], ..Options::default() };
        Fixture {
            gateway: Gateway::new(config, Alone(node.clone(), known), Records::default()).await.unwrap(),
            node,
            folder,
        }
    }

    async fn put(&self, blocks: Vec<ipfs_unixfs::Block>) {
        let blocks = blocks.into_iter().map(|block| Ok(Block { cid: block.cid, data: block.data }));
        let blocks: Vec<_> = blocks.collect();
        self.node.put_blocks(futures::stream::iter(blocks).boxed()).await.unwrap();
    }

    /// Adds a file in chunks of 1,000 bytes.
    async fn file(&self, content: &[u8]) -> Node {
        self.file_with(content, Attributes::default()).await
    }

    async fn file_with(&self, content: &[u8], attributes: Attributes) -> Node {
        let mut file = FileBuilder::new(format(), Layout::Balanced, attributes);
        let mut blocks = Vec::new();
        for chunk in content.chunks(1000) {
            file.push(Bytes::copy_from_slice(chunk), &mut blocks);
        }
        let root = file.finish(&mut blocks);
        self.put(blocks).await;
        root
    }

    async fn directory(&self, entries: &[(&str, &Node)]) -> Node {
        let mut directory = DirectoryEntries::default();
        for (name, node) in entries {
            directory.push(name, &node.cid.to_bytes(), node.dag_bytes);
        }
        let blocks: Vec<_> = directory.into_blocks(format(), Attributes::default()).map(Result::unwrap).collect();
        let root = blocks.last().unwrap().1.clone();
        self.put(blocks.into_iter().map(|(block, _)| block).collect()).await;
        root
    }

    async fn send(&self, method: &str, url: &str, headers: &[(&str, &str)]) -> Answer {
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = self.gateway.answer(&request.body(()).unwrap().into_parts().0, Shutdown::new()).await;
        let (head, body) = response.into_parts();
        Answer { status: head.status, headers: head.headers, body: body.collect().await.unwrap().to_bytes() }
    }

    async fn get(&self, url: &str, headers: &[(&str, &str)]) -> Answer {
        self.send("GET", url, headers).await
    }

    /// Serves a folder as the site `site.localhost`.
    fn publish(&self, folder: &Node) {
        let content = Own { cid: folder.cid, ttl: std::time::Duration::from_secs(60), is_site: true };
        self.gateway.set_sites([Site { label: "site".to_owned(), names: Vec::new(), content }]);
    }

    /// Requests `top` as the port of the API serves it, at `/top`.
    async fn download(&self, top: &Node, headers: &[(&str, &str)]) -> Answer {
        let mut request = Request::get("/top");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let blocks = self.gateway.0.node.blocks(top.cid, Search::OwnDisk, ReaderMemory::default());
        let download = Download { blocks, top: top.cid, name: "top", url: "/top", query: "", path: Vec::new() };
        let (head, body) = download.answer(&request.body(()).unwrap().into_parts().0).await.into_parts();
        Answer { status: head.status, headers: head.headers, body: body.collect().await.unwrap().to_bytes() }
    }
}

fn format() -> CidFormat {
    CidFormat::V1
}

fn content() -> Vec<u8> {
    (0..25_000_u32).flat_map(|number| format!("{number}\n").into_bytes()).collect()
}

#[tokio::test]
async fn a_file_is_sent_whole_in_part_or_not_again() {
    let fixture = Fixture::new().await;
    let content = content();
    let file = fixture.file(&content).await;
    let folder = fixture.directory(&[("numbers.csv", &file)]).await;
    let url = format!("/ipfs/{}/numbers.csv", folder.cid);
    let whole = fixture.get(&url, &[]).await;
    assert_eq!((whole.status, whole.body.as_ref()), (StatusCode::OK, content.as_slice()));
    assert_eq!(whole.header("content-length"), content.len().to_string());
    assert_eq!(whole.header("content-type"), "text/csv; charset=utf-8");
    assert_eq!(whole.header("x-ipfs-roots"), format!("{},{}", folder.cid, file.cid));
    assert!(whole.header("cache-control").contains("immutable"));
    let head = fixture.send("HEAD", &url, &[]).await;
    assert_eq!((head.status, head.body.len(), head.headers), (StatusCode::OK, 0, whole.headers.clone()));
    let part = fixture.get(&url, &[("range", "bytes=70000-90000")]).await;
    assert_eq!((part.status, part.body.as_ref()), (StatusCode::PARTIAL_CONTENT, &content[70_000..=90_000]));
    assert_eq!(part.header("content-range"), format!("bytes 70000-90000/{}", content.len()));
    let range = ("range", "bytes=70000-90000");
    let continued = fixture.get(&url, &[range, ("if-range", whole.header("etag"))]).await;
    assert_eq!((continued.status, continued.body), (part.status, part.body));
    let changed = fixture.get(&url, &[range, ("if-range", "\"another version\"")]).await;
    assert_eq!((changed.status, changed.body), (StatusCode::OK, whole.body.clone()));
    let beyond = fixture.get(&url, &[("range", "bytes=999999-")]).await;
    assert_eq!(beyond.status, StatusCode::RANGE_NOT_SATISFIABLE);
    let again = fixture.get(&url, &[("if-none-match", whole.header("etag"))]).await;
    assert_eq!((again.status, again.body.len()), (StatusCode::NOT_MODIFIED, 0));
    assert_eq!(fixture.send("POST", &url, &[]).await.status, StatusCode::METHOD_NOT_ALLOWED);
}

// guarantees: K4
#[tokio::test]
async fn a_directory_is_a_website_or_a_list() {
    let fixture = Fixture::new().await;
    let index = fixture.file(b"<!doctype html><p>welcome").await;
    let rules = fixture.file(b"/old /new 302\n/app/* /index.html 200\n").await;
    let site = fixture.directory(&[("_redirects", &rules), ("index.html", &index)]).await;
    let folder = fixture.directory(&[("a b.txt", &index), ("site", &site)]).await;

    let bare = fixture.get(&format!("/ipfs/{}/site?x=1", folder.cid), &[]).await;
    assert_eq!((bare.status.as_u16(), bare.header("location")), (301, &*format!("/ipfs/{}/site/?x=1", folder.cid)));
    let list = fixture.get(&format!("/ipfs/{}/", folder.cid), &[]).await;
    assert!(
        list.text().contains(&format!("<a href=\"/ipfs/{}/a%20b.txt\">a b.txt</a>", folder.cid)),
        "{}",
        list.text()
    );
    let page = fixture.get(&format!("/ipfs/{}/site/", folder.cid), &[]).await;
    assert!(page.text().contains("welcome") && page.header("content-security-policy").starts_with("sandbox"));
    let missing = fixture.get(&format!("/ipfs/{}/site/app/x", folder.cid), &[]).await;
    assert_eq!(missing.status, StatusCode::NOT_FOUND, "rules need an origin of their own");

    let host = format!("{}.ipfs.localhost:8080", site.cid);
    let own = fixture.get("/app/x", &[("host", &host)]).await;
    assert!(own.text().contains("welcome") && own.header("content-security-policy").is_empty());
    let moved = fixture.get("/old?a=b", &[("host", &host)]).await;
    assert_eq!((moved.status.as_u16(), moved.header("location")), (302, "/new?a=b"));
    let there = fixture.get(&format!("/ipfs/{}/", site.cid), &[("host", "localhost:8080")]).await;
    assert_eq!(there.header("location"), format!("http://{host}/"));
}

/// A small DAG can look like a huge directory if its nodes link to the same node several times.
#[tokio::test]
async fn a_directory_page_has_a_limited_size() {
    let fixture = Fixture::new().await;
    // UnixFS data of a sharded directory with the hash function murmur3 and a fan-out of 256.
    let data = Bytes::from_static(&[0x08, 5, 0x28, 0x22, 0x30, 0x80, 2]);
    let mut cid = fixture.file(b"x").await.cid;
    for (links, name) in [(1, "x".repeat(1_000_000)), (8, String::new())] {
        let link = |index| PbLink { cid, name: Some(format!("{index:02X}{name}")), size: Some(1) };
        let node = PbNode { links: (0..links).map(link).collect(), data: Some(data.clone()) }.into_bytes();
        let hash = multihash_codetable::MultihashDigest::digest(&Code::Sha2_256, &node);
        cid = Cid::new_v1(ipfs_unixfs::codec::DAG_PB, hash);
        fixture.put(vec![ipfs_unixfs::Block { cid, data: node.into() }]).await;
    }
    let page = fixture.get(&format!("/ipfs/{cid}/"), &[]).await;
    assert!(page.text().contains("The first 4 entries"), "{} bytes", page.body.len());
}

// guarantees: K6
#[tokio::test]
async fn clients_that_do_not_read_make_room_for_others() {
    let mut fixture = Fixture::new().await;
    Arc::get_mut(&mut fixture.gateway.0).unwrap().memory = MemoryLimit::new(1_000_000);
    let file = fixture.file(&content()).await;
    let mut unread = Vec::new();
    for _ in 0..100 {
        let close = Shutdown::new();
        let (head, ()) = Request::get(format!("/ipfs/{}", file.cid)).body(()).unwrap().into_parts();
        unread.push((fixture.gateway.answer(&head, close.clone()).await, close));
    }
    assert!(unread[0].1.is_triggered());
    let open = unread.iter().filter(|(_, close)| !close.is_triggered()).count();
    // Each open response holds at least 20 kB of links, so the limit of 1 MB allows at most 50.
    assert!(open <= 50, "{open} responses are still open");
    let (newest, close) = unread.pop().unwrap();
    assert_eq!(newest.into_body().collect().await.unwrap().to_bytes(), content());
    assert!(!close.is_triggered());
}

#[tokio::test]
async fn blocks_and_car_files_prove_themselves() {
    let fixture = Fixture::new().await;
    let file = fixture.file(&content()).await;
    let folder = fixture.directory(&[("a", &file), ("b", &file)]).await;
    let raw = fixture.get(&format!("/ipfs/{}?format=raw", folder.cid), &[]).await;
    assert!(ipfs_unixfs::Verified::check(folder.cid, raw.body.clone()).is_ok());
    let accept = [("accept", "application/vnd.ipld.car; dups=y")];
    let car = fixture.get(&format!("/ipfs/{}/a", folder.cid), &accept).await;
    assert_eq!(car.header("content-type"), "application/vnd.ipld.car; version=1; order=dfs; dups=y");
    assert_eq!(car.header("content-location"), format!("/ipfs/{}/a?format=car", folder.cid));
    let mut reader = CarReader::default();
    reader.feed(&car.body);
    let blocks: Vec<Cid> = std::iter::from_fn(|| reader.next_block().unwrap()).map(|block| block.cid).collect();
    assert_eq!(blocks[..2], [folder.cid, file.cid]);
    assert_eq!((reader.finish().unwrap(), blocks.len()), (vec![file.cid], 2 + content().len().div_ceil(1000)));
}

#[tokio::test]
async fn a_tar_archive_contains_the_whole_tree() {
    let fixture = Fixture::new().await;
    let file = fixture.file(&content()).await;
    let long = "long name ".repeat(20);
    let inner = fixture.directory(&[(&long, &file)]).await;
    let outer = fixture.directory(&[("empty", &fixture.file(b"").await), ("inner", &inner)]).await;
    let answer = fixture.get(&format!("/ipfs/{}?format=tar", outer.cid), &[]).await;
    let mut archive = ::tar::Archive::new(answer.body.as_ref());
    let mut found = Vec::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut data = Vec::new();
        entry.read_to_end(&mut data).unwrap();
        found.push((entry.path().unwrap().to_string_lossy().into_owned(), data));
    }
    let root = outer.cid;
    let expected = [
        (root.to_string(), Vec::new()),
        (format!("{root}/empty"), Vec::new()),
        (format!("{root}/inner"), Vec::new()),
        (format!("{root}/inner/{long}"), content()),
    ];
    assert_eq!(found, expected);
}

// guarantees: K5
#[tokio::test]
async fn missing_and_blocked_content_has_its_own_status() {
    let missing = "bafkreifzjut3te7nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e";
    let fixture = Fixture::with_denylist("/ipfs/QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG\n").await;
    let status = |url: String, headers: &'static [(&'static str, &'static str)]| {
        let fixture = &fixture;
        async move { fixture.get(&url, headers).await.status.as_u16() }
    };
    assert_eq!(status(format!("/ipfs/{missing}"), &[]).await, 404);
    assert_eq!(status(format!("/ipfs/{missing}?format=car"), &[]).await, 404);
    assert_eq!(status(format!("/ipfs/{missing}"), &[("cache-control", "only-if-cached")]).await, 412);
    assert_eq!(status("/ipfs/QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG".to_owned(), &[]).await, 410);
    assert_eq!(status("/ipfs/nonsense".to_owned(), &[]).await, 400);
    assert_eq!(status("/ipfs/bafkqaaa?format=raw".to_owned(), &[]).await, 200);
    let page = fixture.get(&format!("/ipfs/{missing}"), &[("accept", "text/html")]).await;
    assert!(page.text().contains("<h1>404 Not Found</h1>"), "{}", page.text());
    assert!(fixture.folder.path().exists());
}

/// The root of a file that no fixture has.
fn absent_file(content: &'static [u8]) -> Node {
    let mut file = FileBuilder::new(format(), Layout::Balanced, Attributes::default());
    file.push(Bytes::from_static(content), &mut Vec::new());
    file.finish(&mut Vec::new())
}

#[tokio::test]
async fn a_file_that_its_folder_lists_is_never_reported_as_absent() {
    let fixture = Fixture::new().await;
    let fallback = fixture.file(b"fallback").await;
    let rules = fixture.file(b"/* /404.html 200\n").await;
    let chunk = absent_file(b"chunk");
    let folder = fixture.directory(&[("404.html", &fallback), ("_redirects", &rules), ("chunk", &chunk)]).await;
    let content = Own { cid: folder.cid, ttl: std::time::Duration::from_secs(60), is_site: true };
    fixture.gateway.set_sites([Site { label: "site".to_owned(), names: Vec::new(), content }]);
    let cid = folder.cid;
    for (base, other) in [
        (format!("/ipfs/{cid}"), 404),
        (format!("http://{cid}.ipfs.localhost"), 200),
        ("http://site.localhost".into(), 200),
    ] {
        assert_eq!(fixture.get(&format!("{base}/other"), &[]).await.status, other, "{base}");
        for query in ["", "?format=raw", "?format=car"] {
            let answer = fixture.get(&format!("{base}/chunk{query}"), &[]).await;
            let headers = (answer.header("retry-after"), answer.header("cache-control"));
            assert_eq!(
                (answer.status.as_u16(), headers),
                (503, ("10", "no-store")),
                "{base}{query}: {}",
                answer.text()
            );
        }
    }
    let cached = fixture.get(&format!("/ipfs/{cid}/chunk"), &[("cache-control", "only-if-cached")]).await;
    assert_eq!(cached.status, StatusCode::PRECONDITION_FAILED);
}

#[tokio::test]
async fn a_root_is_absent_only_if_it_was_removed_or_nobody_knows_it() {
    let [pinned, removed, unknown] = [b"a", b"b", b"c"].map(|content| absent_file(content).cid);
    let broken: Arc<dyn BlockExchange> = Arc::new(Broken);
    for (sources, expected) in [(Vec::new(), [503, 404, 404]), (vec![broken], [503, 404, 503])] {
        let fixture = Fixture::with("", sources, vec![(pinned, Standing::Pinned), (removed, Standing::Removed)]).await;
        let status = async |root: Cid| fixture.get(&format!("/ipfs/{root}"), &[]).await.status.as_u16();
        assert_eq!(futures::future::join_all([pinned, removed, unknown].map(status)).await, expected);
    }
}

/// A cache may ask with `If-None-Match` whether its copy is still valid. For blocked content, the answer must be a
/// refusal.
#[tokio::test]
async fn blocked_content_is_refused_even_if_the_client_has_a_copy() {
    let file = Fixture::new().await.file(b"blocked").await;
    let fixture = Fixture::with_denylist(&format!("/ipfs/{}\n", file.cid)).await;
    fixture.file(b"blocked").await;
    let rules = fixture.file(b"/* /page 200\n").await;
    let site = fixture.directory(&[("_redirects", &rules), ("page", &file)]).await;
    let (host, tag) = (format!("{}.ipfs.localhost", site.cid), format!("\"{}\"", file.cid));
    let headers = [("host", host.as_str()), ("if-none-match", tag.as_str())];
    for path in ["/page", "/missing"] {
        assert_eq!(fixture.get(path, &headers).await.status, StatusCode::GONE, "{path}");
    }
}

/// The `ETag` of the page is the CID of the directory, and the directory itself is not blocked.
#[tokio::test]
async fn a_blocked_index_page_is_refused_even_if_the_client_has_a_copy() {
    let store = async |fixture: &Fixture| {
        let page = fixture.file(b"welcome").await;
        (page.cid, fixture.directory(&[("index.html", &page)]).await.cid)
    };
    let (page, folder) = store(&Fixture::new().await).await;
    for rule in [format!("/ipfs/{page}"), format!("/ipfs/{folder}/index.html")] {
        let fixture = Fixture::with_denylist(&format!("{rule}\n")).await;
        store(&fixture).await;
        let tag = format!("\"{folder}\"");
        let answer = fixture.get(&format!("/ipfs/{folder}/"), &[("if-none-match", &tag)]).await;
        assert_eq!(answer.status, StatusCode::GONE, "{rule}");
    }
}

/// If a denylist contains `/ipfs/<cid>/page`, the page is also blocked under a domain that refers to this CID, and as
/// the target of a rule in `_redirects`.
#[tokio::test]
async fn a_blocked_path_is_refused_under_every_url() {
    let store = async |fixture: &Fixture| {
        let rules = fixture.file(b"/* /page 200\n").await;
        fixture.directory(&[("_redirects", &rules), ("page", &fixture.file(b"blocked").await)]).await.cid
    };
    let site = store(&Fixture::new().await).await;
    let mut fixture = Fixture::with_denylist(&format!("/ipfs/{site}/page\n")).await;
    store(&fixture).await;
    let sites = [("a.example".to_owned(), format!("/ipfs/{site}"))].into();
    Arc::get_mut(&mut fixture.gateway.0).unwrap().names = Names::new(sites, Records::default());
    for path in ["/page", "/missing"] {
        assert_eq!(fixture.get(path, &[("host", "a.example")]).await.status, StatusCode::GONE, "{path}");
    }
}

#[tokio::test]
async fn an_archive_contains_no_blocked_content() {
    let store = async |fixture: &Fixture| {
        let file = fixture.file(b"blocked").await;
        (file.cid, fixture.directory(&[("file", &file)]).await.cid)
    };
    let (file, folder) = store(&Fixture::new().await).await;
    let fixture = Fixture::with_denylist(&format!("/ipfs/{file}\n")).await;
    store(&fixture).await;
    assert_eq!(fixture.get(&format!("/ipfs/{folder}?format=tar"), &[]).await.status, StatusCode::GONE);
    assert_eq!(fixture.get(&format!("/ipfs/{folder}/"), &[]).await.status, StatusCode::OK);
}

/// The CAR file also contains the blocks on the path from the root to the website, so it changes with the root, even if
/// the website stays the same.
#[tokio::test]
async fn a_new_root_changes_the_tag_of_the_car_file_of_a_website() {
    let mut fixture = Fixture::new().await;
    let file = fixture.file(b"hello").await;
    let mut tags = Vec::new();
    for other in ["new", "old"] {
        let root = fixture.directory(&[(other, &file), ("site", &file)]).await.cid;
        let sites = [("a.example".to_owned(), format!("/ipfs/{root}/site"))].into();
        Arc::get_mut(&mut fixture.gateway.0).unwrap().names = Names::new(sites, Records::default());
        let answer = fixture.get("/?format=car", &[("host", "a.example")]).await;
        assert_eq!(answer.status, StatusCode::OK);
        tags.push(answer.header("etag").to_owned());
    }
    assert_ne!(tags[0], tags[1]);
}

#[tokio::test]
async fn an_unreachable_router_is_reported_with_the_cause() {
    let routers = Routers::new(&["http://127.0.0.1:1".to_owned()], Trust::AlsoPrivate).unwrap();
    let names = Names::new(Default::default(), Records { routers, network: None });
    let failure = names.resolve(&PeerId::random().to_string()).await.unwrap_err();
    assert!(failure.message.contains("127.0.0.1: Connection refused"), "{}", failure.message);
}

#[tokio::test]
async fn dag_documents_are_data_for_programs_and_pages_for_people() {
    let fixture = Fixture::new().await;
    let data = serde_json::to_vec(&json!({"hello": "<world>"})).unwrap();
    let hash = multihash_codetable::MultihashDigest::digest(&Code::Sha2_256, &data);
    let cid = Cid::new_v1(ipfs_unixfs::codec::DAG_JSON, hash);
    fixture.put(vec![ipfs_unixfs::Block { cid, data: data.clone().into() }]).await;
    let plain = fixture.get(&format!("/ipfs/{cid}"), &[]).await;
    assert_eq!((plain.header("content-type"), &plain.body[..]), ("application/vnd.ipld.dag-json", data.as_slice()));
    let bare = fixture.get(&format!("/ipfs/{cid}?x=1"), &[("accept", "text/html")]).await;
    assert_eq!((bare.status.as_u16(), bare.header("location")), (301, &*format!("/ipfs/{cid}/?x=1")));
    let page = fixture.get(&format!("/ipfs/{cid}/"), &[("accept", "text/html")]).await;
    assert!(page.text().contains("&lt;world&gt;"), "{}", page.text());
    assert_eq!(fixture.get(&format!("/ipfs/{cid}?format=dag-cbor"), &[]).await.status, StatusCode::NOT_ACCEPTABLE);
    assert_eq!(fixture.get(&format!("/ipfs/{cid}/hello"), &[]).await.status, StatusCode::NOT_IMPLEMENTED);
}

#[tokio::test]
async fn other_nodes_learn_where_content_is() {
    let fixture = Fixture::with_denylist("/ipfs/bafkreifzjut3te7nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e\n").await;
    let file = fixture.file(b"hello").await;
    let id = fixture.node.node_id().peer_id;
    let host = [("host", "10.0.0.7:8080")];
    let expected = json!({
        "Schema": "peer",
        "ID": id.to_string(),
        "Addrs": ["/ip4/10.0.0.7/tcp/8080/http"],
        "Protocols": ["transport-ipfs-gateway-http"],
    });

    let url = format!("/routing/v1/providers/{}", file.cid);
    let answer = fixture.get(&url, &host).await;
    assert_eq!((answer.status, answer.header("content-type")), (StatusCode::OK, "application/json"));
    assert_eq!(serde_json::from_slice::<Value>(&answer.body).unwrap(), json!({"Providers": [expected]}));
    let stream = fixture.get(&url, &[host[0], ("accept", "application/x-ndjson")]).await;
    assert_eq!((stream.header("content-type"), stream.text()), ("application/x-ndjson", format!("{expected}\n")));
    let bitswap = fixture.get(&format!("{url}?filter-protocols=transport-bitswap"), &host).await;
    assert_eq!(bitswap.text(), r#"{"Providers":[]}"#);
    let peers = fixture.get(&format!("/routing/v1/peers/{id}"), &host).await;
    assert_eq!(serde_json::from_slice::<Value>(&peers.body).unwrap(), json!({"Peers": [expected]}));

    let absent = fixture.get("/routing/v1/providers/QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG", &host).await;
    assert_eq!((absent.status, absent.text().as_str()), (StatusCode::OK, r#"{"Providers":[]}"#));
    for (path, status) in [
        ("providers/bafkreifzjut3te7nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e", 410),
        ("providers/nonsense", 422),
        ("peers/nonsense", 422),
        ("ipns/nonsense", 501),
    ] {
        assert_eq!(fixture.get(&format!("/routing/v1/{path}"), &host).await.status, status, "{path}");
    }
}

/// The gateway of another cluster is the embedded node's only delegated router, and names itself as a provider. Its
/// address is private, so the node uses it only if the configuration allows private addresses.
// guarantees: K9
#[tokio::test]
async fn an_embedded_node_fetches_from_the_gateway_of_another_cluster() {
    let fixture = Fixture::new().await;
    let file = fixture.file(&content()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let router = format!("http://{}", listener.local_addr().unwrap());
    let stop = Shutdown::new();
    let gateway = fixture.gateway.clone();
    let service =
        axum::Router::new().fallback(move |head: Parts| async move { gateway.answer(&head, Shutdown::new()).await });
    let serving = tokio::spawn(axum::serve(listener, service).with_graceful_shutdown(stop.triggered()).into_future());

    let folder = tempfile::tempdir().unwrap();
    let pin = async |name: &str, private| {
        let routers = Routers::new(std::slice::from_ref(&router), private).unwrap();
        let config = EmbeddedConfig { routers, ..EmbeddedConfig::new(folder.path().join(name)) };
        let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
        let mut events = node.pin_add(PinAdd::new(file.cid, PinMode::Recursive));
        let mut last = None;
        while let Some(event) = events.next().await {
            last = Some(event);
        }
        last.unwrap()
    };
    match pin("a", Trust::OnlyPublic).await {
        Err(NodeError::NoProviders(text)) => {
            assert!(text.contains("127.0.0.1 named 1, 1 of them over HTTP (1 ignored"), "{text}")
        }
        other => panic!("{other:?}"),
    }
    match pin("b", Trust::AlsoPrivate).await {
        Ok(PinEvent::Done(done)) => assert_eq!(done.blocks as usize, 1 + content().len().div_ceil(1000)),
        other => panic!("{other:?}"),
    }
    stop.trigger();
    serving.await.unwrap().unwrap();
}
