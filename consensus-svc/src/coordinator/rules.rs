//! Decides how a pin or unpin request changes the existing pin. The checks, their order and their error messages are
//! those of IPFS Cluster, because clients depend on them.
//!
//! Contains only pure functions: the caller passes in the time and the defaults.

use std::borrow::Cow;
use std::sync::Arc;

use pinfold_common::formats::export::check_saved;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::holding_name;
use pinfold_common::model::pin::{Exposure, Privacy};
use pinfold_common::model::pin::{
    MAX_NAME_BYTES, Pin, PinMode, PinOptions, PinRequest, PinType, check_depth, check_metadata,
};
use pinfold_common::model::privacy;
use pinfold_common::model::request::{Copies, Depth, Expiry, Kind, NOBODY, Needs, Owner, Request, labels};
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;
use prost::Message as _;

use super::draft::{Draft, Holders, is_everywhere};
use super::holders::{self, derive};
use crate::pinset::{PeerTable, owners};

/// A pin must fit into a log entry. If its requests are larger than this together, only small ones are added.
const MAX_REQUESTS_BYTES: usize = 512 << 10;
const SMALL_REQUEST_BYTES: usize = 640;

/// The context of a decision.
#[derive(Clone, Copy)]
pub struct RuleContext<'a> {
    pub defaults: Factors,
    pub now: Timestamp,
    pub peers: &'a PeerTable,
}

/// Returns the CID of the pin from which the request copies its options (`pin_update`).
pub fn source_of(request: &PinRequest) -> Option<CidBytes> {
    request.options.pin_update.filter(|from| *from != request.cid).map(CidBytes::from)
}

/// Returns the CIDs of other pins that the request reads or changes: the pin from which it copies options, and the pin
/// of an object that it replaces.
pub fn other_cids(request: &PinRequest) -> impl Iterator<Item = CidBytes> {
    let replaced = request.object.as_ref().map(|object| object.replaced_cid().clone());
    source_of(request).into_iter().chain(replaced.filter(|cid| !cid.is_empty()))
}

/// Whether a request may change what other users have asked for. An upload only adds content, even if it comes from an
/// administrator.
fn may_override(request: &PinRequest) -> bool {
    let is_upload = request.upload.is_some() || !request.allocations.is_empty();
    owners::restricted_user(request.requester.as_ref()).is_none() && !is_upload && request.object.is_none()
}

/// Returns what an owner has asked for, unless that has expired.
fn earlier_request<'a>(requests: &'a Requests, user: &str, now: Timestamp) -> Option<&'a Request> {
    requests.of_owner(user).filter(|own| !own.needs.expiry.has_passed(now.seconds))
}

/// The request that an upload with a link leaves as it is.
pub(super) fn request_of_uploader<'a>(
    asked: &PinRequest,
    requests: &'a Requests,
    now: Timestamp,
) -> Option<&'a Request> {
    let requester = asked.requester.as_ref();
    // Administrators see the pins from before the first user as their own.
    let is_admin = owners::restricted_user(requester).is_none();
    let anonymous = earlier_request(requests, NOBODY, now).filter(|_| is_admin);
    earlier_request(requests, owners::name_of(requester), now).or(anonymous)
}

/// The requests from which a new one takes the options that it leaves out. They are those of other users only on
/// demand, and for administrators, who change a pin as a whole.
struct Precedents<'a> {
    mode_and_expiry: Option<&'a Request>,
    factors: Option<&'a Request>,
    labels: Option<&'a Request>,
}

impl<'a> Precedents<'a> {
    /// `whole` stands for the existing pin.
    fn new(
        request: &PinRequest,
        requests: &'a Requests,
        earlier: Option<&'a Request>,
        whole: Option<&'a Request>,
    ) -> Precedents<'a> {
        let requester = request.requester.as_ref();
        let inherits = request.kept.inherit && !owners::is_tenant(requester);
        let own = if inherits { earlier.or(whole) } else { earlier };
        if may_override(request) {
            return Precedents { mode_and_expiry: own, factors: whole, labels: own.or(whole) };
        }
        let is_admin = owners::restricted_user(requester).is_none();
        let anonymous = requests.of_owner(NOBODY).filter(|_| is_admin);
        Precedents { mode_and_expiry: own, factors: own, labels: own.or(anonymous) }
    }
}

