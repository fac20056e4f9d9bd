//! Compares the tracker's table with the pinset and with the node's list of pins. This module does no I/O and never
//! starts an unpin operation; the mass-unpin guard can only put such operations on hold.

use std::ops::RangeInclusive;

use pinfold_common::model::status::TrackerStatus;

use super::item::{Assignment, Item, Operation, Ownership};
use super::listing::Listing;

/// Reasons to distrust the result of a comparison with the pinset. Without such a reason, pins are removed without
/// approval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Anomalies {
    pub lineage_changed: bool,
    pub pinset_empty: bool,
    pub tracker_rebuilt: bool,
    /// The peer has been outside of the cluster, so its copy of a pin may be the only one.
    pub has_rejoined: bool,
}

impl Anomalies {
    /// Describes one anomaly, for the log and for the status of pins; `None` if nothing is suspicious.
    pub fn describe(&self) -> Option<&'static str> {
        if self.has_rejoined {
            Some("this peer has rejoined")
        } else if self.lineage_changed {
            Some("the pinset was imported or restored")
        } else if self.pinset_empty {
            Some("the pinset is empty")
        } else if self.tracker_rebuilt {
            Some("tracker/ was rebuilt")
        } else {
            None
        }
    }
}

/// Whether pins that are missing from the pinset may be removed from the IPFS node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuardDecision {
    Release,
    /// An operator must approve the removal. The text gives the reason.
    Hold(String),
}

/// Decides whether an operator must approve the unpins. `pinned` is the number of pins on this peer, and `unpins` is
/// how many of them are missing from the pinset.
pub fn mass_unpin_guard(unpins: u64, pinned: u64, anomalies: Anomalies) -> GuardDecision {
    let Some(why) = anomalies.describe() else { return GuardDecision::Release };
    // One pin may be a whole archive.
    if unpins == 0 {
        return GuardDecision::Release;
    }
    GuardDecision::Hold(format!(
        "held by the mass-unpin guard: {why}, and {unpins} of {pinned} pins would be removed; needs approval"
    ))
}

/// The result of comparing a pin in the tracker's table with the node's own list of pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Consistent,
    /// The CID is pinned according to the table, but missing from the list. The pin counts as lost only after the node
    /// has confirmed the loss.
    Missing,
    /// The CID is queued in the table, but already pinned on the node. This happens after a migration from IPFS
    /// Cluster, and if the folder `tracker/` was lost. The value is the owner of the pin.
    AlreadyPinned(Ownership),
}

/// Compares a row of the table with the node's list of pins. `listed` tells whether the list contains the CID, either
/// in the mode of the row or as a recursive pin.
///
/// `recent_ms` is the time since the node began to list its pins. Rows that changed in this time are ignored. Rows
/// whose last change is in the future are compared, because the system clock was set back after that change. If the
/// folder `tracker/` was lost, this peer may have pinned CIDs with a revision up to `rebuilt_index` before the loss.
pub fn compare_with_list(item: &Item, listed: bool, recent_ms: &RangeInclusive<i64>, rebuilt_index: u64) -> Finding {
    if item.assignment != Assignment::Local && item.assignment != Assignment::Leaving {
        return Finding::Consistent;
    }
    match item.pending {
        None => {
            let said_pinned = item.status == TrackerStatus::Pinned && !recent_ms.contains(&item.changed_ms);
            if said_pinned && !listed { Finding::Missing } else { Finding::Consistent }
        }
        Some(Operation::Pin) if !listed || item.is_damaged() => Finding::Consistent,
        Some(Operation::Pin) => match item.ownership {
            Ownership::Inherited => Finding::AlreadyPinned(Ownership::Claimed),
            Ownership::Unknown if item.revision <= rebuilt_index => Finding::AlreadyPinned(Ownership::Adopted),
            Ownership::Unknown | Ownership::Claimed | Ownership::Foreign | Ownership::Adopted | Ownership::Widened => {
                Finding::Consistent
            }
        },
        Some(Operation::Unpin) => Finding::Consistent,
    }
}

/// What the tracker's table contained while the node listed its pins.
#[derive(Clone, Debug)]
pub struct KnownPins {
    /// Number of pinned rows before or after the listing, whichever is lower.
    pub pinned: u64,
    /// See [`compare_with_list`].
    pub recent_ms: RangeInclusive<i64>,
}

