//! Frees space. This module tells a garbage collection what the cluster needs besides the IPFS node's own pins and holds:
//! the leases of Kubo, the pins that this peer has not finished, the copies that wait for approval, which the node may
//! have forgotten, and the pins that no peer has finished. A block passes from a hold to the tracker's table, and from
//! there to a pin of the node. A collection reads these three in the same order, so it cannot miss the block.
//!
//! `reclaim.rs` decides when the embedded node collects by itself, and `purges/` deletes purged pins.

pub mod purges;
pub mod reclaim;
pub mod remainders;
pub mod single_blocks;
mod unstored;

use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ipfs_node::{Goal, Keep, Keeps, Rescued};
use pinfold_common::Error;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::Channels;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::ids::CidBytes;
use tonic::transport::Channel;

use self::unstored::UnstoredPins;
use crate::error::{ConnectorError, Result};
use crate::holds::Holds;
use crate::node::{GcEvents, NodeError, PinState};
use crate::tracker::currency::log_name;
use crate::tracker::pinned_holds::end_pinned;
use crate::tracker::plan::item::{HoldReason, Item, UNFINISHED};
use crate::tracker::store::Store;
use crate::tracker::{PAGE, Tracker};

const COMPARE_DEADLINE: Duration = Duration::from_secs(3);

/// The rows of the tracker's table whose blocks must stay.
const KEPT_ROWS: [Rows; 4] = [
    Rows::Unfinished,
    Rows::Held(HoldReason::Comparing),
    Rows::Held(HoldReason::Guarded),
    Rows::Held(HoldReason::Adopted),
];

#[derive(Clone, Copy)]
enum Rows {
    Unfinished,
    Held(HoldReason),
}

impl Rows {
    async fn page(self, store: &Store, after: &CidBytes) -> Result<Vec<Item>> {
        match self {
            Rows::Unfinished => store.page(after, UNFINISHED, PAGE).await,
            Rows::Held(reason) => store.held(reason, after, PAGE).await,
        }
    }
}

#[derive(Clone)]
pub struct Collector {
    pub tracker: Tracker,
    pub holds: Holds,
    channels: Channels,
    peers: PeersHandle,
    unstored: UnstoredPins,
}

/// Who wants a collection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Operator,
    Automatic,
}

/// An upload may have become a kept one on another peer, which only the leader knows.
const NOT_ASKED: &str = "spared some uploads without a pin, because the leader could not be asked about them";

impl Collector {
    pub fn new(tracker: Tracker, holds: Holds, channels: Channels, peers: PeersHandle) -> Collector {
        Collector { tracker, holds, channels, peers, unstored: UnstoredPins::default() }
    }

    /// Starts a garbage collection. It needs no leader, so that it can free a disk on which consensus-svc has failed.
    /// Also returns a note about the kept uploads that stay, which is usually empty.
    pub async fn collect(&self) -> Result<(String, GcEvents)> {
        self.compare_holds().await;
        let Some(node) = self.tracker.node.embedded() else {
            let note = if self.holds.end_kept_leases().await.is_ok() { "" } else { NOT_ASKED };
            return Ok((note.to_owned(), self.tracker.node.gc(self.keep_for_operator().await?.roots)));
        };
        self.keep_for_operator().await?;
        if node.store().keeps_inherited().await.map_err(NodeError::from)? {
            let why = "gc: removed nothing, because the garbage may be the only copy of an earlier peer's content; if nobody \
                needs that, run `ctl disks drop-inherited` on this peer";
            return Err(Error::rejected(why).into());
        }
        // On a full disk, the collection must free some space first.
        let (note, failure) = match self.release_kept().await {
            Ok(note) => (note, None),
            Err(error) => {
                let why = format!("the uploads without a pin stay until the next collection: {error}");
                (String::new(), Some(NodeError::Other(why)))
            }
        };
        let collector = self.clone();
        let keeps = keeps(move || {
            let collector = collector.clone();
            async move { collector.keep_for_operator().await }
        });
        self.compare_holds().await;
        Ok((note, node.collect(keeps, Goal::Everything).chain(stream::iter(failure.map(Err))).boxed()))
    }

    /// Goes on in the background if it takes long, as it does without a leader.
    pub async fn compare_holds(&self) {
        let holds = self.holds.clone();
        let _ = tokio::time::timeout(COMPARE_DEADLINE, tokio::spawn(async move { holds.compare_now().await })).await;
    }

