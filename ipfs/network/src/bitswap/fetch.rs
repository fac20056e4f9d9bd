//! Fetches blocks over bitswap. The nodes that have had a block of a DAG are its holders, and each want goes to the
//! first holder whose window has space for it. If no holder has a block, a WANT_HAVE is broadcast to the connected nodes
//! that may have content, while a search connects to further ones.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use ipfs_unixfs::Verified;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_base::{Cid, PeerId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::message::{Hash, Kind, MAX_WANTS};
use super::provider::{Answer, WindowPermit};
use super::search::Report;
use super::{Bitswap, Link, Search};
use crate::exchange::{BlockExchange, Streamed, Want};
use crate::swarm::Contact;
use crate::{FetchError, Result};

/// Number of DAGs whose holders are remembered, and for how long.
const MAX_DAGS: u64 = 4096;
const DAG_TTL: Duration = Duration::from_secs(600);

const MAX_HOLDERS: usize = 8;

/// Number of blocks in a row that a holder may lack.
const MAX_MISSES: u32 = 16;

/// Number of blocks from which it is worth looking for further holders.
const LARGE_BATCH: usize = 64;

/// Maximum number of blocks whose holders are looked for at the same time.
const PARALLEL_BROADCASTS: usize = 128;

/// Interval at which new connections are noticed.
const CONNECTIONS_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum time for which a pin with origins waits. An origin behind NAT has to dial this node. The time is longer than
/// a dial can take, so that it does not show whether a port is open.
const MIN_ORIGIN_WAIT: Duration = Duration::from_secs(10);

/// Time after which another node is asked for the same block too: after a holder, and after a node that only says that
/// it has the block.
const HOLDER_HEAD_START: Duration = Duration::from_secs(15);
const CANDIDATE_HEAD_START: Duration = Duration::from_secs(1);

/// Time for which a broadcast that has nothing else to do waits for an answer: from an origin, a provider or a former
/// holder, and from any other node. Many nodes never say that they lack a block.
const NAMED_PATIENCE: Duration = Duration::from_secs(45);
const OTHER_PATIENCE: Duration = Duration::from_secs(4);

/// Minimum time between two searches for further holders because a block is late.
const SEEKING_PAUSE: Duration = Duration::from_secs(60);

/// Timeout for finding the holders of a block.
const BROADCAST_DEADLINE: Duration = Duration::from_secs(90);

#[derive(Clone)]
pub struct Fetcher(Arc<Inner>);

struct Inner {
    bitswap: Arc<Bitswap>,
    search: Arc<Search>,
    dags: Cache<Hash, Arc<Dag>>,
    broadcasts: Semaphore,
}

#[derive(Default)]
struct Dag {
    holders: Mutex<Vec<Holder>>,
    origins: Mutex<Vec<Contact>>,
    /// The running search for the root, which all blocks share.
    search: Mutex<Option<WeakShared<BoxFuture<'static, Report>>>>,
    has_sought_more: AtomicBool,
    /// When a late block last caused a search.
    sought_at: Mutex<Option<Instant>>,
    /// The last holder that has been dropped for its silence.
    silent_holder: Mutex<Option<PeerId>>,
}

#[derive(Clone)]
struct Holder {
    peer: PeerId,
    /// Number of blocks in a row that it has lacked.
    misses: u32,
}

/// A node that has answered a broadcast with the block, or with HAVE.
type Candidate = (Arc<Link>, Answer);

impl Dag {
    fn add(&self, peer: PeerId) {
        let mut holders = self.holders.lock();
        holders.retain(|holder| holder.peer != peer);
        holders.truncate(MAX_HOLDERS - 1);
        holders.push(Holder { peer, misses: 0 });
    }

