//! Refuses pins that would exceed the limits of their users. Contains only pure functions.

use pinfold_common::ids::shorten;
use pinfold_common::model::names::{holder, holding_name};
use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::{Depth, Request};
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation;
use pinfold_common::size::{number_text, size_text};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::Tally;
use pinfold_proto::types::{Accounts, Name, Pin, User};
use pinfold_proto::types::{Reservation, Upload};

use super::draft::Draft;
use crate::pinset::names::{Names, size_limit};
use crate::pinset::reservations::{self, Reservations};
use crate::pinset::tally::{Sign, Subject, Tallies, charged_bytes, charges, combine};

pub fn account<'a>(accounts: &'a Accounts, name: &str) -> Option<&'a User> {
    let at = accounts.users.binary_search_by(|user| user.name.as_str().cmp(name)).ok()?;
    Some(&accounts.users[at])
}

/// Returns the user with this name, if the user has a limit.
pub fn limited<'a>(accounts: &'a Accounts, name: &str) -> Option<&'a User> {
    account(accounts, name).filter(|user| user.quota_bytes.is_some() || user.max_pins.is_some())
}

/// Decides whether the peers report how much they fetch of a pin. They do not if somebody needs the content without a
/// limit. `requester` is the user who has changed the pin.
pub fn meter(draft: &mut Draft, requester: Option<&str>, accounts: &Accounts, names: &Names) {
    let pin = &mut draft.pin;
    let was_metered = draft.existing.as_ref().is_some_and(|pin| pin.metered);
    let has_quota = |request: &Request| match account(accounts, request.owner.payer()) {
        Some(user) => user.quota_bytes.is_some(),
        None if request.is_unattributed() => was_metered,
        // A user with a quota has been removed.
        None => was_metered && requester != Some(request.owner.payer()),
    };
    let requests = Requests::without_labels(pin);
    let mut needing_all = requests.0.iter().filter(|request| request.needs.depth == Depth::of(pin.max_depth));
    let has_unknown_size = known_size(pin).is_none() && !pin.stored;
    let has_size_limit = pin.objects == 0 && size_limit(names, &pin.owners).is_some();
    pin.metered = has_size_limit || ((has_unknown_size || was_metered) && needing_all.all(has_quota));
}

/// The error for a request that needs `needed` more bytes. 0 stands for an unknown size.
pub fn over_quota(user: &str, quota: u64, used: u64, needed: u64) -> Error {
    let more =
        if needed == 0 { String::new() } else { format!(", and this needs at least {} more", size_text(needed)) };
    let used = size_text(used);
    let quota = size_text(quota);
    let advice = "remove pins, ask for fewer copies, or ask an administrator for a larger quota";
    Error::new(
        Code::OverQuota,
        format!("quota exceeded: {user} uses {used} of {quota}, counting all copies{more}; {advice}"),
    )
}

/// Like [`over_quota`], and names the largest of the reservations that count.
pub fn over_quota_with(user: &str, quota: u64, used: u64, needed: u64, mut counted: Vec<&Reservation>) -> Error {
    /// Clients of gRPC receive an error in a header, so it must be short.
    const MAX_NAMED: usize = 3;

    let error = over_quota(user, quota, used, needed);
    if counted.is_empty() {
        return error;
    }
    counted.sort_by_key(|one| std::cmp::Reverse(reservation::charged_bytes(one)));
    let describe = |one: &&Reservation| {
        let size = size_text(reservation::charged_bytes(one));
        format!("{} ({:?}, {size})", reservation::id_text(one.id), shorten(reservation::label(one)))
    };
    let mut named: Vec<String> = counted.iter().take(MAX_NAMED).map(describe).collect();
    if counted.len() > MAX_NAMED {
        named.push("others that `ctl uploads ls` lists".to_owned());
    }
    let size = size_text(reservations::sum(counted));
    let hint =
        format!("{size} belong to unfinished uploads, which `ctl uploads rm <id>` cancels: {}", named.join(", "));
    Error::new(error.code, format!("{}; {hint}", error.message))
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
    let staying = if is_preview { kept.len() } else { kept.len().min((keep as usize).saturating_sub(1)) };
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

/// The usage of users while the leader decides about one batch.
pub struct Ledger<'a> {
    pub accounts: &'a Accounts,
    pub before: &'a Tallies,
    pub reservations: &'a Reservations,
    /// Number of peers that store content.
    pub storing: u64,
    /// What the accepted requests of the batch add.
    pub added: Tallies,
}

impl Ledger<'_> {
    /// Counts a request of the user `name`, or refuses it. Requests that need no more than before always pass.
    /// `object_users` are the users of the existing pin's objects. `freed` is the charge for the versions that go
    /// when this pin is complete. `upload` has brought the content.
    pub fn admit(
        &mut self,
        name: &str,
        draft: &Draft,
        object_users: &[String],
        freed: Freed,
        upload: Option<&Upload>,
    ) -> Result<()> {
        let Some(user) = limited(self.accounts, name) else { return Ok(()) };
        let charge = |pin: &Pin| charges(pin, &Requests::without_labels(pin), object_users).remove(name);
        let share = |pin: &Pin| charge(pin).map_or(Tally::default(), |own| own.tally(pin));
        let old = draft.existing.as_deref().map_or(Tally::default(), share);
        let new = share(&draft.pin);
        let is_stored = draft.pin.stored && charge(&draft.pin).is_some_and(|own| !own.is_only_root);
        let has_unknown_size = new.unmeasured > 0 && !is_stored;
        let subject = Subject::User(name.to_owned());
        let used = combine(self.before.of(&subject), Sign::Add, self.added.of(&subject));

        // A replaced object stays only until its successor is complete.
        let spare = u64::from(draft.replaced.is_some()).max(freed.pins);
        let adds_pin = new.pins > old.pins;
        if let Some(most) = user.max_pins
            && adds_pin
            && used.pins >= most.saturating_add(spare)
        {
            let used = number_text(used.pins);
            let most = number_text(most);
            let advice = "remove pins, or ask an administrator for a higher limit";
            return Err(Error::new(
                Code::OverQuota,
                format!("quota exceeded: {name} has {used} of {most} pins; {advice}"),
            ));
        }

        if let Some(quota) = user.quota_bytes {
            let bytes = |tally| charged_bytes(tally, self.storing);
            let needed = bytes(new).saturating_sub(bytes(old));
            // Blocks without a pin give way to a pin by CID, because they are usually its content.
            let counts = |other: &&Reservation| match upload {
                Some(upload) => other.id != upload.reservation,
                None => !reservation::is_for_blocks(other),
            };
            let counted: Vec<&Reservation> = reservations::of_user(self.reservations, name).filter(counts).collect();
            let reserved = reservations::sum(counted.iter().copied());
            let staying = bytes(used).saturating_sub(freed.bytes).saturating_add(reserved);
            let would_exceed = needed > 0 && staying.saturating_add(needed) > quota;
            let is_used_up = staying >= quota;
            if would_exceed || (has_unknown_size && adds_pin && is_used_up) {
                return Err(over_quota_with(name, quota, staying, needed, counted));
            }
        }

        self.added.change(subject, Sign::Add, combine(new, Sign::Subtract, old));
        Ok(())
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
