//! Answers the wants of other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ipfs_unixfs::Verified;
use pinfold_base::memory::ReaderMemory;
use pinfold_base::{Cid, PeerId, Result};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};

use super::Budget;
use super::customer::Customer;
use super::lending::Lending;
use super::message::{Kind, Message, Payload, Wanted};
use super::outbox::Outbox;
use crate::announce::Announcer;
use crate::exchange::Want;
use crate::{Content, Mode};

/// Limits for one round of answers to a node. The size is approximate.
const ROUND_WANTS: usize = 256;
const ROUND_BYTES: u64 = 1024 * 1024;
const ROUND_LOANS: usize = 8;

/// Size at which a message is complete. The other node can use no block before the whole message has arrived.
const MESSAGE_BYTES: usize = 256 * 1024;

/// A block up to this size is the answer to the question whether this node has it.
const TINY_BYTES: u64 = 1024;

/// What a look into the index costs of the budget.
const LOOK_UP_BYTES: u64 = 256;

/// Number of strangers for whom the disk is read at the same time. The store has further readers for the cluster.
const PARALLEL_READS: usize = 2;

/// Interval at which the unmet wants of members are looked at again. A member often asks while this node is still
/// fetching the same pin. Strangers have to repeat their wants.
const UNMET_INTERVAL: Duration = Duration::from_secs(2);

pub struct Server {
    mode: Mode,
    content: Arc<dyn Content>,
    lending: Lending,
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

impl Server {
    pub fn new(mode: Mode, content: Arc<dyn Content>, announcer: Option<Announcer>, budget: Arc<Budget>) -> Server {
        let lending = Lending::new(content.clone(), announcer);
        Server { mode, content, lending, budget, reads: Semaphore::new(PARALLEL_READS) }
    }

    /// Answers a node until the future is dropped. One round is read while the previous one is sent.
    pub(super) async fn serve(&self, peer: PeerId, customer: &Customer, mut outbox: Outbox, memory: &ReaderMemory) {
        let (answers, mut rounds) = mpsc::channel::<Vec<Message>>(1);
        let reading = async {
            let mut next_look = Instant::now() + UNMET_INTERVAL;
            while let Ok(place) = answers.reserve().await {
                if Instant::now() >= next_look {
                    customer.look_again();
                    next_look = Instant::now() + UNMET_INTERVAL;
                }
                let wants = customer.next(ROUND_WANTS);
                if !wants.is_empty() {
                    place.send(self.answer(self.content.is_member(&peer), customer, wants, memory).await);
                } else if customer.has_unmet() {
                    // Both a change and the end of the interval lead to a new look.
                    let _ = timeout_at(next_look, customer.changed()).await;
                } else {
                    customer.changed().await;
                }
            }
        };
        let sending = async {
            while let Some(messages) = outbox.idle_until(rounds.recv()).await {
                for message in messages {
                    if let Err(error) = outbox.send(message).await {
                        tracing::debug!(%peer, %error, "cannot answer the wants of a node");
                        customer.change(Vec::new(), true);
                        break;
                    }
                }
            }
        };
        tokio::join!(reading, sending);
    }

    async fn answer(
        &self,
        is_member: bool,
        customer: &Customer,
        wants: Vec<(Cid, Wanted)>,
        memory: &ReaderMemory,
    ) -> Vec<Message> {
        let mut found: Vec<Found> = wants.iter().map(|_| Found::Missing).collect();
        if (is_member || self.mode == Mode::Public)
            && let Err(error) = self.find(is_member, &wants, &mut found, memory).await
        {
            tracing::debug!(%error, "cannot look for blocks that a node wants");
        }
        let mut messages = Vec::new();
        let mut message = Message::default();
        let mut bytes = 0;
        for ((cid, wanted), found) in wants.into_iter().zip(found) {
            match found {
                Found::Later => continue,
                Found::Block(block) if wanted.kind == Kind::Block || block.data().len() as u64 <= TINY_BYTES => {
                    bytes += block.data().len();
                    message.blocks.push(Payload::of(block));
                    metrics::counter!("pinfold_network_served_blocks_total").increment(1);
                }
                Found::Block(_) | Found::Present => message.presences.push((cid, true)),
                Found::Missing => {
                    message.presences.extend(wanted.wants_refusal.then_some((cid, false)));
                    if is_member {
                        customer.put_aside(&cid);
                        continue;
                    }
                }
            }
            customer.answered(&cid, wanted);
            if bytes >= MESSAGE_BYTES {
                messages.push(std::mem::take(&mut message));
                bytes = 0;
            }
        }
        messages.extend((message != Message::default()).then_some(message));
        messages
    }

    /// Fills in `found`, which has an entry for each want.
    async fn find(
        &self,
        is_member: bool,
        wants: &[(Cid, Wanted)],
        found: &mut [Found],
        memory: &ReaderMemory,
    ) -> Result<()> {
        let cids_at = |places: &[usize]| -> Vec<Cid> { places.iter().map(|at| wants[*at].0).collect() };
        let held = |block: Verified| Found::Block(Verified::unchanged(*block.cid(), memory.hold(block.into_data())));
        let allowed: Vec<usize> =
            (0..wants.len()).filter(|at| is_member || self.content.allows(&wants[*at].0)).collect();
        let turn = self.turn(is_member, 0).await;
        let sizes = self.content.sizes(&cids_at(&allowed)).await?;
        let mut stored = Vec::new();
        let mut absent = Vec::new();
        let mut bytes = 0;
        for (at, size) in allowed.into_iter().zip(sizes) {
            match size {
                None => absent.push(at),
                Some(size) if wants[at].1.kind == Kind::Have && size > TINY_BYTES => found[at] = Found::Present,
                Some(_) if bytes >= ROUND_BYTES => found[at] = Found::Later,
                Some(size) => {
                    bytes += size;
                    stored.push(at);
                }
            }
        }
        let roots = self.lending.roots(&cids_at(&absent)).await?;
        drop(turn);

        let turn = self.turn(is_member, bytes + LOOK_UP_BYTES * absent.len() as u64).await;
        while !stored.is_empty() {
            let run = self.content.read(&cids_at(&stored)).await?;
            for (at, block) in stored.drain(..run.len()).zip(run) {
                found[at] = block.map_or(Found::Missing, held);
            }
        }
        drop(turn);

        let mut loans: Vec<(usize, Want)> = absent
            .into_iter()
            .zip(roots)
            .filter_map(|(at, root)| Some((at, Want { cid: wants[at].0, root: root? })))
            .collect();
        for (at, _) in loans.split_off(loans.len().min(ROUND_LOANS)) {
            found[at] = Found::Later;
        }
        let borrowing = loans
            .into_iter()
            .map(|(at, want)| async move { (at, self.lending.borrow(want).await.map_or(Found::Missing, held)) });
        for (at, borrowed) in join_all(borrowing).await {
            if let Found::Block(block) = &borrowed
                && !is_member
            {
                self.budget.spend(block.data().len() as u64).await;
            }
            found[at] = borrowed;
        }
        Ok(())
    }

    /// Waits until a stranger may read this many bytes.
    async fn turn(&self, is_member: bool, bytes: u64) -> Option<SemaphorePermit<'_>> {
        if is_member {
            return None;
        }
        if bytes > 0 {
            self.budget.spend(bytes).await;
        }
        self.reads.acquire().await.ok()
    }
}
