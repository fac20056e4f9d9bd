//! Decides how a pin or unpin request changes the existing pin. The checks, their order and their error messages are
//! those of IPFS Cluster, because clients depend on them.
//!
//! Contains only pure functions: the caller passes in the time and the defaults.

use std::borrow::Cow;
use std::sync::Arc;

use pinfold_common::export::check_saved;
use pinfold_common::factors::Factors;
use pinfold_common::ids::peers_to_bytes;
use pinfold_common::pin::{MAX_NAME_BYTES, Pin, PinMode, PinOptions, PinRequest, PinType, check_depth, check_metadata};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::types::{self, OwnerOptions};

use super::draft::{Draft, Holders, is_everywhere};
use crate::pinset::PeerTable;
use crate::pinset::owners::{self, Requests};

/// The context of a decision.
#[derive(Clone, Copy)]
pub struct RuleContext<'a> {
    pub defaults: Factors,
    pub now: Timestamp,
    pub peers: &'a PeerTable,
}

/// Returns the CID of the pin from which the request copies its options (`pin_update`).
pub fn source_of(request: &PinRequest) -> Option<Vec<u8>> {
    request.options.pin_update.filter(|from| *from != request.cid).map(|from| from.to_bytes())
}

/// Returns the CIDs of other pins that the request reads or changes: the pin from which it copies options, and the pin
/// of an object that it replaces.
pub fn other_cids(request: &PinRequest) -> impl Iterator<Item = Vec<u8>> {
    let replaced = request.object.as_ref().map(|object| object.replaced_cid.clone());
    source_of(request).into_iter().chain(replaced.filter(|cid| !cid.is_empty()))
}

/// Whether a request may change what other users have asked for. An upload only adds content, even if it comes from an
/// administrator.
fn may_override(request: &PinRequest) -> bool {
    let is_upload = request.upload.is_some() || !request.allocations.is_empty();
    owners::restricted_user(request.requester.as_ref()).is_none() && !is_upload && request.object.is_none()
}

/// Returns what a user has asked for, unless that has expired.
fn earlier_request<'a>(requests: &'a Requests, user: &str, now: Timestamp) -> Option<&'a OwnerOptions> {
    requests.of_user(user).filter(|own| own.expire_at_seconds == 0 || own.expire_at_seconds > now.seconds)
}

/// Adds the options that the request keeps from the existing pin. Mode, expiry and copies are kept from `own`, the
/// earlier request of the same user, because a request must not depend on the pins of others.
fn with_kept_options<'a>(
    request: &'a PinRequest,
    existing: Option<&types::Pin>,
    own: Option<&OwnerOptions>,
) -> Result<Cow<'a, PinRequest>> {
    let kept = request.kept;
    let Some(existing) = existing.filter(|_| kept != types::Kept::default()) else { return Ok(Cow::Borrowed(request)) };
    let old = PinOptions::try_from(existing.options.clone().unwrap_or_default())?;
    let whole = owners::as_request(existing, "");
    let own = if own.is_none() && kept.inherit { Some(&whole) } else { own };

    let mut complete = request.clone();
    let options = &mut complete.options;
    if let Some(own) = own {
        if kept.max_depth {
            complete.max_depth = own.max_depth;
        }
        if kept.expire_at && own.expire_at_seconds != 0 {
            options.expire_at = Timestamp::from_seconds(own.expire_at_seconds);
        }
    }
    // Administrators change the pin as a whole, so a factor that they leave out stays as it is.
    let factors = if may_override(request) { Some(&whole) } else { own };
    if let Some(factors) = factors {
        if kept.replication_factor_min {
            options.replication_factor_min = factors.replication_factor_min;
        }
        if kept.replication_factor_max {
            options.replication_factor_max = factors.replication_factor_max;
        }
    }
    if kept.name {
        options.name = old.name;
    }
    if kept.shard_size_bytes {
        options.shard_size_bytes = old.shard_size_bytes;
    }
    if kept.origins {
        options.origins = old.origins;
    }
    if kept.metadata {
        let mut metadata = old.metadata;
        metadata.append(&mut options.metadata);
        check_metadata(metadata.iter().map(|(key, value)| (key.as_str(), value.as_str())))?;
        options.metadata = metadata;
    }
    Ok(Cow::Owned(complete))
}

