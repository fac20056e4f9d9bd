//! Streams committed changes to clients that keep a copy of the pinset, such as this peer's connector. The code calls
//! these clients followers; they are not Raft followers.
//!
//! A client sends a cursor: the index of the last log entry that it has processed. This peer gives one of three
//! answers:
//!
//! - *behind*: this peer has not reached that index yet, and the client must wait;
//! - *resume*: this peer sends the changes after that index;
//! - *compare*: these changes are no longer available. This peer sends the whole pinset in pages, and the client
//!   compares its own copy with it.
//!
//! A watch channel signals that there are new changes, which the stream then reads from the state. A missed signal
//! therefore loses no change. [`store::state`](crate::store) explains how the pages add up to a consistent pinset.
//!
//! Only recent changes are kept in memory. For a client that is further behind, the log says which pins have changed,
//! and the client gets their current versions. Changes that are older than these versions may follow. The client must
//! ignore them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::{Behind, Changes, Compare, Cursor, FollowReply, Page, Resume, change};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::{consensus, types};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::cluster::{Cluster, Leadership, unreadable};
use crate::pinset::{Change, cids_of};
use crate::store::{self, Log, Payload, State};

/// Maximum number of changes in one message.
const MAX_CHANGES: usize = 256;
/// Maximum number and total size of log entries to read at once. A single entry may be larger.
const LOG_ENTRIES: u64 = 256;
const LOG_BYTES: usize = 1 << 20;
/// Maximum number of pins to read at once.
const CHUNK_PINS: usize = 256;
/// Maximum size of the pins in one message. Without this limit, a few hundred large pins would not fit into a message.
const MESSAGE_BYTES: usize = 1 << 20;
/// Pause after each message to a client that is up to date. Changes that arrive during the pause are sent together, and
/// the client stores them in one transaction.
const UPDATE_PAUSE: Duration = Duration::from_millis(50);
/// Longer pause after a message that covers at least [`BUSY_ENTRIES`] log entries. Fewer and larger messages leave more
/// processor time for accepting pins. In return, the IPFS nodes start to pin them a little later.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const BUSY_ENTRIES: u64 = 16;
/// Maximum number of messages queued for a slow client.
const QUEUE: usize = 8;

/// The client has disconnected, or this service is stopping.
struct Ended;

struct Follower {
    node_id: u64,
    state: State,
    log: Log,
    leadership: watch::Receiver<Leadership>,
    applied: watch::Receiver<u64>,
    replies: mpsc::Sender<Result<FollowReply, Status>>,
}

/// Opens a stream of changes for one client. The stream ends on `shutdown`.
pub fn follow(
    cluster: &Arc<Cluster>,
    cursor: Option<Cursor>,
    shutdown: Shutdown,
) -> ReceiverStream<Result<FollowReply, Status>> {
    let (replies, stream) = mpsc::channel(QUEUE);
    let follower = Follower {
        node_id: cluster.node_id,
        state: cluster.state.clone(),
        log: cluster.raft.stores().log.clone(),
        leadership: cluster.leadership.clone(),
        applied: cluster.state.applied(),
        replies,
    };
    tokio::spawn(async move { shutdown.race(follower.run(cursor)).await });
    ReceiverStream::new(stream)
}