    fn record(&self, peer: PeerId, answer: &Answer) {
        if matches!(answer, Answer::Silent) {
            *self.silent_holder.lock() = Some(peer);
        }
        let mut holders = self.holders.lock();
        if let Some(holder) = holders.iter_mut().find(|holder| holder.peer == peer) {
            holder.misses = match answer {
                Answer::Block(_) | Answer::Has => 0,
                Answer::Lacks => holder.misses + 1,
                Answer::Silent => MAX_MISSES,
            };
        }
        holders.retain(|holder| holder.misses < MAX_MISSES);
    }

    /// Whether it is time to look for further holders because a block is late.
    fn may_seek(&self) -> bool {
        let mut sought_at = self.sought_at.lock();
        let may_seek = sought_at.is_none_or(|at| at.elapsed() >= SEEKING_PAUSE);
        if may_seek {
            *sought_at = Some(Instant::now());
        }
        may_seek
    }
}

impl Fetcher {
    pub fn new(bitswap: Arc<Bitswap>, search: Arc<Search>) -> Fetcher {
        let dags = Cache::builder()
            .max_capacity(MAX_DAGS)
            .time_to_idle(DAG_TTL)
            .eviction_policy(EvictionPolicy::lru())
            .build();
        Fetcher(Arc::new(Inner { bitswap, search, dags, broadcasts: Semaphore::new(PARALLEL_BROADCASTS) }))
    }

    /// The origins are dialed when a block of the DAG is needed.
    pub fn set_origins(&self, root: &Cid, origins: Vec<Contact>) {
        *self.0.dag(root).origins.lock() = origins;
    }
}

impl Inner {
    fn dag(&self, root: &Cid) -> Arc<Dag> {
        self.dags.get_with(*root.hash(), Arc::default)
    }

    /// Waits until one of the holders that have not been tried has space in its window.
    async fn free_holder(&self, dag: &Dag, tried: &[PeerId]) -> Option<(Arc<Link>, WindowPermit)> {
        let holders = dag.holders.lock().clone();
        let permits = FuturesUnordered::new();
        for Holder { peer, .. } in holders {
            let is_connected = self.bitswap.swarm.connection(&peer).is_some_and(|best| best.may_carry_blocks());
            if tried.contains(&peer) || !is_connected {
                continue;
            }
            let link = self.bitswap.link(peer);
            permits.push(async move {
                let permit = link.provider.reserve(Kind::Block).await?;
                Some((link, permit))
            });
        }
        permits.filter_map(ready).next().await
    }

    /// Asks a node for a block, and keeps its connection meanwhile.
    async fn request_block(&self, link: &Link, cid: Cid, permit: WindowPermit) -> (PeerId, Answer) {
        let peer = link.provider.peer;
        let _hold = self.bitswap.swarm.connection(&peer).map(|connection| connection.hold());
        (peer, link.provider.ask(cid, Kind::Block, permit).await)
    }

    /// Asks one holder after the other, beginning with `next`. A slow holder does not keep the next one waiting.
    async fn ask_holders(
        self: &Arc<Self>,
        dag: &Arc<Dag>,
        Want { cid, root }: Want,
        mut next: Option<(Arc<Link>, WindowPermit)>,
    ) -> Option<Verified> {
        let mut pause = HOLDER_HEAD_START;
        let mut tried = Vec::new();
        let mut requests = FuturesUnordered::new();
        loop {
            if let Some((link, permit)) = next.take() {
                pause = HOLDER_HEAD_START;
                tried.push(link.provider.peer);
                requests.push(async move { self.request_block(&link, cid, permit).await });
            }
            tokio::select! {
                biased;
                ended = requests.next() => {
                    let (peer, answer) = ended?;
                    dag.record(peer, &answer);
                    if let Answer::Block(block) = answer {
                        return Some(block);
                    }
                }
                another = sleep(pause).then(|()| self.free_holder(dag, &tried)) => {
                    next = another;
                    pause = CANDIDATE_HEAD_START;
                    if next.is_none() && dag.may_seek() {
                        self.bitswap.swarm.spawn(self.clone().seek_more(dag.clone(), root));
                    }
                }
            }
            if requests.is_empty() && next.is_none() {
                next = self.free_holder(dag, &tried).await;
            }
        }
    }