/// Adds the options that the request keeps.
fn with_kept_options<'a>(request: &'a PinRequest, precedents: &Precedents) -> Result<Cow<'a, PinRequest>> {
    let kept = request.kept;
    if kept == types::Kept::default() {
        return Ok(Cow::Borrowed(request));
    }

    let mut complete = request.clone();
    let options = &mut complete.options;
    if let Some(own) = precedents.mode_and_expiry {
        if kept.max_depth {
            complete.max_depth = own.needs.depth.max_depth();
        }
        if kept.expire_at
            && let Expiry::At(seconds) = own.needs.expiry
        {
            options.expire_at = Timestamp::from_seconds(seconds);
        }
    }
    if let Some(factors) = precedents.factors {
        if kept.replication_factor_min {
            options.replication_factor_min = factors.needs.copies.min_factor();
        }
        if kept.replication_factor_max {
            options.replication_factor_max = factors.needs.copies.max_factor();
        }
    }
    let Some(labelled) = precedents.labels else { return Ok(Cow::Owned(complete)) };
    let old = PinOptions::try_from(labelled.options())?;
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
    if earlier.is_none() {
        check_changeable(asked, &requests)?;
    }
    if let Some(existing) = existing.as_ref().filter(|_| asked.upload.as_ref().is_some_and(|upload| upload.only_adds))
        && let Some(own) = request_of_uploader(asked, &requests, context.now)
    {
        check_keeps(own, asked)?;
        return Ok(Draft::new(existing.as_ref().clone(), Some(existing.clone()), context.peers));
    }
    let whole = existing.as_deref().map(|pin| Request::of_pin(pin, Owner::Anonymous));
    let precedents = Precedents::new(asked, &requests, earlier.as_ref(), whole.as_ref());
    let request = &*with_kept_options(asked, &precedents)?;
    check_depth(request.kind, request.max_depth)?;
    let privacy = privacy_of(request, existing.as_deref());
    let mut own = own_request(request, file_name(request, precedents.labels), privacy, context)?;
    if let Some(earlier) = earlier.as_ref().filter(|_| own.chosen_peers.is_empty()) {
        own.chosen_peers.clone_from(&earlier.chosen_peers);
    }

    let kind = request.kind.to_proto() as i32;
    // Users cannot make their own recursive pin direct, and administrators not that of anybody.
    let replaced = if may_override(request) && !request.kept.max_depth { &whole } else { &earlier };
    check_repin(kind, &own, existing.as_deref(), replaced.as_ref())?;
    let mut pin = types::Pin { r#type: kind, reference: Vec::new(), ..base(request, existing.as_deref(), context.now) };
    check_type(&pin, own.needs.depth.max_depth())?;
    check_size(&requests, &own)?;

    let copies = own.needs.copies;
    let public_before = count_public(&requests);
    let copies_before = copies_of(&requests);
    let object =
        request.object.as_ref().map(|object| object.saved.clone().unwrap_or_else(|| new_object(request, &own)));
    if let Some(object) = &object {
        pin.objects += 1;
        let labels = owners::labels_of_object(object.clone());
        owners::add_object(&mut requests, Request { owner: Owner::of(&object.user), labels, ..own });
    } else {
        let needs_own = earlier.is_some() || !only_overrides(request, &own, whole.as_ref(), &requests);
        override_others(&mut requests, request, &own);
        if needs_own {
            owners::set(&mut requests, own);
        }
    }
    if let Some(stated) = request.options.privacy {
        owners::set_privacy(&mut requests, request.requester.as_ref(), stated);
    }
    derive(&mut pin, &requests);
    if let Some(upload) = &request.upload {
        describe_upload(&mut pin, upload, &requests);
    }
    note_unknown_content(&mut pin, request, existing.as_deref());

    let mut draft = Draft::new(pin, existing, context.peers);
    draft.object = object;
    draft.forgets_choices = !owners::is_tenant(request.requester.as_ref());
    draft.receivers = receivers(request, context.peers)?;
    choose_peers(&mut draft, request, &requests, context.peers);
    if requests.0.len() > 1 {
        draft.be_content_with(copies, context.peers);
    }
    // A lack of peers must not keep content public.
    if request.upload.is_none() && count_public(&requests) < public_before && copies_of(&requests) == copies_before {
        draft.allow_too_few_peers(&[], context.peers);
    }
    Ok(draft)
}

