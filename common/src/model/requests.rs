//! The requests behind a pin, and the pin that follows from them. Contains only pure functions.
//!
//! An owner has one request for a CID. So have all pin objects of one user together. Each request keeps its labels,
//! copies, mode, expiry, privacy and chosen peers as they were asked for. The pin has the strongest combination of them, and the
//! labels of the oldest one. Names are owners too, on behalf of their users.

use std::collections::{BTreeSet, HashSet};

use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types::{Labels, OwnerOptions, Pin, Time};

use crate::model::pin::{MAX_ORIGINS, PinMode};
use crate::model::request::Copies;
use crate::model::request::{Expiry, Kind, NOBODY, Needs, Owner, Request, labels_of, set_labels};

/// Maximum size of all requests of a pin from an export or a backup.
pub const MAX_SAVED_REQUEST_BYTES: usize = 4 << 20;

/// The requests behind one pin, the oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requests(pub Vec<Request>);

pub fn is_direct(max_depth: i32) -> bool {
    PinMode::of_depth(max_depth) == PinMode::Direct
}

/// Whether a pin is recursive, and has a direct request.
pub fn has_both_modes(pin: &Pin) -> bool {
    !is_direct(pin.max_depth) && pin.owner_options.iter().any(|request| is_direct(request.max_depth))
}

/// Whether the peers without a copy keep the root block of a recursive pin. They do if its holders may not be enough for
/// a direct request.
pub fn has_root_everywhere(pin: &Pin) -> bool {
    let Copies::Between { min, .. } = Needs::of_pin(pin).copies else { return false };
    let needs_more = |request: &OwnerOptions| {
        u32::try_from(request.replication_factor_min).map_or(true, |own| own > min) || !request.chosen_peers.is_empty()
    };
    !is_direct(pin.max_depth) && pin.owner_options.iter().any(|entry| is_direct(entry.max_depth) && needs_more(entry))
}

/// Whether a peer without a copy keeps the root block of a recursive pin.
pub fn keeps_root(pin: &Pin, peer: &PeerBytes) -> bool {
    has_root_everywhere(pin) || (pin.root_holders().contains(peer) && (has_both_modes(pin) || !pin.stored))
}

impl Requests {
    pub fn of(pin: &Pin) -> Requests {
        let of_pin = labels_of(pin);
        let mut labels = &of_pin;
        let mut stored = Vec::with_capacity(pin.owner_options.len());
        for entry in &pin.owner_options {
            // An entry without labels has those of the previous one.
            labels = entry.labels.as_ref().unwrap_or(labels);
            stored.push(Request::of_entry(entry, labels.clone()));
        }
        Requests::complete(pin, stored, &of_pin)
    }

    /// A cheaper form of [`Requests::of`]. Its result must not be applied to a pin.
    pub fn without_labels(pin: &Pin) -> Requests {
        let stored = pin.owner_options.iter().map(|entry| Request::of_entry(entry, Labels::default()));
        Requests::complete(pin, stored.collect(), &Labels::default())
    }

