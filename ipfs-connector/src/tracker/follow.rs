//! Copies changes of the pinset from this peer's consensus-svc to the tracker's database. Each transaction also stores
//! the position in the stream of changes (the cursor), where the connector resumes after a lost connection.
//!
//! If the cursor is too old, consensus-svc sends the whole pinset in CID order, and the connector compares the
//! tracker's table with it. Pins that are no longer in the pinset stay on the IPFS node until the comparison ends. The
//! mass-unpin guard then decides whether an operator must approve their removal.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use pinfold_common::backoff::Backoff;
use pinfold_common::byte_rate::ByteRate;
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::machine::member::{self, REJOINED_FILE};
use pinfold_common::model::peerset::View;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::telemetry::trace::Cause;
use pinfold_common::{Error, PeerId};
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Changes, Cursor, FollowCall, FollowReply, Page, StatusCall, change};
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types;
use tokio::sync::{Notify, watch};

use crate::error::Result;
use crate::node::IpfsNode;
use crate::tracker::causes::Causes;
use crate::tracker::plan::item::{HoldReason, PinsetEntry};
use crate::tracker::plan::reconcile::{Anomalies, GuardDecision, mass_unpin_guard};
use crate::tracker::queue::Queue;
use crate::tracker::scheduler::PauseReason;
use crate::tracker::store::{Change, ChangeOrigin, Store};
use crate::tracker::{adoption, provenance};

/// Timeout for opening the stream. Later, keep-alive messages detect a broken connection.
const OPEN_DEADLINE: Duration = Duration::from_secs(10);
/// Delay before the first reconnect, with jitter. The delay doubles with each further attempt.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum delay before a reconnect.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of messages from consensus-svc that are written in one transaction.
const MESSAGES_AT_ONCE: usize = 32;
/// Interval at which a peer with content from before its join asks whether it has the whole pinset.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after each transaction, so that there are at most a hundred transactions per second.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

pub struct Follower {
    pub store: Store,
    pub queue: Queue,
    pub node: Arc<dyn IpfsNode>,
    pub causes: Causes,
    pub channels: Channels,
    pub own: PeerId,
    /// Whether this peer stores no content.
    pub is_witness: bool,
    /// Address (host:port) of this peer's consensus-svc.
    pub consensus: String,
    pub peer_folder: PathBuf,
    /// Whether the tracker's table contains every committed change. If not, nothing is unpinned.
    pub caught_up: watch::Sender<bool>,
    /// Is notified if the node has pins which the table lacks.
    pub unknown_pins: Arc<Notify>,
}

/// A running comparison of the tracker's table with the whole pinset.
struct Comparison {
    cursor: Cursor,
    lineage_changed: bool,
    tracker_rebuilt: bool,
    has_rejoined: bool,
    /// Number of pins on this peer before the comparison.
    pinned: u64,
    /// Last CID of the previous page.
    after: CidBytes,
    is_empty: bool,
}

