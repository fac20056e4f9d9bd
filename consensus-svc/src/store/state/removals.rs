//! Remembers removed pins, so that they can be restored, and so that every peer hears of a purge.
//!
//! The table `removals` has the last removal of each CID, in the order of the log. Pinning a CID again does not delete
//! its row, because that would slow down every pin: readers skip such rows, and those that are too old.

use futures::TryStreamExt as _;
use pinfold_proto::consensus::RemovalsReply;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::types::Removal;
use prost::Message as _;
use sqlx::Arguments as _;

use super::State;
use super::rows::{Rows, decode, value};
use crate::store::checksum;
use crate::store::error::Result;
use crate::store::sqlite::field;

const KEPT_SECONDS: i64 = 30 * 24 * 3600;
/// If there are more removals in that time, the oldest ones are forgotten.
const MAX_ROWS: i64 = 10_000_000;
/// Limits of a page. The size is approximate.
const PAGE_ROWS: i64 = 1000;
const PAGE_BYTES: usize = 1024 * 1024;
const ROWS_PER_STATEMENT: usize = 64;

impl Rows {
    pub async fn put_removals(&mut self, removals: &[Removal]) -> Result<()> {
        let seconds = |removal: &Removal| removal.time.unwrap_or_default().seconds;
        let Some(last) = removals.last() else { return Ok(()) };
        for chunk in removals.chunks(ROWS_PER_STATEMENT) {
            let rows = vec!["(?,?,?,?,?)"; chunk.len()].join(",");
            let insert =
                format!("INSERT OR REPLACE INTO removals (cid, at_seconds, purged_index, v, sum) VALUES {rows}");
            self.write(&insert, chunk.len(), |arguments| {
                for removal in chunk {
                    let bytes = removal.encode_to_vec();
                    let sum = checksum::of(&[&bytes]);
                    arguments.add(removal.pin.as_ref().map(|pin| pin.cid.clone()).unwrap_or_default())?;
                    arguments.add(seconds(removal))?;
                    arguments.add(removal.purged.then_some(removal.index.cast_signed()))?;
                    arguments.add(bytes)?;
                    arguments.add(sum)?;
                }
                Ok(())
            })
            .await?;
        }

        // Each transaction forgets more old rows than it adds, but never so many that it would take long.
        let forget = "DELETE FROM removals WHERE id IN (SELECT id FROM removals ORDER BY id LIMIT +?)
            AND (at_seconds < ? OR id <= (SELECT max(id) FROM removals) - ?)";
        self.write(forget, 1, |arguments| {
            arguments.add(2 * removals.len() as i64 + 8)?;
            arguments.add(seconds(last) - KEPT_SECONDS)?;
            arguments.add(MAX_ROWS)
        })
        .await
    }
}

impl State {
    /// `now` is the Unix time in seconds.
    pub async fn removals(&self, selection: Selection, now: i64) -> Result<RemovalsReply> {
        macro_rules! select {
            ($rest:literal) => {
                sqlx::query(concat!(
                    "SELECT v, sum, id FROM removals r WHERE at_seconds >= ?1 AND NOT EXISTS (SELECT 1 FROM pins WHERE cid = r.cid) AND ",
                    $rest
                )).bind(now - KEPT_SECONDS)
            };
        }
        let is_paged = matches!(selection, Selection::Before(_));
        let query = match selection {
            Selection::Cid(cid) => select!("cid = ?2").bind(cid),
            Selection::Before(id) => {
                let before = if id == 0 { i64::MAX } else { id };
                select!("id < ?2 ORDER BY id DESC LIMIT +?3").bind(before).bind(PAGE_ROWS)
            }
            Selection::PurgedAfterIndex(index) => select!(
                "purged_index > ?2 AND purged_index <= (SELECT max(purged_index) FROM (SELECT purged_index FROM removals l
                    WHERE purged_index > ?2 AND at_seconds >= ?1 AND NOT EXISTS (SELECT 1 FROM pins WHERE cid = l.cid)
                    ORDER BY purged_index LIMIT +?3)) ORDER BY purged_index"
            ).bind(index.cast_signed()).bind(PAGE_ROWS),
        };

        let mut reader = self.reader().await?;
        let mut rows = query.fetch(&mut *reader);
        let mut reply = RemovalsReply::default();
        let mut bytes = 0;
        while let Some(row) = rows.try_next().await.map_err(|error| self.unreadable(error))? {
            let removal: Removal = decode(value(&row, "a removed pin")?, "a removed pin")?;
            bytes += removal.encoded_len();
            reply.removals.push(removal);
            if is_paged && (bytes >= PAGE_BYTES || reply.removals.len() as i64 == PAGE_ROWS) {
                reply.next = field(&row, 2)?;
                break;
            }
        }
        Ok(reply)
    }
}
