//! A client of the DHT. It looks up providers, nodes and names, and sends records. It stores nothing for others.

mod look_up;
pub mod message;
mod position;
mod table;

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::AsyncWriteExt as _;
use moka::sync::Cache;
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use pinfold_base::address::is_public;
use pinfold_base::files::{PRIVATE, write_atomically};
use pinfold_base::{Cid, PeerId, text};
use prost::Message as _;
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;

use self::look_up::{Servers, look_up, search};
use self::message::{ADD_PROVIDER, FIND_NODE, GET_PROVIDERS, GET_VALUE, PUT_VALUE, Reply, Request, Stored};
use self::table::Table;
use crate::swarm::relay::Node;
use crate::swarm::{Connection, Contact, Stream, Swarm, Trust, ip_of};
use crate::wire::{self, within};
use crate::{FetchError, NetworkConfig, Result};

pub(crate) use look_up::{Found, explore};
pub(crate) use position::{Position, Region, position, position_of};

/// Number of servers that keep the records of a key.
pub(crate) const CLOSEST: usize = 20;

/// Kubo keeps a second DHT for the nodes with private addresses.
const PUBLIC_PROTOCOLS: [&str; 1] = ["/ipfs/kad/1.0.0"];
const PRIVATE_PROTOCOLS: [&str; 2] = ["/ipfs/lan/kad/1.0.0", "/ipfs/kad/1.0.0"];

/// Maximum size of a reply, and how much of it is read. Only replies with very many providers are cut.
const MAX_REPLY_BYTES: usize = 4 * 1024 * 1024;
const READ_BYTES: usize = 128 * 1024;

const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// Additional time for each record that a server has to store.
const RECORD_TIME: Duration = Duration::from_millis(100);

/// Number of provider records that are written together.
const RECORDS_PER_WRITE: usize = 128;

/// Time for which a server that could not be reached is not dialed again.
const UNREACHABLE_TTL: Duration = Duration::from_secs(120);
const MAX_UNREACHABLE: u64 = 4096;

/// Number of look-ups of each kind that run at the same time: for providers, for nodes and for values.
const PARALLEL_LOOK_UPS: usize = 12;

const MAX_FILE_BYTES: u64 = 1024 * 1024;

pub(crate) struct Dht {
    swarm: Arc<Swarm>,
    bootstrap: Vec<Contact>,
    trust: Trust,
    table: Mutex<Table>,
    /// Has the addresses in `table`, one in each line.
    file: PathBuf,
    /// Nodes with the addresses at which they could not be reached.
    unreachable: Cache<PeerId, Vec<Multiaddr>>,
    provider_look_ups: Semaphore,
    node_look_ups: Semaphore,
    value_look_ups: Semaphore,
}

impl Dht {
    pub fn new(swarm: Arc<Swarm>, config: &NetworkConfig, file: PathBuf) -> Dht {
        let mut table = Table::new(&swarm.own);
        let trust = config.trust_in_strangers;
        // Without the file, the bootstrap nodes lead to the network.
        let saved = text::read(&file, MAX_FILE_BYTES).ok().flatten().unwrap_or_default();
        let saved: Vec<Multiaddr> = saved.lines().filter_map(|line| line.parse().ok()).collect();
        for server in Contact::group(&saved, trust) {
            table.add(server);
        }
        Dht {
            swarm,
            bootstrap: Contact::group(&config.bootstrap, Trust::AlsoPrivate),
            trust,
            table: Mutex::new(table),
            file,
            unreachable: Cache::builder().max_capacity(MAX_UNREACHABLE).time_to_live(UNREACHABLE_TTL).build(),
            provider_look_ups: Semaphore::new(PARALLEL_LOOK_UPS),
            node_look_ups: Semaphore::new(PARALLEL_LOOK_UPS),
            value_look_ups: Semaphore::new(PARALLEL_LOOK_UPS),
        }
    }

    pub fn known_servers(&self) -> usize {
        self.table.lock().size()
    }

    /// Servers that have answered.
    pub fn remembered_servers(&self) -> Vec<Contact> {
        self.table.lock().closest(position_of(&self.swarm.own))
    }

