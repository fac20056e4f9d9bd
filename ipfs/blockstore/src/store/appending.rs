//! Gives blocks their places. Each disk has one open pack, and its own lock for it. The index is not locked while a disk
//! writes, so the transaction that follows must check whether its blocks have changed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Shared;
use crate::disks::{DataDisk, Status};
use crate::packs::record::header_bytes;
use crate::packs::{NewHold, NewRecord, OpenPack, Place};
use crate::places;

/// Time for which other disks are preferred to one that has refused a write.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// The right to append to a disk. Take it before the connection for writing.
pub(super) struct Placing<'a> {
    shared: &'a Arc<Shared>,
    disk: &'a Arc<DataDisk>,
    pub open: MutexGuard<'a, Option<OpenPack>>,
}

/// Records of one pack that are on disk, but not in the index. If this is dropped, the pack takes no more, and they are
/// indexed like those that a crash has left.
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
    pub(super) async fn placing<'a>(self: &'a Arc<Self>, disk: &'a Arc<DataDisk>) -> Placing<'a> {
        Placing { shared: self, disk, open: disk.open_pack.lock().await }
    }

    /// The next records begin new packs.
    pub(super) async fn finish_packs(self: &Arc<Self>) {
        for disk in self.disks.all() {
            self.placing(&disk).await.finish_pack().await;
        }
    }
}

impl Placing<'_> {
    pub fn open_id(&self) -> Option<u32> {
        self.open.as_ref().map(|pack| pack.end().pack)
    }

    pub fn begin(&self) -> Appended {
        Appended { records: Vec::new(), pack: None, shared: self.shared.clone() }
    }

    /// Writes and syncs records, and adds them to `appended`.
    pub async fn append(
        &mut self,
        appended: &mut Appended,
        records: Vec<NewRecord>,
        holds: Vec<NewHold>,
    ) -> sqlx::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if !self.disk.get(Status::takes_blocks) {
            return Err(self.disk.get(Status::error).into());
        }
        let lengths: Vec<u64> =
            records.iter().map(|record| header_bytes(&record.key) + record.data.len() as u64).collect();
        let work = async {
            let pack = match appended.pack.take() {
                Some(pack) => pack,
                None => self.pack_with_room().await?,
            };
            let append = move |disk: &DataDisk| {
                let outcome = pack.append(&records, &holds);
                disk.measure();
                outcome
            };
            Ok(self.disk.run(append).await?)
        };
        let (pack, places) = work.await.inspect_err(|_: &sqlx::Error| {
            self.disk.change(|status| status.refuses_until = Some(Instant::now() + REFUSAL_TIME));
            self.disk.suspected.notify_one();
            self.shared.untidy.notify_one();
        })?;
        appended.records.extend(places.into_iter().zip(lengths));
        appended.pack = Some(pack);
        Ok(())
    }

    async fn pack_with_room(&mut self) -> sqlx::Result<OpenPack> {
        let shared = self.shared.clone();
        let is_with_index = self.disk.get(|status| status.is_with_index);
        // Only the disk of the index is asked without a thread, because that saves small uploads a switch.
        if is_with_index && let Some(pack) = self.open.take_if(|pack| pack.takes_more()) {
            return Ok(pack);
        }
        let (open, disk) = (self.open.take(), self.disk.clone());
        let choose = move |_: &DataDisk| match open {
            Some(pack) if pack.takes_more() => Ok(pack),
            full => {
                shared.finish_pack(full);
                shared.packs.create(&disk)
            }
        };
        let pack = self.disk.run(choose).await?;
        if let Place { pack, offset: 0 } = pack.end() {
            // After a crash, this tells the pack from one that somebody has copied into the folder. The sync also
            // limits what a start has to replay to one pack of each disk.
            let shared = self.shared;
            shared.save_disk(self.disk).await?;
            places::add(&mut *shared.database.writer.acquire().await?, &shared.packs, pack, &[], Some(0)).await?;
            shared.database.sync().await?;
        }
        Ok(pack)
    }

    /// Call this when the index has the records.
    pub fn go_on_after(&mut self, mut appended: Appended) {
        if let Some(pack) = appended.pack.take() {
            *self.open = Some(pack);
        }
    }

    /// The next records begin a new pack.
    pub async fn finish_pack(&mut self) {
        let Some(open) = self.open.take() else { return };
        let shared = self.shared.clone();
        let finish = move |_: &DataDisk| {
            shared.finish_pack(Some(open));
            Ok(())
        };
        // If the disk has failed, the pack stays without a table.
        let _ = self.disk.run(finish).await;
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
