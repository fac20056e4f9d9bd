//! The rows of the uploads without a pin.
//!
//! Their tables are created with their first rows, and are no part of the format. A peer with 0.5.0 can therefore receive
//! a snapshot during an upgrade: there are no such rows until all members are upgraded.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt as _;
use pinfold_common::model::reservation::root_keys;
use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::UploaderPin;
use pinfold_proto::types::{Reservation, UploadEnd, UploadPosition};
use prost::Message;
use sqlx::query::Query;
use sqlx::sqlite::{SqliteArguments, SqliteConnection, SqliteRow};
use sqlx::{Arguments as _, Sqlite};

use super::State;
use super::rows::{Rows, decode, value};
use crate::pinset::View;
use crate::pinset::unpinned::{Changes, HoldOfPeer, PinChange, Sums};
use crate::store::checksum;
use crate::store::error::{Error, Result};
use crate::store::sqlite::field;

const LOADING: &str = "load the uploads without a pin";
/// Maximum number of rows in a page.
pub const PAGE: usize = 1000;

/// The other columns repeat parts of `v`. `ended_holds` has the holds that their peers must end.
const TABLES: &str = "
    CREATE TABLE uploads (id INTEGER PRIMARY KEY, account INTEGER NOT NULL, started INTEGER NOT NULL,
        expire_at INTEGER NOT NULL, v BLOB NOT NULL, sum INTEGER);
    CREATE INDEX uploads_by_age ON uploads (started);
    CREATE INDEX uploads_by_account ON uploads (account, started);
    CREATE INDEX uploads_by_expiry ON uploads (expire_at) WHERE expire_at > 0;
    CREATE TABLE upload_roots (upload INTEGER, root INTEGER, PRIMARY KEY (upload, root)) WITHOUT ROWID;
    CREATE INDEX uploads_by_root ON upload_roots (root);
    CREATE TABLE ended_holds (peer BLOB, hold INTEGER, v BLOB NOT NULL, sum INTEGER, PRIMARY KEY (peer, hold)) WITHOUT ROWID;
    CREATE TABLE uploader_pins (account INTEGER, cid BLOB, at INTEGER NOT NULL, v BLOB NOT NULL, sum INTEGER,
        PRIMARY KEY (account, cid)) WITHOUT ROWID";
const BY_ID: &str = "SELECT v, sum FROM json_each(?) j CROSS JOIN uploads u ON u.id = j.value";

type Select = Query<'static, Sqlite, SqliteArguments>;

async fn has_tables(connection: &mut SqliteConnection) -> Result<bool> {
    let query = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'uploads')");
    query.fetch_one(connection).await.map_err(Error::sqlite(LOADING))
}

fn message_in<M: Message + Default>(row: &SqliteRow) -> Result<M> {
    decode(value(row, "an upload")?, "an upload")
}

/// A pin can be awaited in both ways at once.
fn row_key(pin: &UploaderPin) -> Vec<u8> {
    [&pin.cid[..], if pin.only_root { b"\0" } else { b"" }].concat()
}

fn uploader_pins_after(after: Option<&UploaderPin>) -> Select {
    let sql = "SELECT v, sum FROM uploader_pins WHERE (account, cid) > (?, ?) ORDER BY account, cid LIMIT +?";
    let account = after.map_or(i64::MIN, |pin| pin.account.cast_signed());
    let cid = after.map(row_key).unwrap_or_default();
    sqlx::query(sql).bind(account).bind(cid).bind(PAGE as i64)
}

fn list(numbers: impl IntoIterator<Item = u64>) -> String {
    serde_json::Value::from_iter(numbers.into_iter().map(u64::cast_signed)).to_string()
}

/// This also verifies all records.
pub async fn load_sums(connection: &mut SqliteConnection) -> Result<Sums> {
    let mut sums = Sums::default();
    if has_tables(connection).await? {
        let mut rows = sqlx::query("SELECT v, sum FROM uploads").fetch(connection);
        while let Some(row) = rows.try_next().await.map_err(Error::sqlite(LOADING))? {
            sums.add(&message_in(&row)?, 0);
        }
    }
    Ok(sums)
}

impl Rows {
    pub async fn load_unpinned(&mut self, view: &mut View, ids: BTreeSet<u64>) -> Result<()> {
        view.unpinned.extend(ids.iter().map(|id| (*id, None)));
        if ids.is_empty() || !view.unpinned_sums.has_records(None) {
            return Ok(());
        }
        view.unpinned.extend(self.records(ids).await?.into_iter().map(|record| (record.id, Some(record))));
        Ok(())
    }

    /// Returns those of the records that exist. The tables must exist.
    pub async fn records(&mut self, ids: impl IntoIterator<Item = u64>) -> Result<Vec<Reservation>> {
        let rows = sqlx::query(BY_ID).bind(list(ids)).fetch_all(&mut self.connection).await;
        rows.map_err(Error::sqlite(LOADING))?.iter().map(message_in).collect()
    }

