//! JSON formats of the REST API, of `ctl --enc json` and of state exports. They match IPFS Cluster exactly, including
//! the order of keys, null values and escapes. See `docs/reference/rest-api.md`.
//!
//! [`PinJson`] only parses pins. [`PinWriter`] and [`StatusWriter`] write pins and their status.

mod owner_options;
mod usage;
mod writer;

use std::collections::BTreeMap;

use pinfold_base::Privacy;
use pinfold_proto::{api, types};
use serde::{Deserialize, Serialize};

pub use owner_options::OwnerOptionsJson;
pub use usage::{DiskJson, usage_json};
pub use writer::{FoundPinWriter, PinSource, PinWriter, StatusWriter};

use crate::formats::departure::DepartureJson;
use crate::ids::{self, Cid, PeerId};
use crate::model::alert::METRIC_PREFIX;
use crate::model::pin::{Pin, PinMode, PinOptions, PinType};
use crate::time::Timestamp;
use crate::{Error, Result};

/// Serializes a value like Go's JSON encoder: compact, with `<`, `>`, `&`, U+2028 and U+2029 escaped, and a final
/// newline.
pub fn to_go_json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512);
    append_go_json(&mut bytes, value);
    bytes
}

/// Like [`to_go_json`], but appends to a buffer.
pub fn append_go_json(into: &mut Vec<u8>, value: &impl Serialize) {
    let start = into.len();
    let mut serializer = serde_json::Serializer::with_formatter(&mut *into, GoFormatter);
    if value.serialize(&mut serializer).is_err() {
        // Serialization never fails, because all keys are strings and all numbers are finite.
        into.truncate(start);
        into.extend_from_slice(b"{}");
    }
    into.push(b'\n');
}

/// Indents a serialized JSON document by four spaces, as `ctl --enc json` prints it.
pub fn indent(compact: &[u8]) -> String {
    let mut depth = 0usize;
    let mut in_string = false;
    let mut escaped = false;
    let mut bytes = compact.iter().copied().filter(|byte| *byte != b'\n').peekable();
    let mut raw = Vec::with_capacity(compact.len() * 2);
    let newline = |raw: &mut Vec<u8>, depth: usize| {
        raw.push(b'\n');
        raw.extend(std::iter::repeat_n(b' ', depth * 4));
    };
    while let Some(byte) = bytes.next() {
        if in_string {
            raw.push(byte);
            in_string = escaped || byte != b'"';
            escaped = byte == b'\\' && !escaped;
            continue;
        }
        match byte {
            b'"' => {
                in_string = true;
                raw.push(byte);
            }
            b'{' | b'[' => {
                raw.push(byte);
                if bytes.peek().is_some_and(|next| *next == b'}' || *next == b']') {
                    raw.extend(bytes.next());
                } else {
                    depth += 1;
                    newline(&mut raw, depth);
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                newline(&mut raw, depth);
                raw.push(byte);
            }
            b',' => {
                raw.push(byte);
                newline(&mut raw, depth);
            }
            b':' => raw.extend_from_slice(b": "),
            _ => raw.push(byte),
        }
    }
    raw.push(b'\n');
    String::from_utf8_lossy(&raw).into_owned()
}

/// Escapes the same characters as Go's JSON encoder.
struct GoFormatter;

impl serde_json::ser::Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> std::io::Result<()> {
        let mut rest = fragment;
        while let Some(at) = rest.find(['<', '>', '&', '\u{2028}', '\u{2029}']) {
            let (plain, special) = rest.split_at(at);
            writer.write_all(plain.as_bytes())?;
            let Some(character) = special.chars().next() else { break };
            write!(writer, "\\u{:04x}", u32::from(character))?;
            rest = &special[character.len_utf8()..];
        }
        writer.write_all(rest.as_bytes())
    }
}

/// Body of an error response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ErrorJson {
    pub code: u16,
    pub message: String,
}

impl From<&Error> for ErrorJson {
    fn from(error: &Error) -> ErrorJson {
        ErrorJson { code: error.code.http(), message: error.message.clone() }
    }
}

fn default_type() -> String {
    PinType::Bad.name().to_owned()
}

