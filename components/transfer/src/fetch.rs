//! Gets a list of blocks: finds the peers that have them, keeps these busy, and asks others for what they lack.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, FuturesUnordered, Stream, StreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::{Cid, PeerId};

use crate::dag::Dag;
use crate::link::{Failure, Share};
use crate::request::{Answer, Request};
use crate::{Candidate, MAX_CIDS, Purpose, Wanted};

/// Number of requests that fill a window, and the limits of their size.
const REQUESTS_PER_WINDOW: u64 = 4;
const MAX_REQUEST_BYTES: u64 = 1024 * 1024;
/// The blocks of a request are hashed together, which is fastest with this much. From a peer that is not near, such a
/// request would take several round trips.
const MAX_NEAR_REQUEST_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum size of the blocks that have been requested for a reader, but not taken by it.
const READ_BYTES: u64 = 4 * 1024 * 1024;
/// Number of peers that are asked at the same time while no holder is known.
const PARALLEL_SEARCHES: usize = 3;
/// With so many blocks left, a copy looks for further holders.
const MIN_BLOCKS_FOR_MORE_HOLDERS: usize = 32;
/// A reader that gets less looks for a faster holder.
const FAST_BYTES_PER_SECOND: u64 = 30_000_000;
/// A reader leaves the peer that it has named only for one that is this many times faster.
const FIRST_PEER_FACTOR: u64 = 2;
/// Time for which a peer that has sent blocks of a DAG counts as busy, and not as down, if it fails.
const HOLDER_PATIENCE: Duration = Duration::from_secs(60);
const WAITING_INTERVAL: Duration = Duration::from_millis(500);

#[expect(clippy::large_enum_variant, reason = "almost all steps are blocks")]
pub enum Step {
    /// A block, with its position in the list and the peer that has sent it.
    Block { position: usize, peer: PeerId, block: Verified },
    /// No block has arrived for a while, but the peers are sending.
    Waiting,
    /// No peer has sent the block at this position. Some of the blocks behind it are left out with it.
    LeftOut { position: usize },
}

/// Why blocks have been left out.
#[derive(Debug)]
pub struct Shortfall {
    /// The errors of the peers that could not be asked. If there is none, no peer has the block.
    pub failures: Vec<String>,
    /// Whether one of these peers is only slow, or has just sent blocks of this DAG.
    pub is_worth_waiting: bool,
}

/// Blocks with their positions, and the peers that lack them.
struct Group {
    blocks: VecDeque<(usize, Cid)>,
    lacking: Vec<PeerId>,
}

enum Outcome {
    Answered {
        peer: PeerId,
        group: Group,
        expected_bytes: u64,
        answer: Answer,
    },
    /// The answers about the first block of a group. Only the last one can contain it.
    Searched {
        group: Group,
        answers: Vec<(PeerId, Answer)>,
    },
}

/// The requests of a fetch to one peer.
struct Load {
    share: Share,
    bytes: u64,
}

pub struct Fetch {
    candidates: Vec<Candidate>,
    dag: Arc<Dag>,
    root: Option<Cid>,
    first_peer: Option<PeerId>,
    purpose: Purpose,
    /// The blocks that have not been requested, the most urgent first.
    queue: VecDeque<Group>,
    running: FuturesUnordered<BoxFuture<'static, Outcome>>,
    loads: HashMap<PeerId, Load>,
    /// The peers that this fetch does not ask again.
    failures: Vec<(PeerId, Failure)>,
    steps: VecDeque<Step>,
    /// Size of the blocks that wait for earlier ones: see [`Fetch::in_order`].
    early_bytes: u64,
}

impl Fetch {
    pub(crate) fn new(candidates: Vec<Candidate>, dag: Arc<Dag>, wanted: Wanted) -> Fetch {
        let Wanted { cids, root, first_peer, purpose } = wanted;
        let mut fetch = Fetch {
            candidates,
            dag,
            root,
            first_peer,
            purpose,
            queue: VecDeque::new(),
            running: FuturesUnordered::new(),
            loads: HashMap::new(),
            failures: Vec::new(),
            steps: VecDeque::new(),
            early_bytes: 0,
        };
        fetch.put_back(Group { blocks: cids.into_iter().enumerate().collect(), lacking: Vec::new() });
        fetch
    }

    /// Returns `None` when each block has arrived or has been left out.
    pub async fn next(&mut self) -> Option<Step> {
        loop {
            if let Some(step) = self.steps.pop_front() {
                return Some(step);
            }
            self.send_requests();
            match tokio::time::timeout(WAITING_INTERVAL, self.running.next()).await {
                Ok(outcome) => self.take(outcome?),
                Err(_) if self.is_receiving() => return Some(Step::Waiting),
                Err(_) => {}
            }
        }
    }