    /// Like [`State::uploader_pins`].
    pub async fn uploader_pins(&mut self, after: Option<&UploaderPin>) -> Result<Vec<UploaderPin>> {
        if !has_tables(&mut self.connection).await? {
            return Ok(Vec::new());
        }
        let rows = uploader_pins_after(after).fetch_all(&mut self.connection).await;
        rows.map_err(Error::sqlite(LOADING))?.iter().map(message_in).collect()
    }

    /// Returns a page of the holds that their peers must end, in the order of peer and hold.
    pub async fn ended_holds_after(&mut self, after: HoldOfPeer) -> Result<Vec<(PeerBytes, Ended)>> {
        if !has_tables(&mut self.connection).await? {
            return Ok(Vec::new());
        }
        let sql = "SELECT v, sum, peer FROM ended_holds WHERE (peer, hold) > (?, ?) ORDER BY peer, hold LIMIT +?";
        let query = sqlx::query(sql).bind(after.0.to_vec()).bind(after.1.cast_signed()).bind(PAGE as i64);
        let rows = query.fetch_all(&mut self.connection).await.map_err(Error::sqlite(LOADING))?;
        rows.iter().map(|row| Ok((field::<Vec<u8>>(row, 2)?.into(), message_in(row)?))).collect()
    }

    /// Returns a page of the records that follow the one with the ID `after`.
    pub async fn records_by_id(&mut self, after: Option<u64>) -> Result<Vec<Reservation>> {
        if !has_tables(&mut self.connection).await? {
            return Ok(Vec::new());
        }
        let sql = "SELECT v, sum FROM uploads WHERE id >= ?1 AND id IS NOT ?2 ORDER BY id LIMIT +?3";
        let after = after.map(u64::cast_signed);
        let query = sqlx::query(sql).bind(after.unwrap_or(i64::MIN)).bind(after).bind(PAGE as i64);
        query.fetch_all(&mut self.connection).await.map_err(Error::sqlite(LOADING))?.iter().map(message_in).collect()
    }

    pub async fn write_unpinned(&mut self, changes: &Changes, view: &View) -> Result<()> {
        if *changes == Changes::default() {
            return Ok(());
        }
        if !self.has_upload_tables {
            self.flush().await?;
            if !has_tables(&mut self.connection).await? {
                self.write(TABLES, 1, |_| Ok(())).await?;
                self.flush().await?;
            }
            self.has_upload_tables = true;
        }
        for id in &changes.records {
            self.write_record(id.cast_signed(), view.unpinned.get(id).and_then(Option::as_ref)).await?;
        }
        for ((peer, hold), reason) in &changes.ended_holds {
            let bytes = Ended { hold: *hold, reason: (*reason).into() }.encode_to_vec();
            let (sql, value) = match reason {
                UploadEnd::Reported => ("DELETE FROM ended_holds WHERE peer = ? AND hold = ?", None),
                UploadEnd::Cancelled | UploadEnd::Replaced | UploadEnd::Expired | UploadEnd::Displaced => {
                    ("INSERT OR REPLACE INTO ended_holds VALUES (?, ?, ?, ?)", Some(bytes))
                }
            };
            self.write_row(sql, value, |arguments| arguments.add(&peer[..]).and(arguments.add(hold.cast_signed())))
                .await?;
        }
        for change in &changes.pins {
            let (sql, pin, value) = match change {
                PinChange::Await(pin) => {
                    ("INSERT OR REPLACE INTO uploader_pins VALUES (?, ?, ?, ?, ?)", pin, Some(pin.encode_to_vec()))
                }
                PinChange::Forget(pin) => {
                    ("DELETE FROM uploader_pins WHERE account = ? AND cid = ? AND at <= ?", pin, None)
                }
            };
            self.write_row(sql, value, |arguments| {
                arguments.add(pin.account.cast_signed())?;
                arguments.add(row_key(pin))?;
                arguments.add(pin.index.cast_signed())
            })
            .await?;
        }
        Ok(())
    }

    async fn write_record(&mut self, id: i64, record: Option<&Reservation>) -> Result<()> {
        self.write_row("DELETE FROM upload_roots WHERE upload = ?", None, |arguments| arguments.add(id)).await?;
        let Some(record) = record else {
            return self.write_row("DELETE FROM uploads WHERE id = ?", None, |arguments| arguments.add(id)).await;
        };
        let sql = "INSERT OR IGNORE INTO upload_roots SELECT ?, value FROM json_each(?)";
        self.write_row(sql, None, |arguments| arguments.add(id).and(arguments.add(list(root_keys(record))))).await?;
        let sql = "INSERT OR REPLACE INTO uploads VALUES (?, ?, ?, ?, ?, ?)";
        self.write_row(sql, Some(record.encode_to_vec()), |arguments| {
            arguments.add(id)?;
            arguments.add(record.account.cast_signed())?;
            arguments.add(record.started_seconds)?;
            arguments.add(record.expire_at_seconds)
        })
        .await
    }

