//! Puts the parts of the libp2p node together.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use libp2p_identity::Keypair;
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, Error, Result};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::announce::Announcer;
use crate::bitswap::{self, Bitswap, Budget, Fetcher, Readers, Search, Server};
use crate::dht::Dht;
use crate::exchange::{BlockExchange, Providers};
use crate::presence::{ClosestServers, Findability, Presence};
use crate::swarm::identify::{self, IDENTIFY};
use crate::swarm::punch::DCUTR;
use crate::swarm::relay::STOP;
use crate::swarm::{Contact, Hold, Incoming, PING, Swarm, Trust, reach};
use crate::{Content, Mode, NetworkConfig};

const SERVERS_FILE: &str = "servers.txt";
const READERS_FILE: &str = "readers.txt";
const OUTSIDE_FILE: &str = "outside.txt";
const ANNOUNCE_FILE: &str = "announce.db";

const TIDY_INTERVAL: Duration = Duration::from_secs(5);

/// The DHT servers and the readers are saved once in this many `TIDY_INTERVAL`s.
const ROUNDS_PER_SAVE: u64 = 60;

/// Minimum time between two checks whether a node that only fetches can be dialed.
const PORT_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum number of origins of a pin that are dialed.
const MAX_ORIGINS: usize = 10;

/// A node of the IPFS network. All clones refer to the same node.
#[derive(Clone)]
pub struct Network(Arc<Inner>);

struct Inner {
    config: NetworkConfig,
    swarm: Arc<Swarm>,
    streams: Mutex<Option<mpsc::Receiver<Incoming>>>,
    dht: Arc<Dht>,
    bitswap: Arc<Bitswap>,
    search: Arc<Search>,
    fetcher: Fetcher,
    budget: Arc<Budget>,
    /// Only a public node has these two.
    announcer: Option<Announcer>,
    presence: Option<Presence>,
    port_checked_at: Mutex<Option<Instant>>,
    shutdown: Shutdown,
}

impl Network {
    /// The protocols that the node answers.
    pub const PROTOCOLS: [&str; 6] = [bitswap::PROTOCOLS[0], bitswap::PROTOCOLS[1], IDENTIFY, PING, STOP, DCUTR];

    /// Opens the ports, but contacts nobody. `providers` asks the delegated routers, and learns of the gateways that
    /// the DHT names.
    pub async fn open(
        config: NetworkConfig,
        key: &Keypair,
        folder: &Path,
        providers: Option<Arc<Providers>>,
    ) -> Result<Network> {
        // The servers and the announcements of one network mean nothing in another.
        let folder = match &config.swarm_key {
            Some(key) => folder.join(format!("swarm-{}", key.0.fingerprint())),
            None => folder.to_owned(),
        };
        let failed = |error: io::Error| Error::internal(format!("{}: {error}", folder.display()));
        std::fs::create_dir_all(&folder).map_err(failed)?;

        let shutdown = Shutdown::new();
        let (swarm, streams) = Swarm::start(key, &config, shutdown.clone()).map_err(failed)?;
        let dht = Arc::new(Dht::new(swarm.clone(), &config, folder.join(SERVERS_FILE)));
        let announcer = match config.mode {
            Mode::Fetch => None,
            Mode::Public => {
                Some(Announcer::open(&folder.join(ANNOUNCE_FILE), dht.clone(), &swarm.own, config.strategy).await?)
            }
        };

        let presence = (config.mode == Mode::Public).then(|| {
            Presence::new(swarm.clone(), dht.clone(), &config, &Network::PROTOCOLS, folder.join(OUTSIDE_FILE))
        });

        let bitswap = Arc::new(Bitswap::new(swarm.clone(), Readers::load(folder.join(READERS_FILE))));
        let search = Arc::new(Search::new(swarm.clone(), dht.clone(), providers, &config));
        let fetcher = Fetcher::new(bitswap.clone(), search.clone());
        let budget = Arc::new(Budget::new(config.upload_limit, config.busy_upload_limit));
        let streams = Mutex::new(Some(streams));
        Ok(Network(Arc::new(Inner {
            config,
            swarm,
            streams,
            dht,
            bitswap,
            search,
            fetcher,
            budget,
            announcer,
            presence,
            port_checked_at: Mutex::default(),
            shutdown,
        })))
    }

