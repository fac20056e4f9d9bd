//! Searches for pin objects, from the newest to the oldest. Where a search finds its candidates depends on its
//! conditions:
//!
//! - a user, a name, metadata or a few CIDs: in the full-text index;
//! - many CIDs: in the index of CIDs;
//! - none of these: in the table itself.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use pinfold_proto::consensus::{CidFilter, FindObjectsCall, NameMatch};
use pinfold_proto::types::PinObject;
use prost::Message as _;
use sqlx::Row as _;
use sqlx::query::Query;
use sqlx::sqlite::{Sqlite, SqliteArguments, SqliteConnection, SqliteRow};

use super::State;
use super::objects::{
    PART_CHARS, cid_key, cid_word, count, fold, folded_word, meta_word, name_word, part_words, user_word,
};
use super::rows::{decode, value};
use crate::store::error::Result;
use crate::store::sqlite::field;

/// Maximum number of further matches to count after a page of results.
const MAX_COUNTED: i64 = 1000;
/// Like [`MAX_COUNTED`], for searches that also have many CIDs. Such a search may read many rows for each match,
/// because the CID of an object is only in its row.
const MAX_COUNTED_WITH_CIDS: i64 = 100;
/// When a search excludes some CIDs, their objects are counted and subtracted from the number of all objects. This is
/// the maximum number of objects to count.
const MAX_SUBTRACTED: i64 = 10_000;
/// If a result would exceed this size in bytes, the remaining objects are left out. This is also the maximum size of
/// the objects that a search reads at once, unless a single object is larger.
const MAX_FOUND_BYTES: usize = 2 << 20;
/// Maximum number of CIDs to look up in the full-text index, which is slower than the index of CIDs.
const MAX_CID_WORDS: usize = 16;
/// If the CIDs of a search have at most this number of objects, the search reads each object and compares its name and
/// metadata.
const FEW_OBJECTS: i64 = 2000;

/// The objects that a search has found, newest first.
#[derive(Debug, Default)]
pub struct Found {
    pub objects: Vec<PinObject>,
    /// Number of all matches. A large number is only an estimate if the search has conditions other than the user.
    pub count: u64,
    /// Whether there may be further matches that are older than these.
    pub more: bool,
}

/// Reads objects, newest first. The parameter is a JSON list of their IDs.
const BY_ID: &str = "SELECT v, sum FROM pin_objects WHERE id IN (SELECT value FROM json_each(?)) ORDER BY id DESC";

/// In this statement and the following ones, `?1` and `?2` limit the ID, `?3` is the maximum number of rows, and `?4`
/// is a JSON list of CIDs, as the column `cid` contains them.
const BY_TIME: &str = "FROM pin_objects WHERE id < ?1 AND id > ?2 AND cid NOT IN (SELECT value FROM json_each(?4)) \
    ORDER BY id DESC LIMIT +?3";

/// Finds a page of results: the ID and the size of each object. The third column is the number of all matches, up to
/// `?8`. It is part of this statement, because a separate one would search the full-text index a second time. `?5` is
/// the full-text query. The name must contain `?6`, and the name in lower case must contain `?7`. The plus sign keeps
/// SQLite from using the index of CIDs.
macro_rules! page_by_words {
    ($comparison:literal) => {
        concat!(
            "WITH found AS MATERIALIZED (\
                SELECT id FROM pin_object_words CROSS JOIN pin_objects ON id = pin_object_words.rowid \
                WHERE pin_object_words MATCH ?5 AND pin_object_words.rowid < ?1 AND pin_object_words.rowid > ?2 \
                AND instr(name, ?6) > 0 AND instr(folded, ?7) > 0 AND +cid ",
            $comparison,
            " (SELECT value FROM json_each(?4)) ORDER BY pin_object_words.rowid DESC LIMIT +?8\
             ) \
             SELECT id, length(v), (SELECT count(*) FROM found) FROM pin_objects \
             WHERE id IN (SELECT id FROM found ORDER BY id DESC LIMIT +?3) ORDER BY id DESC"
        )
    };
}

