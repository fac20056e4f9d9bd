//! Reads the messages of other nodes with limited memory. A message that holds blocks which this node has asked for
//! waits for room. Any other message is skipped if there is none.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncReadExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Link;
use super::message::{MAX_MESSAGE_BYTES, Message};
use crate::swarm::{Connection, Stream};
use crate::wire::{read_length, within};

/// Messages up to this size need no room, because the number of streams is limited.
const FREE_BYTES: usize = 4 * 1024;

/// Room for the messages of one node, of all nodes that deliver blocks, and of all others.
pub const NODE_BYTES: usize = 16 * 1024 * 1024;
const SUPPLIERS_BYTES: usize = 48 * 1024 * 1024;
const OTHERS_BYTES: usize = 8 * 1024 * 1024;

/// Maximum size of a message from a node that has not been asked for blocks. A full list of wants is smaller.
const MAX_UNASKED_BYTES: usize = 256 * 1024;

/// The other node has to send this many bytes before each deadline.
const PIECE_BYTES: usize = 64 * 1024;
const PIECE_DEADLINE: Duration = Duration::from_secs(30);

/// Time after which a silent stream is closed. Kubo keeps one stream for all its wants.
const IDLE_TIME: Duration = Duration::from_secs(600);

/// The memory of one message.
pub struct Room {
    pub bytes: usize,
    _permits: Option<[OwnedSemaphorePermit; 2]>,
}

pub struct Rooms {
    suppliers: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

impl Default for Rooms {
    fn default() -> Rooms {
        Rooms { suppliers: Arc::new(Semaphore::new(SUPPLIERS_BYTES)), others: Arc::new(Semaphore::new(OTHERS_BYTES)) }
    }
}

impl Rooms {
    async fn take(&self, link: &Link, bytes: usize) -> Option<Room> {
        let (own, count) = (link.room.clone(), u32::try_from(bytes).ok()?);
        let permits = if bytes <= FREE_BYTES {
            None
        } else if link.supplier.is_delivering() {
            Some([
                own.acquire_many_owned(count).await.ok()?,
                self.suppliers.clone().acquire_many_owned(count).await.ok()?,
            ])
        } else if bytes <= MAX_UNASKED_BYTES {
            Some([own.try_acquire_many_owned(count).ok()?, self.others.clone().try_acquire_many_owned(count).ok()?])
        } else {
            return None;
        };
        Some(Room { bytes, _permits: permits })
    }

    /// Reads a stream until it ends, which is an error too.
    pub(super) async fn receive(&self, link: &Link, connection: &Connection, mut stream: Stream) -> io::Result<()> {
        loop {
            let length = within(IDLE_TIME, read_length(&mut stream, MAX_MESSAGE_BYTES)).await?;
            let Ok(Some(room)) = timeout(PIECE_DEADLINE, self.take(link, length)).await else {
                within(PIECE_DEADLINE, futures::io::copy((&mut stream).take(length as u64), &mut futures::io::sink()))
                    .await?;
                continue;
            };
            let mut bytes = vec![0; length];
            for piece in bytes.chunks_mut(PIECE_BYTES) {
                within(PIECE_DEADLINE, stream.read_exact(piece)).await?;
                if piece.len() == PIECE_BYTES {
                    link.supplier.progress();
                }
            }
            connection.touch();
            let mut message = Message::decode(bytes.into());
            link.customer.change(std::mem::take(&mut message.wants), message.is_full);
            link.supplier.receive(message, room);
        }
    }
}
