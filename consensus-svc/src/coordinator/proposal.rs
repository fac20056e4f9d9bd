//! Turns one operation into the change that the leader proposes: applies the rules and the quotas. Contains only pure
//! functions.

use std::collections::HashMap;
use std::sync::Arc;

use pinfold_common::model::names::{holding_name, payer};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::privacy::{FIRST_PRIVATE, has_private_request};
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::{storage, types};
use prost::Message as _;

use super::Work;
use super::draft::Draft;
use super::quotas::{self, Ledger};
use super::rules::{self, RuleContext};
use crate::cluster::changes;
use crate::pinset::owners;
use crate::pinset::privacy;
use crate::pinset::tally::counted_copies;
use crate::space::limits::{self, Freed};
use crate::space::sharing;
use crate::store::{Facts, ObjectUsers};

pub enum Proposal {
    Put(Box<Draft>),
    /// Removes a pin or one of its objects. Sharded content has a second pin, which is removed too.
    Unpin {
        unpin: storage::Unpin,
        cluster_dag: Option<CidBytes>,
    },
}

/// What was read for a batch.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    pub pins: &'a HashMap<CidBytes, Arc<types::Pin>>,
    pub objects: &'a HashMap<i64, types::PinObject>,
    /// The IDs of the objects from a backup that the cluster has already.
    pub restored: &'a [i64],
    pub object_users: &'a ObjectUsers,
    /// For the ID of an object that is removed: the labels of its user's other objects with the same CID.
    pub other_labels: &'a HashMap<i64, types::Labels>,
}

impl Rows<'_> {
    /// Returns an object with its pin. Fails if the requester may not remove the object.
    fn object(
        &self,
        id: i64,
        cid: &CidBytes,
        requester: Option<&types::Requester>,
    ) -> Result<(&types::PinObject, &Arc<types::Pin>)> {
        owners::check_object(self.objects.get(&id), cid, requester)?;
        // The pin may have been removed after the object was read.
        self.objects.get(&id).zip(self.pins.get(cid)).ok_or_else(owners::no_such_object)
    }
}

pub(super) fn of(
    work: &Work,
    offset: usize,
    rows: Rows,
    facts: &Facts,
    ledger: &mut Ledger,
    context: RuleContext,
) -> Result<Proposal> {
    if work.requester(offset).is_none() && !facts.accounts.users.is_empty() {
        // The peer that accepted the request did not know yet that the cluster has users.
        return Err(Error::new(Code::Unauthenticated, "this cluster has users: the request needs credentials"));
    }
    match work {
        Work::Pin(requests) => Ok(Proposal::Put(Box::new(draft_pin(&requests[offset], rows, facts, ledger, context)?))),
        Work::Unpin(call) if call.object != 0 => remove_object(call, rows, facts),
        Work::Unpin(call) if call.removed_owner.is_some() => Ok(purge_removed(call)),
        Work::Unpin(call) => unpin(call, rows, facts),
    }
}

/// Describes who removes something of a pin.
fn ending(call: &UnpinCall, pin: &types::Pin) -> storage::Unpin {
    let requester = call.requester.as_ref();
    let is_for_one_user = owners::restricted_user(requester).is_some() || call.owner.is_some();
    storage::Unpin {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        object: call.object,
        user: owners::name_of(requester).to_owned(),
        purge: call.purge,
        spares_others: call.purge && is_for_one_user,
        request_key: Vec::new(),
        removed_owner: None,
        is_passing: call.is_passing,
    }
}

fn unpin(call: &UnpinCall, rows: Rows, facts: &Facts) -> Result<Proposal> {
    let pin = rows.pins.get(call.cid()).ok_or_else(Error::not_in_pinset)?;
    let cids = rules::unpin(pin)?;
    let mut requests = Requests::of(pin);
    owners::unpin(&mut requests, pin, call, &facts.names)?;
    Ok(match leave(pin.clone(), &requests, ending(call, pin), facts) {
        Proposal::Unpin { unpin, .. } => Proposal::Unpin { unpin, cluster_dag: cids.into_iter().nth(1) },
        Proposal::Put(draft) => Proposal::Put(draft),
    })
}

/// The gateway has checked that there is such a removal.
fn purge_removed(call: &UnpinCall) -> Proposal {
    let pin = types::Pin { cid: call.cid.clone(), ..types::Pin::default() };
    let unpin = storage::Unpin { removed_owner: call.removed_owner.clone(), ..ending(call, &pin) };
    Proposal::Unpin { unpin, cluster_dag: None }
}

