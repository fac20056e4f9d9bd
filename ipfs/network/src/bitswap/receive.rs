//! Reads the messages of other nodes with limited memory. A message counts as it arrives, and if memory is short, the
//! slowest sender is disconnected. Only the blocks that this node has asked for can make other messages wait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncReadExt as _;
use pinfold_base::memory::{MemoryLimit, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Link;
use super::message::{MAX_MESSAGE_BYTES, Message};
use crate::swarm::{Connection, Stream};
use crate::wire::{read_length, within};

/// Memory for the messages of one node.
pub const NODE_BYTES: usize = 16 * 1024 * 1024;

/// Memory for the messages of all nodes that have not arrived completely.
const ARRIVING_BYTES: usize = 64 * 1024 * 1024;

/// Memory for the blocks that have arrived, and that their pins have not taken yet.
const ARRIVED_BYTES: usize = 48 * 1024 * 1024;

/// Maximum size of a message from a node that has not been asked for blocks. A full list of wants is smaller.
const MAX_UNASKED_BYTES: usize = 256 * 1024;

/// The other node has to send this many bytes before each deadline.
const PIECE_BYTES: usize = 64 * 1024;
const PIECE_DEADLINE: Duration = Duration::from_secs(30);

/// Time after which a silent stream is closed. Kubo keeps one stream for all its wants.
const IDLE_TIME: Duration = Duration::from_secs(600);

/// The memory of a message with blocks.
pub struct MessageMemory {
    pub bytes: usize,
    _permits: [OwnedSemaphorePermit; 2],
}

pub struct Inbox {
    pub arriving: MemoryLimit,
    arrived: Arc<Semaphore>,
}

impl Default for Inbox {
    fn default() -> Inbox {
        Inbox {
            arriving: MemoryLimit::new(shared_budget(ARRIVING_BYTES)),
            arrived: Arc::new(Semaphore::new(shared_budget(ARRIVED_BYTES))),
        }
    }
}

/// Fits memory that all nodes share to the limit of this process. It stays enough for one node.
pub fn shared_budget(full_bytes: usize) -> usize {
    pinfold_base::cgroup::budget(full_bytes).max(NODE_BYTES)
}

async fn reserve(memory: &Arc<Semaphore>, bytes: usize) -> io::Result<OwnedSemaphorePermit> {
    let count = u32::try_from(bytes).map_err(io::Error::other)?;
    within(PIECE_DEADLINE, async { memory.clone().acquire_many_owned(count).await.map_err(io::Error::other) }).await
}

async fn skip_message(stream: &mut Stream, length: usize) -> io::Result<()> {
    let message = stream.take(length as u64);
    within(PIECE_DEADLINE, futures::io::copy(message, &mut futures::io::sink())).await?;
    Ok(())
}

/// The reservation grows with the bytes that arrive, not with the length that the sender claims.
async fn read_message(
    link: &Link,
    stream: &mut Stream,
    length: usize,
    reservation: &mut Reservation,
) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    for start in (0..length).step_by(PIECE_BYTES) {
        bytes.resize(length.min(start + PIECE_BYTES), 0);
        reservation.resize(bytes.len());
        within(PIECE_DEADLINE, stream.read_exact(&mut bytes[start..])).await?;
        if length > PIECE_BYTES {
            link.provider.progress();
        }
    }
    Ok(bytes)
}

impl Inbox {
    /// Reads a stream until it ends, which is an error too.
    pub(super) async fn receive(&self, link: &Link, connection: &Connection, mut stream: Stream) -> io::Result<()> {
        loop {
            let length = within(IDLE_TIME, read_length(&mut stream, MAX_MESSAGE_BYTES)).await?;
            if link.provider.is_delivering() {
                // While the disk is slower than the network, the data waits at the sender.
                let permit = reserve(&self.arrived, length).await?;
                drop(permit);
            } else if length > MAX_UNASKED_BYTES {
                skip_message(&mut stream, length).await?;
                continue;
            }

            let node_permit = reserve(&link.message_memory, length).await?;
            let mut reservation = link.arriving.reservation();
            let bytes = read_message(link, &mut stream, length, &mut reservation).await?;
            connection.touch();

            let Message { wants, is_full, blocks, presences } = Message::decode(bytes.into());
            link.ledger.change(wants, is_full);
            link.provider.receive_presences(presences);
            if !blocks.is_empty() && link.provider.is_waited_for() {
                let shared_permit = reserve(&self.arrived, length).await?;
                let memory = MessageMemory { bytes: length, _permits: [node_permit, shared_permit] };
                link.provider.receive_blocks(blocks, memory);
            }
        }
    }
}
