//! The requests behind a pin, and the pin that follows from them. Contains only pure functions.
//!
//! An owner has one request for a CID. So have all pin objects of one user together. Each request keeps its labels,
//! copies, mode, expiry and chosen peers as they were asked for. The pin has the strongest combination of them, and the
//! labels of the oldest one. A request without authentication has an empty user name. Names are owners too, on behalf of
//! their users.

use std::collections::{BTreeSet, HashSet};

use pinfold_proto::types::{Labels, OwnerOptions, Pin, PinOptions, Time};

use crate::pin::{MAX_ORIGINS, PinMode};
use crate::pin_owner::payer;

/// The user of requests without authentication.
pub const NOBODY: &str = "";
/// Maximum size of all requests of a pin from an export or a backup.
pub const MAX_SAVED_REQUEST_BYTES: usize = 4 << 20;

/// The requests behind one pin, the oldest first. Each has its labels and its time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requests(pub Vec<OwnerOptions>);

pub fn labels(options: PinOptions, file_name: String) -> Labels {
    let PinOptions { name, metadata, origins, pin_update, shard_size_bytes, .. } = options;
    Labels { name, metadata, origins, file_name, pin_update, shard_size_bytes }
}

fn labels_of(pin: &Pin) -> Labels {
    labels(pin.options.clone().unwrap_or_default(), pin.file_name.clone())
}

pub fn set_labels(pin: &mut Pin, labels: Labels) {
    let options = pin.options.get_or_insert_default();
    options.name = labels.name;
    options.metadata = labels.metadata;
    options.origins = labels.origins;
    options.pin_update = labels.pin_update;
    options.shard_size_bytes = labels.shard_size_bytes;
    pin.file_name = labels.file_name;
}

/// The options of a pin that has only this request.
pub fn options_of(request: &OwnerOptions) -> PinOptions {
    let Labels { name, metadata, origins, pin_update, shard_size_bytes, .. } =
        request.labels.clone().unwrap_or_default();
    PinOptions {
        replication_factor_min: request.replication_factor_min,
        replication_factor_max: request.replication_factor_max,
        expire_at_seconds: request.expire_at_seconds,
        name,
        shard_size_bytes,
        metadata,
        pin_update,
        origins,
    }
}

/// Returns the request that would lead to exactly this pin.
pub fn as_request(pin: &Pin, user: &str) -> OwnerOptions {
    OwnerOptions { labels: Some(labels_of(pin)), changed_seconds: changed_seconds(pin), ..implied(pin, user) }
}

/// The entry that a pin leaves out.
fn implied(pin: &Pin, user: &str) -> OwnerOptions {
    let options = pin.options.as_ref();
    OwnerOptions {
        user: user.to_owned(),
        replication_factor_min: options.map_or(0, |options| options.replication_factor_min),
        replication_factor_max: options.map_or(0, |options| options.replication_factor_max),
        max_depth: pin.max_depth,
        expire_at_seconds: options.map_or(0, |options| options.expire_at_seconds),
        ..OwnerOptions::default()
    }
}

fn changed_seconds(pin: &Pin) -> i64 {
    pin.timestamp.map_or(0, |time| time.seconds)
}

pub fn is_direct(max_depth: i32) -> bool {
    PinMode::of_depth(max_depth) == PinMode::Direct
}

/// Whether a request stands for pin objects whose users the pin does not list, as in the pins of 0.3.0.
pub fn is_unattributed(request: &OwnerOptions) -> bool {
    request.for_objects && request.objects == 0
}

/// Makes a request also satisfy another one.
pub fn strengthen(request: &mut OwnerOptions, other: &OwnerOptions) {
    let is_everywhere = request.replication_factor_min == -1 || other.replication_factor_min == -1;
    let higher = |left: i32, right: i32| if is_everywhere { -1 } else { left.max(right) };
    request.replication_factor_min = higher(request.replication_factor_min, other.replication_factor_min);
    request.replication_factor_max = higher(request.replication_factor_max, other.replication_factor_max);
    if is_direct(request.max_depth) {
        request.max_depth = other.max_depth;
    }
    request.expire_at_seconds = match (request.expire_at_seconds, other.expire_at_seconds) {
        (0, _) | (_, 0) => 0,
        (left, right) => left.max(right),
    };
    request.changed_seconds = request.changed_seconds.max(other.changed_seconds);
}

/// Returns copies, mode, expiry and time of a request that satisfies all of these.
pub fn strongest<'a>(requests: impl IntoIterator<Item = &'a OwnerOptions>) -> Option<OwnerOptions> {
    let mut requests = requests.into_iter();
    let first = requests.next()?;
    let mut all = OwnerOptions {
        replication_factor_min: first.replication_factor_min,
        replication_factor_max: first.replication_factor_max,
        max_depth: first.max_depth,
        expire_at_seconds: first.expire_at_seconds,
        changed_seconds: first.changed_seconds,
        ..OwnerOptions::default()
    };
    requests.for_each(|request| strengthen(&mut all, request));
    Some(all)
}

