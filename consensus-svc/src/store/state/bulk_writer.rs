//! Writes the rows of a new state to its file. An interruption leaves a damaged file.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::types;
use sqlx::{Connection, Row};

use super::Meta;
use super::files::INITIAL;
use super::rows::{self, Allocation, ExistingRow, PinRow, Rows, Statements};
use crate::pinset::View;
use crate::store::checkpointer::Checkpointer;
use crate::store::error::{Error, Result};
use crate::store::record::{LogId, Membership};
use crate::store::sqlite;

const BUILDING: &str = "build a state";

pub struct BulkWriter {
    pub rows: Rows,
}

impl BulkWriter {
    pub async fn create(folder: &Path) -> Result<BulkWriter> {
        let path = folder.join(INITIAL);
        let mut connection = sqlite::open_builder(&path).await?;
        sqlite::prepare(&mut connection, &path, &rows::SCHEMA).await?;
        // This file has no WAL, so it never needs a checkpoint.
        let rows = Rows::open(connection, Arc::new(Statements::new()), Checkpointer::inline(u64::MAX)).await?;
        let mut writer = BulkWriter { rows };
        writer.execute("BEGIN").await?;
        Ok(writer)
    }

    async fn execute(&mut self, sql: &'static str) -> Result<()> {
        sqlx::query(sql).execute(&mut self.rows.connection).await.map_err(Error::sqlite(BUILDING))?;
        Ok(())
    }

    /// Writes pins. `loaded` contains the rows that some of these pins already have.
    pub async fn put(
        &mut self,
        pins: BTreeMap<CidBytes, Arc<types::Pin>>,
        mut loaded: HashMap<CidBytes, ExistingRow>,
    ) -> Result<()> {
        let mut inserts = Vec::new();
        let mut updates = Vec::new();
        let mut removed: Vec<(Allocation, i64)> = Vec::new();
        let mut added: Vec<(Allocation, i64)> = Vec::new();
        for (cid, pin) in pins {
            let before = loaded.remove(&cid);
            if let Some(row) = &before {
                self.rows.subtract_checksum(row);
            }
            let (id, puts) = match &before {
                Some(row) => (row.id, &mut updates),
                None => (self.rows.next_id(), &mut inserts),
            };
            removed.extend(before.into_iter().flat_map(|row| row.allocations).map(|row| (row, id)));
            added.extend(self.rows.allocations(&pin).await?.into_iter().map(|row| (row, id)));
            puts.push(PinRow::new(id, pin));
        }
        removed.sort_unstable();
        added.sort_unstable();
        self.rows.delete_allocations(&removed).await?;
        self.rows.update_pins(&updates).await?;
        self.rows.insert_pins(&inserts).await?;
        self.rows.put_allocations(&added).await?;
        self.rows.flush().await
    }

    pub async fn commit_batch(&mut self) -> Result<()> {
        self.execute("COMMIT").await?;
        self.execute("BEGIN").await
    }

    /// Writes everything except the pins, closes the file and returns the number of pins.
    pub async fn finish(mut self, applied: LogId, mut view: View, membership: &Membership) -> Result<u64> {
        self.execute("COMMIT").await?;
        let row = sqlx::query("SELECT count(*) FROM pins").fetch_one(&mut self.rows.connection).await;
        view.pin_count = row.map_err(Error::sqlite(BUILDING))?.get::<i64, _>(0) as u64;
        self.rows.begin().await?;
        for row in view.peers.rows.values() {
            self.rows.put_peer(row).await?;
        }
        for (name, value) in &view.settings {
            self.rows.put_setting(name, Some(value)).await?;
        }
        self.rows.put_accounts(&view.accounts).await?;
        for (name, value) in view.names.iter() {
            self.rows.put_name(name, Some(value)).await?;
        }
        let meta = Meta { applied: Some(applied), unlogged: 0, membership: membership.clone() };
        self.rows.commit(&meta, &view).await?;
        self.rows.load_tallies(view.pin_count).await?;
        self.rows.connection.close().await.map_err(Error::sqlite(BUILDING))?;
        Ok(view.pin_count)
    }
}
