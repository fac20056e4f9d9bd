//! Records the checksums of large blocks that have none, such as those of format 2, when they are next hashed.

use std::sync::Arc;
use std::time::Duration;

use ipfs_unixfs::Verified;
use serde_json::json;
use tokio::sync::mpsc;

use super::Shared;
use crate::files::MAX_SMALL_BYTES;
use crate::key::{Checksum, Key};
use crate::lookup::block_id;

/// Maximum number of checksums that wait. Further blocks get theirs at their next reading.
pub(super) const MAX_WAITING: usize = 4096;
/// Pause between two transactions, so that each has many rows.
const PAUSE: Duration = Duration::from_millis(250);

pub(super) type Queue = mpsc::Sender<(Key, Checksum)>;

/// A value of another length is damage, and counts as none.
pub(super) fn of_column(value: Option<Vec<u8>>) -> Option<Checksum> {
    value?.try_into().ok()
}

/// `block` has just been hashed. Hashes it again, so call this on a blocking thread.
pub(super) fn correct(queue: &Queue, block: &Verified, recorded: Option<Checksum>) {
    if block.data().len() <= MAX_SMALL_BYTES {
        return;
    }
    let key = Key::of(block.cid());
    let checksum = key.checksum(block.data());
    if recorded != Some(checksum) {
        let _ = queue.try_send((key, checksum));
    }
}

/// Writes queued checksums until the store is dropped.
pub(super) async fn write_all(shared: Arc<Shared>, mut queue: mpsc::Receiver<(Key, Checksum)>) {
    let update = concat!(
        "UPDATE blocks SET checksum = unhex(j.value ->> 1) FROM json_each(?) j WHERE blocks.id = ",
        block_id!("j.value ->> 0")
    );
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, MAX_WAITING).await > 0 {
        let rows: Vec<_> = waiting.drain(..).map(|(key, sum)| json!([key.for_lookup(), hex::encode(sum)])).collect();
        let work = sqlx::query(update).bind(json!(rows).to_string()).execute(&shared.database.writer);
        if let Err(error) = shared.run("record checksums", work).await {
            tracing::debug!(%error, "cannot record checksums; the blocks are hashed again when they are read");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
