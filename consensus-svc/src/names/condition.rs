//! Refuses the change of a job that has read an outdated name. Two gateways may act at the same time, and the slower one
//! must not undo what the other has done. Contains only pure functions.

use pinfold_common::model::names::current;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{MirrorPart, Name};

/// Compares only what the change depends on, because each look-up of a followed name changes its revision.
pub fn check(change: &Change, read: &Name, now: Option<&Name>) -> Result<()> {
    match now {
        Some(now) if !now.removed && holds(change, read, now) => Ok(()),
        Some(_) | None => Err(outdated(&read.name)),
    }
}

/// The same change would be refused again, so the error is not one that callers retry.
pub fn outdated(name: &str) -> Error {
    Error::rejected(format!("the name {name} or its pins have changed in the meantime"))
}

fn holds(change: &Change, read: &Name, now: &Name) -> bool {
    let has_same_list = current(read) == current(now);
    match change {
        Change::PublishList(_) | Change::TakeOver(_) => {
            has_same_list && pending(read) == pending(now) && read.sharing == now.sharing && read.id == now.id
        }
        // A report counts the removals, so it must be stored even if a newer list has arrived.
        Change::Mirrored(_) => part(read) == part(now),
        // Pins of an outdated list do no harm. Refusing them could starve the mirror of a list that keeps changing.
        Change::MirrorPins(pins) => {
            let has_same_settings =
                now.mirroring.is_some() && read.mirroring == now.mirroring && read.owner == now.owner;
            has_same_settings && (has_same_list || pins.unpins.is_empty())
        }
        Change::Publish(_)
        | Change::Configure(_)
        | Change::Remove(_)
        | Change::Restore(_)
        | Change::BeginEdit(_)
        | Change::CommitEdit(_)
        | Change::CloseBurst(_)
        | Change::Checked(_)
        | Change::Outranked(_) => read.revision == now.revision,
    }
}

fn pending(name: &Name) -> Option<&CidBytes> {
    name.pending.as_ref().map(|version| version.cid())
}

fn part(name: &Name) -> Option<&MirrorPart> {
    name.mirroring.as_ref()?.part.as_ref()
}

#[cfg(test)]
mod tests {
    use pinfold_proto::consensus::{MirrorPins, Mirrored};
    use pinfold_proto::types::{Mirroring, NameVersion, PublishName};

    use super::*;

    fn version(number: u8) -> NameVersion {
        NameVersion { cid: vec![number], ..NameVersion::default() }
    }

    #[test]
    fn an_outdated_list_unpins_nothing_but_its_removals_are_still_counted() {
        let read = Name { versions: vec![version(1)], mirroring: Some(Mirroring::default()), ..Name::default() };
        let unpin = Change::MirrorPins(MirrorPins { unpins: vec![vec![9]], ..MirrorPins::default() });
        let changes = [Change::MirrorPins(MirrorPins::default()), unpin, Change::Mirrored(Mirrored::default())];
        let accepted = |now: Name| changes.each_ref().map(|change| check(change, &read, Some(&now)).is_ok());
        assert_eq!(accepted(Name { revision: 7, pending: Some(version(2)), ..read.clone() }), [true; 3]);
        assert_eq!(accepted(Name { versions: vec![version(2)], ..read.clone() }), [true, false, true]);
        let reported = Mirroring { part: Some(MirrorPart::default()), ..Mirroring::default() };
        assert_eq!(accepted(Name { mirroring: Some(reported), ..read.clone() }), [false; 3]);
        assert_eq!(accepted(Name { removed: true, ..read.clone() }), [false; 3]);
    }

    #[test]
    fn a_list_does_not_replace_one_that_was_published_after_it_was_begun() {
        let read = Name { versions: vec![version(1)], ..Name::default() };
        let publish = Change::PublishList(PublishName::default());
        assert!(check(&publish, &read, Some(&read)).is_ok());
        assert!(check(&publish, &read, Some(&Name { pending: Some(version(2)), ..read.clone() })).is_err());
        assert!(check(&publish, &read, Some(&Name { versions: vec![version(2)], ..read.clone() })).is_err());
    }
}
