//! Handles the calls `pin/…` that change and verify the pins of the cluster.

use bytes::Bytes;
use futures::StreamExt as _;
use ipfs_unixfs::content::read_block;
use pinfold_common::formats::json::to_go_json;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::holding_name;
use pinfold_common::model::pin::{PinMode, PinOptions, PinRequest};
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::query::Query;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::Kept;
use serde::Serialize;

use super::Call;
use super::cid_text::CidText;
use super::respond::{self, Answer};
use super::stat::visit_all;
use crate::api::pin_options;
use crate::cluster::fanout::{ListingRequest, Scope};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Pins {
    pins: Vec<String>,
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
    /// Pins content. The response waits for it only with the setting `wait_for_pins`.
    pub(super) async fn pin_add(&self) -> Result<Answer> {
        let options = pin_options::parse(&self.query, Timestamp::now())?;
        let is_direct = !self.query.flag("recursive", true)? || self.query.get("type") == PinMode::Direct.name();
        let mode = if is_direct { PinMode::Direct } else { options.mode };
        let mut awaited = Vec::new();
        let mut pins = Vec::new();
        for path in self.arguments()? {
            let cid = self.cid_of(path).await?;
            // A direct pin in place of a recursive one would release the content below it.
            if mode == PinMode::Direct && self.own_mode(&cid).await? == Some(PinMode::Recursive) {
                return Err(Error::rejected(format!("pin: {cid} already pinned recursively")));
            }
            self.check_offline(&cid, mode).await?;
            let request = PinRequest {
                max_depth: mode.depth(),
                options: options.pin.clone(),
                user_allocations: options.user_allocations.clone(),
                kept: kept(&self.query),
                ..PinRequest::new(cid)
            };
            if self.config.waits_for_pins {
                awaited.push(request);
            } else {
                self.operations.pin(&self.user, request, Vec::new()).await?;
            }
            pins.push(self.cids.write(&cid));
        }
        if self.config.waits_for_pins {
            let mut fetching = self.start_fetching(awaited);
            if self.query.flag("progress", false)? {
                return respond::lines(fetching.lines(to_go_json(&Pins { pins }).into())).await;
            }
            fetching.end().await?;
        }
        Ok(respond::json(&Pins { pins }))
    }

    pub(super) async fn pin_rm(&self) -> Result<Answer> {
        let mut pins = Vec::new();
        for path in self.arguments()? {
            let cid = self.cid_of(path).await?;
            if !self.query.flag("recursive", true)? && self.own_mode(&cid).await? == Some(PinMode::Recursive) {
                return Err(Error::rejected(format!("{cid} is pinned recursively")));
            }
            self.operations.unpin(&self.user, &cid, Vec::new()).await.map_err(|error| match error.code {
                // Clients of Kubo compare the whole text.
                Code::NotFound => Error::not_found("not pinned or pinned indirectly"),
                _ => error,
            })?;
            pins.push(self.cids.write(&cid));
        }
        Ok(respond::json(&Pins { pins }))
    }

    /// Pins the second argument with the options of the first, and unpins the first once the second is complete.
    pub(super) async fn pin_update(&self) -> Result<Answer> {
        let [from, to] = self.arguments.as_slice() else {
            return Err(Error::invalid("arguments \"from-path\" and \"to-path\" are required"));
        };
        let from = self.cid_of(from).await?;
        let to = self.cid_of(to).await?;
        let pin = self.operations.get(&self.user, &from, Consistency::Linearizable).await?.pin;
        let Some(pin) = pin.filter(|pin| PinMode::of_depth(pin.max_depth) == PinMode::Recursive) else {
            return Err(Error::not_found(format!("'from' cid was not recursively pinned already: {from}")));
        };
        if from != to {
            let unpins = self.query.flag("unpin", true)?;
            let is_removable = |request: &Request| {
                let is_own = self.user.is_admin() || request.owner.is(self.user.name());
                is_own && !request.is_for_objects() && holding_name(request.owner.as_str()).is_none()
            };
            if unpins && !Requests::without_labels(&pin).0.iter().any(is_removable) {
                let why = format!(
                    "the pin {from} belongs to other users, to a name or to the Pinning Service API; add unpin=false"
                );
                return Err(Error::new(Code::PermissionDenied, why));
            }
            self.check_offline(&to, PinMode::Recursive).await?;
            let options = PinOptions { pin_update: Some(from), ..PinOptions::default() };
            let request = PinRequest { options, ..PinRequest::new(to) };
            if self.config.waits_for_pins {
                self.start_fetching(vec![request]).end().await?;
            } else {
                self.operations.pin(&self.user, request, Vec::new()).await?;
            }
            if unpins {
                self.operations.unpin_when_replaced(&self.user, &from, &to).await?;
            }
        }
        Ok(respond::json(&Pins { pins: vec![self.cids.write(&from), self.cids.write(&to)] }))
    }

    /// The mode in which the caller has pinned a CID. `None` if only other users have pinned it, or nobody.
    async fn own_mode(&self, cid: &Cid) -> Result<Option<PinMode>> {
        let Some(pin) = self.operations.get(&self.user, cid, Consistency::Linearizable).await?.pin else {
            return Ok(None);
        };
        let caller = match self.user.requester() {
            Some(caller) if !pin.owners.is_empty() => caller,
            Some(_) | None => return Ok(Some(PinMode::of_depth(pin.max_depth))),
        };
        if !pin.owners.contains(&caller.user) {
            return Ok(None);
        }
        let own_options = pin.owner_options.iter().find(|options| !options.for_objects && options.user == caller.user);
        let max_depth = own_options.map_or(pin.max_depth, |options| options.max_depth);
        Ok(Some(PinMode::of_depth(max_depth)))
    }

    /// With the option `offline`, fails unless the cluster has the content already.
    async fn check_offline(&self, cid: &Cid, mode: PinMode) -> Result<()> {
        if !self.is_offline()? {
            return Ok(());
        }
        match mode {
            PinMode::Direct => {
                read_block(&self.blocks()?, cid).await?;
            }
            PinMode::Recursive => {
                if let Some(missing) = visit_all(self.blocks()?, *cid, |_, _| Ok(())).await? {
                    return Err(missing);
                }
            }
        }
        Ok(())
    }

    /// Lists the pins of which no peer has a complete copy. With `verbose`, lists all pins.
    pub(super) async fn pin_verify(&self) -> Result<Answer> {
        let is_verbose = self.query.flag("verbose", false)?;
        let cids = self.cids;
        let is_quiet = self.query.flag("quiet", false)?;
        if is_verbose && is_quiet {
            return Err(Error::invalid("the --verbose and --quiet options can not be used at the same time"));
        }
        let request = ListingRequest { scope: Scope::AllPeers, filter: Filter::ALL, after: Vec::new(), limit: 0 };
        let listing = self.operations.status_all(&self.user, request).await?;
        let lines = listing.map(move |items| {
            let items = items?;
            let verified = items.iter().map(|item| Verified::new(item, cids));
            let mut verified = verified.collect::<Result<Vec<_>>>()?;
            if is_quiet {
                for pin in &mut verified {
                    pin.bad_nodes.clear();
                }
            }
            let shown = verified.iter().filter(|pin| is_verbose || !pin.ok);
            Ok(Bytes::from(shown.flat_map(to_go_json).collect::<Vec<u8>>()))
        });
        respond::lines(lines.boxed()).await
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
    fn new(item: &api::GlobalPinInfo, cids: CidText) -> Result<Verified> {
        let cid = cids.write(&cid_from_bytes(&item.cid)?);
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
