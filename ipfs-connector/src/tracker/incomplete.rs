//! Reports the copies that this peer should have, but that are not complete. A caller that has the list gets only what
//! has changed in it.

use std::time::Duration;

use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::connector::incomplete_copy::{Activity, State};
use pinfold_proto::connector::{IncompleteCall, IncompleteCopy, IncompleteReply, StatusCursor};
use pinfold_proto::ids::CidBytes;

use super::running::Attempt;
use super::{PAGE, Tracker};
use crate::error::Result;
use crate::tracker::plan::copy::{self, Condition};
use crate::tracker::store::IncompleteRow;

/// Maximum time that the list waits for the tracker to catch up.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum length of the list. It fits into one message even if all CIDs have the maximum length.
const MAX_COPIES: usize = 30_000;

impl Tracker {
    pub async fn incomplete(&self, call: IncompleteCall) -> Result<IncompleteReply> {
        let catching_up = tokio::time::timeout(CATCH_UP_DEADLINE, self.wait_for_index(call.min_index));
        let (_, is_marked) = tokio::join!(catching_up, self.mark_recorded_damage());
        let limit = if call.limit == 0 { MAX_COPIES } else { MAX_COPIES.min(call.limit as usize) };

        // The writer publishes the rows, then their changes, and then the position. They are read in the opposite
        // order.
        let position = *self.store.position().borrow();
        let changes = self.store.status_changes();
        let latest = StatusCursor { run: changes.run(), change: *changes.latest().borrow() };
        let mut reply = IncompleteReply::default();
        let rows = match call.cursor.and_then(|known| self.changed_between(known, latest, limit)) {
            Some(cids) => {
                reply.only_changes = true;
                self.read_changed(&cids, &mut reply.ended).await?
            }
            None => self.store.incomplete(limit).await?,
        };

        let is_whole = reply.only_changes || rows.len() < limit;
        reply.cursor = is_whole.then_some(latest);
        reply.index = (is_whole && is_marked).then_some(position);
        reply.more = reply.index.is_none_or(|index| index < call.min_index);
        reply.node_down = !self.health.is_up();
        let running = self.queue.running().get(rows.iter().map(|row| &row.cid));
        reply.copies = rows.into_iter().zip(running).map(|(row, attempt)| describe(row, attempt)).collect();
        Ok(reply)
    }

    /// The CIDs whose entries may have changed. `None` if they are not known, or if the whole list is shorter.
    fn changed_between(&self, known: StatusCursor, latest: StatusCursor, limit: usize) -> Option<Vec<CidBytes>> {
        let length = self.count_incomplete();
        if known.run != latest.run || length >= limit {
            return None;
        }
        let (mut cids, reached) = self.store.status_changes().since(known.change, length)?;
        if reached < latest.change {
            return None;
        }
        // The progress of an attempt is not recorded as a change.
        cids.extend(self.queue.running().cids());
        cids.sort_unstable();
        cids.dedup();
        Some(cids)
    }

    fn count_incomplete(&self) -> usize {
        let statuses = [TrackerStatus::PinQueued, TrackerStatus::PinError, TrackerStatus::UnexpectedlyUnpinned];
        statuses.iter().map(|status| self.store.counts().of(*status) as usize).sum()
    }

    /// Returns the incomplete copies among `cids`, and adds the other CIDs to `ended`.
    async fn read_changed(&self, cids: &[CidBytes], ended: &mut Vec<Vec<u8>>) -> Result<Vec<IncompleteRow>> {
        let mut rows = Vec::new();
        for page in cids.chunks(PAGE) {
            let items = self.store.get(page).await?;
            for cid in page {
                match items.get(cid).and_then(IncompleteRow::of) {
                    Some(row) => rows.push(row),
                    None => ended.push(cid.to_vec()),
                }
            }
        }
        Ok(rows)
    }
}

fn describe(row: IncompleteRow, attempt: Option<Attempt>) -> IncompleteCopy {
    let running_blocks = attempt.map_or(0, |attempt| attempt.fetched.blocks);
    let state = match copy::condition(row.attempts, row.reason) {
        Condition::Damaged => State::Damaged,
        Condition::Failed if running_blocks <= row.blocks => State::Failed,
        Condition::Failed | Condition::Pending => State::Pending,
    };
    let activity = match attempt {
        Some(_) => Activity::Running,
        None if row.is_scheduled => Activity::Waiting,
        None => Activity::GivenUp,
    };
    IncompleteCopy {
        cid: row.cid.into(),
        state: state.into(),
        stuck: copy::is_stuck(row.attempts, row.reason),
        bytes: row.bytes,
        running_blocks: Some(running_blocks),
        activity: activity.into(),
    }
}
