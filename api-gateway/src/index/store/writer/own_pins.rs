//! Keeps the table `own_pins`, which has a row for each user of a pin.

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::{IndexedPin, IndexedUser};

use super::{Failure, Writer};
use crate::index::entry::{gone_for, user_of};
use crate::index::query::{UNKNOWN_SIZE, size_key};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    user: String,
    cid: CidBytes,
    time: i64,
    size: i64,
}

impl Row {
    fn new(cid: &CidBytes, own: &IndexedUser) -> Row {
        let size = own.size_bytes.map_or(UNKNOWN_SIZE, size_key);
        Row { user: own.user.clone(), cid: cid.clone(), time: own.changed_seconds, size }
    }
}

/// The rows to change.
#[derive(Default)]
pub(super) struct OwnPins {
    deleted: Vec<Row>,
    written: Vec<Row>,
}

impl OwnPins {
    /// Notes how an entry has changed. Returns an entry for each user who has left it.
    pub fn record(&mut self, cid: &CidBytes, before: Option<&IndexedPin>, now: Option<&IndexedPin>) -> Vec<IndexedPin> {
        for own in now.iter().flat_map(|entry| &entry.users) {
            let known = before.and_then(|entry| user_of(entry, &own.user));
            if known
                .is_none_or(|known| (known.changed_seconds, known.size_bytes) != (own.changed_seconds, own.size_bytes))
            {
                self.written.push(Row::new(cid, own));
            }
        }

        let Some(before) = before else { return Vec::new() };
        let mut gone = Vec::new();
        for own in before.users.iter().filter(|own| now.is_none_or(|entry| user_of(entry, &own.user).is_none())) {
            self.deleted.push(Row::new(cid, own));
            gone.push(gone_for(before, &own.user));
        }
        gone
    }
}

impl Writer {
    pub(super) async fn write_own_pins(&mut self, mut rows: OwnPins) -> Result<(), Failure> {
        let delete = "DELETE FROM own_pins WHERE (user, cid) IN (VALUES ";
        self.run_each(delete, "(?,?)", ")", &rows.deleted, |query, row| query.bind(&row.user).bind(row.cid.as_slice()))
            .await?;
        rows.written.sort_unstable();
        self.run_each("INSERT OR REPLACE INTO own_pins VALUES ", "(?,?,?,?)", "", &rows.written, |query, row| {
            query.bind(&row.user).bind(row.cid.as_slice()).bind(row.time).bind(row.size)
        })
        .await
    }
}
