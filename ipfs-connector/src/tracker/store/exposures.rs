//! The table `exposures` lists the changes of privacy that the IPFS node may not have yet. A change enters it in the same
//! transaction as the row of its pin.

use std::sync::atomic::Ordering;

use pinfold_common::model::pin::Exposure;
use pinfold_proto::ids::CidBytes;
use sqlx::SqliteConnection;

use super::{Command, Store, store_error};
use crate::error::Result;
use crate::tracker::plan::item::{Assignment, Item};

pub struct DueExposure {
    /// Later changes have higher IDs.
    pub id: i64,
    pub cid: CidBytes,
    pub exposure: Exposure,
}

/// Returns the exposure of `now` if the node may have another one. A new public pin needs no change.
pub(super) fn change_of(before: Option<&Item>, now: &Item) -> Option<Exposure> {
    // The node may have hidden a pin while its unpin was on hold.
    if before.is_some_and(Item::is_held_removal) && now.assignment != Assignment::Removed && !now.pin.is_empty() {
        return Some(now.exposure());
    }
    if before.is_some_and(|before| before.pin == now.pin) {
        return None;
    }
    let exposure = now.exposure();
    // A row without a pin stands for one that was found in the node.
    let is_unknown = before.is_some_and(|before| before.pin.is_empty());
    // A direct pin exposes only the root of a recursive pin on the node.
    let has_other_mode = before.is_some_and(|before| before.mode != now.mode);
    (is_unknown || has_other_mode || exposure != before.map_or(Exposure::All, Item::exposure)).then_some(exposure)
}

pub(super) async fn add(connection: &mut SqliteConnection, changes: &[(String, u8)]) -> Result<()> {
    let insert =
        "INSERT OR REPLACE INTO exposures (cid, exposure) SELECT unhex(value ->> 0), value ->> 1 FROM json_each(?)";
    let insert = sqlx::query(insert).bind(serde_json::json!(changes).to_string());
    insert.execute(connection).await.map(drop).map_err(store_error("record changes of privacy"))
}

pub(super) async fn remove(connection: &mut SqliteConnection, ids: &[i64]) -> Result<()> {
    let delete = sqlx::query("DELETE FROM exposures WHERE id IN (SELECT value FROM json_each(?))");
    let delete = delete.bind(serde_json::json!(ids).to_string());
    delete.execute(connection).await.map(drop).map_err(store_error("forget changes of privacy"))
}

impl Store {
    /// Returns the changes whose IDs are above `after`, the oldest first.
    pub async fn due_exposures(&self, after: i64, limit: u32) -> Result<Vec<DueExposure>> {
        let query = sqlx::query_as("SELECT id, cid, exposure FROM exposures WHERE id > ? ORDER BY id LIMIT +?");
        let rows = query.bind(after).bind(limit).fetch_all(&mut *self.reader().await?).await;
        let rows: Vec<(i64, Vec<u8>, i64)> = rows.map_err(store_error("read changes of privacy"))?;
        let due = |(id, cid, number): (i64, Vec<u8>, i64)| DueExposure {
            id,
            cid: cid.into(),
            exposure: Exposure::of_number(number),
        };
        Ok(rows.into_iter().map(due).collect())
    }

    pub async fn forget_exposures(&self, ids: Vec<i64>) -> Result<()> {
        self.ask(|reply| Command::ForgetExposures { ids, reply }).await
    }

    /// Waits until there may be new changes. Only one task may wait.
    pub async fn exposure_changed(&self) {
        self.shared.new_exposures.notified().await;
    }

    /// The exposure that a pin has now. `item` may have been read a while ago.
    pub async fn current_exposure(&self, item: &Item) -> Result<Exposure> {
        if !self.shared.has_changed_exposure.load(Ordering::Acquire) {
            return Ok(item.exposure());
        }
        let rows = self.get(std::slice::from_ref(&item.cid)).await?;
        Ok(rows.get(&item.cid).map_or(Exposure::Nothing, Item::exposure))
    }
}
