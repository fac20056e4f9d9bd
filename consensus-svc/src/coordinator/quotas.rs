//! Refuses pins that would exceed the limits of their users. Contains only pure functions.

use pinfold_common::model::pin::known_size;
use pinfold_common::model::request::{Depth, Request};
use pinfold_common::model::requests::Requests;
use pinfold_common::size::number_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::storage::Tally;
use pinfold_proto::types::{Accounts, Pin, Upload};

use super::draft::Draft;
use crate::cluster::credits::Credits;
use crate::pinset::names::{Names, size_limit};
use crate::pinset::tally::{Sign, Subject, Tallies, charged_bytes, charges, combine};
use crate::space::charges::Books;
use crate::space::limits::{Freed, account, limited};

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

/// The usage of users while the leader decides about one batch.
pub struct Ledger<'a> {
    pub books: &'a Books,
    pub credits: &'a Credits,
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
        let is_admitted = upload.is_some_and(|upload| upload.is_admitted);
        let Some(user) = limited(&self.books.accounts, name).filter(|_| !is_admitted) else { return Ok(()) };
        let charge = |pin: &Pin| charges(pin, &Requests::without_labels(pin), object_users).remove(name);
        let share = |pin: &Pin| charge(pin).map_or(Tally::default(), |own| own.tally(pin));
        let old = draft.existing.as_deref().map_or(Tally::default(), share);
        let new = share(&draft.pin);
        let is_stored = draft.pin.stored && charge(&draft.pin).is_some_and(|own| !own.is_only_root);
        let has_unknown_size = new.unmeasured > 0 && !is_stored;
        let subject = Subject::User(name.to_owned());
        let used = combine(self.books.tallies.of(&subject), Sign::Add, self.added.of(&subject));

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

        let bytes = |tally| charged_bytes(tally, self.books.storing);
        let needed = bytes(new).saturating_sub(bytes(old));
        let mut charge = self.books.charge(name);
        charge.pinned_bytes = self.books.pinned_bytes(name, used).saturating_sub(freed.bytes);
        charge.uploads.retain(|other| upload.is_none_or(|upload| other.id != upload.reservation));
        let is_unknown = has_unknown_size && adds_pin;
        charge.give_way(
            self.books.credit(self.credits, name, draft.pin.cid()),
            if is_unknown { u64::MAX } else { needed },
        );
        if needed > 0 {
            charge.room_beside(needed)?;
        }
        if is_unknown && charge.room_beside(0)? == 0 {
            return Err(charge.refusal(needed));
        }

        self.added.change(subject, Sign::Add, combine(new, Sign::Subtract, old));
        Ok(())
    }
}
