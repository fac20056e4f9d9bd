//! Pins the roots of an upload whose blocks have been stored, and returns only when enough copies are safe.

use std::collections::BTreeSet;

use futures::future::join_all;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use pinfold_common::Code;

use pinfold_common::model::pin::{Pin, PinRequest};
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::PinnedCall;

use super::confirm::wait_until_pinned;
use super::sink::{self, ROOTS_PER_REPORT, Receiver, refuse};
use super::target::{Pinned, Target};

/// Number of roots that are pinned at the same time.
const PARALLEL_PINS: usize = 32;

/// The errors after which it is certain that a root is not pinned.
pub(super) const REFUSALS: [Code; 6] = [
    Code::OverQuota,
    Code::Rejected,
    Code::InvalidArgument,
    Code::PermissionDenied,
    Code::NotEnoughPeers,
    Code::StorageFull,
];

pub(super) struct Pinning<'a> {
    pub target: &'a dyn Target,
    /// Returns the request for a root.
    pub request: &'a (dyn Fn(Cid) -> PinRequest + Sync),
    /// Applies only to the last root, because the results of one key are stored together. Repeating the requests for the
    /// other roots does no harm.
    pub request_key: Vec<u8>,
    /// The unfinished upload that the pins end; empty if there is none.
    pub upload_key: &'a [u8],
    pub receivers: &'a [Receiver],
    /// Number of peers that must keep the content.
    pub min_copies: usize,
    pub committed: Mutex<Committed>,
}

/// What has reached the pinset so far, even if its copies are not confirmed.
#[derive(Default)]
pub(super) struct Committed {
    roots: Vec<Vec<u8>>,
    index: u64,
    has_failed: bool,
    /// Whether a further root may be pinned.
    is_uncertain: bool,
}

/// The result of pinning all roots.
pub(super) struct Outcome {
    /// The pin of the last root.
    pub pin: Pin,
    /// Log index at which the pinset contains all pins.
    pub index: u64,
    /// Receivers that may have lost blocks.
    pub failed: Vec<(PeerId, Error)>,
}

/// The combined results of the roots that have been pinned so far.
#[derive(Default)]
struct Results {
    /// The highest log index of a pin.
    index: u64,
    /// The first failure of each peer.
    failed: Vec<(PeerId, Error)>,
    holders: BTreeSet<PeerId>,
    /// Receivers that at least one pin is not allocated to.
    left_out: BTreeSet<PeerId>,
}

