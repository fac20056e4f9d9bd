//! Sends the same random calls `files/*` to Kubo and to a peer, and compares the answers and the trees.

use std::collections::BTreeMap;

use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::scope::seed;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use pinfold_tests::needs::{Need, are_met};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::differential::{Pair, answer, folder};
use crate::kubo::daemon;

const CALLS: usize = 400;
/// Number of calls after which the trees are compared.
const ROUND: usize = 20;

fn post(call: &str) -> Request {
    Request::new("POST", &format!("/api/v0/{call}"))
}

fn path(random: &mut StdRng) -> String {
    let depth = *[1, 1, 1, 2, 2, 3].choose(random).unwrap();
    (0..depth).map(|_| format!("/{}", ["a", "b", "c%20%C3%A4"].choose(random).unwrap())).collect()
}

/// `sources` are CIDs that both sides have. Without `writes`, both trees get the same CIDs.
fn random_call(random: &mut StdRng, sources: &[String], writes: bool) -> Request {
    let (first, second) = (path(random), path(random));
    let [one, two, three] = [0.5, 0.5, 0.8].map(|share| random.random_bool(share));
    match random.random_range(0..if writes { 12 } else { 9 }) {
        0 | 1 => post(&format!("files/mkdir?arg={first}&parents={one}")),
        2 | 3 => {
            let source = sources.choose(random).unwrap();
            post(&format!("files/cp?arg=/ipfs/{source}&arg={first}&force={one}"))
        }
        4 if !second.starts_with(&first) => post(&format!("files/cp?arg={first}&arg={second}")),
        // Kubo loses a folder that is moved into itself.
        5 | 6 if !second.starts_with(&first) && !first.starts_with(&second) => {
            post(&format!("files/mv?arg={first}&arg={second}"))
        }
        4..=7 => post(&format!("files/rm?arg={first}&recursive={one}&force={}", two && !three)),
        8 => post(&format!("files/read?arg={first}&offset={}&count=9", random.random_range(0..4))),
        _ => {
            let data = content::bytes(random.random(), *[1, 5, 100, 300_000].choose(random).unwrap());
            let offset = if two { 0 } else { random.random_range(0..200) };
            let call = format!("files/write?arg={first}&create={three}&truncate={one}&offset={offset}");
            post(&call).multipart(&[Part::file("data", &data)])
        }
    }
}

/// The content of each file. A folder has none.
async fn tree(api: &str) -> BTreeMap<String, Option<Vec<u8>>> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![String::new()]);
    while let Some(folder) = folders.pop() {
        let listing = post(&format!("files/ls?long=true&arg={folder}/")).send(api).await.unwrap().json();
        for entry in listing["Entries"].as_array().into_iter().flatten() {
            let path = format!("{folder}/{}", entry["Name"].as_str().unwrap().replace(" ä", "%20%C3%A4"));
            let mut data = None;
            if entry["Type"] == 1 {
                folders.push(path.clone());
            } else {
                data = Some(post(&format!("files/read?arg={path}")).send(api).await.unwrap().body);
            }
            found.insert(path, data);
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn random_calls_make_the_same_tree_as_in_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (kubo, cluster) = (daemon::start_with(&[], &["--offline"]), TestCluster::start(1).await);
    let mut pair = Pair::of_rpc(&kubo, &cluster).await;
    let sources = [
        pair.change("add", &[Part::file("f", b"small")]).await,
        pair.change("add?cid-version=1", &[Part::file("f", &content::bytes(1, 600_000))]).await,
        pair.change("add", &[folder("top"), Part::file("top%2Fa", b"inner"), folder("top%2Fb")]).await,
    ];

    let mut random = StdRng::seed_from_u64(seed());
    for round in 0..CALLS / ROUND {
        let writes = round >= CALLS / ROUND / 2;
        let calls: Vec<Request> = (0..ROUND).map(|_| random_call(&mut random, &sources, writes)).collect();
        for call in &calls {
            pair.compare(call, answer).await;
        }
        if !writes {
            pair.call("files/stat?arg=/").await;
        }
        let (theirs, own) = (tree(&pair.sides[0]).await, tree(&pair.sides[1]).await);
        let calls: Vec<&str> = calls.iter().map(|call| call.target.as_str()).collect();
        assert!(theirs == own, "seed {}: {:?} and {:?} after {calls:#?}", seed(), theirs.keys(), own.keys());
    }
    pair.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_have_the_words_of_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let (kubo, cluster) = (daemon::start_with(&[], &["--offline"]), TestCluster::start(1).await);
    let mut pair = Pair::of_rpc(&kubo, &cluster).await;
    let document = pair.change("dag/put?pin", &[Part::file("d", b"{}")]).await;
    pair.call("files/mkdir?arg=/d").await;
    pair.change("add?to-files=/f", &[Part::file("f", b"hello")]).await;
    pair.change("add?to-files=/d/", &[Part::file("one", b"1"), Part::file("two", b"2")]).await;
    let taken = post("add?to-files=/d/").multipart(&[Part::file("one", b"taken")]).send(&pair.sides[1]).await;
    assert!(taken.is_err(), "the response must break off");

    let words = |reply: &Reply| {
        let message = if reply.status == 200 { reply.text() } else { reply.json()["Message"].to_string() };
        format!("{} {message} {:?}", reply.status / 400, reply.trailer("x-stream-error").concat())
    };
    for call in "stat?arg=/x ls?arg=/x flush?arg=/x mv?arg=/x&arg=/y stat?arg=d mkdir?arg=/d mkdir?arg=/x/y
        cp?arg=/f&arg=/d cp?arg=/f&arg=/d&force=true cp?arg=/f&arg=/x/y cp?arg=/x&arg=/y cp?arg=/ipfs/{document}&arg=/y
        rm?arg=/x&arg=/d&arg=/ read?arg=/x read?arg=/d read?arg=/f&offset=9 cp?arg=/f&arg=/d/
        ls?arg=/d ls?arg=/d&long=true ls?arg=/f&long=true flush?arg=/d stat?arg=//d/../f"
        .split_whitespace()
    {
        pair.compare(&post(&format!("files/{}", call.replace("{document}", &document))), words).await;
    }
    pair.finish();
}