    /// Answers other nodes and announces content, until the future is dropped. Fetching needs this to run.
    pub async fn run(&self, content: Arc<dyn Content>) {
        let Inner { config, bitswap, announcer, presence, budget, streams, .. } = &*self.0;
        let Some(mut streams) = streams.lock().take() else { return };
        let server = Arc::new(Server::new(config.mode, content.clone(), announcer.clone(), budget.clone()));
        bitswap.server.get_or_init(|| Arc::downgrade(&server));
        // This is a task of its own, so that listing and announcing never delay a stream.
        let inner = self.0.clone();
        self.0.swarm.spawn(async move {
            while let Some(incoming) = streams.recv().await {
                tokio::spawn(inner.clone().answer(incoming));
            }
        });
        let announcing = async {
            if let (Some(announcer), Some(presence)) = (announcer, presence) {
                tokio::join!(announcer.run(content.clone()), presence.run(announcer));
            }
        };
        tokio::join!(announcing, self.0.tidy(&*content));
    }

    /// Closes all ports, connections and files.
    pub async fn close(&self) {
        self.0.shutdown.trigger();
        self.0.save_nodes().await;
        if let Some(presence) = &self.0.presence {
            presence.close().await;
        }
        if let Some(announcer) = &self.0.announcer {
            announcer.close().await;
        }
    }

    pub fn config(&self) -> &NetworkConfig {
        &self.0.config
    }

    pub fn swarm(&self) -> &Swarm {
        &self.0.swarm
    }

    /// `None` unless the node is public.
    pub fn announcer(&self) -> Option<&Announcer> {
        self.0.announcer.as_ref()
    }

    pub fn findability(&self) -> Findability {
        self.0.presence.as_ref().map(Presence::findability).unwrap_or_default()
    }

    pub fn workers(&self) -> Vec<Worker> {
        self.announcer().map(Announcer::workers).unwrap_or_default()
    }

    /// Number of DHT servers that have answered, and that the node remembers.
    pub fn known_servers(&self) -> usize {
        self.0.dht.known_servers()
    }

    /// Whether the node knows a way into a DHT.
    pub fn has_dht(&self) -> bool {
        self.known_servers() > 0 || !self.0.config.bootstrap.is_empty()
    }

    /// Dials all bootstrap nodes, and returns for each whether it has answered.
    pub async fn dial_bootstrap_nodes(&self) -> Vec<bool> {
        let nodes = Contact::group(&self.0.config.bootstrap, Trust::AlsoPrivate);
        let dials = futures::future::join_all(nodes.iter().map(|node| self.0.swarm.connect(node))).await;
        dials.iter().map(Option::is_some).collect()
    }