    /// With a value, the last two arguments are that value and its checksum.
    async fn write_row(
        &mut self,
        sql: &str,
        value: Option<Vec<u8>>,
        bind: impl FnOnce(&mut SqliteArguments) -> super::rows::Bound,
    ) -> Result<()> {
        self.write(sql, 1, |arguments| {
            bind(arguments)?;
            let Some(value) = value else { return Ok(()) };
            let sum = checksum::of(&[&value]);
            arguments.add(value)?;
            arguments.add(sum)
        })
        .await?;
        // One text with thousands of statements would take long to prepare.
        self.flush_if_long().await
    }
}

impl State {
    pub fn unpinned_sums(&self) -> Arc<Sums> {
        self.shared.unpinned_sums.lock().clone()
    }

    async fn select(&self, query: Select) -> Result<Vec<SqliteRow>> {
        let mut connection = self.reader().await?;
        // This comes first, because the tables may appear right after a query has missed them.
        if !has_tables(&mut connection).await? {
            return Ok(Vec::new());
        }
        query.fetch_all(&mut *connection).await.map_err(|error| self.unreadable(error))
    }

    async fn select_messages<M: Message + Default>(&self, query: Select) -> Result<Vec<M>> {
        self.select(query).await?.iter().map(message_in).collect()
    }

    /// Returns those of the records that exist.
    pub async fn records(&self, ids: impl IntoIterator<Item = u64>) -> Result<Vec<Reservation>> {
        self.select_messages(sqlx::query(BY_ID).bind(list(ids))).await
    }

    /// Returns a page of the records of one account or of all, the oldest first.
    pub async fn records_after(&self, account: Option<u64>, after: Option<UploadPosition>) -> Result<Vec<Reservation>> {
        let sql = match account {
            Some(_) => {
                "SELECT v, sum FROM uploads WHERE (started, id) > (?1, ?2) AND account = ?4 ORDER BY started, id LIMIT +?3"
            }
            None => {
                "SELECT v, sum FROM uploads WHERE (started, id) > (?1, ?2) AND ?4 IS NULL ORDER BY started, id LIMIT +?3"
            }
        };
        let after = after.unwrap_or(UploadPosition { started_seconds: i64::MIN, id: 0 });
        let query = sqlx::query(sql).bind(after.started_seconds).bind(after.id.cast_signed()).bind(PAGE as i64);
        self.select_messages(query.bind(account.map(u64::cast_signed))).await
    }

    /// Returns some of the records whose time is over at this Unix time.
    pub async fn expired_records(&self, seconds: i64) -> Result<Vec<Reservation>> {
        let sql = "SELECT v, sum FROM uploads WHERE expire_at > 0 AND expire_at <= ? LIMIT +?";
        self.select_messages(sqlx::query(sql).bind(seconds).bind(PAGE as i64)).await
    }

    /// Returns the ID of each record of one account or of all that has one of these root keys, with that key.
    pub async fn records_with_roots(&self, keys: Vec<u64>, account: Option<u64>) -> Result<Vec<(u64, u64)>> {
        let sql = "SELECT upload, r.root FROM json_each(?1) j CROSS JOIN upload_roots r ON r.root = j.value
            WHERE ?2 IS NULL OR ?2 = (SELECT account FROM uploads WHERE id = upload)";
        let rows = self.select(sqlx::query(sql).bind(list(keys)).bind(account.map(u64::cast_signed))).await?;
        rows.iter()
            .map(|row| Ok((field::<i64>(row, 0)?.cast_unsigned(), field::<i64>(row, 1)?.cast_unsigned())))
            .collect()
    }

    /// Returns a page of the holds that a peer must end.
    pub async fn ended_holds(&self, peer: &PeerBytes) -> Result<Vec<Ended>> {
        let sql = "SELECT v, sum FROM ended_holds WHERE peer = ? LIMIT +?";
        self.select_messages(sqlx::query(sql).bind(peer.to_vec()).bind(PAGE as i64)).await
    }

    /// Returns those of these holds that their peer must end.
    pub async fn ended_among(&self, peer: &PeerBytes, holds: impl IntoIterator<Item = u64>) -> Result<Vec<Ended>> {
        let sql = "SELECT v, sum FROM json_each(?) j CROSS JOIN ended_holds ON peer = ? AND hold = j.value";
        self.select_messages(sqlx::query(sql).bind(list(holds)).bind(peer.to_vec())).await
    }

    /// Returns a page of the awaited pins that follow `after`, by account and CID.
    pub async fn uploader_pins(&self, after: Option<&UploaderPin>) -> Result<Vec<UploaderPin>> {
        self.select_messages(uploader_pins_after(after)).await
    }
}
