//! Replays the requests of applications against Kubo and against a peer that stands in for it. A second Kubo has the foreign
//! content.

use ctl::local::cluster::Ipfs;
use pinfold_common::config::Overrides;
use pinfold_common::model::names::key;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::kubo_node::KuboNode;
use pinfold_tests::needs::{Need, are_met};
use pinfold_tests::{content, router};
use serde_json::json;

use super::as_kubo::{self, Rpc};
use super::differential::{Pair, answer, folder};
use crate::kubo::daemon;
use crate::users::ANN;

/// `{file}` and `{folder}` are foreign, and new for each application. Nobody has `{absent}`. `{last}` is the CID of the last
/// upload. Calls that begin with `<` send a file, with `<<` a folder, and with `^` a key. After `!`, the message of the error
/// is compared too; after `?`, only the status.
const REQUESTS: &[(&str, &str)] = &[
    ("graph-node", "?version cat?arg={file} block/get?arg={folder}"),
    ("DAppNodeSDK", "?version <<add"),
    ("firefly", "?id <add"),
    (
        "lido-oracle",
        "<add?chunker=size-262144&hash=sha2-256&cid-version=0&trickle=false&raw-leaves=false pin/add?arg={last}
         cat?arg={file}",
    ),
    ("sw-utils", "<add?cid-version=1 pin/add?arg={last} pin/rm?arg={last} !pin/rm?arg={last} ?repo/gc cat?arg={file}"),
    (
        "stargz-snapshotter",
        "<add?cid-version=1&pin=true files/stat?arg=/ipfs/{file} cat?arg={file}&offset=262000&length=500",
    ),
    (
        "bacalhau",
        "!block/get?arg={file}&offline=true block/get?arg={file} block/get?arg={file}&offline=true
         dag/resolve?arg=/ipfs/{folder}/a files/stat?arg=/ipfs/{folder} ls?arg={folder}&stream=true cat?arg={folder}/a",
    ),
    (
        "podcastnode",
        "?diag/sys ?swarm/peers <add?w=true pin/add?arg={folder} ls?arg={folder}&offline=true pin/rm?arg={folder}
         ?repo/stat?size-only=true",
    ),
    (
        "pyaleph",
        "dag/get?arg={folder} block/stat?arg={file} ?pin/add?arg={file}&progress=true cat?arg={file}&offline=true
         !pin/add?arg={absent}&timeout=500ms pin/ls?arg={absent} !cat?arg={absent}&timeout=500ms",
    ),
    (
        "Planet",
        "^key/import?arg=0A1B-CD !key/gen?arg=0A1B-CD key/rename?arg=0A1B-CD&arg=a%20b/c.d ^key/import?arg=other
         !key/rename?arg=other&arg=a%20b/c.d key/rename?arg=other&arg=a%20b/c.d&force=true key/rm?arg=a%20b/c.d
         !key/rm?arg=other !key/rm?arg=self",
    ),
    (
        "simplepage",
        "<block/put block/rm?arg={last} block/rm?arg={last} block/rm?arg={last}&force=true <add block/rm?arg={last}
         routing/provide?arg={absent}",
    ),
    (
        "IPFS Companion",
        "<add?pin=false&wrap-with-directory=true files/mkdir?arg=/imports/today&parents=true
         files/cp?arg=/ipfs/{last}/f&arg=/imports/today/f files/cp?arg=/ipfs/{file}&arg=/imports/today/foreign
         files/stat?arg=/imports/today&hash=true",
    ),
    (
        "Distributed Press",
        "<<add?pin=false&cid-version=1 files/rm?arg=/press/site&recursive=true
         files/cp?arg=/ipfs/{last}&arg=/press/site&parents=true&flush=true&cid-version=1 files/stat?arg=/press/site
         files/rm?arg=/press/site&recursive=true !files/stat?arg=/press/site",
    ),
    (
        "ipfs-sync",
        "<add?pin=false&quieter=true files/mkdir?arg=/ipfs-sync/a&parents=true files/rm?arg=/ipfs-sync/a/f&force=true
         files/cp?arg=/ipfs/{last}&arg=/ipfs-sync/a/f files/rm?arg=/ipfs-sync/a/f&force=true
         files/cp?arg=/ipfs/{file}&arg=/ipfs-sync/a/f files/stat?hash=true&arg=/ipfs-sync/a",
    ),
    (
        "SimplePage",
        "!files/stat?arg=/spg files/mkdir?arg=/spg&parents=true <files/write?arg=/spg/a/b&create=true&truncate=true&parents=true
         files/read?arg=/spg/a/b files/ls?arg=/spg/a files/rm?arg=/spg/a/b
         files/cp?arg=/ipfs/{folder}&arg=/spg/c/d&parents=true files/stat?arg=/spg",
    ),
    (
        "the Files page of the web UI",
        "<add?pin=false files/cp?arg=/ipfs/{last}&arg=/upload files/mkdir?arg=/new&parents=true files/mv?arg=/upload&arg=/new/f
         files/stat?arg=/new files/rm?arg=/new&recursive=true",
    ),
    ("the image of Kubo", "?dag/stat?arg=/ipfs/QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn"),
    (
        "paths",
        "?version/ cat?arg=/ipfs/{folder}//x/../a resolve?arg=/ipld/{folder} refs?arg={folder}/ ls?arg=/ipfs/{folder}/.
         cat?arg=/ipld/{folder}/Links/0/Hash dag/get?arg=/ipld/{folder}/Links/0/Name dag/export?arg={absent}&offline=true",
    ),
];

