//! Tells the announcer which pins this peer announces. Changed rows of the tracker's table are passed on at once. The
//! whole table is compared at the start, and whenever the peers that can announce have changed.

use std::time::Duration;

use ipfs_network::announce::Announcer;
use pinfold_common::ids::cid_from_bytes;
use pinfold_proto::ids::CidBytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::choice::Candidates;
use super::members::Members;
use super::pacing::Pacing;
use crate::error::Result;
use crate::tracker::PAGE;
use crate::tracker::plan::item::Item;
use crate::tracker::store::Store;

/// Time for which changes are collected.
const GATHER_TIME: Duration = Duration::from_millis(100);

/// Interval at which pins that wait for their announcement are considered again.
const PACING_PAUSE: Duration = Duration::from_secs(1);

const ERROR_PAUSE: Duration = Duration::from_secs(10);

/// How far a comparison is. Each list is read after a CID.
enum Comparison {
    Table(Vec<u8>),
    Announced(Vec<u8>),
    Done,
}

pub struct Duties {
    pub store: Store,
    pub announcer: Announcer,
    pub members: watch::Receiver<Members>,
}

impl Duties {
    pub async fn run(mut self) {
        loop {
            let candidates = match self.members.wait_for(|members| members.candidates.is_some()).await {
                Ok(members) => members.candidates.clone(),
                Err(_) => return,
            };
            let mut members = self.members.clone();
            let current = candidates.clone().unwrap_or_default();
            let candidates_changed = async {
                let _ = members.wait_for(|members| members.candidates != candidates).await;
            };
            tokio::select! {
                () = candidates_changed => {}
                Err(error) = self.follow(&current) => {
                    tracing::warn!(%error, "cannot update the list of pins that this peer announces");
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Ends only with an error.
    async fn follow(&self, candidates: &Candidates) -> Result<()> {
        let changes = self.store.row_changes();
        let mut latest = changes.latest();
        let mut seen = *latest.borrow();
        let mut comparison = Comparison::Table(Vec::new());
        // Whether changes were missed since the comparison began.
        let mut has_gap = false;
        let mut pacing = Pacing::default();
        loop {
            match changes.since(seen, PAGE) {
                Some((cids, next)) => {
                    self.pass_on(candidates, &cids, &mut pacing).await?;
                    seen = next;
                }
                None => {
                    seen = *latest.borrow();
                    has_gap = true;
                }
            }

            comparison = match comparison {
                Comparison::Table(after) => {
                    let items = self.store.page(CidBytes::of(&after), 0, PAGE).await?;
                    self.set(candidates, items.iter().map(|item| (&*item.cid, Some(item))), false).await?;
                    items.last().map_or(Comparison::Announced(Vec::new()), |last| Comparison::Table(last.cid.to_vec()))
                }
                Comparison::Announced(after) => {
                    let mut cids = self.announcer.pins_after(&after, PAGE as u32).await?;
                    self.update(candidates, &cids).await?;
                    cids.pop().map_or(Comparison::Done, Comparison::Announced)
                }
                Comparison::Done if has_gap => {
                    has_gap = false;
                    Comparison::Table(Vec::new())
                }
                Comparison::Done => {
                    if *latest.borrow_and_update() == seen {
                        // This never fails, because the store owns the sender.
                        let _ = timeout(if pacing.is_idle() { Duration::MAX } else { PACING_PAUSE }, latest.changed())
                            .await;
                        sleep(GATHER_TIME).await;
                    }
                    Comparison::Done
                }
            };
        }
    }

    async fn pass_on(&self, candidates: &Candidates, changed: &[CidBytes], pacing: &mut Pacing) -> Result<()> {
        let mut cids = pacing.take_waiting();
        cids.extend_from_slice(changed);
        let items = self.store.get(&cids).await?;
        let now = Instant::now();
        let announced = |cid| items.get(cid).filter(|item| candidates.announces(item) && item.public_mode().is_some());
        for cid in cids.iter().filter(|cid| announced(*cid).is_none()) {
            pacing.note_gone(cid);
        }
        let due: Vec<_> =
            cids.iter().filter(|cid| announced(*cid).is_none_or(|item| pacing.admit(item, now))).collect();
        self.set(candidates, due.into_iter().map(|cid| (&**cid, items.get(cid))), true).await
    }

    async fn update(&self, candidates: &Candidates, cids: &[Vec<u8>]) -> Result<()> {
        let items = self.store.get(CidBytes::of_list(cids)).await?;
        self.set(candidates, cids.iter().map(|cid| (cid, items.get(CidBytes::of(cid)))), false).await
    }

    async fn set(
        &self,
        candidates: &Candidates,
        rows: impl Iterator<Item = (&Vec<u8>, Option<&Item>)>,
        have_changed: bool,
    ) -> Result<()> {
        let mode = |item: Option<&Item>| item.filter(|item| candidates.announces(item)).and_then(Item::public_mode);
        let pins: Vec<_> = rows.filter_map(|(cid, item)| Some((cid_from_bytes(cid).ok()?, mode(item)))).collect();
        Ok(self.announcer.set(&pins, have_changed).await?)
    }
}
