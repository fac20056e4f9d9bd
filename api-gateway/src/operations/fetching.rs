//! Pins as Kubo does: the call ends when the content is there, and one that fails leaves the pinset as it was.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::backoff::Backoff;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::model::viewer::part_of_user;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::PeerStatus;
use pinfold_proto::consensus::{Consistency, UnpinCall};
use pinfold_proto::types::{Pin, Reason};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::add::recount_unpinned;
use super::wait::has_enough_copies;
use super::{Operations, Permission, privacy};
use crate::auth::User;
use crate::cluster::fanout::{Asked, Scope};

/// Without a time limit of the client, a fetch fails when no block has arrived for this time.
const MAX_SILENCE: Duration = Duration::from_secs(600);
const PAUSES: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(400));

/// What the fastest holder has fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fetched {
    pub blocks: u64,
    pub bytes: u64,
}

/// The pins for which calls to this gateway are waiting. Equal calls share one request, and the last one takes it back.
#[derive(Clone, Default)]
pub(super) struct AwaitedPins(Arc<Mutex<HashMap<Cid, Weak<AwaitedPin>>>>);

/// Locked while a waiting call changes the pin.
type AwaitedPin = tokio::sync::Mutex<Waiting>;

#[derive(Default)]
struct Waiting {
    /// The calls that have not failed.
    calls: usize,
    change: Option<Change>,
}

/// What the waiting calls have done to the pinset.
struct Change {
    user: User,
    request: PinRequest,
    revision: u64,
    /// Whether the CID was pinned before, and whether the user had no request for it.
    had_pin: bool,
    is_new: bool,
}

impl AwaitedPins {
    fn join(&self, cid: Cid) -> Arc<AwaitedPin> {
        let mut all = self.0.lock();
        all.retain(|_, pin| pin.strong_count() > 0);
        let pin = all.get(&cid).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(cid, Arc::downgrade(&pin));
        pin
    }
}

/// The copies that a user has asked for.
struct Copies {
    request: Pin,
    holders: Vec<PeerStatus>,
}

impl Operations {
    /// Gives up at the deadline, or when `progress` has lost its receivers. Run this as a task, so that it can then take the
    /// pin back.
    pub async fn pin_and_fetch(
        &self,
        user: &User,
        request: PinRequest,
        deadline: Option<Instant>,
        progress: &watch::Sender<Fetched>,
    ) -> Result<()> {
        user.require_role(Permission::Pin)?;
        let cid = request.cid;
        let awaited = self.awaited_pins.join(cid);
        self.pin_awaited(user, request, &awaited).await?;

        let time_left = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        let max_silence = if deadline.is_some() { Duration::MAX } else { MAX_SILENCE };
        let outcome = tokio::select! {
            fetched = self.until_fetched(user, &cid, max_silence, progress) => fetched,
            () = sleep(time_left) => Err(Error::outcome_unknown("context deadline exceeded")),
            () = progress.closed() => Err(Error::unavailable("the client has disconnected")),
        };
        let Err(error) = outcome else {
            if self.uploads.has_quota(user.name()) {
                recount_unpinned(self.cluster.as_ref()).await;
            }
            return Ok(());
        };
        if self.copies_of(user, &cid).await.is_ok_and(|copies| copies.has(TrackerStatus::Pinned)) {
            return Ok(());
        }
        if let Err(error) = self.take_back(&cid, &awaited).await {
            tracing::info!(%cid, %error, "the pin of a failed call stays");
        }
        Err(error.context("pin"))
    }

    async fn pin_awaited(&self, user: &User, request: PinRequest, awaited: &AwaitedPin) -> Result<()> {
        let mut waiting = awaited.lock().await;
        let before = self.cluster.get(request.cid.to_bytes(), Consistency::Linearizable).await?.pin;
        let is_shared = waiting.change.as_ref().zip(before.as_ref()).is_some_and(|(change, pin)| {
            change.user.name() == user.name() && change.request == request && change.revision == pin.revision
        });
        if !is_shared {
            let had_pin = before.is_some();
            // A client without a name cannot remove only its own request.
            let is_new =
                before.is_none_or(|pin| !user.name().is_empty() && Requests::of(&pin).of_owner(user.name()).is_none());
            let revision = self.pin(user, request.clone(), Vec::new()).await?.index;
            waiting.change = Some(Change { user: user.clone(), request, revision, had_pin, is_new });
        }
        waiting.calls += 1;
        Ok(())
    }