impl Follower {
    pub async fn run(self, shutdown: Shutdown) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let mut answered = false;
            let Some(ended) = shutdown.race(self.session(&mut answered)).await else { return };
            self.caught_up.send_replace(false);
            // Resume the queue if an interrupted comparison has paused it. The next session repeats the comparison.
            self.queue.resume(PauseReason::PinsetReplaced).await;
            match ended {
                Ok(()) => tracing::debug!("consensus-svc ended the stream of changes"),
                Err(error) => tracing::debug!(%error, "failed to follow the pinset; reconnecting"),
            }
            if answered {
                backoff.reset();
            }
            if shutdown.race(tokio::time::sleep(backoff.random_pause())).await.is_none() {
                return;
            }
        }
    }

    /// Opens the stream of pinset changes, and processes it until it ends or fails. Sets `answered` on the first
    /// message.
    async fn session(&self, answered: &mut bool) -> Result<()> {
        let channel = self.channels.to(ServiceKind::Consensus, &self.own, &self.consensus);
        let has_rejoined = self.peer_folder.join(REJOINED_FILE).exists();
        let cursor = self.store.cursor().filter(|_| !has_rejoined);
        // The store may be unable to write. The pinset must be followed anyway.
        if let Some(known) = &cursor {
            let _ = provenance::note_cluster(self.node.as_ref(), &known.cluster_id).await;
        }
        if has_rejoined {
            adoption::adopt(&self.store, self.node.as_ref()).await?;
            // Until then, the pinset is only a part of what the cluster knows.
            let mut peers = PeersClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
            while !call("read the status", OPEN_DEADLINE, peers.status(StatusCall {})).await?.ready {
                tokio::time::sleep(READY_POLL_INTERVAL).await;
            }
            super::unlisted::report_after_rejoin(self.node.as_ref(), self.own.to_bytes(), channel.clone()).await?;
        }
        let mut client = PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = FollowCall { cursor };
        let stream = call("follow the pinset", OPEN_DEADLINE, client.follow(request)).await?;
        let mut messages = stream.ready_chunks(MESSAGES_AT_ONCE);
        let mut comparison: Option<Comparison> = None;
        loop {
            let next = tokio::select! {
            next = messages.next() => next,
            () = self.unknown_pins.notified(), if comparison.is_none() => return self.plan_adoption(),
            };
            let Some(chunk) = next else { break };
            let mut batch = Batch::default();
            for reply in chunk {
                let reply: FollowReply = reply.map_err(|status| explain(status).context("follow the pinset"))?;
                let Some(message) = reply.message else { continue };
                *answered = true;
                match message {
                    Message::Changes(changes) => {
                        for change in &changes.changes {
                            if let Some(change::Change::Put(pin)) = &change.change {
                                self.causes.add(pin.cid(), Cause::from_bytes(&change.cause));
                            }
                        }
                        batch.add(changes, &self.own, self.is_witness);
                    }
                    Message::Behind(behind) => {
                        self.write_batch(&mut batch).await?;
                        self.set_caught_up(false);
                        tracing::info!(
                            consensus_index = behind.index,
                            "consensus-svc is behind the tracker; waiting until it catches up"
                        );
                    }
                    Message::Resume(resume) => {
                        self.write_batch(&mut batch).await?;
                        // Release the unpin operations that an interrupted comparison has left on hold. They start only
                        // when the table is up to date, so later changes can still cancel them.
                        self.store.release().await?;
                        tracing::debug!(index = resume.cursor.map_or(0, |cursor| cursor.index), "following changes");
                    }
                    Message::Compare(compare) => {
                        self.write_batch(&mut batch).await?;
                        comparison =
                            Some(self.begin_comparison(compare.cursor.unwrap_or_default(), has_rejoined).await?);
                    }
                    Message::Page(page) => {
                        self.write_batch(&mut batch).await?;
                        let Some(running) = comparison.as_mut() else {
                            return Err(Error::internal(
                                "follow the pinset: consensus-svc sent a page without announcing a comparison",
                            )
                            .into());
                        };
                        let is_last = page.end;
                        self.apply_page(running, page).await?;
                        if is_last && let Some(whole) = comparison.take() {
                            self.end_comparison(whole).await?;
                        }
                    }
                }
            }
            self.write_batch(&mut batch).await?;
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
        Ok(())
    }

    /// Makes the next session treat the node like that of a peer that has rejoined, also after a crash.
    fn plan_adoption(&self) -> Result<()> {
        tracing::warn!("the IPFS node has pins that this peer does not know; `ctl approve` will list them");
        let marker = self.peer_folder.join(REJOINED_FILE);
        let written = write_atomically(&marker, b"", PRIVATE);
        Ok(written.map_err(|error| Error::internal(format!("write {}: {error}", marker.display())))?)
    }

    fn set_caught_up(&self, caught_up: bool) {
        self.caught_up.send_if_modified(|known| std::mem::replace(known, caught_up) != caught_up);
    }

    /// Writes the collected changes and notifies the queue.
    async fn write_batch(&self, batch: &mut Batch) -> Result<()> {
        let Batch { changes, cursor, caught_up } = std::mem::take(batch);
        let Some(caught_up) = caught_up else { return Ok(()) };
        if !caught_up {
            self.set_caught_up(false);
        }
        // A direct pin may have been recursive before.
        let may_release = |change: &Change| match change {
            Change::Put(entry) => entry.mode == PinMode::Direct,
            Change::Removed { .. } => true,
        };
        if changes.iter().any(may_release) {
            self.node.forget_fetched_blocks();
        }
        let index = cursor.as_ref().map(|cursor| cursor.index);
        if cursor.is_some() && (!changes.is_empty() || cursor != self.store.cursor()) {
            let changed_rows = self.store.follow(changes, cursor, ChangeOrigin::Log).await?;
            self.queue.rows_changed(changed_rows).await;
        }
        if caught_up {
            if self.store.rebuilt_index() > index.unwrap_or(0) {
                self.store.rebuilt_up_to(index.unwrap_or(0)).await?;
            }
            self.set_caught_up(true);
        }
        Ok(())
    }

    async fn begin_comparison(&self, cursor: Cursor, has_rejoined: bool) -> Result<Comparison> {
        self.set_caught_up(false);
        let known = self.store.cursor();
        let _ = provenance::note_cluster(self.node.as_ref(), &cursor.cluster_id).await;
        let lineage_changed = known
            .as_ref()
            .is_some_and(|known| known.cluster_id != cursor.cluster_id || known.lineage != cursor.lineage);
        if lineage_changed {
            tracing::warn!(lineage = cursor.lineage, "the pinset was imported or restored; comparing all rows with it");
            // Revisions of the old and the new pinset cannot be compared. Stop running attempts, so that their results
            // are not written to the new rows.
            self.queue.pause(PauseReason::PinsetReplaced).await;
        } else {
            tracing::info!(index = cursor.index, "comparing the tracker's table with the whole pinset");
        }
        Ok(Comparison {
            cursor,
            lineage_changed,
            tracker_rebuilt: known.is_none(),
            has_rejoined,
            pinned: self.store.counts().of(TrackerStatus::Pinned),
            after: CidBytes::default(),
            is_empty: true,
        })
    }

    async fn apply_page(&self, comparison: &mut Comparison, page: Page) -> Result<()> {
        let own = self.own.to_bytes();
        comparison.is_empty &= page.pins.is_empty();
        let mut keep: Vec<CidBytes> = page.pins.iter().map(|pin| pin.cid().clone()).collect();
        keep.sort_unstable();
        let changes = page
            .pins
            .iter()
            .map(|pin| Change::Put(PinsetEntry::for_role(pin, PeerBytes::of(&own), self.is_witness)))
            .collect();
        let origin = if comparison.lineage_changed { ChangeOrigin::Replacement } else { ChangeOrigin::Comparison };
        let changed_rows = self.store.follow(changes, None, origin).await?;
        self.queue.rows_changed(changed_rows).await;
        let through = (!page.last.is_empty()).then_some(page.last);
        let mut after = std::mem::take(&mut comparison.after);
        loop {
            let swept = self
                .store
                .sweep(after, through.clone().map(CidBytes::from), keep.clone(), comparison.cursor.index)
                .await?;
            self.queue.rows_changed(swept.changed_rows).await;
            match swept.next {
                Some(next) => after = next,
                None => break,
            }
        }
        comparison.after = through.unwrap_or_default().into();
        Ok(())
    }

    async fn end_comparison(&self, comparison: Comparison) -> Result<()> {
        let unpins = self.store.count_held(HoldReason::Comparing).await?;
        let anomalies = Anomalies {
            lineage_changed: comparison.lineage_changed,
            pinset_empty: comparison.is_empty,
            tracker_rebuilt: comparison.tracker_rebuilt,
            has_rejoined: comparison.has_rejoined,
        };
        let hold = match mass_unpin_guard(unpins, comparison.pinned, anomalies) {
            GuardDecision::Release => None,
            GuardDecision::Hold(why) => {
                tracing::error!(
                    unpins,
                    pinned = comparison.pinned,
                    why,
                    "unpin operations are on hold until an operator approves them"
                );
                Some(why)
            }
        };
        self.store.end_comparison(comparison.cursor, hold).await?;
        if comparison.has_rejoined {
            member::remove(&self.peer_folder, REJOINED_FILE)?;
        }
        self.queue.resume(PauseReason::PinsetReplaced).await;
        Ok(())
    }
}

