//! Holds keep the blocks of uploads until a pin does, or until the log ends their record. This module decides when a
//! hold ends, and [`Table`] stores it.
//!
//! `records.rs` keeps the holds of uploads without a pin in step with the replicated state, and `previous.rs` does what
//! takes its place while a member has 0.5.0.

pub mod contents;
mod edits;
mod inherited;
mod missing;
mod previous;
mod records;
mod review;
mod unpinned;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ipfs_node::{Hold, Release, Stage};
use pinfold_common::idle::doze;
use pinfold_common::model::reservation::UNPINNED_SECONDS;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Cid, PeerId};
use pinfold_proto::consensus::RemovalsCall;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::ReservationsCall;
use tokio::sync::{Mutex, Notify, RwLock, watch};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

pub use self::edits::{HeldEdit, PurgedTrace};
pub use self::unpinned::Unpinned;
use crate::error::Result;
use crate::hold_table::{Table, parse_cids};
use crate::tracker::Tracker;
use crate::tracker::pinned_holds::{end_pinned, end_unless_pending};

/// Seconds for which a new upload is left to its gateway.
const GATEWAY_SECONDS: i64 = 15;
/// Interval of the comparison while holds wait for something, and otherwise.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(10);
/// Uploads that finish within this time are compared together.
const GATHERING: Duration = Duration::from_millis(500);
/// Seconds after which no gateway is still about to pin an upload with one root.
const PINNING_SECONDS: i64 = 300;
const CALL_DEADLINE: Duration = Duration::from_secs(5);

/// All clones share their state.
#[derive(Clone)]
pub struct Holds(Arc<Inner>);

pub struct Inner {
    pub table: Table,
    tracker: Tracker,
    own: PeerId,
    /// Whether the node is an embedded one.
    has_store: bool,
    previous: previous::Charges,
    review: watch::Sender<review::Sums>,
    has_new: Notify,
    /// The running time at which the connector has started.
    started_at: i64,
    /// Locked during a comparison.
    progress: Mutex<Progress>,
    /// Read while the hold of an edit gets the privacy of its name.
    edit_turn: RwLock<()>,
    /// From the last review of the edits.
    pub purged_traces: watch::Sender<Vec<PurgedTrace>>,
}

#[derive(Default)]
struct Progress {
    /// The log with whose records all holds have been compared since the start.
    compared_log: Option<String>,
    inherited: inherited::Search,
    /// From the last reply about ended holds.
    withdrawn_at: u64,
    /// When the work was last done that is not urgent.
    slow_work_at: Option<Instant>,
}

impl std::ops::Deref for Holds {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Holds {
    /// `store_folder` is that of the embedded node.
    pub fn new(table: Table, tracker: Tracker, own: PeerId, store_folder: Option<&Path>) -> Holds {
        Holds(Arc::new(Inner {
            started_at: table.now(),
            table,
            tracker,
            own,
            has_store: store_folder.is_some(),
            previous: previous::Charges::new(store_folder),
            review: watch::Sender::default(),
            has_new: Notify::new(),
            progress: Mutex::default(),
            edit_turn: RwLock::default(),
            purged_traces: watch::Sender::default(),
        }))
    }

    pub async fn run(&self) {
        let comparing = async {
            loop {
                if let Err(error) = self.compare(false).await {
                    tracing::debug!(%error, "cannot compare the uploads with the replicated state; retrying");
                }
                let is_idle = self.table.stages().await.is_ok_and(|stages| stages.is_empty());
                let is_settled = is_idle && self.progress.lock().await.compared_log.is_some();
                tokio::select! {
                    () = doze(if is_settled { LONG_INTERVAL } else { SHORT_INTERVAL }) => {}
                    () = self.has_new.notified(), if is_settled => sleep(GATHERING).await,
                }
            }
        };
        match self.table.embedded() {
            Some(node) => tokio::join!(comparing, self.review(node)).0,
            None => comparing.await,
        }
    }

    /// Ends what the pinset and the records no longer need, and reports what they do not know yet.
    pub async fn compare_now(&self) -> Result<()> {
        self.compare(true).await
    }

    async fn compare(&self, is_requested: bool) -> Result<()> {
        if self.has_store && self.table.embedded().is_none() {
            // The disk is absent, and the holds with it.
            return Ok(());
        }
        let mut progress = self.progress.lock().await;
        let is_slow_due = is_requested || progress.slow_work_at.is_none_or(|at| at.elapsed() >= LONG_INTERVAL);
        if is_requested {
            progress.inherited.rests_until = None;
        }
        self.import_leases().await?;
        let stages = self.table.stages().await?;
        if stages.contains(&Stage::Pinned) {
            end_pinned(&self.table, &self.tracker.store).await?;
        }
        let mut outcome = Ok(());
        if is_slow_due {
            progress.slow_work_at = Some(Instant::now());
            outcome = self.end_unpaid_uploads().await.and(self.end_forgotten().await).and(self.end_removed().await);
            outcome = outcome.and(self.review_edits().await);
        }
        let has_unpinned = stages.iter().any(|stage| *stage >= Stage::Unrecorded);
        if is_slow_due || has_unpinned || progress.compared_log.is_none() {
            self.compare_with_records(&mut progress, is_slow_due).await?;
        }
        outcome
    }

