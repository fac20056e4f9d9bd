//! Decides who needs a pin, and what its users may change. Contains only pure functions.
//!
//! A pin can have owners and pin objects. Its owners are the users who asked for it over REST, gRPC or ctl. Its pin
//! objects come from the Pinning Service API. The pin stays until the last owner and the last object are gone.
//!
//! Each owner's copies, mode and expiry are kept as requested, and the pin gets the strongest combination of them. Only
//! an administrator can change the requests of others. A request without authentication has an empty user name. A pin
//! with neither owners nor objects comes from such a request. Names are owners too, on behalf of their users.

use std::collections::BTreeMap;

use pinfold_common::names::{holding_name, payer};
use pinfold_common::pin::{MAX_ORIGINS, PinMode};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::types::{OwnerOptions, Pin, PinObject, PinOptions, Requester};

use super::names::{Names, needing};

/// Unit tests have a limit that they can reach.
const MAX_OWNERS: usize = if cfg!(test) { 32 } else { pinfold_common::pin::MAX_OWNERS };
/// A user has only one request for a pin. One that lasts this long is not given up to wait for a successor.
const LASTING_SECONDS: i64 = 24 * 3600;
const NOBODY: &str = "";

/// Returns the name of the requester, or `None` if the requester may change the pins of all users.
pub fn restricted_user(requester: Option<&Requester>) -> Option<&str> {
    requester.filter(|requester| !requester.is_admin).map(|requester| requester.user.as_str())
}

pub fn name_of(requester: Option<&Requester>) -> &str {
    requester.map_or(NOBODY, |requester| requester.user.as_str())
}

/// The requests behind one pin.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requests {
    /// One entry for each owner.
    owners: Vec<OwnerOptions>,
    /// What the pin objects need together. `None` if there are none.
    objects: Option<OwnerOptions>,
}

/// Returns the request that would lead to exactly this pin.
pub fn as_request(pin: &Pin, user: &str) -> OwnerOptions {
    let options = pin.options.as_ref();
    OwnerOptions {
        user: user.to_owned(),
        replication_factor_min: options.map_or(0, |options| options.replication_factor_min),
        replication_factor_max: options.map_or(0, |options| options.replication_factor_max),
        max_depth: pin.max_depth,
        expire_at_seconds: options.map_or(0, |options| options.expire_at_seconds),
        successor: Vec::new(),
        for_objects: false,
        was_object: false,
    }
}

/// Pin objects have no user in common, and never expire.
fn for_objects(request: OwnerOptions) -> OwnerOptions {
    OwnerOptions { user: String::new(), expire_at_seconds: 0, for_objects: true, ..request }
}

/// Returns a request that satisfies both. It has the user of the first one, and no successor.
fn strongest(one: &OwnerOptions, other: &OwnerOptions) -> OwnerOptions {
    let is_everywhere = one.replication_factor_min == -1 || other.replication_factor_min == -1;
    let higher = |left: i32, right: i32| if is_everywhere { -1 } else { left.max(right) };
    let is_direct = PinMode::of_depth(one.max_depth) == PinMode::Direct;
    OwnerOptions {
        user: one.user.clone(),
        replication_factor_min: higher(one.replication_factor_min, other.replication_factor_min),
        replication_factor_max: higher(one.replication_factor_max, other.replication_factor_max),
        max_depth: if is_direct { other.max_depth } else { one.max_depth },
        expire_at_seconds: match (one.expire_at_seconds, other.expire_at_seconds) {
            (0, _) | (_, 0) => 0,
            (left, right) => left.max(right),
        },
        successor: Vec::new(),
        for_objects: one.for_objects,
        was_object: false,
    }
}

impl Requests {
    pub fn of(pin: &Pin) -> Requests {
        let nobody = [NOBODY.to_owned()];
        let names = if pin.owners.is_empty() && pin.objects == 0 { &nobody[..] } else { &pin.owners };
        let owner = |user: &String| {
            let stored = pin.owner_options.iter().find(|entry| !entry.for_objects && entry.user == *user);
            stored.cloned().unwrap_or_else(|| as_request(pin, user))
        };
        let objects = (pin.objects > 0).then(|| {
            let stored = pin.owner_options.iter().find(|entry| entry.for_objects);
            stored.cloned().unwrap_or_else(|| for_objects(as_request(pin, NOBODY)))
        });
        Requests { owners: names.iter().map(owner).collect(), objects }
    }

