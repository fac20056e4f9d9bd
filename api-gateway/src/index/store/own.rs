//! Lists and searches the pins of one user. The cost follows the number of these pins, and the order does not depend on
//! what other users do with them.

use pinfold_common::{Error, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::IndexedPin;
use sqlx::Row as _;

use super::search::{MAX_EXAMINED, SEARCHING};
use super::{Failure, Store, cid_in, decode};
use crate::index::query::{Peers, Query};

/// Number of rows that the first and the largest statement of a search read.
const FIRST_SLICE: i64 = 256;
const MAX_SLICE: i64 = 4096;

macro_rules! sorted {
    ($key:literal, $after:literal, $direction:literal) => {
        concat!(
            "SELECT key, o.cid, v FROM (SELECT ",
            $key,
            " AS key, cid FROM own_pins WHERE user = ?1 AND (",
            $key,
            ", cid) ",
            $after,
            " (?2, ?3) ORDER BY ",
            $key,
            $direction,
            ", cid",
            $direction,
            " LIMIT +?4) o
            CROSS JOIN pins p ON p.cid = o.cid ORDER BY key",
            $direction,
            ", o.cid",
            $direction
        )
    };
}

/// The sort key and the CID of the last pin that was examined.
struct Position(i64, CidBytes);

impl Position {
    fn decode(text: &str) -> Option<Position> {
        let (key, cid) = text.split_once('_')?;
        Some(Position(key.parse().ok()?, hex::decode(cid).ok()?.into()))
    }

    fn encode(&self) -> String {
        format!("{}_{}", self.0, hex::encode(self.1.as_slice()))
    }
}

impl Store {
    /// Returns up to `limit` entries of a user, in the order of their CIDs.
    pub async fn list_own(&self, user: &str, after: &CidBytes, limit: usize) -> Result<Vec<IndexedPin>, Failure> {
        let sql = "SELECT v FROM own_pins o CROSS JOIN pins p ON p.cid = o.cid WHERE user = ? AND o.cid > ?
            ORDER BY o.cid LIMIT +?";
        let rows = sqlx::query(sql).bind(user).bind(after.as_slice()).bind(limit as i64).fetch_all(&self.readers).await;
        let rows = rows.map_err(Failure::of(SEARCHING));
        self.report_damage(rows.and_then(|rows| rows.iter().map(|row| decode(row.get(0))).collect()))
    }

    /// Like [`Store::search_sorted`], for all orders.
    pub async fn search_own(
        &self,
        user: &str,
        query: &Query,
        unreachable: &Peers,
        after: &str,
        limit: usize,
    ) -> Result<(Vec<IndexedPin>, Option<String>)> {
        let (sql, first_key) = match query.order {
            Order::Newest => (sorted!("time", "<", " DESC"), i64::MAX),
            Order::Largest => (sorted!("size", "<", " DESC"), i64::MAX),
            Order::Owner => (sorted!("time", ">", ""), i64::MIN),
        };
        let mut position = match after {
            "" => Position(first_key, CidBytes::default()),
            text => Position::decode(text)
                .ok_or_else(|| Error::invalid("parameter after invalid: it belongs to another search"))?,
        };

        let mut entries = Vec::new();
        let mut slice = FIRST_SLICE;
        let mut examined = 0;
        while examined < MAX_EXAMINED {
            let reading = sqlx::query(sql).bind(user).bind(position.0).bind(position.1.as_slice()).bind(slice);
            let rows = self.report_damage(reading.fetch_all(&self.readers).await.map_err(Failure::of(SEARCHING)))?;
            for row in &rows {
                position = Position(row.get(0), cid_in(row, 1));
                let entry: IndexedPin = self.report_damage(decode(row.get(2)))?;
                if query.matches(&entry, unreachable) {
                    entries.push(entry);
                }
                if entries.len() == limit {
                    return Ok((entries, Some(position.encode())));
                }
            }
            if (rows.len() as i64) < slice {
                return Ok((entries, None));
            }
            examined += slice;
            slice = (slice * 4).min(MAX_SLICE);
        }
        Ok((entries, Some(position.encode())))
    }
}
