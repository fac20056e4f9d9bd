//! Tests the Pinning Service API with several users, with the official compliance checker, and with `ipfs pin remote`.

use std::collections::BTreeSet;
use std::process::Stdio;

use ctl::local::cluster::Ipfs;
use pinfold_common::security::tls::ServiceKind;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::skip;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::{TIMEOUT, TestCluster};
use pinfold_tests::content::{absent_cid, identity_cid};
use pinfold_tests::needs::{Need, are_met, npm_package};
use serde_json::{Value, json};

use crate::kubo::daemon;
use crate::users::{ANN, BOB, EVE, as_ann, ctl, start};

const STATUSES: [&str; 4] = ["queued", "pinning", "pinned", "failed"];
const EVERY_STATUS: &str = "status=queued,pinning,pinned,failed";

/// The address of a peer's Pinning Service API.
fn address(cluster: &TestCluster, at: usize) -> String {
    cluster.port(at, "api.pinsvcapi")
}

async fn send(cluster: &TestCluster, at: usize, line: &str, user: &str, body: Option<Value>) -> Reply {
    let request = Request::line(line).header("Authorization", user);
    let request = match body {
        Some(body) => request.body("application/json", body.to_string()),
        None => request,
    };
    request.send(&address(cluster, at)).await.unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Creates a pin object. If `path` names an existing one, replaces it. Returns the request ID.
async fn add(cluster: &TestCluster, at: usize, path: &str, user: &str, cid: &str, name: &str) -> String {
    let body = json!({"cid": cid, "name": name, "meta": {"app": "test"}});
    let reply = send(cluster, at, &format!("POST {path}"), user, Some(body)).await;
    assert_eq!(reply.status, 202, "{}", reply.text());
    let status = reply.json();
    assert_eq!((&status["pin"]["cid"], &status["pin"]["name"]), (&json!(cid), &json!(name)));
    assert!(!status["delegates"].as_array().unwrap().is_empty());
    status["requestid"].as_str().unwrap().to_owned()
}

async fn list(cluster: &TestCluster, at: usize, query: &str, user: &str) -> (u64, Vec<Value>) {
    let reply = send(cluster, at, &format!("GET /pins?{query}"), user, None).await;
    assert_eq!(reply.status, 200, "{query}: {}", reply.text());
    let list = reply.json();
    (list["count"].as_u64().unwrap(), list["results"].as_array().unwrap().clone())
}

async fn status_code(cluster: &TestCluster, at: usize, line: &str, user: &str) -> u16 {
    send(cluster, at, line, user, None).await.status
}

/// Whether the CID is in the pinset.
async fn is_pinned(cluster: &TestCluster, at: usize, cid: &str) -> bool {
    let request = Request::line(&format!("GET /allocations/{cid}?consistent=true")).header("Authorization", ANN);
    request.send(&cluster.peer(at).api).await.unwrap().status == 200
}

async fn over_rest(cluster: &TestCluster, line: &str, user: &str) -> u16 {
    Request::line(line).header("Authorization", user).send(&cluster.peer(0).api).await.unwrap().status
}

// guarantees: L3
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_stays_until_its_last_object_and_its_last_owner_are_gone() {
    let cluster = start(3).await;
    let (first, second) = (identity_cid("first").to_string(), identity_cid("second").to_string());
    let bobs = add(&cluster, 0, "/pins", BOB, &first, "bob's").await;
    let eves = add(&cluster, 1, "/pins", EVE, &first, "eve's").await;
    let again = add(&cluster, 2, "/pins", BOB, &first, "bob's").await;
    assert_eq!(BTreeSet::from([&bobs, &eves, &again]).len(), 3, "each request is an object of its own");

    // Users can see and change only their own pin objects. An administrator can see all of them.
    for (user, expected) in [(BOB, 2), (EVE, 1), (ANN, 3)] {
        eventually("the objects of a user", || async {
            let (count, results) = list(&cluster, 2, EVERY_STATUS, user).await;
            (count == expected && results.len() as u64 == expected).then_some(())
        })
        .await;
    }
    assert_eq!(status_code(&cluster, 0, &format!("GET /pins/{bobs}"), EVE).await, 404);
    assert_eq!(status_code(&cluster, 0, &format!("DELETE /pins/{bobs}"), EVE).await, 404);
    assert_eq!(status_code(&cluster, 0, &format!("GET /pins/{eves}"), ANN).await, 200);

    // If a user also pins the CID over REST, unpinning it over REST must not remove the pin objects.
    let rest = format!("/pins/{first}?replication-min=1&replication-max=1");
    assert_eq!(over_rest(&cluster, &format!("POST {rest}"), BOB).await, 200);
    for id in [&bobs, &again] {
        assert_eq!(status_code(&cluster, 1, &format!("DELETE /pins/{id}"), BOB).await, 202);
    }
    assert_eq!(status_code(&cluster, 1, &format!("DELETE /pins/{bobs}"), BOB).await, 404);
    assert_eq!(over_rest(&cluster, &format!("DELETE {rest}"), BOB).await, 200);
    assert!(is_pinned(&cluster, 0, &first).await, "Eve's object needs it");
    assert_eq!(over_rest(&cluster, &format!("DELETE {rest}"), ANN).await, 403, "it belongs to objects only");

    // Replacing a pin object also removes the old pin once the new one is complete, because nothing else needs it.
    let replaced = add(&cluster, 0, &format!("/pins/{eves}"), EVE, &second, "new").await;
    assert_ne!(replaced, eves);
    eventually("all peers know that the object was replaced", || async {
        (status_code(&cluster, 2, &format!("GET /pins/{eves}"), EVE).await == 404).then_some(())
    })
    .await;
    eventually("the old pin is removed", || async { (!is_pinned(&cluster, 2, &first).await).then_some(()) }).await;
    assert!(is_pinned(&cluster, 2, &second).await);
    let body = json!({"cid": first});
    let stale = send(&cluster, 1, &format!("POST /pins/{eves}"), EVE, Some(body)).await;
    assert!(stale.status == 404 && !is_pinned(&cluster, 1, &first).await, "{}", stale.text());
    let same = add(&cluster, 1, &format!("/pins/{replaced}"), EVE, &second, "renamed").await;
    assert!(is_pinned(&cluster, 1, &second).await, "replacing a CID by itself keeps it");
    // If the first response was lost, a retry with the same key gets it again, even from another peer.
    for at in [0, 2] {
        let remove = Request::line(&format!("DELETE /pins/{same}")).header("Authorization", EVE);
        let reply = remove.header("Idempotency-Key", "once").send(&address(&cluster, at)).await.unwrap();
        assert_eq!(reply.status, 202, "{}", reply.text());
    }
    assert!(!is_pinned(&cluster, 0, &second).await);
}

// guarantees: L4
#[tokio::test(flavor = "multi_thread")]
async fn objects_are_listed_page_by_page_also_after_a_failure_and_a_restart() {
    let cluster = start(3).await;
    let mut ids = Vec::new();
    for number in 0..12 {
        let cid = identity_cid(&format!("listed {number}")).to_string();
        ids.push(add(&cluster, number % 3, "/pins", BOB, &cid, &format!("Photo {number}")).await);
    }
    let stuck = absent_cid(7).to_string();
    ids.push(add(&cluster, 0, "/pins", BOB, &stuck, "nobody has it").await);
    ids.reverse();

    // Requests one page after the other until a page contains all remaining results, as Kubo does.
    let pages = async |at: usize, filter: &str| {
        let (mut found, mut before) = (Vec::new(), String::new());
        loop {
            let (count, page) = list(&cluster, at, &format!("{filter}&limit=5{before}"), BOB).await;
            found.extend(page.iter().map(|status| status["requestid"].as_str().unwrap().to_owned()));
            if count == page.len() as u64 {
                return found;
            }
            before = format!("&before={}", page.last().unwrap()["created"].as_str().unwrap());
        }
    };
    assert_eq!(pages(0, EVERY_STATUS).await, ids);
    eventually("12 pinned objects", || async { (pages(0, "status=pinned").await == ids[1..]).then_some(()) }).await;
    for (filter, expected) in [
        ("name=Photo%203", 1),
        ("name=photo%203", 0),
        ("name=photo%203&match=iexact", 1),
        ("name=hoto%201&match=partial", 3),
        ("name=OTO&match=partial", 0),
        ("name=OTO&match=ipartial", 12),
        ("name=o&match=ipartial", 13),
        (format!("cid={stuck}").as_str(), 1),
        (format!("cid={stuck}&status=pinned").as_str(), 0),
        ("meta=%7B%22app%22:%22test%22%7D", 13),
        ("meta=%7B%22app%22:%22other%22%7D", 0),
        ("name=Photo%203&meta=%7B%22app%22:%22test%22%7D&status=pinned", 1),
        ("status=queued,pinning,failed", 1),
    ] {
        let (count, results) = list(&cluster, 1, &format!("{filter}&limit=20"), BOB).await;
        assert_eq!((count, results.len()), (expected, expected as usize), "{filter}");
    }
    let waiting = send(&cluster, 1, &format!("GET /pins/{}", ids[0]), BOB, None).await.json();
    assert!(waiting["info"]["status_details"].is_string(), "{waiting}");

    // Even if the peers that hold a pin do not respond, a search must find the pin object by the status that the API
    // shows for it.
    let holders = [1, 2].map(|at| cluster.peer(at).peer_id.to_string()).join(",");
    let pin = format!("/pins/{}", identity_cid("out of reach"));
    let options = format!("replication=2&user-allocations={holders}");
    assert_eq!(over_rest(&cluster, &format!("POST {pin}?{options}"), BOB).await, 200);
    let lost = add(&cluster, 0, "/pins", BOB, pin.trim_start_matches("/pins/"), "out of reach").await;
    for at in [1, 2] {
        cluster.peer(at).service(ServiceKind::Connector).unwrap().kill().await;
    }
    eventually("the object is queued, and found by no other status", || async {
        let shown = send(&cluster, 0, &format!("GET /pins/{lost}"), BOB, None).await.json()["status"].clone();
        for status in STATUSES {
            let is_found = pages(0, &format!("status={status}")).await.contains(&lost);
            if is_found != (shown == status) {
                return None;
            }
        }
        (shown == "queued").then_some(())
    })
    .await;
    assert_eq!(status_code(&cluster, 0, &format!("DELETE /pins/{lost}"), BOB).await, 202);
    assert_eq!(over_rest(&cluster, &format!("DELETE {pin}"), BOB).await, 200);
    for at in [1, 2] {
        cluster.peer(at).service(ServiceKind::Connector).unwrap().resume().await;
        cluster.peer(at).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    }
    eventually("the same list", || async { (pages(0, "status=pinned").await == ids[1..]).then_some(()) }).await;

    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.peer(leader).kill().await;
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    assert_eq!(pages(others[0], EVERY_STATUS).await, ids, "reads need no leader");
    cluster.leader(&others).await;
    let removed = ids.remove(0);
    eventually("an object is removed by the next leader", || async {
        let status = status_code(&cluster, others[1], &format!("DELETE /pins/{removed}"), BOB).await;
        (status == 202 || status == 404).then_some(())
    })
    .await;
    eventually("all pins are complete without the failed peer", || async {
        (pages(others[1], "status=pinned").await == ids).then_some(())
    })
    .await;
    cluster.peer(leader).resume().await;
    eventually("the restarted peer has the same objects", || async {
        let reply = Request::line("GET /health").send(&address(&cluster, leader)).await.ok()?;
        (reply.status == 204 && status_code(&cluster, leader, "GET /pins", BOB).await == 200).then_some(())
    })
    .await;
    eventually("the same list", || async { (pages(leader, EVERY_STATUS).await == ids).then_some(()) }).await;
}

// guarantees: L1
#[tokio::test(flavor = "multi_thread")]
async fn the_compliance_checker_accepts_the_api() {
    if !are_met(&[Need::PinningCompliance]) {
        return;
    }
    // This package comes from the authors of the checker, and contains the official description of the API.
    let Some(package) = npm_package("mock-ipfs-pinning-service") else {
        return skip::lacks("mock-ipfs-pinning-service (npm)");
    };
    let cluster = start(1).await;
    let token = as_ann(&cluster, 0, &["token", "create", "--role", "pin"], "").await;
    let mut checker = tokio::process::Command::new("pinning-service-compliance");
    checker.args(["-s", &format!("http://{}", address(&cluster, 0)), token.trim()]);
    checker.env("NODE_OPTIONS", concat!("--require \"", env!("CARGO_MANIFEST_DIR"), "/e2e/local_specification.cjs\""));
    checker.env("PINNING_SPECIFICATION", package.join("api/oas-doc.yaml"));
    let output = tokio::time::timeout(TIMEOUT, checker.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.unwrap().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("(9/9 successful)"), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

/// A Kubo node outside of the cluster adds a file, and uses the cluster as a remote pinning service to pin it.
// guarantees: L2
#[tokio::test(flavor = "multi_thread")]
async fn kubo_uses_a_cluster_as_its_remote_pinning_service() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = TestCluster::start_with(1, Ipfs::StartKubo, Vec::new()).await;
    ctl(&cluster, 0, &["user", "add", "ann"], "ann-password\n").await;
    let token = eventually("a token", || async {
        let arguments = ["--basic-auth", "ann:ann-password", "token", "create", "--role", "pin"];
        let (code, out, _) = cluster.run_ctl(0, &arguments).await;
        (code == 0).then(|| out.trim().to_owned())
    })
    .await;
    let client = tokio::task::spawn_blocking(daemon::start).await.unwrap();
    let run = async |arguments: &[&str]| {
        let mut command = tokio::process::Command::new("ipfs");
        command.args(arguments).env("IPFS_PATH", client.folder.path()).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "ipfs {arguments:?}: {error}\n{}", cluster.logs());
        String::from_utf8(output.stdout).unwrap()
    };
    let remote =
        async |arguments: &[&str]| run(&[&["pin", "remote"], arguments, &["--service=pinfold"]].concat()).await;
    let file = client.folder.path().join("file");
    std::fs::write(&file, "from my own node").unwrap();
    let cid = run(&["add", "--quiet", "--cid-version=1", file.to_str().unwrap()]).await.trim().to_owned();

    let endpoint = format!("http://{}", address(&cluster, 0));
    run(&["pin", "remote", "service", "add", "pinfold", &endpoint, &token]).await;
    let added = remote(&["add", "--name=mine", &cid]).await;
    assert!(added.contains("pinned") && added.contains(&cid), "{added}");
    let stuck = absent_cid(3).to_string();
    remote(&["add", "--name=stuck", "--background", &stuck]).await;

    assert_eq!(remote(&["ls"]).await, format!("{cid}\tpinned\tmine\n"));
    assert_eq!(remote(&["ls", "--name=mine"]).await, format!("{cid}\tpinned\tmine\n"));
    assert_eq!(remote(&["ls", "--name=other"]).await, "");
    let unfinished = remote(&["ls", "--status=queued,pinning", &format!("--cid={stuck}")]).await;
    assert!(unfinished.contains(&stuck) && unfinished.lines().count() == 1, "{unfinished}");
    let counts = run(&["pin", "remote", "service", "ls", "--stat"]).await;
    assert!(counts.contains("pinfold"), "{counts}");

    remote(&["rm", "--name=mine"]).await;
    assert_eq!(remote(&["ls"]).await, "");
    remote(&["rm", "--status=queued,pinning,failed", "--force"]).await;
    assert_eq!(remote(&["ls", "--status=queued,pinning,pinned,failed"]).await, "");
    assert!(!is_pinned(&cluster, 0, &cid).await && !is_pinned(&cluster, 0, &stuck).await);
}