fn count_public(requests: &Requests) -> usize {
    requests.0.iter().filter(|request| !request.is_private()).count()
}

fn copies_of(requests: &Requests) -> Option<Copies> {
    Needs::of_all(requests.deciding_holders()).map(|needs| needs.copies)
}

fn privacy_of(request: &PinRequest, existing: Option<&types::Pin>) -> Privacy {
    if request.object.iter().flat_map(|object| &object.saved_request).any(|saved| saved.private) {
        return Privacy::Private;
    }
    let inherited = || privacy::inherited(existing?, request.requester.as_ref());
    request.options.privacy.or_else(inherited).unwrap_or(request.default_privacy)
}

/// Lets the holders of a private pin ask the IPFS network, if a user has only named its CID.
fn note_unknown_content(pin: &mut types::Pin, request: &PinRequest, existing: Option<&types::Pin>) {
    let is_by_cid = request.upload.is_none() && !request.is_known && !request.kept.inherit;
    let was_asking = existing.is_some_and(|pin| pin.asks_network || privacy::exposure(pin) == Exposure::All);
    let is_needed = !pin.stored && privacy::exposure(pin) != Exposure::All;
    // A repetition must not change the pin.
    pin.asks_network |= is_needed && (is_by_cid || was_asking);
}

/// Fails unless an existing request keeps all of an upload for as long as that asks.
fn check_keeps(existing: &Request, upload: &PinRequest) -> Result<()> {
    let expire_at = upload.options.expire_at;
    let asked = if expire_at.is_unset() { Expiry::Never } else { Expiry::At(expire_at.seconds) };
    if is_direct(existing.needs.depth.max_depth()) || existing.needs.expiry < asked {
        return Err(Error::rejected("the content has a pin that is direct or expires earlier, and may not be changed"));
    }
    if upload.options.privacy == Some(Privacy::Private) && !existing.is_private() {
        return Err(Error::rejected("the content has a public pin, which may not be changed"));
    }
    if existing.succession().is_some() {
        return Err(Error::rejected(
            "the content has a pin that an update is about to remove; try again after the update",
        ));
    }
    Ok(())
}

/// A change by a tenant must not add a request beside a name or a pin object, because that would outlive them.
fn check_changeable(request: &PinRequest, requests: &Requests) -> Result<()> {
    let requester = request.requester.as_ref();
    let user = owners::name_of(requester);
    let is_indirect = |own: &Request| own.is_for_objects() || !own.owner.is(user);
    if request.kept.inherit && owners::is_tenant(requester) && requests.of_user(user).any(is_indirect) {
        return Err(Error::rejected(
            "the pin belongs to a name or to the Pinning Service API; change it there, or pin the content yourself",
        ));
    }
    Ok(())
}

/// The pin that a request starts from: it has the holders of the existing pin, and what is known about its content.
fn base(request: &PinRequest, existing: Option<&types::Pin>, now: Timestamp) -> types::Pin {
    let timestamp = Some(now.into());
    match existing {
        Some(existing) => types::Pin { revision: 0, timestamp, ..existing.clone() },
        None => types::Pin { cid: request.cid.to_bytes(), timestamp, ..types::Pin::default() },
    }
}

