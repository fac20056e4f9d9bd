//! Backups of the pinset together with its content, in a folder or in S3. `ctl backup` and the schedule in the gateway
//! use it. docs/reference/backups.md describes the files.
//!
//! A *target* contains *packs*, which are CAR files of blocks, and *snapshots*, each with the pinset of one moment. All
//! snapshots share the packs. Files are only added and deleted, and a snapshot exists only once all its packs do. An
//! interruption therefore never damages an earlier backup.

mod catalog;
mod compact;
mod deletable;
mod http;
mod layout;
mod lock;
mod pack;
mod prune;
mod push;
mod read;
mod reader;
mod reserve;
mod retention;
mod s3;
mod salvage;
mod snapshot;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod verify;
mod walk;

use std::sync::atomic::{AtomicU64, Ordering};

pub use prune::{Pruned, prune};
pub use push::{BackedUpCluster, Pushed, push};
pub use reader::{Content, Reader};
pub use retention::{Keep, Retention};
pub use snapshot::{Manifest, Snapshot, choose, snapshots};
pub use source::TargetBlocks;
pub use target::Target;
pub use verify::{Verified, verify};
pub use walk::Gaps;

/// Counts what has been transferred, for progress bars.
#[derive(Debug, Default)]
pub struct Progress(AtomicU64);

impl Progress {
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

fn random_name() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().to_vec()
}
