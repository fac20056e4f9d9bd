//! Remembers removed requests, so that they can be restored, and so that every peer hears of a purge.
//!
//! The table `removed_requests` has the last removal of each request, in the order of the log. Pinning a CID again does
//! not delete its row, because that would slow down every pin: readers skip such rows, and those that are too old.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use pinfold_common::model::identity;
use pinfold_common::model::names::payer;
use pinfold_common::model::privacy;
use pinfold_common::model::requests::Requests;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{RemovalsCall, RemovalsReply};
use pinfold_proto::types::{Accounts, Pin, Removal};
use prost::Message as _;
use sqlx::Arguments as _;
use sqlx::sqlite::SqliteRow;

use super::State;
use super::rows::{Rows, decode, decode_pin, value};
use crate::pinset::removals::split;
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::field;

const KEPT_SECONDS: i64 = 30 * 24 * 3600;
/// If there are more removals in that time, each further one makes its user lose the oldest one beyond [`OWN_ROWS`].
const MAX_ROWS: i64 = if cfg!(test) { 5000 } else { 10_000_000 };
const OWN_ROWS: i64 = if cfg!(test) { 100 } else { 10_000 };
/// Limits of a page. The size is approximate.
const PAGE_ROWS: i64 = 1000;
const PAGE_BYTES: usize = 1024 * 1024;
/// Maximum number of rows that are read for a page, including those that are skipped.
const MAX_EXAMINED: i64 = 50_000;
const ROWS_PER_STATEMENT: usize = 64;
const WHAT: &str = "a removed pin";

fn cid_of(removal: &Removal) -> Vec<u8> {
    removal.pin.as_ref().map(|pin| pin.cid.clone()).unwrap_or_default()
}

fn seconds(removal: &Removal) -> i64 {
    removal.time.unwrap_or_default().seconds
}

impl Rows {
    pub async fn put_removals(&mut self, removals: &[Removal], accounts: &Accounts) -> Result<()> {
        let Some(last) = removals.last() else { return Ok(()) };
        let is_same_step = |one: &Removal, other: &Removal| match (one.purged, other.purged) {
            (true, true) => one.index == other.index && one.pin == other.pin,
            (is_purged, is_other_purged) => is_purged == is_other_purged,
        };
        for step in removals.chunk_by(is_same_step) {
            let since = |removal: &Removal| identity::owned_since(accounts, payer(&removal.owner), seconds(removal));
            for removal in step.iter().filter(|removal| since(removal) > 0) {
                self.set_aside(removal, since(removal)).await?;
            }
            if step[0].purged {
                let purges = self.with_earlier_holders(step).await?;
                self.forget_before_purge(&step[0], since(&step[0])).await?;
                self.insert_removals(&purges).await?;
            } else {
                self.insert_removals(step).await?;
            }
        }

        // Each transaction forgets more old rows than it adds, but never so many that it would take long.
        let forget = "DELETE FROM removed_requests WHERE id IN (SELECT id FROM removed_requests ORDER BY id LIMIT +?)
            AND at_seconds < ?";
        self.write(forget, 1, |arguments| {
            arguments.add(2 * removals.len() as i64 + 8)?;
            arguments.add(seconds(last) - KEPT_SECONDS)
        })
        .await?;
        self.keep_within_limit(removals).await
    }

    /// Returns some removals with their IDs, the oldest first.
    pub async fn removals_after(&mut self, after: i64) -> Result<Vec<(i64, Removal)>> {
        let query = sqlx::query("SELECT v, sum, id FROM removed_requests WHERE id > ? ORDER BY id LIMIT +?");
        let rows = query.bind(after).bind(PAGE_ROWS).fetch_all(&mut self.connection).await;
        let rows = rows.map_err(Error::sqlite("list the removed pins"))?;
        rows.iter().map(|row| Ok((field(row, 2)?, removal_in(row)?))).collect()
    }

    /// Keeps a removal from replacing that of an earlier account with the same name. The column is only part of the key.
    async fn set_aside(&mut self, removal: &Removal, since_seconds: i64) -> Result<()> {
        let sql =
            "UPDATE removed_requests SET owner = owner || ' ' || id WHERE cid = ? AND owner = ? AND at_seconds < ?";
        self.write(sql, 1, |arguments| {
            arguments.add(cid_of(removal))?;
            arguments.add(removal.owner.as_str())?;
            arguments.add(since_seconds)
        })
        .await?;
        self.flush_if_long().await
    }

