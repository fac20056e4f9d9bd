//! The reservations in the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use pinfold_common::model::reservation::{SILENCE_SECONDS, charged_bytes};
use pinfold_proto::storage::SetReservations;
use pinfold_proto::types::Reservation;

use super::{Outcome, Refusal, View};

pub type Reservations = BTreeMap<u64, Arc<Reservation>>;

/// The reservations that count against the quota of a user.
pub fn of_user<'a>(all: &'a Reservations, user: &'a str) -> impl Iterator<Item = &'a Reservation> {
    all.values().map(Arc::as_ref).filter(move |reservation| reservation.owner == user && !reservation.cancelled)
}

pub fn sum<'a>(reservations: impl IntoIterator<Item = &'a Reservation>) -> u64 {
    reservations.into_iter().map(charged_bytes).fold(0, u64::saturating_add)
}

/// Returns a reservation after it has been cancelled. It stays until its attempts have certainly asked about it.
pub fn cancelled(reservation: &Reservation, now_seconds: i64) -> Reservation {
    Reservation { cancelled: true, expire_at_seconds: now_seconds + SILENCE_SECONDS, ..reservation.clone() }
}

pub(super) fn set(view: &mut View, index: u64, command: &SetReservations) -> Outcome {
    let revision = |id: u64| view.reservations.get(&id).map_or(0, |reservation| reservation.revision);
    if command.changes.iter().any(|change| revision(change.id) != change.expected_revision) {
        return Outcome::Refused(Refusal::ReservationChanged);
    }
    for change in &command.changes {
        match &change.value {
            Some(value) => put(view, index, Reservation { id: change.id, ..value.clone() }),
            None => delete(view, change.id),
        }
    }
    Outcome::Done
}

fn put(view: &mut View, index: u64, reservation: Reservation) {
    view.dirty.reservations.insert(reservation.id);
    let reservation = Reservation { revision: index, ..reservation };
    Arc::make_mut(&mut view.reservations).insert(reservation.id, Arc::new(reservation));
}

pub(super) fn delete(view: &mut View, id: u64) {
    if view.reservations.contains_key(&id) {
        Arc::make_mut(&mut view.reservations).remove(&id);
        view.dirty.reservations.insert(id);
    }
}

/// Cancels the reservations of a user or a name that is removed.
pub(super) fn cancel(view: &mut View, index: u64, now_seconds: i64, is_meant: impl Fn(&Reservation) -> bool) {
    let all = view.reservations.clone();
    for reservation in all.values().filter(|reservation| !reservation.cancelled && is_meant(reservation)) {
        put(view, index, cancelled(reservation, now_seconds));
    }
}