    pub fn shortfall(&self) -> Shortfall {
        let is_worth_waiting = self.failures.iter().any(|(peer, failure)| {
            let is_live = self.candidates.iter().any(|candidate| candidate.id == *peer && !candidate.is_away);
            let has_sent = self.dag.last_block_from(peer).is_some_and(|at| at.elapsed() < HOLDER_PATIENCE);
            is_live && (has_sent || failure.is_silence)
        });
        Shortfall {
            failures: self.failures.iter().map(|(_, failure)| failure.message.clone()).collect(),
            is_worth_waiting,
        }
    }

    /// Returns the blocks in the order of the list, up to the first one that no peer sends.
    pub fn in_order(self) -> impl Stream<Item = Result<(PeerId, Verified), Shortfall>> + Send {
        let reader = OrderedReader { fetch: self, position: 0, early: BTreeMap::new() };
        stream::try_unfold(reader, |mut reader| async move { Ok(reader.next().await?.map(|found| (found, reader))) })
    }

    fn is_receiving(&self) -> bool {
        let mut asked = self.candidates.iter().filter(|candidate| self.loads.contains_key(&candidate.id));
        asked.any(|candidate| candidate.link.silence() < WAITING_INTERVAL)
    }

    fn send_requests(&mut self) {
        while let Some(mut group) = self.queue.pop_front() {
            let holders = self.holders(&group);
            if holders.is_empty() {
                self.search(group);
                continue;
            }
            let Some(peer) = holders.into_iter().find(|peer| self.has_room(peer)) else {
                self.queue.push_front(group);
                return;
            };
            self.look_for_more_holders(&group, &peer);

            let request_bytes = match self.purpose {
                Purpose::Copy if peer.link.is_near() => MAX_NEAR_REQUEST_BYTES.min(peer.link.window_bytes() / 2),
                Purpose::Copy => MAX_REQUEST_BYTES.min(peer.link.window_bytes() / REQUESTS_PER_WINDOW),
                Purpose::Read | Purpose::PublicRead => MAX_REQUEST_BYTES,
            };
            let count = self.blocks_in(request_bytes).min(group.blocks.len());
            let asked = Group { blocks: group.blocks.drain(..count).collect(), lacking: group.lacking.clone() };
            self.put_back(group);
            self.ask(&peer, asked, request_bytes);
        }
    }

    fn others<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Candidate> {
        let has_failed = |peer: &PeerId| self.failures.iter().any(|(failed, _)| failed == peer);
        self.candidates.iter().filter(move |peer| !group.lacking.contains(&peer.id) && !has_failed(&peer.id))
    }

    /// The peers that probably have these blocks. A reader uses only one, so that no slower one holds it up.
    fn holders(&self, group: &Group) -> Vec<Candidate> {
        let is_holder = |peer: &&Candidate| self.is_first(peer) || self.dag.last_block_from(&peer.id).is_some();
        let mut holders: Vec<Candidate> = self.others(group).filter(is_holder).cloned().collect();
        let is_silent = |peer: &Candidate| self.dag.is_silent(&peer.id) || peer.link.recent_timeout().is_some();
        if !holders.iter().all(is_silent) {
            holders.retain(|peer| !is_silent(peer));
        }
        if self.purpose == Purpose::Copy {
            return holders;
        }

        let rate = |peer: &Candidate| match peer.link.bytes_per_second() {
            0 if self.is_first(peer) => u64::MAX,
            rate if self.is_first(peer) => rate.saturating_mul(FIRST_PEER_FACTOR),
            rate => rate,
        };
        holders.into_iter().max_by_key(rate).into_iter().collect()
    }

    fn is_first(&self, peer: &Candidate) -> bool {
        Some(peer.id) == self.first_peer
    }

    fn has_room(&self, peer: &Candidate) -> bool {
        let Some(load) = self.loads.get(&peer.id) else { return true };
        match self.purpose {
            // The second request waits in the queue of the link, so that it can begin at once.
            Purpose::Copy => load.bytes <= load.share.bytes().max(self.dag.block_bytes()),
            Purpose::Read | Purpose::PublicRead => load.bytes + self.early_bytes < READ_BYTES,
        }
    }

    fn request(&self, peer: &Candidate, cids: Vec<Cid>, max_bytes: u64) -> Request {
        let expected_bytes = cids.len() as u64 * self.dag.block_bytes();
        Request {
            peer: peer.clone(),
            dag: self.dag.clone(),
            root: self.root,
            cids,
            expected_bytes,
            max_bytes,
            purpose: self.purpose,
        }
    }

    fn ask(&mut self, peer: &Candidate, group: Group, request_bytes: u64) {
        let request = self.request(peer, group.blocks.iter().map(|(_, cid)| *cid).collect(), request_bytes);
        let expected_bytes = request.expected_bytes;
        self.loads.entry(peer.id).or_insert_with(|| Load { share: peer.link.share(), bytes: 0 }).bytes +=
            expected_bytes;
        let peer = peer.id;
        let outcome = request.start().map(move |answer| Outcome::Answered { peer, group, expected_bytes, answer });
        self.running.push(outcome.boxed());
    }