    /// Whether the node has an address that it could put into records.
    pub fn has_address(&self) -> bool {
        let addresses = &self.swarm.addresses;
        !addresses.announced().is_empty() || (self.trust == Trust::AlsoPrivate && !addresses.all().is_empty())
    }

    pub async fn save(&self) -> io::Result<()> {
        let Some(addresses) = self.table.lock().take_changed() else { return Ok(()) };
        let file = self.file.clone();
        let text = addresses.iter().map(|address| address.to_string() + "\n").collect::<String>();
        tokio::task::spawn_blocking(move || write_atomically(&file, text.as_bytes(), PRIVATE)).await?
    }

    /// Finds the servers that are closest to a key.
    pub async fn closest(&self, key: Vec<u8>) -> Result<Found> {
        self.checked(look_up(self, &Request::new(FIND_NODE, key)).await)
    }

    /// Reports providers as they are named, possibly more than once.
    pub async fn find_providers(&self, cid: &Cid, mut report: impl FnMut(Contact) + Send) -> Result<()> {
        let _permit = self.provider_look_ups.acquire().await;
        let request = Request::new(GET_PROVIDERS, cid.hash().to_bytes());
        let on_reply = |reply: &mut Reply| {
            // Each attempt begins with other providers.
            reply.providers.shuffle(&mut rand::rng());
            reply.providers.drain(..).for_each(&mut report);
            ControlFlow::Continue(())
        };
        self.checked(search(self, &request, on_reply).await)?;
        Ok(())
    }

    /// Reports the values that servers have for a key, until `report` has seen enough. They have not been verified.
    pub async fn get_value(
        &self,
        key: Vec<u8>,
        mut report: impl FnMut(Vec<u8>) -> ControlFlow<()> + Send,
    ) -> Result<()> {
        let _permit = self.value_look_ups.acquire().await;
        let on_reply = |reply: &mut Reply| reply.value.take().map_or(ControlFlow::Continue(()), &mut report);
        self.checked(search(self, &Request::new(GET_VALUE, key), on_reply).await)?;
        Ok(())
    }

    /// Sends a value to the servers that are closest to its key. Fails unless half of them accept it.
    pub async fn put_value(&self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        let found = self.closest(key.clone()).await?;
        let request = Request { record: Some(Stored { key: key.clone(), value }), ..Request::new(PUT_VALUE, key) };
        let puts = found.servers.iter().take(CLOSEST).map(|server| self.ask(server, &request));
        check_accepted(futures::future::join_all(puts).await, found.is_sound)
    }

    /// Sends a provider record to the closest servers.
    pub async fn provide_one(&self, key: Vec<u8>) -> Result<()> {
        let found = self.closest(key.clone()).await?;
        let sent = found.servers.iter().take(CLOSEST).map(|server| self.provide(server, vec![key.clone()]));
        check_accepted(futures::future::join_all(sent).await, found.is_sound)
    }

    /// Finds the addresses of a node. The look-up connects to the node if it can, and then ends.
    pub async fn find_node(&self, peer: PeerId) -> Option<Contact> {
        let _permit = self.node_look_ups.acquire().await;
        let mut named: Option<Contact> = None;
        let collect = |reply: &mut Reply| {
            for node in reply.closer.iter().filter(|node| node.peer == peer) {
                named = Some(match named.take().filter(|known| !known.addresses.is_empty()) {
                    Some(known) => Contact::new(peer, [known.addresses, node.addresses.clone()].concat(), self.trust),
                    None => node.clone(),
                });
            }
            if self.swarm.connection(&peer).is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        search(self, &Request::new(FIND_NODE, peer.to_bytes()), collect).await;
        named
    }

    /// Whether a server names one of these addresses to those who look for this node. Older servers tell no node about
    /// itself, and are believed.
    pub async fn has_own_address(&self, server: &Contact, addresses: &[Multiaddr]) -> bool {
        let own = self.swarm.own;
        let Some(reply) = self.ask(server, &Request::new(FIND_NODE, own.to_bytes())).await else { return false };
        let Some(named) = reply.closer.iter().find(|node| node.peer == own) else { return true };
        named.has_only_other_transports || named.addresses.iter().any(|address| addresses.contains(address))
    }

    /// Tells a server that this node provides the blocks with these multihashes.
    pub async fn provide(&self, server: &Contact, keys: Vec<Vec<u8>>) -> io::Result<()> {
        let connection = self.connect(server).await.ok_or(io::ErrorKind::NotConnected)?;
        let _hold = connection.hold();
        let mut stream = open(&connection).await?;
        let addresses: Vec<Vec<u8>> =
            self.swarm.addresses.seen_from(&connection).iter().map(Multiaddr::to_vec).collect();
        if addresses.is_empty() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }

        let mut record = Request {
            kind: ADD_PROVIDER,
            key: Vec::new(),
            record: None,
            provider: Some(Node { id: self.swarm.own.to_bytes(), addresses }),
        };
        let deadline = REQUEST_DEADLINE + RECORD_TIME.mul_f64(keys.len() as f64);
        within(deadline, async {
            for part in keys.chunks(RECORDS_PER_WRITE) {
                let mut bytes = Vec::new();
                for key in part {
                    record.key.clone_from(key);
                    record.encode_length_delimited(&mut bytes)?;
                }
                stream.write_all(&bytes).await?;
            }
            // Records get no answer. The answer to a later request shows that the server has read them.
            wire::write(&mut stream, &Request::new(FIND_NODE, self.swarm.own.to_bytes())).await?;
            while self.read(&mut stream).await?.kind != FIND_NODE {}
            stream.close().await
        })
        .await
    }

