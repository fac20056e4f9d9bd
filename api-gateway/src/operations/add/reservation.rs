//! Keeps the reservation of an upload in step with what it has sent. A small upload that is pinned needs none.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pinfold_common::model::reservation::{WITHOUT_A_PIN, id_of_key};
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::connector::{UnfinishedUploadCall, UploadTerms};
use pinfold_proto::consensus::reserve_call::Step;
use pinfold_proto::consensus::{ReserveCall, ReserveReply};
use pinfold_proto::types;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::target::Target;

/// An upload up to this size is small.
const SMALL_BYTES: u64 = 8 << 20;
/// What the small uploads of one user with a quota may hold together, through one gateway.
const MAX_UNRESERVED_BYTES: u64 = 32 << 20;
/// Without a quota, an upload goes on for this many bytes if the leader does not answer, and then asks again.
const UNASKED_BYTES: u64 = 64 << 20;
/// Interval at which an upload asks whether its reservation still exists.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for asking a peer about an upload, and for ending it there.
const PEER_DEADLINE: Duration = Duration::from_secs(2);

/// What the uploads of each user hold without a reservation. All clones share the numbers.
#[derive(Clone, Default)]
pub struct Unreserved(Arc<Mutex<HashMap<String, u64>>>);

/// Receives the error with which an upload must stop.
pub(super) type Stop = watch::Receiver<Option<Error>>;

pub(super) struct Terms {
    /// With its owner, account, description, name and key.
    pub upload: types::Reservation,
    pub has_quota: bool,
    /// The destinations must keep nothing that the upload has not sent, even without a quota.
    pub holds_own_blocks: bool,
    /// The maximum number of copies, or -1 for all peers.
    pub copies: i32,
    pub expected_bytes: u64,
    /// The peers that have an attempt of the upload, or get this one.
    pub keeping: Vec<PeerId>,
    /// Whether some of them have an earlier attempt.
    pub is_continued: bool,
}

/// When this is dropped, an upload that can be continued pauses, and another one ends.
pub(super) struct Reservation {
    shared: Arc<Shared>,
    all_unreserved: Unreserved,
    /// The part of `all_unreserved` that belongs to this upload.
    unreserved_bytes: u64,
    renewing: Option<AbortOnDropHandle<()>>,
    has_ended: bool,
}

struct Shared {
    target: Arc<dyn Target>,
    terms: Terms,
    attempt: u64,
    progress: Mutex<Progress>,
    stop: watch::Sender<Option<Error>>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    sent_bytes: u64,
    allowed_bytes: u64,
    /// Whether the leader has been asked, and whether it has had this attempt.
    has_asked: bool,
    is_known: bool,
}

impl Reservation {
    pub fn new(target: Arc<dyn Target>, all_unreserved: Unreserved, mut terms: Terms) -> Reservation {
        let random = || RandomState::new().hash_one(0) | 1;
        terms.upload.id = id_of_key(&terms.upload.key).unwrap_or_else(random);
        let shared =
            Shared { target, terms, attempt: random(), progress: Mutex::default(), stop: watch::Sender::new(None) };
        Reservation { shared: Arc::new(shared), all_unreserved, unreserved_bytes: 0, renewing: None, has_ended: false }
    }

    pub fn has_quota(&self) -> bool {
        self.shared.terms.has_quota
    }

    pub fn stop(&self) -> Stop {
        self.shared.stop.subscribe()
    }

    pub fn is_cancelled(&self) -> bool {
        self.shared.stop.borrow().as_ref().is_some_and(|error| error.code == Code::Rejected)
    }

    /// What the destinations must know. `None` if that is nothing.
    pub fn terms_for_peers(&self) -> Option<UploadTerms> {
        let Terms { upload, has_quota, holds_own_blocks, .. } = &self.shared.terms;
        let terms = UploadTerms {
            edit: None,
            reservation: upload.id,
            payer: has_quota.then(|| upload.owner.clone()),
            holds_own_blocks: *holds_own_blocks,
            account: upload.account,
        };
        (*has_quota || *holds_own_blocks || !upload.key.is_empty()).then_some(terms)
    }