    /// Asks the sources that are or get connected whether they have a block, and sends those that do to `found`. Returns
    /// what has happened, once nobody is left to ask.
    async fn broadcast(&self, dag: &Dag, want: Want, found: mpsc::Sender<Candidate>) -> String {
        let _permit = self.broadcasts.acquire().await;
        let min_wait = if dag.origins.lock().is_empty() { Duration::ZERO } else { MIN_ORIGIN_WAIT };
        let started = Instant::now();
        let mut asked = HashSet::new();
        // The questions without an answer, by connection: whom they went to, and when.
        let mut open: HashMap<u64, (PeerId, Instant)> = HashMap::new();
        let mut questions = FuturesUnordered::new();
        let mut searching = std::pin::pin!(self.search(dag, want));
        let mut report: Option<Report> = None;
        let mut ticks = interval(CONNECTIONS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while started.elapsed() < BROADCAST_DEADLINE {
            tokio::select! {
                Some((id, (link, answer))) = questions.next() => {
                    open.remove(&id);
                    if matches!(answer, Answer::Block(_) | Answer::Has) && found.send((link, answer)).await.is_err() {
                        break;
                    }
                    continue;
                }
                ended = &mut searching, if report.is_none() => report = Some(ended),
                _ = ticks.tick() => {}
            }
            // A node is asked again on a new connection, because it may not answer through a relay.
            for connection in self.search.sources() {
                let id = connection.id();
                if asked.insert(id) {
                    open.insert(id, (connection.peer, Instant::now()));
                    let question = ask_for_presence(self.bitswap.link(connection.peer), want.cid);
                    questions.push(question.map(move |candidate| (id, candidate)));
                }
            }

            let Some(report) = &report else { continue };
            let silent_holder = *dag.silent_holder.lock();
            let is_awaited = |(peer, asked_at): &(PeerId, Instant)| {
                let is_named = report.reached.contains(peer) || silent_holder == Some(*peer);
                asked_at.elapsed() < if is_named { NAMED_PATIENCE } else { OTHER_PATIENCE }
            };
            if !open.values().any(is_awaited) && started.elapsed() >= min_wait {
                break;
            }
        }

        let too_long = || vec![format!("the search took longer than {BROADCAST_DEADLINE:?}")];
        let mut texts = report.map_or_else(too_long, |report| report.texts);
        texts.push(match asked.len() {
            0 => "no IPFS node is connected".to_owned(),
            count => format!("none of {count} connected IPFS nodes sent the block"),
        });
        texts.join(", ")
    }

    /// Asks the candidates for the block in the order of their answers, and makes the one that sends it a holder.
    async fn ask_candidates(
        &self,
        dag: &Dag,
        cid: Cid,
        candidates: &mut mpsc::Receiver<Candidate>,
    ) -> Option<Verified> {
        let mut requests = FuturesUnordered::new();
        let mut next_start = Instant::now();
        loop {
            tokio::select! {
                Some(ended) = requests.next() => {
                    if let Some((peer, Answer::Block(block))) = ended {
                        dag.add(peer);
                        self.search.node_has_sent();
                        return Some(block);
                    }
                    next_start = Instant::now();
                }
                Some(candidate) = async { sleep_until(next_start).await; candidates.recv().await } => {
                    requests.push(self.ask_candidate(candidate, cid));
                    next_start = Instant::now() + CANDIDATE_HEAD_START;
                }
                else => return None,
            }
        }
    }

    async fn ask_candidate(&self, (link, answer): Candidate, cid: Cid) -> Option<(PeerId, Answer)> {
        if !matches!(answer, Answer::Has) {
            return Some((link.provider.peer, answer));
        }
        let permit = link.provider.reserve(Kind::Block).await?;
        Some(self.request_block(&link, cid, permit).await)
    }

    /// Joins the running search for the root of a DAG, or starts one.
    fn root_search(&self, dag: &Dag, root: Cid) -> Shared<BoxFuture<'static, Report>> {
        let mut running = dag.search.lock();
        let unfinished = running.as_ref().and_then(WeakShared::upgrade).filter(|search| search.peek().is_none());
        let shared = unfinished.unwrap_or_else(|| {
            let search = self.search.clone();
            let origins = dag.origins.lock().clone();
            async move { search.connect(root, &origins).await }.boxed().shared()
        });
        *running = shared.downgrade();
        shared
    }

