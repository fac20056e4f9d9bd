//! Tells the caller how an upload proceeds. What an attempt repeats is neither shown nor counted as present.

use std::sync::Arc;

use pinfold_proto::api;
use tokio::time::Instant;

use super::outbox::Batch;
use crate::failure::Outcome;
use crate::progress::{Activity, Progress};

pub type Show<'a> = &'a mut (dyn FnMut(&[api::Added]) -> Outcome + Send);

pub struct Tally<'a> {
    pub progress: Arc<dyn Progress>,
    show: Option<Show<'a>>,
    /// `None` until the peer has named them. Results wait for them.
    holders: Option<Vec<Vec<u8>>>,
    unshown: Vec<api::Added>,
    /// Number of batches that have been sent at least once.
    batches: u64,
    /// When the first failure since the last new batch happened.
    pub failing_since: Option<Instant>,
    pub read_bytes: u64,
    pub sent_bytes: u64,
    pub present_bytes: u64,
}

impl<'a> Tally<'a> {
    pub fn new(progress: Arc<dyn Progress>, show: Show<'a>) -> Tally<'a> {
        Tally { show: Some(show), ..Tally::without_results(progress) }
    }

    pub fn without_results(progress: Arc<dyn Progress>) -> Tally<'a> {
        Tally {
            progress,
            show: None,
            holders: None,
            unshown: Vec::new(),
            batches: 0,
            failing_since: None,
            read_bytes: 0,
            sent_bytes: 0,
            present_bytes: 0,
        }
    }

    pub fn set_holders(&mut self, holders: Vec<Vec<u8>>) -> Outcome {
        self.holders = Some(holders);
        self.show(Vec::new())
    }

    /// The following batches are not those that have been counted.
    pub fn begin_again(&mut self) {
        self.batches = 0;
        self.present_bytes = 0;
    }

    /// Counts the batch at this position, of which `sent_bytes` are sent.
    pub fn count(&mut self, position: u64, batch: &mut Batch, sent_bytes: u64) -> Outcome {
        self.sent_bytes += sent_bytes;
        self.read_bytes = batch.read_bytes;
        self.progress.set_position(batch.read_bytes);
        self.progress.set_activity(Activity::SendingBlocks(self.sent_bytes));
        if position < self.batches {
            return Ok(());
        }
        self.batches = position + 1;
        self.failing_since = None;
        self.present_bytes +=
            batch.blocks.iter().map(|block| block.data.len() as u64).sum::<u64>().saturating_sub(sent_bytes);
        self.show(std::mem::take(&mut batch.added))
    }

    pub fn show(&mut self, results: Vec<api::Added>) -> Outcome {
        let Some(show) = &mut self.show else { return Ok(()) };
        self.unshown.extend(results);
        let Some(holders) = self.holders.as_ref().filter(|_| !self.unshown.is_empty()) else { return Ok(()) };
        let mut results = std::mem::take(&mut self.unshown);
        results.iter_mut().for_each(|added| added.allocations.clone_from(holders));
        show(&results)
    }
}
