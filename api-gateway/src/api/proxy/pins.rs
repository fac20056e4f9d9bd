//! Handles the calls `pin/…`, which act on the pins of the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use pinfold_common::ids::{cid_from_bytes, shorten};
use pinfold_common::json::to_go_json;
use pinfold_common::pin::{PinMode, PinOptions, PinRequest, PinType};
use pinfold_common::query::Query;
use pinfold_common::status::{Filter, TrackerStatus};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::{self, Kept};
use serde::Serialize;

use super::Call;
use super::respond::{self, Answer};
use crate::api::pin_options;
use crate::cluster::fanout::{ListingRequest, Scope};
use crate::operations::ListRequest;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Pins {
    pins: Vec<String>,
}

/// A pin in a response of `pin/ls`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PinObject<'a> {
    /// Set only in streamed responses. In all others, the CID is the key of this object.
    #[serde(skip_serializing_if = "Option::is_none")]
    cid: Option<String>,
    r#type: &'static str,
    /// Set only if the client asked for names.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
}

/// Which pins `pin/ls` lists.
#[derive(Clone)]
struct PinFilter {
    /// `None` selects the pins of all modes.
    mode: Option<PinMode>,
    /// Text that the name of a pin must contain.
    name: String,
    with_names: bool,
}

/// Keeps all options of an existing pin. For calls that have no pin options.
pub(super) fn all_kept() -> Kept {
    kept(&Query::default())
}

/// Returns which options of an existing pin are kept: those that the request does not set.
pub(super) fn kept(query: &Query<'_>) -> Kept {
    let is_missing = |names: &[&str]| names.iter().all(|name| query.get(name).is_empty());
    Kept {
        max_depth: false,
        replication_factor_min: is_missing(&["replication", "replication-min"]),
        replication_factor_max: is_missing(&["replication", "replication-max"]),
        name: is_missing(&["name", "pin-name"]),
        shard_size_bytes: true,
        metadata: true,
        expire_at: is_missing(&["expire-at", "expire-in"]),
        origins: is_missing(&["origins"]),
        inherit: false,
    }
}

