//! Puts the parts of the libp2p node together.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use libp2p_identity::Keypair;
use multiaddr::Multiaddr;
use parking_lot::Mutex;
use pinfold_base::backoff::Backoff;
use pinfold_base::shutdown::Shutdown;
use pinfold_base::worker::Worker;
use pinfold_base::{Cid, Error, Result};
use rand::seq::SliceRandom as _;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::announce::Announcer;
use crate::bitswap::{self, Bitswap, Budget, Fetcher, Search, Server};
use crate::dht::{CLOSEST, Dht};
use crate::exchange::{BlockExchange, Providers};
use crate::swarm::identify::{self, IDENTIFY, PING};
use crate::swarm::{Contact, Hold, Incoming, Swarm, Trust, reach};
use crate::{Content, Mode, NetworkConfig};

const SERVERS_FILE: &str = "servers.txt";
const ANNOUNCE_FILE: &str = "announce.db";

const TIDY_INTERVAL: Duration = Duration::from_secs(5);

/// The addresses of the DHT servers are saved once in this many `TIDY_INTERVAL`s.
const ROUNDS_PER_SAVE: u64 = 60;

/// First pause after a public node has found no servers, or could not be dialed back.
const FIRST_RECONNECT_PAUSE: Duration = Duration::from_secs(2);

/// Interval at which a public node connects to its closest servers, where others look for its addresses.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(600);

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
    announcer: Option<Announcer>,
    shutdown: Shutdown,
}

impl Network {
    /// The protocols that the node answers.
    pub const PROTOCOLS: [&str; 4] = [bitswap::PROTOCOLS[0], bitswap::PROTOCOLS[1], IDENTIFY, PING];

    /// Opens the ports, but contacts nobody. `providers` asks the delegated routers.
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

        let bitswap = Arc::new(Bitswap::new(swarm.clone()));
        let search = Arc::new(Search {
            swarm: swarm.clone(),
            dht: dht.clone(),
            providers,
            trust_in_strangers: config.trust_in_strangers,
        });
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
            shutdown,
        })))
    }

    /// Answers other nodes and announces content, until the future is dropped. Fetching needs this to run.
    pub async fn run(&self, content: Arc<dyn Content>) {
        let Inner { config, bitswap, announcer, budget, streams, .. } = &*self.0;
        let Some(mut streams) = streams.lock().take() else { return };
        bitswap.server.get_or_init(|| Server::new(config.mode, content.clone(), announcer.clone(), budget.clone()));
        // This is a task of its own, so that listing and announcing never delay a stream.
        let inner = self.0.clone();
        self.0.swarm.spawn(async move {
            while let Some(incoming) = streams.recv().await {
                tokio::spawn(inner.clone().answer(incoming));
            }
        });
        let announcing = async {
            if let Some(announcer) = announcer {
                tokio::join!(announcer.run(content.clone()), self.0.stay_findable(announcer));
            }
        };
        tokio::join!(announcing, self.0.tidy(&*content));
    }

    /// Closes all ports, connections and files.
    pub async fn close(&self) {
        self.0.shutdown.trigger();
        self.0.save_servers().await;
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

    /// Connects to a node that the operator has named. The DHT is asked only if the address is just a peer ID.
    pub async fn connect(&self, addresses: &[Multiaddr]) -> bool {
        let contacts = Contact::group(addresses, Trust::AlsoPrivate);
        let is_only_id = addresses.iter().all(|address| address.iter().count() == 1);
        let dials = contacts.iter().map(|contact| async move {
            if is_only_id { self.0.search.reach(contact).await } else { self.0.swarm.connect(contact).await.is_some() }
        });
        futures::future::join_all(dials).await.contains(&true)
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
                IDENTIFY => identify::introduce(&self.swarm, &connection, &Network::PROTOCOLS, stream).await,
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

    async fn tidy(&self, content: &dyn Content) {
        let mut members: Vec<Hold> = Vec::new();
        for round in 0_u64.. {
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
                self.save_servers().await;
            }
        }
    }

    async fn save_servers(&self) {
        if let Err(error) = self.dht.save().await {
            tracing::warn!(%error, "cannot save the addresses of the DHT servers");
        }
    }

    /// Stays connected to the servers at which others look for this node, and lets them check that it can be reached.
    async fn stay_findable(&self, announcer: &Announcer) {
        let mut backoff = Backoff::new(FIRST_RECONNECT_PAUSE, RECONNECT_INTERVAL);
        loop {
            let found = self.dht.closest(self.swarm.own.to_bytes()).await;
            let servers = found.map(|found| found.servers).unwrap_or_default();
            let mut closest: Vec<_> =
                servers.iter().take(CLOSEST).filter_map(|server| self.swarm.connection(&server.peer)).collect();
            let _holds: Vec<Hold> = closest.iter().map(|connection| connection.hold()).collect();

            closest.shuffle(&mut rand::rng());
            reach::check(&self.swarm, &closest).await;
            announcer.retry();

            let is_reachable = self.swarm.addresses.is_reachable();
            metrics::gauge!("pinfold_network_unreachable").set(f64::from(is_reachable == Some(false)));
            if closest.is_empty() || is_reachable != Some(true) {
                sleep(backoff.pause()).await;
            } else {
                backoff.reset();
                sleep(RECONNECT_INTERVAL).await;
            }
        }
    }
}
