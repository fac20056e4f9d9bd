//! Tests that the REST API is compatible with IPFS Cluster. `replay` repeats the recorded requests in
//! tests/testdata/original, and compares the answers. The submodules test behaviour that clients rely on.

mod authentication;
mod differences;
mod router;
mod sample;
mod semantics;
mod shape;

use ctl::local::cluster::Ipfs;
use pinfold_test_http::{Part, Reply, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::needs::{Need, are_met};
use serde_json::{Value, json};

use differences::Difference;
use sample::{Sample, documents};

/// Headers that clients rely on. They must have the recorded value, or be missing in both answers.
const HEADERS: &[&str] = &[
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "access-control-expose-headers",
    "access-control-max-age",
    "allow",
    "cache-control",
    "connection",
    "content-type",
    "location",
    "trailer",
    "vary",
    "www-authenticate",
    "x-chunked-output",
    "x-stream-output",
];

/// IDs of the peers in the recorded cluster. The IDs of this cluster's peers replace them in requests.
const RECORDED_PEERS: [&str; 3] = [
    "12D3KooWAcpmib1imaGHypvqejGB2HKybydMGdbyM82XcEXtvdDa",
    "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6",
    "12D3KooWPokSi2GTkSAVJLEv9Ue4M8Aw2t12uTG9QAi43HHZndX4",
];

/// A CID whose content does not exist.
const UNKNOWN_CONTENT: &str = "bafkreiaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Starts three peers that replicate all pins on every peer by default, like the recorded cluster.
async fn start_replicating_everywhere() -> TestCluster {
    start_replicating_everywhere_with(Ipfs::Embedded { gateways: Vec::new() }).await
}

async fn start_replicating_everywhere_with(ipfs: Ipfs) -> TestCluster {
    let everywhere = vec![("cluster.replication_factor_min", json!(-1)), ("cluster.replication_factor_max", json!(-1))];
    TestCluster::start_with(3, ipfs, everywhere).await
}

async fn send(cluster: &TestCluster, index: usize, request: &Request) -> Reply {
    let line = format!("{} {}", request.method, request.target);
    let reply = request.send(&cluster.peer(index).api).await.unwrap_or_else(|error| panic!("{line}: {error}"));
    // The API must never use these statuses in answers to the requests of these tests.
    assert!(![201, 202, 403, 409, 429].contains(&reply.status), "{line}: {} {}", reply.status, reply.text());
    reply
}

/// Sends a request such as `"GET /id"` to the first peer.
async fn ask(cluster: &TestCluster, line: &str) -> Reply {
    send(cluster, 0, &Request::line(line)).await
}

/// Returns the status and the message of an error.
fn code(reply: &Reply) -> (u16, Value) {
    (reply.status, reply.json()["message"].clone())
}

/// Compares status, headers, trailers, and the keys, types and messages in JSON.
#[tokio::test(flavor = "multi_thread")]
async fn answers_match_those_of_ipfs_cluster() {
    let cluster = start_replicating_everywhere().await;
    replay(&cluster, &[differences::DIFFERENCES, differences::EMBEDDED]).await;
}

/// Repeats the comparison with Kubo nodes, which the recorded cluster used.
#[tokio::test(flavor = "multi_thread")]
async fn answers_match_those_of_ipfs_cluster_with_kubo() {
    if !are_met(&[Need::Kubo]) {
        return;
    }
    let cluster = start_replicating_everywhere_with(Ipfs::StartKubo).await;
    replay(&cluster, &[differences::DIFFERENCES]).await;
}

async fn replay(cluster: &TestCluster, differences: &[&[Difference]]) {
    let samples = Sample::all();
    assert!(samples.len() >= 55, "only {} samples", samples.len());
    let differences: Vec<&Difference> = differences.iter().flat_map(|table| table.iter()).collect();
    let mut mismatches = Vec::new();
    for mut sample in samples {
        let intended: Vec<_> = differences.iter().filter(|one| one.samples.contains(&sample.name.as_str())).collect();
        intended.iter().for_each(|difference| (difference.correct)(&mut sample));
        prepare(cluster, sample.number()).await;
        let request = with_own_peer_ids(cluster, &sample.request);
        let mut reply = send(cluster, 0, &request).await;
        intended.iter().for_each(|difference| (difference.adapt)(&mut reply));
        let mut found = Vec::new();
        compare(&sample, &reply, &mut found);
        if !found.is_empty() {
            let reasons: Vec<&str> = intended.iter().map(|difference| difference.why).collect();
            mismatches.push(format!(
                "{}: {} {}\n    {}\n    answer: {} {}\n    expected differences: {reasons:?}",
                sample.name,
                request.method,
                request.target,
                found.join("\n    "),
                reply.status,
                reply.text()
            ));
        }
    }
    assert!(mismatches.is_empty(), "{} samples differ:\n{}", mismatches.len(), mismatches.join("\n"));
}

/// The answers to some requests depend on earlier events. Before such a request, brings the cluster into the state that
/// the recorded cluster had at this point.
async fn prepare(cluster: &TestCluster, number: u32) {
    match number {
        // Wait for the first pings and metrics.
        1 => {
            eventually("metrics of all three peers", || async {
                let names: Vec<String> = ask(cluster, "GET /monitor/metrics").await.parse();
                let reply = ask(cluster, "GET /monitor/metrics/freespace").await;
                (progress(names.len()) >= 4 && progress(reply.json().as_array()?.len()) == 3).then_some(())
            })
            .await;
        }
        // Wait until all existing content is pinned, because this was the case in the recording. The IDs of the IPFS
        // nodes come from a cache, which may be older than the first pings.
        17 => {
            eventually("all existing content is pinned, and the missing content was tried", || async {
                let reply = ask(cluster, "GET /pins").await;
                let settled = documents(&reply).iter().all(|document| {
                    let wanted: &[&str] = match document["cid"] == UNKNOWN_CONTENT {
                        true => &["pinning", "pin_error", "remote"],
                        false => &["pinned", "remote"],
                    };
                    let mut peers = document["peer_map"].as_object().into_iter().flat_map(|peers| peers.values());
                    peers.all(|peer| {
                        peer["ipfs_peer_id"].is_string() && wanted.iter().any(|wanted| peer["status"] == *wanted)
                    })
                });
                settled.then_some(())
            })
            .await;
        }
        // The next request retries all failed pins. IPFS Cluster had none when its responses were recorded, so remove
        // the one that exists here.
        32 => assert_eq!(ask(cluster, &format!("DELETE /pins/{UNKNOWN_CONTENT}")).await.status, 200),
        // Upload content without pinning it, so that the garbage collection has something to remove.
        50 => {
            let upload = Request::line("POST /add?no-pin=true&local=true").multipart(&[Part::file("waste", b"waste")]);
            assert_eq!(send(cluster, 0, &upload).await.status, 200);
        }
        _ => {}
    }
}

/// Replaces the recorded peer IDs in the request with those of this cluster.
fn with_own_peer_ids(cluster: &TestCluster, request: &Request) -> Request {
    let mut request = request.clone();
    for (recorded, index) in RECORDED_PEERS.iter().zip(0..) {
        request.target = request.target.replace(recorded, &cluster.peer(index).peer_id.to_string());
    }
    request
}

fn compare(sample: &Sample, reply: &Reply, mismatches: &mut Vec<String>) {
    let expected = &sample.answer;
    if reply.status != expected.status {
        mismatches.push(format!("status {} instead of {}", reply.status, expected.status));
    }
    for name in HEADERS {
        // IPFS Cluster announces trailers even in responses without a body, which cannot have trailers. Pinfold does
        // not.
        if *name == "trailer" && reply.status == 204 {
            continue;
        }
        if reply.header(name) != expected.header(name) {
            mismatches.push(format!("{name}: {:?} instead of {:?}", reply.header(name), expected.header(name)));
        }
    }
    if reply.trailers != expected.trailers {
        mismatches.push(format!("trailers {:?} instead of {:?}", reply.trailers, expected.trailers));
    }
    // A stream must have the chunked encoding. For single documents, the encoding does not matter.
    if expected.is_chunked() && !expected.header("trailer").is_empty() && !reply.is_chunked() {
        mismatches.push("the stream is not chunked".to_owned());
    }
    if !reply.body.is_empty() && !reply.body.ends_with(b"\n") {
        mismatches.push("the last document does not end with a line break".to_owned());
    }
    let (expected, actual) = (sample.documents(), documents(reply));
    match sample.name.as_str() {
        // The allocator may choose different peers in each run, and the filter then matches different pins. Compare
        // only pins that are replicated on all peers.
        "22-status-filter" => {
            let shown = |cid: &Value| actual.iter().any(|document| document["cid"] == *cid);
            let everywhere = expected.iter().filter(|document| document["allocations"] == json!([]));
            mismatches.extend(
                everywhere
                    .filter(|document| !shown(&document["cid"]))
                    .map(|document| format!("no {}", document["cid"])),
            );
        }
        "40-metrics-names" => {
            let sorted = |documents: &[Value]| {
                let mut names: Vec<String> = serde_json::from_value(documents[0].clone()).unwrap();
                names.sort();
                names
            };
            if sorted(&expected) != sorted(&actual) {
                mismatches.push(format!("{actual:?} instead of {expected:?}"));
            }
            return;
        }
        _ if expected.len() != actual.len() => {
            mismatches.push(format!("{} documents instead of {}", actual.len(), expected.len()))
        }
        _ => {}
    }
    for (at, document) in actual.iter().enumerate() {
        // The documents of an upload have a defined order. Pins can be listed in any order, so find the document with
        // the same CID.
        let is_added = sample.request.target.starts_with("/add");
        let same =
            expected.iter().find(|other| !is_added && other["cid"].is_string() && other["cid"] == document["cid"]);
        let Some(other) = same.or_else(|| expected.get(at)).or_else(|| expected.first()) else {
            mismatches.push(format!("unexpected document: {document}"));
            continue;
        };
        shape::compare("$", other, document, mismatches);
        inner_json(sample, other, document, mismatches);
    }
}

/// The value of a ping metric is JSON inside a string. Compares the keys and types of this JSON, too.
fn inner_json(sample: &Sample, expected: &Value, actual: &Value, mismatches: &mut Vec<String>) {
    if sample.name != "42-metrics-ping" {
        return;
    }
    for metric in actual.as_array().into_iter().flatten() {
        let parse = |metric: &Value| metric["value"].as_str().and_then(|text| serde_json::from_str::<Value>(text).ok());
        match (parse(&expected[0]), parse(metric)) {
            (Some(expected), Some(actual)) => shape::compare("$.value", &expected, &actual, mismatches),
            _ => mismatches.push(format!("the value of a ping is not JSON: {metric}")),
        }
    }
}