impl Call<'_> {
    /// Pins content. As in IPFS Cluster, the response does not wait until the IPFS nodes have fetched it.
    pub(super) async fn pin_add(&self) -> Result<Answer> {
        let options = pin_options::parse(&self.query, Timestamp::now())?;
        let is_direct = !self.query.flag("recursive", true)? || self.query.get("type") == PinMode::Direct.name();
        let mode = if is_direct { PinMode::Direct } else { options.mode };
        let mut pins = Vec::new();
        for path in self.arguments()? {
            let cid = self.operations.resolve(&self.user, path).await?;
            let request = PinRequest {
                max_depth: mode.depth(),
                options: options.pin.clone(),
                user_allocations: options.user_allocations.clone(),
                kept: kept(&self.query),
                ..PinRequest::new(cid)
            };
            self.operations.pin(&self.user, request, Vec::new()).await?;
            pins.push(cid.to_string());
        }
        Ok(respond::json(&Pins { pins }))
    }

    pub(super) async fn pin_rm(&self) -> Result<Answer> {
        let mut pins = Vec::new();
        for path in self.arguments()? {
            let cid = self.operations.resolve(&self.user, path).await?;
            self.operations.unpin(&self.user, &cid, Vec::new()).await.map_err(|error| match error.code {
                // Clients of Kubo recognise this error by its first part, and clients of IPFS Cluster by its second
                // part.
                Code::NotFound => error.context("not pinned or pinned indirectly"),
                _ => error,
            })?;
            pins.push(cid.to_string());
        }
        Ok(respond::json(&Pins { pins }))
    }

    /// Pins the second argument with the options of the first, and unpins the first once the second is complete.
    pub(super) async fn pin_update(&self) -> Result<Answer> {
        let [from, to] = self.arguments.as_slice() else {
            return Err(Error::invalid("arguments \"from-path\" and \"to-path\" are required"));
        };
        let from = self.operations.resolve(&self.user, from).await?;
        let to = self.operations.resolve(&self.user, to).await?;
        if from != to {
            let options = PinOptions { pin_update: Some(from), ..PinOptions::default() };
            self.operations.pin(&self.user, PinRequest { options, ..PinRequest::new(to) }, Vec::new()).await?;
            if self.query.flag("unpin", true)? {
                self.operations.unpin_when_replaced(&self.user, &from, &to).await?;
            }
        }
        Ok(respond::json(&Pins { pins: vec![from.to_string(), to.to_string()] }))
    }

    pub(super) async fn pin_ls(&self) -> Result<Answer> {
        let is_streamed = self.query.flag("stream", false)? || self.query.flag("s", false)?;
        let name = self.query.get("name").to_owned();
        let with_names = self.query.flag("names", false)? || !name.is_empty();
        let mode = match self.query.get("type") {
            "" | "all" => None,
            "recursive" => Some(PinMode::Recursive),
            "direct" => Some(PinMode::Direct),
            "indirect" => return self.no_indirect_pins(is_streamed).await,
            other => {
                let expected = "must be one of {direct, indirect, recursive, all}";
                return Err(Error::invalid(format!("invalid type '{}', {expected}", shorten(other))));
            }
        };
        let filter = PinFilter { mode, name, with_names };
        let pins = match self.arguments.as_slice() {
            [] => self.listed().await?,
            paths => self.named(paths, &filter).await?,
        };
        let format: fn(&PinFilter, &[types::Pin]) -> Result<Vec<u8>> = match is_streamed {
            true => PinFilter::lines,
            false => PinFilter::members,
        };
        let texts = pins.map(move |pins| format(&filter, &pins?));
        let texts = texts.filter(|text| std::future::ready(!text.as_ref().is_ok_and(Vec::is_empty)));
        if is_streamed {
            return respond::lines(texts.map(|text| text.map(Bytes::from)).boxed()).await;
        }
        respond::pieces(respond::list("{\"Keys\":{", texts, "}}\n")).await
    }

    /// Answers a request for indirect pins. The result is always empty, because the cluster does not know which blocks
    /// are below its pins.
    async fn no_indirect_pins(&self, is_streamed: bool) -> Result<Answer> {
        if let Some(path) = self.arguments.first() {
            return Err(not_pinned(path));
        }
        if is_streamed { respond::lines(stream::empty().boxed()).await } else { Ok(respond::json(&NoKeys::default())) }
    }

    /// Streams all pins in chunks.
    async fn listed(&self) -> Result<BoxStream<'static, Result<Vec<types::Pin>>>> {
        let request = ListRequest {
            after: Vec::new(),
            limit: 0,
            // Leave out pins of other types: they are parts of content that IPFS Cluster has split into shards.
            types: [PinType::Data, PinType::Meta].map(|kind| kind.to_proto() as i32).to_vec(),
            consistency: Consistency::Local,
        };
        let chunks = self.operations.list(&self.user, request).await?;
        Ok(chunks.map(|chunk| chunk.map(|chunk| chunk.pins)).boxed())
    }

    /// Returns the pins of the content at these paths. Fails if a path is not pinned.
    async fn named(&self, paths: &[String], filter: &PinFilter) -> Result<BoxStream<'static, Result<Vec<types::Pin>>>> {
        let mut pins = Vec::new();
        for path in paths {
            let cid = self.operations.resolve(&self.user, path).await?;
            let pin = self.operations.get(&self.user, &cid, Consistency::Local).await?.pin;
            pins.push(pin.filter(|pin| filter.matches_mode(pin)).ok_or_else(|| not_pinned(path))?);
        }
        Ok(stream::iter([Ok(pins)]).boxed())
    }

    /// Lists the pins of which no peer has a complete copy. With `verbose`, lists all pins.
    pub(super) async fn pin_verify(&self) -> Result<Answer> {
        let is_verbose = self.query.flag("verbose", false)?;
        let request = ListingRequest { scope: Scope::AllPeers, filter: Filter::ALL, after: Vec::new(), limit: 0 };
        let listing = self.operations.status_all(&self.user, request).await?;
        let lines = stream::unfold(listing, move |mut listing| async move {
            let items = listing.next().await?;
            let text = items.and_then(|items| {
                let verified = items.iter().map(Verified::new).collect::<Result<Vec<_>>>()?;
                let shown = verified.iter().filter(|pin| is_verbose || !pin.ok);
                Ok(Bytes::from(shown.flat_map(to_go_json).collect::<Vec<u8>>()))
            });
            Some((text, listing))
        });
        respond::lines(lines.boxed()).await
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NoKeys {
    keys: BTreeMap<String, String>,
}

fn not_pinned(path: &str) -> Error {
    Error::not_found(format!("path '{}' is not pinned", shorten(path)))
}

impl PinFilter {
    fn matches_mode(&self, pin: &types::Pin) -> bool {
        self.mode.is_none_or(|mode| mode == PinMode::of_depth(pin.max_depth))
    }

    /// Returns those pins that match the filter, each with its CID.
    fn select<'a>(&'a self, pins: &'a [types::Pin]) -> impl Iterator<Item = Result<(Cid, PinObject<'a>)>> {
        let name_of = |pin: &'a types::Pin| pin.options.as_ref().map_or("", |options| options.name.as_str());
        let selected = pins.iter().filter(move |pin| self.matches_mode(pin) && name_of(pin).contains(&self.name));
        selected.map(move |pin| {
            let name = self.with_names.then(|| name_of(pin));
            let object = PinObject { cid: None, r#type: PinMode::of_depth(pin.max_depth).name(), name };
            Ok((cid_from_bytes(&pin.cid)?, object))
        })
    }

    /// Formats the matching pins as JSON documents, one per line.
    fn lines(&self, pins: &[types::Pin]) -> Result<Vec<u8>> {
        let mut lines = Vec::new();
        for selected in self.select(pins) {
            let (cid, object) = selected?;
            lines.extend(to_go_json(&PinObject { cid: Some(cid.to_string()), ..object }));
        }
        Ok(lines)
    }

    /// Formats the matching pins as members of a JSON object, with the CIDs as keys.
    fn members(&self, pins: &[types::Pin]) -> Result<Vec<u8>> {
        let mut members = Vec::new();
        for selected in self.select(pins) {
            let (cid, object) = selected?;
            if !members.is_empty() {
                members.push(b',');
            }
            members.extend(format!("\"{cid}\":").into_bytes());
            members.extend(to_go_json(&object).trim_ascii_end());
        }
        Ok(members)
    }
}

/// Whether a pin is complete, as `pin/verify` reports it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Verified {
    cid: String,
    ok: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bad_nodes: Vec<BadNode>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BadNode {
    cid: String,
    err: String,
}

impl Verified {
    fn new(item: &api::GlobalPinInfo) -> Result<Verified> {
        let cid = cid_from_bytes(&item.cid)?.to_string();
        let status_of = |peer: &api::PeerStatus| TrackerStatus::from_proto(peer.status);
        if item.peers.iter().any(|peer| status_of(peer) == TrackerStatus::Pinned) {
            return Ok(Verified { cid, ok: true, bad_nodes: Vec::new() });
        }
        let holders = item.peers.iter().filter(|peer| status_of(peer) != TrackerStatus::Remote);
        let bad_nodes = holders.map(|peer| {
            let separator = if peer.error.is_empty() { "" } else { ": " };
            let err = format!("{}: {}{separator}{}", peer.peername, status_of(peer), peer.error);
            BadNode { cid: cid.clone(), err }
        });
        Ok(Verified { bad_nodes: bad_nodes.collect(), ok: false, cid })
    }
}
