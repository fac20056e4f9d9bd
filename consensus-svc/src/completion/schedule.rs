//! Chooses the pins of each round. The work follows the changes, and not the size of the pinset.

use std::time::Duration;

use pinfold_common::Result;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use tokio::time::Instant;

use super::index::Index;
use super::{PAGE, Round, is_unfinished};
use crate::cluster::changes;
use crate::cluster::{Cluster, unreadable};
use crate::pinset::Change;

/// Time that a round spends on each kind of work that can wait, so that client requests are not delayed.
const TIME_FOR_BACKLOG: Duration = Duration::from_millis(200);

/// What the leader remembers during one term.
pub struct Schedule {
    pub term: u64,
    unfinished: Index,
    /// The log index up to which `unfinished` has the changes.
    followed: u64,
    /// While the whole pinset is being read: the CID after which to go on.
    scanned: Option<Vec<u8>>,
}

impl Schedule {
    pub fn new(cluster: &Cluster, term: u64) -> Schedule {
        Schedule {
            term,
            unfinished: Index::default(),
            followed: cluster.state.applied_index(),
            scanned: Some(Vec::new()),
        }
    }

    pub async fn run(&mut self, round: &mut Round<'_>) -> Result<()> {
        self.follow_changes(round.cluster).await?;
        let newest = self.read(round.cluster, &self.unfinished.newest(PAGE)).await?;
        round.finish(newest).await?;

        let started = Instant::now();
        while started.elapsed() < TIME_FOR_BACKLOG {
            let cids = self.unfinished.next_older(PAGE);
            if cids.is_empty() {
                break;
            }
            round.finish(self.read(round.cluster, &cids).await?).await?;
        }

        if self.scanned.is_none() && std::mem::take(&mut self.unfinished.has_dropped) {
            self.scanned = Some(Vec::new());
        }
        let started = Instant::now();
        while let Some(after) = self.scanned.as_ref().filter(|_| started.elapsed() < TIME_FOR_BACKLOG) {
            let chunk = round.cluster.state.list(after, PAGE, &[]).await.map_err(unreadable)?;
            let mut pins = changes::decode(&chunk).map_err(unreadable)?;
            self.scanned = chunk.next;
            pins.retain(|pin| self.note(pin));
            round.finish(pins).await?;
        }
        Ok(())
    }

    async fn follow_changes(&mut self, cluster: &Cluster) -> Result<()> {
        let (state, log) = (&cluster.state, &cluster.raft.stores().log);
        let applied = state.applied_index();
        while self.followed < applied {
            if let Some((changes, to)) = state.recent().since(self.followed, PAGE) {
                for change in changes {
                    match change {
                        Change::Put { pin, .. } => drop(self.note(&pin)),
                        Change::Removed { cid, .. } => self.unfinished.remove(&cid),
                    }
                }
                self.followed = to;
                tokio::task::yield_now().await;
            } else if let Some((cids, to)) =
                changes::changed_between(log, self.followed, applied).await.map_err(unreadable)?
            {
                self.read(cluster, CidBytes::of_list(&cids)).await?;
                self.followed = to;
            } else {
                self.followed = applied;
                self.unfinished.has_dropped = true;
            }
        }
        Ok(())
    }

    /// Returns those of the pins that are unfinished.
    async fn read(&mut self, cluster: &Cluster, cids: &[CidBytes]) -> Result<Vec<Pin>> {
        if cids.is_empty() {
            return Ok(Vec::new());
        }
        let pins = cluster.state.get_many(cids).await.map_err(unreadable)?;
        cids.iter().filter(|cid| !pins.contains_key(*cid)).for_each(|cid| self.unfinished.remove(cid));
        Ok(pins.into_values().filter(|pin| self.note(pin)).collect())
    }

    /// Returns whether the pin is unfinished.
    fn note(&mut self, pin: &Pin) -> bool {
        let is_unfinished = is_unfinished(pin);
        if is_unfinished {
            self.unfinished.insert(pin.cid(), pin.revision);
        } else {
            self.unfinished.remove(pin.cid());
        }
        is_unfinished
    }
}
