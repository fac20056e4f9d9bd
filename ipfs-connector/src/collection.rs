//! Tells a garbage collection what the cluster needs besides the IPFS node's own pins: the leases of uploads, the
//! pins that this peer has not finished, and the copies that wait for approval, which the node may have forgotten. A
//! block passes from a lease to the tracker's table, and from there to a pin of the node. A collection reads these three
//! in the same order, so it cannot miss the block.

use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use ipfs_node::{Goal, Keep, Keeps, Rescued};
use pinfold_common::Error;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Consistency, Cursor, PositionCall};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Reason;
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::error::{ConnectorError, Result};
use crate::leases::{Lease, Leases};
use crate::node::{DEFAULT_PROTECTION, GcEvents, NodeError, PinState};
use crate::reservations::Reservations;
use crate::tracker::plan::item::{HoldReason, Item, Operation};
use crate::tracker::store::Store;
use crate::tracker::{PAGE, Tracker};
use crate::unpinned::{Keeper, Review};

/// Interval at which leases are ended.
const TIDY_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for asking which log index is the latest.
const INDEX_DEADLINE: Duration = Duration::from_secs(3);
/// The statuses of pins that the node has not finished.
const UNFINISHED: u32 =
    TrackerStatus::PinQueued.bit() | TrackerStatus::PinError.bit() | TrackerStatus::UnexpectedlyUnpinned.bit();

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
    pub leases: Leases,
    pub reservations: Reservations,
    pub unpinned: Review,
    pub channels: Channels,
    /// Address (host:port) of this peer's consensus-svc.
    pub consensus: String,
}

impl Collector {
    /// Starts a garbage collection. It needs no leader, so that it can free a disk on which consensus-svc has failed.
    pub async fn collect(&self) -> Result<GcEvents> {
        self.check_reservations().await;
        let first = self.keep_for_operator().await?;
        let Some(node) = self.tracker.node.embedded() else { return Ok(self.tracker.node.gc(first.roots)) };
        // On a full disk, the collection must free some space first.
        let failure = self.release_unpinned(u64::MAX).await.err();
        let failure = failure.map(|error| {
            NodeError::Other(format!("the uploads without a pin stay until the next collection: {error}"))
        });
        let collector = self.clone();
        let keeps = keeps(move || {
            let collector = collector.clone();
            async move { collector.keep_for_operator().await }
        });
        Ok(node.collect(keeps, Goal::Everything).chain(stream::iter(failure.map(Err))).boxed())
    }

    /// Lets the oldest uploads without a pin become garbage, until they have this size.
    pub async fn release_unpinned(&self, bytes: u64) -> Result<()> {
        match Keeper::new(&self.tracker, &self.leases) {
            Some(keeper) => keeper.release_oldest(bytes, None).await,
            None => Ok(()),
        }
    }

    /// Uses the latest pinset that is available. Fails only if the tracker has not read a restored or imported one yet.
    async fn keep_for_operator(&self) -> Result<Keep> {
        if !self.catch_up().await
            && let Some(latest) = self.position(Consistency::Local).await
            && self.tracker.store.cursor().is_some_and(|own| log_name(&own) != log_name(&latest))
        {
            let why = "gc: stopped, because this peer is still reading the restored pinset; try again later";
            return Err(Error::unavailable(why).into());
        }
        self.keep().await
    }