/// `?5` is the user, or NULL for all users.
const BY_CID: &str = "FROM pin_objects INDEXED BY pin_objects_by_cid \
    WHERE cid IN (SELECT value FROM json_each(?4)) AND id < ?1 AND id > ?2 AND (?5 IS NULL OR user = ?5) LIMIT +?3";

/// Finds the IDs and sizes of the newest objects that belong to any of the given CIDs. Looks at the newest object of
/// each CID first. If these fill the page, older objects need not be read.
const PAGE_BY_CID: &str = "
    WITH newest AS MATERIALIZED (
        SELECT value AS cid, (
            SELECT id FROM pin_objects INDEXED BY pin_objects_by_cid
            WHERE cid = value AND id < ?1 AND id > ?2 AND (?5 IS NULL OR user = ?5) ORDER BY id DESC LIMIT 1
        ) AS id
        FROM json_each(?4) ORDER BY 2 DESC LIMIT +?3
    )
    SELECT id, length(v) FROM pin_objects INDEXED BY pin_objects_by_cid
    WHERE cid IN (SELECT cid FROM newest WHERE id IS NOT NULL) AND id < ?1
        AND id >= (SELECT iif(count(id) = ?3, min(id), ?2 + 1) FROM newest) AND (?5 IS NULL OR user = ?5)
    ORDER BY id DESC LIMIT +?3";

impl State {
    pub async fn find_objects(&self, call: &FindObjectsCall) -> Result<Found> {
        if call.cid_filter() == CidFilter::Only && call.cids.is_empty() {
            return Ok(Found::default());
        }
        let mut reader = self.reader_for_scan().await?;
        let mut search = Search::new(call);
        if search.lookup == Lookup::Cids && has_conditions(call) {
            let number = search.count(&mut reader, BY_CID, FEW_OBJECTS + 1).await;
            let number = number.map_err(|error| self.unreadable(error))?;
            if number <= FEW_OBJECTS as u64 {
                let rows = search.rows(&mut reader, FEW_OBJECTS).await.map_err(|error| self.unreadable(error))?;
                return self.found_among(&mut reader, &rows, call).await;
            }
            search.lookup = Lookup::WordsAndCids;
        }
        let limit = i64::from(call.limit);
        let rows = search.rows(&mut reader, limit).await.map_err(|error| self.unreadable(error))?;
        let (objects, left_out) = self.read_objects(&mut reader, &rows).await?;
        let more = !left_out.is_empty() || rows.len() as i64 == limit;
        let mut count = objects.len() as u64;
        if more && call.count {
            let counted = search.count_all(&mut reader, &rows).await.map_err(|error| self.unreadable(error))?;
            count = count.max(counted);
        }
        Ok(Found { objects, count, more })
    }

    /// Reads the first of the objects that a search has found, up to a total size. Returns them with the remaining rows.
    async fn read_objects<'r>(
        &self,
        connection: &mut SqliteConnection,
        rows: &'r [SqliteRow],
    ) -> Result<(Vec<PinObject>, &'r [SqliteRow])> {
        if rows.is_empty() {
            return Ok((Vec::new(), rows));
        }
        let mut ids = Vec::with_capacity(rows.len());
        let mut bytes = 0;
        for row in rows {
            bytes += field::<i64>(row, 1)? as usize;
            if bytes > MAX_FOUND_BYTES && !ids.is_empty() {
                break;
            }
            ids.push(field::<i64>(row, 0)?);
        }
        let rest = &rows[ids.len()..];
        let found = sqlx::query(BY_ID).bind(json_list(ids.into_iter())).fetch_all(connection).await;
        let found = found.map_err(|error| self.unreadable(error))?;
        let objects = found.iter().map(|row| decode::<PinObject>(value(row, "a pin object")?, "a pin object"));
        Ok((objects.collect::<Result<_>>()?, rest))
    }

    /// Reads the objects of these rows, and returns those whose name and metadata match the search.
    async fn found_among(
        &self,
        connection: &mut SqliteConnection,
        mut rows: &[SqliteRow],
        call: &FindObjectsCall,
    ) -> Result<Found> {
        let mut found = Found::default();
        let mut bytes = 0;
        while !rows.is_empty() {
            let (objects, rest) = self.read_objects(connection, rows).await?;
            rows = rest;
            for object in objects.into_iter().filter(|object| matches(call, object)) {
                found.count += 1;
                bytes += object.encoded_len();
                let is_full = found.objects.len() == call.limit as usize;
                found.more |= is_full || bytes > MAX_FOUND_BYTES && !found.objects.is_empty();
                if !found.more {
                    found.objects.push(object);
                }
            }
        }
        Ok(found)
    }
}

