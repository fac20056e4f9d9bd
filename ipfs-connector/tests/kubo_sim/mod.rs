//! kubo-sim: the part of Kubo's RPC that the connector uses, on top of an embedded node, with faults that tests can
//! inject. It really stores blocks and pins, and passes the same test cases as real Kubo daemons (`tests/node`). Faults
//! inside the HTTP stream, such as trailers and endless lines, are tested in `tests/node/fake_kubo.rs`.

#![allow(dead_code, reason = "two test programs use different parts of it")]

mod answers;
mod http;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ipfs_connector::kubo::{KuboConfig, KuboNode};
use ipfs_network::exchange::{BlockExchange, Want};
use ipfs_node::{EmbeddedConfig, EmbeddedNode};
use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_common::security::identity::Identity;
use pinfold_common::{Cid, PeerId};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// How the simulator responds to all requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Mood {
    Well,
    /// Each response is delayed.
    Slow(Duration),
    /// Connections are accepted, but there is no response.
    Hung,
    /// Every response has this status and body.
    Broken(u16, &'static str),
}

/// A fault in the `pin/add` of one CID.
#[derive(Clone, Debug, PartialEq)]
pub enum PinFault {
    /// There is no progress after this number of blocks.
    Stall { blocks: u64 },
    /// The pin fails with this message of Kubo.
    Fail(&'static str),
    /// The pin succeeds, but the connection is cut before the confirmation.
    CutBeforeEnd,
    /// The connection is cut after the first progress, and nothing is pinned.
    CutAfterFirstByte,
}

/// A fault in the list of all pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFault {
    None,
    /// The list is empty, and ends normally.
    Empty,
    /// The response never ends.
    Hung,
}

struct Engine {
    node: EmbeddedNode,
    _folder: TempDir,
}

struct State {
    id: PeerId,
    engine: Arc<Engine>,
    mood: Mood,
    pins: HashMap<Cid, PinFault>,
    list: ListFault,
    /// How long a garbage collection takes. Pins wait until it ends.
    gc: Duration,
    /// The command line of the daemon; `None` if a proxy blocks access to it.
    command_line: Option<Vec<&'static str>>,
    /// The targets of IPNS names and DNSLink domains.
    names: HashMap<String, String>,
    reachable: HashSet<String>,
    connected: Vec<PeerId>,
    journal: Vec<(String, String)>,
    /// The number of running `pin/add` calls, and its maximum so far.
    running: usize,
    most_running: usize,
}

struct Shared {
    state: Mutex<State>,
    /// As in Kubo, pins (read lock) and garbage collection (write lock) exclude each other.
    pin_lock: tokio::sync::RwLock<()>,
    /// Another simulator, from which missing blocks are fetched.
    source: Option<Arc<KuboSim>>,
}

/// A simulated Kubo daemon. It stops when dropped.
pub struct KuboSim {
    shared: Arc<Shared>,
    port: u16,
    serving: Mutex<CancellationToken>,
}

impl Drop for KuboSim {
    fn drop(&mut self) {
        self.serving.lock().cancel();
    }
}

impl KuboSim {
    pub async fn start() -> KuboSim {
        KuboSim::with_source(None).await
    }

    /// Starts a simulator that fetches missing blocks from another one.
    pub async fn beside(source: Arc<KuboSim>) -> KuboSim {
        KuboSim::with_source(Some(source)).await
    }

