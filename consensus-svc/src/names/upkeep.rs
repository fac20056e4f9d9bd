//! The leader's duties for names: it moves a name when the pending version is complete, unpins released versions, and
//! pins versions that are missing from the pinset. A new leader needs nothing from the old one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::Result;
use pinfold_common::backoff::Backoff;
use pinfold_common::model::names::current;
use pinfold_common::model::names::holder;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::{Name, Pin, ReleasedVersion};
use tokio::time::timeout;

use super::{Registry, bursts, decide, records};
use crate::cluster::holdings::Extent;
use crate::cluster::unreadable;
use crate::copies::{Awaited, CopySize, Inquiry};
use crate::space::limits::limited;

/// Time for which a released version stays pinned, for running downloads and for peers that lag.
const RELEASE_DELAY_SECONDS: u64 = 30;
/// Limits of the pause between two rounds. A change of the names ends it.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

impl Registry {
    /// Runs until `shutdown`.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let work = async {
            let mut facts = self.cluster.state.watch_facts();
            let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
            // The revision of each name whose versions have been found in the pinset.
            let mut verified: HashMap<String, u64> = HashMap::new();
            loop {
                if let Ok(Ok(())) = timeout(backoff.pause(), facts.changed()).await {
                    backoff.reset();
                }
                let Some(term) = self.cluster.leading_term() else { continue };
                let names = self.names();
                verified.retain(|label, revision| names.get(label).is_some_and(|name| name.revision == *revision));
                for name in names.values() {
                    match self.update_pins(term, name, verified.contains_key(&name.name)).await {
                        Ok(()) => {
                            verified.insert(name.name.clone(), name.revision);
                        }
                        Err(error) => {
                            tracing::debug!(%error, name = name.name, "cannot update the pins of a name; retrying")
                        }
                    }
                }
                if let Err(error) = self.advance(term).await {
                    tracing::debug!(%error, "cannot move the names; retrying");
                }
            }
        };
        shutdown.race(async { tokio::join!(work, self.measure_versions()) }).await;
    }

    /// Unpins the released versions that are due, and forgets expired records. Unless `is_verified`, also
    /// pins the versions that are missing.
    async fn update_pins(&self, term: u64, name: &Name, is_verified: bool) -> Result<()> {
        if name.released.iter().any(|released| self.is_due(name, released)) {
            let _turn = self.turn.lock().await;
            self.release(term, &name.name).await?;
        }
        if let Some(name) = records::without_expired(name, Timestamp::now()) {
            let _turn = self.turn.lock().await;
            self.commit(term, &name).await?;
        }
        if bursts::without_old(name, Timestamp::now().seconds).is_some() {
            self.release_old(term, name).await?;
        }
        if is_verified {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        let Some(name) = self.names().get(&name.name).cloned() else { return Ok(()) };
        self.pin_missing(&name).await
    }

    /// A clock that the other voters do not confirm releases nothing.
    async fn release_old(&self, term: u64, name: &Name) -> Result<()> {
        let now = Timestamp::now();
        let Ok(until) = crate::clocks::read(&self.cluster, now.seconds).await.expired_until() else { return Ok(()) };
        if let Some(after) = bursts::without_old(name, until) {
            let _turn = self.turn.lock().await;
            self.commit(term, &decide::with_releases(name, after, now)).await?;
        }
        Ok(())
    }

    /// Unpins the released versions that are due, and returns the log index. The caller has the turn.
    pub(super) async fn release(&self, term: u64, label: &str) -> Result<u64> {
        let Some(mut name) = self.names().get(label).map(|name| name.as_ref().clone()) else { return Ok(0) };
        let (due, waiting): (Vec<_>, Vec<_>) =
            name.released.iter().cloned().partition(|released| self.is_due(&name, released));
        name.released = waiting;
        for released in &due {
            self.unpin(&name, released).await?;
        }
        self.commit(term, &name).await
    }

    /// Moves the names whose pending versions are complete.
    async fn advance(&self, term: u64) -> Result<()> {
        let facts = self.cluster.state.facts();
        let mut waiting: Vec<(&Name, Pin)> = Vec::new();
        for name in facts.names.values() {
            let Some(pending) = &name.pending else { continue };
            if let Some(pin) = self.cluster.state.get(&pending.cid).await.map_err(unreadable)? {
                waiting.push((name.as_ref(), pin));
            }
        }

        let awaited: Vec<Awaited> = waiting.iter().map(|(name, pin)| Awaited::by(&holder(name).user, pin)).collect();
        let mut inquiry = Inquiry::new(&self.cluster, &facts.peers);
        let complete = inquiry.have_minimum(&awaited).await;
        for ((name, pin), is_complete) in waiting.iter().zip(complete) {
            let is_complete = is_complete || self.may_return_to(name, pin, &mut inquiry).await?;
            let limit = name.following.as_ref().map_or(0, |following| following.max_size_bytes);
            let size = if is_complete && !pin.measured {
                match inquiry.sizes(&[pin], Extent::Whole).await[0] {
                    CopySize::Measured(bytes) => Some(bytes),
                    CopySize::Unknown | CopySize::Pending => None,
                }
            } else {
                Some(pin.size_bytes)
            };
            let after = match size {
                _ if name.orphaned && name.following.is_some() => decide::abandoned(name, Timestamp::now()),
                Some(size) if limit > 0 && size > limit => decide::refused(name, Timestamp::now()),
                Some(size) if is_complete => decide::moved(name, &self.names(), size, Timestamp::now()),
                None if limit == 0 => decide::moved(name, &self.names(), 0, Timestamp::now()),
                Some(_) | None => continue,
            };
            let _turn = self.turn.lock().await;
            self.commit(term, &after).await?;
            if after.versions != name.versions {
                tracing::info!(
                    name = name.name,
                    cid = pinfold_common::model::names::text::cid(&pin.cid),
                    "a name has moved"
                );
            }
        }
        Ok(())
    }

    /// Whether `pin` is an earlier version that has as many complete copies as the current one. Going back to it then
    /// weakens nothing, and need not wait for a holder that is down.
    async fn may_return_to(&self, name: &Name, pin: &Pin, inquiry: &mut Inquiry<'_>) -> Result<bool> {
        if name.versions.iter().all(|version| version.cid != pin.cid) {
            return Ok(false);
        }
        let Some(present) = self.cluster.state.get(current(name)).await.map_err(unreadable)? else { return Ok(false) };
        let earlier_copies = inquiry.count(pin).await.complete;
        Ok(earlier_copies > 0 && earlier_copies >= inquiry.count(&present).await.complete)
    }

    /// With a quota, only one version waits, and only until there is a further one, because it does not count.
    fn is_due(&self, name: &Name, released: &ReleasedVersion) -> bool {
        let has_quota =
            limited(&self.cluster.state.facts().accounts, &name.owner).is_some_and(|user| user.quota_bytes.is_some());
        let is_overtaken = name.pending.is_some() || name.released.last() != Some(released);
        // A time in the future counts too, because the clock of an earlier leader may have been wrong.
        let has_waited = Timestamp::now().seconds.abs_diff(released.since_seconds) >= RELEASE_DELAY_SECONDS;
        name.removed || has_waited || (has_quota && is_overtaken && !released.is_passing)
    }
}