    async fn until_fetched(
        &self,
        user: &User,
        cid: &Cid,
        max_silence: Duration,
        progress: &watch::Sender<Fetched>,
    ) -> Result<()> {
        let mut pauses = PAUSES;
        let mut advanced_at = Instant::now();
        loop {
            let copies = match self.copies_of(user, cid).await {
                // The fetch goes on while a service of this peer restarts.
                Err(error) if is_passing(&error) && advanced_at.elapsed() < max_silence => {
                    sleep(pauses.pause()).await;
                    continue;
                }
                copies => copies?,
            };
            if let Some(outcome) = copies.outcome() {
                return outcome;
            }
            if copies.fetched() > *progress.borrow() {
                progress.send_replace(copies.fetched());
                advanced_at = Instant::now();
            }
            if advanced_at.elapsed() >= max_silence {
                return Err(Error::not_found(format!(
                    "no block has arrived for {max_silence:?}: {}",
                    copies.problem()
                )));
            }
            sleep(pauses.pause()).await;
        }
    }

    /// Whether a user has a recursive pin of which no peer has a complete copy.
    pub(super) async fn lacks_content(&self, user: &User, cid: &Cid) -> bool {
        self.copies_of(user, cid).await.is_ok_and(|copies| {
            let is_own = part_of_user(&copies.request, user.name()).is_some();
            is_own && !is_direct(copies.request.max_depth) && !copies.has(TrackerStatus::Pinned)
        })
    }

    async fn copies_of(&self, user: &User, cid: &Cid) -> Result<Copies> {
        let pin = self.get(user, cid, Consistency::Local).await?.pin;
        let pin = pin.ok_or_else(|| Error::rejected(format!("{cid} has been unpinned in the meantime")))?;
        let request = part_of_user(&pin, user.name()).unwrap_or(pin);
        let mut holders = self.status(user, cid, Scope::AllPeers, Asked::Holders).await?.peers;
        if is_direct(request.max_depth) {
            holders = holders.into_iter().map(privacy::of_root_block).collect();
        }
        holders.retain(|peer| TrackerStatus::from_proto(peer.status) != TrackerStatus::Remote);
        Ok(Copies { request, holders })
    }

    /// The leader refuses this if another call may have been told that the pin exists.
    async fn take_back(&self, cid: &Cid, awaited: &AwaitedPin) -> Result<()> {
        let mut waiting = awaited.lock().await;
        waiting.calls -= 1;
        let is_last = waiting.calls == 0;
        let Some(Change { user, revision, had_pin, is_new, .. }) = waiting.change.take_if(|_| is_last) else {
            return Ok(());
        };
        let call = UnpinCall { takes_back_revision: revision, ..UnpinCall::default() };
        if had_pin {
            let restored = self.unpin_with(&user, cid, UnpinCall { restores_earlier: true, ..call.clone() }).await;
            // A leader with 0.5.0 can only remove a request.
            if restored.is_ok() || !is_new {
                return restored.map(drop);
            }
        }
        let owner = (user.is_admin() && !user.name().is_empty()).then(|| user.name().to_owned());
        self.unpin_with(&user, cid, UnpinCall { owner, ..call }).await.map(drop)
    }
}

impl Copies {
    fn statuses(&self) -> Vec<TrackerStatus> {
        self.holders.iter().map(|peer| TrackerStatus::from_proto(peer.status)).collect()
    }

    fn has(&self, status: TrackerStatus) -> bool {
        self.statuses().contains(&status)
    }

    /// `None` while the call must wait. It does not wait for a holder that has failed, if another one has the content.
    fn outcome(&self) -> Option<Result<()>> {
        let is_running = self.has(TrackerStatus::PinQueued) || self.has(TrackerStatus::Pinning);
        if has_enough_copies(&self.request, &self.statuses()) || self.has(TrackerStatus::Pinned) && !is_running {
            return Some(Ok(()));
        }
        let codes: Vec<Code> = self.holders.iter().map(|peer| lasting_failure(peer.reason())).collect::<Option<_>>()?;
        codes.first().map(|code| Err(Error::new(*code, self.problem())))
    }

    fn fetched(&self) -> Fetched {
        self.holders.iter().map(|peer| Fetched { blocks: peer.blocks, bytes: peer.bytes }).max().unwrap_or_default()
    }

    fn problem(&self) -> &str {
        self.holders.iter().find(|peer| !peer.error.is_empty()).map_or("see `ctl pin explain`", |peer| &peer.error)
    }
}

fn is_passing(error: &Error) -> bool {
    error.code.is_retryable() || error.code == Code::OutcomeUnknown
}

fn lasting_failure(reason: Reason) -> Option<Code> {
    match reason {
        Reason::Refused => Some(Code::Rejected),
        Reason::OverQuota => Some(Code::OverQuota),
        Reason::DiskFull => Some(Code::StorageFull),
        Reason::None
        | Reason::NoProviders
        | Reason::Stalled
        | Reason::NodeDown
        | Reason::NodeTimeout
        | Reason::QueueFull
        | Reason::Damaged => None,
    }
}
