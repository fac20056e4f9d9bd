//! Lists the cases in which Pinfold's answers differ from those of IPFS Cluster on purpose, each with the reason. All
//! other answers must be the same.

use http::HeaderName;
use http::header::VARY;
use pinfold_test_http::Reply;
use serde_json::{Value, json};

use super::sample::Sample;

pub struct Difference {
    /// Names of the recorded requests to which this difference applies.
    pub samples: &'static [&'static str],
    pub why: &'static str,
    /// Changes the recorded answer into the answer that Pinfold must give.
    pub correct: fn(&mut Sample),
    /// Removes parts of Pinfold's answer that differ between runs.
    pub adapt: fn(&mut Reply),
}

/// Leaves the answer unchanged.
fn same(_: &mut Reply) {}

pub const DIFFERENCES: &[Difference] = &[
    Difference {
        samples: &["08-pin-direct"],
        why: "IPFS Cluster ignores mode=direct in POST /pins/{cid} and pins recursively",
        correct: |sample| edit(sample, |pin| pin["max_depth"] = json!(0)),
        adapt: same,
    },
    Difference {
        samples: &["15-pin-bad-expire"],
        why: "IPFS Cluster answers an invalid option with 400, but creates the pin and appends it to the body",
        correct: |sample| {
            let only = sample.documents().into_iter().take(1).collect::<Vec<_>>();
            sample.set_documents(&only);
        },
        adapt: same,
    },
    Difference {
        samples: &["48-add-bad-chunker"],
        why: "IPFS Cluster answers a refused upload with status 200, and has the error only in the trailer",
        correct: |sample| {
            sample.answer.status = 400;
            sample.answer.trailers.clear();
            sample.answer.headers.remove("trailer");
            sample.answer.headers.remove("x-chunked-output");
            sample.set_documents(&[json!({"code": 400, "message": "unrecognized chunker option: bogus"})]);
        },
        adapt: same,
    },
    Difference {
        samples: &["16-pin-bad-alloc"],
        why: "IPFS Cluster silently ignores invalid peer IDs in user-allocations",
        correct: |sample| {
            sample.answer.status = 400;
            sample.set_documents(&[json!({"code": 400, "message": "parameter user-allocations invalid: …"})]);
        },
        adapt: same,
    },
    Difference {
        samples: &[
            "17-status-one",
            "18-status-unknown-content",
            "20-status-local",
            "21-status-all",
            "22-status-filter",
            "25-allocations",
            "26-allocation",
            "28-allocations-filter",
            "31-recover",
            "34-unpin",
        ],
        why: "in IPFS Cluster, options of one pin appear on later pins (tests/testdata/original/README.md)",
        correct: |sample| edit(sample, remove_leaked_options),
        adapt: same,
    },
    Difference {
        samples: &["25-allocations", "28-allocations-filter"],
        why: "the pin of sample 08 is direct here",
        correct: |sample| {
            edit(sample, |pin| {
                if pin["cid"] == DIRECT {
                    pin["mode"] = json!("direct");
                    pin["max_depth"] = json!(0);
                }
            });
        },
        adapt: same,
    },
    Difference {
        samples: &["39-bandwidth"],
        why: "IPFS Cluster counts bytes per libp2p protocol; Pinfold does not use libp2p and answers null, \
              like an IPFS Cluster peer without statistics",
        correct: |sample| sample.set_documents(&[Value::Null]),
        adapt: same,
    },
    Difference {
        samples: &["54-options"],
        why: "by default, IPFS Cluster lets every web page read its responses, and Pinfold none",
        correct: |sample| {
            sample.answer.status = 200;
            remove_cors_headers(&mut sample.answer);
        },
        adapt: remove_cors_headers,
    },
];

fn remove_cors_headers(reply: &mut Reply) {
    let is_cors = |name: &HeaderName| name == VARY || name.as_str().starts_with("access-control-");
    let names: Vec<HeaderName> = reply.headers.keys().filter(|name| is_cors(name)).cloned().collect();
    for name in names {
        reply.headers.remove(name);
    }
}

/// Differences that exist only because the recorded cluster used Kubo, and this one uses embedded nodes.
pub const EMBEDDED: &[Difference] = &[
    Difference {
        samples: &["01-id", "03-peers"],
        why: "the embedded node has no public addresses",
        correct: |sample| edit(sample, |peer| peer["ipfs"]["addresses"] = json!([])),
        adapt: same,
    },
    Difference {
        samples: &["18-status-unknown-content", "21-status-all"],
        why: "Kubo searches for missing content for two minutes; the embedded node gives up after a second and retries",
        correct: |_| {},
        adapt: |reply| {
            let mut documents = super::sample::documents(reply);
            documents.iter_mut().for_each(retry_as_first_attempt);
            reply.body = documents.iter().flat_map(|document| format!("{document}\n").into_bytes()).collect();
        },
    },
];

/// In the recorded answer, the first pin attempt is still running. If it has already failed here, checks the error, and
/// changes the status to the recorded one.
fn retry_as_first_attempt(document: &mut Value) {
    let Some(peers) = document["peer_map"].as_object_mut() else { return };
    for peer in peers.values_mut().filter_map(Value::as_object_mut) {
        if peer["status"] == "pinning" {
            peer.insert("attempt_count".to_owned(), json!(1));
        }
        if peer["status"] != "pin_error" {
            continue;
        }
        assert_eq!(peer["reason"], "no_providers");
        assert!(peer["error"].as_str().is_some_and(|error| !error.is_empty()));
        let searched = [("status", json!("pinning")), ("error", json!("")), ("attempt_count", json!(1))];
        peer.extend(searched.map(|(key, value)| (key.to_owned(), value)));
    }
}

const DIRECT: &str = "bafkqabqaaebagbaf";
/// Only these two recorded pins were created with a name or metadata. IPFS Cluster has added names and metadata to
/// other pins by mistake.
const UPDATED: &str = "bafkqabyaaebagbafa4";
const NAMED: &str = "bafkqaaa";

fn edit(sample: &mut Sample, change: impl Fn(&mut Value)) {
    let mut documents = sample.documents();
    documents.iter_mut().for_each(change);
    sample.set_documents(&documents);
}

/// Removes options that IPFS Cluster has added to this pin by mistake.
fn remove_leaked_options(document: &mut Value) {
    const UNSET: &str = "0001-01-01T00:00:00Z";
    let cid = document["cid"].as_str().unwrap_or_default().to_owned();
    if cid != UPDATED {
        document["metadata"] = Value::Null;
    }
    match cid.as_str() {
        UPDATED => document["name"] = json!("first"),
        NAMED => document["name"] = json!("exp"),
        _ => document["name"] = json!(""),
    }
    if document.get("expire_at").is_some() {
        if cid != NAMED {
            document["expire_at"] = json!(UNSET);
        }
        if cid != UPDATED {
            document["pin_update"] = Value::Null;
        }
    }
}
