//! Compares the structure of two JSON values: the types, the keys and their order, and the distinction between `null`,
//! `[]` and `{}`. Only some values must be equal, because the others differ between runs.

use pinfold_common::time::Timestamp;
use serde_json::{Map, Value};

/// Keys whose values must be equal. For all other keys, only the types must match.
const LITERAL: &[&str] = &[
    "attempt_count",
    "bytes",
    "cid",
    "code",
    "commit",
    "error",
    "max_depth",
    "message",
    "mode",
    "name",
    "partitionable",
    "pin_update",
    "priority_pin",
    "reference",
    "replication_factor_max",
    "replication_factor_min",
    "rpc_protocol_version",
    "shard_size",
    "size",
    "status",
    "type",
    "valid",
];

/// Objects with variable keys, such as IDs. The keys must be sorted, and their number must match.
const MAPS: &[&str] = &[
    "cluster_links",
    "cluster_to_ipfs",
    "cluster_trust_links",
    "id_to_peername",
    "ipfs_links",
    "metadata",
    "peer_map",
];

/// Keys that only Pinfold has, at the end of each object that has the first key: a status in `peer_map`, and a peer.
const EXTRA: &[(&str, &[&str])] = &[("attempt_count", &["reason", "next_try"]), ("cluster_peers", &["disk"])];

/// Lists that may have different lengths, each with the reason.
const LENGTH_VARIES: &[(&str, &str)] = &[
    ("addresses", "depends on the network interfaces"),
    ("cluster_peers_addresses", "depends on the network interfaces"),
    ("ipfs_links", "depends on the connections between IPFS nodes"),
    ("keys", "depends on the garbage"),
];

/// Only the beginning of these messages must match, because the rest comes from a Go library.
const PREFIXES: &[&str] = &[
    "error decoding Cid: ",
    "error parsing path: invalid path \"/ipfs/bafkqadtimvwgy3zamnwhk43umvza\": invalid cid: ",
    "error parsing path: invalid path \"/ipfs/nope/x\": invalid cid: ",
    "expire-at cannot be parsed: parsing time \"yesterday\"",
    "parameter user-allocations invalid: ",
];

/// Appends a description of each difference to `mismatches`.
pub fn compare(path: &str, expected: &Value, actual: &Value, mismatches: &mut Vec<String>) {
    let key = path.rsplit('.').next().unwrap_or_default();
    let key = key.split('[').next().unwrap_or_default();
    match (expected, actual) {
        (Value::Null, Value::Null) => {}
        (Value::Bool(_), Value::Bool(_)) | (Value::Number(_), Value::Number(_)) => {
            literal(path, key, expected, actual, mismatches)
        }
        (Value::String(expected), Value::String(actual)) => text(path, key, expected, actual, mismatches),
        (Value::Array(expected), Value::Array(actual)) => list(path, key, expected, actual, mismatches),
        (Value::Object(expected), Value::Object(actual)) if MAPS.contains(&key) => {
            map(path, key, expected, actual, mismatches)
        }
        (Value::Object(expected), Value::Object(actual)) => object(path, expected, actual, mismatches),
        _ => mismatches.push(format!("{path}: {actual} instead of {expected}")),
    }
}

fn literal(path: &str, key: &str, expected: &Value, actual: &Value, mismatches: &mut Vec<String>) {
    if LITERAL.contains(&key) && expected != actual {
        mismatches.push(format!("{path}: {actual} instead of {expected}"));
    }
}

fn text(path: &str, key: &str, expected: &str, actual: &str, mismatches: &mut Vec<String>) {
    if let Ok(time) = Timestamp::parse(expected) {
        match Timestamp::parse(actual) {
            Ok(own) if own.is_unset() == time.is_unset() && actual.ends_with('Z') => {}
            _ => mismatches.push(format!("{path}: {actual:?} should be a time like {expected:?}")),
        }
        return;
    }
    if !LITERAL.contains(&key) || expected == actual {
        if expected.is_empty() != actual.is_empty() {
            mismatches.push(format!("{path}: {actual:?} instead of {expected:?}"));
        }
        return;
    }
    match PREFIXES.iter().find(|prefix| expected.starts_with(**prefix)) {
        Some(prefix) if actual.starts_with(prefix) && actual.len() > prefix.len() => {}
        _ => mismatches.push(format!("{path}: {actual:?} instead of {expected:?}")),
    }
}

fn list(path: &str, key: &str, expected: &[Value], actual: &[Value], mismatches: &mut Vec<String>) {
    let in_map_of_lists = path.rsplit('.').nth(1).unwrap_or_default();
    let varies = LENGTH_VARIES.iter().any(|(name, _)| *name == key || *name == in_map_of_lists);
    if !varies && expected.len() != actual.len() {
        mismatches.push(format!("{path}: {} elements instead of {}", actual.len(), expected.len()));
    }
    let Some(first) = expected.first() else { return };
    for (at, element) in actual.iter().enumerate() {
        compare(&format!("{path}[{at}]"), expected.get(at).unwrap_or(first), element, mismatches);
    }
}

fn map(
    path: &str,
    key: &str,
    expected: &Map<String, Value>,
    actual: &Map<String, Value>,
    mismatches: &mut Vec<String>,
) {
    if expected.len() != actual.len() {
        mismatches.push(format!("{path}: {} entries instead of {}", actual.len(), expected.len()));
    }
    if !actual.keys().is_sorted() {
        mismatches.push(format!("{path}: its keys are not sorted"));
    }
    if key == "metadata" {
        return if expected != actual {
            mismatches.push(format!("{path}: {actual:?} instead of {expected:?}"))
        };
    }
    let status = |value: &Value| value["status"].as_str().unwrap_or_default().to_owned();
    let statuses = |map: &Map<String, Value>| -> Vec<String> {
        let mut statuses: Vec<String> = map.values().map(status).collect();
        statuses.sort();
        statuses
    };
    // The allocator may have chosen other peers, but each status must occur as often as in the expected answer.
    if statuses(expected) != statuses(actual) {
        return mismatches.push(format!("{path}: statuses {:?} instead of {:?}", statuses(actual), statuses(expected)));
    }
    for (name, value) in actual {
        let alike = expected.values().find(|other| status(other) == status(value));
        if let Some(alike) = alike {
            compare(&format!("{path}.{name}"), alike, value, mismatches);
        }
    }
}

fn object(path: &str, expected: &Map<String, Value>, actual: &Map<String, Value>, mismatches: &mut Vec<String>) {
    let extra = EXTRA.iter().find(|(known, _)| expected.contains_key(*known));
    let allowed = extra.map(|(_, keys)| *keys).unwrap_or_default();
    let keys: Vec<&String> = actual.keys().collect();
    let surplus = keys.iter().rev().take_while(|key| allowed.contains(&key.as_str())).count();
    let own = &keys[..keys.len() - surplus];
    if own != expected.keys().collect::<Vec<_>>() {
        return mismatches.push(format!("{path}: keys {keys:?} instead of {:?}", expected.keys().collect::<Vec<_>>()));
    }
    for (name, value) in expected {
        compare(&format!("{path}.{name}"), value, &actual[name], mismatches);
    }
}
