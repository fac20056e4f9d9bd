//! Decides what users may change of the requests behind a pin. Contains only pure functions.
//!
//! A pin stays until its last request is gone. Only an administrator can change the requests of others.

use std::num::NonZeroU64;

use pinfold_common::model::names::holding_name;
use pinfold_common::model::pin::MAX_ORIGINS;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::privacy;
use pinfold_common::model::request::{Copies, Expiry, Kind, NOBODY, Needs, Owner, Request, Succession};
use pinfold_common::model::requests::Requests;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Labels, Name, NameVersion, Pin, PinObject, Requester};

use super::names::{Names, needing};

/// Unit tests have a limit that they can reach.
const MAX_OWNERS: usize = if cfg!(test) { 32 } else { pinfold_common::model::pin::MAX_OWNERS };
/// An owner has only one request for a pin. One that lasts this long is not given up to wait for a successor.
const LASTING_SECONDS: i64 = 24 * 3600;

/// Returns the name of the requester, or `None` if the requester may change the pins of all users.
pub fn restricted_user(requester: Option<&Requester>) -> Option<&str> {
    requester.filter(|requester| !requester.is_admin).map(|requester| requester.user.as_str())
}

pub fn name_of(requester: Option<&Requester>) -> &str {
    requester.map_or(NOBODY, |requester| requester.user.as_str())
}

pub fn is_tenant(requester: Option<&Requester>) -> bool {
    requester.is_some_and(|requester| requester.is_tenant)
}

fn position_of_owner(requests: &Requests, owner: &Owner) -> Option<usize> {
    requests.0.iter().position(|request| !request.is_for_objects() && request.owner == *owner)
}

/// Adds the request of an owner, or replaces the earlier one. Owners beyond [`MAX_OWNERS`] share one anonymous request,
/// and only an administrator can remove them.
pub fn set(requests: &mut Requests, mut request: Request) {
    if let Some(at) = position_of_owner(requests, &request.owner) {
        let earlier = &mut requests.0[at];
        // A repetition keeps the earlier time.
        let changed_seconds = std::mem::replace(&mut request.needs.changed_seconds, earlier.needs.changed_seconds);
        if request != *earlier {
            request.needs.changed_seconds = changed_seconds;
            *earlier = request;
        }
    } else if requests.owners().count() < MAX_OWNERS {
        requests.0.push(request);
    } else if let Some(at) = position_of_owner(requests, &Owner::Anonymous) {
        requests.0[at].needs = requests.0[at].needs.with(request.needs);
    } else {
        requests.0.push(Request { owner: Owner::Anonymous, ..request });
    }
}

fn position_of_objects(requests: &Requests, user: &str) -> Option<usize> {
    requests.0.iter().position(|request| request.objects() > 0 && request.owner.is(user))
}

/// Adds a pin object. Further objects of the same user can add origins, but leave the other labels as they are.
pub fn add_object(requests: &mut Requests, request: Request) {
    let needs = Needs { expiry: Expiry::Never, ..request.needs };
    let Some(at) = position_of_objects(requests, request.owner.as_str()) else {
        return requests.0.push(Request { kind: Kind::Objects(NonZeroU64::MIN), needs, ..request });
    };
    let earlier = &mut requests.0[at];
    // A further object inherits its privacy, unless it replaces a private one.
    let privacy = Privacy::of(earlier.is_private() || needs.privacy.is_private());
    earlier.needs = Needs { privacy, ..earlier.needs.with(needs) };
    earlier.kind = Kind::Objects(NonZeroU64::MIN.saturating_add(earlier.objects()));

    add_origins(&mut earlier.labels, request.labels.origins);
}

/// Gives the pin objects of a user other labels, because the object is gone that they came from.
pub fn label_objects(requests: &mut Requests, user: &str, labels: Labels) {
    if let Some(at) = position_of_objects(requests, user) {
        requests.0[at].labels = labels;
    }
}

/// The labels that objects of one user have together. The oldest must come first.
pub fn labels_of_objects(objects: Vec<PinObject>) -> Option<Labels> {
    objects.into_iter().map(labels_of_object).reduce(|mut labels, later| {
        add_origins(&mut labels, later.origins);
        labels
    })
}

/// The newest origins come first.
pub fn add_origins(labels: &mut Labels, newest: Vec<Vec<u8>>) {
    let origins = &mut labels.origins;
    let known = std::mem::replace(origins, newest);
    let others: Vec<Vec<u8>> = known.into_iter().filter(|origin| !origins.contains(origin)).collect();
    origins.extend(others);
    origins.truncate(MAX_ORIGINS);
}