/// Starts a Kubo, and returns the settings with which a peer finds it for every CID.
async fn provider() -> (KuboNode, Overrides) {
    let node = KuboNode::start(None, &[], None).await;
    let address = node.address().await.split("/p2p/").next().unwrap().to_owned();
    let record = json!({"Schema": "peer", "ID": node.id, "Addrs": [address], "Protocols": ["transport-bitswap"]});
    let router =
        router::serve("application/json", move |_| Some(json!({"Providers": [record]}).to_string().into())).await;
    let settings = vec![
        ("ipfs.routers", json!([router])),
        ("ipfs.allow_private_providers", json!(true)),
        ("ipfs.embedded.network", json!("fetch")),
        ("ipfs.embedded.bootstrap", json!([])),
    ];
    (node, settings)
}

fn status(reply: &Reply) -> String {
    reply.status.to_string()
}

fn message(reply: &Reply) -> String {
    format!("{} {}", reply.status, reply.json()["Message"])
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_get_the_answers_of_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (other, settings) = provider().await;
    let (kubo, cluster) = (daemon::start(), as_kubo::start(settings).await);
    let mut pair = Pair::of_rpc(&kubo, &cluster).await;
    pair.call(&format!("swarm/connect?arg={}", other.address().await)).await;

    for (seed, (application, calls)) in (0..).zip(REQUESTS) {
        let file = other.add(&content::bytes(seed, 300_000)).await;
        let files = tempfile::tempdir().unwrap();
        std::fs::write(files.path().join("a"), format!("foreign to {application}")).unwrap();
        let calls = calls.replace("{file}", &file).replace("{folder}", &other.add_path(files.path()).await);
        let mut last = String::new();
        for call in calls.replace("{absent}", &content::absent_cid(seed).to_string()).split_whitespace() {
            let (mark, call) = call.split_at(call.find(char::is_alphabetic).unwrap());
            let call = call.replace("{last}", &last);
            let request = Request::new("POST", &format!("/api/v0/{call}"));
            let data = application.as_bytes();
            match mark {
                "<" => last = pair.change(&call, &[Part::file("f", data)]).await,
                "<<" => last = pair.change(&call, &[Part::file("top%2Fsub%2Ff", data)]).await,
                "^" => drop(pair.change(&call, &[Part::file("key", &key::generate().unwrap())]).await),
                "!" => drop(pair.compare(&request, message).await),
                "?" => assert_eq!(pair.compare(&request, status).await.status, 200, "{call}"),
                _ => drop(pair.compare(&request, answer).await),
            }
        }
    }

    // git-ipfs-remote-bridge and IPFS Companion
    let key = key::generate().unwrap();
    pair.change("key/import?arg=remote", &[Part::file("key", &key)]).await;
    let root = pair.change("add", &[folder("top"), Part::file("top%2FHEAD", b"main")]).await;
    pair.call(&format!("name/publish?arg={root}&key=remote&allow-offline=true&offline=true")).await;
    for (call, rest) in [("cat", "/HEAD"), ("ls", ""), ("resolve", "&recursive=false"), ("pin/add", "/HEAD")] {
        pair.call(&format!("{call}?offline=true&arg=/ipns/{}{rest}", key::id(&key).unwrap())).await;
    }
    pair.finish();

    let peers = Rpc(&cluster, ANN).ok("swarm/peers?identify=true").await.json();
    assert!(peers["Peers"][0]["Identify"]["AgentVersion"].as_str().unwrap().starts_with("kubo/"), "{peers}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_fetched_is_read_from_the_cache_until_it_is_purged() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (mut other, settings) = provider().await;
    let cluster = as_kubo::start(settings).await;
    let rpc = Rpc(&cluster, ANN);
    let data = content::bytes(1, 1_000_000);
    let cid = other.add(&data).await;
    let gateway = cluster.port(0, "ipfs.gateway");
    assert!(Request::line(&format!("GET /ipfs/{cid}")).send(&gateway).await.unwrap().body == data);
    other.kill().await;

    assert!(rpc.ok(&format!("cat?arg={cid}")).await.body == data);
    assert_eq!(rpc.ok("repo/stat").await.json()["RepoSize"], 0);
    rpc.ok(&format!("pin/add?arg={cid}")).await;
    cluster.ctl_prints(0, &["pin", "rm", "--purge", &cid]).await;
    eventually("the purge", || async { (!rpc.has(&cid).await).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_peer_names_the_setting_and_waits_only_for_pins() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (other, settings) = provider().await;
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let rpc = Rpc(&cluster, ANN);
    let data = content::bytes(2, 5_000_000);
    let cid = other.add(&data).await;
    assert!(rpc.call(&format!("cat?arg={cid}")).await.text().contains("api.ipfsproxy.content"));

    rpc.ok(&format!("pin/add?arg={cid}")).await;
    assert!(rpc.ok(&format!("cat?arg={cid}")).await.body == data);
}
