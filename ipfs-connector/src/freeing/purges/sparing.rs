//! Decides which removed pins a purge spares, so that they can still be restored. A purge may run long after it was
//! requested, and must then delete no more than it would have deleted at once.

use pinfold_common::Cid;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::PinMode;
use pinfold_proto::types::Removal;

/// A root to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    pub root: Cid,
    /// The log index of the request.
    pub index: u64,
    /// The user who has purged the root. `None` stands for a purge that applies to all users.
    pub user: Option<User>,
}

/// A later user of the same name is another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct User {
    pub name: String,
    /// See `Removal.owner_since_seconds`.
    pub since_seconds: i64,
}

impl User {
    fn of(removal: &Removal) -> User {
        User { name: payer(&removal.owner).to_owned(), since_seconds: removal.owner_since_seconds }
    }
}

impl Purge {
    pub fn new(root: Cid, purge: &Removal) -> Purge {
        Purge { root, index: purge.index, user: purge.spares_others.then(|| User::of(purge)) }
    }

    /// Returns how the purges of this user treat a removal, or `None` if this purge does not spare it.
    pub fn spare(&self, cid: Cid, removal: &Removal) -> Option<Spared> {
        let is_of_other = self.user.as_ref().is_some_and(|user| User::of(removal) != *user);
        let before_index = if is_of_other { u64::MAX } else { removal.index };
        let mode = PinMode::of_depth(removal.pin.as_ref()?.max_depth);
        (!removal.purged && self.index < before_index).then_some(Spared { cid, mode, before_index })
    }
}

/// A removed pin that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spared {
    pub cid: Cid,
    pub mode: PinMode,
    /// The purges before this log index spare it.
    pub before_index: u64,
}

/// Divides the purges of one user into groups that spare the same pins. Both lists must be sorted by their index.
pub fn groups<'a>(purges: &'a [Purge], spared: &'a [Spared]) -> Vec<(&'a [Purge], &'a [Spared])> {
    let first_spared = |purge: &Purge| spared.partition_point(|pin| pin.before_index <= purge.index);
    let groups = purges.chunk_by(|one, next| first_spared(one) == first_spared(next));
    groups.map(|group| (group, &spared[first_spared(&group[0])..])).collect()
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::Pin;

    use super::*;

    fn removal(index: u64, owner: &str) -> Removal {
        Removal { index, owner: owner.to_owned(), pin: Some(Pin::default()), ..Removal::default() }
    }

    fn purge(index: u64, user: Option<&str>) -> Purge {
        Purge { root: Cid::default(), index, user: user.map(|name| User::of(&removal(index, name))) }
    }

    #[test]
    fn a_purge_spares_later_removals_and_those_of_other_users() {
        let spares =
            |purge: Purge, index: u64, owner: &str| purge.spare(Cid::default(), &removal(index, owner)).is_some();
        assert!(spares(purge(5, None), 6, "bob"));
        assert!(!spares(purge(5, None), 5, "bob"));
        assert!(spares(purge(5, Some("bob")), 6, "bob"));
        assert!(!spares(purge(5, Some("bob")), 4, "bob"));
        assert!(spares(purge(5, Some("bob")), 4, "eve"));
        let of_namesake = Removal { owner_since_seconds: 1, ..removal(4, "bob") };
        assert!(purge(5, Some("bob")).spare(Cid::default(), &of_namesake).is_some());

        let later_purge = Removal { purged: true, ..removal(6, "bob") };
        assert_eq!(purge(5, None).spare(Cid::default(), &later_purge), None);
    }

    #[test]
    fn a_removal_between_two_purges_separates_them() {
        let purges = [1, 2, 4].map(|index| purge(index, None));
        let spared =
            [3, u64::MAX].map(|before_index| Spared { cid: Cid::default(), mode: PinMode::Recursive, before_index });
        assert_eq!(groups(&purges, &spared), [(&purges[..2], &spared[..]), (&purges[2..], &spared[1..])]);
        assert_eq!(groups(&purges, &[]), [(&purges[..], &[][..])]);
    }
}