/// Changes nothing if the pin does not list the objects of this user.
pub fn remove_object(requests: &mut Requests, user: &str) {
    let Some(at) = position_of_objects(requests, user) else { return };
    match NonZeroU64::new(requests.0[at].objects() - 1) {
        Some(count) => requests.0[at].kind = Kind::Objects(count),
        None => drop(requests.0.remove(at)),
    }
}

pub fn has_unattributed_objects(pin: &Pin) -> bool {
    pin.objects > 0 && Requests::without_labels(pin).has_unattributed_objects()
}

pub fn labels_of_object(object: PinObject) -> Labels {
    Labels { name: object.name, metadata: object.meta, origins: object.origins, ..Labels::default() }
}

/// The pin objects of one user for one CID.
pub struct UserObjects {
    pub oldest: PinObject,
    pub count: u64,
}

/// Returns a pin that lists the users of its pin objects. `None` if the objects do not add up, because they have changed.
pub fn attributed(pin: &Pin, objects: Vec<UserObjects>) -> Option<Pin> {
    if objects.iter().map(|own| own.count).sum::<u64>() != pin.objects {
        return None;
    }
    let requests = Requests::of(pin);
    let needs = Needs::of_all(requests.for_objects())?;
    let mut requests = requests.without(Request::is_for_objects);
    for UserObjects { oldest, count } in objects {
        let owner = Owner::of(&oldest.user);
        let kind = Kind::Objects(NonZeroU64::new(count)?);
        requests.0.push(Request { kind, labels: labels_of_object(oldest), ..Request::new(owner, needs) });
    }
    let mut changed = pin.clone();
    requests.record_in(&mut changed);
    Some(changed)
}

/// Gives all requests this number of copies. Only administrators may do this.
pub fn override_copies(requests: &mut Requests, copies: Copies) {
    for request in &mut requests.0 {
        request.needs.copies = copies;
    }
}

/// Gives the requests that count as the requester's own this privacy.
pub fn set_privacy(requests: &mut Requests, requester: Option<&Requester>, privacy: Privacy) {
    for request in requests.0.iter_mut().filter(|request| privacy::is_own(request, requester)) {
        request.needs.privacy = privacy;
    }
}

/// Makes all requests private, except those of names. Only administrators may do this.
pub fn make_private(requests: &mut Requests) {
    for request in requests.0.iter_mut().filter(|request| holding_name(request.owner.as_str()).is_none()) {
        request.needs.privacy = Privacy::Private;
    }
}

/// Gives all owners except for names this expiry. Only administrators may do this.
pub fn override_expiry(requests: &mut Requests, expiry: Expiry) {
    for request in &mut requests.0 {
        if !request.is_for_objects() && holding_name(request.owner.as_str()).is_none() {
            request.needs.expiry = expiry;
        }
    }
}

/// Returns the user whose request a call removes. `None` if it removes those of all owners.
fn unpinning_user(call: &UnpinCall) -> Result<Option<&str>> {
    match (restricted_user(call.requester.as_ref()), call.owner.as_deref()) {
        (Some(user), Some(owner)) if user != owner => {
            Err(Error::new(Code::PermissionDenied, "only administrators can remove the requests of other users"))
        }
        (user, owner) => Ok(user.or(owner)),
    }
}

/// Removes the request of the requester, or those of all owners if the requester is an administrator. With a successor,
/// they stay until the pin with this CID is complete. Names that need the pin stay in any case.
pub fn unpin(requests: &mut Requests, pin: &Pin, call: &UnpinCall, names: &Names) -> Result<()> {
    let user = unpinning_user(call)?;
    let is_own = |request: &Request| {
        !request.is_for_objects() && user.is_none_or(|user| request.owner.is(user) || request.owner.payer() == user)
    };
    let is_removed = |request: &Request| is_own(request) && needing(names, request.owner.as_str(), pin.cid()).is_none();
    if !requests.0.iter().any(is_removed) {
        let mut own_requests = requests.0.iter().filter(|request| is_own(request));
        let Some(needed_by) = own_requests.find_map(|request| needing(names, request.owner.as_str(), pin.cid())) else {
            return Err(nothing_to_unpin(requests, pin, call));
        };
        return Err(needed_by_name(needed_by, pin.cid()));
    }

    if call.successor.is_empty() {
        requests.0.retain(|request| !is_removed(request));
        return Ok(());
    }
    for request in &mut requests.0 {
        if is_removed(request) {
            request.kind = Kind::Replaced(Succession {
                successor: call.successor().clone(),
                needs_own_request: user.is_some(),
                was_object: request.succession().is_some_and(|earlier| earlier.was_object),
            });
        }
    }
    Ok(())
}