/// Decides about a pin request. `existing` is the pin that this CID has now. `source` is the pin from which
/// `pin_update` copies.
pub fn pin(
    asked: &PinRequest,
    existing: Option<Arc<types::Pin>>,
    source: Option<&types::Pin>,
    context: RuleContext,
) -> Result<Draft> {
    if let Some(saved) = &asked.saved {
        return restore(asked, saved, existing, context);
    }
    if source_of(asked).is_some() {
        check_depth(asked.kind, asked.max_depth)?;
        return update(asked, existing, source.ok_or_else(Error::not_in_pinset)?, context);
    }

    let user = owners::name_of(asked.requester.as_ref());
    // A restored pin that had only objects belongs to nobody until the first of them is back.
    let takes_over = |pin: &&types::Pin| {
        pin.owners.is_empty() && pin.objects == 0 && asked.object.as_ref().is_some_and(|object| object.without_owners)
    };
    let mut requests = existing.as_deref().filter(|pin| !takes_over(pin)).map(Requests::of).unwrap_or_default();
    let earlier = if asked.object.is_none() { earlier_request(&requests, user, context.now).cloned() } else { None };
    let request = &*with_kept_options(asked, existing.as_deref(), earlier.as_ref())?;
    check_depth(request.kind, request.max_depth)?;

    let mut options = types::PinOptions::from(request.options.clone());
    options.pin_update = Vec::new();
    let wanted = Factors::new(options.replication_factor_min, options.replication_factor_max, context.defaults)?;
    options.replication_factor_min = wanted.min;
    options.replication_factor_max = wanted.max;
    check_expiry(request, context.now)?;

    let object =
        request.object.as_ref().map(|object| object.saved.clone().unwrap_or_else(|| new_object(request, &options)));
    let mut pin = types::Pin {
        cid: request.cid.to_bytes(),
        r#type: request.kind.to_proto() as i32,
        max_depth: request.max_depth,
        options: Some(options),
        timestamp: Some(context.now.into()),
        objects: existing.as_ref().map_or(0, |pin| pin.objects) + u64::from(object.is_some()),
        ..types::Pin::default()
    };

    let own = owners::as_request(&pin, user);
    // Users cannot make their own recursive pin direct, and administrators not that of anybody.
    let depth_before = if may_override(request) && !request.kept.max_depth {
        existing.as_ref().map(|pin| pin.max_depth)
    } else {
        earlier.map(|own| own.max_depth)
    };
    check_repin(&pin, existing.as_deref(), depth_before)?;
    check_type(&pin)?;

    if object.is_some() {
        pin.options = pin.options.map(|asked| owners::options_with_object(asked, existing.as_deref()));
        requests.add_object(own);
    } else {
        keep_labels_of_others(&mut pin, request, existing.as_deref(), &requests);
        override_others(&mut requests, request, &own);
        requests.set(own);
    }
    requests.apply_to(&mut pin);
    describe_content(&mut pin, existing.as_deref(), request.upload.as_ref());

    let mut draft = Draft::new(pin, existing, context.peers);
    draft.object = object;
    draft.receivers = receivers(request, context.peers)?;
    choose_peers(&mut draft, request, &requests, context.peers);
    Ok(draft)
}