    pub fn is_empty(&self) -> bool {
        self.owners.is_empty() && self.objects.is_none()
    }

    pub fn of_user(&self, user: &str) -> Option<&OwnerOptions> {
        self.owners.iter().find(|entry| entry.user == user)
    }

    /// The maximum number of copies that each user has asked for, or -1 for all peers. `object_users` are the users of
    /// the pin objects.
    pub fn copies_by_user(self, object_users: &[String]) -> BTreeMap<String, i32> {
        let of_objects = self.objects.iter().flat_map(|entry| object_users.iter().map(move |user| (user, entry)));
        let mut copies = BTreeMap::new();
        for (owner, entry) in self.owners.iter().map(|entry| (&entry.user, entry)).chain(of_objects) {
            let wanted = entry.replication_factor_max;
            let own = copies.entry(payer(owner).to_owned()).or_insert(wanted);
            *own = if *own == -1 || wanted == -1 { -1 } else { wanted.max(*own) };
        }
        copies
    }

    /// Whether anybody else needs the pin.
    pub fn has_others(&self, user: &str) -> bool {
        self.objects.is_some() || self.owners.iter().any(|entry| entry.user != user)
    }

    /// Adds the request of an owner, or replaces the earlier one. Owners beyond [`MAX_OWNERS`] share one empty name, and
    /// only an administrator can remove them.
    pub fn set(&mut self, request: OwnerOptions) {
        let is_below_limit = self.owners.len() < MAX_OWNERS;
        if let Some(earlier) = self.owners.iter_mut().find(|entry| entry.user == request.user) {
            *earlier = request;
        } else if is_below_limit {
            self.owners.push(request);
        } else if let Some(shared) = self.owners.iter_mut().find(|entry| entry.user == NOBODY) {
            *shared = strongest(shared, &request);
        } else {
            self.owners.push(OwnerOptions { user: NOBODY.to_owned(), ..request });
        }
    }

    pub fn add_object(&mut self, request: OwnerOptions) {
        let request = for_objects(request);
        self.objects = Some(match &self.objects {
            Some(earlier) => strongest(earlier, &request),
            None => request,
        });
    }

    /// Gives all requests these replication factors. Only administrators may do this.
    pub fn override_factors(&mut self, min: i32, max: i32) {
        for entry in self.owners.iter_mut().chain(&mut self.objects) {
            entry.replication_factor_min = min;
            entry.replication_factor_max = max;
        }
    }

    /// Gives all owners except for names this expiry time. Only administrators may do this.
    pub fn override_expiry(&mut self, seconds: i64) {
        for entry in &mut self.owners {
            if holding_name(&entry.user).is_none() {
                entry.expire_at_seconds = seconds;
            }
        }
    }

    /// Removes the requester from the owners, or all owners if the requester is an administrator. With a `successor`,
    /// they stay until the pin with this CID is complete. Names that need the pin stay in any case.
    pub fn unpin(&mut self, pin: &Pin, requester: Option<&Requester>, successor: &[u8], names: &Names) -> Result<()> {
        if self.owners.is_empty() {
            return Err(Error::new(
                Code::PermissionDenied,
                format!("the pin belongs to {} objects of the Pinning Service API; remove them there", pin.objects),
            ));
        }

        let is_own = |entry: &OwnerOptions| {
            restricted_user(requester).is_none_or(|user| entry.user == user || payer(&entry.user) == user)
        };
        let is_removed = |entry: &OwnerOptions| is_own(entry) && needing(names, &entry.user, &pin.cid).is_none();
        if !self.owners.iter().any(is_removed) {
            let mut own_entries = self.owners.iter().filter(|entry| is_own(entry));
            let Some(needed_by) = own_entries.find_map(|entry| needing(names, &entry.user, &pin.cid)) else {
                return Err(Error::new(
                    Code::PermissionDenied,
                    "the pin belongs to other users; only they or an administrator can remove it",
                ));
            };
            let name = &needed_by.name;
            return Err(Error::rejected(format!(
                "the pin is a version of the name {name}; remove it with `ctl name rm {name}`, or keep fewer versions \
                 with `ctl name set {name} --keep 1`"
            )));
        }

        if successor.is_empty() {
            self.owners.retain(|entry| !is_removed(entry));
        } else {
            for entry in &mut self.owners {
                if is_removed(entry) {
                    entry.successor = successor.to_vec();
                }
            }
        }
        Ok(())
    }

