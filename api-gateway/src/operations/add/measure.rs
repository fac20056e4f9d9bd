//! Counts the bytes of an upload, and stops it when it exceeds the quota of its user.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use ipfs_unixfs::Block;
use pinfold_common::model::names::{holding_name, payer};
use pinfold_common::{Code, Result};
use pinfold_proto::consensus::UploadedCall;
use pinfold_proto::consensus::uploaded_call::State;

use super::target::Target;

/// Number of blocks that are remembered, so that repetitions count once.
const MAX_REMEMBERED: usize = 50_000;
/// If the leader does not answer, the upload goes on for this many bytes, and then asks again.
const UNASKED_BYTES: u64 = 64 << 20;
/// The value of `report_at_bytes` that ends the reports.
const NEVER: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct Size {
    pub bytes: u64,
    keys: RandomState,
    seen: HashSet<u64>,
}

impl Size {
    pub fn add(&mut self, block: &Block) {
        let key = self.keys.hash_one(block.cid.hash());
        let is_new = if self.is_exact() { self.seen.insert(key) } else { !self.seen.contains(&key) };
        if is_new {
            self.bytes += block.data.len() as u64;
        }
    }

    pub fn is_exact(&self) -> bool {
        self.seen.len() < MAX_REMEMBERED
    }
}

/// Reports an upload to the leader. When it is dropped, the upload stops counting, unless its blocks were kept or it
/// can be continued.
pub(super) struct Meter {
    target: Arc<dyn Target>,
    report: UploadedCall,
    /// `None` before the first report, and [`NEVER`] if the user has no quota or the last report has been sent.
    report_at_bytes: Option<u64>,
    reported_skipped_bytes: u64,
    has_no_quota: bool,
}

impl Meter {
    /// `owner` is a user or one of its names. `copies` is -1 for all peers. `key` is empty unless the upload can be
    /// continued.
    pub fn new(target: Arc<dyn Target>, owner: &str, copies: i32, key: &[u8]) -> Meter {
        let random = RandomState::new().hash_one(0);
        let (upload, attempt) = key.first_chunk().map_or((random, 0), |start| (u64::from_be_bytes(*start), random | 1));
        let user = payer(owner).to_owned();
        let name = holding_name(owner).unwrap_or_default().to_owned();
        let report = UploadedCall { user, name, upload, attempt, copies, ..UploadedCall::default() };
        Meter { target, report, report_at_bytes: None, reported_skipped_bytes: 0, has_no_quota: false }
    }

    pub fn may_have_quota(&self) -> bool {
        !self.has_no_quota
    }

    /// Sets how much the upload holds without having sent it.
    pub fn set_skipped(&mut self, bytes: u64) {
        self.report.skipped_bytes = bytes;
    }

    /// Fails if the upload must stop.
    pub async fn report(&mut self, bytes: u64, state: State) -> Result<()> {
        let is_running = state == State::Running;
        let has_skipped_much = self.report.skipped_bytes > self.reported_skipped_bytes + UNASKED_BYTES;
        self.report.bytes = bytes;
        let is_due = match self.report_at_bytes {
            None => true,
            Some(NEVER) => false,
            Some(limit) => !is_running || bytes > limit || has_skipped_much,
        };
        if !is_due {
            return Ok(());
        }

        self.reported_skipped_bytes = self.report.skipped_bytes;
        let report = UploadedCall { state: state.into(), ..self.report.clone() };
        let next_report = match self.target.report_upload(report).await {
            Err(error) if error.code == Code::OverQuota => {
                self.report_at_bytes = Some(NEVER);
                return Err(error);
            }
            Ok(_) | Err(_) if !is_running => NEVER,
            Ok(limit) => {
                self.has_no_quota = limit == NEVER;
                limit
            }
            Err(error) => {
                tracing::debug!(%error, "cannot check the quota of an upload");
                bytes.saturating_add(UNASKED_BYTES)
            }
        };
        self.report_at_bytes = Some(next_report);
        Ok(())
    }

    /// Leaves an upload whose pin was refused with a charge for what its attempts have sent. What it has skipped is
    /// charged already, to an earlier attempt or to another pin.
    pub async fn wait_for_room(&mut self, bytes: u64) {
        if !self.has_no_quota {
            self.set_skipped(0);
            self.report_at_bytes = None;
            let _ = self.report(bytes, State::Running).await;
        }
        self.report_at_bytes = Some(NEVER);
    }

    /// Says that no peer keeps the blocks any more. The leader goes on counting a refused upload that can be continued.
    pub async fn give_up(&mut self) {
        if self.report.attempt != 0 && !self.has_no_quota {
            self.report_at_bytes = None;
        }
        let _ = self.report(0, State::Ended).await;
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.report_at_bytes.is_some_and(|limit| limit != NEVER) {
            let target = self.target.clone();
            let state = if self.report.attempt == 0 { State::Ended } else { State::Running };
            let report = UploadedCall { state: state.into(), ..self.report.clone() };
            // If this fails, the leader forgets the upload after a while.
            tokio::spawn(async move {
                let _ = target.report_upload(report).await;
            });
        }
    }
}
