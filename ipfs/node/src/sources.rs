//! The sources from which a node fetches the blocks that it lacks, and how long it waits for them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_blockstore::store::Reader;
use ipfs_network::FetchError;
use ipfs_network::exchange::{BlockExchange, Streamed, Want};
use ipfs_unixfs::{Verified, check_hash_known};
use pinfold_base::Cid;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{NodeError, Result};

/// Pauses before retries. A request is repeated only if some sources could not be queried.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

/// Pause before a pin asks again while a source is busy. A source that must not be asked yet answers by itself.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// What to do if a source is busy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfBusy {
    Wait,
    /// Treat it like any other source that could not be queried, because a client is waiting.
    GiveUp,
}

/// All sources of a node, queried in order.
#[derive(Clone)]
pub struct Sources {
    exchanges: Vec<Arc<dyn BlockExchange>>,
    /// `None` if the blocks are for a pin.
    reader: Option<Reader>,
}

impl Sources {
    pub fn new(exchanges: Vec<Arc<dyn BlockExchange>>) -> Sources {
        Sources { exchanges, reader: None }
    }

    pub fn for_reader(&self, reader: Reader) -> Sources {
        Sources { reader: Some(reader), ..self.clone() }
    }

    /// Streams those of the blocks that the sources can send together. Each gets what the earlier ones have left out.
    pub fn fetch_many(&self, root: Cid, mut cids: Vec<Cid>) -> BoxStream<'static, Streamed> {
        cids.retain(|cid| Verified::empty(cid).is_none());
        let fetch = FetchMany {
            exchanges: self.exchanges.clone().into_iter(),
            blocks: stream::empty().boxed(),
            root,
            wanted: cids,
            received: HashSet::new(),
        };
        let blocks = stream::unfold(fetch, |mut fetch| async move {
            let block = fetch.next().await?;
            Some((block, fetch))
        });
        blocks.boxed()
    }

    /// Fetches a block from any source. Fails with `NoProviders` if no source returns the block in time.
    pub async fn fetch(&self, want: Want, deadline: Duration) -> Result<Verified> {
        self.read(want, deadline).await.map_err(as_no_providers)
    }

    /// Like [`fetch`](Sources::fetch), but waits for busy sources. Fails with `Stalled` if they are still busy at the
    /// deadline.
    pub async fn fetch_patiently(&self, want: Want, deadline: Duration) -> Result<Verified> {
        self.fetch_with(want, deadline, &RETRY_PAUSES, IfBusy::Wait).await.map_err(as_no_providers)
    }

    /// Fetches a block for a reader, who must know whether to come back. Fails with `NoProviders` only if all sources
    /// have said that they lack the block, and otherwise with `Down` or `Timeout`.
    pub async fn read(&self, want: Want, deadline: Duration) -> Result<Verified> {
        self.fetch_with(want, deadline, &RETRY_PAUSES, IfBusy::GiveUp).await
    }

    /// Like [`read`](Sources::read), but does not repeat the request if some sources could not be queried.
    pub async fn read_once(&self, want: Want, deadline: Duration) -> Result<Verified> {
        self.fetch_with(want, deadline, &[], IfBusy::GiveUp).await
    }

    async fn fetch_with(&self, want: Want, deadline: Duration, pauses: &[Duration], busy: IfBusy) -> Result<Verified> {
        check_hash_known(&want.cid)?;
        // Kubo never sends the block of zero bytes.
        if let Some(block) = Verified::empty(&want.cid) {
            return Ok(block);
        }
        let end = Instant::now() + deadline;
        let mut pauses = pauses.iter();
        let message = |reason: &str| format!("block {}: not on this node's disk; {reason}", want.cid);
        loop {
            match timeout_at(end, self.ask_all(want)).await {
                Ok(Answer::Found(block)) => return Ok(block),
                Ok(Answer::NotFound(text)) => return Err(NodeError::NoProviders(message(&text))),
                Ok(Answer::Busy(text)) if busy == IfBusy::Wait => {
                    if Instant::now() + 2 * BUSY_PAUSE >= end {
                        return Err(NodeError::Stalled(format!("block {}: a source is busy; {text}", want.cid)));
                    }
                    sleep(BUSY_PAUSE).await;
                }
                Ok(Answer::Busy(text) | Answer::Unknown(text)) => match pauses.next() {
                    Some(pause) => sleep(*pause).await,
                    None => return Err(NodeError::Down(message(&text))),
                },
                Err(_) => return Err(NodeError::Timeout(message(&format!("no answer within {deadline:?}")))),
            }
        }
    }

    pub(crate) async fn ask_all(&self, want: Want) -> Answer {
        let mut reason = Vec::new();
        let mut all_answered = true;
        let mut is_busy = false;
        for exchange in &self.exchanges {
            let fetching = match self.reader {
                None => exchange.fetch(want),
                Some(Reader::Member) => exchange.fetch_for_member(want),
                Some(Reader::Stranger | Reader::LateStranger) => exchange.fetch_for_stranger(want),
            };
            match fetching.await {
                Ok(Some(block)) => return Answer::Found(block),
                Ok(None) => reason.push(format!("{}: not found", exchange.name())),
                Err(FetchError::NoProviders(text)) => reason.push(text),
                Err(error) => {
                    all_answered = false;
                    is_busy |= matches!(error, FetchError::Busy(_));
                    reason.push(format!("{}: {error}", exchange.name()));
                }
            }
        }

        let reason = if reason.is_empty() { "there are no other sources".to_owned() } else { reason.join("; ") };
        if all_answered {
            Answer::NotFound(reason)
        } else if is_busy {
            Answer::Busy(reason)
        } else {
            Answer::Unknown(reason)
        }
    }
}

/// For a pin, `Down` and `Timeout` would mean that its own node has failed.
fn as_no_providers(error: NodeError) -> NodeError {
    if let NodeError::Down(text) | NodeError::Timeout(text) = error { NodeError::NoProviders(text) } else { error }
}

/// The state of [`Sources::fetch_many`].
struct FetchMany {
    /// The sources that have not been asked yet.
    exchanges: std::vec::IntoIter<Arc<dyn BlockExchange>>,
    /// The stream of the current source.
    blocks: BoxStream<'static, Streamed>,
    root: Cid,
    wanted: Vec<Cid>,
    received: HashSet<Cid>,
}

impl FetchMany {
    async fn next(&mut self) -> Option<Streamed> {
        loop {
            if let Some(streamed) = self.blocks.next().await {
                if let Streamed::Block(block) = &streamed {
                    self.received.insert(*block.cid());
                }
                return Some(streamed);
            }
            self.wanted.retain(|cid| !self.received.contains(cid));
            if self.wanted.is_empty() {
                return None;
            }
            let exchange = self.exchanges.next()?;
            self.blocks = exchange.fetch_many(self.root, self.wanted.clone());
        }
    }
}

/// The combined result of all sources.
pub(crate) enum Answer {
    Found(Verified),
    /// No source has the block, so an immediate retry is useless.
    NotFound(String),
    /// A source that may have the block is busy.
    Busy(String),
    /// Some sources could not be queried.
    Unknown(String),
}
