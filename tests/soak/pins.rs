//! Clients that create batches of pins at a constant rate. Half of the batches expire. The clients unpin the others
//! later, and thereby check that the cluster has not lost any of these pins.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use ctl::client::{Client, Failure, Outcome};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use pinfold_common::model::metric::PINQUEUE;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error};
use pinfold_proto::api;
use pinfold_proto::api::pin_many_reply::result::Result as Pinned;
use tokio::sync::{Semaphore, watch};
use tokio::time::MissedTickBehavior;

use crate::attempts::SoakError;
use crate::ledger::BATCH_PINS;
use crate::plan::LIFETIME;
use crate::report::count;
use crate::world::World;

/// Maximum number of batches that are pinned or unpinned at the same time.
const BATCHES_AT_ONCE: usize = 16;
/// Number of pins of a batch that are unpinned at the same time.
const UNPINS_AT_ONCE: usize = 4;
/// Maximum number of batches that wait while the cluster accepts no requests.
const DELAYED_BATCHES: usize = 100;
/// The clients pause while a queue of pin or unpin operations is longer than this. Otherwise, a slow
/// machine would never catch up, and the waiting operations would take more and more disk space.
const MAX_QUEUED_PINS: u64 = 3000;
/// Maximum time for which the clients pause because of a long queue. After this time, all earlier pins have expired or
/// were removed, so the queue must be short.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// Interval at which the clients check how many pins are queued.
const QUEUE_INTERVAL: Duration = Duration::from_secs(5);

struct Clients<'a> {
    world: &'a World<'a>,
    permits: Semaphore,
    /// Number of pins in the longest queue.
    queued: watch::Sender<u64>,
}

/// Whether the CID was pinned before the unpin request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Yes,
    No,
}

/// Returns only if an acknowledged pin is lost or the cluster stops accepting requests.
pub async fn run(world: &World<'_>) -> Result<Infallible, SoakError> {
    let clients = Clients { world, permits: Semaphore::new(BATCHES_AT_ONCE), queued: watch::Sender::new(0) };
    tokio::select! {
        ended = clients.create_batches() => ended,
        ended = clients.watch_queues() => ended,
    }
}