    /// Makes `user`, who replaces a pin object, an owner until the pin `successor` is complete. Does nothing if the user
    /// keeps the pin anyway.
    pub fn keep_for_successor(&mut self, user: &str, successor: &[u8], now_seconds: i64) {
        let lasts = |expiry: i64| expiry == 0 || expiry >= now_seconds + LASTING_SECONDS;
        let stays = |entry: &OwnerOptions| lasts(entry.expire_at_seconds) && entry.successor.is_empty();
        if self.of_user(user).is_some_and(stays) {
            return;
        }
        if let Some(objects) = self.objects.clone() {
            self.set(OwnerOptions {
                user: user.to_owned(),
                successor: successor.to_vec(),
                for_objects: false,
                was_object: true,
                ..objects
            });
        }
    }

    pub fn without(mut self, is_gone: impl Fn(&OwnerOptions) -> bool) -> Requests {
        self.owners.retain(|entry| !is_gone(entry));
        self
    }

    /// Removes the owners whose successors satisfy `has_succeeded`.
    pub fn end_succeeded(&mut self, has_succeeded: impl Fn(&[u8]) -> bool) {
        self.owners.retain(|entry| entry.successor.is_empty() || !has_succeeded(&entry.successor));
    }

    /// Handles the owners whose successors were removed from the pinset. A failed update must not cost the old version,
    /// so they stay. But users of the Pinning Service API cannot see the old version, and could never remove it.
    pub fn forget_successors(&mut self, is_removed: impl Fn(&[u8]) -> bool) {
        let is_affected = |entry: &OwnerOptions| !entry.successor.is_empty() && is_removed(&entry.successor);
        self.owners.retain(|entry| !(entry.was_object && is_affected(entry)));
        for entry in &mut self.owners {
            if is_affected(entry) {
                entry.successor.clear();
            }
        }
    }

    /// Sets the owners of a pin, and gives it the strongest combination of all requests.
    pub fn apply_to(&self, pin: &mut Pin) {
        let owners = self.owners.iter().cloned().reduce(|all, next| strongest(&all, &next));
        // The expiry time ends only the requests of the owners.
        let expire_at_seconds = owners.as_ref().map_or(0, |owners| owners.expire_at_seconds);
        let all = match (owners, &self.objects) {
            (Some(owners), Some(objects)) => strongest(&owners, objects),
            (Some(owners), None) => owners,
            (None, Some(objects)) => objects.clone(),
            (None, None) => return,
        };

        if pin.max_depth != all.max_depth {
            pin.size_bytes = 0;
            pin.measured = false;
        }
        pin.max_depth = all.max_depth;
        let options = pin.options.get_or_insert_default();
        options.replication_factor_min = all.replication_factor_min;
        options.replication_factor_max = all.replication_factor_max;
        options.expire_at_seconds = expire_at_seconds;
        self.record_in(pin);
    }

    /// Stores the owners in a pin, and the requests that differ from its options.
    pub fn record_in(&self, pin: &mut Pin) {
        pin.owners = self.owners.iter().map(|entry| entry.user.clone()).collect();
        if pin.owners == [NOBODY] && self.objects.is_none() {
            pin.owners.clear();
        }
        let owners = self.owners.iter().filter(|entry| **entry != as_request(pin, &entry.user));
        let objects = self.objects.iter().filter(|entry| **entry != for_objects(as_request(pin, NOBODY)));
        pin.owner_options = owners.chain(objects).cloned().collect();
    }
}

/// Returns the options of a pin that gets a pin object. If the pin exists already, the object can only add origins. The
/// name and the metadata of the object apply only to a new pin.
pub fn options_with_object(asked: PinOptions, existing: Option<&Pin>) -> PinOptions {
    let Some(mut options) = existing.and_then(|pin| pin.options.clone()) else { return asked };
    let known = std::mem::replace(&mut options.origins, asked.origins);
    let others = known.into_iter().filter(|origin| !options.origins.contains(origin));
    let others: Vec<Vec<u8>> = others.take(MAX_ORIGINS.saturating_sub(options.origins.len())).collect();
    options.origins.extend(others);
    options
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
