//! Announces content in the DHT. The keys are on disk, in the order of their positions. A new key is due at once, and a
//! sweep through the key space makes each key due again once per cycle.

mod list;
mod send;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pinfold_base::backoff::Backoff;
use pinfold_base::time::Timestamp;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, Error, PeerId, PinMode, Result};
use tokio::sync::Notify;
use tokio::time::sleep;

use self::store::Store;
use crate::dht::{Dht, Region, position_of};
use crate::{Content, Strategy};

/// Servers keep a record for 48 hours. They may forget its addresses much earlier: see [`crate::presence`].
const CYCLE_SECONDS: i64 = 22 * 3600;

/// Age from which a record should long have been renewed.
const OVERDUE_SECONDS: i64 = 30 * 3600;

/// The cycle has 2^8 slots of time, one for each region of this size.
const SLOT_BITS: u32 = 8;
const SLOTS: i64 = 1 << SLOT_BITS;
const SLOT_SECONDS: i64 = CYCLE_SECONDS / SLOTS;

/// Pauses after failures.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// All clones refer to the same announcer.
#[derive(Clone)]
pub struct Announcer(Arc<Inner>);

struct Inner {
    store: Store,
    dht: Arc<Dht>,
    strategy: Strategy,
    /// The slot of the cycle at which this node's sweep begins, so that two announcers of a key take turns.
    phase: i64,
    sending: Worker,
    listing: Worker,
    has_new_pins: Notify,
    has_new_roots: Notify,
    has_new_keys: Notify,
    overdue_keys: AtomicU64,
}

fn now() -> i64 {
    Timestamp::now().seconds
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::internal(format!("announce.db: {error}; if the file is damaged, stop the peer and delete it"))
}

impl Announcer {
    pub(crate) async fn open(path: &Path, dht: Arc<Dht>, own: &PeerId, strategy: Strategy) -> Result<Announcer> {
        Ok(Announcer(Arc::new(Inner {
            store: Store::open(path, strategy).await.map_err(failed)?,
            dht,
            strategy,
            phase: i64::from(position_of(own).to_be_bytes()[0]),
            sending: Worker::in_steps("announce", "key").startable(),
            listing: Worker::in_steps("announce-list", "block"),
            has_new_pins: Notify::new(),
            has_new_roots: Notify::new(),
            has_new_keys: Notify::new(),
            overdue_keys: AtomicU64::new(0),
        })))
    }

    /// Announces pins as soon as they are complete, and stops announcing those without a mode. Pins that have just changed
    /// go first.
    pub async fn set(&self, pins: &[(Cid, Option<PinMode>)], have_changed: bool) -> Result<()> {
        if !pins.is_empty() && self.0.store.set(pins, have_changed).await.map_err(failed)? {
            self.0.has_new_pins.notify_one();
        }
        Ok(())
    }

    /// Lists the announced pins by their CIDs in binary form.
    pub async fn pins_after(&self, after: &[u8], limit: u32) -> Result<Vec<Vec<u8>>> {
        self.0.store.pins_after(after, limit).await.map_err(failed)
    }

    /// The Unix time at which a block was last announced.
    pub async fn announced_at(&self, cid: &Cid) -> Result<Option<i64>> {
        self.0.store.announced_at(cid).await.map_err(failed)
    }

    /// A lower bound for the number of records that have expired, or soon will. It is a few minutes old at most.
    pub fn overdue_keys(&self) -> u64 {
        self.0.overdue_keys.load(Ordering::Relaxed)
    }

    /// Returns a pin for each block that is announced.
    pub(crate) async fn roots_of(&self, cids: &[Cid]) -> Vec<Option<Cid>> {
        // The workers report problems of the database.
        self.0.store.roots_of(cids).await.unwrap_or_else(|_| vec![None; cids.len()])
    }

    pub(crate) fn workers(&self) -> Vec<Worker> {
        vec![self.0.sending.clone(), self.0.listing.clone()]
    }

    /// Ends the pause after a failure, because its cause may be gone.
    pub(crate) fn retry(&self) {
        self.0.has_new_keys.notify_one();
    }

    pub(crate) async fn close(&self) {
        self.0.store.close().await;
    }

    pub(crate) async fn run(&self, content: Arc<dyn Content>) {
        let inner = &self.0;
        let content = &content;
        tokio::join!(
            inner.listing.supervise(|| repeat(&inner.listing, || inner.list_roots(&**content))),
            inner.listing.supervise(|| repeat(&inner.listing, || inner.list_contents(&**content))),
            inner.sending.supervise(|| repeat(&inner.sending, || inner.sweep())),
            inner.sending.supervise(|| inner.send_when_due(content)),
        );
    }
}

async fn repeat<F: Future<Output = Result<()>>>(worker: &Worker, work: impl Fn() -> F) {
    let mut backoff = BACKOFF;
    loop {
        match work().await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                tracing::warn!(%error, "cannot update the list of announced content");
                worker.fail(error);
                sleep(backoff.pause()).await;
            }
        }
    }
}

impl Inner {
    /// Makes the keys of all slots due that have begun since the last call, and waits for the next slot.
    async fn sweep(&self) -> Result<()> {
        let current = now() / SLOT_SECONDS;
        let last = self.store.slot().await.map_err(failed)?;
        let earliest = current + 1 - SLOTS;
        // If the clock was set back, the sweep continues from the new time.
        let first = if last > current { current } else { (last + 1).max(earliest) };
        for slot in first..=current {
            self.store.renew(self.region_of(slot), Some(slot), now()).await.map_err(failed)?;
        }
        self.store.forget_removed().await.map_err(failed)?;
        self.count_overdue().await?;
        self.has_new_keys.notify_one();
        sleep(until_next_slot()).await;
        Ok(())
    }

    async fn count_overdue(&self) -> Result<()> {
        let count = self.store.overdue(now() - OVERDUE_SECONDS).await.map_err(failed)?;
        self.overdue_keys.store(count, Ordering::Relaxed);
        Ok(())
    }

    fn region_of(&self, slot: i64) -> Region {
        let number = (slot + self.phase).rem_euclid(SLOTS);
        Region::numbered(u32::try_from(number).unwrap_or(0), SLOT_BITS)
    }

    /// Makes all keys due, even those that were announced a short time ago.
    async fn renew_all(&self) -> Result<()> {
        for slot in 0..SLOTS {
            self.store.renew(self.region_of(slot), None, now()).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn send_when_due(self: &Arc<Self>, content: &Arc<dyn Content>) {
        let mut backoff = BACKOFF;
        loop {
            let is_requested = self.sending.is_requested();
            let mut pause = until_next_slot();
            if is_requested || self.store.has_due().await.unwrap_or(true) {
                let mut run = self.sending.begin().await;
                let sending = async {
                    if is_requested {
                        self.renew_all().await?;
                    }
                    self.send_all(content, &mut run).await?;
                    self.count_overdue().await
                };
                let sent = sending.await;
                run.finish(&sent);
                match sent {
                    Ok(()) => {
                        backoff.reset();
                        continue;
                    }
                    Err(error) => tracing::debug!(%error, "cannot announce content"),
                }
                pause = backoff.pause();
                sleep(BACKOFF.after(1)).await;
            }
            tokio::select! {
                _ = self.sending.sleep_unless_requested(pause) => {}
                () = self.has_new_keys.notified() => {}
            }
        }
    }
}

fn until_next_slot() -> Duration {
    Duration::from_secs((SLOT_SECONDS - now().rem_euclid(SLOT_SECONDS)).unsigned_abs())
}