/// Gives a pin the peers that were chosen for its upload, or leaves the choice to the allocator.
fn choose_peers(draft: &mut Draft, request: &PinRequest, requests: &Requests, peers: &PeerTable) {
    if is_everywhere(&draft.pin) || request.kind == PinType::Meta {
        draft.set_allocations(Vec::new());
    } else if request.allocations.is_empty() && draft.receivers.is_empty() {
        draft.ask_allocator(peers_to_bytes(&request.user_allocations), peers);
    } else {
        let user = owners::name_of(request.requester.as_ref());
        let may_move = !request.user_allocations.is_empty() && !requests.has_others(user);
        let holders = if may_move { Holders::Move } else { Holders::Stay };
        let preset =
            if request.allocations.is_empty() { draft.receivers.clone() } else { peers_to_bytes(&request.allocations) };
        draft.use_preset(preset, holders, peers);
    }
}

/// Name, metadata and origins exist once for each pin. If others need the pin too, only administrators can change them.
fn keep_labels_of_others(
    pin: &mut types::Pin,
    request: &PinRequest,
    existing: Option<&types::Pin>,
    requests: &Requests,
) {
    if let Some(existing) = existing
        && let Some(user) = owners::restricted_user(request.requester.as_ref())
        && requests.has_others(user)
    {
        pin.options.clone_from(&existing.options);
    }
}

/// Applies the options that an administrator has named to the requests of all users.
fn override_others(requests: &mut Requests, request: &PinRequest, own: &OwnerOptions) {
    if !may_override(request) {
        return;
    }
    if !(request.kept.replication_factor_min && request.kept.replication_factor_max) {
        requests.override_factors(own.replication_factor_min, own.replication_factor_max);
    }
    if !request.kept.expire_at {
        requests.override_expiry(own.expire_at_seconds);
    }
}

/// Sets what is known about the content of a pin, from its earlier version and from an upload.
fn describe_content(pin: &mut types::Pin, existing: Option<&types::Pin>, upload: Option<&types::Upload>) {
    if let Some(old) = existing {
        // A direct pin had only the root block.
        let is_same = old.max_depth == pin.max_depth;
        pin.stored = old.stored && (is_same || PinMode::of_depth(pin.max_depth) == PinMode::Direct);
        pin.size_bytes = if is_same { old.size_bytes } else { 0 };
        pin.measured = is_same && old.measured;
        pin.metered = old.metered;
        pin.file_name.clone_from(&old.file_name);
    }
    let Some(upload) = upload else { return };
    pin.stored |= upload.complete;
    if !pin.measured {
        pin.size_bytes = if upload.measured { upload.size_bytes } else { pin.size_bytes.max(upload.size_bytes) };
        pin.measured = upload.measured;
    }
    if pin.file_name.is_empty() && upload.file_name.len() <= MAX_NAME_BYTES {
        pin.file_name.clone_from(&upload.file_name);
    }
}

/// Adds a removed pin, or one from a backup whose blocks have just been stored. A pin that exists keeps its options and
/// its holders.
fn restore(
    request: &PinRequest,
    saved: &types::Pin,
    existing: Option<Arc<types::Pin>>,
    context: RuleContext,
) -> Result<Draft> {
    let pin = match existing.as_deref() {
        Some(existing) => types::Pin { revision: 0, ..existing.clone() },
        None => {
            let mut pin = types::Pin::from(check_saved(Pin::try_from(saved.clone())?, context.defaults)?);
            pin.cid = request.cid.to_bytes();
            pin.revision = 0;
            pin.owner_options.retain(|entry| !entry.for_objects);
            // A successor may be restored later or never, and its absence would end this pin.
            for entry in &mut pin.owner_options {
                entry.successor = Vec::new();
                entry.was_object = false;
            }
            pin
        }
    };

    let mut draft = Draft::new(pin, existing, context.peers);
    draft.receivers = receivers(request, context.peers)?;
    if is_everywhere(&draft.pin) || draft.pin.r#type() == types::PinType::Meta {
        draft.set_allocations(Vec::new());
    } else if request.upload.is_some() {
        draft.use_preset(draft.receivers.clone(), Holders::Stay, context.peers);
    } else if draft.existing.is_some() {
        draft.use_preset(Vec::new(), Holders::Stay, context.peers);
    } else {
        draft.add_former_holders(saved, context.peers);
        draft.use_preset(peers_to_bytes(&request.user_allocations), Holders::Move, context.peers);
    }
    Ok(draft)
}

