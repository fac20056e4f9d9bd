//! Searches the database. The tables provide candidates, newest first, and [`Query::matches`] checks each of them.
//!
//! The time of a search does not grow with the pinset: after [`MAX_EXAMINED`] candidates, it returns what it has found,
//! and the next page continues with the remaining candidates.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::IndexedPin;
use pinfold_sqlite::lists::pieces;
use sqlx::{AssertSqlSafe, Row as _, SqliteConnection};

use super::writer::{id_range, statement};
use super::{Failure, Store, decode};
use crate::index::query::{Peers, Query};

/// Maximum number of candidates per search.
pub(super) const MAX_EXAMINED: i64 = 100_000;
/// Candidates are read in growing slices. These are the sizes of the first and of the largest slice.
const FIRST_SLICE: i64 = 256;
const MAX_SLICE: i64 = 16_384;
/// If a group of terms selects at most this number of pins, the search examines all of them, without checking the other
/// groups in the database.
const FEW: i64 = 2_000;
pub(super) const SEARCHING: &str = "search the index";

/// One page of results.
#[derive(Debug, Default)]
pub struct Hits {
    pub entries: Vec<IndexedPin>,
    /// Where the next page continues. `None` if there are no more pins.
    pub next: Option<i64>,
}

/// Where candidates come from.
enum Lookup {
    AllPins,
    /// Pins with one of the CIDs in this JSON list.
    Cids(String),
    /// Pins that this full-text query finds by their names.
    Names(String),
    /// Pins with one of these terms.
    Terms(Vec<i64>),
}

struct Plan {
    lookup: Lookup,
    /// Groups of terms. Each candidate must have a term of each group.
    required: Vec<Vec<i64>>,
}

impl Store {
    /// Returns up to `limit` matching pins, newest first. `before` is the position after the previous page.
    pub async fn search(
        &self,
        query: &Query,
        unreachable: &Peers,
        before: Option<i64>,
        limit: usize,
    ) -> Result<Hits, Failure> {
        self.report_damage(self.find(query, unreachable, before, limit).await)
    }

    async fn find(
        &self,
        query: &Query,
        unreachable: &Peers,
        before: Option<i64>,
        limit: usize,
    ) -> Result<Hits, Failure> {
        let mut reader = self.readers.acquire().await.map_err(Failure::of(SEARCHING))?;
        let Some(plan) = plan(&mut reader, query, unreachable).await? else { return Ok(Hits::default()) };
        let least = query.since.map_or(i64::MIN, |since| id_range(since).start);
        let mut before = before.unwrap_or(i64::MAX).min(query.until.map_or(i64::MAX, |until| id_range(until).end));
        let mut slice = FIRST_SLICE;
        let mut examined = 0;
        let mut entries = Vec::new();
        while examined < MAX_EXAMINED {
            let Candidates { ids, count, last } = plan.candidates(&mut reader, before, least, slice).await?;
            for (_, piece) in pieces(&ids) {
                let mut found = load(&mut reader, piece).await?;
                for id in piece {
                    let Some(entry) = found.remove(id).filter(|entry| query.matches(entry, unreachable)) else {
                        continue;
                    };
                    entries.push(entry);
                    if entries.len() == limit {
                        return Ok(Hits { entries, next: Some(*id) });
                    }
                }
            }
            if count < slice {
                return Ok(Hits { entries, next: None });
            }
            examined += count;
            before = last;
            slice = (slice * 8).min(MAX_SLICE);
        }
        Ok(Hits { entries, next: Some(before) })
    }

    /// Returns the entry of a CID.
    pub async fn entry(&self, cid: &CidBytes) -> Result<Option<IndexedPin>, Failure> {
        let query = sqlx::query("SELECT v FROM pins WHERE cid = ?").bind(cid.as_slice());
        let row = query.fetch_optional(&self.readers).await.map_err(Failure::of(SEARCHING));
        self.report_damage(row.and_then(|found| found.map(|row| decode(row.get(0))).transpose()))
    }
}

/// Chooses the lookup with the fewest candidates. Returns `None` if no pin can match.
async fn plan(reader: &mut SqliteConnection, query: &Query, unreachable: &Peers) -> Result<Option<Plan>, Failure> {
    if let Some(cids) = &query.cids {
        return Ok(Some(Plan { lookup: Lookup::Cids(json_list(cids)), required: Vec::new() }));
    }
    let mut groups = Vec::new();
    for terms in query.terms(unreachable) {
        let mut pins = 0;
        // Leave out terms that no pin has. The search combines the terms with UNION, and SQLite limits their number.
        let mut used = Vec::new();
        for term in terms {
            let count = count_up_to_few(reader, term).await?;
            if count > 0 {
                used.push(term);
            }
            pins += count;
        }
        if pins == 0 {
            return Ok(None);
        }
        groups.push((pins, used));
    }
    groups.sort_by_key(|(pins, _)| *pins);
    if groups.first().is_some_and(|(pins, _)| *pins <= FEW) {
        return Ok(Some(Plan { lookup: Lookup::Terms(groups.swap_remove(0).1), required: Vec::new() }));
    }
    let mut groups = groups.into_iter().map(|(_, terms)| terms);
    let lookup = match query.name_expression() {
        Some(expression) => Lookup::Names(expression),
        None => groups.next().map_or(Lookup::AllPins, Lookup::Terms),
    };
    Ok(Some(Plan { lookup, required: groups.collect() }))
}