/// Changes collected from several messages.
#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    cursor: Option<Cursor>,
    /// `caught_up` of the last message; `None` if there was no message.
    caught_up: Option<bool>,
}

impl Batch {
    fn add(&mut self, message: Changes, own: &PeerId, is_witness: bool) {
        let own = own.to_bytes();
        self.changes.extend(message.changes.into_iter().filter_map(|entry| {
            let index = entry.index;
            entry.change.map(|change| match change {
                change::Change::Put(pin) => {
                    Change::Put(PinsetEntry::for_role(&with_revision(pin, index), PeerBytes::of(&own), is_witness))
                }
                change::Change::Removed(cid) => Change::Removed { cid: cid.into(), index },
            })
        }));
        self.cursor = message.cursor.or_else(|| self.cursor.take());
        self.caught_up = Some(message.caught_up);
    }
}

/// If the pin has no revision, sets the revision to `index`, the log index of the change.
fn with_revision(mut pin: types::Pin, index: u64) -> types::Pin {
    if pin.revision == 0 {
        pin.revision = index;
    }
    pin
}

/// Keeps `rate` at the cluster's limit for repairs and rebalancing, until `shutdown`.
pub async fn repair_rate(mut view: watch::Receiver<Arc<View>>, rate: ByteRate, shutdown: Shutdown) {
    loop {
        rate.set(view.borrow_and_update().repair_bytes_per_second);
        if !matches!(shutdown.race(view.changed()).await, Some(Ok(()))) {
            return shutdown.triggered().await;
        }
    }
}
