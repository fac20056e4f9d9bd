//! Unfinished uploads. Each has a temporary pin that outlasts its streams and the process, so that it can be continued.

use std::collections::HashMap;
use std::sync::Arc;

use ipfs_unixfs::Verified;
use pinfold_base::Cid;
use sqlx::SqliteConnection;

use super::put::Origin;
use super::{Shared, Store, TempPin};
use crate::Result;
use crate::database::set;
use crate::graph::list;
use crate::key::Key;
use crate::lookup::{block_id, key_list};

/// Seconds of running time for which an upload is kept after its last use.
const LIFETIME: i64 = 24 * 3600;
/// Seconds for which an upload is kept while space is short but left, because its client may be reconnecting.
const RECONNECT_TIME: i64 = 90;
/// Seconds after which a use is saved.
const SAVE_INTERVAL: i64 = 60;
/// If there are more uploads, those end that have been unused for the longest time.
const MAX_UPLOADS: usize = 10_000;

// The keys in the table `meta` consist of one of these texts and the key of the upload.
const TEMP_PIN: &str = "upload_pin ";
const USED_AT: &str = "upload_used ";
const RESERVATION: &str = "upload_reservation ";

/// The uploads by their keys, in hexadecimal.
pub(super) type Uploads = HashMap<String, Upload>;

pub(super) struct Upload {
    temp_pin: Arc<TempPin>,
    used_at: i64,
    saved_at: Option<i64>,
    reservation: Option<u64>,
}

/// An upload that is not in use, and whose owner keeps it only as long as some reservation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReservedUpload {
    pub key: Vec<u8>,
    pub reservation: u64,
    /// It has been in use so recently that its client may be reconnecting.
    pub is_recent: bool,
}

impl Upload {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.temp_pin) > 1
    }
}

impl Store {
    pub fn has_upload(&self, key: &[u8]) -> bool {
        self.shared.uploads.lock().contains_key(&hex::encode(key))
    }

    pub fn reserved_uploads(&self) -> Vec<ReservedUpload> {
        let now = self.running_time();
        let describe = |(key, upload): (&String, &Upload)| {
            let is_recent = now - upload.used_at < RECONNECT_TIME;
            Some(ReservedUpload { key: hex::decode(key).ok()?, reservation: upload.reservation?, is_recent })
        };
        self.shared.uploads.lock().iter().filter(|(_, upload)| !upload.is_in_use()).filter_map(describe).collect()
    }

    /// Returns the temporary pin of an upload, which begins if it does not exist. See [`ReservedUpload`].
    pub async fn upload(&self, key: &[u8], reservation: Option<u64>) -> Result<Arc<TempPin>> {
        let key = hex::encode(key);
        let now = self.running_time();
        let (temp_pin, is_saved) = {
            let mut uploads = self.shared.uploads.lock();
            let begin = || Upload { temp_pin: self.temp_pin(), used_at: now, saved_at: None, reservation };
            let upload = uploads.entry(key.clone()).or_insert_with(begin);
            upload.used_at = now;
            let earlier = std::mem::replace(&mut upload.reservation, reservation);
            (upload.temp_pin.clone(), upload.saved_at.is_some() && earlier == reservation)
        };
        if !is_saved {
            self.save_upload(&key, temp_pin.id).await?;
        }
        Ok(temp_pin)
    }

