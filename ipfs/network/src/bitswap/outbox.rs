//! Sends messages to one node. Streams of bitswap go one way, so answers arrive on others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncWriteExt as _;
use pinfold_base::PeerId;
use pinfold_base::memory::ReaderMemory;
use tokio::time::timeout;

use super::PROTOCOLS;
use super::message::Message;
use crate::swarm::{Stream, Swarm};
use crate::wire::within;

/// Time after which an unused stream is closed. Helia resets streams that are silent for longer.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// The other node has to take this many bytes before each deadline.
const PIECE_BYTES: usize = 256 * 1024;
const PIECE_DEADLINE: Duration = Duration::from_secs(30);

pub struct Outbox {
    swarm: Arc<Swarm>,
    peer: PeerId,
    memory: ReaderMemory,
    /// The open stream, and the ID of its connection.
    stream: Option<(Stream, u64)>,
}

impl Outbox {
    pub fn new(swarm: Arc<Swarm>, peer: PeerId, memory: ReaderMemory) -> Outbox {
        Outbox { swarm, peer, memory, stream: None }
    }

    pub async fn send(&mut self, message: Message) -> io::Result<()> {
        let bytes = self.memory.hold(message.encode().into());
        let was_open = self.stream.is_some();
        let connection_id = |swarm: &Swarm, peer: &PeerId| swarm.connection(peer).map(|connection| connection.id());
        let before = connection_id(&self.swarm, &self.peer);
        match self.write(&bytes).await {
            Err(_) if connection_id(&self.swarm, &self.peer) != before => self.write(&bytes).await,
            Err(error) if was_open && error.kind() != io::ErrorKind::TimedOut => self.write(&bytes).await,
            written => written,
        }
    }

    /// Waits for an event, and closes the stream if that takes long.
    pub async fn idle_until<T>(&mut self, event: impl Future<Output = T>) -> T {
        let mut event = std::pin::pin!(event);
        if let Ok(outcome) = timeout(IDLE_TIME, &mut event).await {
            return outcome;
        }
        self.close().await;
        event.await
    }

    pub async fn close(&mut self) {
        if let Some((mut stream, _)) = self.stream.take() {
            // Dropping the stream resets it if this fails.
            let _ = timeout(IDLE_TIME, stream.close()).await;
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let connection = self.swarm.connection(&self.peer).ok_or(io::ErrorKind::NotConnected)?;
        if self.stream.as_ref().is_some_and(|(_, id)| *id != connection.id()) {
            self.close().await;
        }
        let mut stream = match self.stream.take() {
            Some((stream, _)) => stream,
            None => connection.open(&PROTOCOLS).await?,
        };
        for piece in bytes.chunks(PIECE_BYTES) {
            within(PIECE_DEADLINE, stream.write_all(piece)).await?;
        }
        within(PIECE_DEADLINE, stream.flush()).await?;
        self.stream = Some((stream, connection.id()));
        Ok(())
    }
}