/// Returns a request as it is stored, with the defaults of the cluster.
fn own_request(request: &PinRequest, file_name: String, privacy: Privacy, context: RuleContext) -> Result<Request> {
    let user = owners::name_of(request.requester.as_ref());
    let options = types::PinOptions { pin_update: Vec::new(), ..request.options.clone().into() };
    let factors = Factors::new(options.replication_factor_min, options.replication_factor_max, context.defaults)?;
    check_expiry(request, context.now)?;
    // A name only prefers the holders of its previous version.
    let is_name = holding_name(user).is_some();
    let needs = Needs {
        copies: Copies::of_factors(factors.min, factors.max),
        depth: Depth::of(request.max_depth),
        expiry: Expiry::of(options.expire_at_seconds),
        privacy,
        changed_seconds: context.now.seconds,
    };
    Ok(Request {
        owner: Owner::of(user),
        kind: Kind::Lasting,
        needs,
        labels: labels(options, file_name),
        chosen_peers: if is_name { Vec::new() } else { PeerBytes::from_parsed(&request.user_allocations) },
    })
}

/// The name of the first upload stays.
fn file_name(request: &PinRequest, earlier: Option<&Request>) -> String {
    let known = earlier.map(|earlier| &earlier.labels.file_name);
    let uploaded = request.upload.as_ref().map(|upload| &upload.file_name).filter(|name| name.len() <= MAX_NAME_BYTES);
    known.filter(|name| !name.is_empty()).or(uploaded).cloned().unwrap_or_default()
}

/// Gives a pin the peers that were chosen for its upload, or leaves the choice to the allocator.
fn choose_peers(draft: &mut Draft, request: &PinRequest, requests: &Requests, peers: &PeerTable) {
    let chosen = PeerBytes::from_parsed(&request.user_allocations);
    let preset = if request.allocations.is_empty() {
        draft.receivers.clone()
    } else {
        PeerBytes::from_parsed(&request.allocations)
    };
    if is_everywhere(&draft.pin) || request.kind == PinType::Meta {
        draft.set_allocations(Vec::new());
    } else if requests.0.len() > 1 {
        draft.share(requests, &chosen, preset, peers);
    } else if preset.is_empty() {
        draft.ask_allocator(chosen, peers);
    } else {
        let holders = if chosen.is_empty() { Holders::Stay } else { Holders::Move };
        draft.use_preset(preset, holders, peers);
    }
}

/// Whether an administrator changes nothing but the requests of others. A further request would outlast these, and keep
/// the content public when they become private.
fn only_overrides(request: &PinRequest, own: &Request, whole: Option<&Request>, requests: &Requests) -> bool {
    let adds_nothing = whole.is_some_and(|whole| own.labels == whole.labels && own.needs.depth == whole.needs.depth);
    may_override(request)
        && request.kept.inherit
        && request.options.privacy != Some(Privacy::Public)
        && own.chosen_peers.is_empty()
        && adds_nothing
        && requests.users().any(|user| user != NOBODY)
}

/// Applies the copies and the expiry that an administrator has named to the requests of all users, and the privacy of a
/// change of many pins. The labels apply only to what belongs to nobody.
fn override_others(requests: &mut Requests, request: &PinRequest, own: &Request) {
    if !may_override(request) {
        return;
    }
    // The administrator's own request is replaced as a whole.
    let earlier = requests.of_owner(own.owner.as_str()).cloned();
    // A request that keeps nothing, as over REST, gets the defaults for what it does not name.
    let is_partial = request.kept != types::Kept::default();
    let is_shared = requests.users().any(|user| user != NOBODY && !own.owner.is(user));
    let names_all = is_partial || !is_shared;
    let options = &request.options;
    let names_factors = names_all || options.replication_factor_min != 0 || options.replication_factor_max != 0;
    if names_factors && !(request.kept.replication_factor_min && request.kept.replication_factor_max) {
        owners::override_copies(requests, own.needs.copies);
    }
    if request.kept.inherit && options.privacy == Some(Privacy::Private) {
        owners::make_private(requests);
    }
    if (names_all || own.needs.expiry != Expiry::Never) && !request.kept.expire_at {
        owners::override_expiry(requests, own.needs.expiry);
    }
    for other in requests.0.iter_mut().filter(|other| !other.is_for_objects()) {
        match &earlier {
            Some(earlier) if other.owner == own.owner => other.clone_from(earlier),
            Some(_) | None if other.owner == Owner::Anonymous => other.labels.clone_from(&own.labels),
            Some(_) | None => {}
        }
    }
}