impl Requests {
    pub fn of(pin: &Pin) -> Requests {
        let mut stored = pin.owner_options.clone();
        let mut previous = labels_of(pin);
        for entry in &mut stored {
            match &entry.labels {
                Some(own) => previous = own.clone(),
                None => entry.labels = Some(previous.clone()),
            }
        }
        let mut requests = Requests::complete(pin, stored);
        for request in requests.0.iter_mut().filter(|request| request.labels.is_none()) {
            request.labels = Some(labels_of(pin));
        }
        requests
    }

    /// A cheaper form of [`Requests::of`]. Its result must not be applied to a pin.
    pub fn without_labels(pin: &Pin) -> Requests {
        let stored = pin.owner_options.iter().map(|entry| OwnerOptions { labels: None, ..entry.clone() });
        Requests::complete(pin, stored.collect())
    }

    /// Makes the stored entries agree with the owners of a pin, and with its number of pin objects.
    fn complete(pin: &Pin, mut requests: Vec<OwnerOptions>) -> Requests {
        let nobody = [NOBODY.to_owned()];
        let owners = if pin.owners.is_empty() && pin.objects == 0 { &nobody[..] } else { &pin.owners };
        let mut missing: HashSet<&str> = owners.iter().map(String::as_str).collect();
        let of_objects = strongest(requests.iter().filter(|request| request.for_objects));
        let attributed = requests.iter().map(|request| request.objects).fold(0, u64::saturating_add);
        requests.retain(|request| match (request.for_objects, request.objects) {
            (false, _) => missing.remove(request.user.as_str()),
            (true, 0) => attributed < pin.objects,
            (true, _) => attributed <= pin.objects,
        });

        let unlisted = owners.iter().filter(|owner| missing.remove(owner.as_str()));
        requests.splice(0..0, unlisted.map(|owner| implied(pin, owner)));
        if pin.objects > 0 && pin.objects != attributed && !requests.iter().any(is_unattributed) {
            let needs = of_objects.unwrap_or_else(|| implied(pin, NOBODY));
            requests.push(OwnerOptions { for_objects: true, expire_at_seconds: 0, ..needs });
        }
        for request in requests.iter_mut().filter(|request| request.changed_seconds == 0) {
            request.changed_seconds = changed_seconds(pin);
        }
        Requests(requests)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The requests that are no pin objects.
    pub fn owners(&self) -> impl Iterator<Item = &OwnerOptions> {
        self.0.iter().filter(|request| !request.for_objects)
    }

    pub fn of_owner(&self, owner: &str) -> Option<&OwnerOptions> {
        self.owners().find(|request| request.user == owner)
    }

    /// The requests of a user, including those of the user's names and pin objects.
    pub fn of_user<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a OwnerOptions> {
        self.0.iter().filter(move |request| payer(&request.user) == user && !is_unattributed(request))
    }

    /// The request whose labels a user sees.
    pub fn shown_to<'a>(&'a self, user: &'a str) -> Option<&'a OwnerOptions> {
        self.of_owner(user).or_else(|| self.of_user(user).next())
    }

    /// The users who have a request, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let named = self.0.iter().filter(|request| !is_unattributed(request));
        named.map(|request| payer(&request.user)).collect::<BTreeSet<&str>>().into_iter()
    }

    pub fn without(mut self, is_gone: impl Fn(&OwnerOptions) -> bool) -> Requests {
        self.0.retain(|request| !is_gone(request));
        self
    }

    /// The Unix time at which the next request expires.
    pub fn first_expiry(&self) -> Option<i64> {
        self.0.iter().map(|request| request.expire_at_seconds).filter(|at| *at != 0).min()
    }

    /// Makes a pin follow from these requests. The caller sets its number of pin objects first.
    pub fn apply_to(&self, pin: &mut Pin) {
        let Some(all) = strongest(&self.0) else { return };
        set_depth(pin, all.max_depth);
        if !self.0.iter().any(|request| is_direct(request.max_depth)) {
            pin.root_bytes = None;
        }
        let oldest = self.0[0].labels.clone().unwrap_or_default();
        set_labels(pin, if self.0.len() == 1 { oldest } else { Labels { origins: self.origins(), ..oldest } });
        if changed_seconds(pin) != all.changed_seconds {
            pin.timestamp = Some(Time { seconds: all.changed_seconds, nanos: 0 });
        }

        let options = pin.options.get_or_insert_default();
        options.replication_factor_min = all.replication_factor_min;
        options.replication_factor_max = all.replication_factor_max;
        // The expiry time ends only the requests of the owners.
        options.expire_at_seconds = strongest(self.owners()).map_or(0, |owners| owners.expire_at_seconds);
        self.record_in(pin);
    }

    /// The origins of all requests. They take turns, so that none of them crowds out the others.
    fn origins(&self) -> Vec<Vec<u8>> {
        let lists = || self.0.iter().filter_map(|request| request.labels.as_ref()).map(|labels| &labels.origins);
        let longest = lists().map(Vec::len).max().unwrap_or(0);
        let in_turns = (0..longest).flat_map(|at| lists().filter_map(move |origins| origins.get(at)));
        let mut seen = HashSet::new();
        in_turns.filter(|origin| seen.insert(*origin)).take(MAX_ORIGINS).cloned().collect()
    }