    /// Looks up this node's own ID in the DHT.
    pub async fn closest_servers(&self) -> crate::Result<ClosestServers<'_>> {
        let (servers, outcome) = ClosestServers::find(&self.0.swarm, &self.0.dht, &Network::PROTOCOLS).await;
        outcome.map(|()| servers)
    }

    pub(crate) fn dht(&self) -> &Dht {
        &self.0.dht
    }

    /// Bitswap as a source of blocks.
    pub fn exchange(&self) -> Arc<dyn BlockExchange> {
        Arc::new(self.0.fetcher.clone())
    }

    /// Names nodes that may have a DAG.
    pub fn set_origins(&self, root: &Cid, origins: &[Multiaddr]) {
        let mut origins = Contact::group(origins, self.0.config.trust_in_origins);
        origins.truncate(MAX_ORIGINS);
        if !origins.is_empty() {
            self.0.fetcher.set_origins(root, origins);
        }
    }

    /// Slows strangers down for a moment, because the node is moving blocks for the cluster.
    pub fn set_busy(&self) {
        self.0.budget.set_busy();
    }

    /// Waits until a stranger may have this many bytes, which do not go over bitswap.
    pub async fn spend_budget(&self, bytes: u64) {
        self.0.budget.spend(bytes).await;
    }

    /// Connects to a node that the operator has named. The DHT is asked only if the address is just a peer ID.
    pub async fn connect(&self, addresses: &[Multiaddr]) -> bool {
        let contacts = Contact::group(addresses, Trust::AlsoPrivate);
        let is_only_id = addresses.iter().all(|address| address.iter().count() == 1);
        let dials = contacts.iter().map(|contact| async move {
            if is_only_id { self.0.search.reach(contact).await } else { self.0.search.dial(contact).await }
        });
        futures::future::join_all(dials).await.contains(&true)
    }

    /// Sends a provider record, which is not renewed.
    pub async fn announce_once(&self, cid: &Cid) -> crate::Result<()> {
        self.0.dht.provide_one(cid.hash().to_bytes()).await
    }

    /// Reports the providers in the DHT as they are named, possibly more than once.
    pub async fn find_providers(&self, cid: &Cid, report: impl FnMut(Contact) + Send) -> crate::Result<()> {
        self.0.dht.find_providers(cid, report).await
    }
}

impl Inner {
    async fn answer(self: Arc<Self>, incoming: Incoming) {
        let connection = incoming.connection.clone();
        let answering = async {
            let (protocol, stream, _permit) = incoming.accept(&Network::PROTOCOLS).await?;
            match protocol {
                // Nodes ask this on each new connection.
                IDENTIFY => {
                    identify::introduce(&self.swarm, &connection, &Network::PROTOCOLS, stream).await?;
                    if self.bitswap.readers.contains(&connection.peer) {
                        self.bitswap.greet(connection.peer).await?;
                    }
                    Ok(())
                }
                STOP => {
                    let visitor =
                        self.swarm.accept_relayed(&connection, stream, self.config.trust_in_strangers).await?;
                    self.bitswap.greet(visitor).await
                }
                DCUTR => {
                    self.check_port_if_due();
                    self.swarm.answer_punch(&connection, stream, self.config.trust_in_strangers).await
                }
                PING => identify::answer_pings(stream).await,
                _ => self.bitswap.receive(&connection, stream).await,
            }
        };
        if let Err(error) = answering.await
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            tracing::trace!(peer = %connection.peer, %error, "a stream has failed");
        }
    }

    /// A node that only fetches contacts nobody without need, so it checks its port when another node has to punch a hole.
    fn check_port_if_due(&self) {
        let mut checked_at = self.port_checked_at.lock();
        let is_due = checked_at.is_none_or(|at| at.elapsed() >= PORT_CHECK_INTERVAL);
        if !is_due || self.presence.is_some() || !self.swarm.addresses.has_outside_port() {
            return;
        }
        *checked_at = Some(Instant::now());
        let swarm = self.swarm.clone();
        self.swarm.spawn(async move {
            reach::check(&swarm, &swarm.connections()).await;
        });
    }

    async fn tidy(&self, content: &dyn Content) {
        let mut members: Vec<Hold> = Vec::new();
        for round in 0..u64::MAX {
            sleep(TIDY_INTERVAL).await;
            let connections = self.swarm.connections();
            let current = connections.iter().filter(|connection| content.is_member(&connection.peer));
            members.splice(.., current.map(|connection| connection.hold()));
            self.swarm.tidy(TIDY_INTERVAL);
            metrics::gauge!("pinfold_network_connections").set(connections.len() as f64);
            metrics::counter!("pinfold_network_received_bytes_total").absolute(self.swarm.traffic.received.total());
            metrics::counter!("pinfold_network_sent_bytes_total").absolute(self.swarm.traffic.sent.total());
            drop(connections);
            if round.is_multiple_of(ROUNDS_PER_SAVE) {
                self.save_nodes().await;
            }
        }
    }

    async fn save_nodes(&self) {
        if let Err(error) = self.dht.save().await.and(self.bitswap.readers.save().await) {
            tracing::warn!(%error, "cannot save the known IPFS nodes");
        }
    }
}