/// Records what an upload has shown about the content of a pin.
fn describe_upload(pin: &mut types::Pin, upload: &types::Upload, requests: &Requests) {
    pin.stored |= upload.complete;
    // Blocks that may not belong to the pin must not raise the charge of others.
    let is_reliable = upload.complete || upload.measured || requests.0.len() == 1;
    if !pin.measured && is_reliable {
        pin.size_bytes = if upload.measured { upload.size_bytes } else { pin.size_bytes.max(upload.size_bytes) };
        pin.measured = upload.measured;
    }
}

/// Adds a removed pin, or one from a backup whose blocks have just been stored. A pin that exists keeps its requests and
/// its holders. With `is_undo`, it also gets the requests of the owners that it lacks.
fn restore(
    request: &PinRequest,
    saved: &types::Pin,
    existing: Option<Arc<types::Pin>>,
    context: RuleContext,
) -> Result<Draft> {
    let mut restored = types::Pin::from(check_saved(Pin::try_from(saved.clone())?, context.defaults)?);
    restored.cid = request.cid.to_bytes();
    restored.asks_network = false;
    let mut requests = Requests::of(&restored);
    // A successor may be restored later or never, and its absence would end this pin.
    for request in requests.0.iter_mut().filter(|request| request.succession().is_some()) {
        request.kind = Kind::Lasting;
    }
    let chosen: Vec<PeerBytes> = requests.0.iter().flat_map(|request| request.chosen_peers.clone()).collect();

    let mut pin = types::Pin { revision: 0, ..existing.as_deref().unwrap_or(&restored).clone() };
    let joins = existing.is_some() && request.is_undo;
    if existing.is_none() {
        requests.record_in(&mut pin);
    } else if joins {
        let returning = std::mem::replace(&mut requests, Requests::of(&pin));
        for own in returning.0.into_iter().filter(|own| !own.needs.expiry.has_passed(context.now.seconds)) {
            // Whoever has kept only the root block gets the whole content back.
            if requests.of_owner(own.owner.as_str()).is_none_or(|present| present.is_direct() && !own.is_direct()) {
                check_size(&requests, &own)?;
                owners::set(&mut requests, own);
            }
        }
        derive(&mut pin, &requests);
        keep_former_size(&mut pin, &restored);
    }

    let mut draft = Draft::new(pin, existing, context.peers);
    draft.receivers = receivers(request, context.peers)?;
    if is_everywhere(&draft.pin) || draft.pin.r#type() == types::PinType::Meta {
        draft.set_allocations(Vec::new());
    } else if request.upload.is_some() {
        draft.use_preset(draft.receivers.clone(), Holders::Stay, context.peers);
    } else if joins {
        draft.add_former_holders(saved, context.peers);
        draft.share(&requests, &chosen, PeerBytes::from_parsed(&request.user_allocations), context.peers);
    } else if draft.existing.is_some() {
        draft.use_preset(Vec::new(), Holders::Stay, context.peers);
    } else {
        draft.add_former_holders(saved, context.peers);
        draft.use_preset(PeerBytes::from_parsed(&request.user_allocations), Holders::Move, context.peers);
    }
    Ok(draft)
}

/// Takes over what a removed request has known about the content, so that its quota is checked against that.
fn keep_former_size(pin: &mut types::Pin, removed: &types::Pin) {
    if pin.max_depth != removed.max_depth {
        if is_direct(removed.max_depth) && removed.measured {
            pin.root_bytes = Some(removed.size_bytes);
        }
        return;
    }
    pin.stored |= removed.stored;
    if !pin.measured {
        pin.size_bytes = if removed.measured { removed.size_bytes } else { pin.size_bytes.max(removed.size_bytes) };
        pin.measured = removed.measured;
    }
}

/// Returns the members that have received the blocks of an upload. Fails if all receivers have left the cluster.
fn receivers(request: &PinRequest, peers: &PeerTable) -> Result<Vec<PeerBytes>> {
    // A gateway with an older release names them only in `allocations`.
    let named = match &request.upload {
        Some(upload) => PeerBytes::from_list(upload.receivers.clone()),
        None => PeerBytes::from_parsed(&request.allocations),
    };
    let members: Vec<PeerBytes> = named.into_iter().filter(|peer| peers.member(peer).is_some()).collect();
    if members.is_empty() && request.upload.is_some() {
        return Err(Error::unavailable("the peers that received the upload have left the cluster; upload it again"));
    }
    Ok(members)
}