/// The number of pins with a term. Stops counting soon after [`FEW`].
async fn count_up_to_few(reader: &mut SqliteConnection, term: i64) -> Result<i64, Failure> {
    let sql = "SELECT count(*) FROM (SELECT 1 FROM terms WHERE term = ? LIMIT +?)";
    let row = sqlx::query(sql).bind(term).bind(FEW + 1).fetch_one(reader).await.map_err(Failure::of(SEARCHING))?;
    Ok(row.get(0))
}

/// The result of reading one slice of candidates.
struct Candidates {
    /// IDs of pins with the required terms, newest first.
    ids: Vec<i64>,
    /// Number of examined candidates, including those without the required terms.
    count: i64,
    /// Lowest ID among the examined candidates.
    last: i64,
}

impl Plan {
    /// Reads up to `slice` candidates whose IDs are at least `least` and lower than `before`.
    async fn candidates(
        &self,
        reader: &mut SqliteConnection,
        before: i64,
        least: i64,
        slice: i64,
    ) -> Result<Candidates, Failure> {
        let sql = AssertSqlSafe(self.sql()); // consists of constants
        let mut query = sqlx::query(sql).bind(before).bind(least).bind(slice);
        match &self.lookup {
            Lookup::AllPins => {}
            Lookup::Cids(text) | Lookup::Names(text) => query = query.bind(text.as_str()),
            Lookup::Terms(terms) => query = terms.iter().fold(query, |query, term| query.bind(*term)),
        }
        query = self.required.iter().flatten().fold(query, |query, term| query.bind(*term));
        let row = query.fetch_one(reader).await.map_err(Failure::of(SEARCHING))?;
        let mut ids: Vec<i64> =
            row.get::<Option<&str>, _>(2).unwrap_or_default().split(',').filter_map(|id| id.parse().ok()).collect();
        ids.sort_unstable_by(|one, other| other.cmp(one));
        Ok(Candidates { ids, count: row.get(0), last: row.get::<Option<i64>, _>(1).unwrap_or(least) })
    }

    /// Builds a query that returns a single row, because passing rows from SQLite's thread is slow.
    fn sql(&self) -> String {
        /// The parameters `before`, `least` and `slice` come first.
        const FIRST_FREE: usize = 4;
        let mut parameters = (FIRST_FREE..).map(|number| format!("?{number}"));
        let mut next = || parameters.next().unwrap_or_default();
        let lookup = match &self.lookup {
            Lookup::AllPins => {
                "SELECT id AS pin FROM pins WHERE id < ?1 AND id >= ?2 ORDER BY id DESC LIMIT +?3".to_owned()
            }
            Lookup::Cids(_) => format!(
                "SELECT p.id AS pin FROM json_each({}) CROSS JOIN pins p ON p.cid = unhex(value) \
                 WHERE p.id < ?1 AND p.id >= ?2 ORDER BY p.id DESC LIMIT +?3",
                next()
            ),
            Lookup::Names(_) => format!(
                "SELECT rowid AS pin FROM names WHERE names MATCH {} AND rowid < ?1 AND rowid >= ?2 \
                 ORDER BY rowid DESC LIMIT +?3",
                next()
            ),
            Lookup::Terms(terms) => {
                // Read the newest pins of each term separately. With a single condition for all terms, SQLite would
                // have to sort all of their pins.
                let parts = terms.iter().map(|_| {
                    format!(
                        "SELECT pin FROM (SELECT pin FROM terms WHERE term = {} AND pin < ?1 AND pin >= ?2 \
                         ORDER BY pin DESC LIMIT +?3)",
                        next()
                    )
                });
                format!("{} ORDER BY pin DESC LIMIT +?3", parts.collect::<Vec<_>>().join(" UNION "))
            }
        };
        let mut condition = "1".to_owned();
        for terms in &self.required {
            let terms = terms.iter().map(|_| next()).collect::<Vec<_>>().join(",");
            // Writing to a string never fails.
            let _ =
                write!(condition, " AND EXISTS (SELECT 1 FROM terms t WHERE t.term IN ({terms}) AND t.pin = c.pin)");
        }
        format!(
            "SELECT count(*), min(pin), group_concat(iif(hit, pin, NULL)) \
             FROM (SELECT c.pin AS pin, {condition} AS hit FROM ({lookup}) c)"
        )
    }
}

/// Encodes CIDs as a JSON array of hexadecimal strings.
fn json_list(cids: &BTreeSet<CidBytes>) -> String {
    format!("[{}]", cids.iter().map(|cid| format!("\"{}\"", hex::encode(cid.as_slice()))).collect::<Vec<_>>().join(","))
}

async fn load(reader: &mut SqliteConnection, ids: &[i64]) -> Result<HashMap<i64, IndexedPin>, Failure> {
    let sql = statement("SELECT id, v FROM pins WHERE id IN (", "?", ")", ids.len());
    let query = ids.iter().fold(sqlx::query(sql), |query, id| query.bind(*id));
    let rows = query.fetch_all(reader).await.map_err(Failure::of(SEARCHING))?;
    rows.iter().map(|row| Ok((row.get(0), decode(row.get(1))?))).collect()
}