/// Returns the members that have received the blocks of an upload. Fails if all receivers have left the cluster.
fn receivers(request: &PinRequest, peers: &PeerTable) -> Result<Vec<Vec<u8>>> {
    // A gateway with an older release names them only in `allocations`.
    let named = match &request.upload {
        Some(upload) => upload.receivers.clone(),
        None => peers_to_bytes(&request.allocations),
    };
    let members: Vec<Vec<u8>> = named.into_iter().filter(|peer| peers.member(peer).is_some()).collect();
    if members.is_empty() && request.upload.is_some() {
        return Err(Error::unavailable("the peers that received the upload have left the cluster; upload it again"));
    }
    Ok(members)
}

/// Returns the new version of a pin whose object `user` replaces with one for the CID `successor`. It keeps the old
/// content until the new one is complete. `None` if the pin needs no change.
pub fn predecessor(existing: &types::Pin, user: &str, successor: &[u8], now_seconds: i64) -> Option<types::Pin> {
    let mut pin = existing.clone();
    let mut requests = Requests::of(existing);
    requests.keep_for_successor(user, successor, now_seconds);
    requests.apply_to(&mut pin);
    (existing.cid != successor && pin != *existing).then_some(pin)
}

/// Returns the pin object that a request adds.
fn new_object(request: &PinRequest, options: &types::PinOptions) -> types::PinObject {
    types::PinObject {
        id: 0,
        user: request.requester.as_ref().map(|requester| requester.user.clone()).unwrap_or_default(),
        cid: request.cid.to_bytes(),
        name: options.name.clone(),
        meta: options.metadata.clone(),
        origins: options.origins.clone(),
        revision: 0,
    }
}

/// Creates the pin for a request with `pin_update`: a copy of the existing pin `source` with a new CID. The request can
/// also change the name and the expiry time. Unlike in IPFS Cluster, an expiry time in the past is an error.
///
/// The new pin stores the CID of `source` in `pin_update`, because IPFS nodes can pin the new content faster if they
/// know the old one.
fn update(
    request: &PinRequest,
    existing: Option<Arc<types::Pin>>,
    source: &types::Pin,
    context: RuleContext,
) -> Result<Draft> {
    if PinType::from_proto(source.r#type) != PinType::Data {
        return Err(Error::rejected("this pin type cannot be updated"));
    }
    check_expiry(request, context.now)?;
    let user = owners::name_of(request.requester.as_ref());
    // If several users share the source, copy what this user has asked for.
    let copied = earlier_request(&Requests::of(source), user, context.now).cloned();
    let mut own = OwnerOptions {
        successor: Vec::new(),
        was_object: false,
        ..copied.unwrap_or_else(|| owners::as_request(source, user))
    };
    if request.options.expire_at >= context.now {
        own.expire_at_seconds = request.options.expire_at.seconds;
    }

    let mut pin = types::Pin {
        cid: request.cid.to_bytes(),
        r#type: source.r#type,
        max_depth: own.max_depth,
        options: source.options.clone(),
        reference: source.reference.clone(),
        timestamp: Some(context.now.into()),
        objects: existing.as_ref().map_or(0, |pin| pin.objects),
        ..types::Pin::default()
    };
    let options = pin.options.get_or_insert_default();
    options.pin_update = source.cid.clone();
    if !request.options.name.is_empty() {
        options.name = request.options.name.clone();
    }

    let mut requests = existing.as_deref().map(Requests::of).unwrap_or_default();
    let depth_before = earlier_request(&requests, user, context.now).map(|own| own.max_depth);
    check_repin(&pin, existing.as_deref(), depth_before)?;
    check_type(&pin)?;
    keep_labels_of_others(&mut pin, request, existing.as_deref(), &requests);
    requests.set(own);
    requests.apply_to(&mut pin);
    describe_content(&mut pin, existing.as_deref(), None);

    let mut draft = Draft::new(pin, existing, context.peers);
    if is_everywhere(&draft.pin) {
        draft.set_allocations(Vec::new());
    } else {
        let holders = if requests.has_others(user) { Holders::Stay } else { Holders::Move };
        draft.use_preset(source.allocations.clone(), holders, context.peers);
    }
    Ok(draft)
}