impl Follower {
    async fn run(mut self, mut cursor: Option<Cursor>) {
        loop {
            match self.follow_from(cursor.take()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    let _ = self.replies.send(Err(unreadable(error).into())).await;
                    return;
                }
                Err(Ended) => return,
            }
        }
    }

    /// Sends the changes after `cursor`, or the whole pinset if they are not available. Returns when the next changes
    /// are not available any more. The caller then calls this again without a cursor.
    async fn follow_from(&mut self, cursor: Option<Cursor>) -> Result<store::Result<()>, Ended> {
        let (cluster_id, lineage) = self.cluster().await?;
        let at = |index| Cursor { cluster_id: cluster_id.clone(), lineage, index };
        let known = cursor.filter(|cursor| cursor.cluster_id == cluster_id && cursor.lineage == lineage);
        if let Some(known) = &known
            && known.index > self.state.applied_index()
        {
            self.send(Message::Behind(Behind { index: self.state.applied_index() })).await?;
            tokio::select! {
                reached = self.applied.wait_for(|applied| *applied >= known.index) => drop(reached.map_err(|_| Ended)?),
                () = self.replies.closed() => return Err(Ended),
            }
        }
        let resumed = known.map(|cursor| cursor.index).filter(|index| self.has_changes_after(*index));
        let mut index = match resumed {
            Some(index) => {
                self.send(Message::Resume(Resume { cursor: Some(at(index)) })).await?;
                index
            }
            None => {
                let index = self.state.applied_index();
                self.send(Message::Compare(Compare { cursor: Some(at(index)) })).await?;
                if let Err(error) = self.send_pages(at(index)).await? {
                    return Ok(Err(error));
                }
                index
            }
        };
        let mut last_caught_up = None;
        loop {
            let applied = *self.applied.borrow_and_update();
            let is_current = self.leadership.borrow_and_update().caught_up;
            if self.state.facts().lineage != lineage {
                return Ok(Ok(()));
            }
            let Some((changes, to)) = self.state.recent().since(index, MAX_CHANGES) else {
                match self.send_logged(at(index)).await? {
                    // The next message gives the client its new cursor, so it must be sent even if it has no changes.
                    // Resetting `last_caught_up` makes sure of that.
                    Ok(Some(to)) => (index, last_caught_up) = (to, None),
                    Ok(None) => return Ok(Ok(())),
                    Err(error) => return Ok(Err(error)),
                }
                continue;
            };
            let caught_up = is_current && to >= applied;
            if to > index || last_caught_up != Some(caught_up) {
                let changes = changes.into_iter().map(encode).collect();
                self.send(Message::Changes(Changes { changes, cursor: Some(at(to)), caught_up })).await?;
                let is_busy = to >= index + BUSY_ENTRIES;
                index = to;
                last_caught_up = Some(caught_up);
                if to >= applied {
                    tokio::time::sleep(if is_busy { BUSY_PAUSE } else { UPDATE_PAUSE }).await;
                }
            }
            if to < applied {
                continue;
            }
            tokio::select! {
                changed = self.applied.changed() => changed.map_err(|_| Ended)?,
                changed = self.leadership.changed() => changed.map_err(|_| Ended)?,
                () = self.replies.closed() => return Err(Ended),
            }
        }
    }

    /// Whether all changes after log entry `index` are in memory or in the log.
    fn has_changes_after(&self, index: u64) -> bool {
        let is_purged = self.log.status().purged.is_some_and(|purged| purged.index > index);
        self.state.recent().since(index, 1).is_some() || self.state.recent().is_logged_since(index) && !is_purged
    }

    /// Reads the next changes after a cursor from the log, because they are no longer in memory, and sends them.
    /// Returns the index from which to continue, or `None` if the log does not have them either.
    async fn send_logged(&self, cursor: Cursor) -> Result<store::Result<Option<u64>>, Ended> {
        let (cids, to) = match changed_between(&self.log, cursor.index, self.state.applied_index()).await {
            Ok(Some(changed)) => changed,
            Ok(None) => return Ok(Ok(None)),
            Err(error) => return Ok(Err(error)),
        };
        for part in cids.chunks(MAX_CHANGES) {
            let mut pins = match self.state.get_many(CidBytes::of_list(part)).await {
                Ok(pins) => pins,
                Err(error) => return Ok(Err(error)),
            };
            // Stop if a snapshot has replaced the state in the meantime.
            if !self.state.recent().is_logged_since(cursor.index) {
                return Ok(Ok(None));
            }
            let changed = part.iter().map(|cid| {
                let (index, change) = match pins.remove(CidBytes::of(cid)) {
                    Some(pin) => (pin.revision, change::Change::Put(pin)),
                    None => (to, change::Change::Removed(cid.clone())),
                };
                consensus::Change { index, change: Some(change), cause: Vec::new() }
            });
            // Send the old cursor with each part. If the connection breaks between two parts, the client must get all
            // of them again. A later message has the new cursor.
            for changes in group_by_size(changed.map(|change| (change.encoded_len(), change))) {
                let message = Changes { changes, cursor: Some(cursor.clone()), caught_up: false };
                self.send(Message::Changes(message)).await?;
            }
        }
        Ok(Ok(Some(to)))
    }

    /// Waits until this peer has applied its admission to a cluster, and returns the cluster's ID and lineage.
    async fn cluster(&self) -> Result<(Vec<u8>, u64), Ended> {
        let mut facts = self.state.watch_facts();
        let admitted = facts.wait_for(|facts| facts.has_admitted(self.node_id));
        tokio::select! {
            facts = admitted => facts.map(|facts| (facts.cluster_id.clone(), facts.lineage)).map_err(|_| Ended),
            () = self.replies.closed() => Err(Ended),
        }
    }

    async fn send_pages(&self, cursor: Cursor) -> Result<store::Result<()>, Ended> {
        let mut after = Vec::new();
        loop {
            let chunk = match self.state.list(&after, CHUNK_PINS, &[]).await {
                Ok(chunk) => chunk,
                Err(error) => return Ok(Err(error)),
            };
            let mut pages = match decode_groups(&chunk) {
                Ok(pages) => pages,
                Err(error) => return Ok(Err(error)),
            };
            let last_page = pages.pop().unwrap_or_default();
            for pins in pages {
                let Some(last) = pins.last().map(|pin| pin.cid.clone()) else { continue };
                self.send(Message::Page(Page { pins, last, end: false, cursor: Some(cursor.clone()) })).await?;
            }
            let last = chunk.next.clone().unwrap_or_default();
            let end = chunk.next.is_none();
            self.send(Message::Page(Page { pins: last_page, last, end, cursor: Some(cursor.clone()) })).await?;
            match chunk.next {
                Some(next) => after = next,
                None => return Ok(Ok(())),
            }
        }
    }

    async fn send(&self, message: Message) -> Result<(), Ended> {
        self.replies.send(Ok(FollowReply { message: Some(message) })).await.map_err(|_| Ended)
    }
}

