//! Tests searches for pins, and the events that report changes of pins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pinfold_common::formats::json::PinJson;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_test_http::{Client, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::{POLL_INTERVAL, TIMEOUT, TestCluster};
use pinfold_tests::{content, needs, pins};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

const PINS: usize = 300;
const SCHEMATHESIS_TIMEOUT: Duration = Duration::from_secs(1200);

/// Requests all pages of a search, and returns the names of the pins.
async fn search(cluster: &TestCluster, at: usize, conditions: &str) -> Vec<String> {
    let (mut names, mut after) = (Vec::new(), String::new());
    loop {
        let reply = cluster.rest(at).get(&format!("/search?limit=40&{conditions}&after={after}")).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        let page = reply.json();
        names.extend(page["pins"].as_array().unwrap().iter().map(|pin| pin["name"].as_str().unwrap().to_owned()));
        match page["next"].as_str() {
            Some(next) => after = next.to_owned(),
            None => return names,
        }
    }
}

/// Waits until a search returns this number of pins, and returns their names.
async fn found(cluster: &TestCluster, at: usize, conditions: &str, count: usize) -> Vec<String> {
    eventually(&format!("{count} pins with {conditions}"), || async {
        Some(search(cluster, at, conditions).await).filter(|names| progress(names.len()) == count)
    })
    .await
}