/// Removes an object that a new one replaces from its pin. If the new object has another CID, its user keeps the old
/// content until the new one is complete. `others` are the labels of the other objects of the old one's user.
pub fn replace_object(
    pin: &mut types::Pin,
    old: &types::PinObject,
    new: &types::PinObject,
    others: Option<&types::Labels>,
    now_seconds: i64,
) {
    let mut requests = Requests::of(pin);
    if new.cid != old.cid {
        owners::keep_for_successor(&mut requests, &old.user, &new.user, new.cid(), now_seconds);
    }
    owners::remove_object(&mut requests, &old.user);
    if let Some(mut labels) = others.cloned() {
        if new.cid == old.cid && new.user == old.user {
            owners::add_origins(&mut labels, new.origins.clone());
        }
        owners::label_objects(&mut requests, &old.user, labels);
    }
    let is_only_new =
        |request: &&mut Request| new.cid == old.cid && request.owner.is(&new.user) && request.objects() == 1;
    if let Some(request) = requests.0.iter_mut().find(is_only_new) {
        request.labels = owners::labels_of_object(new.clone());
    }
    pin.objects = pin.objects.saturating_sub(1);
    let requests = requests.without(|request| request.is_for_objects() && pin.objects == 0);
    derive(pin, &requests);
}