    /// Makes the stored entries agree with the owners of a pin, and with its number of pin objects. Requests that have no
    /// entry get `labels`.
    fn complete(pin: &Pin, mut requests: Vec<Request>, labels: &Labels) -> Requests {
        let nobody = [NOBODY.to_owned()];
        let owners = if pin.owners.is_empty() && pin.objects == 0 { &nobody[..] } else { &pin.owners };
        let mut missing: HashSet<&str> = owners.iter().map(String::as_str).collect();
        let of_objects = Needs::of_all(requests.iter().filter(|request| request.is_for_objects()));
        let attributed = requests.iter().map(Request::objects).fold(0, u64::saturating_add);
        requests.retain(|request| match request.kind {
            Kind::Lasting | Kind::Replaced(_) => missing.remove(request.owner.as_str()),
            Kind::UnattributedObjects => attributed < pin.objects,
            Kind::Objects(_) => attributed <= pin.objects,
        });

        let of_pin = Needs::of_pin(pin);
        let implied = |owner, needs| Request { labels: labels.clone(), ..Request::new(owner, needs) };
        let unlisted = owners.iter().filter(|owner| missing.remove(owner.as_str()));
        requests.splice(0..0, unlisted.map(|owner| implied(Owner::of(owner), of_pin)));
        if pin.objects > 0 && pin.objects != attributed && !requests.iter().any(Request::is_unattributed) {
            let needs = Needs { expiry: Expiry::Never, ..of_objects.unwrap_or(of_pin) };
            requests.push(Request { kind: Kind::UnattributedObjects, ..implied(Owner::Anonymous, needs) });
        }
        // An entry leaves out a time that is that of the pin.
        for request in requests.iter_mut().filter(|request| request.needs.changed_seconds == 0) {
            request.needs.changed_seconds = of_pin.changed_seconds;
        }
        Requests(requests)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The requests that are no pin objects.
    pub fn owners(&self) -> impl Iterator<Item = &Request> {
        self.0.iter().filter(|request| !request.is_for_objects())
    }

    pub fn for_objects(&self) -> impl Iterator<Item = &Request> {
        self.0.iter().filter(|request| request.is_for_objects())
    }

    pub fn has_unattributed_objects(&self) -> bool {
        self.0.iter().any(Request::is_unattributed)
    }

    pub fn of_owner(&self, owner: &str) -> Option<&Request> {
        self.owners().find(|request| request.owner.is(owner))
    }

    /// The requests of a user, including those of the user's names and pin objects.
    pub fn of_user<'a>(&'a self, user: &'a str) -> impl Iterator<Item = &'a Request> {
        self.0.iter().filter(move |request| request.owner.payer() == user && !request.is_unattributed())
    }

    /// The request whose labels a user sees.
    pub fn shown_to<'a>(&'a self, user: &'a str) -> Option<&'a Request> {
        self.of_owner(user).or_else(|| self.of_user(user).next())
    }

    /// The users who have a request, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let named = self.0.iter().filter(|request| !request.is_unattributed());
        named.map(|request| request.owner.payer()).collect::<BTreeSet<&str>>().into_iter()
    }

    pub fn without(mut self, is_gone: impl Fn(&Request) -> bool) -> Requests {
        self.0.retain(|request| !is_gone(request));
        self
    }

    /// The requests that decide about the holders. Beside a recursive request, a direct one does not, because each holder
    /// stores everything. See [`has_root_everywhere`].
    pub fn deciding_holders(&self) -> impl Iterator<Item = &Request> {
        let are_all_direct = self.0.iter().all(Request::is_direct);
        self.0.iter().filter(move |request| are_all_direct || !request.is_direct())
    }

    /// The Unix time at which the next request expires.
    pub fn first_expiry(&self) -> Option<i64> {
        self.0.iter().filter_map(|request| request.needs.expiry.seconds()).min()
    }

    /// Makes a pin follow from these requests. The caller sets its number of pin objects first.
    pub fn apply_to(&self, pin: &mut Pin) {
        let Some(all) = Needs::of_all(&self.0) else { return };
        set_depth(pin, all.depth.max_depth());
        if !self.0.iter().any(Request::is_direct) {
            pin.root_bytes = None;
        }
        let oldest = self.0[0].labels.clone();
        set_labels(pin, if self.0.len() == 1 { oldest } else { Labels { origins: self.origins(), ..oldest } });
        if Needs::of_pin(pin).changed_seconds != all.changed_seconds {
            pin.timestamp = Some(Time { seconds: all.changed_seconds, nanos: 0 });
        }

        let options = pin.options.get_or_insert_default();
        let copies = Needs::of_all(self.deciding_holders()).unwrap_or(all).copies;
        options.replication_factor_min = copies.min_factor();
        options.replication_factor_max = copies.max_factor();
        // The expiry time ends only the requests of the owners.
        let expiry = Needs::of_all(self.owners()).map_or(Expiry::Never, |owners| owners.expiry);
        options.expire_at_seconds = expiry.stored();
        options.private = all.privacy.is_private().then_some(true);
        self.record_in(pin);
    }

    /// The origins of all requests. They take turns, so that none of them crowds out the others.
    fn origins(&self) -> Vec<Vec<u8>> {
        let lists = || self.0.iter().map(|request| &request.labels.origins);
        let longest = lists().map(Vec::len).max().unwrap_or(0);
        let in_turns = (0..longest).flat_map(|at| lists().filter_map(move |origins| origins.get(at)));
        let mut seen = HashSet::new();
        in_turns.filter(|origin| seen.insert(*origin)).take(MAX_ORIGINS).cloned().collect()
    }

