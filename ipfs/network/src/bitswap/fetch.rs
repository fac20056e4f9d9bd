//! Fetches blocks over bitswap. The nodes that have had a block of a DAG are its holders, and each want goes to the
//! holder that has room for it first. If no holder has a block, all connected nodes are asked whether they have it,
//! while a search connects to further ones.

use std::collections::HashSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{BoxFuture, FutureExt as _, WeakShared};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use ipfs_unixfs::Verified;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use pinfold_base::{Cid, PeerId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::message::{Hash, Kind, MAX_WANTS};
use super::supplier::{Answer, Turn};
use super::{Bitswap, Link, Search};
use crate::exchange::{BlockExchange, Want};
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
const PARALLEL_CANVASSES: usize = 128;

/// Interval at which new connections are noticed.
const CONNECTIONS_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum time for which a pin with origins waits. An origin behind NAT has to dial this node. The time is longer than
/// a dial can take, so that it does not show whether a port is open.
const ORIGIN_PATIENCE: Duration = Duration::from_secs(10);

/// Time after which another node is asked for the same block too: after a holder, and after a node that only says that
/// it has the block.
const HOLDER_HEAD_START: Duration = Duration::from_secs(15);
const CANDIDATE_HEAD_START: Duration = Duration::from_secs(1);

/// Timeout for finding the holders of a block.
const CANVASS_DEADLINE: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Fetcher(Arc<Inner>);

struct Inner {
    bitswap: Arc<Bitswap>,
    search: Arc<Search>,
    dags: Cache<Hash, Arc<Dag>>,
    canvasses: Semaphore,
}

#[derive(Default)]
struct Dag {
    /// Each holder with the number of blocks in a row that it has lacked.
    holders: Mutex<Vec<(PeerId, u32)>>,
    origins: Mutex<Vec<Contact>>,
    /// The running search for the root, which all blocks share.
    search: Mutex<Option<WeakShared<BoxFuture<'static, Vec<String>>>>>,
    has_sought_more: AtomicBool,
}

impl Dag {
    fn add(&self, peer: PeerId) {
        let mut holders = self.holders.lock();
        holders.retain(|(holder, _)| *holder != peer);
        holders.truncate(MAX_HOLDERS - 1);
        holders.push((peer, 0));
    }

    fn record(&self, peer: PeerId, answer: &Answer) {
        self.holders.lock().retain_mut(|(holder, misses)| {
            if *holder == peer {
                *misses = match answer {
                    Answer::Block(_) | Answer::Has => 0,
                    Answer::Lacks => *misses + 1,
                    Answer::Silent => MAX_MISSES,
                };
            }
            *misses < MAX_MISSES
        });
    }
}

impl Fetcher {
    pub fn new(bitswap: Arc<Bitswap>, search: Arc<Search>) -> Fetcher {
        let dags = Cache::builder()
            .max_capacity(MAX_DAGS)
            .time_to_idle(DAG_TTL)
            .eviction_policy(EvictionPolicy::lru())
            .build();
        Fetcher(Arc::new(Inner { bitswap, search, dags, canvasses: Semaphore::new(PARALLEL_CANVASSES) }))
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

    /// Waits until one of the holders that have not been tried has room for a want.
    async fn free_holder(&self, dag: &Dag, tried: &[PeerId]) -> Option<(Arc<Link>, Turn)> {
        let holders = dag.holders.lock().clone();
        let usable = holders
            .into_iter()
            .filter(|(peer, _)| !tried.contains(peer) && self.bitswap.swarm.connection(peer).is_some());
        let turns: FuturesUnordered<_> = usable
            .map(|(peer, _)| self.bitswap.link(peer))
            .map(|link| async move { link.supplier.turn(Kind::Block).await.map(|turn| (link, turn)) })
            .collect();
        turns.filter_map(ready).next().await
    }

    /// Asks a node for a block, and keeps its connection meanwhile.
    async fn order(&self, link: &Link, cid: Cid, turn: Turn) -> (PeerId, Answer) {
        let peer = link.supplier.peer;
        let _hold = self.bitswap.swarm.connection(&peer).map(|connection| connection.hold());
        (peer, link.supplier.ask(cid, Kind::Block, turn).await)
    }

    /// Asks one holder after the other, beginning with `next`. A slow holder does not keep the next one waiting.
    async fn ask_holders(&self, dag: &Dag, cid: Cid, mut next: Option<(Arc<Link>, Turn)>) -> Option<Verified> {
        let mut tried = Vec::new();
        let mut orders = FuturesUnordered::new();
        loop {
            if let Some((link, turn)) = next.take() {
                tried.push(link.supplier.peer);
                orders.push(async move { self.order(&link, cid, turn).await });
            }
            tokio::select! {
                biased;
                ended = orders.next() => {
                    let (peer, answer) = ended?;
                    dag.record(peer, &answer);
                    if let Answer::Block(block) = answer {
                        return Some(block);
                    }
                }
                another = sleep(HOLDER_HEAD_START).then(|()| self.free_holder(dag, &tried)) => next = another,
            }
            if orders.is_empty() && next.is_none() {
                next = self.free_holder(dag, &tried).await;
            }
        }
    }

    /// Asks all nodes that are or get connected whether they have a block, and sends those that do to `found`. Returns
    /// what has happened, once nobody is left to ask.
    async fn canvass(&self, dag: &Dag, want: Want, found: mpsc::Sender<(Arc<Link>, Answer)>) -> String {
        let _turn = self.canvasses.acquire().await;
        let patience = if dag.origins.lock().is_empty() { Duration::ZERO } else { ORIGIN_PATIENCE };
        let started = Instant::now();
        let mut asked = HashSet::new();
        let mut questions = FuturesUnordered::new();
        let mut searching = std::pin::pin!(self.search(dag, want));
        let mut report = None;
        let mut ticks = interval(CONNECTIONS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while started.elapsed() < CANVASS_DEADLINE {
            tokio::select! {
                Some((link, answer)) = questions.next() => {
                    if matches!(answer, Answer::Block(_) | Answer::Has) && found.send((link, answer)).await.is_err() {
                        break;
                    }
                    continue;
                }
                ended = &mut searching, if report.is_none() => report = Some(ended),
                _ = ticks.tick() => {}
            }
            // A node is asked again on a new connection, because it may not answer through a relay.
            for connection in
                self.bitswap.swarm.connections().into_iter().filter(|connection| asked.insert(connection.id()))
            {
                let link = self.bitswap.link(connection.peer);
                questions.push(async move {
                    let answer = match link.supplier.turn(Kind::Have).await {
                        Some(turn) => link.supplier.ask(want.cid, Kind::Have, turn).await,
                        None => Answer::Silent,
                    };
                    (link, answer)
                });
            }
            if report.is_some() && questions.is_empty() && started.elapsed() >= patience {
                break;
            }
        }
        let mut report = report.unwrap_or_else(|| vec![format!("the search took longer than {CANVASS_DEADLINE:?}")]);
        report.push(match asked.len() {
            0 => "no IPFS node is connected".to_owned(),
            count => format!("none of {count} connected IPFS nodes sent the block"),
        });
        report.join(", ")
    }

    /// Whoever provides the root usually has the whole DAG, so the block itself is looked up only afterwards.
    async fn search(&self, dag: &Dag, want: Want) -> Vec<String> {
        let for_root = {
            let mut running = dag.search.lock();
            let shared = running.as_ref().and_then(WeakShared::upgrade).filter(|search| search.peek().is_none());
            let shared = shared.unwrap_or_else(|| {
                let search = self.search.clone();
                let origins = dag.origins.lock().clone();
                async move { search.connect(want.root, &origins).await }.boxed().shared()
            });
            *running = shared.downgrade();
            shared
        };
        let report = for_root.await;
        if want.cid == want.root { report } else { self.search.connect(want.cid, &[]).await }
    }

    /// Finds further holders of a large DAG.
    async fn seek_more(self: Arc<Self>, dag: Arc<Dag>, root: Cid) {
        let (found, mut holders) = mpsc::channel::<(Arc<Link>, Answer)>(1);
        let adding = async {
            while let Some((link, _)) = holders.recv().await {
                dag.add(link.supplier.peer);
            }
        };
        tokio::join!(self.canvass(&dag, Want { cid: root, root }, found), adding);
    }
}

#[async_trait]
impl BlockExchange for Fetcher {
    fn name(&self) -> &'static str {
        "bitswap"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        let inner = &self.0;
        let dag = self.0.dag(&want.root);
        if let Some(block) = inner.ask_holders(&dag, want.cid, inner.free_holder(&dag, &[]).await).await {
            return Ok(Some(block));
        }
        let (found, mut holders) = mpsc::channel::<(Arc<Link>, Answer)>(MAX_HOLDERS);
        let fetching = async {
            let mut orders = FuturesUnordered::new();
            let mut next_start = Instant::now();
            let order = async |link: Arc<Link>, answer| match answer {
                Answer::Has => Some(inner.order(&link, want.cid, link.supplier.turn(Kind::Block).await?).await),
                answer => Some((link.supplier.peer, answer)),
            };
            loop {
                tokio::select! {
                    Some(ended) = orders.next() => {
                        if let Some((peer, Answer::Block(block))) = ended {
                            dag.add(peer);
                            return Some(block);
                        }
                        next_start = Instant::now();
                    }
                    Some((link, answer)) = async { sleep_until(next_start).await; holders.recv().await } => {
                        orders.push(order(link, answer));
                        next_start = Instant::now() + CANDIDATE_HEAD_START;
                    }
                    else => return None,
                }
            }
        };
        let mut fetching = std::pin::pin!(fetching);
        let mut canvass = std::pin::pin!(inner.canvass(&dag, want, found));
        tokio::select! {
            biased;
            report = &mut canvass => fetching.await.map(Some).ok_or(FetchError::NoProviders(format!("bitswap: {report}"))),
            block = &mut fetching => Ok(block),
        }
    }

    fn fetch_many(&self, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Verified> {
        let Some(dag) = self.0.dags.get(root.hash()).filter(|dag| !dag.holders.lock().is_empty()) else {
            return stream::empty().boxed();
        };
        if cids.len() >= LARGE_BATCH && !dag.has_sought_more.swap(true, Ordering::Relaxed) {
            self.0.bitswap.swarm.spawn(self.0.clone().seek_more(dag.clone(), root));
        }
        let inner = self.0.clone();
        // One block at a time waits for room, so that it sees new holders and the latest block sizes.
        let asking = stream::iter(cids).then(move |cid| {
            let inner = inner.clone();
            let dag = dag.clone();
            async move { (inner.free_holder(&dag, &[]).await, inner, dag, cid) }
        });
        let asking = asking.map(|(first, inner, dag, cid)| async move { inner.ask_holders(&dag, cid, first).await });
        asking.buffer_unordered(MAX_WANTS).filter_map(ready).boxed()
    }
}
