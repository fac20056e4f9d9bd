//! The batches of an upload from their thread to the peer. Those that were sent last stay in memory, because they may be
//! lost with the connection.

use std::collections::VecDeque;

use super::build::Built;
use super::outbox::Batch;
use super::steps::{Step, Steps};
use crate::failure::Outcome;

/// Size of the batches that wait to be offered or sent.
const WAITING_BYTES: usize = 24 * 1024 * 1024;
/// Size of the sent batches that are kept. It exceeds all buffers between this program and the disks of the peers.
const KEPT_BYTES: usize = 80 * 1024 * 1024;

pub struct Backlog<'a> {
    steps: Steps<'a>,
    /// `None` until all batches have been built.
    pub built: Option<Built>,
    sent: VecDeque<Batch>,
    sent_bytes: usize,
    pub waiting: VecDeque<Batch>,
    waiting_bytes: usize,
    /// Number of batches that are no longer kept.
    forgotten: u64,
}

impl<'a> Backlog<'a> {
    pub fn new(steps: Steps<'a>) -> Backlog<'a> {
        Backlog {
            steps,
            built: None,
            sent: VecDeque::new(),
            sent_bytes: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            forgotten: 0,
        }
    }

    pub fn has_room(&self) -> bool {
        self.built.is_none() && self.waiting_bytes < WAITING_BYTES
    }

    /// Waits for the next batch, or for the end of the content. May be cancelled.
    pub async fn fill(&mut self) -> Outcome {
        match self.steps.next().await? {
            Step::Batch(batch) => {
                self.waiting_bytes += batch.memory_bytes;
                self.waiting.push_back(batch);
            }
            Step::Done(built) => self.built = Some(built),
        }
        Ok(())
    }

    /// The number of batches before the first waiting one.
    pub fn position(&self) -> u64 {
        self.forgotten + self.sent.len() as u64
    }

    /// Takes the first waiting batch for sending.
    pub fn advance(&mut self) -> Option<&mut Batch> {
        while self.sent_bytes > KEPT_BYTES
            && let Some(oldest) = self.sent.pop_front()
        {
            self.sent_bytes -= oldest.memory_bytes;
            self.forgotten += 1;
        }
        let batch = self.waiting.pop_front()?;
        self.waiting_bytes -= batch.memory_bytes;
        self.sent_bytes += batch.memory_bytes;
        self.sent.push_back(batch);
        self.sent.back_mut()
    }

    /// Lets the kept batches wait again. Returns whether they begin with the first one.
    pub fn rewind(&mut self) -> bool {
        self.sent.append(&mut self.waiting);
        self.waiting = std::mem::take(&mut self.sent);
        self.waiting_bytes += std::mem::take(&mut self.sent_bytes);
        self.forgotten == 0
    }
}
