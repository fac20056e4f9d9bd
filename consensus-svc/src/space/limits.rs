//! Who has limits, and which pins are about to stop counting against them. Contains only pure functions.

use pinfold_common::Error;
use pinfold_common::model::names::{holder, holding_name, keeps_by_time};
use pinfold_common::model::request::Request;
use pinfold_common::model::requests::Requests;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::Tally;
use pinfold_proto::types::{Accounts, Name, Pin, User};

use crate::pinset::names::Names;
use crate::pinset::tally::{charged_bytes, charges};

pub fn account<'a>(accounts: &'a Accounts, name: &str) -> Option<&'a User> {
    let at = accounts.users.binary_search_by(|user| user.name.as_str().cmp(name)).ok()?;
    Some(&accounts.users[at])
}

/// Returns the user with this name, if the user has a limit.
pub fn limited<'a>(accounts: &'a Accounts, name: &str) -> Option<&'a User> {
    account(accounts, name).filter(|user| user.quota_bytes.is_some() || user.max_pins.is_some())
}

pub fn cancelled_upload() -> Error {
    Error::rejected("the upload has been cancelled, so nothing was pinned")
}

/// The versions that an owner lets go when its name moves to the CID `successor`, which is empty if it is not known yet.
/// There are none unless the owner is a name.
pub fn outgoing_versions(names: &Names, owner: &str, successor: &CidBytes) -> Vec<CidBytes> {
    let name = holding_name(owner).and_then(|label| names.get(label));
    name.filter(|name| holder(name).user == owner).map(|name| outgoing_of(name, successor)).unwrap_or_default()
}

/// Like [`outgoing_versions`], for one name. A preview takes the place of no version.
pub fn outgoing_of(name: &Name, successor: &CidBytes) -> Vec<CidBytes> {
    let mut kept: Vec<&CidBytes> = Vec::new();
    for version in name.versions.iter().filter(|version| version.kept && version.cid() != successor) {
        if !kept.contains(&version.cid()) {
            kept.push(version.cid());
        }
    }
    let version = name.pending.as_ref().filter(|pending| pending.cid() == successor);
    let is_preview = version.is_none() && name.previews.iter().any(|preview| preview.cid() == successor);
    let keep = version.and_then(|version| version.settings.as_ref()?.keep).unwrap_or(name.keep);
    let staying =
        if is_preview || keeps_by_time(name) { kept.len() } else { kept.len().min((keep as usize).saturating_sub(1)) };
    let pending = name.pending.iter().filter(|_| !is_preview).map(|version| version.cid());
    // Earlier ones do not wait for their delay, if there is a quota.
    let released = name.released.last().map(|version| version.cid());
    let others = pending.chain(released).filter(|cid| *cid != successor && !kept.contains(cid));
    // An empty version does not take the place of the last one with files.
    let with_files =
        name.versions.iter().find(|version| version.kept && !version.is_empty).map(|version| version.cid());
    let spared = with_files.filter(|_| version.is_some_and(|version| version.is_empty));
    others.chain(kept[staying..].iter().copied().filter(|cid| Some(*cid) != spared)).cloned().collect()
}

/// What a user is no longer charged for when some requests end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Freed {
    pub bytes: u64,
    pub pins: u64,
}

impl Freed {
    /// For one pin, when the owners leave that satisfy `is_leaving`.
    pub fn of(
        pin: &Pin,
        user: &str,
        is_leaving: impl Fn(&Request) -> bool,
        object_users: &[String],
        storing: u64,
    ) -> Freed {
        let charge = |requests: &Requests| {
            charges(pin, requests, object_users).remove(user).map_or(Tally::default(), |own| own.tally(pin))
        };
        let all = Requests::without_labels(pin);
        let before = charge(&all);
        let after =
            charge(&all.without(|entry| !entry.is_for_objects() && entry.owner.payer() == user && is_leaving(entry)));
        Freed {
            bytes: charged_bytes(before, storing).saturating_sub(charged_bytes(after, storing)),
            pins: before.pins.saturating_sub(after.pins),
        }
    }

    pub fn and(self, other: Freed) -> Freed {
        Freed { bytes: self.bytes.saturating_add(other.bytes), pins: self.pins + other.pins }
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::NameVersion;

    use super::*;

    #[test]
    fn an_empty_version_is_charged_beside_the_last_one_with_files() {
        let outgoing = |is_empty| {
            let current = NameVersion { cid: vec![1], kept: true, ..NameVersion::default() };
            let pending = Some(NameVersion { cid: vec![2], is_empty, ..NameVersion::default() });
            outgoing_of(&Name { keep: 1, versions: vec![current], pending, ..Name::default() }, &vec![2].into()).len()
        };
        assert_eq!([outgoing(false), outgoing(true)], [1, 0]);
    }
}
