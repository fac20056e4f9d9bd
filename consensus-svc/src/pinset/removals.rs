//! Describes the requests that have ended, so that their users can restore them. Pure functions.

use std::collections::HashSet;

use pinfold_common::model::request::{Owner, Request};
use pinfold_common::model::requests::Requests;
use pinfold_proto::storage::Unpin;
use pinfold_proto::types::PinOptions;
use pinfold_proto::types::{Pin, Removal, Time};

/// When requests were removed.
#[derive(Clone, Copy)]
pub struct Moment {
    pub index: u64,
    pub seconds: i64,
}

/// Returns a removal for each request of `before` that the pin no longer has.
pub fn between(before: &Pin, after: Option<&Pin>, unpin: &Unpin, moment: Moment) -> Vec<Removal> {
    if unpin.is_passing {
        return Vec::new();
    }
    let after = after.map(Requests::without_labels).unwrap_or_default();
    let staying: HashSet<(&Owner, bool)> =
        after.0.iter().map(|request| (&request.owner, request.is_for_objects())).collect();
    let ended = Requests::of(before).without(|request| staying.contains(&(&request.owner, request.is_for_objects())));
    ended.0.into_iter().map(|request| removal(before, request, unpin, moment)).collect()
}

fn removal(pin: &Pin, request: Request, unpin: &Unpin, moment: Moment) -> Removal {
    let expired = request.needs.expiry.seconds().is_some_and(|at| (1..=moment.seconds).contains(&at));
    let for_objects = request.is_for_objects();
    // Only its own user or an administrator can remove a pin object.
    let owner = if request.is_unattributed() { unpin.user.clone() } else { request.owner.as_str().to_owned() };
    let remembered = if unpin.purge { purged(pin, &request) } else { Requests(vec![request]).part_of(pin) };
    Removal {
        pin: Some(remembered),
        time: Some(Time { seconds: moment.seconds, nanos: 0 }),
        user: unpin.user.clone(),
        expired,
        purged: unpin.purge,
        index: moment.index,
        owner,
        for_objects,
        spares_others: unpin.spares_others,
        owner_since_seconds: 0,
    }
}

/// A purge also removes the label and the other options. Of a private request, the holders are remembered too, because one that
/// is down still has the content.
fn purged(pin: &Pin, request: &Request) -> Pin {
    let bare = Pin { cid: pin.cid.clone(), ..Pin::default() };
    if !request.is_private() {
        return bare;
    }
    let options = PinOptions { private: Some(true), ..PinOptions::default() };
    Pin {
        options: Some(options),
        allocations: pin.allocations.clone(),
        leaving: pin.leaving.clone(),
        stored: pin.stored,
        ..bare
    }
}

/// Splits the removal of a whole pin, as 0.3.0 has stored it.
pub fn split(whole: Removal) -> Vec<Removal> {
    if whole.purged {
        return vec![Removal { owner: whole.user.clone(), ..whole }];
    }
    let unpin = Unpin { user: whole.user, ..Unpin::default() };
    let moment = Moment { index: whole.index, seconds: whole.time.unwrap_or_default().seconds };
    between(&whole.pin.unwrap_or_default(), None, &unpin, moment)
}
