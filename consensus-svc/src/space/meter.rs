//! Counts uploads in the memory of the leader, while a member has 0.4.0 and so cannot store reservations. A new leader
//! forgets them.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::size::size_text;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::reserve_call::Step;
use pinfold_proto::consensus::uploaded_call::State;
use pinfold_proto::consensus::{AllowanceReply, ReserveCall, ReserveReply, UploadedCall};
use pinfold_proto::types::Reservation;

use super::charges;
use crate::cluster::{Cluster, Origin, Retry};
use crate::coordinator::quotas::{limited, over_quota};
use crate::pinset::tally::counted_copies;

/// A transfer reports at least this often.
pub(super) const STEP_BYTES: u64 = 8 << 20;
/// An upload that has not reported for this long has probably ended with its gateway.
const SILENCE: Duration = Duration::from_secs(600);
/// How long blocks without a pin are kept.
const LEASE: Duration = Duration::from_secs(3600);
/// How long peers keep an upload that can be continued.
const UNFINISHED: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of the unfinished uploads of a user, and of the attempts of one upload.
const MAX_UNFINISHED: usize = 10_000;
/// Blocks that are stored within this time share one entry.
const GRAIN: Duration = Duration::from_secs(60);

pub(super) const UNLIMITED: AllowanceReply = AllowanceReply { report_at_bytes: u64::MAX };

#[derive(Default)]
pub struct Meter(Mutex<HashMap<String, Unpinned>>);

/// What one user stores besides pins, counting all copies.
#[derive(Default)]
struct Unpinned {
    /// The running uploads, each with the time of its last report.
    running: HashMap<u64, (Instant, u64)>,
    /// The uploads that can be continued, whether they run or not.
    unfinished: HashMap<u64, Unfinished>,
    /// Blocks without a pin, the oldest first.
    kept: VecDeque<(Instant, u64)>,
}

struct Unfinished {
    reported: Instant,
    /// What each attempt has sent, for one copy.
    sent: HashMap<u64, u64>,
    /// This includes what has been skipped, because the upload keeps it even if its pin is removed.
    charged: u64,
}

impl Unpinned {
    fn bytes(&mut self) -> u64 {
        self.running.retain(|_, (reported, _)| reported.elapsed() < SILENCE);
        self.kept.retain(|(stored, _)| stored.elapsed() < LEASE + GRAIN);
        self.unfinished.retain(|_, upload| upload.reported.elapsed() < UNFINISHED);
        let unfinished = self.unfinished.values().map(|upload| upload.charged);
        self.running.values().chain(&self.kept).map(|(_, bytes)| *bytes).chain(unfinished).fold(0, u64::saturating_add)
    }

    /// Adds the charge that no list of pins shows to the error about a quota.
    fn explain(&self, error: Error) -> Error {
        let unfinished = self.unfinished.values().map(|upload| upload.charged).fold(0, u64::saturating_add);
        let kept = self.kept.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let hints = [
            (
                unfinished,
                "belong to unfinished uploads, which count for 24 hours unless the same command finishes them",
            ),
            (kept, "were stored without a pin, and count for an hour"),
        ];
        let mut message = error.message;
        for (bytes, hint) in hints.into_iter().filter(|(bytes, _)| *bytes > 0) {
            message.push_str(&format!("; {} {hint}", size_text(bytes)));
        }
        Error::new(error.code, message)
    }

    fn keep(&mut self, bytes: u64) {
        match self.kept.back_mut().filter(|(stored, _)| stored.elapsed() < GRAIN) {
            Some((_, sum)) => *sum = sum.saturating_add(bytes),
            None => self.kept.push_back((Instant::now(), bytes)),
        }
    }

    /// Blocks are usually stored without a pin in order to pin them later, and must not count twice.
    fn take_kept(&mut self, mut bytes: u64) {
        for (_, kept) in self.kept.iter_mut().rev() {
            let taken = bytes.min(*kept);
            *kept -= taken;
            bytes -= taken;
        }
    }
}

pub(super) fn allowance(bytes: u64, left: u64, copies: u64) -> AllowanceReply {
    AllowanceReply { report_at_bytes: bytes.saturating_add(STEP_BYTES.min(left / copies)) }
}

impl Meter {
    pub fn unpinned_bytes(&self, user: &str) -> u64 {
        self.0.lock().get_mut(user).map_or(0, Unpinned::bytes)
    }

