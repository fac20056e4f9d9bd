//! Writes pins and statuses as JSON lines, directly from protobuf messages. `serde_json` would be too slow for lists of
//! millions of pins.

use std::collections::HashMap;

use multiaddr::Multiaddr;
use pinfold_proto::{api, types};

use super::append_go_json;
use super::owner_options::OwnerOptionsJson;
use crate::ids::{cid_from_bytes, peer_from_bytes};
use crate::model::pin::{PinMode, PinType};
use crate::model::privacy::has_private_request;
use crate::model::status::{TrackerStatus, reason_name};
use crate::time::Timestamp;
use crate::{Error, Result};

/// Maximum number of cached peer IDs. Clusters have fewer peers, but a pinset can also contain unknown peers.
const MAX_CACHED_PEERS: usize = 1024;

/// Caches the encoded form of values that occur in many lines.
#[derive(Default)]
struct TextCache {
    /// A cache of peer IDs in base58, because this encoding is slow.
    peers: HashMap<Vec<u8>, String>,
    /// The last encoded time and its text. They are cached, because all pins of a batch have the same time.
    last_time: Option<(types::Time, String)>,
}

/// Where a pin comes from. IPFS Cluster writes empty values differently in responses to a POST and in lists of pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinSource<'a> {
    /// The pin is the response to a POST request, which named the preferred peers. Empty metadata is `{}`, and empty
    /// origins are `null`.
    Submitted { user_allocations: &'a [Vec<u8>] },
    /// The pin is part of a list of the pinset. Empty metadata is `null`, and empty origins are `[]`.
    State,
    /// Like `State`, with what each owner has asked for, for state exports.
    Export,
}

/// Writes pins, for REST responses and state exports.
#[derive(Default)]
pub struct PinWriter {
    texts: TextCache,
}

/// Writes the status of pins on all peers.
#[derive(Default)]
pub struct StatusWriter {
    texts: TextCache,
}

/// Writes pins together with their status on the peers, for searches and events.
#[derive(Default)]
pub struct FoundPinWriter {
    pins: PinWriter,
    statuses: StatusWriter,
}

impl FoundPinWriter {
    /// Appends the JSON object of [`PinWriter`] with the additional keys `peer_map` and, if the pin is no longer in the
    /// pinset, `unpinned`.
    pub fn append(&mut self, into: &mut Vec<u8>, found: &api::FoundPin) -> Result<()> {
        const END: &[u8] = b"}\n";
        let start = into.len();
        let none = types::Pin::default();
        self.pins.append(into, found.pin.as_ref().unwrap_or(&none), PinSource::State)?;
        into.truncate(into.len() - END.len());
        if found.unpinned {
            into.extend_from_slice(b",\"unpinned\":true");
        }
        into.extend_from_slice(b",\"peer_map\":");
        let written = self.statuses.write_peers(into, &found.peers);
        into.push(b'}');
        if written.is_err() {
            into.truncate(start);
        }
        written
    }
}

impl PinWriter {
    /// Appends one line. Leaves `into` unchanged if the pin is invalid.
    pub fn append(&mut self, into: &mut Vec<u8>, pin: &types::Pin, source: PinSource<'_>) -> Result<()> {
        let start = into.len();
        let written = self.write(into, pin, source);
        if written.is_err() {
            into.truncate(start);
        }
        written
    }

