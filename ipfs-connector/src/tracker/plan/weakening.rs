//! Tells whether an entry of the pinset may ask for less than the users want, because requests were lost. The copy on this
//! peer then ends only with an approval. This module does no I/O.

use pinfold_common::model::pin::PinMode;
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_proto::types::Pin;
use prost::Message as _;

use super::item::{HoldReason, Item, Ownership, PinsetEntry};
use super::operation::Rules;

pub fn weakens_by_mistake(item: &Item, entry: &PinsetEntry, rules: &Rules) -> bool {
    let keeps_only_root = item.mode == PinMode::Recursive && entry.mode == PinMode::Direct;
    match item.ownership {
        Ownership::Claimed if rules.is_pinset_replaced => {
            let lasts_as_long = |earlier: &Request, new: &Request| new.needs.expiry >= earlier.needs.expiry;
            keeps_only_root || loses_request(item, entry, lasts_as_long)
        }
        // Whoever pins it again decides how long it stays.
        Ownership::Claimed if item.hold == Some(HoldReason::Guarded) => {
            keeps_only_root || loses_request(item, entry, |_, _| true)
        }
        // Only the mode is known of a pin on an adopted disk.
        Ownership::Inherited if item.pin.is_empty() => {
            let has_expired = |request: &Request| request.needs.expiry.has_passed(rules.now_ms / 1000);
            keeps_only_root || requests(&entry.pin).iter().any(has_expired)
        }
        Ownership::Inherited => keeps_only_root && (rules.comparing || item.hold.is_some()),
        Ownership::Claimed | Ownership::Unknown | Ownership::Foreign | Ownership::Adopted | Ownership::Widened => false,
    }
}

/// Whether an earlier request has no new one of the same user that keeps as many blocks, and that `suffices`.
fn loses_request(item: &Item, entry: &PinsetEntry, suffices: impl Fn(&Request, &Request) -> bool) -> bool {
    let staying = requests(&entry.pin);
    requests(&item.pin).iter().any(|earlier| {
        let mut of_same_user = staying.iter().filter(|new| new.owner.payer() == earlier.owner.payer());
        !of_same_user.any(|new| (earlier.is_direct() || !new.is_direct()) && suffices(earlier, new))
    })
}

/// `Pin::owners` lists neither pin objects nor the only request of a pin from before the first user.
fn requests(pin: &[u8]) -> Vec<Request> {
    Requests::without_labels(&Pin::decode(pin).unwrap_or_default()).0
}
