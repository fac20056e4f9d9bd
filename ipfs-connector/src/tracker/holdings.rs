//! Tells other peers which copies this peer really has. They delete their own copies because of these answers.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use pinfold_common::ids::cid_from_bytes;
use pinfold_proto::connector::Held;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::ids::CidBytes;

use super::queue::update_rows;
use super::{ASK_DEADLINE, Tracker};
use crate::error::Result;
use crate::node::PinState;
use crate::tracker::plan::copy::{self, Condition};
use crate::tracker::plan::item::{Item, Operation};
use crate::tracker::plan::operation::{self, Outcome};
use crate::tracker::store::RowUpdate;

/// Maximum number of concurrent requests to the IPFS node.
pub const PARALLEL: usize = 16;
/// Maximum time that an answer waits for copies that are being hashed.
const HASH_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum time that an answer waits until known damage is in the table.
const MARK_DEADLINE: Duration = Duration::from_secs(1);

impl Tracker {
    /// Answers for each pin whether this peer has it, in order.
    pub async fn holdings(&self, asked: &[Held]) -> Result<Vec<Answer>> {
        if !self.mark_recorded_damage().await {
            return Ok(vec![Answer::Unknown; asked.len()]);
        }
        let mut answers = self.answer_all(asked).await?;
        let open: Vec<usize> = (0..asked.len()).filter(|at| answers[*at] == Answer::Verifying).collect();
        if open.is_empty() {
            return Ok(answers);
        }
        // Small copies are hashed quickly, so the caller need not ask again.
        let again: Vec<Held> = open.iter().map(|at| asked[*at].clone()).collect();
        let cids: Vec<CidBytes> = again.iter().map(|held| held.cid().clone()).collect();
        self.verifier.wait_for(&cids, HASH_DEADLINE).await;
        for (at, answer) in open.into_iter().zip(self.answer_all(&again).await?) {
            answers[at] = answer;
        }
        Ok(answers)
    }

    async fn answer_all(&self, asked: &[Held]) -> Result<Vec<Answer>> {
        let cids: Vec<CidBytes> = asked.iter().map(|held| held.cid().clone()).collect();
        let items = self.store.get(&cids).await?;
        let answers: Vec<_> = asked.iter().map(|held| self.holds(items.get(held.cid()), held)).collect();
        Ok(stream::iter(answers).buffered(PARALLEL).collect().await)
    }

    /// Whether this peer's IPFS node has the pin. The answer is `Unknown` if the table has not reached the revision yet.
    async fn holds(&self, item: Option<&Item>, asked: &Held) -> Answer {
        let position = *self.store.position().borrow();
        let Some(item) = item else {
            // A CID without a row is no longer in the pinset if the table has reached the revision.
            return if position >= asked.revision { Answer::No } else { Answer::Unknown };
        };
        if item.revision < asked.revision {
            return Answer::Unknown;
        }
        if item.is_damaged() {
            return Answer::Unfinished;
        }
        if !item.is_complete() {
            // Uploaded content is on the node before the tracker pins it.
            let may_have_blocks = item.pending == Some(Operation::Pin)
                && copy::condition(item.attempts, item.reason) != Condition::Failed;
            return if may_have_blocks && !self.lacks_root(&item.cid).await { Answer::Unfinished } else { Answer::No };
        }
        if !self.has_its_disks(item).await {
            return Answer::Unknown;
        }
        if asked.hashed_since > 0 && !self.queue.hashed().is_since(&item.cid, asked.hashed_since) {
            if position.max(item.revision) >= asked.hashed_since {
                self.verifier.request(&item.cid);
            }
            return Answer::Verifying;
        }
        match self.node_state(item).await {
            None => Answer::Unknown,
            Some(state) if state.covers(item.mode) => Answer::Held,
            Some(PinState::NotPinned | PinState::Direct | PinState::Recursive) => {
                let lost = operation::apply_outcome(item, Outcome::Lost, &self.store.rules(), 0.0);
                let update = vec![RowUpdate::new(item, lost)];
                if let Err(error) = update_rows(&self.store, &self.queue, update).await {
                    tracing::warn!(%error, "failed to record that the node lost a pin; the next check will retry");
                }
                Answer::Unknown
            }
        }
    }

    /// The table hears of a lost disk only when the index has marked its blocks.
    async fn has_its_disks(&self, item: &Item) -> bool {
        let Some(node) = self.node.embedded().filter(|node| node.store().has_lost_disk()) else { return true };
        let Ok(cid) = cid_from_bytes(&item.cid) else { return false };
        matches!(tokio::time::timeout(MARK_DEADLINE, node.store().is_whole(&cid)).await, Ok(Ok(true)))
    }

    /// Whether this peer has nothing of a pin. A copy whose root block is lost may still have all the others.
    pub async fn lacks(&self, cid: &CidBytes) -> bool {
        let Ok(rows) = self.store.get(std::slice::from_ref(cid)).await else { return false };
        let has_had_copy = rows.get(cid).is_some_and(|item| item.is_complete() || item.is_damaged());
        !has_had_copy && self.lacks_root(cid).await
    }

    /// Makes the copies stop counting in which the embedded node knows of damage, whatever the table remembers. Returns
    /// whether it has succeeded in time.
    pub(super) async fn mark_recorded_damage(&self) -> bool {
        let Some(node) = self.node.embedded() else { return true };
        let marking = async { self.verifier.mark_all_damaged(&node.recorded_damaged_pins().await?).await };
        matches!(tokio::time::timeout(MARK_DEADLINE, marking).await, Ok(Ok(())))
    }

    /// Whether the root block is missing on the node. Returns false if the node does not answer.
    async fn lacks_root(&self, cid: &CidBytes) -> bool {
        let Ok(cid) = cid_from_bytes(cid) else { return false };
        let asked = tokio::time::timeout(ASK_DEADLINE, self.node.get_block_local(&cid));
        matches!(asked.await, Ok(Ok(None)))
    }
}