    /// Stores the requests in a pin, without what they have in common with it or with each other.
    pub fn record_in(&self, pin: &mut Pin) {
        pin.owners = self.owners().map(|request| request.user.clone()).collect();
        if self.0.len() == 1 && pin.owners == [NOBODY] {
            pin.owners.clear();
        }

        let of_pin = Some(labels_of(pin));
        let mut previous = &of_pin;
        let mut entries = self.0.clone();
        for (entry, request) in entries.iter_mut().zip(&self.0) {
            if request.labels == *previous {
                entry.labels = None;
            }
            if request.changed_seconds == changed_seconds(pin) {
                entry.changed_seconds = 0;
            }
            previous = &request.labels;
        }
        let is_implied = entries.iter().all(|entry| *entry == implied(pin, &entry.user));
        pin.owner_options = if is_implied { Vec::new() } else { entries };
    }

    /// Returns what a pin would be if it had only these requests, on the same peers.
    pub fn part_of(&self, pin: &Pin) -> Pin {
        let attributed = self.0.iter().map(|request| request.objects).sum();
        let mut part = Pin {
            cid: pin.cid.clone(),
            r#type: pin.r#type,
            max_depth: pin.max_depth,
            allocations: pin.allocations.clone(),
            leaving: pin.leaving.clone(),
            reference: pin.reference.clone(),
            timestamp: pin.timestamp,
            revision: pin.revision,
            objects: if self.0.iter().any(is_unattributed) { pin.objects } else { attributed },
            stored: pin.stored,
            size_bytes: pin.size_bytes,
            measured: pin.measured,
            root_bytes: pin.root_bytes,
            ..Pin::default()
        };
        self.apply_to(&mut part);
        part
    }
}

/// Changes the mode of a pin, and what is known about its content.
fn set_depth(pin: &mut Pin, max_depth: i32) {
    if pin.max_depth == max_depth {
        return;
    }
    if is_direct(max_depth) {
        let root_bytes = pin.root_bytes.take();
        pin.size_bytes = root_bytes.unwrap_or(0);
        pin.measured = root_bytes.is_some();
        pin.stored |= pin.measured;
    } else {
        pin.root_bytes = (is_direct(pin.max_depth) && pin.measured).then_some(pin.size_bytes);
        pin.size_bytes = 0;
        pin.measured = false;
        pin.stored = false;
    }
    pin.max_depth = max_depth;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(user: &str, name: &str) -> OwnerOptions {
        let labels = Labels { name: name.to_owned(), ..Labels::default() };
        OwnerOptions { user: user.to_owned(), labels: Some(labels), changed_seconds: 5, ..OwnerOptions::default() }
    }

    fn names(requests: &Requests) -> Vec<(&str, &str)> {
        let pairs = requests.0.iter().map(|request| (request.user.as_str(), request.labels.as_ref().unwrap()));
        pairs.map(|(user, labels)| (user, labels.name.as_str())).collect()
    }

    #[test]
    fn requests_are_read_as_they_were_recorded_and_repeated_labels_are_stored_once() {
        let objects = OwnerOptions { for_objects: true, objects: 2, ..request("ann", "y") };
        let later = OwnerOptions { changed_seconds: 9, ..request("eve", "x") };
        let requests = Requests(vec![request("ann", "x"), objects, request("bob", "y"), later]);
        let mut pin = Pin { objects: 2, ..Pin::default() };
        requests.apply_to(&mut pin);
        assert_eq!(Requests::of(&pin), requests);
        let has_labels: Vec<bool> = pin.owner_options.iter().map(|entry| entry.labels.is_some()).collect();
        assert_eq!(has_labels, [false, true, false, true]);
        assert_eq!((changed_seconds(&pin), crate::pin::label(&pin)), (9, "x"));
    }

    #[test]
    fn the_owners_and_objects_of_an_earlier_release_inherit_the_labels_of_the_pin() {
        let pin = Pin {
            options: Some(PinOptions { name: "old".to_owned(), ..PinOptions::default() }),
            owners: vec!["ann".to_owned(), "bob".to_owned()],
            owner_options: vec![OwnerOptions { user: "bob".to_owned(), expire_at_seconds: 7, ..Default::default() }],
            objects: 3,
            ..Pin::default()
        };
        let requests = Requests::of(&pin);
        assert_eq!(names(&requests), [("ann", "old"), ("bob", "old"), (NOBODY, "old")]);
        assert!(is_unattributed(&requests.0[2]));
        assert_eq!(requests.first_expiry(), Some(7));
    }

    #[test]
    fn counts_of_objects_that_cannot_be_right_are_not_trusted() {
        let objects = OwnerOptions { for_objects: true, objects: 5, ..request("ann", "x") };
        let pin = Pin { objects: 2, owner_options: vec![objects], ..Pin::default() };
        assert_eq!(Requests::of(&pin).0.iter().map(is_unattributed).collect::<Vec<_>>(), [true]);
    }
}