/// A pin object in a state export.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PinObjectJson {
    pub cid: String,
    /// Creation time. It must be unique, because the ID of the pin object is derived from it.
    pub created: Timestamp,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
}

/// A pin in a REST response or a state export. Missing keys get default values.
#[derive(Clone, Debug, Deserialize)]
pub struct PinJson {
    #[serde(default)]
    pub replication_factor_min: i32,
    #[serde(default)]
    pub replication_factor_max: i32,
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    pub mode: String,
    #[serde(default)]
    pub shard_size: u64,
    #[serde(default)]
    pub user_allocations: Option<Vec<String>>,
    #[serde(default)]
    pub expire_at: Timestamp,
    #[serde(default)]
    pub metadata: Option<BTreeMap<String, String>>,
    #[serde(default)]
    pub pin_update: Option<String>,
    #[serde(default)]
    pub origins: Option<Vec<String>>,
    #[serde(default)]
    pub cid: Option<String>,
    #[serde(default = "default_type")]
    pub r#type: String,
    #[serde(default)]
    pub allocations: Option<Vec<String>>,
    #[serde(default)]
    pub max_depth: i32,
    #[serde(default)]
    pub reference: Option<String>,
    #[serde(default)]
    pub timestamp: Timestamp,
    #[serde(default)]
    pub leaving: Vec<String>,
    #[serde(default)]
    pub owners: Vec<String>,
    /// Only in state exports.
    #[serde(default)]
    pub owner_options: Vec<OwnerOptionsJson>,
    /// Only in state exports.
    #[serde(default)]
    pub stored: bool,
    /// Absent while the size is unknown.
    #[serde(default)]
    pub size: Option<u64>,
    #[serde(default)]
    pub file_name: String,
    /// Only in state exports: the object contains a pin object of the Pinning Service API instead of a pin.
    #[serde(default)]
    pub pin_object: Option<PinObjectJson>,
    #[serde(default)]
    pub private: bool,
    /// Only in state exports.
    #[serde(default)]
    pub asks_network: bool,
    /// Only in state exports: the object wraps a pin with private requests, so that no other program pins it.
    #[serde(default)]
    pub private_pin: Option<Box<PinJson>>,
}

fn peers<'a>(name: &str, texts: impl Iterator<Item = &'a String>) -> Result<Vec<PeerId>> {
    texts.map(|text| ids::parse_peer_id(text).map_err(|error| error.context(name))).collect()
}

fn texts<T: ToString>(list: &[T]) -> Vec<String> {
    list.iter().map(T::to_string).collect()
}

impl PinJson {
    /// Parses the pin. Errors name the invalid field.
    pub fn to_pin(&self) -> Result<Pin> {
        let cid = |name: &str, text: &Option<String>| -> Result<Option<Cid>> {
            text.as_deref().map(|text| ids::parse_cid(text).map_err(|error| error.context(name))).transpose()
        };
        let origins = self.origins.iter().flatten();
        Ok(Pin {
            cid: cid("cid", &self.cid)?.ok_or_else(|| Error::invalid("cid: missing"))?,
            kind: PinType::from_name(&self.r#type),
            max_depth: self.max_depth,
            options: PinOptions {
                replication_factor_min: self.replication_factor_min,
                replication_factor_max: self.replication_factor_max,
                name: self.name.clone(),
                shard_size_bytes: self.shard_size,
                metadata: self.metadata.clone().unwrap_or_default(),
                pin_update: cid("pin_update", &self.pin_update)?,
                expire_at: self.expire_at,
                origins: origins
                    .map(|text| crate::address::parse_multiaddr(text).map_err(|error| error.context("origins")))
                    .collect::<Result<_>>()?,
                privacy: self.private.then_some(Privacy::Private),
            },
            allocations: peers("allocations", self.allocations.iter().flatten())?,
            leaving: peers("leaving", self.leaving.iter())?,
            reference: cid("reference", &self.reference)?,
            timestamp: self.timestamp,
            revision: 0,
            owners: self.owners.clone(),
            owner_options: self.owner_options.iter().map(OwnerOptionsJson::to_proto).collect::<Result<_>>()?,
            stored: self.stored,
            size_bytes: self.size.unwrap_or(0),
            measured: self.size.is_some(),
            file_name: self.file_name.clone(),
            asks_network: self.asks_network,
        })
    }
}

fn optional_peer(bytes: &[u8]) -> Result<Option<String>> {
    if bytes.is_empty() { Ok(None) } else { ids::peer_from_bytes(bytes).map(|peer| Some(peer.to_string())) }
}

/// The `ipfs` object in [`IdJson`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IpfsIdJson {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub addresses: Option<Vec<String>>,
    pub error: String,
}

