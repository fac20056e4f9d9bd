//! Gives blocks their places. Whoever adds, moves or removes a block has the [`Placing`], so the index is not locked
//! while a disk writes.

use std::sync::Arc;

use tokio::sync::MutexGuard;

use super::Shared;
use crate::packs::record::header_bytes;
use crate::packs::{NewHold, NewRecord, OpenPack, Place};
use crate::places;

/// The right to change where blocks are. Take it before the connection for writing, and never drop it while a thread
/// works for it.
pub(super) struct Placing<'a> {
    shared: &'a Arc<Shared>,
    pub open: MutexGuard<'a, Option<OpenPack>>,
}

/// Records that are on disk, but not in the index. If this is dropped, their pack takes no more, and they are indexed
/// like those that a crash has left.
pub(super) struct Appended {
    /// The place and the length of each record.
    pub records: Vec<(Place, u64)>,
    pack: Option<OpenPack>,
    shared: Arc<Shared>,
}

impl Appended {
    /// Where the pack ends, if something was appended.
    pub fn end(&self) -> Option<Place> {
        self.pack.as_ref().map(OpenPack::end)
    }
}

impl Drop for Appended {
    fn drop(&mut self) {
        if self.pack.is_some() {
            self.shared.untidy.notify_one();
        }
    }
}

impl Shared {
    pub(super) async fn placing(self: &Arc<Self>) -> Placing<'_> {
        Placing { shared: self, open: self.open_pack.lock().await }
    }
}

impl Placing<'_> {
    pub fn open_id(&self) -> Option<u32> {
        self.open.as_ref().map(|pack| pack.end().pack)
    }

    /// Writes and syncs records.
    pub async fn append(&mut self, records: Vec<NewRecord>, holds: Vec<NewHold>) -> sqlx::Result<Appended> {
        let shared = self.shared.clone();
        if records.is_empty() {
            return Ok(Appended { records: Vec::new(), pack: None, shared });
        }
        let lengths: Vec<u64> =
            records.iter().map(|record| header_bytes(&record.key) + record.data.len() as u64).collect();
        let pack = match self.open.take() {
            Some(pack) if pack.takes_more() => pack,
            full => {
                let replace = move |shared: &Shared| {
                    shared.finish_pack(full);
                    shared.packs.create()
                };
                shared.in_thread(replace).await?
            }
        };
        if let Place { pack, offset: 0 } = pack.end() {
            // After a crash, this tells the pack from one that somebody has copied into the folder. The sync also
            // limits what a start has to replay to one pack.
            let announce = async {
                places::add(&mut *shared.database.writer.acquire().await?, &shared.packs, pack, &[], Some(0)).await?;
                shared.database.sync().await
            };
            announce.await.inspect_err(|_| shared.untidy.notify_one())?;
        }
        let append = move |shared: &Shared| pack.append(&records, &holds).inspect_err(|_| shared.untidy.notify_one());
        let (pack, places) = shared.in_thread(append).await?;
        Ok(Appended { records: places.into_iter().zip(lengths).collect(), pack: Some(pack), shared })
    }

    /// Call this when the index has the records.
    pub fn go_on_after(&mut self, mut appended: Appended) {
        if let Some(pack) = appended.pack.take() {
            *self.open = Some(pack);
        }
    }

    /// The next records begin a new pack.
    pub async fn finish_pack(&mut self) {
        let open = self.open.take();
        let finish = move |shared: &Shared| {
            shared.finish_pack(open);
            Ok(())
        };
        // This fails only while the process ends.
        let _ = self.shared.in_thread(finish).await;
    }
}

impl Shared {
    fn finish_pack(&self, pack: Option<OpenPack>) {
        let Some(pack) = pack else { return };
        if let Err(error) = pack.finish() {
            tracing::debug!(%error, "cannot write the table of a pack; a rebuild would read its records instead");
        }
        self.untidy.notify_one();
    }
}