    /// Stores the requests in a pin, without what they have in common with it or with each other.
    pub fn record_in(&self, pin: &mut Pin) {
        pin.owners = self.owners().map(|request| request.owner.as_str().to_owned()).collect();
        if self.0.len() == 1 && pin.owners == [NOBODY] {
            pin.owners.clear();
        }

        let needs = Needs::of_pin(pin);
        let labels = labels_of(pin);
        let is_implied = |request: &Request| {
            let has_own_time = ![0, needs.changed_seconds].contains(&request.needs.changed_seconds);
            request.kind == Kind::Lasting
                && !has_own_time
                && Needs { changed_seconds: needs.changed_seconds, ..request.needs } == needs
                && request.labels == labels
                && request.chosen_peers.is_empty()
        };
        pin.owner_options = if self.0.iter().all(is_implied) { Vec::new() } else { self.entries(&labels, needs) };
    }

    /// The stored form, for a pin that has these labels and needs.
    fn entries(&self, labels: &Labels, needs: Needs) -> Vec<OwnerOptions> {
        let mut previous = labels;
        let mut entries = Vec::with_capacity(self.0.len());
        for request in &self.0 {
            let mut entry = request.to_entry_without_labels();
            if request.labels != *previous {
                entry.labels = Some(request.labels.clone());
            }
            if entry.changed_seconds == needs.changed_seconds {
                entry.changed_seconds = 0;
            }
            previous = &request.labels;
            entries.push(entry);
        }
        entries
    }

    /// Returns what a pin would be if it had only these requests, on the same peers.
    pub fn part_of(&self, pin: &Pin) -> Pin {
        let attributed = self.0.iter().map(Request::objects).sum();
        let mut part = Pin {
            cid: pin.cid.clone(),
            r#type: pin.r#type,
            max_depth: pin.max_depth,
            allocations: pin.allocations.clone(),
            leaving: pin.leaving.clone(),
            reference: pin.reference.clone(),
            timestamp: pin.timestamp,
            revision: pin.revision,
            objects: if self.has_unattributed_objects() { pin.objects } else { attributed },
            stored: pin.stored,
            size_bytes: pin.size_bytes,
            measured: pin.measured,
            root_bytes: pin.root_bytes,
            asks_network: pin.asks_network && self.0.iter().any(Request::is_private),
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
    use pinfold_proto::types::PinOptions;

    use super::*;

    fn request(user: &str, name: &str, changed_seconds: i64) -> Request {
        let labels = Labels { name: name.to_owned(), ..Labels::default() };
        Request { labels, ..Request::new(Owner::of(user), Needs { changed_seconds, ..Needs::of_pin(&Pin::default()) }) }
    }

    fn names(requests: &Requests) -> Vec<(&str, &str)> {
        requests.0.iter().map(|request| (request.owner.as_str(), request.labels.name.as_str())).collect()
    }

    #[test]
    fn requests_are_read_as_they_were_recorded_and_repeated_labels_are_stored_once() {
        let objects = Request { kind: Kind::Objects(2.try_into().unwrap()), ..request("ann", "y", 5) };
        let requests = Requests(vec![request("ann", "x", 5), objects, request("bob", "y", 5), request("eve", "x", 9)]);
        let mut pin = Pin { objects: 2, ..Pin::default() };
        requests.apply_to(&mut pin);
        assert_eq!(Requests::of(&pin), requests);
        let has_labels: Vec<bool> = pin.owner_options.iter().map(|entry| entry.labels.is_some()).collect();
        assert_eq!(has_labels, [false, true, false, true]);
        assert_eq!((Needs::of_pin(&pin).changed_seconds, crate::model::pin::label(&pin)), (9, "x"));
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
        assert!(requests.0[2].is_unattributed());
        assert_eq!(requests.first_expiry(), Some(7));
    }

    #[test]
    fn counts_of_objects_that_cannot_be_right_are_not_trusted() {
        let objects = OwnerOptions { for_objects: true, objects: 5, ..request("ann", "x", 5).to_entry() };
        let pin = Pin { objects: 2, owner_options: vec![objects], ..Pin::default() };
        assert_eq!(Requests::of(&pin).0.iter().map(Request::is_unattributed).collect::<Vec<_>>(), [true]);
    }
}