    /// Uses the latest pinset that is available. Fails only if the tracker has not read a restored or imported one yet.
    async fn keep_for_operator(&self) -> Result<Keep> {
        if !self.tracker.catch_up().await
            && let Some(latest) = self.tracker.latest(Consistency::Local).await
            && self.tracker.store.cursor().is_some_and(|own| log_name(&own) != log_name(&latest))
        {
            let why = "gc: stopped, because this peer is still reading the restored pinset; try again later";
            return Err(Error::unavailable(why).into());
        }
        self.keep_for(Occasion::Operator).await
    }

    /// Returns what an automatic collection must keep.
    pub async fn keep(&self) -> Result<Keep> {
        self.keep_for(Occasion::Automatic).await
    }

    async fn keep_for(&self, occasion: Occasion) -> Result<Keep> {
        let store = self.tracker.store.clone();
        if let Some(failure) = self.tracker.health.current().disk_failure {
            return Err(Error::unavailable(format!("gc: removed nothing, because {failure}")).into());
        }
        if store.cursor().is_none() {
            let why = "gc: removed nothing, because this peer has not received the pinset yet; try again later";
            return Err(Error::unavailable(why).into());
        }
        let rescued = self.fate_of_rescued().await?;
        // On a full disk, these holds stay until the collection has freed some space.
        let _ = end_pinned(&self.holds.table, &store).await;

        let mut first: Vec<_> = self.holds.table.leases.all().into_iter().flat_map(|(_, roots)| roots).collect();
        // A pin that exceeds a quota must not keep any amount of garbage for good.
        let is_operator = occasion == Occasion::Operator;
        let unstored = self.unstored.list(&self.tracker, !is_operator).await?;
        first.extend(
            unstored.iter().filter(|pin| pin.is_remote && (is_operator || !pin.is_metered)).map(|pin| pin.root),
        );
        let first = stream::iter(CidBytes::from_parsed(&first)).map(Ok);
        let pages = stream::iter(KEPT_ROWS).flat_map(move |rows| {
            stream::try_unfold((store.clone(), CidBytes::default()), move |(store, after)| async move {
                let items = rows.page(&store, &after).await?;
                let Some(last) = items.last().map(|item| item.cid.clone()) else { return Result::<_>::Ok(None) };
                let cids = items.into_iter().filter(|item| !item.is_over_quota()).map(|item| item.cid);
                Ok(Some((stream::iter(cids).map(Ok), (store, last))))
            })
        });
        let roots = first.chain(pages.try_flatten()).map(|cid: Result<CidBytes>| {
            let cid = cid.and_then(|bytes| Ok(cid_from_bytes(&bytes)?));
            cid.map_err(|error| NodeError::Other(format!("cannot list the unfinished pins: {error}")))
        });
        Ok(Keep { roots: roots.boxed(), rescued })
    }

    /// After a rebuild, the node knows neither its pins nor the blocks below a lost one. What it has found is certainly
    /// garbage only when all pins are back.
    async fn fate_of_rescued(&self) -> Result<Rescued> {
        let store = &self.tracker.store;
        if store.has_damaged().await? {
            return Ok(Rescued::Keep);
        }
        let Some(node) = self.tracker.node.embedded() else { return Ok(Rescued::Expire) };
        if !node.has_rescued().await? || !self.holds.are_restored().await? || !self.tracker.catch_up().await {
            return Ok(Rescued::Expire);
        }

        let mut after = CidBytes::default();
        loop {
            let items = store.page(&after, UNFINISHED | TrackerStatus::Pinned.bit(), PAGE).await?;
            let Some(last) = items.last() else { break };
            after.clone_from(&last.cid);
            for item in &items {
                if node.pin_state(&cid_from_bytes(&item.cid)?).await? == PinState::NotPinned {
                    return Ok(Rescued::Expire);
                }
            }
        }
        for rows in KEPT_ROWS {
            if !rows.page(store, CidBytes::EMPTY).await?.is_empty() {
                return Ok(Rescued::Expire);
            }
        }
        Ok(Rescued::Release)
    }

    pub fn pinset(&self) -> PinsClient<Channel> {
        PinsClient::new(self.tracker.consensus.clone())
    }
}

/// Answers each question of a collection with the result of `keep`.
pub fn keeps<F>(keep: impl FnMut() -> F + Send + 'static) -> Keeps
where
    F: Future<Output = Result<Keep>> + Send + 'static,
{
    let refused = |error: ConnectorError| NodeError::Refused(error.to_string());
    stream::repeat_with(keep).then(|keep| keep).map_err(refused).boxed()
}