    pub(super) fn take_kept(&self, user: &str, bytes: u64) {
        if let Some(unpinned) = self.0.lock().get_mut(user) {
            unpinned.take_kept(bytes);
        }
    }

    /// Stops counting an upload, because a reservation does from now on.
    pub(super) fn forget(&self, upload: &Reservation) {
        if let Some(unpinned) = self.0.lock().get_mut(&upload.owner) {
            unpinned.running.remove(&upload.id);
            unpinned.unfinished.remove(&upload.id);
        }
    }

    /// Sends a change of a reservation in the form that a leader with 0.4.0 knows.
    pub(super) async fn reserve(&self, cluster: &Cluster, call: &ReserveCall, origin: Origin) -> Result<ReserveReply> {
        let Reservation { id, owner, name, key, .. } = call.upload.clone().unwrap_or_default();
        let state = match call.step() {
            Step::Renew => return Ok(ReserveReply::default()),
            Step::Grow | Step::Pause => State::Running,
            Step::End => State::Ended,
            Step::EndUnpinned => State::Kept,
        };
        let report = UploadedCall {
            user: owner,
            upload: id,
            bytes: call.sent_bytes,
            copies: call.copies,
            state: state.into(),
            attempt: if key.is_empty() { 0 } else { call.attempt },
            skipped_bytes: 0,
            name,
        };
        let allowed_bytes = self.uploaded(cluster, report, origin).await?.report_at_bytes;
        Ok(ReserveReply { allowed_bytes, has_ended: false })
    }

    /// Reports the progress of an upload to the leader. Fails if its user has exceeded the quota.
    pub async fn uploaded(&self, cluster: &Cluster, report: UploadedCall, origin: Origin) -> Result<AllowanceReply> {
        let as_leader = |_term| async {
            let pinned = charges::beside_version(cluster, &report.user, &report.name).await?;
            self.uploaded_as_leader(cluster, &report, pinned)
        };
        cluster.at_leader(origin, &report, Retry::Never, as_leader).await
    }

    fn uploaded_as_leader(&self, cluster: &Cluster, report: &UploadedCall, pinned: u64) -> Result<AllowanceReply> {
        let facts = cluster.state.facts();
        let mut users = self.0.lock();
        let Some(quota) = limited(&facts.accounts, &report.user).and_then(|user| user.quota_bytes) else {
            users.remove(&report.user);
            return Ok(UNLIMITED);
        };
        let unpinned = users.entry(report.user.clone()).or_default();
        unpinned.running.remove(&report.upload);
        let mut sent = unpinned.unfinished.remove(&report.upload).map(|upload| upload.sent).unwrap_or_default();
        if report.state() == State::Ended {
            return Ok(UNLIMITED);
        }

        let storing = facts.peers.storing().count() as u64;
        let copies = counted_copies(report.copies, storing);
        let used = pinned.saturating_add(unpinned.bytes());
        let of_attempt = sent.entry(report.attempt).or_default();
        *of_attempt = report.bytes.max(*of_attempt);
        let needed = sent.values().copied().fold(0, u64::saturating_add).saturating_mul(copies);
        if sent.len().max(unpinned.unfinished.len()) > MAX_UNFINISHED {
            let why = format!(
                "quota exceeded: {} has begun too many uploads in 24 hours without finishing them",
                report.user
            );
            return Err(Error::new(Code::OverQuota, why));
        }

        let charged = needed.max(report.bytes.saturating_add(report.skipped_bytes).saturating_mul(copies));
        let can_continue = report.attempt != 0;
        let unfinished = Unfinished { reported: Instant::now(), sent, charged };
        let Some(left) = quota.checked_sub(used.saturating_add(needed)) else {
            let refusal = unpinned.explain(over_quota(&report.user, quota, used, needed));
            // The peers keep these blocks until the gateway gives the upload up, and reports that.
            if can_continue {
                unpinned.unfinished.insert(report.upload, unfinished);
            }
            return Err(refusal);
        };
        match report.state() {
            State::Kept => unpinned.keep(charged),
            State::Running if can_continue => {
                unpinned.unfinished.insert(report.upload, unfinished);
            }
            State::Running | State::Ended => {
                unpinned.running.insert(report.upload, (Instant::now(), needed));
            }
        }
        Ok(allowance(report.bytes, left, copies))
    }
}