impl Pinning<'_> {
    /// `others` are the roots before `last`.
    pub async fn run(&self, others: &[Cid], last: Cid) -> Result<Outcome> {
        let outcome = self.pin_all(others, last).await;
        let Committed { roots, index, has_failed, is_uncertain } = std::mem::take(&mut *self.committed.lock());
        if has_failed && !is_uncertain {
            refuse(self.target, self.receivers, &roots, index).await;
        }
        outcome
    }

    async fn pin_all(&self, others: &[Cid], last: Cid) -> Result<Outcome> {
        let mut results = Results::default();
        let roots = stream::iter(others.to_vec()).take_while(|_| std::future::ready(!self.committed.lock().has_failed));
        let mut pins = roots.map(|root| self.pin(root, Vec::new())).buffer_unordered(PARALLEL_PINS);
        // The requests that are on their way must end, because the receivers need to know what is pinned.
        let mut first_error = None;
        while let Some(result) = pins.next().await {
            match result {
                Ok((pinned, failures)) => self.record(&mut results, &pinned, failures),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(()), Err)?;
        let (pinned, failures) = self.pin(last, self.request_key.clone()).await?;
        self.record(&mut results, &pinned, failures);

        let Results { index, failed, mut holders, left_out } = results;
        holders.extend(self.receivers.iter().map(|receiver| receiver.peer));
        let roots: Vec<Vec<u8>> = others.iter().chain([&last]).map(Cid::to_bytes).collect();
        let news = |peer: &PeerId| {
            let news = PinnedCall { index, upload: self.upload_key.to_vec(), ..PinnedCall::default() };
            match self.receivers.iter().find(|receiver| receiver.peer == *peer) {
                // Its hold goes on protecting the blocks, which the holders may not have yet.
                Some(receiver) if left_out.contains(peer) => PinnedCall { spare_hold: receiver.hold, ..news },
                Some(receiver) => PinnedCall { hold: receiver.hold, ..news },
                None => news,
            }
        };
        join_all(holders.iter().map(|peer| self.report(*peer, &roots, news(peer)))).await;
        Ok(Outcome { pin: pinned.pin, index, failed })
    }

    fn record(&self, results: &mut Results, pinned: &Pinned, failures: Vec<(PeerId, Error)>) {
        results.index = results.index.max(pinned.index);
        results.holders.extend(self.holders(&pinned.pin));
        for receiver in self.receivers {
            if pinned.pin.is_remote_for(&receiver.peer) {
                results.left_out.insert(receiver.peer);
            }
        }
        for (peer, error) in failures {
            if results.failed.iter().all(|(known, _)| *known != peer) {
                results.failed.push((peer, error));
            }
        }
    }

    fn holders(&self, pin: &Pin) -> Vec<PeerId> {
        if pin.options.is_everywhere() { self.target.members() } else { pin.allocations.clone() }
    }

    async fn commit(&self, root: Cid, request_key: Vec<u8>) -> Result<Pinned> {
        let pinned = self.target.pin((self.request)(root), request_key).await;
        let mut committed = self.committed.lock();
        match &pinned {
            Ok(pinned) => {
                committed.roots.push(root.to_bytes());
                committed.index = committed.index.max(pinned.index);
            }
            Err(error) => {
                committed.has_failed = true;
                committed.is_uncertain |= !REFUSALS.contains(&error.code);
            }
        }
        pinned
    }

    /// Pins one root, and returns the receivers that may have lost its blocks. Fails if too few copies are safe.
    async fn pin(&self, root: Cid, request_key: Vec<u8>) -> Result<(Pinned, Vec<(PeerId, Error)>)> {
        let pinned = self.commit(root, request_key).await?;
        let Pinned { pin, index, departing } = &pinned;
        let confirm = |peer: PeerId| async move {
            wait_until_pinned(self.target, peer, &root, *index).await.map_err(|error| (peer, error))
        };
        let staying = || self.receivers.iter().filter(|receiver| !departing.contains(&receiver.peer));
        let unprotected = staying().filter(|receiver| receiver.is_unprotected && !pin.is_remote_for(&receiver.peer));
        let confirmed = join_all(unprotected.map(|receiver| confirm(receiver.peer))).await;
        let mut failed: Vec<(PeerId, Error)> = confirmed.into_iter().filter_map(Result::err).collect();

        let mut safe = staying().count() - failed.len();
        let mut needed = self.min_copies;
        if safe < needed && !departing.is_empty() {
            // Peers that are being removed do not count, so wait until other holders have fetched the content.
            let mut others = self.holders(pin);
            others.retain(|peer| self.receivers.iter().all(|receiver| receiver.peer != *peer));
            needed = needed.min(staying().count() + others.len()).max(1);
            let mut fetching: FuturesUnordered<_> = others.into_iter().map(confirm).collect();
            while safe < needed
                && let Some(outcome) = fetching.next().await
            {
                match outcome {
                    Ok(()) => safe += 1,
                    Err(failure) => failed.push(failure),
                }
            }
            failed.extend(departing.iter().map(|peer| (*peer, Error::unavailable("the peer is being removed"))));
        }
        if safe < needed {
            return Err(sink::reasons(&failed).context(format!(
                "the content is in the pinset, but too many destinations may have lost its blocks: {safe} of {} \
                 destinations have all blocks, {needed} are needed",
                self.receivers.len()
            )));
        }
        Ok((pinned, failed))
    }

    /// Tells a peer that the roots are pinned. If that fails, its hold expires, and its pins wait for their next attempt.
    async fn report(&self, peer: PeerId, roots: &[Vec<u8>], news: PinnedCall) {
        for cids in roots.chunks(ROOTS_PER_REPORT) {
            let report = PinnedCall { cids: cids.to_vec(), ..news.clone() };
            if let Err(error) = self.target.report_pinned(peer, report).await {
                tracing::debug!(%peer, %error, "cannot report that an upload is pinned");
                return;
            }
        }
    }
}