    /// Purges of one CID take the place of its earlier removals, so they must remember which peers had private content.
    async fn with_earlier_holders(&mut self, purges: &[Removal]) -> Result<Vec<Removal>> {
        self.flush().await?;
        let query = sqlx::query("SELECT v, sum FROM removed_requests WHERE cid = ? ORDER BY id DESC LIMIT +?");
        let rows = query.bind(cid_of(&purges[0])).bind(PAGE_ROWS).fetch_all(&mut self.connection).await;
        let rows = rows.map_err(Error::sqlite("list the removed pins"))?;
        let earlier: Vec<Removal> = rows.iter().map(removal_in).collect::<Result<_>>()?;

        let mut purges = purges.to_vec();
        if let Some(private) = earlier.iter().find_map(privacy::stored_in_private) {
            for pin in purges.iter_mut().filter_map(|purge| purge.pin.as_mut()).filter(|pin| !pin.stored) {
                pin.allocations.clone_from(&private.allocations);
                pin.leaving.clone_from(&private.leaving);
                pin.stored = true;
            }
        }
        Ok(purges)
    }

    /// A purge also ends the earlier removals of its CID. Those of its own account begin at `since_seconds`.
    async fn forget_before_purge(&mut self, purge: &Removal, since_seconds: i64) -> Result<()> {
        let sql = "DELETE FROM removed_requests WHERE cid = ? AND (user = ? AND at_seconds >= ? OR NOT ?)";
        self.write(sql, 1, |arguments| {
            arguments.add(cid_of(purge))?;
            arguments.add(payer(&purge.owner))?;
            arguments.add(since_seconds)?;
            arguments.add(purge.spares_others)
        })
        .await
    }

