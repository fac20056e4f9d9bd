//! Completes the DAG of a pin. It skips what the store knows to be whole, hashes the other blocks on disk, and fetches
//! the rest in streams. Its cost follows what is new, and its memory depends on neither the width nor the depth.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, BoxStream, FuturesOrdered, ReadyChunks, SelectAll, StreamExt as _};
use ipfs_blockstore::stack::CidStack;
use ipfs_blockstore::store::Presence;
use ipfs_network::exchange::{Streamed, Want};
use ipfs_unixfs::{Verified, check_codec_known, codec, stored_links};
use pinfold_base::byte_rate::ByteRate;
use pinfold_base::key_set::KeySet;
use pinfold_base::{Cid, PinMode};
use tokio::time::{Instant, sleep_until};

use super::Inner;
use crate::dag::is_new;
use crate::sources::Sources;
use crate::{NodeError, PinEvent, PinProgress, Result};

/// Number of batches that run at the same time, so that one begins while another one ends.
const PARALLEL_BATCHES: usize = 2;
/// Maximum number of streamed blocks that are handed to the store together.
const GROUP_BLOCKS: usize = 256;
/// Maximum size of the blocks whose links wait until the blocks are on disk.
const WAITING_BYTES: usize = 32 * 1024 * 1024;
/// After a block that no source has, the attempt goes on with the others, because they may be the last copies. It ends
/// when as many blocks in a row are missing as the running batches hold, or none has arrived for this time.
const AFTER_MISS: Duration = Duration::from_secs(20);
/// Minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Blocks that a batch has found, by what the store knew about them. An empty group shows that it is waiting its turn.
struct Group {
    blocks: Vec<Verified>,
    before: Presence,
}

type Groups<'a> = BoxStream<'a, Result<Group>>;

/// Where the blocks of one pin come from.
#[derive(Clone, Copy)]
pub struct Fetcher<'a> {
    pub inner: &'a Inner,
    pub sources: &'a Sources,
    pub root: Cid,
}

pub struct Fill<'a> {
    fetcher: Fetcher<'a>,
    mode: PinMode,
    seen: KeySet,
    pending: CidStack,
    progress: PinProgress,
    /// Whether `progress` includes the blocks that were intact at the start.
    is_resumed: bool,
    rate: Option<ByteRate>,
    report: &'a (dyn Fn(PinEvent) + Sync),
    next_report: Instant,
}