    /// The upload with its owner, account and description.
    pub fn upload(&self) -> &types::Reservation {
        &self.shared.terms.upload
    }

    /// The fields of a pin request that let the pin replace the reservation.
    pub fn for_pin(&self) -> types::Upload {
        types::Upload { reservation: self.shared.terms.upload.id, attempt: self.shared.attempt, ..Default::default() }
    }

    /// Returns the sum for all uploads of the user.
    fn set_unreserved(&mut self, bytes: u64) -> u64 {
        let before = std::mem::replace(&mut self.unreserved_bytes, bytes);
        if before == 0 && bytes == 0 {
            return 0;
        }
        let mut all = self.all_unreserved.0.lock();
        let sum = all.entry(self.shared.terms.upload.owner.clone()).or_default();
        *sum = *sum - before + bytes;
        *sum
    }

    /// Returns when the upload may have sent this many bytes. Fails if it must stop.
    pub async fn cover(&mut self, bytes: u64) -> Result<()> {
        self.try_cover(bytes).await.inspect_err(|error| drop(self.shared.stop.send_replace(Some(error.clone()))))
    }

    /// Counts further bytes like those of a small upload, or takes them back. Returns whether the user may have them.
    pub fn lend(&mut self, bytes: i64) -> bool {
        self.set_unreserved(self.unreserved_bytes.saturating_add_signed(bytes)) <= MAX_UNRESERVED_BYTES
    }

    /// Like [`cover`](Reservation::cover), but the upload can go on after a refusal, with what it had before.
    pub async fn try_cover(&mut self, bytes: u64) -> Result<()> {
        if let Some(error) = self.shared.stop.borrow().clone() {
            return Err(error);
        }
        let progress = *self.shared.progress.lock();
        self.shared.progress.lock().sent_bytes = bytes;
        let is_covered = if progress.has_asked {
            bytes <= progress.allowed_bytes
        } else {
            bytes <= SMALL_BYTES && (!self.has_quota() || self.set_unreserved(bytes) <= MAX_UNRESERVED_BYTES)
        };
        if is_covered {
            return Ok(());
        }

        self.shared
            .ask(Step::Grow)
            .await
            .inspect_err(|_| self.shared.progress.lock().sent_bytes = progress.sent_bytes)?;
        self.set_unreserved(0);
        let shared = self.shared.clone();
        self.renewing.get_or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(shared.renew())));
        Ok(())
    }

    /// Says that the attempt has ended, and that the peers should keep its blocks for a further one.
    pub async fn pause(mut self) {
        self.leave();
        self.shared.pause().await;
    }

    /// Ends the reservation, and the upload on all peers but the `informed` ones.
    pub async fn end(mut self, informed: &[PeerId]) {
        self.leave();
        self.shared.end(informed).await;
    }

    fn leave(&mut self) {
        self.has_ended = true;
        self.renewing = None;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set_unreserved(0);
        let may_hold_something = self.shared.progress.lock().has_asked || !self.shared.terms.upload.key.is_empty();
        if !self.has_ended && may_hold_something {
            let shared = self.shared.clone();
            // If this fails, the reservation expires.
            tokio::spawn(async move { shared.pause().await });
        }
    }
}

/// While a member has 0.5.0, the peers themselves find the uploads that their users have pinned. This makes them look.
pub async fn recount_unpinned(target: &dyn Target) {
    if !target.has_records() {
        compare_holds(target).await;
    }
}

/// Makes the peers end what the log has ended, without waiting for their regular check.
pub async fn compare_holds(target: &dyn Target) {
    let check = UnfinishedUploadCall { upload: Vec::new(), end: true };
    join_all(target.members().into_iter().map(|peer| target.unfinished(peer, check.clone(), PEER_DEADLINE))).await;
}