    fn space(&self) -> SpaceClient<Channel> {
        SpaceClient::new(self.tracker.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// The hold of an upload that waits for the pins of these roots.
    pub fn waiting(&self, roots: &[Cid]) -> Hold {
        self.expect_new();
        Hold::waiting(roots, self.table.now())
    }

    /// Call this for each hold that is about to begin.
    pub fn expect_new(&self) {
        self.has_new.notify_one();
    }

    /// Records that the pinset has all pins that an upload gets, from this log index on. Its sync may wait for
    /// `delay`.
    pub async fn set_pinned(&self, id: u64, index: u64, delay: Duration) -> Result<()> {
        if let Some(node) = self.table.embedded() {
            return Ok(node.store().set_pinned(id, index, delay).await?);
        }
        let waiting = self.table.get(&[id]).await?.into_iter().filter(|hold| hold.stage == Stage::Waiting);
        self.table.update(waiting.map(|hold| Hold { stage: Stage::Pinned, number: index, ..hold }).collect()).await
    }

    /// Records that the pins of an upload, which exist from this log index on, leave this peer out. The hold goes on
    /// waiting, because their holders may still need its blocks.
    pub async fn set_spare(&self, id: u64, index: u64) -> Result<()> {
        let waiting = self.table.get(&[id]).await?.into_iter().filter(|hold| hold.stage == Stage::Waiting);
        self.table.update(waiting.map(|hold| Hold { number: index, ..hold }).collect()).await
    }

    /// A gateway may fail before it says what has become of an upload. Its pin may be one that this peer has not heard
    /// of, so the hold ends only if the tracker is known to be up to date. After an import or a restore of the pinset, the
    /// log may never reach the index that a hold has recorded.
    async fn end_forgotten(&self) -> Result<()> {
        for stage in [Stage::Waiting, Stage::Pinned] {
            let mut pages = self.table.pages(stage);
            while let Some(mut page) = pages.next().await? {
                page.retain(|hold| self.table.age(hold) >= UNPINNED_SECONDS);
                if page.is_empty() || !self.tracker.catch_up().await {
                    break;
                }
                page.retain(|hold| !edits::is_of_edit(hold));
                end_unless_pending(&self.table, &self.tracker.store, page).await?;
            }
        }
        Ok(())
    }

    /// A waiting hold must not keep content public for an hour after its pin has been removed. Either the pin has left
    /// this peer out, or a crash has cost the news that the upload has got it.
    async fn end_removed(&self) -> Result<()> {
        let may_have_missed_news =
            |hold: &Hold| hold.since <= self.started_at && self.table.age(hold) >= PINNING_SECONDS;
        let mut pages = self.table.pages(Stage::Waiting);
        while let Some(mut page) = pages.next().await? {
            page.retain(|hold| !edits::is_of_edit(hold) && (is_spare(hold) || may_have_missed_news(hold)));
            if !page.is_empty() && !self.tracker.catch_up().await {
                break;
            }
            for hold in page {
                if self.has_lost_its_pins(&hold).await? {
                    self.table.end(&[hold.id], Release::Unpinned).await?;
                }
            }
        }
        Ok(())
    }

    async fn has_lost_its_pins(&self, hold: &Hold) -> Result<bool> {
        let position = *self.tracker.store.position().borrow();
        let roots = parse_cids(&hold.note);
        if !self.tracker.store.get(&CidBytes::from_parsed(&roots)).await?.is_empty() {
            return Ok(false);
        }
        if is_spare(hold) {
            return Ok(hold.number <= position);
        }
        let [root] = roots[..] else { return Ok(false) };
        let request = RemovalsCall { selection: Some(Selection::Cid(root.to_bytes())), ..RemovalsCall::default() };
        let mut pinset = PinsClient::new(self.tracker.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        Ok(!call("list the removed pins", CALL_DEADLINE, pinset.removals(request)).await?.removals.is_empty())
    }

    /// An interrupted upload stays only as long as its reservation.
    async fn end_unpaid_uploads(&self) -> Result<()> {
        let Some(node) = self.table.embedded() else { return Ok(()) };
        let before = node.store().unused_uploads();
        if before.is_empty() {
            return Ok(());
        }
        let listed = call("list the uploads", CALL_DEADLINE, self.space().reservations(ReservationsCall {})).await?;
        let is_cancelled: HashMap<u64, bool> = listed.reservations.iter().map(|one| (one.id, one.cancelled)).collect();

        // An upload that has been continued in the meantime may have got a reservation.
        for upload in node.store().unused_uploads().into_iter().filter(|upload| before.contains(upload)) {
            // A small upload gets its reservation only after its interruption.
            if is_cancelled.get(&upload.reservation).copied().unwrap_or(!upload.is_recent) {
                node.end_upload(&upload.key).await?;
            }
        }
        Ok(())
    }
}

/// Whether [`Holds::set_spare`] has been called for this waiting hold.
fn is_spare(hold: &Hold) -> bool {
    hold.number != 0
}
