//! Bitswap in both directions. For each connected node, a `Provider` has what this node wants from it, and a `Ledger`
//! has what it wants from this node.

mod budget;
mod fetch;
mod ledger;
mod member_blocks;
pub mod message;
mod outbox;
mod provider;
mod readers;
mod receive;
mod search;
mod serve;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock, Weak};

use ipfs_unixfs::codec;
use multihash::Multihash;
use parking_lot::Mutex;
use pinfold_base::memory::{MemoryLimit, ReaderMemory};
use pinfold_base::shutdown::Shutdown;
use pinfold_base::{Cid, PeerId};
use tokio::sync::Semaphore;

use self::ledger::Ledger;
use self::message::Message;
use self::outbox::Outbox;
use self::provider::Provider;
use self::receive::{Inbox, NODE_BYTES};
use crate::swarm::{Connection, Stream, Swarm};

pub(crate) use budget::Budget;
pub(crate) use fetch::Fetcher;
pub(crate) use readers::Readers;
pub(crate) use search::Search;
pub(crate) use serve::Server;

/// Nodes of version 1.1 ignore what 1.2 has added, and send a block when asked whether they have it.
pub(crate) const PROTOCOLS: [&str; 2] = ["/ipfs/bitswap/1.2.0", "/ipfs/bitswap/1.1.0"];

/// Memory for blocks on their way out. If it is short, the slowest nodes are disconnected.
const LEAVING_BYTES: usize = 64 * 1024 * 1024;

pub(crate) struct Bitswap {
    swarm: Arc<Swarm>,
    links: Mutex<HashMap<PeerId, Arc<Link>>>,
    inbox: Inbox,
    leaving: MemoryLimit,
    /// Set before the first stream is handed to `receive`. Weak, because the server's content refers to the network.
    pub server: OnceLock<Weak<Server>>,
    pub readers: Readers,
}

/// Everything about one connected node.
struct Link {
    provider: Provider,
    ledger: Ledger,
    /// Limits the memory for its messages.
    message_memory: Arc<Semaphore>,
    /// Counts the memory for messages that are on their way from it, and to it.
    arriving: ReaderMemory,
    leaving: ReaderMemory,
    /// Triggered if it keeps memory that others need.
    too_slow: Shutdown,
}

impl Bitswap {
    pub fn new(swarm: Arc<Swarm>, readers: Readers) -> Bitswap {
        Bitswap {
            swarm,
            links: Mutex::default(),
            inbox: Inbox::default(),
            leaving: MemoryLimit::new(receive::shared_budget(LEAVING_BYTES)),
            server: OnceLock::new(),
            readers,
        }
    }

    pub async fn receive(self: &Arc<Self>, connection: &Connection, stream: Stream) -> io::Result<()> {
        self.inbox.receive(&self.link(connection.peer), connection, stream).await
    }

    /// Tells a node that this one has the empty block. Once Kubo has failed to send its wants to a node, it sends none until
    /// that node has sent a message. That concerns [former readers](Readers), and nodes that have come through a relay.
    pub async fn greet(self: &Arc<Self>, peer: PeerId) -> io::Result<()> {
        let empty = Cid::new_v1(codec::RAW, Multihash::default());
        let mut outbox = Outbox::new(self.swarm.clone(), peer, self.link(peer).leaving.clone());
        outbox.send(Message { presences: vec![(empty, true)], ..Message::default() }).await?;
        outbox.close().await;
        Ok(())
    }

    /// The link ends when the node has no connection.
    fn link(self: &Arc<Self>, peer: PeerId) -> Arc<Link> {
        self.links.lock().entry(peer).or_insert_with(|| self.start_link(peer)).clone()
    }

    fn start_link(self: &Arc<Self>, peer: PeerId) -> Arc<Link> {
        let too_slow = Shutdown::new();
        let link = Arc::new(Link {
            provider: Provider::new(peer),
            ledger: Ledger::default(),
            message_memory: Arc::new(Semaphore::new(NODE_BYTES)),
            arriving: self.inbox.arriving.reader(too_slow.clone()),
            leaving: self.leaving.reader(too_slow.clone()),
            too_slow,
        });
        self.swarm.spawn(self.clone().run(link.clone()));
        link
    }

    async fn run(self: Arc<Self>, link: Arc<Link>) {
        let peer = link.provider.peer;
        let outbox = || Outbox::new(self.swarm.clone(), peer, link.leaving.clone());
        let serving = async {
            link.ledger.changed().await;
            if let Some(server) = self.server.get().and_then(Weak::upgrade) {
                server.serve(peer, &link.ledger, outbox(), &link.leaving, &self.readers).await;
            }
        };
        tokio::select! {
            () = self.swarm.disconnected(&peer) => {}
            () = link.provider.send_changes(outbox()) => {}
            () = serving => {}
            () = link.too_slow.triggered() => self.swarm.disconnect(&peer),
        }
        self.links.lock().remove(&peer);
        link.provider.close();
    }
}