/// Returns the pin object that a request adds.
fn new_object(request: &PinRequest, own: &Request) -> types::PinObject {
    let types::Labels { name, metadata, origins, .. } = own.labels.clone();
    let cid = request.cid.to_bytes();
    types::PinObject { id: 0, user: own.owner.as_str().to_owned(), cid, name, meta: metadata, origins, revision: 0 }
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
    let requester = request.requester.as_ref();
    let user = owners::name_of(requester);
    // If several users share the source, copy what this user has asked for.
    let of_source = Requests::of(source);
    let copied = match earlier_request(&of_source, user, context.now) {
        Some(own) => own.clone(),
        None if owners::is_tenant(requester) => of_source.shown_to(user).ok_or_else(Error::not_in_pinset)?.clone(),
        None => Request::of_pin(source, Owner::of(user)),
    };
    if PinType::from_proto(source.r#type) != PinType::Data {
        return Err(Error::rejected("this pin type cannot be updated"));
    }
    check_expiry(request, context.now)?;

    let mut requests = existing.as_deref().map(Requests::of).unwrap_or_default();
    let earlier = earlier_request(&requests, user, context.now);
    let mut labels =
        types::Labels { pin_update: source.cid.clone(), file_name: file_name(request, earlier), ..copied.labels };
    if !request.options.name.is_empty() {
        labels.name.clone_from(&request.options.name);
    }
    let has_new_expiry = request.options.expire_at >= context.now;
    let expiry = if has_new_expiry { Expiry::of(request.options.expire_at.seconds) } else { copied.needs.expiry };
    let inherited = existing.as_deref().and_then(|pin| privacy::inherited(pin, requester));
    let is_private = copied.needs.privacy.is_private() || inherited.unwrap_or(request.default_privacy).is_private();
    let privacy = request.options.privacy.unwrap_or(Privacy::of(is_private));
    let own = Request {
        owner: Owner::of(user),
        kind: Kind::Lasting,
        needs: Needs { expiry, privacy, changed_seconds: context.now.seconds, ..copied.needs },
        labels,
        chosen_peers: copied.chosen_peers,
    };

    check_repin(source.r#type, &own, existing.as_deref(), earlier)?;
    let reference = source.reference.clone();
    let mut pin = types::Pin { r#type: source.r#type, reference, ..base(request, existing.as_deref(), context.now) };
    check_type(&pin, own.needs.depth.max_depth())?;
    check_size(&requests, &own)?;
    let preset = holders::needed(&Requests(vec![own.clone()]), source.allocations());
    let copies = own.needs.copies;
    let chosen = own.chosen_peers.clone();
    owners::set(&mut requests, own);
    derive(&mut pin, &requests);
    note_unknown_content(&mut pin, request, existing.as_deref());

    let mut draft = Draft::new(pin, existing, context.peers);
    if is_everywhere(&draft.pin) {
        draft.set_allocations(Vec::new());
    } else if requests.0.len() > 1 {
        draft.share(&requests, &chosen, preset, context.peers);
        draft.be_content_with(copies, context.peers);
    } else {
        draft.use_preset(preset, Holders::Move, context.peers);
    }
    Ok(draft)
}

/// Small requests always fit, so that nobody can keep others from pinning a CID.
fn check_size(requests: &Requests, own: &Request) -> Result<()> {
    let size_of = |request: &Request| request.to_entry().encoded_len();
    let size = size_of(own);
    let earlier = requests.of_owner(own.owner.as_str()).map_or(0, size_of);
    let total = || requests.0.iter().map(size_of).sum::<usize>() - earlier + size;
    if size > SMALL_REQUEST_BYTES.max(earlier) && total() > MAX_REQUESTS_BYTES {
        return Err(Error::rejected(
            "this CID has no room for so long a name, metadata and origins; use at most 500 bytes for them together",
        ));
    }
    Ok(())
}

fn check_expiry(request: &PinRequest, now: Timestamp) -> Result<()> {
    if request.options.is_expired(now) {
        return Err(Error::rejected("pin.ExpireAt set before current time"));
    }
    Ok(())
}

/// `replaced` is the request that `new` replaces.
fn check_repin(kind: i32, new: &Request, existing: Option<&types::Pin>, replaced: Option<&Request>) -> Result<()> {
    let Some(existing) = existing else { return Ok(()) };
    let new_type = PinType::from_proto(kind);
    let old_type = PinType::from_proto(existing.r#type);
    if new_type != old_type {
        return Err(Error::rejected(format!(
            "cannot repin CID with different tracking method, clear state with pin rm to proceed. New: {}. Was: {}",
            new_type.name(),
            old_type.name()
        )));
    }
    let new_mode = PinMode::of_depth(new.needs.depth.max_depth());
    if replaced.is_some_and(|old| !old.is_direct()) && new_mode != PinMode::Recursive {
        return Err(Error::rejected(format!(
            "cannot repin a CID which is already pinned in recursive mode (new pin is pinned as {}). Unpin it first.",
            new_mode.name()
        )));
    }
    Ok(())
}

/// Checks the requirements of the pin's type. Types that need a reference to another pin are always refused, because a
/// request cannot contain a reference.
fn check_type(pin: &types::Pin, max_depth: i32) -> Result<()> {
    let referenced = !pin.reference.is_empty();
    let wrong = match PinType::from_proto(pin.r#type) {
        PinType::Data if referenced => "data pins should not reference other pins",
        PinType::Shard if !(1..=2).contains(&max_depth) => "must pin shards go depth 1",
        PinType::ClusterDag if max_depth != 0 => "must pin roots directly",
        PinType::ClusterDag if !referenced => "clusterDAG pins should reference a Meta pin",
        PinType::Meta if !referenced => "metaPins should reference a ClusterDAG",
        PinType::Bad => "unrecognized pin type",
        PinType::Data | PinType::Shard | PinType::ClusterDag | PinType::Meta => return Ok(()),
    };
    Err(Error::rejected(wrong))
}

/// Returns the CIDs to remove when `existing` is unpinned: its own CID and, if the content is sharded, the CID of the
/// cluster DAG.
pub fn unpin(existing: &types::Pin) -> Result<Vec<CidBytes>> {
    match PinType::from_proto(existing.r#type) {
        PinType::Data => Ok(vec![existing.cid().clone()]),
        PinType::Meta if existing.reference.is_empty() => Ok(vec![existing.cid().clone()]),
        PinType::Meta => Ok(vec![existing.cid().clone(), existing.reference.clone().into()]),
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
pub(super) mod tests;
