//! Pins as Kubo does: the call ends when the content is there, and one that fails leaves no pin.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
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

/// The pins for which calls to this gateway are waiting. A repeated request does not change a pin, so only this shows that
/// somebody else counts on it.
#[derive(Clone, Default)]
pub(super) struct AwaitedPins(Arc<Mutex<HashMap<Cid, Weak<AwaitedPin>>>>);

#[derive(Default)]
struct AwaitedPin {
    /// The requests for the pin, without the waiting calls that have failed.
    requests: AtomicU64,
    /// The user and the revision, if a waiting call has created the request. Locked while such a call changes the pin.
    created: tokio::sync::Mutex<Option<(User, u64)>>,
}

impl AwaitedPins {
    pub fn count_request(&self, cid: &Cid) {
        if let Some(pin) = self.0.lock().get(cid).and_then(Weak::upgrade) {
            pin.requests.fetch_add(1, Ordering::Relaxed);
        }
    }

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
        let Err(error) = outcome else { return Ok(()) };
        if self.copies_of(user, &cid).await.is_ok_and(|copies| copies.has(TrackerStatus::Pinned)) {
            return Ok(());
        }
        if let Err(error) = self.take_back(&cid, &awaited).await {
            tracing::warn!(%cid, %error, "cannot remove the pin of a call that has failed");
        }
        Err(error.context("pin"))
    }

    async fn pin_awaited(&self, user: &User, request: PinRequest, awaited: &AwaitedPin) -> Result<()> {
        let mut created = awaited.created.lock().await;
        let before = self.cluster.get(request.cid.to_bytes(), Consistency::Linearizable).await?.pin;
        // A client without a name cannot remove only its own request.
        let is_new =
            before.is_none_or(|pin| !user.name().is_empty() && Requests::of(&pin).of_owner(user.name()).is_none());
        let revision = self.pin(user, request, Vec::new()).await?.index;
        if is_new {
            *created = Some((user.clone(), revision));
        }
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
            let copies = self.copies_of(user, cid).await?;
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

    /// The pin stays if it has changed or been requested again, because another call may have been told that it exists.
    async fn take_back(&self, cid: &Cid, awaited: &AwaitedPin) -> Result<()> {
        let mut created = awaited.created.lock().await;
        let is_last = awaited.requests.fetch_sub(1, Ordering::Relaxed) == 1;
        let Some((user, revision)) = created.take_if(|_| is_last) else { return Ok(()) };
        let pin = self.cluster.get(cid.to_bytes(), Consistency::Linearizable).await?.pin;
        if pin.is_some_and(|pin| pin.revision == revision) {
            let owner = (user.is_admin() && !user.name().is_empty()).then(|| user.name().to_owned());
            self.unpin_with(&user, cid, UnpinCall { owner, ..UnpinCall::default() }).await?;
        }
        Ok(())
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
