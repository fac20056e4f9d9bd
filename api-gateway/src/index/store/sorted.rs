//! Searches that sort by size or by owner. They read all pins in that order, and [`Query::matches`] checks each.

use pinfold_common::{Error, Result};
use pinfold_proto::api::search_request::Order;
use pinfold_proto::storage::IndexedPin;
use sqlx::Row as _;

use super::search::{MAX_EXAMINED, SEARCHING};
use super::{Failure, Store, decode};
use crate::index::query::{Peers, Query};

const SLICE: i64 = 256;

const LARGEST: &str = "SELECT id, CAST(size AS TEXT), v FROM pins INDEXED BY pins_by_size \
    WHERE (size, id) < (CAST(?1 AS INTEGER), ?2) AND size >= ?4 ORDER BY size DESC, id DESC LIMIT +?3";
const BY_OWNER: &str = "SELECT id, owner, v FROM pins INDEXED BY pins_by_owner \
    WHERE (owner, id) > (?1, ?2) AND size >= ?4 ORDER BY owner, id LIMIT +?3";

impl Store {
    /// Returns up to `limit` matching pins, and where the next page begins. `after` is empty for the first page.
    pub async fn search_sorted(
        &self,
        query: &Query,
        unreachable: &Peers,
        after: &str,
        limit: usize,
    ) -> Result<(Vec<IndexedPin>, Option<String>)> {
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (sql, start) = match query.order {
            Order::Owner => (BY_OWNER, (i64::MIN, String::new())),
            Order::Largest | Order::Newest => {
                (LARGEST, (i64::MAX, query.max_bytes.map_or(i64::MAX, signed).to_string()))
            }
        };
        let given = after
            .split_once('-')
            .and_then(|(id, key)| Some((id.parse().ok()?, String::from_utf8(hex::decode(key).ok()?).ok()?)));
        let (mut id, mut key) = given
            .or(after.is_empty().then_some(start))
            .ok_or_else(|| Error::invalid("parameter after invalid: it belongs to another search"))?;
        let mut entries = Vec::new();
        'pages: for _ in 0..MAX_EXAMINED / SLICE {
            let slice =
                sqlx::query(sql).bind(key.clone()).bind(id).bind(SLICE).bind(query.min_bytes.map_or(-1, signed));
            let rows = self.report_damage(slice.fetch_all(&self.readers).await.map_err(Failure::of(SEARCHING)))?;
            for row in &rows {
                (id, key) = (row.get(0), row.get(1));
                let entry: IndexedPin = self.report_damage(decode(row.get(2)))?;
                entries.extend(query.matches(&entry, unreachable).then_some(entry));
                if entries.len() == limit {
                    break 'pages;
                }
            }
            if (rows.len() as i64) < SLICE {
                return Ok((entries, None));
            }
        }
        Ok((entries, Some(format!("{id}-{}", hex::encode(key)))))
    }
}
