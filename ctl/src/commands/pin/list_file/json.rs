//! Lists in JSON, as `ctl`, IPFS Cluster, Kubo and pinning services write them.

use std::io::{self, Read};

use pinfold_common::formats::json_objects::Objects;
use pinfold_common::model::pin::PinMode;
use serde_json::Value;

use super::{Entries, Entry, problem};

/// Maximum size of one object. Some programs write a whole list as one.
const MAX_OBJECT_BYTES: u64 = 64 * 1024 * 1024;
/// Where objects have these values, as JSON pointers.
const CIDS: [&str; 6] = ["", "/cid", "/cid/~1", "/Cid", "/pin/cid", "/ipfs_pin_hash"];
const NAMES: [&str; 4] = ["/name", "/Name", "/pin/name", "/metadata/name"];
const MODES: [&str; 2] = ["/mode", "/Type"];

pub fn entries<'a>(input: impl Read + 'a) -> Entries<'a> {
    Box::new(Objects::new(input, MAX_OBJECT_BYTES).flat_map(|object| match object {
        Ok((line, value)) => entries_of(line, &value),
        Err(error) => vec![Err(io::Error::new(io::ErrorKind::InvalidData, error.message))],
    }))
}

fn entries_of(line: u64, value: &Value) -> Vec<io::Result<Entry>> {
    let named = |pin: &Value| entry(line, text(pin, &CIDS), pin);
    if let Some(pins) = value.get("Keys").and_then(Value::as_object) {
        return pins.iter().filter_map(|(cid, pin)| entry(line, Some(cid), pin)).collect();
    }
    match ["results", "rows"].iter().find_map(|list| value.get(list)?.as_array()) {
        Some(pins) => pins.iter().filter_map(named).collect(),
        None => named(value).into_iter().collect(),
    }
}

fn entry(line: u64, cid: Option<&str>, pin: &Value) -> Option<io::Result<Entry>> {
    let Some(cid) = cid else { return Some(Err(problem(line, "this object has no CID in a field called \"cid\""))) };
    let mode = text(pin, &MODES).unwrap_or_default();
    if mode.starts_with("indirect") {
        return None;
    }
    let name = text(pin, &NAMES).unwrap_or_default();
    let mode = (mode == "direct").then_some(PinMode::Direct);
    Some(Ok(Entry { mode, ..Entry::new(line, cid, name) }))
}

fn text<'a>(value: &'a Value, pointers: &[&str]) -> Option<&'a str> {
    pointers.iter().find_map(|pointer| value.pointer(pointer)?.as_str())
}