impl Clients<'_> {
    async fn create_batches(&self) -> Result<Infallible, SoakError> {
        let interval = self.world.plan.batch_interval();
        let existing = LIFETIME.as_nanos() / interval.as_nanos();
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let lives = stream::unfold((ticks, 0), move |(mut ticks, batch)| async move {
            ticks.tick().await;
            let waited = self.wait_for_nodes().await;
            let life = async move {
                waited?;
                self.live(batch).await
            };
            Some((life, (ticks, batch + 1)))
        });
        let mut ended_lives = std::pin::pin!(lives.buffer_unordered(existing as usize + DELAYED_BATCHES));
        while let Some(ended) = ended_lives.next().await {
            ended?;
        }
        unreachable!("the batches have no end")
    }

    /// Waits until the queues of all IPFS nodes are short enough. Fails after [`MAX_PAUSE`].
    async fn wait_for_nodes(&self) -> Result<(), SoakError> {
        let started = Instant::now();
        let mut queued = self.queued.subscribe();
        let shortened = queued.wait_for(|queued| *queued <= MAX_QUEUED_PINS);
        let is_stuck = tokio::time::timeout(MAX_PAUSE, shortened).await.is_err();
        let paused = &self.world.report.paused;
        paused.set(paused.get() + started.elapsed());
        if is_stuck {
            let why = format!(
                "more than {MAX_QUEUED_PINS} operations are still queued, {MAX_PAUSE:?} after the last new pin"
            );
            return Err(why.into());
        }
        Ok(())
    }

    async fn watch_queues(&self) -> Result<Infallible, SoakError> {
        loop {
            let pins = self.world.cluster.ask("read the queues", longest_queue).await?;
            let unpins = self.world.cluster.ask("list the queued unpins", queued_unpins).await?;
            self.queued.send_replace(pins.max(unpins));
            tokio::time::sleep(QUEUE_INTERVAL).await;
        }
    }

    /// Pins a batch. If the batch does not expire, unpins it later.
    async fn live(&self, batch: u64) -> Result<(), SoakError> {
        let permit = self.permits.acquire().await?;
        let expires_at = batch.is_multiple_of(2).then(|| Timestamp::now().seconds + LIFETIME.as_secs() as i64);
        self.create(batch, expires_at).await?;
        drop(permit);
        if expires_at.is_some() {
            return Ok(());
        }
        tokio::time::sleep(LIFETIME).await;
        let _permit = self.permits.acquire().await?;
        self.remove(batch).await
    }

    async fn create(&self, batch: u64, expires_at: Option<i64>) -> Result<(), SoakError> {
        let World { cluster, ledger, names, report, .. } = self.world;
        let request = |item: u32| api::PinRequest {
            cid: names.cid(batch, item).to_bytes(),
            name: Some(format!("batch {batch}, pin {item}")),
            expire_at_seconds: expires_at,
            ..api::PinRequest::default()
        };
        let requests = (0..BATCH_PINS).map(request).collect();
        let call = api::PinManyRequest { requests, request_key: format!("pin {batch}").into_bytes() };
        ledger.borrow_mut().request(batch, expires_at);
        let started = Instant::now();
        cluster.ask("create pins", |client| pin_all(client, call.clone())).await?;
        ledger.borrow_mut().acknowledge(batch);
        report.waited(started.elapsed());
        count(&report.pins_created, BATCH_PINS.into());
        Ok(())
    }

    async fn remove(&self, batch: u64) -> Result<(), SoakError> {
        self.world.ledger.borrow_mut().remove(batch);
        let items = stream::iter((0..BATCH_PINS).map(Ok));
        items.try_for_each_concurrent(UNPINS_AT_ONCE, |item| self.remove_pin(batch, item)).await?;
        self.world.ledger.borrow_mut().forget(batch);
        count(&self.world.report.pins_removed, BATCH_PINS.into());
        Ok(())
    }

    async fn remove_pin(&self, batch: u64, item: u32) -> Result<(), SoakError> {
        let World { cluster, names, .. } = self.world;
        let request_key = format!("unpin {batch} {item}").into_bytes();
        let call = api::UnpinRequest { cid: names.cid(batch, item).to_bytes(), request_key, purge: false };
        let user = cluster.access().user;
        let found = cluster.ask("unpin", |client| unpin(client, call.clone())).await?;
        // An earlier attempt may have removed the pin, although its answer was lost. The request key lets a retry get
        // the same answer, but only if the clients still use the same account.
        if found == Found::No && cluster.access().user == user {
            return Err(format!("pin {item} of batch {batch} is lost: it was acknowledged").into());
        }
        Ok(())
    }
}

/// Returns the number of pins in the longest queue of all peers.
async fn longest_queue(client: Client) -> Outcome<u64> {
    let request = api::MetricsRequest { name: PINQUEUE.to_owned() };
    let metrics = client.cluster().metrics(request).await?.into_inner().metrics;
    Ok(metrics.iter().filter_map(|metric| metric.value.parse().ok()).max().unwrap_or(0))
}

/// Counts the pins that wait to be unpinned on any peer. Stops counting above [`MAX_QUEUED_PINS`].
async fn queued_unpins(client: Client) -> Outcome<u64> {
    let filter = TrackerStatus::UnpinQueued.bit();
    let request = api::StatusAllRequest { filter, limit: MAX_QUEUED_PINS + 1, ..api::StatusAllRequest::default() };
    let mut replies = client.pins().status_all(request).await?.into_inner();
    let mut queued = 0;
    while let Some(reply) = replies.message().await? {
        queued += reply.items.len() as u64;
    }
    Ok(queued)
}

/// Pins a batch. Fails if any pin is refused. The request key makes it safe to repeat the whole batch.
async fn pin_all(client: Client, call: api::PinManyRequest) -> Outcome {
    for result in client.pins().pin_many(call).await?.into_inner().results {
        if let Some(Pinned::Failure(failure)) = result.result {
            return Err(Failure::Api(Error::unavailable(failure.message)));
        }
    }
    Ok(())
}

async fn unpin(client: Client, call: api::UnpinRequest) -> Outcome<Found> {
    match client.pins().unpin(call).await.map_err(Failure::from) {
        Ok(_) => Ok(Found::Yes),
        Err(Failure::Api(error)) if error.code == Code::NotFound => Ok(Found::No),
        Err(failure) => Err(failure),
    }
}
