//! Decides what users may change of the requests behind a pin. Contains only pure functions.
//!
//! A pin stays until its last request is gone. Only an administrator can change the requests of others.

use pinfold_common::names::{holding_name, payer};
use pinfold_common::pin::MAX_ORIGINS;
use pinfold_common::requests::{NOBODY, Requests, is_unattributed, strengthen, strongest};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::UnpinCall;
use pinfold_proto::types::{Labels, Name, NameVersion, OwnerOptions, Pin, PinObject, Requester};

use super::names::{Names, needing};

/// Unit tests have a limit that they can reach.
const MAX_OWNERS: usize = if cfg!(test) { 32 } else { pinfold_common::pin::MAX_OWNERS };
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

fn position_of_owner(requests: &Requests, owner: &str) -> Option<usize> {
    requests.0.iter().position(|request| !request.for_objects && request.user == owner)
}

/// Adds the request of an owner, or replaces the earlier one. Owners beyond [`MAX_OWNERS`] share one empty name, and
/// only an administrator can remove them.
pub fn set(requests: &mut Requests, request: OwnerOptions) {
    if let Some(at) = position_of_owner(requests, &request.user) {
        let earlier = &mut requests.0[at];
        let is_repeated = OwnerOptions { changed_seconds: earlier.changed_seconds, ..request.clone() } == *earlier;
        if !is_repeated {
            *earlier = request;
        }
    } else if requests.owners().count() < MAX_OWNERS {
        requests.0.push(request);
    } else if let Some(at) = position_of_owner(requests, NOBODY) {
        strengthen(&mut requests.0[at], &request);
    } else {
        requests.0.push(OwnerOptions { user: NOBODY.to_owned(), ..request });
    }
}

fn position_of_objects(requests: &Requests, user: &str) -> Option<usize> {
    requests.0.iter().position(|request| request.objects > 0 && request.user == user)
}

/// Adds a pin object. Further objects of the same user can add origins, but leave the other labels as they are.
pub fn add_object(requests: &mut Requests, request: OwnerOptions) {
    let request = OwnerOptions { for_objects: true, objects: 1, expire_at_seconds: 0, ..request };
    let Some(at) = position_of_objects(requests, &request.user) else { return requests.0.push(request) };
    let earlier = &mut requests.0[at];
    strengthen(earlier, &request);
    earlier.objects += 1;

    let origins = &mut earlier.labels.get_or_insert_default().origins;
    let known = std::mem::replace(origins, request.labels.unwrap_or_default().origins);
    let others: Vec<Vec<u8>> = known.into_iter().filter(|origin| !origins.contains(origin)).collect();
    origins.extend(others);
    origins.truncate(MAX_ORIGINS);
}

/// Changes nothing if the pin does not list the objects of this user.
pub fn remove_object(requests: &mut Requests, user: &str) {
    let Some(at) = position_of_objects(requests, user) else { return };
    requests.0[at].objects -= 1;
    if requests.0[at].objects == 0 {
        requests.0.remove(at);
    }
}

pub fn has_unattributed_objects(pin: &Pin) -> bool {
    pin.objects > 0 && Requests::without_labels(pin).0.iter().any(is_unattributed)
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
    let needs = strongest(requests.0.iter().filter(|request| request.for_objects))?;
    let mut requests = requests.without(|request| request.for_objects);
    for UserObjects { oldest, count } in objects {
        requests.0.push(OwnerOptions {
            user: oldest.user.clone(),
            for_objects: true,
            objects: count,
            labels: Some(labels_of_object(oldest)),
            ..needs.clone()
        });
    }
    let mut changed = pin.clone();
    requests.record_in(&mut changed);
    Some(changed)
}

/// Gives a pin the form that 0.3.0 knows: it has labels only once, and one entry for all pin objects.
pub fn without_own_labels(pin: &mut Pin) {
    pin.root_bytes = None;
    if pin.owner_options.is_empty() {
        return;
    }
    let requests = Requests::without_labels(pin);
    let objects = strongest(requests.0.iter().filter(|request| request.for_objects));
    let objects = objects.map(|needs| OwnerOptions { for_objects: true, ..needs });
    let entries = requests.owners().cloned().chain(objects).map(|entry| OwnerOptions {
        changed_seconds: 0,
        chosen_peers: Vec::new(),
        needs_own_successor: false,
        ..entry
    });
    pin.owner_options = entries.collect();
}