/// Reads some of the log entries after `index`, up to the entry `last`. Returns the CIDs of the pins that they changed,
/// and the index of the last entry that was read. `None` if the log no longer has the entry after `index`.
pub async fn changed_between(log: &Log, index: u64, last: u64) -> store::Result<Option<(Vec<Vec<u8>>, u64)>> {
    let mut cids = BTreeSet::new();
    let mut to = index;
    while cids.len() < MAX_CHANGES && to < last {
        let end = last.min(to + LOG_ENTRIES) + 1;
        let records = log.read(to + 1, end, LOG_BYTES).await?;
        if records.first().is_none_or(|record| record.id.index != to + 1) {
            return Ok(None);
        }
        for record in records {
            to = record.id.index;
            match &record.payload {
                Payload::Command(proposal) => {
                    cids.extend(cids_of(&proposal.command).into_iter().map(|cid| cid.to_vec()));
                }
                Payload::Blank | Payload::Membership(_) => {}
            }
        }
    }
    Ok(Some((cids.into_iter().collect(), to)))
}

/// Decodes the pins of a chunk.
pub fn decode(chunk: &store::Chunk) -> store::Result<Vec<types::Pin>> {
    chunk
        .pins
        .iter()
        .map(|bytes| types::Pin::decode(bytes.clone()))
        .collect::<Result<_, _>>()
        .map_err(|error| store::Error::Damaged(format!("decode a pin: {error}")))
}

/// Decodes the pins of a chunk, and divides them into groups that fit into one message each.
pub fn decode_groups(chunk: &store::Chunk) -> store::Result<Vec<Vec<types::Pin>>> {
    Ok(group_by_size(chunk.pins.iter().map(Bytes::len).zip(decode(chunk)?)))
}

/// Divides items, which are given with their sizes, into groups of at most [`MESSAGE_BYTES`]. A single larger item gets
/// a group of its own. There is at least one group, which is empty if there are no items.
pub fn group_by_size<T>(items: impl IntoIterator<Item = (usize, T)>) -> Vec<Vec<T>> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut bytes = 0;
    for (size, item) in items {
        if !group.is_empty() && bytes + size > MESSAGE_BYTES {
            groups.push(std::mem::take(&mut group));
            bytes = 0;
        }
        bytes += size;
        group.push(item);
    }
    groups.push(group);
    groups
}

fn encode(change: Change) -> consensus::Change {
    let (index, cause, change) = match change {
        Change::Put { index, pin, cause } => (index, cause, change::Change::Put(Arc::unwrap_or_clone(pin))),
        Change::Removed { index, cid } => (index, Vec::new(), change::Change::Removed(cid.into())),
    };
    consensus::Change { index, change: Some(change), cause }
}
