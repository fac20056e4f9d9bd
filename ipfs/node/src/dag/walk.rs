//! Visits every block of a DAG once. Memory depends neither on the width of the DAG nor on its depth.

use std::collections::HashSet;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use ipfs_blockstore::stack::CidStack;
use ipfs_network::exchange::Want;
use ipfs_unixfs::{inline_data, is_leaf};
use pinfold_base::key_set::KeySet;
use pinfold_base::{Cid, PinMode};
use tokio::time::{Duration, Instant, timeout};

use super::{LocalBlocks, is_new};
use crate::{Check, Findings, MissingBlock, NodeError, Result};

/// Maximum number of parallel visits. Most of them wait for the disk, where they share a flush.
const RUNNING_VISITS: usize = 256;
/// Minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive failed fetches after which a repair only counts the missing blocks.
const MAX_FAILED_FETCHES: usize = 64;
/// Maximum number of missing blocks that a walk remembers.
const MAX_MISSING: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Fetch what is missing. Fail if a block cannot be fetched, or after `stall_timeout` without progress.
    Pin {
        stall_timeout: Duration,
    },
    Verify(Check),
}

/// What a visit has found.
enum Block {
    Present {
        bytes: u64,
    },
    Fetched {
        bytes: u64,
    },
    /// The data is part of the CID.
    Inline,
    Missing(MissingBlock),
}

/// The parts of a walk that its parallel visits need.
#[derive(Clone, Copy)]
struct Visitor<'a> {
    blocks: &'a dyn LocalBlocks,
    root: Cid,
    purpose: Purpose,
}

pub struct Walk<'a> {
    visitor: Visitor<'a>,
    seen: KeySet,
    pending: CidStack,
    findings: Findings,
    /// Some of the blocks that are missing.
    pub(super) missing: HashSet<Cid>,
    failed_fetches: usize,
    report: &'a (dyn Fn(&Findings) + Sync),
    last_report: Option<Instant>,
}

impl<'a> Walk<'a> {
    /// `report` receives the progress.
    pub fn new(
        blocks: &'a dyn LocalBlocks,
        root: Cid,
        purpose: Purpose,
        report: &'a (dyn Fn(&Findings) + Sync),
    ) -> Walk<'a> {
        Walk {
            visitor: Visitor { blocks, root, purpose },
            seen: KeySet::new(blocks.scratch()),
            pending: CidStack::new(blocks.scratch()),
            findings: Findings::default(),
            missing: HashSet::new(),
            failed_fetches: 0,
            report,
            last_report: None,
        }
    }

    pub async fn run(&mut self, mode: PinMode) -> Result<Findings> {
        let outcome = self.visit_all(mode).await;
        if outcome.is_err() && self.findings.progress.blocks > 0 {
            // The next attempt is scheduled by how far this one got.
            (self.report)(&self.findings);
        }
        outcome?;
        Ok(self.findings.clone())
    }

    async fn visit_all(&mut self, mode: PinMode) -> Result<()> {
        let visitor = self.visitor;
        self.pending.push(visitor.root).await?;
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < RUNNING_VISITS {
                let Some(cid) = self.pending.pop().await? else { break };
                running.push(visitor.visit(cid, mode, self.failed_fetches));
            }

            let visited = match visitor.purpose {
                Purpose::Pin { stall_timeout } => {
                    timeout(stall_timeout, running.next()).await.map_err(|_| self.stalled(stall_timeout))?
                }
                Purpose::Verify(_) => running.next().await,
            };
            let Some((block, links)) = visited.transpose()? else { return Ok(()) };
            self.count(block);
            if self.findings.missing > 0 && !visitor.fetches() {
                return Ok(());
            }

            // The first link is followed next, because a depth-first walk has fewer pending links.
            for cid in links.into_iter().rev() {
                if is_new(&mut self.seen, &cid)? {
                    self.pending.push(cid).await?;
                }
            }
        }
    }

    fn stalled(&self, after: Duration) -> NodeError {
        let progress = self.findings.progress;
        NodeError::Stalled(format!(
            "no progress for {after:?} after {} blocks and {} bytes",
            progress.blocks, progress.bytes
        ))
    }

    /// Updates the findings, and reports them at most once per [`PROGRESS_INTERVAL`].
    fn count(&mut self, block: Block) {
        match block {
            Block::Inline => return,
            Block::Present { bytes } => self.findings.progress.add_block(bytes),
            Block::Fetched { bytes } => {
                self.findings.progress.add_block(bytes);
                self.findings.repaired += 1;
                self.failed_fetches = 0;
            }
            Block::Missing(missing) => {
                self.findings.missing += 1;
                self.failed_fetches += 1;
                if self.missing.len() < MAX_MISSING {
                    self.missing.insert(missing.cid);
                }
                self.findings.first_missing.get_or_insert(missing);
            }
        }
        if self.last_report.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            self.last_report = Some(Instant::now());
            (self.report)(&self.findings);
        }
    }
}

impl Visitor<'_> {
    fn fetches(self) -> bool {
        match self.purpose {
            Purpose::Pin { .. } | Purpose::Verify(Check::Repair | Check::RepairAndName) => true,
            Purpose::Verify(Check::Presence | Check::Hashes) => false,
        }
    }

    /// Returns the state of a block, and the links to follow.
    async fn visit(self, cid: Cid, mode: PinMode, failed_fetches: usize) -> Result<(Block, Vec<Cid>)> {
        let has_links = mode == PinMode::Recursive && !is_leaf(&cid);
        if has_links {
            self.blocks.check_supported(&cid)?;
        }

        let missing = |why: String| Ok((Block::Missing(MissingBlock { cid, why }), Vec::new()));
        let is_presence_enough = !has_links && self.purpose == Purpose::Verify(Check::Presence);
        let (block, data) = if let Some(data) = inline_data(&cid) {
            (Block::Inline, Bytes::copy_from_slice(data))
        } else if is_presence_enough && self.blocks.contains(&cid).await? {
            (Block::Present { bytes: 0 }, Bytes::new())
        } else if let Some(bytes) = self.blocks.hashed_leaf(&cid).await? {
            return Ok((Block::Present { bytes }, Vec::new()));
        } else if let Some(data) = self.blocks.read(&cid).await? {
            (Block::Present { bytes: data.len() as u64 }, data)
        } else if !self.fetches() || failed_fetches >= MAX_FAILED_FETCHES {
            return missing(format!("block {cid} is missing or damaged"));
        } else {
            match (self.blocks.fetch(Want { cid, root: self.root }).await, self.purpose) {
                (Ok(data), _) => (Block::Fetched { bytes: data.len() as u64 }, data),
                (Err(error @ NodeError::Down(_)), _) | (Err(error), Purpose::Pin { .. }) => return Err(error),
                (Err(error), Purpose::Verify(_)) => return missing(error.to_string()),
            }
        };

        let links = if has_links { self.blocks.links(&cid, &data).await? } else { Vec::new() };
        Ok((block, links))
    }
}