    /// Whoever provides the root usually has the whole DAG, so the block itself is looked up only afterwards.
    async fn search(&self, dag: &Dag, want: Want) -> Report {
        let mut report = self.root_search(dag, want.root).await;
        if want.cid != want.root {
            let of_block = self.search.connect(want.cid, &[]).await;
            report.texts.push(format!("for this block {}", of_block.texts.join(", ")));
            report.reached.extend(of_block.reached);
        }
        report
    }

    /// Finds further holders of a DAG that is large, or whose holders are slow.
    async fn seek_more(self: Arc<Self>, dag: Arc<Dag>, root: Cid) {
        let (found, mut holders) = mpsc::channel::<Candidate>(1);
        let adding = async {
            while let Some((link, _)) = holders.recv().await {
                dag.add(link.provider.peer);
            }
        };
        tokio::join!(self.broadcast(&dag, Want { cid: root, root }, found), adding);
    }
}

/// One block of a batch, with the holder that is asked first.
struct BlockRequest {
    inner: Arc<Inner>,
    dag: Arc<Dag>,
    want: Want,
    first: Option<(Arc<Link>, WindowPermit)>,
}

impl BlockRequest {
    async fn run(self) -> Option<Verified> {
        self.inner.ask_holders(&self.dag, self.want, self.first).await
    }
}

async fn ask_for_presence(link: Arc<Link>, cid: Cid) -> (Arc<Link>, Answer) {
    let answer = match link.provider.reserve(Kind::Have).await {
        Some(permit) => link.provider.ask(cid, Kind::Have, permit).await,
        None => Answer::Silent,
    };
    (link, answer)
}

#[async_trait]
impl BlockExchange for Fetcher {
    fn name(&self) -> &'static str {
        "bitswap"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        let inner = &self.0;
        let dag = self.0.dag(&want.root);
        let first = inner.free_holder(&dag, &[]).await;
        if let Some(block) = inner.ask_holders(&dag, want, first).await {
            return Ok(Some(block));
        }

        let (found, mut candidates) = mpsc::channel(MAX_HOLDERS);
        let mut fetching = std::pin::pin!(inner.ask_candidates(&dag, want.cid, &mut candidates));
        let mut broadcast = std::pin::pin!(inner.broadcast(&dag, want, found));
        tokio::select! {
            biased;
            report = &mut broadcast => match fetching.await {
                Some(block) => Ok(Some(block)),
                None => Err(FetchError::NoProviders(format!("bitswap: {report}"))),
            },
            block = &mut fetching => Ok(block),
        }
    }

    fn fetch_many(&self, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        let Some(dag) = self.0.dags.get(root.hash()).filter(|dag| !dag.holders.lock().is_empty()) else {
            return stream::empty().boxed();
        };
        if cids.len() >= LARGE_BATCH && !dag.has_sought_more.swap(true, Ordering::Relaxed) {
            self.0.bitswap.swarm.spawn(self.0.clone().seek_more(dag.clone(), root));
        }
        let inner = self.0.clone();
        // One block at a time waits for a window, so that it sees new holders and the latest block sizes.
        let asking = stream::iter(cids).then(move |cid| {
            let inner = inner.clone();
            let dag = dag.clone();
            async move {
                let first = inner.free_holder(&dag, &[]).await;
                BlockRequest { inner, dag, want: Want { cid, root }, first }
            }
        });
        asking.map(BlockRequest::run).buffer_unordered(MAX_WANTS).filter_map(ready).map(Streamed::Block).boxed()
    }
}
