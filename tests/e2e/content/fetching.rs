//! What pins by CID fetch, and what they leave behind when they fail.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use cid::Cid;
use ctl::local::cluster::Ipfs;
use ipfs_unixfs::codec;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::config::Overrides;
use pinfold_common::formats::json::AddedJson;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored::{self, AS_PIECES, Damage};
use pinfold_tests::{content, router};
use serde_json::{Value, json};

use super::{EMBEDDED, only_on, upload};
use crate::users::{self, BOB, EVE};

/// A server that stands for the IPFS network. It has three pieces, and a root that links to them.
struct Provider {
    url: String,
    root: String,
    pieces: [String; 3],
    blocks: Arc<Mutex<HashMap<String, Vec<u8>>>>,
}

impl Provider {
    async fn start() -> Provider {
        let mut blocks = HashMap::new();
        let mut add = |codec: u64, data: Vec<u8>| {
            let cid = Cid::new_v1(codec, Code::Sha2_256.digest(&data));
            blocks.insert(Cid::new_v1(codec::RAW, *cid.hash()).to_string(), data);
            cid.to_string()
        };
        let pieces = [1, 2, 3].map(|piece| add(codec::RAW, stored::file(&[piece])));
        let links = Value::from_iter(pieces.iter().map(|cid| json!({ "/": cid })));
        let root = add(codec::DAG_JSON, links.to_string().into_bytes());

        let blocks = Arc::new(Mutex::new(blocks));
        let served = blocks.clone();
        let url = router::serve("application/vnd.ipld.raw", move |cid| {
            let raw = Cid::new_v1(codec::RAW, *cid.parse::<Cid>().ok()?.hash());
            served.lock().unwrap().get(&raw.to_string()).cloned()
        })
        .await;
        Provider { url, root, pieces, blocks }
    }

    /// Starts two peers that can fetch from this server.
    async fn cluster(&self, settings: Overrides) -> TestCluster {
        TestCluster::start_with(2, Ipfs::Embedded { gateways: vec![self.url.clone()] }, settings).await
    }
}