    /// Returns what a collection must keep.
    pub async fn keep(&self) -> Result<Keep> {
        let store = self.tracker.store.clone();
        if store.cursor().is_none() {
            let why = "gc: removed nothing, because this peer has not received the pinset yet; try again later";
            return Err(Error::unavailable(why).into());
        }
        let rescued = self.fate_of_rescued().await?;
        self.end_pinned().await?;

        let leases = self.leases.clone();
        let leased = stream::once(async move { leases.select(|_| true) })
            .flat_map(stream::iter)
            .flat_map(|lease| stream::iter(CidBytes::of_list(&lease.roots).to_vec()))
            .map(Ok);
        let pages = stream::iter(KEPT_ROWS).flat_map(move |rows| {
            stream::try_unfold((store.clone(), CidBytes::default()), move |(store, after)| async move {
                let items = rows.page(&store, &after).await?;
                let Some(last) = items.last().map(|item| item.cid.clone()) else { return Result::<_>::Ok(None) };
                let cids = items.into_iter().filter(|item| !is_over_quota(item)).map(|item| item.cid);
                Ok(Some((stream::iter(cids).map(Ok), (store, last))))
            })
        });
        let roots = leased.chain(pages.try_flatten()).map(|cid: Result<CidBytes>| {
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
        if !node.has_rescued().await? || !self.catch_up().await {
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

    /// Ends leases that are no longer needed, until `shutdown`.
    pub async fn tidy(self, shutdown: Shutdown) {
        while shutdown.race(sleep(TIDY_INTERVAL)).await.is_some() {
            let work = async {
                self.check_reservations().await;
                self.end_pinned().await?;
                self.end_expired().await
            };
            if let Some(Err(error)) = shutdown.race(work).await {
                tracing::debug!(%error, "cannot end the leases of uploads; retrying");
            }
        }
    }

    async fn check_reservations(&self) {
        if let Err(error) = self.reservations.check().await {
            tracing::debug!(%error, "cannot compare the unfinished uploads with their reservations; retrying");
        }
    }

    pub fn pinset(&self) -> PinsClient<Channel> {
        PinsClient::new(self.channels.to(ServiceKind::Consensus, &self.channels.own(), &self.consensus))
    }

    async fn end_pinned(&self) -> Result<()> {
        let position = *self.tracker.store.position().borrow();
        let pinned = self.leases.select(|lease| lease.pinned_at.is_some_and(|at| at <= position));
        self.end_unless_pending(pinned).await
    }

    /// An old lease may belong to a pin that this peer has not heard of. It therefore ends only if the tracker is known
    /// to be up to date.
    async fn end_expired(&self) -> Result<()> {
        // After an import or a restore of the pinset, the log may never reach the index that a lease has recorded.
        let position = *self.tracker.store.position().borrow();
        let awaits_pin = |lease: &Lease| lease.pinned_at.is_none_or(|at| at > position);
        let expired = self.leases.select(|lease| awaits_pin(lease) && lease.age() >= DEFAULT_PROTECTION);
        if expired.is_empty() || !self.catch_up().await {
            return Ok(());
        }
        self.end_unless_pending(expired).await
    }

    /// Keeps the leases of pins that the node has not finished, because a power failure can make the table lose its
    /// latest rows.
    async fn end_unless_pending(&self, leases: Vec<Lease>) -> Result<()> {
        for group in leases.chunks(PAGE) {
            let roots: Vec<Vec<u8>> = group.iter().flat_map(|lease| lease.roots.iter().cloned()).collect();
            let items = self.tracker.store.get(CidBytes::of_list(&roots)).await?;
            let is_pending = |root| {
                items
                    .get(CidBytes::of(root))
                    .is_some_and(|item| item.pending == Some(Operation::Pin) && !is_over_quota(item))
            };
            let ended = group.iter().filter(|lease| !lease.roots.iter().any(is_pending)).map(|lease| lease.id);
            self.leases.end(ended.collect()).await;
        }
        Ok(())
    }

    /// Waits briefly until the tracker's table has every committed change. Returns whether it has.
    pub async fn catch_up(&self) -> bool {
        let Some(latest) = self.position(Consistency::Linearizable).await else { return false };
        self.tracker.wait_for_index(latest.index).await;
        self.tracker.store.cursor().is_some_and(|own| log_name(&own) == log_name(&latest) && own.index >= latest.index)
    }

    async fn position(&self, consistency: Consistency) -> Option<Cursor> {
        let request = PositionCall { consistency: consistency.into() };
        call("read the latest log index", INDEX_DEADLINE, self.pinset().position(request)).await.ok()
    }
}

/// The embedded node itself keeps what such a pin is charged for.
fn is_over_quota(item: &Item) -> bool {
    item.reason == Reason::OverQuota
}

/// Identifies the log to which a position belongs. After an import or a restore, the indexes begin again.
pub fn log_name(cursor: &Cursor) -> String {
    format!("{}-{}", hex::encode(&cursor.cluster_id), cursor.lineage)
}

/// Answers each question of a collection with the result of `keep`.
pub fn keeps<F>(keep: impl FnMut() -> F + Send + 'static) -> Keeps
where
    F: Future<Output = Result<Keep>> + Send + 'static,
{
    let refused = |error: ConnectorError| NodeError::Refused(error.to_string());
    stream::repeat_with(keep).then(|keep| keep).map_err(refused).boxed()
}