    async fn with_source(source: Option<Arc<KuboSim>>) -> KuboSim {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let engine = Arc::new(engine(source.as_ref()).await);
        let state = State {
            id: Identity::generate().peer_id,
            engine,
            mood: Mood::Well,
            pins: HashMap::new(),
            list: ListFault::None,
            gc: Duration::ZERO,
            command_line: Some(vec!["ipfs", "daemon"]),
            names: HashMap::new(),
            reachable: HashSet::new(),
            connected: Vec::new(),
            journal: Vec::new(),
            running: 0,
            most_running: 0,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), pin_lock: tokio::sync::RwLock::new(()), source });
        let serving = CancellationToken::new();
        tokio::spawn(http::serve(listener, shared.clone(), serving.clone()));
        KuboSim { shared, port, serving: Mutex::new(serving) }
    }

    pub fn api(&self) -> String {
        format!("/ip4/127.0.0.1/tcp/{}", self.port)
    }

    /// A client for this simulator, with the given timeout for pins without progress.
    pub fn node(&self, pin_timeout: Duration) -> KuboNode {
        KuboNode::new(self.config(pin_timeout)).unwrap()
    }

    /// The settings of [`KuboSim::node`].
    pub fn config(&self, pin_timeout: Duration) -> KuboConfig {
        KuboConfig {
            request_timeout: Duration::from_secs(20),
            pin_timeout,
            unpin_timeout: Duration::from_secs(20),
            gc_timeout: Duration::from_secs(120),
            ..KuboConfig::new(self.api().parse().unwrap())
        }
    }

    pub fn id(&self) -> PeerId {
        self.shared.state.lock().id
    }

    pub fn set_mood(&self, mood: Mood) {
        self.shared.state.lock().mood = mood;
    }

    pub fn set_fault(&self, cid: &Cid, fault: PinFault) {
        self.shared.state.lock().pins.insert(*cid, fault);
    }

    pub fn clear_fault(&self, cid: &Cid) {
        self.shared.state.lock().pins.remove(cid);
    }

    pub fn set_list(&self, fault: ListFault) {
        self.shared.state.lock().list = fault;
    }

    pub fn set_gc_time(&self, time: Duration) {
        self.shared.state.lock().gc = time;
    }

    /// Sets the command line that the daemon reports. With `None`, the request for it fails.
    pub fn set_command_line(&self, arguments: Option<Vec<&'static str>>) {
        self.shared.state.lock().command_line = arguments;
    }

    /// Lets `/ipns/<name>` resolve to this path.
    pub fn set_name(&self, name: &str, path: &str) {
        self.shared.state.lock().names.insert(name.to_owned(), path.to_owned());
    }

    /// Lets `swarm/connect` to this address succeed.
    pub fn set_reachable(&self, address: &str) {
        self.shared.state.lock().reachable.insert(address.to_owned());
    }

    /// Stops the daemon: connections break, and new ones are refused.
    pub fn stop(&self) {
        self.serving.lock().cancel();
    }

    /// Starts the daemon again, on the same port and with the same repository.
    pub async fn start_again(&self) {
        let address = ("127.0.0.1", self.port);
        let listener = loop {
            // Retry until the previous server task has noticed the cancellation, and freed the port.
            match TcpListener::bind(address).await {
                Ok(listener) => break listener,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        let serving = CancellationToken::new();
        *self.serving.lock() = serving.clone();
        tokio::spawn(http::serve(listener, self.shared.clone(), serving));
    }

    /// Replaces the repository with an empty one but keeps the peer ID, as if the disk had been replaced.
    pub async fn wipe(&self) {
        let engine = Arc::new(engine(self.shared.source.as_ref()).await);
        self.shared.state.lock().engine = engine;
    }

    /// Changes the peer ID, as if the node had been replaced by another one.
    pub fn change_identity(&self) {
        self.shared.state.lock().id = Identity::generate().peer_id;
    }

    /// The embedded node, for changes that bypass the cluster.
    pub fn engine(&self) -> EmbeddedNode {
        self.shared.state.lock().engine.node.clone()
    }

    /// Returns the first argument of each call of this command, in the order of the calls.
    pub fn journal(&self, command: &str) -> Vec<String> {
        let state = self.shared.state.lock();
        state.journal.iter().filter(|(name, _)| name == command).map(|(_, argument)| argument.clone()).collect()
    }

    /// The maximum number of `pin/add` calls that ran in parallel.
    pub fn most_running(&self) -> usize {
        self.shared.state.lock().most_running
    }
}

async fn engine(source: Option<&Arc<KuboSim>>) -> Engine {
    let folder = tempfile::tempdir().unwrap();
    let config =
        EmbeddedConfig { storage_max_bytes: Some(1_000_000_000), ..EmbeddedConfig::new(folder.path().join("repo")) };
    let exchanges: Vec<Arc<dyn BlockExchange>> =
        source.map(|source| Arc::new(Network(source.clone())) as Arc<dyn BlockExchange>).into_iter().collect();
    Engine { node: EmbeddedNode::open(config, exchanges).await.unwrap(), _folder: folder }
}

/// The network of a simulator, which consists of one other node.
struct Network(Arc<KuboSim>);

#[async_trait]
impl BlockExchange for Network {
    fn name(&self) -> &'static str {
        "network"
    }

    async fn fetch(&self, want: Want) -> ipfs_network::Result<Option<Verified>> {
        let data = self.0.engine().get_block_local(&want.cid).await;
        let data = data.map_err(|error| ipfs_network::FetchError::Other(error.to_string()))?;
        Ok(data.map(|data| Verified::check(want.cid, data).unwrap()))
    }
}