// guarantees: N1, N3
#[tokio::test(flavor = "multi_thread")]
async fn pins_are_found_by_every_condition_while_others_change() {
    let cluster = Arc::new(TestCluster::start(3).await);
    pins::pin_all(cluster.pins(0), (0..PINS).map(|number| pins::request("Report", number, (2, 2))).collect()).await;
    let special = content::identity_cid("special").to_string();
    let pin = format!("/pins/{special}?name=Special%20%26%20rare&meta-team=web&replication=-1&wait=60s");
    let key = |path: &str, key: &str| Request::new("POST", path).header("Idempotency-Key", key);
    let first = key(&pin, "once").send(&cluster.peer(0).api).await.unwrap();
    assert_eq!(first.status, 200, "pinned within the time: {}", first.text());
    assert!(cluster.rest(1).status(&special).await.peer_map.values().all(|peer| peer.status == "pinned"));

    let stop = Arc::new(AtomicBool::new(false));
    let noise = tokio::spawn({
        let (cluster, stop) = (cluster.clone(), stop.clone());
        async move {
            for number in 0.. {
                let cid = content::identity_cid(&format!("noise {number}"));
                assert_eq!(cluster.rest(1).post(&format!("/pins/{cid}?name=noise")).await.status, 200);
                assert_eq!(cluster.rest(2).delete(&format!("/pins/{cid}")).await.status, 200);
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        }
    });
    let mut expected: Vec<String> = (0..PINS).map(|number| format!("Report {number}")).collect();
    expected.sort();
    for at in 0..3 {
        let mut names = found(&cluster, at, "name-prefix=Report", PINS).await;
        names.sort();
        assert_eq!(names, expected, "each pin is listed once");
        found(&cluster, at, "name-contains=report%2029", 11).await;
        assert_eq!(found(&cluster, at, "name=Special%20%26%20rare", 1).await, ["Special & rare"]);
        assert_eq!(found(&cluster, at, "meta-team=web&status=pinned", 1).await, ["Special & rare"]);
        found(&cluster, at, "name-prefix=Report&status=pinned", PINS).await;
        found(&cluster, at, "name-prefix=Report&status=error", 0).await;
        found(&cluster, at, "name-prefix=Report&until=2001-01-01T00:00:00Z", 0).await;
        found(&cluster, at, "name-prefix=Report&since=2001-01-01T00:00:00Z", PINS).await;
    }
    let peer = cluster.peer(2).peer_id.to_string();
    let pins = cluster.rest(0).allocations().await;
    let on_peer = |pin: &&PinJson| {
        pin.name.starts_with("Report") && pin.allocations.iter().flatten().any(|holder| *holder == peer)
    };
    let on_peer = pins.values().filter(on_peer).count();
    found(&cluster, 0, &format!("name-prefix=Report&status=pinned&peer={peer}"), on_peer).await;
    stop.store(true, Ordering::Relaxed);
    noise.await.unwrap();
    cluster.settle().await;

    let listed = cluster.ctl_prints(1, &["pin", "ls", "--name-contains", "RARE", "--status", "pinned"]).await;
    assert!(listed.lines().count() == 1 && listed.contains(&special), "{listed}");

    // A request that is repeated with the same key must get the same answer as before, even if the pin has changed
    // since then.
    assert_eq!(cluster.rest(1).post(&format!("/pins/{special}?name=other")).await.status, 200);
    let again = key(&pin, "once").send(&cluster.peer(2).api).await.unwrap();
    assert_eq!((again.status, &again.json()["name"]), (200, &first.json()["name"]));
    let current = cluster.rest(0).get(&format!("/allocations/{special}?consistent=true")).await.json();
    assert_eq!(current["name"], "other");
    // Nobody has this content.
    let missing = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy";
    assert_eq!(cluster.rest(0).post(&format!("/pins/{missing}?wait=100ms")).await.status, 202);
    assert_eq!(cluster.rest(0).delete(&format!("/pins/{missing}?wait=60s")).await.status, 200);
    assert_eq!(cluster.rest(0).post(&format!("/pins/{missing}?wait=soon")).await.status, 400);

    // If a peer does not respond, its pins have the status `cluster_error`.
    cluster.peer(2).service(ServiceKind::Connector).unwrap().kill().await;
    found(&cluster, 0, "name-prefix=Report&status=cluster_error", on_peer).await;
    // Events show the last status of these pins.
    let mut mirror = Mirror { last_id: "0".to_owned(), ..Mirror::default() };
    mirror.catch_up(&cluster, 0).await;
    // The unpin is not complete, because the peer that does not respond may still have a copy.
    assert_eq!(cluster.rest(0).delete(&format!("/pins/{special}?wait=1s")).await.status, 202);
}

/// A copy of the pinset that is built only from events.
#[derive(Default)]
struct Mirror {
    /// The pins by CID.
    pins: BTreeMap<String, Value>,
    last_id: String,
}

impl Mirror {
    fn apply(&mut self, (id, kind, data): (String, String, Value)) {
        let pin = &data["pin"];
        match kind.as_str() {
            "pin" | "status" => drop(self.pins.insert(pin["cid"].as_str().unwrap().to_owned(), pin.clone())),
            "unpin" => drop(self.pins.remove(pin["cid"].as_str().unwrap())),
            "reset" if self.last_id == "0" => {}
            "" => {}
            other => panic!("{other} {data}"),
        }
        self.last_id = id;
    }

    /// Receives events until this client knows all pins of the cluster, and that all their copies are pinned.
    async fn catch_up(&mut self, cluster: &TestCluster, at: usize) {
        let mut events = Events::follow(&cluster.peer(at).api, &self.last_id);
        let listed = cluster.rest(at).get("/allocations?consistent=true").await.lines::<PinJson>();
        let expected: BTreeSet<String> = listed.into_iter().filter_map(|pin| pin.cid).collect();
        let caught_up = async {
            loop {
                if self.pins.keys().eq(&expected) && self.pins.values().all(is_complete) {
                    return;
                }
                match events.received.recv().await {
                    Some(event) => self.apply(event),
                    // The gateway closes the stream if its index is not open yet. Connect again, as every client must
                    // do.
                    None => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                        events = Events::follow(&cluster.peer(at).api, &self.last_id);
                    }
                }
            }
        };
        if tokio::time::timeout(TIMEOUT, caught_up).await.is_err() {
            let missing: Vec<_> = expected.iter().filter(|cid| !self.pins.contains_key(*cid)).collect();
            let wrong = self.pins.iter().filter(|(cid, pin)| !expected.contains(*cid) || !is_complete(pin));
            panic!("no events for {missing:?}, and outdated ones for {:?}", wrong.collect::<Vec<_>>());
        }
    }
}

/// Whether a pin has at least two copies, and all of them are pinned.
fn is_complete(pin: &Value) -> bool {
    let copies = pin["peer_map"].as_object().unwrap();
    copies.len() >= 2 && copies.values().all(|copy| copy["status"] == "pinned")
}

/// A connection to `/events`. Dropping the value closes it.
struct Events {
    /// ID, type and data of each event.
    received: mpsc::UnboundedReceiver<(String, String, Value)>,
    reading: JoinHandle<()>,
}

