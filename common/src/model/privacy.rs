//! Which requests and pins are private. Contains only pure functions. See `docs/reference/privacy.md`.

use pinfold_base::{Exposure, Privacy};
use pinfold_proto::api::PrivacyReport;
use pinfold_proto::types::{KeyValue, Pin, PinOptions, Removal, Requester};

use crate::model::pin_owner::{holding_name, payer};
use crate::model::request::{NOBODY, Request};
use crate::model::requests::{Requests, is_direct};

/// Minor wire version from which on peers know private content.
pub const PRIVACY_VERSION: u32 = 7;
/// Marks private pins in the exports of clients that would drop their privacy.
pub const PRIVATE_KEY: &str = "pinfold-private";

/// Why the leader refuses a request that assumes that nothing was ever private.
pub const FIRST_PRIVATE: &str = "the cluster has just got its first private content; try again";
pub const AS_IN_BACKUP: &str =
    "what was restored is private or public as it was in the backup, whatever it has been since";

/// Whether all requests of a pin are private.
pub fn is_private(pin: &Pin) -> bool {
    pin.options.as_ref().is_some_and(PinOptions::private)
}

pub fn has_private_request(pin: &Pin) -> bool {
    is_private(pin) || pin.owner_options.iter().any(|entry| entry.private)
}

/// The pin of a removal, if its holders had private content. A purge remembers no other holders.
pub fn stored_in_private(removal: &Removal) -> Option<&Pin> {
    removal.pin.as_ref().filter(|pin| pin.stored && (removal.purged || is_private(pin)))
}

pub fn exposure(pin: &Pin) -> Exposure {
    if is_private(pin) {
        return Exposure::Nothing;
    }
    if !has_private_request(pin) || is_direct(pin.max_depth) {
        return Exposure::All;
    }
    let requests = Requests::without_labels(pin);
    if requests.0.iter().any(|request| !request.is_private() && !request.is_direct()) {
        Exposure::All
    } else {
        Exposure::Root
    }
}

/// The pin as it would be without its private requests. `None` if it has no others.
pub fn public_part(pin: Pin) -> Option<Pin> {
    if !has_private_request(&pin) {
        return Some(pin);
    }
    let public = Requests::of(&pin).without(Request::is_private);
    (!public.is_empty()).then(|| public.part_of(&pin))
}

/// Whether a request changes its privacy together with the one of this requester. Administrators see the pins from before
/// the first user as their own. The requests of a name follow only that name.
pub fn is_own(request: &Request, requester: Option<&Requester>) -> bool {
    let is_admin = requester.is_none_or(|requester| requester.is_admin);
    request.owner.is(requester.map_or(NOBODY, |requester| &requester.user)) || (is_admin && request.owner.is(NOBODY))
}

/// The privacy of a request that does not state it, if the existing pin decides that.
pub fn inherited(existing: &Pin, requester: Option<&Requester>) -> Option<Privacy> {
    let requests = Requests::without_labels(existing);
    let user = requester.map_or(NOBODY, |requester| &requester.user);
    if let Some(earlier) = requests.of_owner(user) {
        return Some(earlier.needs.privacy);
    }
    let is_of_user = |request: &&Request| request.owner.payer() == payer(user) || is_own(request, requester);
    let related: Vec<&Request> = requests.0.iter().filter(is_of_user).collect();
    // A tenant must not learn that somebody else has the pin, and a name may belong to a tenant.
    let sees_others = requester.is_none_or(|requester| !requester.is_tenant) && holding_name(user).is_none();
    if related.iter().any(|request| request.is_private()) || (sees_others && exposure(existing) != Exposure::All) {
        return Some(Privacy::Private);
    }
    related.iter().any(|request| holding_name(request.owner.as_str()).is_none()).then_some(Privacy::Public)
}