/// Says how a name can do without this pin.
fn needed_by_name(needing: &Name, cid: &CidBytes) -> Error {
    let name = &needing.name;
    let is_this = |version: &NameVersion| version.cid() == cid;
    let advice = if needing.versions.first().is_some_and(is_this) {
        format!("publish another one first, or remove the name with `ctl name rm {name}`")
    } else if needing.pending.as_ref().is_some_and(is_this) {
        format!("it is not complete yet, and `ctl name rollback {name}` cancels it")
    } else if needing.previews.iter().any(is_this) {
        format!("it is a preview, which `ctl name set {name} --remove-previews` removes")
    } else {
        format!("keep fewer versions with `ctl name set {name} --keep 1`")
    };
    Error::rejected(format!("the pin is a version of the name {name}; {advice}"))
}

fn nothing_to_unpin(requests: &Requests, pin: &Pin, call: &UnpinCall) -> Error {
    let requester = call.requester.as_ref();
    let has_only_objects = |objects: u64| {
        let why = format!("the pin belongs to {objects} objects of the Pinning Service API; remove them there");
        Error::new(Code::PermissionDenied, why)
    };
    if is_tenant(requester) || call.owner.is_some() {
        let user = call.owner.as_deref().unwrap_or(name_of(requester));
        return match requests.of_user(user).map(Request::objects).sum() {
            0 => Error::not_in_pinset(),
            objects => has_only_objects(objects),
        };
    }
    if requests.owners().next().is_none() {
        return has_only_objects(pin.objects);
    }
    Error::new(Code::PermissionDenied, "the pin belongs to other users; only they or an administrator can remove it")
}

/// Makes `user`, who replaces a pin object, an owner until the pin `successor` is complete. Does nothing if the user
/// keeps the pin anyway. `replacer` is the user of the new object.
pub fn keep_for_successor(requests: &mut Requests, user: &str, replacer: &str, successor: &CidBytes, now_seconds: i64) {
    let lasts = |request: &Request| request.needs.expiry >= Expiry::At(now_seconds + LASTING_SECONDS);
    if requests.of_owner(user).is_some_and(|request| request.kind == Kind::Lasting && lasts(request)) {
        return;
    }
    let at = position_of_objects(requests, user).or_else(|| requests.0.iter().position(Request::is_unattributed));
    let Some(objects) = at.map(|at| requests.0[at].clone()) else { return };
    let succession = Succession { successor: successor.clone(), needs_own_request: user == replacer, was_object: true };
    set(requests, Request { owner: Owner::of(user), kind: Kind::Replaced(succession), ..objects });
}

/// What has become of the successor of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    Unfinished,
    Complete,
    Removed,
}

/// Removes the requests whose successors are complete. A failed update must not cost the old version, so those stay
/// whose successors were removed. But users of the Pinning Service API could never remove the old version there.
pub fn follow_successors(requests: &mut Requests, state_of: impl Fn(&Owner, &Succession) -> Successor) {
    requests.0.retain_mut(|request| {
        let Kind::Replaced(succession) = &request.kind else { return true };
        match state_of(&request.owner, succession) {
            Successor::Unfinished => true,
            Successor::Complete => false,
            Successor::Removed if succession.was_object => false,
            Successor::Removed => {
                request.kind = Kind::Lasting;
                true
            }
        }
    });
}

/// Checks that a pin object exists and that the requester may remove it. For objects of other users, the error is the
/// same as for objects that do not exist.
pub fn check_object(object: Option<&PinObject>, cid: &CidBytes, requester: Option<&Requester>) -> Result<()> {
    let may_remove = |object: &PinObject| restricted_user(requester).is_none_or(|user| user == object.user);
    match object {
        Some(object) if object.cid() == cid && may_remove(object) => Ok(()),
        Some(_) | None => Err(no_such_object()),
    }
}

pub fn no_such_object() -> Error {
    Error::not_found("there is no such pin object")
}

#[cfg(test)]
mod tests;