impl Drop for Events {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

impl Events {
    fn follow(api: &str, last_id: &str) -> Events {
        let (events, received) = mpsc::unbounded_channel();
        let client = Client::with_timeout(api, 2 * TIMEOUT);
        let request = match last_id {
            "" => Request::new("GET", "/events"),
            id => Request::new("GET", "/events").header("Last-Event-ID", id),
        };
        let reading = tokio::spawn(async move {
            let mut text = String::new();
            let read = |piece: &[u8]| {
                text.push_str(std::str::from_utf8(piece).expect("the test uses only ASCII"));
                while let Some((event, rest)) = text.split_once("\n\n") {
                    let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
                    let data = serde_json::from_str(field("data: ")).unwrap_or(Value::Null);
                    // Fails if the test has ended.
                    let _ = events.send((field("id: ").to_owned(), field("event: ").to_owned(), data));
                    text = rest.to_owned();
                }
            };
            // The request ends when the gateway is stopped.
            let _ = client.send_and_read(&request, read).await;
        });
        Events { received, reading }
    }
}

async fn change(cluster: &TestCluster, at: usize, label: &str) {
    let requests: Vec<_> = (0..20).map(|number| pins::request(label, number, (2, 2))).collect();
    let removed: Vec<Vec<u8>> = requests.iter().take(5).map(|request| request.cid.clone()).collect();
    pins::pin_all(cluster.pins(at), requests).await;
    for cid in removed {
        cluster.pins(at).unpin(api::UnpinRequest { cid, request_key: Vec::new(), purge: false }).await.unwrap();
    }
}

// guarantees: N2
#[tokio::test(flavor = "multi_thread")]
async fn events_arrive_without_a_gap_over_reconnects_restarts_and_a_new_leader() {
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut mirror = Mirror::default();
    // The first event contains only the current position.
    let position = eventually("the index is open", || async {
        let mut events = Events::follow(&cluster.peer(at).api, "");
        events.received.recv().await
    });
    mirror.apply(position.await);
    change(&cluster, other, "while disconnected").await;
    mirror.catch_up(&cluster, at).await;

    let gateway = cluster.peer(at).service(ServiceKind::Gateway).unwrap();
    gateway.kill().await;
    change(&cluster, other, "without a gateway").await;
    gateway.resume().await;
    cluster.peer(at).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    mirror.catch_up(&cluster, at).await;

    let consensus = cluster.peer(leader).service(ServiceKind::Consensus).unwrap();
    consensus.kill().await;
    cluster.leader(&[at, other]).await;
    change(&cluster, other, "with a new leader").await;
    consensus.resume().await;
    cluster.peer(at).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    mirror.catch_up(&cluster, at).await;

    // Restart all services of the peer, so that they lose everything that is not on disk.
    cluster.peer(at).stop().await;
    change(&cluster, other, "during a restart").await;
    cluster.peer(at).resume().await;
    cluster.peer(at).wait_ready(TIMEOUT, |_| {}).await.unwrap();
    mirror.catch_up(&cluster, at).await;
    assert_eq!(mirror.pins.len(), 60);

    let mut watching = tokio::process::Command::new(TestCluster::ctl())
        .args(["--host", &cluster.peer(at).api, "--enc", "json", "watch", "--after", &mirror.last_id])
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    let cid = content::identity_cid("watched").to_string();
    cluster.rest(other).post(&format!("/pins/{cid}?name=watched")).await;
    let printed = async {
        loop {
            let line = lines.next_line().await.unwrap().expect("the command continues");
            let event: Value = serde_json::from_str(&line).unwrap();
            if event["pin"]["cid"] == json!(cid) {
                return event;
            }
        }
    };
    let event = tokio::time::timeout(TIMEOUT, printed).await.expect("an event");
    assert_eq!((&event["event"], &event["pin"]["name"]), (&json!("pin"), &json!("watched")));
}

/// Schemathesis generates thousands of requests from the OpenAPI descriptions.
// guarantees: N4
#[tokio::test(flavor = "multi_thread")]
async fn the_apis_give_no_answer_that_their_descriptions_lack() {
    if !needs::are_met(&[needs::Need::Schemathesis]) {
        return;
    }
    let cluster = TestCluster::start(1).await;
    for address in [cluster.peer(0).api.clone(), cluster.port(0, "api.pinsvcapi")] {
        let mut command = tokio::process::Command::new("schemathesis");
        command
            .args(["run", &format!("http://{address}/openapi.json")])
            .args(["--checks", "status_code_conformance,content_type_conformance,response_schema_conformance"])
            .args(["--phases", "examples,coverage,fuzzing", "--max-examples", "10", "--seed", "1"])
            // This stream has no end.
            .args(["--exclude-path", "/events"])
            .args(["--generation-database", "none", "--no-color"])
            .current_dir(&cluster.peer(0).folder)
            .kill_on_drop(true);
        let output = tokio::time::timeout(SCHEMATHESIS_TIMEOUT, command.output()).await.expect("it ends").unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(cluster.rest(0).get("/health").await.status, 204);
}
