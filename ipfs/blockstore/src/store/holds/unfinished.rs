//! Unfinished uploads. Each has a hold that outlasts its streams and the process, so that it can be continued.

use std::collections::HashMap;
use std::sync::Arc;

use pinfold_base::Privacy;

use super::{Change, Hold, OpenHold, Stage};
use crate::Result;

use crate::store::Store;

/// Seconds of running time for which an upload is kept after its last use.
const LIFETIME: i64 = 24 * 3600;
/// Seconds for which an upload is kept while space is short but left, because its client may be reconnecting.
const RECONNECT_TIME: i64 = 90;
/// Seconds after which a use is saved.
const SAVE_INTERVAL: i64 = 60;
/// If there are more uploads, those end that have been unused for the longest time.
const MAX_UPLOADS: usize = 10_000;

/// The uploads by their keys. In the table, the key is the note of the hold, and the reservation its number.
pub type Uploads = HashMap<Vec<u8>, Upload>;

pub struct Upload {
    hold: Arc<OpenHold>,
    used_at: i64,
    saved_at: Option<i64>,
    reservation: u64,
}

/// An upload that is not in use. The owner of the store keeps it only as long as its reservation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedUpload {
    pub key: Vec<u8>,
    pub reservation: u64,
    /// It has been in use so recently that its client may be reconnecting.
    pub is_recent: bool,
}

impl Upload {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.hold) > 1
    }

    fn row(&self, key: &[u8]) -> Hold {
        Hold {
            id: self.hold.id(),
            stage: Stage::Unfinished,
            since: self.used_at,
            number: self.reservation,
            note: key.to_vec(),
            ..Hold::default()
        }
    }
}

impl Store {
    pub(in crate::store) async fn load_uploads(&self) -> Result<()> {
        let mut after = 0;
        loop {
            let page = self.holds_after(Stage::Unfinished, after).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = last.id;
            // Format 3 has hidden these blocks in another way.
            if !self.shared.options.is_read_only
                && let Err(error) =
                    self.set_privacy(&Vec::from_iter(page.iter().map(|hold| hold.id)), Privacy::Private).await
            {
                tracing::warn!(%error, "cannot hide the blocks of unfinished uploads");
            }
            for Hold { id, since, number, note, .. } in page {
                let hold = self.shared.open_holds.open(id);
                let upload = Upload { hold, used_at: since, saved_at: Some(since), reservation: number };
                self.shared.uploads.lock().insert(note, upload);
            }
        }
    }

    pub fn has_upload(&self, key: &[u8]) -> bool {
        self.shared.uploads.lock().contains_key(key)
    }

    pub fn unused_uploads(&self) -> Vec<UnfinishedUpload> {
        let now = self.running_time();
        let describe = |(key, upload): (&Vec<u8>, &Upload)| {
            let is_recent = now - upload.used_at < RECONNECT_TIME;
            UnfinishedUpload { key: key.clone(), reservation: upload.reservation, is_recent }
        };
        self.shared.uploads.lock().iter().filter(|(_, upload)| !upload.is_in_use()).map(describe).collect()
    }

    /// Returns the hold of an upload, which begins if it does not exist.
    pub async fn upload(&self, key: &[u8], reservation: u64) -> Result<Arc<OpenHold>> {
        let now = self.running_time();
        let (hold, unsaved) = {
            let mut uploads = self.shared.uploads.lock();
            let begin = || Upload { hold: self.open_hold(), used_at: now, saved_at: None, reservation };
            let upload = uploads.entry(key.to_vec()).or_insert_with(begin);
            upload.used_at = now;
            (upload.hold.clone(), upload.saved_at.is_none().then(|| upload.row(key)))
        };
        if let Some(row) = unsaved {
            self.change_holds(vec![Change::Save(row, Vec::new(), Privacy::Private)]).await?;
            let is_ended = {
                let mut uploads = self.shared.uploads.lock();
                let upload = uploads.get_mut(key).filter(|upload| upload.hold.id == hold.id);
                upload.map(|upload| upload.saved_at = Some(now)).is_none()
            };
            if is_ended {
                self.forget_holds(&[hold.id()]).await?;
            }
        }
        Ok(hold)
    }

    /// The blocks of the upload become garbage when it is not in use any more, unless something else holds them.
    pub async fn end_upload(&self, key: &[u8]) -> Result<()> {
        self.end_uploads(&[key.to_vec()]).await
    }

    async fn end_uploads(&self, keys: &[Vec<u8>]) -> Result<()> {
        let ids: Vec<u64> = {
            let uploads = self.shared.uploads.lock();
            keys.iter().filter_map(|key| uploads.get(key)).map(|upload| upload.hold.id()).collect()
        };
        if ids.is_empty() {
            return Ok(());
        }
        if self.forget_holds(&ids).await.is_err() {
            self.use_reserve();
            self.forget_holds(&ids).await?;
        }
        self.shared.uploads.lock().retain(|_, upload| !ids.contains(&upload.hold.id()));
        self.release_dropped().await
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
            if upload.saved_at.is_some_and(|at| now - at >= SAVE_INTERVAL) {
                upload.saved_at = Some(now);
                unsaved.push(upload.row(key));
            }
        }

        unused.sort_unstable();
        let old = unused.partition_point(|(used_at, _)| now - used_at >= lifetime);
        unused.truncate(old.max(unused.len().saturating_sub(MAX_UPLOADS)));
        self.end_uploads(&unused.into_iter().map(|(_, key)| key).collect::<Vec<_>>()).await?;
        if !unsaved.is_empty() {
            self.update_holds(unsaved).await?;
            self.save_running_time().await?;
        }
        Ok(())
    }
}