/// Whether a list of the node's pins is complete. A complete list has at least as many pins as the table, and contains
/// every pin in `sample`. Without a usable sample, the list counts as incomplete.
///
/// An incomplete list must not be used: if a pin of somebody else were missing from it, this peer would treat the pin
/// as its own.
pub fn is_complete(listing: &Listing, sample: &[Item], known: KnownPins) -> bool {
    let is_old = |item: &&Item| item.pending.is_none() && !known.recent_ms.contains(&item.changed_ms);
    let mut checked = sample.iter().filter(is_old).peekable();
    let is_long_enough = u64::try_from(listing.len()).is_ok_and(|listed| listed >= known.pinned);
    is_long_enough && checked.peek().is_some() && checked.all(|item| listing.covers(&item.cid, item.mode))
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::pin::PinMode;
    use pinfold_proto::ids::CidBytes;
    use pinfold_proto::types::Reason;

    use super::*;
    use crate::tracker::plan::item::Fetched;

    #[test]
    fn guard_holds_every_unpin_after_a_suspicious_comparison() {
        let restored = Anomalies { lineage_changed: true, ..Anomalies::default() };
        assert_eq!(mass_unpin_guard(1_000_000, 1_000_000, Anomalies::default()), GuardDecision::Release);
        assert_eq!(mass_unpin_guard(0, 0, restored), GuardDecision::Release);
        for anomalies in [
            restored,
            Anomalies { pinset_empty: true, ..Anomalies::default() },
            Anomalies { tracker_rebuilt: true, ..Anomalies::default() },
        ] {
            assert!(matches!(mass_unpin_guard(1, 1_000_000, anomalies), GuardDecision::Hold(_)));
        }
    }

    fn item(status: TrackerStatus, pending: Option<Operation>, ownership: Ownership) -> Item {
        Item {
            id: 1,
            cid: b"cid".to_vec().into(),
            revision: 7,
            assignment: Assignment::Local,
            status,
            pending,
            ownership,
            hold: None,
            mode: PinMode::Recursive,
            priority: false,
            next_try_ms: None,
            attempts: 0,
            reason: Reason::None,
            error: String::new(),
            fetched: Fetched::default(),
            changed_ms: 100,
            pin: Vec::new(),
        }
    }

    #[test]
    fn incomplete_pin_lists_are_rejected() {
        let pinned = |cid: &[u8]| Item { cid: cid.into(), ..item(TrackerStatus::Pinned, None, Ownership::Claimed) };
        let listing = |cids: &[&[u8]]| {
            let mut listing = Listing::default();
            cids.iter().for_each(|cid| listing.add(&CidBytes::from(*cid), PinMode::Recursive));
            listing.sort();
            listing
        };
        let known = |pinned| KnownPins { pinned, recent_ms: 200..=300 };
        let sample = [pinned(b"a"), pinned(b"b")];
        assert!(is_complete(&listing(&[b"a", b"b"]), &sample, known(2)));
        assert!(is_complete(&listing(&[b"a", b"b", b"somebody's"]), &sample, known(2)));
        assert!(!is_complete(&listing(&[]), &sample, known(2)), "the list is empty");
        assert!(!is_complete(&listing(&[b"a", b"c"]), &sample, known(2)), "a known pin is missing");
        assert!(!is_complete(&listing(&[b"a", b"b"]), &sample, known(3)), "the list is too short");
        assert!(!is_complete(&listing(&[b"a"]), &[], known(0)), "there is no sample");
        let late = [Item { changed_ms: 200, ..pinned(b"a") }];
        assert!(!is_complete(&listing(&[b"a"]), &late, known(1)), "the pin is newer than the node's list of pins");
        let future = [Item { changed_ms: 400, ..pinned(b"a") }];
        assert!(is_complete(&listing(&[b"a"]), &future, known(1)), "the clock was set back after the pin was made");
    }

    #[test]
    fn only_pins_older_than_the_list_count_as_missing() {
        let pinned = item(TrackerStatus::Pinned, None, Ownership::Claimed);
        let recent = &(200..=300);
        assert_eq!(compare_with_list(&pinned, true, recent, 0), Finding::Consistent);
        assert_eq!(compare_with_list(&pinned, false, recent, 0), Finding::Missing);
        assert_eq!(
            compare_with_list(&pinned, false, &(100..=300), 0),
            Finding::Consistent,
            "the pin is newer than the node's list of pins"
        );
        assert_eq!(
            compare_with_list(&pinned, false, &(20..=50), 0),
            Finding::Missing,
            "the clock was set back after the pin was made"
        );
        let remote = Item { assignment: Assignment::Remote, ..pinned.clone() };
        assert_eq!(compare_with_list(&remote, false, recent, 0), Finding::Consistent);
        let queued = item(TrackerStatus::PinQueued, Some(Operation::Pin), Ownership::Unknown);
        assert_eq!(compare_with_list(&queued, true, recent, 7), Finding::AlreadyPinned(Ownership::Adopted));
        assert_eq!(
            compare_with_list(&queued, true, recent, 6),
            Finding::Consistent,
            "the pin is newer than the rebuilt table"
        );
        assert_eq!(compare_with_list(&queued, false, recent, 7), Finding::Consistent);
        let claimed = Item { ownership: Ownership::Claimed, ..queued.clone() };
        assert_eq!(compare_with_list(&claimed, true, recent, 7), Finding::Consistent);
        let inherited = Item { ownership: Ownership::Inherited, ..queued };
        assert_eq!(compare_with_list(&inherited, true, recent, 0), Finding::AlreadyPinned(Ownership::Claimed));
        assert_eq!(compare_with_list(&inherited, false, recent, 7), Finding::Consistent);
    }
}