    async fn insert_removals(&mut self, removals: &[Removal]) -> Result<()> {
        for chunk in removals.chunks(ROWS_PER_STATEMENT) {
            let rows = vec!["(NULL,?,?,?,?,?,?,?,?)"; chunk.len()].join(",");
            self.write(&format!("INSERT OR REPLACE INTO removed_requests VALUES {rows}"), chunk.len(), |arguments| {
                for removal in chunk {
                    let bytes = removal.encode_to_vec();
                    let sum = checksum::of(&[&bytes]);
                    arguments.add(cid_of(removal))?;
                    arguments.add(removal.owner.as_str())?;
                    arguments.add(removal.for_objects)?;
                    arguments.add(payer(&removal.owner))?;
                    arguments.add(seconds(removal))?;
                    arguments.add(removal.purged.then_some(removal.index.cast_signed()))?;
                    arguments.add(bytes)?;
                    arguments.add(sum)?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// A user who removes very many pins must not push the removals of others out of the table.
    async fn keep_within_limit(&mut self, added: &[Removal]) -> Result<()> {
        let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
        for removal in added {
            *counts.entry(payer(&removal.owner)).or_default() += 1;
        }
        let forget = "DELETE FROM removed_requests WHERE id IN (SELECT id FROM removed_requests WHERE user = ?1
            AND id <= CASE WHEN (SELECT max(id) FROM removed_requests) - (SELECT min(id) FROM removed_requests) >= ?2
                THEN (SELECT id FROM removed_requests WHERE user = ?1 ORDER BY id DESC LIMIT 1 OFFSET ?3) END
            ORDER BY id LIMIT +?4)";
        for (user, count) in counts {
            // Numbered parameters need a statement of their own.
            self.flush().await?;
            let query = sqlx::query(forget).bind(user).bind(MAX_ROWS).bind(OWN_ROWS).bind(count);
            query.execute(&mut self.connection).await.map_err(Error::sqlite("forget removed pins"))?;
        }
        Ok(())
    }

    /// Moves the removals of format 6, which are whole pins, to the table of removed requests.
    pub async fn split_whole_removals(&mut self) -> Result<()> {
        let failed = || Error::sqlite("migrate the removed pins");
        let exists = sqlx::query("SELECT 1 FROM sqlite_schema WHERE name = 'removals'");
        if exists.fetch_optional(&mut self.connection).await.map_err(failed())?.is_none() {
            return Ok(());
        }
        loop {
            let query = sqlx::query("SELECT v, sum, id FROM removals ORDER BY id LIMIT +?").bind(PAGE_ROWS);
            let rows = query.fetch_all(&mut self.connection).await.map_err(failed())?;
            let Some(last) = rows.last() else { break };
            let last_id: i64 = field(last, 2)?;
            let whole = rows.iter().map(removal_in).collect::<Result<Vec<Removal>>>()?;
            let removals: Vec<Removal> = whole.into_iter().flat_map(split).collect();

            self.begin().await?;
            self.insert_removals(&removals).await?;
            self.write("DELETE FROM removals WHERE id <= ?", 1, |arguments| arguments.add(last_id)).await?;
            self.write("COMMIT", 0, |_| Ok(())).await?;
            self.flush().await?;
            self.checkpoint_if_needed().await?;
        }
        sqlx::query("DROP TABLE removals").execute(&mut self.connection).await.map_err(failed())?;
        Ok(())
    }
}

fn removal_in(row: &SqliteRow) -> Result<Removal> {
    decode(value(row, WHAT)?, WHAT)
}

/// Whether the user has asked for the pin again.
fn is_undone(removal: &Removal, pin: &Pin) -> bool {
    let requests = Requests::without_labels(pin);
    let user = payer(&removal.owner);
    let mut own = requests.of_user(user);
    requests.of_owner(user).is_some()
        || own.any(|request| request.owner.is(&removal.owner) && request.is_for_objects() == removal.for_objects)
}

impl State {
    /// `now` is the Unix time in seconds.
    pub async fn removals(&self, call: RemovalsCall, now: i64) -> Result<RemovalsReply> {
        macro_rules! select {
            ($($rest:expr),+) => {
                sqlx::query(concat!(
                    "SELECT v, sum, id, (SELECT v FROM pins WHERE cid = r.cid) FROM removed_requests r
                    WHERE at_seconds >= ?1 AND ",
                    $($rest),+
                )).bind(call.since_seconds.max(now - KEPT_SECONDS))
            };
        }
        // The content of a purged request stays while others have it pinned, or can restore it.
        macro_rules! is_unwanted {
            () => {
                "NOT EXISTS (SELECT 1 FROM pins WHERE cid = r.cid) AND NOT EXISTS (SELECT 1 FROM removed_requests o
                    WHERE o.cid = r.cid AND o.purged_index IS NULL AND o.at_seconds >= ?1)"
            };
        }
        let before = |id: i64| if id == 0 { i64::MAX } else { id };
        let selection = call.selection.unwrap_or(Selection::Before(0));
        let is_paged = matches!(selection, Selection::Before(_));
        let query = match (selection, call.user) {
            (Selection::Cid(cid), user) => {
                select!("cid = ?2 AND (?3 IS NULL OR user = ?3) ORDER BY +id DESC").bind(cid).bind(user)
            }
            (Selection::Before(id), None) => select!("id < ?2 AND (NOT ?3 OR purged_index IS NULL) ORDER BY id DESC")
                .bind(before(id))
                .bind(call.without_purged),
            (Selection::Before(id), Some(user)) => {
                select!("id < ?2 AND (NOT ?3 OR purged_index IS NULL) AND user = ?4 ORDER BY id DESC")
                    .bind(before(id))
                    .bind(call.without_purged)
                    .bind(user)
            }
            (Selection::PurgedAfterIndex(index), _) => select!(
                is_unwanted!(),
                " AND purged_index > ?2 AND purged_index <= (SELECT max(purged_index) FROM (SELECT purged_index
                    FROM removed_requests r WHERE purged_index > ?2 AND at_seconds >= ?1 AND ",
                is_unwanted!(),
                " ORDER BY purged_index LIMIT +?3)) ORDER BY purged_index"
            )
            .bind(index.cast_signed())
            .bind(PAGE_ROWS),
        };

        let mut reader = self.reader().await?;
        let mut rows = query.fetch(&mut *reader);
        let mut reply = RemovalsReply::default();
        let mut bytes = 0;
        let mut examined = 0;
        while let Some(row) = rows.try_next().await.map_err(|error| self.unreadable(error))? {
            let removal = removal_in(&row)?;
            let pin = field::<Option<&[u8]>>(&row, 3)?.map(decode_pin).transpose()?;
            if !pin.is_some_and(|pin| is_undone(&removal, &pin)) {
                bytes += removal.encoded_len();
                reply.removals.push(removal);
            }
            examined += 1;
            let is_full = bytes >= PAGE_BYTES || reply.removals.len() as i64 == PAGE_ROWS || examined == MAX_EXAMINED;
            if is_paged && is_full {
                reply.next = field(&row, 2)?;
                break;
            }
        }
        Ok(reply)
    }
}
