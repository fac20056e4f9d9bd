//! Finds pins that need more copies, and pins that must move away from a peer. Pins with the fewest copies on available
//! peers come first. A scan reads only the pins that are allocated to unavailable peers, one page at a time.
//!
//! A scan has several passes. The first pass, the survey, only counts the pins and their copies on available peers. The
//! second pass returns the pins without such a copy, the next one those with one copy, and so on. The last pass returns
//! pins that have enough copies but must leave a peer.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use pinfold_proto::types;

use super::plan::Holders;
use super::plan::moves::{Need, is_lost, need};
use super::walk::{PinWalk, Relation};
use crate::store::{self, State};

/// Maximum number of pages to read in one step, so that the caller can react to changes between two steps.
const PAGES_PER_STEP: usize = 10;
/// If some pins could not be moved, the next scan begins after this pause. After a slow survey, the pause is longer:
/// `PAUSE_FACTOR` times the duration of the survey.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 20;
/// Maximum time between two scans.
const MAX_PAUSE: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Survey,
    Refill { live: usize },
    Vacate,
    Done,
}

#[derive(Debug)]
pub(super) struct Scan {
    pub holders: Holders,
    lineage: u64,
    pass: Pass,
    /// The pins of unavailable peers.
    walk: PinWalk,
    /// Pins that the caller has not taken yet.
    found: VecDeque<types::Pin>,
    /// The different numbers of available copies that the survey has found. There is one pass for each.
    live_counts: BTreeSet<usize>,
    /// Whether there are pins that have enough copies but must leave a peer.
    vacates: bool,
    /// Number of pins with too few allocations on available peers, and how many of them have none.
    pub under_replicated: u64,
    pub lost: u64,
    started: Instant,
    /// Duration of the survey, which shows how long it takes to read all pins. Later passes take longer, because they
    /// wait for the rate limit.
    cost: Duration,
    ended: Option<Instant>,
    /// Whether a pin that this scan found could not be moved.
    pub is_incomplete: bool,
}

impl Scan {
    pub async fn begin(state: &State, holders: Holders, lineage: u64) -> store::Result<Scan> {
        let named = state.holders().await?;
        let not_live = named.into_iter().filter(|peer| !holders.state_of(peer).counts());
        let walk = PinWalk::new(not_live, Relation::Allocated);
        Ok(Scan {
            holders,
            lineage,
            pass: Pass::Survey,
            walk,
            found: VecDeque::new(),
            live_counts: BTreeSet::new(),
            vacates: false,
            under_replicated: 0,
            lost: 0,
            started: Instant::now(),
            cost: Duration::ZERO,
            ended: None,
            is_incomplete: false,
        })
    }

    /// Whether a new scan is due, because the members or their states have changed, or because the pause is over.
    pub fn is_outdated(&self, holders: &Holders, lineage: u64) -> bool {
        if self.holders != *holders || self.lineage != lineage {
            return true;
        }
        let Some(ended) = self.ended else { return false };
        let pause = PAUSE.max(self.cost * PAUSE_FACTOR).min(MAX_PAUSE);
        let pause = if self.is_incomplete { pause } else { MAX_PAUSE };
        ended.elapsed() >= pause
    }

    pub fn is_surveying(&self) -> bool {
        self.pass == Pass::Survey
    }

    pub fn is_done(&self) -> bool {
        self.pass == Pass::Done && self.found.is_empty()
    }

    /// Carries out one step of the scan. The step ends early when `wanted` pins are found, or when the survey or the
    /// whole scan is complete.
    pub async fn advance(&mut self, state: &State, wanted: usize) -> store::Result<()> {
        for _ in 0..PAGES_PER_STEP {
            let was_surveying = self.is_surveying();
            if self.pass == Pass::Done || self.found.len() >= wanted.max(1) {
                return Ok(());
            }
            match self.walk.next(state).await? {
                Some(pins) => pins.into_iter().for_each(|pin| self.examine(pin)),
                None => {
                    self.next_pass();
                    if was_surveying {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Counts the pin or adds it to `found`, depending on the pass.
    fn examine(&mut self, pin: types::Pin) {
        let needed = need(&pin, &self.holders);
        match (self.pass, needed) {
            (Pass::Survey, Need::Refill { live }) => {
                self.under_replicated += 1;
                self.lost += u64::from(is_lost(&pin, &self.holders));
                self.live_counts.insert(live);
            }
            (Pass::Survey, Need::Vacate) => self.vacates = true,
            (Pass::Refill { live: wanted }, Need::Refill { live }) if live == wanted => self.found.push_back(pin),
            (Pass::Vacate, Need::Vacate) => self.found.push_back(pin),
            (Pass::Survey | Pass::Refill { .. } | Pass::Vacate | Pass::Done, _) => {}
        }
    }

    fn next_pass(&mut self) {
        if self.pass == Pass::Survey {
            self.cost = self.started.elapsed();
        }
        let live = match self.pass {
            Pass::Survey => self.live_counts.first().copied(),
            Pass::Refill { live } => self.live_counts.range(live + 1..).next().copied(),
            Pass::Vacate | Pass::Done => None,
        };
        self.pass = match (live, self.pass) {
            (Some(live), _) => Pass::Refill { live },
            (None, Pass::Survey | Pass::Refill { .. }) if self.vacates => Pass::Vacate,
            (None, _) => Pass::Done,
        };
        self.walk.restart();
        if self.pass == Pass::Done {
            self.ended = Some(Instant::now());
        }
    }

    /// Takes at most `max` of the pins that were found.
    pub fn take(&mut self, max: usize) -> Vec<types::Pin> {
        let count = self.found.len().min(max);
        self.found.drain(..count).collect()
    }

    /// Puts back pins that could not be moved, so that they are tried first next time.
    pub fn put_back(&mut self, pins: Vec<types::Pin>) {
        for pin in pins.into_iter().rev() {
            self.found.push_front(pin);
        }
    }
}