fn has_conditions(call: &FindObjectsCall) -> bool {
    !call.name.is_empty() || !call.meta.is_empty()
}

/// Whether the name and the metadata of an object match the search.
fn matches(call: &FindObjectsCall, object: &PinObject) -> bool {
    let is_named = || match call.r#match() {
        NameMatch::Exact => object.name == call.name,
        NameMatch::ExactIgnoreCase => fold(&object.name) == fold(&call.name),
        NameMatch::Partial => object.name.contains(&call.name),
        NameMatch::PartialIgnoreCase => fold(&object.name).contains(&fold(&call.name)),
    };
    (call.name.is_empty() || is_named()) && call.meta.iter().all(|entry| object.meta.contains(entry))
}

/// The objects among which a search looks for matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    /// All objects, except those with the given CIDs.
    Time,
    /// Objects with certain words, except those with the given CIDs.
    Words,
    /// Objects with certain words and one of the given CIDs.
    WordsAndCids,
    /// Objects with one of the given CIDs.
    Cids,
}

/// A search with its parameters.
struct Search<'a> {
    call: &'a FindObjectsCall,
    lookup: Lookup,
    before: i64,
    cids: String,
    words: String,
    part_of_name: &'a str,
    part_of_folded: String,
}

impl Search<'_> {
    fn new(call: &FindObjectsCall) -> Search<'_> {
        let (as_words, as_numbers): (&[Vec<u8>], &[Vec<u8>]) = match call.cid_filter() {
            CidFilter::Any => (&[], &[]),
            CidFilter::Only if call.cids.len() <= MAX_CID_WORDS => (call.cids.as_slice(), &[]),
            CidFilter::Only | CidFilter::Except => (&[], call.cids.as_slice()),
        };
        let words = words_of(call, as_words);
        let lookup = if call.cid_filter() == CidFilter::Only && !as_numbers.is_empty() {
            Lookup::Cids
        } else if words.is_empty() {
            Lookup::Time
        } else {
            Lookup::Words
        };
        let part_for = |wanted: NameMatch| if call.r#match() == wanted { call.name.as_str() } else { "" };
        Search {
            call,
            lookup,
            before: if call.before == 0 { i64::MAX } else { call.before },
            cids: json_list(as_numbers.iter().map(|cid| cid_key(cid))),
            words,
            part_of_name: part_for(NameMatch::Partial),
            part_of_folded: fold(part_for(NameMatch::PartialIgnoreCase)),
        }
    }

    async fn rows(&self, connection: &mut SqliteConnection, limit: i64) -> sqlx::Result<Vec<SqliteRow>> {
        let query = match self.lookup {
            Lookup::Time => self.query(&format!("SELECT id, length(v) {BY_TIME}"), limit),
            Lookup::Words => self.query(page_by_words!("NOT IN"), limit),
            Lookup::WordsAndCids => self.query(page_by_words!("IN"), limit),
            Lookup::Cids => self.query(PAGE_BY_CID, limit),
        };
        query.fetch_all(connection).await
    }

    /// Counts the matches, up to `limit`. `candidates` must be [`BY_TIME`] or [`BY_CID`], according to the lookup of
    /// this search.
    async fn count(&self, connection: &mut SqliteConnection, candidates: &str, limit: i64) -> sqlx::Result<u64> {
        let query = self.query(&format!("SELECT count(*) FROM (SELECT 1 {candidates})"), limit);
        Ok(query.fetch_one(connection).await?.get::<i64, _>(0) as u64)
    }

    /// Counts all matches of a search whose first page is full. If the result cannot be computed from stored numbers,
    /// counts at most [`Search::max_counted`] matches after the page.
    async fn count_all(&self, connection: &mut SqliteConnection, page: &[SqliteRow]) -> sqlx::Result<u64> {
        if !self.has_stored_count() {
            let limit = i64::from(self.call.limit) + self.max_counted();
            return match self.lookup {
                Lookup::Time => self.count(connection, BY_TIME, limit).await,
                Lookup::Cids => self.count(connection, BY_CID, limit).await,
                Lookup::Words | Lookup::WordsAndCids => match page.first() {
                    Some(row) => Ok(row.try_get::<i64, _>(2)? as u64),
                    None => Ok(0),
                },
            };
        }
        let all = count(&mut *connection, self.call.user.as_deref()).await?;
        if self.call.cid_filter() == CidFilter::Any || self.call.cids.is_empty() {
            return Ok(all);
        }
        let excluded = Search { lookup: Lookup::Cids, ..Search::new(self.call) };
        Ok(all.saturating_sub(excluded.count(connection, BY_CID, MAX_SUBTRACTED).await?))
    }

    /// Whether the number of matches can be computed from stored numbers of objects.
    fn has_stored_count(&self) -> bool {
        let call = self.call;
        call.before == 0 && call.after == 0 && !has_conditions(call) && call.cid_filter() != CidFilter::Only
    }

    /// Returns how many matches to count one by one after a page.
    fn max_counted(&self) -> i64 {
        match self.lookup {
            Lookup::Time | Lookup::Words | Lookup::Cids => MAX_COUNTED,
            Lookup::WordsAndCids => MAX_COUNTED_WITH_CIDS,
        }
    }

    fn query(&self, sql: &str, limit: i64) -> Query<'_, Sqlite, SqliteArguments> {
        let query = sqlx::query(sqlx::AssertSqlSafe(sql)); // consists of constants
        let query = query.bind(self.before).bind(self.call.after).bind(limit).bind(self.cids.as_str());
        match self.lookup {
            Lookup::Time => query,
            Lookup::Words | Lookup::WordsAndCids => {
                let query = query.bind(self.words.as_str()).bind(self.part_of_name).bind(self.part_of_folded.as_str());
                let counts_matches = self.call.count && !self.has_stored_count();
                query.bind(if counts_matches { limit + self.max_counted() } else { limit })
            }
            Lookup::Cids => query.bind(self.call.user.as_deref()),
        }
    }
}