fn remove_object(call: &UnpinCall, rows: Rows, facts: &Facts) -> Result<Proposal> {
    let (object, pin) = rows.object(call.object, call.cid(), call.requester.as_ref())?;
    let unpin = ending(call, pin);
    let mut requests = Requests::of(pin);
    if requests.has_unattributed_objects() {
        return Ok(Proposal::Unpin { unpin, cluster_dag: None });
    }
    owners::remove_object(&mut requests, &object.user);
    if let Some(labels) = rows.other_labels.get(&object.id) {
        owners::label_objects(&mut requests, &object.user, labels.clone());
    }
    Ok(leave(pin.clone(), &requests, unpin, facts))
}

/// Returns the change after which a pin has only these requests.
pub fn leave(pin: Arc<types::Pin>, requests: &Requests, ending: storage::Unpin, facts: &Facts) -> Proposal {
    if requests.is_empty() {
        let unpin = storage::Unpin { cid: pin.cid.clone(), expected_revision: pin.revision, ..ending };
        return Proposal::Unpin { unpin, cluster_dag: None };
    }
    let mut draft = Draft::with_requests(pin, requests, &facts.peers);
    draft.ending = Some(ending);
    quotas::meter(&mut draft, None, &facts.accounts, &facts.names);
    Proposal::Put(Box::new(draft))
}

/// Returns the commands for changes that no client waits for. Each of them fits into a message.
pub fn commands(proposals: impl Iterator<Item = Proposal>) -> Vec<Kind> {
    let mut puts = Vec::new();
    let mut unpins = Vec::new();
    for proposal in proposals {
        match proposal {
            Proposal::Put(draft) => puts.push(draft.to_put()),
            Proposal::Unpin { unpin, .. } => unpins.push(unpin),
        }
    }
    let groups = changes::group_by_size(puts.into_iter().map(|put| (put.encoded_len(), put)));
    let groups = groups.into_iter().filter(|puts| !puts.is_empty());
    let mut commands: Vec<Kind> = groups.map(|puts| Kind::PutMany(storage::PutMany { puts })).collect();
    if !unpins.is_empty() {
        commands.push(Kind::UnpinMany(storage::UnpinMany { unpins }));
    }
    commands
}

/// Whether the request brings back a saved pin or pin object.
fn is_restore(request: &PinRequest) -> bool {
    request.saved.is_some() || request.object.as_ref().is_some_and(|object| object.saved.is_some())
}

/// Applies the rules to a pin request, and counts it against the quota of its user.
fn draft_pin(
    request: &PinRequest,
    rows: Rows,
    facts: &Facts,
    ledger: &mut Ledger,
    context: RuleContext,
) -> Result<Draft> {
    if request.assumes_no_private && privacy::was_used(&facts.settings) {
        return Err(Error::unavailable(FIRST_PRIVATE));
    }
    let existing_pin = rows.pins.get(&request.cid.into()).cloned();
    let source = rules::source_of(request).and_then(|cid| rows.pins.get(&cid));
    if let Some(saved) = request.object.as_ref().and_then(|object| object.saved.as_ref()) {
        let pin = existing_pin.clone().ok_or_else(Error::not_in_pinset)?;
        if rows.restored.contains(&saved.id) {
            return Ok(Draft::new(pin.as_ref().clone(), Some(pin), &facts.peers));
        }
    }

    let requester = request.requester.as_ref();
    let as_private = replacing_private(request, rows).or_else(|| restoring_for_private_name(request, facts));
    let mut draft = rules::pin(as_private.as_ref().unwrap_or(request), existing_pin, source.map(Arc::as_ref), context)?;
    let privacy_before = draft.existing.as_deref().is_some_and(has_private_request);
    if has_private_request(&draft.pin) && !privacy_before {
        privacy::check_members(&facts.settings, &facts.peers)?;
    }
    if let Some(replacing) = request.object.as_ref().filter(|object| object.replaced_id != 0) {
        let (old, pin) = rows.object(replacing.replaced_id, replacing.replaced_cid(), requester)?;
        replace(&mut draft, old, pin, rows.other_labels.get(&old.id), context.now.seconds);
    }
    draft.link = request.upload.as_ref().and_then(|upload| upload.link.clone());
    if let Some(upload) = &request.upload {
        draft.ends_reservation = ended_reservation(upload, facts)?;
    }

    if is_restore(request) {
        let saved = request.saved.as_ref().map_or(&[][..], |pin| pin.allocations());
        draft.allow_too_few_peers(saved, &facts.peers);
    }

    // A user who brings back a removed pin is charged like for a new one.
    let is_charged = !is_restore(request) || (owners::restricted_user(requester).is_some() && request.object.is_none());
    if is_charged {
        let object_users = draft.existing.as_deref().map_or(&[][..], |pin| rows.object_users.of(pin));
        let owner = owners::name_of(requester);
        let mut freed = freed_by(&draft, owner, rows, facts, ledger.books.storing);
        if let Some(sent_bytes) = request.upload.as_ref().and_then(|upload| upload.sent_bytes) {
            let shared = shared_with_current(&draft, owner, sent_bytes, facts, ledger.books.storing);
            freed.bytes = freed.bytes.saturating_add(shared);
        }
        ledger.admit(payer(owner), &draft, object_users, freed, request.upload.as_ref())?;
        quotas::meter(&mut draft, Some(payer(owner)), &facts.accounts, &facts.names);
    }
    Ok(draft)
}