impl Shared {
    async fn send(&self, step: Step) -> Result<ReserveReply> {
        let Progress { sent_bytes, is_known, .. } = *self.progress.lock();
        let call = ReserveCall {
            upload: Some(self.terms.upload.clone()),
            attempt: self.attempt,
            sent_bytes,
            expected_bytes: self.terms.expected_bytes,
            copies: self.terms.copies,
            step: step.into(),
            is_known,
            is_fresh: !self.terms.is_continued,
        };
        self.target.reserve(call).await
    }

    /// Fails if the upload must stop.
    async fn ask(&self, step: Step) -> Result<()> {
        let mut reply = self.send(step).await;
        if reply.as_ref().is_err_and(|error| error.code == Code::OverQuota && error.message.contains(WITHOUT_A_PIN))
            && !self.target.has_records()
        {
            // The user may have pinned these blocks a moment ago.
            recount_unpinned(self.target.as_ref()).await;
            reply = self.send(step).await;
        }
        let has_quota = self.terms.has_quota;
        let mut progress = self.progress.lock();
        progress.has_asked = true;
        let error = match reply {
            Ok(ReserveReply { has_ended: false, allowed_bytes }) => {
                progress.allowed_bytes = allowed_bytes;
                progress.is_known = true;
                return Ok(());
            }
            Ok(_) if !has_quota => {
                progress.is_known = false;
                progress.allowed_bytes = 0;
                return Ok(());
            }
            Ok(_) => Error::unavailable("another run of the same upload has ended it; try again"),
            Err(error) if error.code == Code::Rejected => error,
            // The quota may be newer than the upload.
            Err(error) if error.code == Code::OverQuota => error,
            Err(error) if has_quota && step == Step::Grow => error,
            Err(error) => {
                tracing::debug!(%error, "cannot reserve space for an upload");
                if step == Step::Grow {
                    progress.allowed_bytes = progress.sent_bytes.saturating_add(UNASKED_BYTES);
                }
                return Ok(());
            }
        };
        Err(error)
    }

    async fn renew(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            let is_known = self.progress.lock().is_known;
            if !is_known {
                continue;
            }
            if let Err(error) = self.ask(Step::Renew).await {
                let is_ended_by_other = error.code == Code::Unavailable;
                self.stop.send_replace(Some(error));
                // The client may be silent, so that the upload does not notice.
                if !is_ended_by_other {
                    self.end(&[]).await;
                }
                return;
            }
        }
    }

    async fn pause(&self) {
        let key = &self.terms.upload.key;
        let question = UnfinishedUploadCall { upload: key.clone(), end: false };
        let asked =
            self.terms.keeping.iter().map(|peer| self.target.unfinished(*peer, question.clone(), PEER_DEADLINE));
        // A later attempt may have finished the upload while this one was waiting for its client.
        let may_be_kept = !key.is_empty()
            && join_all(asked).await.into_iter().any(|reply| reply.map_or(true, |reply| reply.has_upload));
        if !may_be_kept {
            return self.end(&self.terms.keeping).await;
        }
        let refusal = self.send(Step::Pause).await.err();
        let is_over_quota = |error: &Error| error.code == Code::OverQuota;
        if refusal.is_some_and(|error| is_over_quota(&error) || error.code == Code::Rejected) {
            self.end(&[]).await;
        }
    }

    async fn end(&self, informed: &[PeerId]) {
        let call = UnfinishedUploadCall { upload: self.terms.upload.key.clone(), end: true };
        let others = self.terms.keeping.iter().filter(|peer| !informed.contains(peer) && !call.upload.is_empty());
        join_all(others.map(|peer| self.target.unfinished(*peer, call.clone(), PEER_DEADLINE))).await;

        let may_exist = self.progress.lock().has_asked || self.terms.is_continued;
        if may_exist && let Err(error) = self.send(Step::End).await {
            tracing::debug!(%error, "cannot end the reservation of an upload; it will expire");
        }
    }
}
