//! Answers the wants of other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ipfs_unixfs::Verified;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, PeerId, Result};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};

use super::ledger::Ledger;
use super::member_blocks::MemberBlocks;
use super::message::{Kind, Message, Payload, Wanted};
use super::outbox::Outbox;
use super::{Budget, Readers};
use crate::announce::Announcer;
use crate::exchange::Want;
use crate::{Content, Mode};

/// Limits for one round of answers to a node. The size is approximate.
const ROUND_WANTS: usize = 256;
const ROUND_BYTES: u64 = 1024 * 1024;
const ROUND_MEMBER_FETCHES: usize = 8;

/// Size at which a message is complete. The other node can use no block before the whole message has arrived.
const MESSAGE_BYTES: usize = 256 * 1024;

/// A block up to this size is the answer to the question whether this node has it.
const TINY_BYTES: u64 = 1024;

/// Bytes that the look-up of a missing block takes from the budget.
const LOOK_UP_BYTES: u64 = 256;

/// Number of strangers for whom the disk is read at the same time. The store has further readers for the cluster.
const PARALLEL_READS: usize = 2;

/// Interval at which the unmet wants of members are looked at again. A member often asks while this node is still
/// fetching the same pin. Strangers have to repeat their wants.
const UNMET_INTERVAL: Duration = Duration::from_secs(2);

pub struct Server {
    mode: Mode,
    content: Arc<dyn Content>,
    member_blocks: MemberBlocks,
    budget: Arc<Budget>,
    reads: Semaphore,
}

enum Found {
    Block(Verified),
    Present,
    Missing,
    /// Left for the next round.
    Later,
}

/// Packs the answers of a round into messages of about `MESSAGE_BYTES`.
#[derive(Default)]
struct MessageBuilder {
    complete: Vec<Message>,
    current: Message,
    /// Size of the blocks in `current`.
    block_bytes: usize,
}

impl MessageBuilder {
    fn add_block(&mut self, block: Verified) {
        self.block_bytes += block.data().len();
        self.current.blocks.push(Payload::of(block));
        if self.block_bytes >= MESSAGE_BYTES {
            self.complete.push(std::mem::take(&mut self.current));
            self.block_bytes = 0;
        }
    }

    fn add_have(&mut self, cid: Cid) {
        self.current.presences.push((cid, true));
    }

    fn add_dont_have(&mut self, cid: Cid) {
        self.current.presences.push((cid, false));
    }

    fn finish(mut self) -> Vec<Message> {
        if self.current != Message::default() {
            self.complete.push(self.current);
        }
        self.complete
    }
}

/// The wants that are answered together, and what has been found for them.
struct Round<'a> {
    is_member: bool,
    wants: Vec<(Cid, Wanted)>,
    /// Has an entry for each want.
    found: Vec<Found>,
    memory: &'a ReaderMemory,
}

/// The wants of a round that need more than the size of their block, as indexes.
#[derive(Default)]
struct ReadPlan {
    stored: Vec<usize>,
    stored_bytes: u64,
    /// The blocks that are not on this node's disk.
    absent: Vec<usize>,
}

impl<'a> Round<'a> {
    fn new(is_member: bool, wants: Vec<(Cid, Wanted)>, memory: &'a ReaderMemory) -> Round<'a> {
        let found = wants.iter().map(|_| Found::Missing).collect();
        Round { is_member, wants, found, memory }
    }

    fn cid(&self, index: usize) -> Cid {
        self.wants[index].0
    }

    fn cids(&self, indexes: &[usize]) -> Vec<Cid> {
        indexes.iter().map(|index| self.cid(*index)).collect()
    }

    /// Counts a block as memory of the node that wants it.
    fn hold(&self, block: Option<Verified>) -> Found {
        match block {
            Some(block) => Found::Block(Verified::unchanged(*block.cid(), self.memory.hold(block.into_data()))),
            None => Found::Missing,
        }
    }

    /// Fills in `found` where the size of a block decides the answer, and returns the other wants.
    fn plan(&mut self, indexes: Vec<usize>, sizes: Vec<Option<u64>>) -> ReadPlan {
        let mut plan = ReadPlan::default();
        for (index, size) in indexes.into_iter().zip(sizes) {
            let Some(size) = size else {
                plan.absent.push(index);
                continue;
            };
            let (_, wanted) = self.wants[index];
            if wanted.kind == Kind::Have && size > TINY_BYTES {
                self.found[index] = Found::Present;
            } else if plan.stored_bytes >= ROUND_BYTES {
                self.found[index] = Found::Later;
            } else {
                plan.stored_bytes += size;
                plan.stored.push(index);
            }
        }
        plan
    }
}

impl Server {
    pub fn new(mode: Mode, content: Arc<dyn Content>, announcer: Option<Announcer>, budget: Arc<Budget>) -> Server {
        let member_blocks = MemberBlocks::new(content.clone(), announcer);
        Server { mode, content, member_blocks, budget, reads: Semaphore::new(PARALLEL_READS) }
    }

