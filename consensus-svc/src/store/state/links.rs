//! The rows of the upload links that have been used. Like [reservations](super::reservations), they share the table
//! `settings`, but they are not kept in memory.
//!
//! A link has one row when its content is known, and a second one when that is pinned. Rows never change, so the first
//! content wins.

use pinfold_proto::consensus::UseLinkReply;
use sqlx::Arguments as _;

use super::State;
use super::rows::Rows;
use crate::pinset::LinkChange;
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::field;

/// The rows are sorted by the time at which their links expire.
fn start_of(expire_at_seconds: i64) -> String {
    format!("link.{:020}", expire_at_seconds.max(0))
}

fn row_name(id: &[u8], expire_at_seconds: i64, is_pinned: bool) -> String {
    format!("{}.{}{}", start_of(expire_at_seconds), hex::encode(id), if is_pinned { ".pinned" } else { "" })
}

impl Rows {
    pub async fn change_links(&mut self, change: &LinkChange) -> Result<()> {
        match change {
            LinkChange::Use(used) => {
                let name = row_name(&used.id, used.expire_at_seconds, used.is_pinned);
                let root = hex::encode(&used.root);
                let sum = checksum::of(&[name.as_bytes(), root.as_bytes()]);
                let sql = "INSERT OR IGNORE INTO settings (name, value, sum) VALUES (?, ?, ?)";
                self.write(sql, 1, |arguments| {
                    arguments.add(&name)?;
                    arguments.add(&root)?;
                    arguments.add(sum)
                })
                .await
            }
            LinkChange::ForgetBefore(seconds) => {
                let sql = "DELETE FROM settings WHERE name > 'link.' AND name < ?";
                self.write(sql, 1, |arguments| arguments.add(start_of(*seconds))).await
            }
        }
    }
}

impl State {
    pub async fn link(&self, id: &[u8], expire_at_seconds: i64) -> Result<UseLinkReply> {
        let pinned_name = row_name(id, expire_at_seconds, true);
        let rows = sqlx::query("SELECT name, value, sum FROM settings WHERE name IN (?, ?)")
            .bind(row_name(id, expire_at_seconds, false))
            .bind(&pinned_name)
            .fetch_all(&mut *self.reader().await?)
            .await
            .map_err(|error| self.unreadable(error))?;
        let mut used = UseLinkReply::default();
        for row in rows {
            let (name, root): (String, String) = (field(&row, 0)?, field(&row, 1)?);
            checksum::check(&[name.as_bytes(), root.as_bytes()], field(&row, 2)?, "an upload link")?;
            used.root = hex::decode(root).map_err(|error| Error::damaged(format!("state: decode {name}: {error}")))?;
            used.is_pinned |= name == pinned_name;
        }
        Ok(used)
    }

    pub async fn has_links_before(&self, seconds: i64) -> Result<bool> {
        sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM settings WHERE name > 'link.' AND name < ?)")
            .bind(start_of(seconds))
            .fetch_one(&mut *self.reader().await?)
            .await
            .map_err(|error| self.unreadable(error))
    }
}