/// Gives all requests these replication factors. Only administrators may do this.
pub fn override_factors(requests: &mut Requests, min: i32, max: i32) {
    for request in &mut requests.0 {
        request.replication_factor_min = min;
        request.replication_factor_max = max;
    }
}

/// Gives all owners except for names this expiry time. Only administrators may do this.
pub fn override_expiry(requests: &mut Requests, seconds: i64) {
    for request in &mut requests.0 {
        if !request.for_objects && holding_name(&request.user).is_none() {
            request.expire_at_seconds = seconds;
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
    let is_own = |request: &OwnerOptions| {
        !request.for_objects && user.is_none_or(|user| request.user == user || payer(&request.user) == user)
    };
    let is_removed = |request: &OwnerOptions| is_own(request) && needing(names, &request.user, &pin.cid).is_none();
    if !requests.0.iter().any(is_removed) {
        let mut own_requests = requests.0.iter().filter(|request| is_own(request));
        let Some(needed_by) = own_requests.find_map(|request| needing(names, &request.user, &pin.cid)) else {
            return Err(nothing_to_unpin(requests, pin, call));
        };
        return Err(needed_by_name(needed_by, &pin.cid));
    }

    if call.successor.is_empty() {
        requests.0.retain(|request| !is_removed(request));
        return Ok(());
    }
    for request in &mut requests.0 {
        if is_removed(request) {
            request.successor.clone_from(&call.successor);
            request.needs_own_successor = user.is_some();
        }
    }
    Ok(())
}

/// Says how a name can do without this pin.
fn needed_by_name(needing: &Name, cid: &[u8]) -> Error {
    let name = &needing.name;
    let is_this = |version: &NameVersion| version.cid == cid;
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
        return match requests.of_user(user).map(|request| request.objects).sum() {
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
pub fn keep_for_successor(requests: &mut Requests, user: &str, replacer: &str, successor: &[u8], now_seconds: i64) {
    let lasts = |expiry: i64| expiry == 0 || expiry >= now_seconds + LASTING_SECONDS;
    let stays = |request: &OwnerOptions| lasts(request.expire_at_seconds) && request.successor.is_empty();
    if requests.of_owner(user).is_some_and(stays) {
        return;
    }
    let at = position_of_objects(requests, user).or_else(|| requests.0.iter().position(is_unattributed));
    let Some(objects) = at.map(|at| requests.0[at].clone()) else { return };
    let request = OwnerOptions {
        user: user.to_owned(),
        successor: successor.to_vec(),
        needs_own_successor: user == replacer,
        for_objects: false,
        objects: 0,
        was_object: true,
        ..objects
    };
    set(requests, request);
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
pub fn follow_successors(requests: &mut Requests, state_of: impl Fn(&OwnerOptions) -> Successor) {
    requests.0.retain_mut(|request| {
        if request.successor.is_empty() {
            return true;
        }
        match state_of(request) {
            Successor::Unfinished => true,
            Successor::Complete => false,
            Successor::Removed => {
                request.successor.clear();
                request.needs_own_successor = false;
                !request.was_object
            }
        }
    });
}

/// Checks that a pin object exists and that the requester may remove it. For objects of other users, the error is the
/// same as for objects that do not exist.
pub fn check_object(object: Option<&PinObject>, cid: &[u8], requester: Option<&Requester>) -> Result<()> {
    let may_remove = |object: &PinObject| restricted_user(requester).is_none_or(|user| user == object.user);
    match object {
        Some(object) if object.cid == cid && may_remove(object) => Ok(()),
        Some(_) | None => Err(no_such_object()),
    }
}

pub fn no_such_object() -> Error {
    Error::not_found("there is no such pin object")
}

#[cfg(test)]
mod tests;