    /// Asks the peers for the first block of a group, until one has it.
    fn search(&mut self, group: Group) {
        let cids = group.blocks.iter().take(1).map(|(_, cid)| *cid);
        let requests: Vec<Request> =
            self.others(&group).map(|peer| self.request(peer, cids.clone().collect(), 0)).collect();
        let searching = async move {
            let started = stream::iter(requests).map(|request| {
                let peer = request.peer.id;
                request.start().map(move |answer| (peer, answer))
            });
            let mut arriving = started.buffer_unordered(PARALLEL_SEARCHES).boxed();
            let mut answers = Vec::new();
            while let Some((peer, answer)) = arriving.next().await {
                let is_found = matches!(answer.blocks[..], [Some(_)]);
                answers.push((peer, answer));
                if is_found {
                    break;
                }
            }
            Outcome::Searched { group, answers }
        };
        self.running.push(searching.boxed());
    }

    /// Asks each peer once for blocks that are requested from `holder` too, so that nothing waits for the answer. For a
    /// reader, the answer must be large enough to show the rate.
    fn look_for_more_holders(&self, group: &Group, holder: &Candidate) {
        let is_copy = self.purpose == Purpose::Copy;
        let is_worthwhile = if is_copy {
            group.blocks.len() >= MIN_BLOCKS_FOR_MORE_HOLDERS
        } else {
            let is_slow = (1..FAST_BYTES_PER_SECOND).contains(&holder.link.bytes_per_second());
            is_slow && self.root.is_some() && !self.dag.is_small_so_far()
        };
        if !is_worthwhile {
            return;
        }
        let count = if is_copy { 1 } else { self.blocks_in(MAX_REQUEST_BYTES) };
        let is_new =
            |peer: PeerId| if is_copy { self.dag.record_question(peer) } else { self.dag.record_measurement(peer) };
        for peer in self.others(group).filter(|peer| peer.id != holder.id && !peer.is_away && is_new(peer.id)) {
            let cids = group.blocks.iter().rev().take(count).map(|(_, cid)| *cid).collect();
            tokio::spawn(self.request(peer, cids, MAX_REQUEST_BYTES).start());
        }
    }

    fn blocks_in(&self, request_bytes: u64) -> usize {
        ((request_bytes / self.dag.block_bytes()) as usize).clamp(1, MAX_CIDS)
    }

    fn take(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Answered { peer, group, expected_bytes, answer } => {
                if let Some(load) = self.loads.get_mut(&peer) {
                    load.bytes -= expected_bytes;
                }
                self.loads.retain(|_, load| load.bytes > 0);
                self.take_answer(peer, group, answer);
            }
            Outcome::Searched { mut group, answers } => {
                for (peer, answer) in answers {
                    match (&answer.blocks[..], &answer.failure) {
                        ([Some(_)], _) => return self.take_answer(peer, group, answer),
                        ([], Some(failure)) => self.failures.push((peer, failure.clone())),
                        _ => group.lacking.push(peer),
                    }
                }
                self.steps.extend(group.blocks.front().map(|(position, _)| Step::LeftOut { position: *position }));
            }
        }
    }

    fn take_answer(&mut self, peer: PeerId, mut group: Group, answer: Answer) {
        // A request that has made progress is simply continued.
        if let Some(failure) = answer.failure.filter(|_| answer.blocks.is_empty())
            && self.failures.iter().all(|(failed, _)| *failed != peer)
        {
            self.failures.push((peer, failure));
        }
        let mut lacked = Group { blocks: VecDeque::new(), lacking: [&group.lacking[..], &[peer]].concat() };
        for ((position, cid), block) in group.blocks.drain(..answer.blocks.len()).zip(answer.blocks) {
            match block {
                Some(block) => self.steps.push_back(Step::Block { position, peer, block }),
                None => lacked.blocks.push_back((position, cid)),
            }
        }
        self.put_back(group);
        self.put_back(lacked);
    }

    fn put_back(&mut self, group: Group) {
        if !group.blocks.is_empty() {
            self.queue.push_front(group);
        }
    }
}

struct OrderedReader {
    fetch: Fetch,
    /// The position of the next block.
    position: usize,
    /// The blocks that have arrived before their turn. `None` for one that has been left out.
    early: BTreeMap<usize, Option<(PeerId, Verified)>>,
}

impl OrderedReader {
    async fn next(&mut self) -> Result<Option<(PeerId, Verified)>, Shortfall> {
        loop {
            if let Some(found) = self.early.remove(&self.position) {
                let (peer, block) = found.ok_or_else(|| self.fetch.shortfall())?;
                self.position += 1;
                self.fetch.early_bytes -= block.data().len() as u64;
                return Ok(Some((peer, block)));
            }
            match self.fetch.next().await {
                Some(Step::Block { position, peer, block }) => {
                    self.fetch.early_bytes += block.data().len() as u64;
                    self.early.insert(position, Some((peer, block)));
                }
                Some(Step::LeftOut { position }) => drop(self.early.insert(position, None)),
                Some(Step::Waiting) => {}
                None => return Ok(None),
            }
        }
    }
}
