//! What users hold besides their pins: unfinished uploads, and blocks without a pin. Contains only pure functions.

use pinfold_proto::types::Reservation;

use crate::{Error, Result};

/// The first minor wire version with reservations.
pub const FIRST_VERSION: u32 = 5;
/// A running attempt renews its reservation after this many seconds.
pub const RENEWAL_SECONDS: i64 = 300;
/// An attempt that has not done so for this many seconds has probably ended with its gateway.
pub const SILENCE_SECONDS: i64 = 2 * RENEWAL_SECONDS;
pub const MAX_DESCRIPTION_BYTES: usize = 200;
/// How the description of a reservation begins that is no upload. The error of a quota quotes it.
pub const WITHOUT_A_PIN: &str = "blocks without a pin";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    Interrupted,
    /// The reservation is for the blocks without a pin on one peer.
    Unpinned,
}

impl State {
    pub fn of(reservation: &Reservation, now_seconds: i64) -> State {
        if is_for_blocks(reservation) {
            State::Unpinned
        } else if reservation.attempts.iter().any(|attempt| attempt.renewed_seconds + SILENCE_SECONDS > now_seconds) {
            State::Running
        } else {
            State::Interrupted
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            State::Running => "running",
            State::Interrupted => "interrupted",
            State::Unpinned => "unpinned",
        }
    }
}

pub fn is_for_blocks(reservation: &Reservation) -> bool {
    !reservation.peer_id.is_empty()
}

/// What a reservation counts against the quota of its owner.
pub fn charged_bytes(reservation: &Reservation) -> u64 {
    if reservation.cancelled {
        return 0;
    }
    let of_attempts = reservation.attempts.iter().map(|attempt| attempt.reserved_bytes);
    of_attempts.fold(reservation.kept_bytes, u64::saturating_add)
}

/// The ID of the reservation for an upload with this key, which is a hash. `None` for an empty key.
pub fn id_of_key(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|start| u64::from_be_bytes(*start))
}

pub fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

pub fn parse_id(text: &str) -> Result<u64> {
    u64::from_str_radix(text, 16).map_err(|_| Error::invalid("this is not the ID of an upload; see `ctl uploads ls`"))
}

/// What people recognise a reservation by.
pub fn label(reservation: &Reservation) -> &str {
    let given = [&reservation.name, &reservation.description].into_iter().find(|text| !text.is_empty());
    given.map_or("without a name", String::as_str)
}
