//! Reads the state of a stopped peer as it would be after a restart, without changing any file.
//!
//! The log may have entries that the state has not applied yet. This module applies them in a transaction, and rolls it
//! back at the end. It includes the newest entries, although some of them may not be committed. Otherwise, acknowledged
//! changes could be missing.

use std::path::Path;
use std::sync::Arc;

use pinfold_proto::consensus::ended_holds_reply::Ended;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::UploaderPin;
use pinfold_proto::types;

use super::error::{Error, Failure, Result};
use super::log::Log;
use super::record::LogId;
use super::state::{Chunk, Facts, Meta, ScratchCopy, State};
use super::{check_log_matches_state, sqlite};
use crate::pinset::unpinned::HoldOfPeer;

/// Total size of the entries to apply in one batch.
const APPLY_BYTES: usize = 4 << 20;
/// Maximum number of pins in one chunk.
const CHUNK_PINS: usize = 1000;

pub struct OfflineState {
    state: State,
    log: Option<Log>,
    /// The files of `state`, if it is a backup of an older format.
    _copy: Option<ScratchCopy>,
    /// Number of log entries that may or may not be committed.
    pub unconfirmed: u64,
}

impl OfflineState {
    /// Opens `raft/`, a folder `raft.old.N`, or a backup, which has no log. Fails if the folder has no state, and for
    /// the same reasons as [`super::Stores::open`]. `scratch` is the path for a temporary folder, which no other process
    /// may use.
    pub async fn open(folder: &Path, scratch: &Path) -> Result<OfflineState> {
        sqlite::check_version().await?;
        let failure = Failure::default();
        let has_log = folder.join(super::LOG_FILE).exists();
        if !has_log && !State::is_in(folder)? {
            return Err(Error::Refused(format!("there is no state in {}", folder.display())));
        }
        let mut offline = if has_log {
            let log = Log::open(folder, failure.clone()).await?;
            let state = State::open_dry_run(folder, failure).await?;
            OfflineState { state, log: Some(log), _copy: None, unconfirmed: 0 }
        } else {
            let (state, copy) = State::open_read_only(folder, scratch, failure).await?;
            OfflineState { state, log: None, _copy: copy, unconfirmed: 0 }
        };
        if let Err(error) = offline.apply_log(folder).await {
            offline.close().await;
            return Err(error);
        }
        Ok(offline)
    }

    async fn apply_log(&mut self, folder: &Path) -> Result<()> {
        let Some(log) = &self.log else { return Ok(()) };
        check_log_matches_state(folder, log, &self.state)?;
        let applied = self.state.meta().applied.map(|id| id.index);
        let Some(last) = log.status().last.map(|id| id.index) else { return Ok(()) };
        let mut next = applied.map_or(0, |index| index + 1);
        while next <= last {
            let records = log.read(next, last + 1, APPLY_BYTES).await;
            let records = records.map_err(|error| error.in_file(&folder.join(super::LOG_FILE)))?;
            let Some(newest) = records.last().map(|record| record.id.index) else {
                return Err(Error::damaged(format!("{}: log entry {next} is missing", folder.display())));
            };
            self.state.apply(records).await?;
            next = newest + 1;
        }
        let known = log.committed().map(|id| id.index).max(applied);
        if !self.meta().membership.has_single_voter() {
            self.unconfirmed = last.saturating_sub(known.unwrap_or(0));
        }
        Ok(())
    }

    /// Returns the metadata of the state after all entries of the log are applied.
    pub fn meta(&self) -> Meta {
        self.state.meta()
    }

    /// Returns the last log entry. The peer with the highest last entry has the newest state.
    pub fn last(&self) -> Option<LogId> {
        self.meta().applied
    }

    pub fn facts(&self) -> Arc<Facts> {
        self.state.facts()
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn pin_count(&self) -> u64 {
        self.state.pin_count()
    }

    /// Lists pins whose CID is above `after`, in CID order.
    pub async fn list(&self, after: &[u8]) -> Result<Chunk> {
        self.state.list_dry_run(after, CHUNK_PINS).await
    }

    /// Lists pin objects whose ID is above `after`, oldest first. The list is empty if there are no further objects.
    pub async fn list_objects(&self, after: i64) -> Result<Vec<types::PinObject>> {
        self.state.list_objects_dry_run(after, CHUNK_PINS).await
    }

    /// Lists removals whose ID is above `after`, oldest first. The list is empty if there are no further removals.
    pub async fn list_removals(&self, after: i64) -> Result<Vec<(i64, types::Removal)>> {
        self.state.list_removals_dry_run(after).await
    }

    /// Lists the records of uploads without a pin that follow the ID `after`. The list is empty if there are no further ones.
    pub async fn list_records(&self, after: Option<u64>) -> Result<Vec<types::Reservation>> {
        self.state.list_records_dry_run(after).await
    }

    /// Lists the holds that their peers have yet to end. The list is empty if none follows `after`.
    pub async fn list_ended_holds(&self, after: HoldOfPeer) -> Result<Vec<(PeerBytes, Ended)>> {
        self.state.list_ended_holds_dry_run(after).await
    }

    /// Lists the pins that are to replace uploads. The list is empty if none follows `after`.
    pub async fn list_uploader_pins(&self, after: Option<UploaderPin>) -> Result<Vec<UploaderPin>> {
        self.state.list_uploader_pins_dry_run(after).await
    }

    /// Rolls back the applied entries and closes the files.
    pub async fn close(self) {
        self.state.close().await;
        if let Some(log) = self.log {
            log.close().await;
        }
    }
}