    fn checked(&self, found: Found) -> Result<Found> {
        if !found.servers.is_empty() {
            return Ok(found);
        }
        let why = if self.bootstrap.is_empty() {
            "the DHT is not used, because ipfs.embedded.bootstrap is empty"
        } else {
            "no server of the DHT has answered"
        };
        Err(FetchError::Down(why.to_owned()))
    }

    fn is_unreachable(&self, server: &Contact) -> bool {
        let tried = self.unreachable.get(&server.peer);
        tried.is_some_and(|tried| server.addresses.iter().all(|address| tried.contains(address)))
    }

    async fn connect(&self, server: &Contact) -> Option<Arc<Connection>> {
        if self.is_unreachable(server) {
            return self.swarm.connection(&server.peer);
        }
        self.swarm.connect(server).await
    }

    async fn read(&self, stream: &mut Stream) -> io::Result<Reply> {
        let length = wire::read_length(stream, MAX_REPLY_BYTES).await?;
        Ok(Reply::decode(wire::read_bytes(stream, length.min(READ_BYTES)).await?, self.trust))
    }
}

async fn open(connection: &Connection) -> io::Result<Stream> {
    let is_public_server = ip_of(&connection.address).is_some_and(is_public);
    connection.open(if is_public_server { &PUBLIC_PROTOCOLS } else { &PRIVATE_PROTOCOLS }).await
}

impl Servers for Dht {
    fn seeds(&self, target: Position) -> Vec<Contact> {
        [self.bootstrap.clone(), self.table.lock().closest(target)].concat()
    }

    async fn ask(&self, server: &Contact, request: &Request) -> Option<Reply> {
        let connection = self.connect(server).await?;
        let _hold = connection.hold();
        let asking = within(REQUEST_DEADLINE, async {
            let mut stream = open(&connection).await?;
            wire::write(&mut stream, request).await?;
            let reply = self.read(&mut stream).await?;
            stream.close().await?;
            Ok(reply)
        });
        let reply = asking.await.ok()?;
        if !connection.is_incoming && !connection.is_relayed() {
            self.table.lock().add(Contact::new(server.peer, [connection.address.clone()], self.trust));
        }
        Some(reply)
    }

    fn forget(&self, server: &Contact) {
        self.table.lock().remove(&server.peer);
        if !self.bootstrap.contains(server) && !self.is_unreachable(server) {
            self.unreachable.insert(server.peer, server.addresses.clone());
        }
    }
}

/// Fails unless the look-up was sound, and half of its servers have accepted a record.
fn check_accepted(replies: Vec<impl IntoIterator>, is_sound: bool) -> Result<()> {
    let needed = replies.len().div_ceil(2);
    let accepted = replies.into_iter().flatten().count();
    if !is_sound || accepted < needed {
        return Err(FetchError::Down(format!("only {accepted} servers of the DHT have accepted the record")));
    }
    Ok(())
}