/// The request with the privacy of the pin object that it replaces, if that is private.
fn replacing_private(request: &PinRequest, rows: Rows) -> Option<PinRequest> {
    let old = rows.objects.get(&request.object.as_ref()?.replaced_id)?;
    let requests = Requests::without_labels(rows.pins.get(old.cid())?);
    let is_private = requests.for_objects().any(|objects| objects.owner.is(&old.user) && objects.is_private());
    is_private.then(|| PinRequest { default_privacy: Privacy::Private, ..request.clone() })
}

/// The request with private versions, if it restores versions of a name that has become private since.
fn restoring_for_private_name(request: &PinRequest, facts: &Facts) -> Option<PinRequest> {
    let saved = request.saved.as_ref()?;
    let mut requests = Requests::of(saved);
    let mut has_changed = false;
    for version in requests.0.iter_mut().filter(|version| !version.is_private()) {
        let name = holding_name(version.owner.as_str()).and_then(|label| facts.names.get(label));
        if name.is_some_and(|name| name.private && name.owner == version.owner.payer()) {
            version.needs.privacy = Privacy::Private;
            has_changed = true;
        }
    }
    has_changed.then(|| PinRequest { saved: Some(requests.part_of(saved).into()), ..request.clone() })
}

/// Returns the ID of the reservation that the pin of an upload replaces, or 0. Fails if the upload has been cancelled.
fn ended_reservation(upload: &types::Upload, facts: &Facts) -> Result<u64> {
    let Some(reservation) = facts.reservations.get(&upload.reservation) else { return Ok(0) };
    if reservation.cancelled && reservation.attempts.iter().any(|attempt| attempt.id == upload.attempt) {
        return Err(limits::cancelled_upload());
    }
    Ok(if reservation.cancelled || upload.has_more_roots { 0 } else { reservation.id })
}

/// Lets the object of a draft replace `old`, which belongs to `pin`. `others` are the labels of its user's other objects.
fn replace(
    draft: &mut Draft,
    old: &types::PinObject,
    pin: &types::Pin,
    others: Option<&types::Labels>,
    now_seconds: i64,
) {
    let new = draft.object.clone().unwrap_or_default();
    let changed = if pin.cid == draft.pin.cid { &mut draft.pin } else { draft.predecessor.insert(pin.clone()) };
    rules::replace_object(changed, old, &new, others, now_seconds);
    draft.replaced = Some(storage::Unpin {
        cid: pin.cid.clone(),
        expected_revision: pin.revision,
        object: old.id,
        ..storage::Unpin::default()
    });
}

/// The charge for what an owner lets go as soon as the pin of this draft is complete.
fn freed_by(draft: &Draft, owner: &str, rows: Rows, facts: &Facts, storing: u64) -> Freed {
    let freed = |pin: &types::Pin, is_leaving: &dyn Fn(&Request) -> bool| {
        Freed::of(pin, payer(owner), is_leaving, rows.object_users.of(pin), storing)
    };
    if let Some(predecessor) = &draft.predecessor {
        return freed(predecessor, &|request| request.is_replaced_by(draft.pin.cid()));
    }
    let versions = limits::outgoing_versions(&facts.names, owner, draft.pin.cid());
    let pins = versions.iter().filter_map(|cid| rows.pins.get(cid));
    let all = pins.map(|pin| freed(pin, &|request| request.owner.is(owner))).fold(Freed::default(), Freed::and);
    Freed {
        bytes: all.bytes.saturating_sub(sharing::discount_for(&facts.names, payer(owner), storing, &versions)),
        ..all
    }
}

/// The charge for what a new version is expected to share with the current one, if that stays.
fn shared_with_current(draft: &Draft, owner: &str, sent_bytes: u64, facts: &Facts, storing: u64) -> u64 {
    let name = holding_name(owner).and_then(|label| facts.names.get(label));
    let outgoing = limits::outgoing_versions(&facts.names, owner, draft.pin.cid());
    let current = name.and_then(|name| name.versions.first()).filter(|current| !outgoing.contains(current.cid()));
    let bytes = draft.pin.size_bytes.saturating_sub(sent_bytes).min(current.map_or(0, |current| current.size_bytes));
    let requests = Requests::without_labels(&draft.pin);
    let copies = requests.of_owner(owner).map_or(0, |own| counted_copies(own.needs.copies.max_factor(), storing));
    bytes.saturating_mul(copies)
}