/// Whether the requester has a private request for this pin with this name, or with no name and this file name.
pub fn has_own_private(pin: &Pin, requester: Option<&Requester>, label: &str) -> bool {
    let user = requester.map_or(NOBODY, |requester| &requester.user);
    Requests::of(pin).0.iter().any(|request| {
        let labels = &request.labels;
        let own_label = if labels.name.is_empty() { &labels.file_name } else { &labels.name };
        request.is_private() && own_label == label && (request.owner.payer() == user || is_own(request, requester))
    })
}

/// All that a report has to say to people.
pub fn sentences(report: &PrivacyReport) -> Vec<String> {
    let mut sentences = report.notes.clone();
    if !report.working_peers.is_empty() {
        sentences.push(format!("These peers are still changing its blocks: {}.", report.working_peers.join(", ")));
    }
    if !report.silent_peers.is_empty() {
        let peers = report.silent_peers.join(", ");
        sentences.push(format!("These peers do not answer or cannot write. They may still serve it as before, and obey only when they are back: {peers}."));
    }
    sentences
}

/// Gives a pin [`PRIVATE_KEY`] unless all of it is public.
pub fn mark(pin: &mut Pin) {
    if exposure(pin) != Exposure::All {
        let metadata = &mut pin.options.get_or_insert_default().metadata;
        metadata.push(KeyValue { key: PRIVATE_KEY.to_owned(), value: "true".to_owned() });
        metadata.sort_by(|one, other| one.key.cmp(&other.key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::request::{Copies, Depth, Expiry, Needs, Owner};

    fn pin(requests: &[(&str, Depth, Privacy)]) -> Pin {
        let request = |&(owner, depth, privacy): &(&str, Depth, Privacy)| {
            let needs = Needs { copies: Copies::Everywhere, depth, expiry: Expiry::Never, privacy, changed_seconds: 1 };
            Request::new(Owner::of(owner), needs)
        };
        let mut pin = Pin::default();
        Requests(requests.iter().map(request).collect()).apply_to(&mut pin);
        pin
    }

    const ANN_PRIVATE: (&str, Depth, Privacy) = ("ann", Depth::Recursive, Privacy::Private);

    #[test]
    fn a_public_request_exposes_only_what_it_leads_to() {
        assert_eq!(exposure(&pin(&[ANN_PRIVATE])), Exposure::Nothing);
        assert_eq!(exposure(&pin(&[ANN_PRIVATE, ("bob", Depth::Direct, Privacy::Public)])), Exposure::Root);
        assert_eq!(exposure(&pin(&[ANN_PRIVATE, ("bob", Depth::Recursive, Privacy::Public)])), Exposure::All);

        let shared = public_part(pin(&[ANN_PRIVATE, ("bob", Depth::Direct, Privacy::Public)])).unwrap();
        assert_eq!((shared.owners, shared.max_depth), (vec!["bob".to_owned()], 0));
        assert_eq!(public_part(pin(&[ANN_PRIVATE])), None);
    }

    #[test]
    fn a_request_inherits_from_what_its_user_can_see() {
        let user = |name: &str, is_tenant| Requester { user: name.to_owned(), is_admin: false, is_tenant };
        let private = pin(&[ANN_PRIVATE]);
        assert_eq!(inherited(&private, Some(&user("ann", true))), Some(Privacy::Private));
        assert_eq!(inherited(&private, Some(&user("bob", false))), Some(Privacy::Private));
        assert_eq!(inherited(&private, Some(&user("bob", true))), None);

        let of_name = pin(&[("ann:tax", Depth::Recursive, Privacy::Private)]);
        assert_eq!(inherited(&of_name, Some(&user("ann", true))), Some(Privacy::Private));

        let mixed = pin(&[ANN_PRIVATE, ("bob", Depth::Recursive, Privacy::Public)]);
        assert_eq!(inherited(&mixed, Some(&user("ann", false))), Some(Privacy::Private));
        assert_eq!(inherited(&mixed, Some(&user("bob", false))), Some(Privacy::Public));
        assert_eq!(inherited(&mixed, Some(&user("eve", false))), None);
    }
}