/// Returns a full-text query for the words that every matching object has. If there are `cids`, the object must have
/// one of them.
fn words_of(call: &FindObjectsCall, cids: &[Vec<u8>]) -> String {
    let mut words: Vec<String> = call.user.iter().map(|user| user_word(user)).collect();
    words.extend(call.meta.iter().map(meta_word));
    if !cids.is_empty() {
        let cids: Vec<String> = cids.iter().map(|cid| cid_word(cid)).collect();
        words.push(format!("({})", cids.join(" OR ")));
    }
    if !call.name.is_empty() {
        let folded = fold(&call.name);
        match call.r#match() {
            NameMatch::Exact => words.push(name_word(&call.name)),
            NameMatch::ExactIgnoreCase => words.push(folded_word(&folded)),
            NameMatch::Partial | NameMatch::PartialIgnoreCase => {
                let length = folded.chars().count().min(PART_CHARS);
                let parts: Vec<String> = part_words(&folded, length).collect();
                // Each part can make the search slower, so use only every second one. Together, they still contain
                // every group of three characters in the name.
                words.extend(parts.iter().step_by(2).chain(parts.last()).cloned().collect::<BTreeSet<String>>());
            }
        }
    }
    words.join(" AND ")
}

/// Returns a list of numbers for SQLite's function `json_each`.
fn json_list(numbers: impl Iterator<Item = i64>) -> String {
    let mut list = "[".to_owned();
    for (at, number) in numbers.enumerate() {
        let comma = if at > 0 { "," } else { "" };
        // Writing to a string never fails.
        let _ = write!(list, "{comma}{number}");
    }
    list.push(']');
    list
}
