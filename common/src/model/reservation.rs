//! What users hold besides their pins: unfinished uploads, and uploads without a pin. Contains only pure functions.

use pinfold_proto::types::{Accounts, Reservation};
use ring::digest::{Context, SHA256};

use crate::ids::cid_from_bytes;
use crate::{Cid, Error, Result};

/// The first minor wire version in which each upload without a pin has a record.
pub const RECORDS_VERSION: u32 = 7;
/// Time for which an upload without a pin stays, unless it is kept.
pub const UNPINNED_SECONDS: i64 = 3600;
/// Maximum number of roots in a record.
pub const MAX_RECORDED_ROOTS: usize = 1000;
const RAW_CODEC: u64 = 0x55;
/// A running attempt renews its reservation after this many seconds.
pub const RENEWAL_SECONDS: i64 = 300;
/// An attempt that has not done so for this many seconds has probably ended with its gateway.
pub const SILENCE_SECONDS: i64 = 2 * RENEWAL_SECONDS;
pub const MAX_DESCRIPTION_BYTES: usize = 200;
/// The error of a quota has these words if uploads without a pin take up room.
pub const WITHOUT_A_PIN: &str = "blocks without a pin";
/// The error for a repeated upload with a link, if the pin of the first one is gone.
pub const PIN_OF_LINK_REMOVED: &str = "the pin of this upload link has been removed";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    Interrupted,
    /// The upload has finished, and has no pin.
    Unpinned,
}

impl State {
    pub fn of(reservation: &Reservation, now_seconds: i64) -> State {
        if is_finished(reservation) {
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

pub fn is_finished(reservation: &Reservation) -> bool {
    !reservation.peer_id.is_empty() || !reservation.copies.is_empty()
}

/// Whether an upload without a pin has no time limit.
pub fn is_kept(record: &Reservation) -> bool {
    record.expire_at_seconds == 0
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context.finish().as_ref().to_vec()
}

/// A number for the user who has this name now. Other users of the same name have other numbers.
pub fn account_of(accounts: &Accounts, user: &str) -> u64 {
    let found = accounts.users.iter().find(|account| account.name == user);
    let created = found.and_then(|account| account.created).unwrap_or_default();
    let parts = [user.as_bytes(), &created.seconds.to_be_bytes(), &created.nanos.to_be_bytes()];
    id_of_key(&hash(parts)).unwrap_or_default()
}

/// Gives a record its account, and the key and ID that all uploads of the same content by this account have. Before, its
/// key must be a hash of the content.
pub fn identify(record: &mut Reservation, account: u64) {
    record.account = account;
    record.key = hash([&account.to_be_bytes()[..], &record.key]);
    record.id = id_of_key(&record.key).unwrap_or_default();
}

/// A hash of content that consists of the whole DAGs below these roots.
pub fn hash_of_dags(roots: &[Cid]) -> Vec<u8> {
    let mut roots: Vec<Vec<u8>> = roots.iter().map(|root| Cid::new_v1(root.codec(), *root.hash()).to_bytes()).collect();
    roots.sort();
    hash(roots.iter().map(Vec::as_slice))
}

/// The same for an upload that waits for an edit. It shares its record with no other kind of upload.
pub fn hash_for_edit(roots: &[Cid]) -> Vec<u8> {
    hash([&b"edit"[..], &hash_of_dags(roots)])
}

/// Whether this is the record of an upload that waits for an edit.
pub fn is_for_edit(record: &Reservation) -> bool {
    let roots: Vec<Cid> = record.roots.iter().filter_map(|root| cid_from_bytes(root).ok()).collect();
    let mut expected = Reservation { key: hash_for_edit(&roots), ..Reservation::default() };
    identify(&mut expected, record.account);
    expected.key == record.key
}

/// A short hash of a block as one codec reads it, under which the records with this root are found.
pub fn root_key(cid: &Cid) -> u64 {
    id_of_key(&hash([&cid.codec().to_be_bytes()[..], &cid.hash().to_bytes()])).unwrap_or_default()
}

/// The same block, read as if it had no links.
pub fn as_raw(cid: &Cid) -> Cid {
    Cid::new_v1(RAW_CODEC, *cid.hash())
}

/// The [`root_key`] of each root. A record has none if it does not know all its roots.
pub fn root_keys(record: &Reservation) -> Vec<u64> {
    let roots = record.roots.iter().filter(|_| !record.has_more_roots).filter_map(|root| cid_from_bytes(root).ok());
    roots.map(|root| root_key(&if record.is_single_block { as_raw(&root) } else { root })).collect()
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
