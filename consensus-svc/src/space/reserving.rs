//! Decides how reservations change. Contains only pure functions.
//!
//! A reservation grows in doubling steps, so that an upload of any size needs few log entries. It takes at most half of
//! the room that is left, so that it leaves some to the other requests of its user.

use pinfold_common::model::reservation::{
    MAX_DESCRIPTION_BYTES, RENEWAL_SECONDS, SILENCE_SECONDS, charged_bytes, is_finished,
};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::reserve_call::Step;
use pinfold_proto::consensus::{ReserveBlocksCall, ReserveCall, ReserveReply};
use pinfold_proto::types::{Reservation, ReservedAttempt};

use super::charges::Charge;
use crate::pinset::reservations::Reservations;
use crate::pinset::share;
use crate::pinset::tally::counted_copies;
use crate::space::limits::cancelled_upload;

/// How long an upload can be continued.
const INTERRUPTED_SECONDS: i64 = 24 * 3600;
/// A reservation for blocks outlasts their hour, and is renewed when half of this time has passed.
const BLOCKS_SECONDS: i64 = 2 * 3600;
/// The list of all reservations must fit into a message.
const MAX_RESERVATIONS: usize = 5000;
/// Further attempts of one upload displace the oldest ones.
const MAX_ATTEMPTS: usize = 8;
const MIN_STEP_BYTES: u64 = 1 << 20;
/// Blocks without a pin arrive one by one, and their end is not known. Their steps are this part of their size.
const BLOCKS_STEP_DIVISOR: u64 = 8;

const ENDED: ReserveReply = ReserveReply { allowed_bytes: 0, has_ended: true };

/// What a decision about a reservation of one user depends on.
pub struct Context<'a> {
    pub reservations: &'a Reservations,
    /// Without the versions that the upload will release.
    pub charge: Charge<'a>,
    /// Number of peers that store content.
    pub storing: u64,
    pub now_seconds: i64,
}

#[derive(Debug, PartialEq)]
pub struct Decision {
    /// The reservation afterwards. `None` if there is none.
    pub after: Option<Reservation>,
    pub reply: ReserveReply,
}

impl Context<'_> {
    /// Returns the room that is left beside `needed` bytes, or fails if these do not fit. `counts` selects the
    /// reservations that take up room.
    fn room(&self, needed: u64, counts: impl Fn(&Reservation) -> bool) -> Result<u64> {
        let mut charge = self.charge.clone();
        charge.uploads.retain(|other| counts(other));
        charge.room_beside(needed)
    }

    fn check_number(&self, user: &str) -> Result<()> {
        let own = self.reservations.values().filter(|reservation| reservation.owner == user).count();
        if share::has_room(own, MAX_RESERVATIONS.saturating_sub(self.reservations.len())) {
            return Ok(());
        }
        let why = format!("quota exceeded: {user} has too many unfinished uploads; see `ctl uploads ls`");
        // Without a quota, the upload goes on without a reservation.
        Err(Error::new(if self.charge.quota_bytes.is_some() { Code::OverQuota } else { Code::Exhausted }, why))
    }
}

pub fn upload(call: &ReserveCall, context: &Context) -> Result<Decision> {
    let asked = call.upload.as_ref().filter(|asked| asked.id != 0).ok_or_else(|| Error::invalid("upload: missing"))?;
    let stored = context.reservations.get(&asked.id).map(|stored| stored.as_ref().clone());
    if stored.as_ref().is_some_and(|stored| is_finished(stored) || stored.key != asked.key) {
        return Err(Error::rejected("another upload has the same ID"));
    }

    let is_own = |attempt: &ReservedAttempt| attempt.id == call.attempt;
    let has_attempt = stored.as_ref().is_some_and(|stored| stored.attempts.iter().any(is_own));
    let is_cancelled = stored.as_ref().is_some_and(|stored| stored.cancelled);
    match call.step() {
        Step::End => return Ok(Decision { after: stored.filter(|_| is_cancelled), reply: ENDED }),
        Step::Grow | Step::Renew | Step::Pause if is_cancelled && has_attempt => return Err(cancelled_upload()),
        Step::Grow | Step::Pause if has_attempt || !call.is_known => {}
        Step::Renew if has_attempt => {}
        Step::Grow | Step::Renew | Step::Pause => return Ok(Decision { after: stored, reply: ENDED }),
    }

    let mut reservation = match stored.filter(|_| !is_cancelled) {
        Some(stored) => stored,
        None => {
            context.check_number(&asked.owner)?;
            begin(asked, context.now_seconds)
        }
    };
    if call.is_fresh && !has_attempt {
        reservation.kept_bytes = 0;
    }
    let allowed_bytes = change_attempt(&mut reservation, call, context)?;
    let holds_something = reservation.kept_bytes > 0 || !reservation.attempts.is_empty();
    let reply = ReserveReply { allowed_bytes, has_ended: false };
    Ok(Decision { after: holds_something.then_some(reservation), reply })
}