    fn write(&mut self, into: &mut Vec<u8>, pin: &types::Pin, source: PinSource<'_>) -> Result<()> {
        let none = types::PinOptions::default();
        let options = pin.options.as_ref().unwrap_or(&none);
        let is_wrapped = source == PinSource::Export && has_private_request(pin);
        if is_wrapped {
            into.extend_from_slice(b"{\"private_pin\":");
        }
        into.extend_from_slice(b"{\"replication_factor_min\":");
        append_number(into, i64::from(options.replication_factor_min));
        into.extend_from_slice(b",\"replication_factor_max\":");
        append_number(into, i64::from(options.replication_factor_max));
        into.extend_from_slice(b",\"name\":");
        append_text(into, &options.name);
        into.extend_from_slice(b",\"mode\":\"");
        into.extend_from_slice(PinMode::of_depth(pin.max_depth).name().as_bytes());
        into.extend_from_slice(b"\",\"shard_size\":");
        into.extend_from_slice(options.shard_size_bytes.to_string().as_bytes());
        into.extend_from_slice(b",\"user_allocations\":");
        match source {
            PinSource::Submitted { user_allocations: peers @ [_, ..] } => {
                append_list(into, peers, |into, peer| self.texts.append_peer(into, peer))?;
            }
            PinSource::Submitted { user_allocations: [] } | PinSource::State | PinSource::Export => {
                into.extend_from_slice(b"null")
            }
        }
        into.extend_from_slice(b",\"expire_at\":\"");
        let expire_at = match options.expire_at_seconds {
            0 => Timestamp::default(),
            seconds => Timestamp::from_seconds(seconds),
        };
        self.texts.append_time(into, expire_at.into());
        into.extend_from_slice(b"\",\"metadata\":");
        match source {
            PinSource::Submitted { .. } if options.metadata.is_empty() => into.extend_from_slice(b"{}"),
            PinSource::Submitted { .. } | PinSource::State | PinSource::Export => {
                append_metadata(into, &options.metadata)
            }
        }
        into.extend_from_slice(b",\"pin_update\":");
        append_optional_cid(into, &options.pin_update)?;
        into.extend_from_slice(b",\"origins\":");
        match source {
            PinSource::Submitted { .. } if options.origins.is_empty() => into.extend_from_slice(b"null"),
            PinSource::Submitted { .. } | PinSource::State | PinSource::Export => {
                append_list(into, &options.origins, |into, origin| append_origin(into, origin))?
            }
        }
        into.extend_from_slice(b",\"cid\":");
        append_optional_cid(into, &pin.cid)?;
        into.extend_from_slice(b",\"type\":\"");
        into.extend_from_slice(PinType::from_proto(pin.r#type).name().as_bytes());
        into.extend_from_slice(b"\",\"allocations\":");
        append_list(into, &pin.allocations, |into, peer| self.texts.append_peer(into, peer))?;
        into.extend_from_slice(b",\"max_depth\":");
        append_number(into, i64::from(pin.max_depth));
        into.extend_from_slice(b",\"reference\":");
        append_optional_cid(into, &pin.reference)?;
        into.extend_from_slice(b",\"timestamp\":\"");
        self.texts.append_time(into, pin.timestamp.unwrap_or_else(|| Timestamp::default().into()));
        into.push(b'"');
        // The remaining keys are additions to IPFS Cluster's format.
        if !pin.leaving.is_empty() {
            into.extend_from_slice(b",\"leaving\":");
            append_list(into, &pin.leaving, |into, peer| self.texts.append_peer(into, peer))?;
        }
        if pin.measured {
            into.extend_from_slice(b",\"size\":");
            into.extend_from_slice(pin.size_bytes.to_string().as_bytes());
        }
        if !pin.file_name.is_empty() {
            into.extend_from_slice(b",\"file_name\":");
            append_text(into, &pin.file_name);
        }
        if options.private() {
            into.extend_from_slice(b",\"private\":true");
        }
        if !pin.owners.is_empty() {
            into.extend_from_slice(b",\"owners\":");
            append_list(into, &pin.owners, |into, owner| {
                append_text(into, owner);
                Ok(())
            })?;
        }
        if source == PinSource::Export && !pin.owner_options.is_empty() {
            into.extend_from_slice(b",\"owner_options\":");
            append_list(into, &pin.owner_options, |into, entry| {
                serde_json::to_writer(into, &OwnerOptionsJson::new(entry)?)
                    .map_err(|error| Error::internal(error.to_string()))
            })?;
        }
        if source == PinSource::Export && pin.stored {
            into.extend_from_slice(b",\"stored\":true");
        }
        if source == PinSource::Export && pin.asks_network {
            into.extend_from_slice(b",\"asks_network\":true");
        }
        if is_wrapped {
            into.push(b'}');
        }
        into.extend_from_slice(b"}\n");
        Ok(())
    }
}

impl StatusWriter {
    pub fn append(&mut self, into: &mut Vec<u8>, item: &api::GlobalPinInfo) -> Result<()> {
        let start = into.len();
        let written = self.write(into, item);
        if written.is_err() {
            into.truncate(start);
        }
        written
    }

    fn write(&mut self, into: &mut Vec<u8>, item: &api::GlobalPinInfo) -> Result<()> {
        let unpinned = TrackerStatus::Unpinned.to_proto() as i32;
        into.extend_from_slice(b"{\"cid\":");
        append_optional_cid(into, &item.cid)?;
        into.extend_from_slice(b",\"name\":");
        append_text(into, &item.name);
        into.extend_from_slice(b",\"allocations\":");
        if item.created.is_none() && item.allocations.is_empty() {
            into.extend_from_slice(b"null");
        } else {
            append_list(into, &item.allocations, |into, peer| self.texts.append_peer(into, peer))?;
        }
        into.extend_from_slice(b",\"origins\":");
        if item.origins.is_empty() && item.peers.iter().all(|peer| peer.status == unpinned) {
            into.extend_from_slice(b"null");
        } else {
            append_list(into, &item.origins, |into, origin| append_origin(into, origin))?;
        }
        into.extend_from_slice(b",\"created\":\"");
        self.texts.append_time(into, item.created.unwrap_or_else(|| Timestamp::default().into()));
        into.extend_from_slice(b"\",\"metadata\":");
        append_metadata(into, &item.metadata);
        into.extend_from_slice(b",\"peer_map\":");
        self.write_peers(into, &item.peers)?;
        into.extend_from_slice(b"}\n");
        Ok(())
    }

    fn write_peers(&mut self, into: &mut Vec<u8>, peers: &[api::PeerStatus]) -> Result<()> {
        into.push(b'{');
        for (at, peer) in peers.iter().enumerate() {
            if at > 0 {
                into.push(b',');
            }
            self.texts.append_peer(into, &peer.peer)?;
            into.push(b':');
            self.write_peer(into, peer)?;
        }
        into.push(b'}');
        Ok(())
    }

    fn write_peer(&mut self, into: &mut Vec<u8>, peer: &api::PeerStatus) -> Result<()> {
        let status = TrackerStatus::from_proto(peer.status);
        into.extend_from_slice(b"{\"peername\":");
        append_text(into, &peer.peername);
        if !peer.ipfs_id.is_empty() {
            into.extend_from_slice(b",\"ipfs_peer_id\":");
            self.texts.append_peer(into, &peer.ipfs_id)?;
        }
        if !peer.ipfs_addresses.is_empty() {
            into.extend_from_slice(b",\"ipfs_peer_addresses\":");
            append_list(into, &peer.ipfs_addresses, |into, address| {
                append_text(into, address);
                Ok(())
            })?;
        }
        into.extend_from_slice(b",\"status\":\"");
        into.extend_from_slice(status.name().as_bytes());
        into.extend_from_slice(b"\",\"timestamp\":\"");
        self.texts.append_time(into, peer.timestamp.unwrap_or_else(|| Timestamp::default().into()));
        into.extend_from_slice(b"\",\"error\":");
        append_text(into, &peer.error);
        into.extend_from_slice(b",\"attempt_count\":");
        append_number(into, i64::from(peer.attempt_count));
        into.extend_from_slice(if peer.priority { b",\"priority_pin\":true" } else { b",\"priority_pin\":false" });
        let reason = reason_name(types::Reason::try_from(peer.reason).unwrap_or_default());
        if !reason.is_empty() {
            into.extend_from_slice(b",\"reason\":");
            append_text(into, reason);
        }
        match (peer.next_try, status) {
            (Some(time), _) => {
                into.extend_from_slice(b",\"next_try\":\"");
                self.texts.append_time(into, time);
                into.push(b'"');
            }
            (None, TrackerStatus::PinError | TrackerStatus::UnpinError) => {
                into.extend_from_slice(b",\"next_try\":null");
            }
            (None, _) => {}
        }
        into.push(b'}');
        Ok(())
    }
}

impl TextCache {
    fn append_peer(&mut self, into: &mut Vec<u8>, peer: &[u8]) -> Result<()> {
        into.push(b'"');
        if let Some(text) = self.peers.get(peer) {
            into.extend_from_slice(text.as_bytes());
        } else {
            let text = peer_from_bytes(peer)?.to_string();
            into.extend_from_slice(text.as_bytes());
            if self.peers.len() < MAX_CACHED_PEERS {
                self.peers.insert(peer.to_vec(), text);
            }
        }
        into.push(b'"');
        Ok(())
    }

    fn append_time(&mut self, into: &mut Vec<u8>, time: types::Time) {
        const UNSET: &[u8] = b"0001-01-01T00:00:00Z";
        if Timestamp::from(time).is_unset() {
            return into.extend_from_slice(UNSET);
        }
        match &self.last_time {
            Some((last, text)) if *last == time => into.extend_from_slice(text.as_bytes()),
            Some(_) | None => {
                let text = Timestamp::from(time).to_string();
                into.extend_from_slice(text.as_bytes());
                self.last_time = Some((time, text));
            }
        }
    }
}

fn append_number(into: &mut Vec<u8>, number: i64) {
    match number {
        -1 => into.extend_from_slice(b"-1"),
        0..10 => into.push(b'0' + number as u8),
        _ => into.extend_from_slice(number.to_string().as_bytes()),
    }
}

fn append_text(into: &mut Vec<u8>, text: &str) {
    let is_plain = |byte: u8| (b' '..0x7f).contains(&byte) && !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&');
    if text.bytes().all(is_plain) {
        into.push(b'"');
        into.extend_from_slice(text.as_bytes());
        into.push(b'"');
        return;
    }
    append_go_json(into, &text);
    into.pop(); // remove the final newline
}

fn append_optional_cid(into: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    if bytes.is_empty() {
        into.extend_from_slice(b"null");
        return Ok(());
    }
    into.push(b'"');
    into.extend_from_slice(cid_from_bytes(bytes)?.to_string().as_bytes());
    into.push(b'"');
    Ok(())
}

/// Appends the metadata of a pin. The entries must be sorted by key, as they are in the pinset.
fn append_metadata(into: &mut Vec<u8>, metadata: &[types::KeyValue]) {
    if metadata.is_empty() {
        return into.extend_from_slice(b"null");
    }
    into.push(b'{');
    for (at, entry) in metadata.iter().enumerate() {
        if at > 0 {
            into.push(b',');
        }
        append_text(into, &entry.key);
        into.push(b':');
        append_text(into, &entry.value);
    }
    into.push(b'}');
}

fn append_origin(into: &mut Vec<u8>, origin: &[u8]) -> Result<()> {
    let address = Multiaddr::try_from(origin.to_vec());
    append_text(into, &address.map_err(|error| Error::internal(format!("origins: {error}")))?.to_string());
    Ok(())
}

fn append_list<T>(
    into: &mut Vec<u8>,
    list: &[T],
    mut append: impl FnMut(&mut Vec<u8>, &T) -> Result<()>,
) -> Result<()> {
    into.push(b'[');
    for (at, item) in list.iter().enumerate() {
        if at > 0 {
            into.push(b',');
        }
        append(into, item)?;
    }
    into.push(b']');
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::formats::json::PinJson;
    use crate::ids::parse_cid;
    use crate::model::pin::Pin;
    use crate::security::identity::Identity;

    const CID: &str = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";

    fn line(pin: &types::Pin, source: PinSource<'_>) -> String {
        let mut line = Vec::new();
        PinWriter::default().append(&mut line, pin, source).unwrap();
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn an_export_of_ipfs_cluster_is_read_and_written_unchanged() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/testdata/original/export.jsonl");
        for expected in std::fs::read_to_string(path).unwrap().lines() {
            let parsed: PinJson = serde_json::from_str(expected).unwrap();
            assert_eq!(line(&parsed.to_pin().unwrap().into(), PinSource::State).trim_end(), expected);
        }
    }

    #[test]
    fn every_field_of_a_pin_survives_writing_and_reading() {
        let peers = [Identity::generate().peer_id, Identity::generate().peer_id];
        let plain = types::Pin { cid: parse_cid("bafkqaaa").unwrap().to_bytes(), ..types::Pin::default() };
        let full = types::Pin {
            cid: parse_cid(CID).unwrap().to_bytes(),
            r#type: PinType::ClusterDag.to_proto() as i32,
            max_depth: 0,
            options: Some(types::PinOptions {
                name: "<b>\"quoted\" & \u{2028}\n \\ é".to_owned(),
                metadata: [("a<", ""), ("b", "2")]
                    .map(|(key, value)| types::KeyValue { key: key.to_owned(), value: value.to_owned() })
                    .to_vec(),
                replication_factor_min: 2,
                replication_factor_max: 12,
                shard_size_bytes: u64::MAX,
                expire_at_seconds: 1_900_000_000,
                pin_update: plain.cid.clone(),
                origins: vec![format!("/ip4/1.2.3.4/tcp/1/p2p/{}", peers[0]).parse::<Multiaddr>().unwrap().to_vec()],
                private: None,
            }),
            allocations: peers.iter().map(|peer| peer.to_bytes()).collect(),
            leaving: vec![peers[1].to_bytes()],
            reference: plain.cid.clone(),
            timestamp: Some(types::Time { seconds: 1_795_432_063, nanos: 0 }),
            ..types::Pin::default()
        };
        for pin in [plain, full] {
            let written = line(&pin, PinSource::State);
            let parsed: PinJson = serde_json::from_str(&written).unwrap();
            assert_eq!(parsed.to_pin().unwrap(), Pin::try_from(pin).unwrap(), "{written}");
            assert!(!written.contains(['<', '\u{2028}']), "escaped as Go does: {written}");
        }
    }

    #[test]
    fn empty_values_of_pins_match_ipfs_cluster() {
        let pin = types::Pin { cid: parse_cid(CID).unwrap().to_bytes(), ..types::Pin::default() };
        let read = |source| serde_json::from_str::<Value>(&line(&pin, source)).unwrap();
        let peer = Identity::generate().peer_id;
        let wanted = [peer.to_bytes()];
        let submitted = read(PinSource::Submitted { user_allocations: &wanted });
        assert_eq!((&submitted["metadata"], &submitted["origins"]), (&json!({}), &Value::Null));
        assert_eq!(submitted["user_allocations"], json!([peer.to_string()]));
        let stored = read(PinSource::State);
        assert_eq!((&stored["metadata"], &stored["origins"]), (&Value::Null, &json!([])));
        assert_eq!((&stored["user_allocations"], &stored["leaving"]), (&Value::Null, &Value::Null));
    }

    fn status_line(item: &api::GlobalPinInfo) -> Value {
        let mut line = Vec::new();
        StatusWriter::default().append(&mut line, item).unwrap();
        serde_json::from_slice(&line).unwrap()
    }

    fn item(status: TrackerStatus, created: Option<types::Time>) -> api::GlobalPinInfo {
        let peer = Identity::generate().peer_id.to_bytes();
        let entry = api::PeerStatus { peer, status: status.to_proto() as i32, ..api::PeerStatus::default() };
        let cid = parse_cid(CID).unwrap().to_bytes();
        api::GlobalPinInfo { cid, created, peers: vec![entry], ..api::GlobalPinInfo::default() }
    }

    /// Checks a pin, and a CID that is not pinned, with and without `local=true`.
    #[test]
    fn empty_values_of_statuses_match_ipfs_cluster() {
        let now = Some(Timestamp::now().into());
        let pinned = status_line(&item(TrackerStatus::Pinned, now));
        assert!(pinned["origins"].is_array() && pinned["allocations"].is_array() && pinned["metadata"].is_null());
        let unpinned = status_line(&item(TrackerStatus::Unpinned, now));
        assert!(unpinned["origins"].is_null() && unpinned["allocations"].is_array());
        let local = status_line(&item(TrackerStatus::Unpinned, None));
        assert!(local["origins"].is_null() && local["allocations"].is_null());
        assert_eq!(local["created"], "0001-01-01T00:00:00Z");
    }

    #[test]
    fn a_failed_pin_has_a_reason_and_the_time_of_the_next_retry() {
        let mut item = item(TrackerStatus::PinError, None);
        let peer = &mut item.peers[0];
        (peer.reason, peer.error) = (types::Reason::Stalled as i32, "no \"luck\"".to_owned());
        let id = peer_from_bytes(&peer.peer).unwrap().to_string();
        let entry = status_line(&item)["peer_map"][&id].clone();
        assert_eq!((&entry["reason"], &entry["error"]), (&json!("stalled"), &json!("no \"luck\"")));
        assert!(entry.as_object().unwrap().contains_key("next_try") && entry["next_try"].is_null(), "{entry}");
        item.peers[0].next_try = Some(types::Time { seconds: 1_795_432_064, nanos: 0 });
        assert_eq!(status_line(&item)["peer_map"][&id]["next_try"], "2026-11-23T11:07:44Z");
    }

    #[test]
    fn a_found_pin_has_the_keys_of_a_pin_and_its_statuses() {
        let status = item(TrackerStatus::Pinned, None);
        let pin = types::Pin { cid: status.cid, ..types::Pin::default() };
        let plain: Value = serde_json::from_str(&line(&pin, PinSource::State)).unwrap();
        let found = api::FoundPin { pin: Some(pin), peers: status.peers, unpinned: true };
        let mut text = Vec::new();
        FoundPinWriter::default().append(&mut text, &found).unwrap();
        let mut written: Value = serde_json::from_slice(&text).unwrap();
        let (peers, unpinned) = (written["peer_map"].take(), written["unpinned"].take());
        assert_eq!((peers.as_object().unwrap().len(), unpinned), (1, json!(true)));
        assert!(plain.as_object().unwrap().iter().all(|(key, value)| written[key] == *value), "{written}");
    }

    #[test]
    fn an_invalid_pin_leaves_no_partial_line() {
        let mut lines = b"before\n".to_vec();
        let damaged = types::Pin { cid: vec![1], ..types::Pin::default() };
        assert!(PinWriter::default().append(&mut lines, &damaged, PinSource::State).is_err());
        assert_eq!(lines, b"before\n");
    }
}