/// Waits until a peer reports this status, and returns its report.
async fn status_on(cluster: &TestCluster, peer: usize, cid: &str, status: &str) -> Value {
    eventually(status, || async {
        let mut all = cluster.rest(0).get(&format!("/pins/{cid}")).await.json();
        let own = all["peer_map"][cluster.peer(peer).peer_id.to_string()].take();
        progress(Some(own)).filter(|own| own["status"] == status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_blocks_come_from_other_peers_but_never_from_outside() {
    let provider = Provider::start().await;
    let denied = &provider.pieces[1];
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&list, format!("/ipfs/{denied}\n")).unwrap();
    let cluster = provider.cluster(vec![("ipfs.gateway.denylists", json!([list.path()]))]).await;

    for cid in [denied, &provider.root] {
        assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}?{}", only_on(&cluster, 0))).await.status, 200);
        let status = status_on(&cluster, 0, cid, "pin_error").await;
        assert!(status["error"].as_str().unwrap().contains("a denylist forbids"), "{status}");
        assert!(cluster.run_ctl(0, &["pin", "explain", cid]).await.1.contains("a denylist blocks the content"));
    }
    assert_eq!(stored::intact(cluster.peer(0), &[1, 2, 3]), [1, 3]);

    let own = upload(&cluster, 0, &only_on(&cluster, 1), &[2, 4]).await;
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--replication=2", &own]).await;
    assert!(stored::damage(cluster.peer(0), 2, Damage::FlipBit));
    cluster.ctl_prints(0, &["pin", "verify", &own]).await;
    assert!(stored::has_all(cluster.peer(0), &[2, 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_uses_the_cache_of_another_peer() {
    let provider = Provider::start().await;
    let cid = &provider.root;
    let settings = vec![("ipfs.gateway.content", json!("any")), ("ipfs.embedded.cache_bytes", json!(10_000_000))];
    let cluster = provider.cluster(settings).await;
    let read =
        Request::line(&format!("GET /ipfs/{cid}?format=car")).send(&cluster.port(0, "ipfs.gateway")).await.unwrap();
    assert!(read.body.ends_with(&stored::file(&[3])));
    provider.blocks.lock().unwrap().clear();

    assert_eq!(cluster.rest(0).post(&format!("/pins/{cid}?{}", only_on(&cluster, 1))).await.status, 200);
    status_on(&cluster, 1, cid, "pinned").await;
}

async fn send(cluster: &TestCluster, user: &str, line: &str) -> Reply {
    let reply = Request::line(line).header("Authorization", user).send(&cluster.peer(0).api).await.unwrap();
    assert_eq!(reply.status, 200, "{line}: {}", reply.text());
    reply
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holders_of_a_direct_pin_do_not_fetch_a_later_recursive_one() {
    let cluster = TestCluster::start(2).await;
    let query = format!("{AS_PIECES}&no-pin=true&{}", only_on(&cluster, 0));
    let added = cluster.rest(0).add(&query, "file", &stored::file(&[1, 2])).await;
    let cid = added.lines::<AddedJson>().pop().unwrap().cid.unwrap();
    let cluster = users::with_users(cluster).await;
    let reaches = async |user: &str, peer: usize| {
        eventually("the copy", || async {
            let all = send(&cluster, user, &format!("GET /pins/{cid}")).await.json();
            all["peer_map"][cluster.peer(peer).peer_id.to_string()]["status"] == "pinned"
        })
        .await;
    };

    send(&cluster, EVE, &format!("POST /pins/{cid}?mode=direct&replication=2")).await;
    reaches(EVE, 1).await;
    let pin = send(&cluster, BOB, &format!("POST /pins/{cid}?{}", only_on(&cluster, 0))).await.json();
    assert_eq!(pin["leaving"], Value::Null, "{pin}");
    reaches(BOB, 0).await;
    assert_eq!(stored::intact(cluster.peer(1), &[1, 2]), [0; 0]);

    send(&cluster, BOB, &format!("DELETE /pins/{cid}")).await;
    reaches(EVE, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_holder_gives_up_the_root_when_no_request_is_direct_and_the_pin_is_stored() {
    let provider = Provider::start().await;
    let cid = &provider.pieces[0];
    let cluster = provider.cluster(Vec::new()).await;
    let holders = || (0..2).filter(|peer| stored::has_all(cluster.peer(*peer), &[1])).count();
    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=direct", "--replication=2", cid]).await;
    assert_eq!(holders(), 2);

    cluster.ctl_prints(0, &["pin", "add", "--wait", "--mode=recursive", "--replication=1", cid]).await;
    eventually("the release of the root", || async {
        cluster.run_ctl(0, &["ipfs", "gc"]).await;
        progress(holders()) == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_of_the_proxy_leaves_the_earlier_pin_as_it_was() {
    let cluster = TestCluster::start_with(2, EMBEDDED, vec![("api.ipfsproxy.wait_for_pins", json!(true))]).await;
    let call = async |call: &str, parts: &[Part<'_>]| {
        let request = Request::new("POST", &format!("/api/v0/{call}"));
        let request = if parts.is_empty() { request } else { request.multipart(parts) };
        request.send(&cluster.port(1, "api.ipfsproxy")).await.unwrap()
    };
    let document = json!({ "absent": { "/": content::absent_cid(1).to_string() } }).to_string();
    let put = call("dag/put", &[Part::file("f", document.as_bytes())]).await.json();
    let cid = put["Cid"]["/"].as_str().unwrap();
    let other = upload(&cluster, 0, &only_on(&cluster, 0), &[1]).await;
    assert_eq!(call(&format!("pin/add?arg={cid}&recursive=false&replication=2&name=kept"), &[]).await.status, 200);
    let pin = async || cluster.rest(0).get(&format!("/allocations/{cid}?consistent=true")).await.json();
    let before = pin().await;

    for failing in [
        format!("pin/add?arg={cid}"),
        format!("pin/add?arg={cid}&replication=1&name=other&expire-in=1h"),
        format!("pin/update?arg={other}&arg={cid}"),
    ] {
        assert_eq!(call(&format!("{failing}&timeout=3s"), &[]).await.status, 500, "{failing}");
        eventually("the earlier pin", || async {
            let now = progress(pin().await);
            ["mode", "name", "expire_at", "replication_factor_min", "allocations"]
                .iter()
                .all(|key| now[key] == before[key])
        })
        .await;
        for peer in [0, 1] {
            status_on(&cluster, peer, cid, "pinned").await;
        }
    }
}