fn check_expiry(request: &PinRequest, now: Timestamp) -> Result<()> {
    if request.options.is_expired(now) {
        return Err(Error::rejected("pin.ExpireAt set before current time"));
    }
    Ok(())
}

/// `depth_before` is the depth of the request that the new one replaces.
fn check_repin(new: &types::Pin, existing: Option<&types::Pin>, depth_before: Option<i32>) -> Result<()> {
    let Some(existing) = existing else { return Ok(()) };
    let new_type = PinType::from_proto(new.r#type);
    let old_type = PinType::from_proto(existing.r#type);
    if new_type != old_type {
        return Err(Error::rejected(format!(
            "cannot repin CID with different tracking method, clear state with pin rm to proceed. New: {}. Was: {}",
            new_type.name(),
            old_type.name()
        )));
    }
    let new_mode = PinMode::of_depth(new.max_depth);
    if depth_before.map(PinMode::of_depth) == Some(PinMode::Recursive) && new_mode != PinMode::Recursive {
        return Err(Error::rejected(format!(
            "cannot repin a CID which is already pinned in recursive mode (new pin is pinned as {}). Unpin it first.",
            new_mode.name()
        )));
    }
    Ok(())
}

/// Checks the requirements of the pin's type. Types that need a reference to another pin are always refused, because a
/// request cannot contain a reference.
fn check_type(pin: &types::Pin) -> Result<()> {
    let referenced = !pin.reference.is_empty();
    let wrong = match PinType::from_proto(pin.r#type) {
        PinType::Data if referenced => "data pins should not reference other pins",
        PinType::Shard if !(1..=2).contains(&pin.max_depth) => "must pin shards go depth 1",
        PinType::ClusterDag if pin.max_depth != 0 => "must pin roots directly",
        PinType::ClusterDag if !referenced => "clusterDAG pins should reference a Meta pin",
        PinType::Meta if !pin.allocations.is_empty() => "meta pin should not specify allocations",
        PinType::Meta if !referenced => "metaPins should reference a ClusterDAG",
        PinType::Bad => "unrecognized pin type",
        PinType::Data | PinType::Shard | PinType::ClusterDag | PinType::Meta => return Ok(()),
    };
    Err(Error::rejected(wrong))
}

/// Returns the CIDs to remove when `existing` is unpinned: its own CID and, if the content is sharded, the CID of the
/// cluster DAG.
pub fn unpin(existing: &types::Pin) -> Result<Vec<Vec<u8>>> {
    match PinType::from_proto(existing.r#type) {
        PinType::Data => Ok(vec![existing.cid.clone()]),
        PinType::Meta if existing.reference.is_empty() => Ok(vec![existing.cid.clone()]),
        PinType::Meta => Ok(vec![existing.cid.clone(), existing.reference.clone()]),
        PinType::Shard => Err(Error::rejected("cannot unpin a shard directly. Unpin content root CID instead")),
        PinType::ClusterDag => {
            Err(Error::rejected("cannot unpin a Cluster DAG directly. Unpin content root CID instead"))
        }
        PinType::Bad => Err(Error::rejected("unrecognized pin type")),
    }
}

#[cfg(test)]
mod shared_tests;
#[cfg(test)]
mod tests;
