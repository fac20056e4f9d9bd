//! Searches that sort by size or by owner. They read all pins in that order, and [`Query::matches`] checks each.

use pinfold_common::{Error, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::storage::IndexedPin;
use sqlx::Row as _;

use super::search::{MAX_EXAMINED, SEARCHING};
use super::{Failure, Store, decode};
use crate::index::query::{Peers, Query, UNKNOWN_SIZE, size_key};

/// Number of rows that one statement reads.
const SLICE: i64 = 256;

const LARGEST: &str = "SELECT id, CAST(size AS TEXT), v FROM pins INDEXED BY pins_by_size \
    WHERE (size, id) < (CAST(?1 AS INTEGER), ?2) AND size >= ?4 ORDER BY size DESC, id DESC LIMIT +?3";
const BY_OWNER: &str = "SELECT id, owner, v FROM pins INDEXED BY pins_by_owner \
    WHERE (owner, id) > (?1, ?2) AND size >= ?4 ORDER BY owner, id LIMIT +?3";

/// A position in the order of a search: the sort key and the ID of the last pin that was examined.
struct Position {
    key: String,
    id: i64,
}

impl Position {
    /// The position before the first pin.
    fn start(query: &Query) -> Position {
        match query.order {
            Order::Owner => Position { key: String::new(), id: i64::MIN },
            Order::Largest | Order::Newest => {
                let max_size = query.max_bytes.map_or(i64::MAX, size_key);
                Position { key: max_size.to_string(), id: i64::MAX }
            }
        }
    }

    fn decode(text: &str) -> Option<Position> {
        let (id, key) = text.split_once('-')?;
        let key = String::from_utf8(hex::decode(key).ok()?).ok()?;
        Some(Position { key, id: id.parse().ok()? })
    }

    fn encode(&self) -> String {
        format!("{}-{}", self.id, hex::encode(&self.key))
    }
}

impl Store {
    /// Returns up to `limit` matching pins, and where the next page begins. `after` is empty for the first page.
    pub async fn search_sorted(
        &self,
        query: &Query,
        unreachable: &Peers,
        after: &str,
        limit: usize,
    ) -> Result<(Vec<IndexedPin>, Option<String>)> {
        let sql = match query.order {
            Order::Owner => BY_OWNER,
            Order::Largest | Order::Newest => LARGEST,
        };
        let mut position = if after.is_empty() {
            Position::start(query)
        } else {
            Position::decode(after)
                .ok_or_else(|| Error::invalid("parameter after invalid: it belongs to another search"))?
        };
        let min_size = query.min_bytes.map_or(UNKNOWN_SIZE, size_key);

        let mut entries = Vec::new();
        'pages: for _ in 0..MAX_EXAMINED / SLICE {
            let slice = sqlx::query(sql).bind(position.key.clone()).bind(position.id).bind(SLICE).bind(min_size);
            let rows = self.report_damage(slice.fetch_all(&self.readers).await.map_err(Failure::of(SEARCHING)))?;
            for row in &rows {
                position = Position { id: row.get(0), key: row.get(1) };
                let entry: IndexedPin = self.report_damage(decode(row.get(2)))?;
                if query.matches(&entry, unreachable) {
                    entries.push(entry);
                }
                if entries.len() == limit {
                    break 'pages;
                }
            }
            if (rows.len() as i64) < SLICE {
                return Ok((entries, None));
            }
        }
        Ok((entries, Some(position.encode())))
    }
}