fn begin(asked: &Reservation, now_seconds: i64) -> Reservation {
    let description = &asked.description[..asked.description.floor_char_boundary(MAX_DESCRIPTION_BYTES)];
    Reservation {
        id: asked.id,
        owner: asked.owner.clone(),
        description: description.to_owned(),
        name: asked.name.clone(),
        key: asked.key.clone(),
        started_seconds: now_seconds,
        ..Reservation::default()
    }
}

/// Returns how much the attempt may send.
fn change_attempt(reservation: &mut Reservation, call: &ReserveCall, context: &Context) -> Result<u64> {
    let now = context.now_seconds;
    let copies = counted_copies(call.copies, context.storing);
    let position = reservation.attempts.iter().position(|attempt| attempt.id == call.attempt);
    let earlier = position.map(|at| reservation.attempts[at]);
    let mut reserved_bytes = earlier.map_or(0, |earlier| earlier.reserved_bytes);
    let needed = call.sent_bytes.saturating_mul(copies);

    let grows = needed > reserved_bytes;
    let is_recent = earlier.is_some_and(|earlier| (0..RENEWAL_SECONDS).contains(&(now - earlier.renewed_seconds)));
    if !grows && is_recent && call.step() != Step::Pause {
        return Ok(reserved_bytes / copies);
    }

    reservation.attempts.retain(|attempt| attempt.id != call.attempt);
    if grows {
        let room = room_for_attempt(reservation, needed, context)?;
        let mut step = needed.max(MIN_STEP_BYTES).min(room / 2);
        // The blocks are a little larger than their files.
        let expected = call.expected_bytes.saturating_add(call.expected_bytes / 64).saturating_mul(copies);
        if needed < expected {
            step = step.min(expected - needed);
        }
        reserved_bytes = needed.saturating_add(step);
    }

    if call.step() == Step::Pause {
        reservation.kept_bytes = reservation.kept_bytes.saturating_add(needed);
    } else {
        reservation.attempts.push(ReservedAttempt {
            id: call.attempt,
            reserved_bytes,
            renewed_seconds: now,
            sent_bytes: needed,
        });
    }
    if reservation.attempts.len() > MAX_ATTEMPTS {
        let oldest = reservation.attempts.remove(0);
        reservation.kept_bytes = reservation.kept_bytes.saturating_add(oldest.reserved_bytes);
    }
    let lifetime = if reservation.key.is_empty() { SILENCE_SECONDS } else { INTERRUPTED_SECONDS };
    reservation.expire_at_seconds = now + lifetime;
    Ok(reserved_bytes / copies)
}

/// Returns the room that is left beside a further attempt. If it needs that, the others lose what they are not known to
/// have used: they have usually ended with their connection, and otherwise they ask again.
fn room_for_attempt(reservation: &mut Reservation, needed: u64, context: &Context) -> Result<u64> {
    let room = |own: &Reservation| context.room(charged_bytes(own).saturating_add(needed), |other| other.id != own.id);
    room(reservation).or_else(|_| {
        reservation.attempts.iter_mut().for_each(|attempt| attempt.reserved_bytes = attempt.sent_bytes);
        room(reservation)
    })
}

/// While a member has 0.5.0, one reservation covers all blocks without a pin that a user has on a peer. `id` stands for
/// these two. The reply never allows less than the peer has, because 0.5.0 would delete the rest.
pub fn blocks(id: u64, description: String, call: &ReserveBlocksCall, context: &Context) -> Result<Decision> {
    let stored = context.reservations.get(&id).map(|stored| stored.as_ref().clone());
    if stored.as_ref().is_some_and(|stored| stored.cancelled) {
        return Ok(Decision { after: None, reply: ENDED });
    }
    if context.charge.quota_bytes.is_none() || call.bytes == 0 {
        return Ok(Decision { after: None, reply: ReserveReply { allowed_bytes: call.bytes, has_ended: false } });
    }

    let allowed_bytes = if call.grows {
        let room = context.room(call.bytes, |other| other.id != id && other.id != call.upload)?;
        call.bytes + (call.bytes / BLOCKS_STEP_DIVISOR).max(MIN_STEP_BYTES).min(room / 4)
    } else {
        call.bytes
    };

    let now = context.now_seconds;
    let mut reservation = match stored {
        Some(stored) => stored,
        None => {
            context.check_number(&call.user)?;
            let asked = Reservation { id, owner: call.user.clone(), description, ..Reservation::default() };
            Reservation { peer_id: call.peer_id.clone(), ..begin(&asked, now) }
        }
    };
    if reservation.kept_bytes != allowed_bytes || reservation.expire_at_seconds < now + BLOCKS_SECONDS / 2 {
        reservation.kept_bytes = allowed_bytes;
        reservation.expire_at_seconds = now + BLOCKS_SECONDS;
    }
    let reply = ReserveReply { allowed_bytes, has_ended: false };
    Ok(Decision { after: (allowed_bytes > 0).then_some(reservation), reply })
}

#[cfg(test)]
mod tests;