    /// Answers a node until the future is dropped. One round is read while the previous one is sent.
    pub(super) async fn serve(
        &self,
        peer: PeerId,
        ledger: &Ledger,
        mut outbox: Outbox,
        memory: &ReaderMemory,
        readers: &Readers,
    ) {
        let (answers, mut rounds) = mpsc::channel::<Vec<Message>>(1);
        let reading = self.read_rounds(peer, ledger, memory, &answers);
        let sending = async {
            while let Some(messages) = outbox.idle_until(rounds.recv()).await {
                for message in messages {
                    if !message.blocks.is_empty() {
                        readers.add(peer);
                    }
                    if let Err(error) = outbox.send(message).await {
                        tracing::debug!(%peer, %error, "cannot answer the wants of a node");
                        ledger.clear();
                        break;
                    }
                }
            }
        };
        tokio::join!(reading, sending);
    }

    async fn read_rounds(
        &self,
        peer: PeerId,
        ledger: &Ledger,
        memory: &ReaderMemory,
        answers: &mpsc::Sender<Vec<Message>>,
    ) {
        let mut retry_at = Instant::now() + UNMET_INTERVAL;
        while let Ok(permit) = answers.reserve().await {
            if Instant::now() >= retry_at {
                ledger.retry_unmet();
                retry_at = Instant::now() + UNMET_INTERVAL;
            }
            let wants = ledger.next(ROUND_WANTS);
            if !wants.is_empty() {
                let round = Round::new(self.content.is_member(&peer), wants, memory);
                permit.send(self.answer(round, ledger).await);
            } else if ledger.has_unmet() {
                // Both a change and the end of the interval start a new round.
                let _ = timeout_at(retry_at, ledger.changed()).await;
            } else {
                ledger.changed().await;
            }
        }
    }

    async fn answer(&self, mut round: Round<'_>, ledger: &Ledger) -> Vec<Message> {
        let is_served = round.is_member || self.mode == Mode::Public;
        if is_served && let Err(error) = self.find(&mut round).await {
            tracing::debug!(%error, "cannot look for blocks that a node wants");
        }

        let mut messages = MessageBuilder::default();
        for ((cid, wanted), found) in round.wants.into_iter().zip(round.found) {
            match found {
                Found::Later => continue,
                Found::Block(block) if wanted.kind == Kind::Block || block.data().len() as u64 <= TINY_BYTES => {
                    messages.add_block(block);
                    metrics::counter!("pinfold_network_served_blocks_total").increment(1);
                }
                Found::Block(_) | Found::Present => messages.add_have(cid),
                Found::Missing => {
                    if wanted.send_dont_have {
                        messages.add_dont_have(cid);
                    }
                    if round.is_member {
                        ledger.mark_unmet(&cid);
                        continue;
                    }
                }
            }
            ledger.answered(&cid, wanted);
        }
        messages.finish()
    }

    /// Fills in `round.found`, from the disk and then from other members.
    async fn find(&self, round: &mut Round<'_>) -> Result<()> {
        let is_allowed = |index: &usize| round.is_member || self.content.allows(&round.cid(*index));
        let allowed: Vec<usize> = (0..round.wants.len()).filter(is_allowed).collect();

        let permit = self.read_permit(round.is_member, 0).await;
        let sizes = self.content.sizes(&round.cids(&allowed)).await?;
        let plan = round.plan(allowed, sizes);
        let roots = self.member_blocks.roots(&round.cids(&plan.absent)).await?;
        drop(permit);

        let cost_bytes = plan.stored_bytes + LOOK_UP_BYTES * plan.absent.len() as u64;
        let permit = self.read_permit(round.is_member, cost_bytes).await;
        self.read_stored(round, plan.stored).await?;
        drop(permit);

        self.fetch_from_members(round, plan.absent, roots).await;
        Ok(())
    }

    async fn read_stored(&self, round: &mut Round<'_>, mut indexes: Vec<usize>) -> Result<()> {
        while !indexes.is_empty() {
            let blocks = self.content.read(&round.cids(&indexes)).await?;
            for (index, block) in indexes.drain(..blocks.len()).zip(blocks) {
                round.found[index] = round.hold(block);
            }
        }
        Ok(())
    }

    /// `roots` has an entry for each index. Blocks without a root stay missing.
    async fn fetch_from_members(&self, round: &mut Round<'_>, indexes: Vec<usize>, roots: Vec<Option<Cid>>) {
        let mut wants = Vec::new();
        for (index, root) in indexes.into_iter().zip(roots) {
            let Some(root) = root else { continue };
            if wants.len() < ROUND_MEMBER_FETCHES {
                wants.push((index, Want { cid: round.cid(index), root }));
            } else {
                round.found[index] = Found::Later;
            }
        }

        let shared_round = &*round;
        let fetches = wants.into_iter().map(|(index, want)| async move {
            let block = self.member_blocks.fetch(want).await;
            (index, shared_round.hold(block))
        });
        let fetched = join_all(fetches).await;

        for (index, found) in fetched {
            if let Found::Block(block) = &found
                && !round.is_member
            {
                self.budget.spend(block.data().len() as u64).await;
            }
            round.found[index] = found;
        }
    }

    /// Waits until a stranger may read this many bytes.
    async fn read_permit(&self, is_member: bool, bytes: u64) -> Option<SemaphorePermit<'_>> {
        if is_member {
            return None;
        }
        if bytes > 0 {
            self.budget.spend(bytes).await;
        }
        self.reads.acquire().await.ok()
    }
}