impl<'a> Fill<'a> {
    /// `earlier` is what earlier attempts have stored.
    pub fn new(
        fetcher: Fetcher<'a>,
        mode: PinMode,
        earlier: Option<PinProgress>,
        rate: Option<ByteRate>,
        report: &'a (dyn Fn(PinEvent) + Sync),
    ) -> Fill<'a> {
        let scratch = fetcher.inner.store.scratch();
        let seen = KeySet::new(scratch);
        let pending = CidStack::new(scratch);
        let progress = earlier.unwrap_or_default();
        let is_resumed = earlier.is_some();
        Fill { fetcher, mode, seen, pending, progress, is_resumed, rate, report, next_report: Instant::now() }
    }

    pub async fn run(mut self, roots: Vec<Cid>) -> Result<PinProgress> {
        let outcome = self.fill(roots).await;
        if outcome.is_err() && self.progress.blocks > 0 {
            // The next attempt is scheduled by how far this one got.
            (self.report)(PinEvent::Progress(self.progress));
        }
        outcome?;
        Ok(self.progress)
    }

    async fn fill(&mut self, roots: Vec<Cid>) -> Result<()> {
        self.push(roots).await?;
        let inner = self.fetcher.inner;
        let mut timeout = self.fetcher.inner.config.pin_timeout;
        let mut batches: SelectAll<Groups<'a>> = SelectAll::new();
        // Links are followed only when their block is on disk. From then on, the store keeps what they lead to.
        let mut storing: FuturesOrdered<BoxFuture<'a, Result<Vec<Verified>>>> = FuturesOrdered::new();
        let mut waiting_bytes = 0;
        let mut stalled_at = Instant::now() + timeout;
        let mut first_miss = None;
        let mut misses = 0;
        let max_misses = inner.config.batch_blocks * PARALLEL_BATCHES;
        loop {
            while batches.len() < PARALLEL_BATCHES {
                let cids = self.pop().await?;
                if cids.is_empty() {
                    break;
                }
                batches.push(stream::once(find(self.fetcher, self.mode, cids)).flatten().boxed());
            }
            if batches.is_empty() && storing.is_empty() {
                return first_miss.map_or(Ok(()), Err);
            }
            let running = batches.len();
            tokio::select! {
                biased;
                Some(stored) = storing.next() => {
                    for block in stored? {
                        waiting_bytes -= block.data().len();
                        self.push(stored_links(block.cid(), block.data())?).await?;
                    }
                }
                group = next_or_end(&mut batches, running), if running > 0 && waiting_bytes < WAITING_BYTES => {
                    match group {
                        Some(Err(error @ NodeError::NoProviders(_))) if misses < max_misses => {
                            if first_miss.is_none() {
                                first_miss = Some(error);
                                timeout = timeout.min(AFTER_MISS);
                                stalled_at = Instant::now() + timeout;
                            }
                            misses += 1;
                            continue;
                        }
                        Some(Err(error)) => return Err(error),
                        Some(Ok(group)) if group.blocks.is_empty() => (self.report)(PinEvent::Waiting),
                        Some(Ok(group)) => {
                            misses = 0;
                            let (stored, parents) = self.store(group).await?;
                            waiting_bytes += parents.iter().map(|block| block.data().len()).sum::<usize>();
                            storing.push_back(async move { stored.await.map(|()| parents) }.boxed());
                        }
                        None => {}
                    }
                }
                () = sleep_until(stalled_at) => {
                    let PinProgress { blocks, bytes } = self.progress;
                    let stalled = format!("no progress for {timeout:?} after {blocks} blocks and {bytes} bytes");
                    return Err(first_miss.unwrap_or(NodeError::Stalled(stalled)));
                }
            }
            stalled_at = Instant::now() + timeout;
        }
    }

    /// Hands blocks to the store. Returns when they will be on disk, and those that may have links.
    async fn store(&mut self, Group { blocks, before }: Group) -> Result<(BoxFuture<'a, Result<()>>, Vec<Verified>)> {
        if before == Presence::Absent
            && let Some(rate) = &self.rate
        {
            for block in &blocks {
                rate.take(block.data().len() as u64).await;
            }
        }

        self.fetcher.inner.set_busy();
        if before != Presence::Intact || !self.is_resumed {
            for block in &blocks {
                self.progress.add_block(block.data().len() as u64);
            }
        }
        if Instant::now() >= self.next_report {
            self.next_report = Instant::now() + PROGRESS_INTERVAL;
            (self.report)(PinEvent::Progress(self.progress));
        }

        let has_links = |block: &&Verified| {
            self.mode == PinMode::Recursive
                && !stored_links(block.cid(), block.data()).is_ok_and(|links| links.is_empty())
        };
        let parents = blocks.iter().filter(has_links).cloned().collect();

        let blocks =
            blocks.into_iter().map(|block| Verified::unchanged(as_pinned(block.cid(), self.mode), block.into_data()));
        let enqueued = match before {
            Presence::Absent => self.fetcher.inner.store.enqueue_for(blocks.collect(), &self.fetcher.root).await?,
            Presence::Unchecked | Presence::Damaged => self.fetcher.inner.store.confirm(blocks.collect()).await?,
            Presence::Intact | Presence::Whole => return Ok((std::future::ready(Ok(())).boxed(), parents)),
        };
        Ok((async move { Ok(enqueued.on_disk().await?) }.boxed(), parents))
    }

    async fn push(&mut self, cids: Vec<Cid>) -> Result<()> {
        // The first link is followed next, because a depth-first walk has fewer pending links.
        for cid in cids.into_iter().rev() {
            if self.mode == PinMode::Recursive {
                check_codec_known(&cid)?;
            }
            if is_new(&mut self.seen, &cid)? {
                self.pending.push(cid).await?;
            }
        }
        Ok(())
    }

    async fn pop(&mut self) -> Result<Vec<Cid>> {
        let mut cids = Vec::new();
        while cids.len() < self.fetcher.inner.config.batch_blocks
            && let Some(cid) = self.pending.pop().await?
        {
            cids.push(cid);
        }
        Ok(cids)
    }
}

/// Returns the next group, or `None` as soon as fewer than `running` batches are left.
async fn next_or_end(batches: &mut SelectAll<Groups<'_>>, running: usize) -> Option<Result<Group>> {
    std::future::poll_fn(|context| match batches.poll_next_unpin(context) {
        std::task::Poll::Pending if batches.len() < running => std::task::Poll::Ready(None),
        polled => polled,
    })
    .await
}

/// Runs a query as a task of its own. A batch is not polled while the store is full, and must not keep a connection
/// that the collection needs to free space.
async fn spawn_query<T: Send + 'static>(
    query: impl Future<Output = ipfs_blockstore::Result<T>> + Send + 'static,
) -> Result<T> {
    Ok(tokio::spawn(query).await.map_err(|error| NodeError::Other(error.to_string()))??)
}

/// A direct pin needs only the data of its block.
fn as_pinned(cid: &Cid, mode: PinMode) -> Cid {
    if mode == PinMode::Direct { Cid::new_v1(codec::RAW, *cid.hash()) } else { *cid }
}