    async fn save_upload(&self, key: &str, temp_pin: i64) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            let now = self.shared.clock.stamp(&mut writing).await?;
            let saved = self.shared.uploads.lock().get_mut(key).map(|upload| {
                upload.saved_at = Some(now);
                upload.reservation
            });
            if let Some(reservation) = saved {
                set(&mut writing, &format!("{RESERVATION}{key}"), reservation.unwrap_or(0).cast_signed()).await?;
                set(&mut writing, &format!("{TEMP_PIN}{key}"), temp_pin).await?;
                set(&mut writing, &format!("{USED_AT}{key}"), now).await?;
            }
            writing.commit().await
        };
        self.shared.run("record an upload", work).await
    }

    /// The blocks of the upload become garbage, unless something else holds them.
    pub async fn end_upload(&self, key: &[u8]) -> Result<()> {
        self.end_uploads(vec![hex::encode(key)]).await
    }

    async fn end_uploads(&self, mut keys: Vec<String>) -> Result<()> {
        keys.retain(|key| self.shared.uploads.lock().remove(key).is_some());
        if keys.is_empty() {
            return Ok(());
        }
        let delete =
            "DELETE FROM meta WHERE key IN (SELECT p.value || k.value FROM json_each(?) k CROSS JOIN json_each(?) p)";
        let prefixes = serde_json::json!([TEMP_PIN, USED_AT, RESERVATION]);
        let delete = sqlx::query(delete).bind(serde_json::json!(keys).to_string()).bind(prefixes.to_string());
        self.shared.run("end an upload", delete.execute(&self.shared.database.writer)).await?;
        Ok(())
    }

    /// Saves when the uploads were used, and ends those that are too old or whose space is needed.
    pub async fn tidy_uploads(&self) -> Result<()> {
        if self.shared.uploads.lock().is_empty() {
            return Ok(());
        }
        let now = self.running_time();
        let lifetime = if self.shared.is_out_of_space() {
            0
        } else if self.shortage() > 0 {
            RECONNECT_TIME
        } else {
            LIFETIME
        };

        let mut unsaved = Vec::new();
        let mut unused = Vec::new();
        for (key, upload) in self.shared.uploads.lock().iter_mut() {
            if !upload.is_in_use() {
                unused.push((upload.used_at, key.clone()));
                continue;
            }
            upload.used_at = now;
            if upload.saved_at.is_none_or(|at| now - at >= SAVE_INTERVAL) {
                unsaved.push((key.clone(), upload.temp_pin.id));
            }
        }

        unused.sort_unstable();
        let old = unused.partition_point(|(used_at, _)| now - used_at >= lifetime);
        unused.truncate(old.max(unused.len().saturating_sub(MAX_UPLOADS)));
        if !unused.is_empty() {
            // On a full disk, the rows may stay. The blocks can go anyway.
            let ended = self.end_uploads(unused.into_iter().map(|(_, key)| key).collect()).await;
            self.end_temp_pins().await?;
            ended?;
        }
        for (key, temp_pin) in unsaved {
            self.save_upload(&key, temp_pin).await?;
        }
        Ok(())
    }

    /// Adds blocks to a temporary pin that were just read from the store and found intact.
    pub async fn vouch(&self, blocks: Vec<Verified>, temp_pin: &Arc<TempPin>) -> Result<()> {
        self.enqueue_from(blocks, Origin::Vouched(temp_pin.clone())).await?.on_disk().await
    }

    /// Returns for each block whether only unfinished uploads hold it.
    pub async fn unfinished(&self, cids: &[Cid]) -> Result<Vec<bool>> {
        let ids: Vec<i64> = self.shared.uploads.lock().values().map(|upload| upload.temp_pin.id).collect();
        let mut found = vec![false; cids.len()];
        if ids.is_empty() {
            return Ok(found);
        }
        let query = concat!("SELECT j.key, n.id FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ", block_id!("j.value"), "
            CROSS JOIN nodes n ON n.id BETWEEN b.id * 8 AND b.id * 8 + 7 WHERE n.lease IN (SELECT value FROM json_each(?2))");
        let query = sqlx::query_as(query).bind(key_list(cids.iter().map(Key::of))).bind(list(&ids));
        let uploaded: Vec<(u32, i64)> =
            self.shared.run("find uploaded blocks", query.fetch_all(&self.shared.database.readers)).await?;
        if uploaded.is_empty() {
            return Ok(found);
        }

        let holders = self.holders_of_nodes(uploaded.iter().map(|(_, node)| Some(*node)).collect()).await?;
        let has_others = holders.reached_from(|holder| !ids.contains(&holder));
        for ((position, _), has_others) in uploaded.into_iter().zip(has_others) {
            found[position as usize] = !has_others && !holders.is_partial;
        }
        Ok(found)
    }
}

impl Shared {
    /// Must follow [`Shared::load_temp_pins`], whose temporary pins it takes over.
    pub(super) async fn load_uploads(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let query = "SELECT substr(p.key, length(?1) + 1), p.value, u.value, nullif(r.value, 0) FROM meta p
            CROSS JOIN meta u ON u.key = replace(p.key, ?1, ?2) LEFT JOIN meta r ON r.key = replace(p.key, ?1, ?3)
            WHERE p.key GLOB ?1 || '*'";
        let rows: Vec<(String, i64, i64, Option<i64>)> =
            sqlx::query_as(query).bind(TEMP_PIN).bind(USED_AT).bind(RESERVATION).fetch_all(connection).await?;
        let temp_pins = self.continue_temp_pins(rows.iter().map(|(_, id, ..)| *id).collect());
        let upload = |((key, _, used_at, reservation), temp_pin)| {
            let reservation = Option::map(reservation, i64::cast_unsigned);
            (key, Upload { temp_pin, used_at, saved_at: None, reservation })
        };
        *self.uploads.lock() = rows.into_iter().zip(temp_pins).map(upload).collect();
        Ok(())
    }
}
