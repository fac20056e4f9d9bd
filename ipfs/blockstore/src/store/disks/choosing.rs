//! Gives each upload or fetch a disk, and keeps it there.

use std::sync::Arc;
use std::time::Duration;

use hashlink::LruCache;
use tokio::time::Instant;

use crate::disks::choice::{Candidate, choose};
use crate::disks::{DataDisk, Status};
use crate::key::Key;
use crate::lookup::block_id;
use crate::store::Shared;
use crate::store::arrivals::Origin;
use crate::{Result, StoreError};

/// Maximum number of uploads and fetches whose disks are remembered. The index knows those of the others.
const MAX_SOURCES: usize = 4096;
/// An upload or fetch keeps its disk busy for this time after its last blocks.
const BUSY_TIME: Duration = Duration::from_secs(2);
/// The number of these that is enough to compare the disks.
const MAX_COUNTED_WRITERS: usize = 256;

/// A hold, or the root of a pin.
type Source = (u64, Option<Key>);

/// The disk of each source, and when it last got blocks.
pub(super) struct Sources(LruCache<Source, (i64, Instant)>);

impl Default for Sources {
    fn default() -> Sources {
        Sources(LruCache::new(MAX_SOURCES))
    }
}

impl Shared {
    /// The disk for the next blocks from this origin.
    pub(in crate::store) async fn disk_for(&self, origin: &Origin, bytes: u64) -> Result<Arc<DataDisk>> {
        if let Some(disk) = self.disks.plain() {
            return Ok(disk);
        }
        let source = match origin {
            Origin::Upload(hold) | Origin::Vouched(hold) => (hold.id(), None),
            Origin::Fetched(Some(root)) => (0, Some(root.clone())),
            Origin::Fetched(None) | Origin::Finished { .. } | Origin::Disk | Origin::Adopted(_) => {
                return self.choose_disk(bytes, None, &self.disks.sources.lock());
            }
        };
        let is_known = self.disks.sources.lock().0.contains_key(&source);
        let earlier = if is_known { None } else { self.run("look up a disk", self.disk_of(&source)).await? };

        let mut sources = self.disks.sources.lock();
        let preferred = sources.0.remove(&source).map(|(disk, _)| disk).or(earlier);
        let disk = self.choose_disk(bytes, preferred, &sources)?;
        sources.0.insert(source, (disk.id, Instant::now()));
        Ok(disk)
    }

    /// The disk for blocks that move. `preferred` has got the last ones.
    pub(in crate::store) fn disk_for_moved(&self, bytes: u64, preferred: Option<i64>) -> Result<Arc<DataDisk>> {
        self.choose_disk(bytes, preferred, &self.disks.sources.lock())
    }

    /// The disk with the root of a pin, or with the newest block of a hold.
    async fn disk_of(&self, (hold, root): &Source) -> sqlx::Result<Option<i64>> {
        let query = concat!(
            "SELECT disk FROM blocks b CROSS JOIN packs p ON p.id = b.place >> 32
            WHERE b.id = ifnull((SELECT max(child) / 8 FROM links WHERE parent = -?1), ",
            block_id!("?2"),
            ")"
        );
        let query = sqlx::query_scalar(query).bind(hold.cast_signed()).bind(root.as_ref().map(Key::for_lookup));
        query.fetch_optional(&self.database.readers).await
    }

    fn choose_disk(&self, bytes: u64, preferred: Option<i64>, sources: &Sources) -> Result<Arc<DataDisk>> {
        let recent = sources.0.iter().rev().take(MAX_COUNTED_WRITERS).map(|(_, used)| used);
        let busy: Vec<i64> = recent.take_while(|(_, time)| time.elapsed() < BUSY_TIME).map(|(disk, _)| *disk).collect();
        let mut candidates = self.candidates(|status| status.takes_blocks() && !status.is_refusing());
        if candidates.is_empty() {
            // The caller then gets the error of the disk.
            candidates = self.candidates(Status::takes_blocks);
        }
        for candidate in &mut candidates {
            candidate.writers = busy.iter().filter(|disk| **disk == candidate.id).count();
        }
        let disk = choose(&candidates, bytes, preferred).and_then(|id| self.disks.by_id(id));
        disk.ok_or_else(|| StoreError::Other("embedded node: no disk takes blocks; see `ctl disks ls`".to_owned()))
    }

    pub(super) fn candidates(&self, condition: impl Fn(&Status) -> bool) -> Vec<Candidate> {
        let candidate = |disk: Arc<DataDisk>| {
            let space = disk.get(|status| status.space().filter(|_| condition(status)))?;
            let queued = self.disks.queue_of(&disk)?.bytes();
            let free_bytes = space.free_bytes.saturating_sub(queued);
            Some(Candidate { id: disk.id, free_bytes, size_bytes: space.size_bytes, writers: 0 })
        };
        self.disks.all().into_iter().filter_map(candidate).collect()
    }
}
