//! Tells whether an entry of the pinset may ask for less than the users want, because requests were lost. The copy on this
//! peer then ends only with an approval. This module does no I/O.

use pinfold_common::model::pin::PinMode;
use pinfold_common::model::request::{Kind, Request};
use pinfold_common::model::requests::Requests;
use pinfold_proto::types::Pin;
use prost::Message as _;

use super::item::{HoldReason, Item, Ownership, PinsetEntry};
use super::rules::Rules;

pub fn weakens_by_mistake(item: &Item, entry: &PinsetEntry, rules: &Rules) -> bool {
    let keeps_only_root = item.mode == PinMode::Recursive && entry.mode == PinMode::Direct;
    match item.ownership {
        Ownership::Claimed | Ownership::Widened if rules.is_pinset_replaced => {
            keeps_only_root || loses_request(item, entry, lasts_as_long)
        }
        // Whoever pins it again decides how long it stays.
        Ownership::Claimed | Ownership::Widened if item.hold == Some(HoldReason::Guarded) => {
            keeps_only_root || may_be_refused(entry) || loses_request(item, entry, |_, _| true)
        }
        Ownership::Inherited if item.is_held_removal() && may_be_refused(entry) => true,
        // Only the mode is known of a pin on an adopted disk.
        Ownership::Inherited if item.pin.is_empty() => {
            let has_expired = |request: &Request| request.needs.expiry.has_passed(rules.now_ms / 1000);
            keeps_only_root || requests(&entry.pin).iter().any(has_expired)
        }
        Ownership::Inherited => keeps_only_root && (rules.comparing || item.hold.is_some()),
        Ownership::Claimed | Ownership::Unknown | Ownership::Foreign | Ownership::Adopted | Ownership::Widened => false,
    }
}

/// A quota stops a pin by removing it from the node.
fn may_be_refused(entry: &PinsetEntry) -> bool {
    Pin::decode(entry.pin.as_slice()).is_ok_and(|pin| pin.metered)
}

/// Whether an earlier request has no new one of the same user that keeps as many blocks, and that `suffices`.
fn loses_request(item: &Item, entry: &PinsetEntry, suffices: impl Fn(&Request, &Request) -> bool) -> bool {
    let staying = requests(&entry.pin);
    requests(&item.pin).iter().any(|earlier| {
        let mut of_same_user = staying.iter().filter(|new| new.owner.payer() == earlier.owner.payer());
        !of_same_user.any(|new| (earlier.is_direct() || !new.is_direct()) && suffices(earlier, new))
    })
}

/// A name or a pin object can end its request without regard to a lost one of the same user.
fn lasts_as_long(earlier: &Request, new: &Request) -> bool {
    let is_of_same_kind = match (&earlier.kind, &new.kind) {
        (Kind::Objects(earlier_count), Kind::Objects(new_count)) => new_count >= earlier_count,
        (Kind::Replaced(_), Kind::Lasting) => true,
        (earlier_kind, new_kind) => earlier_kind == new_kind,
    };
    new.owner == earlier.owner && is_of_same_kind && new.needs.expiry >= earlier.needs.expiry
}

/// `Pin::owners` lists neither pin objects nor the only request of a pin from before the first user.
fn requests(pin: &[u8]) -> Vec<Request> {
    Requests::without_labels(&Pin::decode(pin).unwrap_or_default()).0
}