/// Returns all blocks of a batch, except those that are whole.
async fn find(fetcher: Fetcher<'_>, mode: PinMode, cids: Vec<Cid>) -> Groups<'_> {
    let nodes: Vec<Cid> = cids.iter().map(|cid| as_pinned(cid, mode)).collect();
    let store = fetcher.inner.store.clone();
    let presence = match spawn_query(async move { store.presence(&nodes).await }).await {
        Ok(presence) => presence,
        Err(error) => return stream::iter([Err(error)]).boxed(),
    };

    let with = |wanted| {
        cids.iter().zip(&presence).filter(|(_, found)| **found == wanted).map(|(cid, _)| *cid).collect::<Vec<_>>()
    };
    let intact = read(fetcher, with(Presence::Intact), Presence::Intact);
    let unchecked = read(fetcher, with(Presence::Unchecked), Presence::Unchecked);
    // The disk may be able to read a damaged block again, and nobody else may have it.
    let damaged = read(fetcher, with(Presence::Damaged), Presence::Unchecked);
    intact.chain(unchecked).chain(damaged).chain(fetch(fetcher, with(Presence::Absent))).boxed()
}

/// Reads blocks, and then fetches those that could not be read.
fn read(fetcher: Fetcher<'_>, cids: Vec<Cid>, before: Presence) -> Groups<'_> {
    let runs = stream::unfold(Some((cids, Vec::new())), move |state| async move {
        let (mut cids, mut missing) = state?;
        if cids.is_empty() {
            return Some((fetch(fetcher, missing), None));
        }
        let store = fetcher.inner.store.clone();
        let wanted = cids.clone();
        let run = match spawn_query(async move { store.hash_run(&wanted).await }).await {
            Ok(run) => run,
            Err(error) => return Some((stream::iter([Err(error)]).boxed(), None)),
        };
        missing.extend(cids.drain(..run.len()).zip(&run).filter(|(_, block)| block.is_none()).map(|(cid, _)| cid));
        let blocks: Vec<Verified> = run.into_iter().flatten().collect();
        let group = (!blocks.is_empty()).then_some(Ok(Group { blocks, before }));
        Some((stream::iter(group).boxed(), Some((cids, missing))))
    });
    runs.flatten().boxed()
}

/// Streams the blocks. What no source can stream is asked for one by one.
fn fetch(fetcher: Fetcher<'_>, cids: Vec<Cid>) -> Groups<'_> {
    let parts = stream::unfold(Some(Fetching::open(fetcher, cids)), move |state| async move {
        let mut fetching = state?;
        if let Some(blocks) = fetching.next().await {
            return Some((stream::iter([Ok(Group { blocks, before: Presence::Absent })]).boxed(), Some(fetching)));
        }
        let Fetching { mut cids, received, is_interrupted, .. } = fetching;
        cids.retain(|cid| !received.contains(cid));
        if !is_interrupted || cids.is_empty() {
            return Some((fetch_singly(fetcher, cids), None));
        }
        // One block waits until the source is back, and then the stream is opened again.
        let rest = cids.split_off(1);
        Some((fetch_singly(fetcher, cids), Some(Fetching::open(fetcher, rest))))
    });
    parts.flatten().boxed()
}

fn fetch_singly(fetcher: Fetcher<'_>, cids: Vec<Cid>) -> Groups<'_> {
    let Fetcher { inner, sources, root } = fetcher;
    let request = move |cid| sources.fetch_patiently(Want { cid, root }, inner.config.pin_timeout).boxed();
    let blocks = stream::iter(cids).map(request).buffer_unordered(inner.config.fetch_parallel.max(1));
    blocks.map(|block| Ok(Group { blocks: vec![block?], before: Presence::Absent })).boxed()
}

/// One stream of blocks, and what it has delivered.
struct Fetching {
    stream: ReadyChunks<BoxStream<'static, Streamed>>,
    cids: Vec<Cid>,
    received: HashSet<Cid>,
    is_interrupted: bool,
}

impl Fetching {
    fn open(fetcher: Fetcher<'_>, cids: Vec<Cid>) -> Fetching {
        let stream = if cids.len() > 1 {
            fetcher.sources.fetch_many(fetcher.root, cids.clone())
        } else {
            stream::empty().boxed()
        };
        Fetching { stream: stream.ready_chunks(GROUP_BLOCKS), cids, received: HashSet::new(), is_interrupted: false }
    }

    /// Returns no blocks if the source is only sending others.
    async fn next(&mut self) -> Option<Vec<Verified>> {
        let mut blocks = Vec::new();
        let mut is_waiting = false;
        while blocks.is_empty() && !is_waiting {
            for streamed in self.stream.next().await? {
                match streamed {
                    Streamed::Block(block) => blocks.push(block),
                    Streamed::Waiting => is_waiting = true,
                    Streamed::Interrupted => self.is_interrupted = true,
                }
            }
        }
        self.received.extend(blocks.iter().map(|block| *block.cid()));
        Some(blocks)
    }
}
