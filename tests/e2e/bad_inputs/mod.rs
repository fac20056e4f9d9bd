//! Tests invalid requests. The cluster must refuse each of them with a message that names the problem. Pins, peers and
//! processes must not be affected.
//!
//! Where IPFS Cluster defines a status or message, Pinfold uses the same. For compatibility, Pinfold also accepts some
//! questionable values: names can contain any text, and an unknown mode means "recursive".

pub mod cars;
mod config;
mod exports;
mod fields;
mod grpc;
mod http2;
mod identity;
mod internal;
mod limits;
mod members;
mod methods;
mod other_apis;
mod requests;
mod uploads;

use pinfold_proto::api;
use pinfold_test_http::{Reply, Request};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::raw::{Connection, single_answer};

/// Maximum length of an error message. Messages must not contain the whole input.
const MAX_MESSAGE_BYTES: usize = 600;

/// Collects failed checks. At the end, verifies that the cluster has not changed.
struct RefusalChecks<'a> {
    cluster: &'a TestCluster,
    processes: Vec<Vec<Option<u32>>>,
    count: usize,
    failures: Vec<String>,
}

fn processes(cluster: &TestCluster) -> Vec<Vec<Option<u32>>> {
    let peers = cluster.cluster.peers.iter();
    peers.map(|peer| peer.services().map(|service| service.pid()).collect()).collect()
}

impl<'a> RefusalChecks<'a> {
    fn new(cluster: &'a TestCluster) -> RefusalChecks<'a> {
        let processes = processes(cluster);
        assert!(processes.iter().flatten().all(Option::is_some), "{processes:?}");
        RefusalChecks { cluster, processes, count: 0, failures: Vec::new() }
    }

    fn authority(&self) -> String {
        self.cluster.peer(0).api.clone()
    }

    fn record(&mut self, what: &str, found: Result<(), String>) {
        self.count += 1;
        if let Err(found) = found {
            self.failures.push(format!("{what}: {found}"));
        }
    }

    /// Sends a request. The server must answer with this status and an error document whose message starts with
    /// `message`.
    async fn expect_refusal(&mut self, what: &str, request: &Request, status: u16, message: &str) {
        let found = match request.send(&self.authority()).await {
            Err(error) => Err(error.to_string()),
            Ok(reply) => error_document(&reply, status, message),
        };
        self.record(what, found);
    }

    /// Sends arbitrary bytes. The server must send one answer with one of these statuses, and close the connection.
    async fn expect_disconnection(&mut self, what: &str, bytes: &[u8], statuses: &[u16]) {
        let mut connection = Connection::open(&self.authority()).await.unwrap();
        connection.write(bytes).await;
        let found = match connection.read_to_close().await {
            Some(received) => match single_answer(&received) {
                Ok((status, _)) if statuses.contains(&status) => Ok(()),
                Ok((status, body)) => Err(format!("{status} {body}")),
                Err(error) => Err(error),
            },
            None => Err("the connection stays open".to_owned()),
        };
        self.record(what, found);
    }

    /// Fails if a check has failed or the cluster has changed. There must be no pins, and all peers must be ready and
    /// still have the same processes.
    async fn finish(mut self, at_least: usize) {
        let cluster = self.cluster;
        for index in 0..cluster.len() {
            let pins: Vec<String> = cluster.rest(index).allocations().await.into_keys().collect();
            if !pins.is_empty() {
                self.failures.push(format!("peer {index} has pins: {pins:?}"));
            }
        }
        let tracked = cluster.rest(0).get("/pins").await;
        if self.failures.is_empty() && tracked.status != 204 {
            self.failures.push(format!("there are tracked pins: {}", tracked.text()));
        }
        if processes(cluster) != self.processes {
            self.failures.push("a process was restarted".to_owned());
        }
        assert!(self.failures.is_empty(), "{} of {}:\n{}", self.failures.len(), self.count, self.failures.join("\n"));
        assert!(self.count >= at_least, "only {} requests were tested", self.count);
        // On a busy machine, a peer may respond too late to a single request.
        eventually("all peers respond", || async {
            let peers: Vec<serde_json::Value> = cluster.rest(0).get("/peers").await.lines();
            (progress(peers.len()) == cluster.len() && peers.iter().all(|peer| peer["error"] == "")).then_some(())
        })
        .await;
        for index in 0..cluster.len() {
            eventually(&format!("peer {index} is ready"), || async {
                let health = cluster.api(index).health(api::HealthRequest {}).await.ok()?;
                health.get_ref().ready.then_some(())
            })
            .await;
        }
    }
}

/// Checks that the answer has this status, and is a JSON document with only `code` and a `message` that starts with
/// `message`.
fn error_document(reply: &Reply, status: u16, message: &str) -> Result<(), String> {
    let text = reply.text();
    if reply.status != status {
        return Err(format!("{} instead of {status}: {}", reply.status, text.trim()));
    }
    if reply.header("content-type") != ["application/json"] {
        return Err(format!("content type {:?}", reply.header("content-type")));
    }
    let document: serde_json::Value = serde_json::from_str(&text).map_err(|error| format!("{error}: {text}"))?;
    let actual = document["message"].as_str().unwrap_or_default();
    if document["code"] != serde_json::json!(status) || document.as_object().is_none_or(|keys| keys.len() != 2) {
        return Err(format!("not an error document: {text}"));
    }
    if !actual.starts_with(message) || actual.is_empty() {
        return Err(format!("{actual:?} instead of {message:?}"));
    }
    if actual.len() > MAX_MESSAGE_BYTES {
        return Err(format!("a message of {} bytes", actual.len()));
    }
    Ok(())
}