/// A peer, as returned by `GET /id` and `GET /peers`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdJson {
    pub id: String,
    pub addresses: Option<Vec<String>>,
    pub cluster_peers: Option<Vec<String>>,
    pub cluster_peers_addresses: Option<Vec<String>>,
    pub version: String,
    pub commit: String,
    pub rpc_protocol_version: String,
    pub error: String,
    pub ipfs: IpfsIdJson,
    pub peername: String,
    /// Absent if the peer is not draining.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departure: Option<DepartureJson>,
    /// Absent if the space of the peer is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskJson>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

impl TryFrom<&api::PeerId> for IdJson {
    type Error = Error;

    fn try_from(peer: &api::PeerId) -> Result<IdJson> {
        let reached = peer.error.is_empty();
        let ipfs = peer.ipfs.clone().unwrap_or_default();
        let list = |texts: &Vec<String>| reached.then(|| texts.clone());
        Ok(IdJson {
            id: ids::peer_from_bytes(&peer.id)?.to_string(),
            addresses: list(&peer.addresses),
            cluster_peers: if reached { Some(texts(&ids::peers_from_bytes(&peer.cluster_peers)?)) } else { None },
            cluster_peers_addresses: list(&peer.cluster_peers_addresses),
            version: peer.version.clone(),
            commit: String::new(),
            rpc_protocol_version: peer.rpc_protocol_version.clone(),
            error: peer.error.clone(),
            ipfs: IpfsIdJson { id: optional_peer(&ipfs.id)?, addresses: list(&ipfs.addresses), error: ipfs.error },
            // IPFS Cluster has no name for a peer that does not respond.
            peername: if reached { peer.peername.clone() } else { String::new() },
            departure: peer.departure.as_ref().map(DepartureJson::new),
            disk: peer.disk.map(DiskJson::from),
            witness: peer.witness,
            zone: peer.zone.clone(),
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VersionJson {
    pub version: String,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// An object in the response of `POST /add`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddedJson {
    pub name: String,
    pub cid: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub bytes: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub size: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allocations: Vec<String>,
    /// Who can still read private content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl AddedJson {
    pub fn added(name: &str, cid: &Cid, size: u64, allocations: &[PeerId]) -> AddedJson {
        let name = name.to_owned();
        let cid = Some(cid.to_string());
        AddedJson { name, cid, bytes: 0, size, allocations: texts(allocations), warnings: Vec::new() }
    }

    pub fn progress(name: &str, bytes: u64) -> AddedJson {
        AddedJson { name: name.to_owned(), cid: None, bytes, size: 0, allocations: Vec::new(), warnings: Vec::new() }
    }
}

/// A metric. `expire` and `received_at` are Unix times in nanoseconds, by the clock of the responding peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MetricJson {
    pub name: String,
    pub peer: String,
    pub value: String,
    pub expire: i64,
    pub valid: bool,
    pub weight: i64,
    pub partitionable: bool,
    pub received_at: i64,
}

impl TryFrom<&types::Metric> for MetricJson {
    type Error = Error;

    fn try_from(metric: &types::Metric) -> Result<MetricJson> {
        let remaining = i64::try_from(metric.ttl_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        Ok(MetricJson {
            name: metric.name.clone(),
            peer: ids::peer_from_bytes(&metric.peer)?.to_string(),
            value: metric.value.clone(),
            expire: Timestamp::now().unix_nanos().saturating_add(remaining),
            valid: metric.valid,
            weight: metric.weight,
            partitionable: metric.partitionable,
            received_at: metric.received_at_ns,
        })
    }
}

/// An alert. `resolved_at` and `what` are additions to IPFS Cluster's format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AlertJson {
    #[serde(flatten)]
    pub metric: MetricJson,
    pub triggered_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_at: Option<Timestamp>,
    pub what: String,
}

impl TryFrom<&api::Alert> for AlertJson {
    type Error = Error;

    /// Returns the subject of the alert as the metric name. Clients of IPFS Cluster expect every alert to be about an
    /// expired metric, and treat an expired `ping` as a failed peer.
    fn try_from(alert: &api::Alert) -> Result<AlertJson> {
        let name = alert.subject.strip_prefix(METRIC_PREFIX).unwrap_or(&alert.subject).to_owned();
        let metric = alert.metric.clone().unwrap_or_default();
        Ok(AlertJson {
            metric: MetricJson::try_from(&types::Metric { name, peer: alert.peer_id.clone(), ..metric })?,
            triggered_at: alert.triggered_at.map(Timestamp::from).unwrap_or_default(),
            resolved_at: alert.resolved_at.map(Timestamp::from),
            what: alert.what.clone(),
        })
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConnectGraphJson {
    pub cluster_id: String,
    pub id_to_peername: BTreeMap<String, String>,
    pub ipfs_links: BTreeMap<String, Vec<String>>,
    pub cluster_links: BTreeMap<String, Vec<String>>,
    pub cluster_trust_links: BTreeMap<String, bool>,
    pub cluster_to_ipfs: BTreeMap<String, String>,
}

impl TryFrom<&api::GraphReply> for ConnectGraphJson {
    type Error = Error;

    fn try_from(graph: &api::GraphReply) -> Result<ConnectGraphJson> {
        let text = |id: &Vec<u8>| ids::peer_from_bytes(id).map(|peer| peer.to_string());
        let texts = |list: &[Vec<u8>]| list.iter().map(text).collect::<Result<Vec<String>>>();
        let mut json = ConnectGraphJson { cluster_id: text(&graph.peer_id)?, ..ConnectGraphJson::default() };
        for peer in &graph.peers {
            let id = text(&peer.peer_id)?;
            json.cluster_trust_links.insert(id.clone(), true);
            json.cluster_links.insert(id.clone(), texts(&peer.links)?);
            if !peer.reached {
                continue;
            }
            json.id_to_peername.insert(id.clone(), peer.peername.clone());
            if !peer.ipfs_id.is_empty() {
                let ipfs = text(&peer.ipfs_id)?;
                json.ipfs_links.insert(ipfs.clone(), texts(&peer.swarm)?);
                json.cluster_to_ipfs.insert(id, ipfs);
            }
        }
        Ok(json)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GcKeyJson {
    pub key: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RepoGcJson {
    pub peer: String,
    pub peername: String,
    pub keys: Vec<GcKeyJson>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GlobalRepoGcJson {
    pub peer_map: BTreeMap<String, RepoGcJson>,
}

/// Parses a pin mode. As in IPFS Cluster, unknown names mean recursive.
pub fn mode_from_name(name: &str) -> PinMode {
    if name == PinMode::Direct.name() { PinMode::Direct } else { PinMode::Recursive }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_escaped_as_in_go_and_indentation_keeps_strings_unchanged() {
        let value = serde_json::json!({"a": "<b>&\u{2028}\"\\ {x}", "e": [], "o": {}, "l": [1, 2]});
        assert_eq!(
            String::from_utf8(to_go_json(&value)).unwrap(),
            "{\"a\":\"\\u003cb\\u003e\\u0026\\u2028\\\"\\\\ {x}\",\"e\":[],\"o\":{},\"l\":[1,2]}\n"
        );
        let pretty = indent(&to_go_json(&value));
        assert!(
            pretty.contains("    \"e\": [],\n    \"o\": {},\n    \"l\": [\n        1,\n        2\n    ]\n}\n"),
            "{pretty}"
        );
        assert_eq!(serde_json::from_str::<serde_json::Value>(&pretty).unwrap(), value);
    }
}
