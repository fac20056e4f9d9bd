//! Clients that pin, unpin and read a few CIDs on all peers during faults, and record all operations in a history.
//! After all faults have ended, every operation must succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use pinfold_common::formats::json::PinJson;
use pinfold_common::rpc::channel::{explain, no_reply};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::{api, types};
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::content::identity_cid;
use pinfold_tests::pins;
use pinfold_tests::rest::Rest;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

use crate::check;
use crate::cluster::ChaosCluster;
use crate::history::{Answer, History, Operation, Request};
use crate::report::Report;

const CLIENTS: u64 = 6;
/// Interval between operations of one client.
const OPERATION_INTERVAL: Duration = Duration::from_millis(30);
/// Number of CIDs that the clients use at the same time. After `KEY_LIFETIME`, new CIDs replace them, because a long
/// history of a single CID would take too long to check.
const KEYS: u64 = 4;
const KEY_LIFETIME: Duration = Duration::from_millis(1500);
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout of operations after all faults have ended. Every operation must then succeed, even on a slow machine.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum number of answered operations. A run with fewer answers would prove nothing.
const MIN_ANSWERS: usize = 50;
/// After all faults have ended, every kind of operation is tested this number of times on each peer.
const FINAL_ROUNDS: u64 = 4;
const READS_AT_ONCE: usize = 8;
/// The CIDs that are used after all faults have ended are numbered from here. The clients use only lower numbers.
const FIRST_FINAL_KEY: u64 = 1 << 40;

pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

struct Shared {
    seed: u64,
    started: Instant,
    history: History,
    stop: AtomicBool,
    names: AtomicU64,
    /// Number of acknowledged pins and unpins per peer.
    writes: Vec<AtomicU64>,
    targets: Vec<PeerClients>,
    /// The peers to which the clients send requests.
    peers: Vec<usize>,
}

/// Clients for one peer.
#[derive(Clone)]
struct PeerClients {
    grpc: Channel,
    rest: Rest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Grpc,
    Rest,
}

impl Load {
    pub fn start(cluster: &ChaosCluster, seed: u64) -> Load {
        Load::start_at(cluster, seed, cluster.all())
    }

    /// Starts clients that send requests to these peers only.
    pub fn start_at(cluster: &ChaosCluster, seed: u64, peers: Vec<usize>) -> Load {
        let targets: Vec<PeerClients> =
            cluster.all().into_iter().map(|peer| PeerClients::new(cluster.api(peer))).collect();
        let shared = Arc::new(Shared {
            seed,
            started: Instant::now(),
            history: History::default(),
            stop: AtomicBool::new(false),
            names: AtomicU64::new(1),
            writes: targets.iter().map(|_| AtomicU64::new(0)).collect(),
            targets,
            peers,
        });
        let clients = (0..CLIENTS).map(|client| tokio::spawn(run_client(shared.clone(), client))).collect();
        Load { shared, clients }
    }

    /// Waits until this number of further writes has been acknowledged, no matter by which peer.
    pub async fn more_writes(&self, count: u64) {
        self.more_writes_at(&self.shared.peers, count).await;
    }

    /// Waits until these peers have acknowledged this number of further writes. Returns how long it took.
    pub async fn more_writes_at(&self, peers: &[usize], count: u64) -> Duration {
        let started = Instant::now();
        let so_far = || peers.iter().map(|peer| self.shared.writes[*peer].load(Ordering::Relaxed)).sum::<u64>();
        let enough = so_far() + count;
        eventually(&format!("{count} more acknowledged writes at peers {peers:?}"), || async {
            (progress(so_far()) >= enough).then_some(())
        })
        .await;
        started.elapsed()
    }

    /// Pins a CID that the clients do not use. Returns whether the pin was acknowledged.
    pub async fn try_pin(&self, peer: usize) -> bool {
        let key = FIRST_FINAL_KEY - 1;
        let name = self.shared.names.fetch_add(1, Ordering::Relaxed);
        self.shared.operate(peer, key, Request::Pin { name }, Protocol::Grpc, CALL_DEADLINE).await.is_ok()
    }

    /// Reads the pin of `try_pin` with a linearizable read.
    pub async fn try_get(&self, peer: usize) -> Option<Answer> {
        self.shared.operate(peer, FIRST_FINAL_KEY - 1, Request::Get, Protocol::Grpc, CALL_DEADLINE).await.ok()
    }

    /// Waits until every peer has acknowledged a pin and read it back. After packets were dropped, a connection stays
    /// silent until TCP sends them again, and a peer that has not missed its leader yet is still ready meanwhile.
    pub async fn wait_until_connected(&self, report: &mut Report) {
        let healed = Instant::now();
        for peer in &self.shared.peers {
            eventually(&format!("peer {peer} reaches the leader again"), || async {
                self.try_pin(*peer).await.then_some(())?;
                self.try_get(*peer).await
            })
            .await;
        }
        report.note(format!("connected after {} ms", healed.elapsed().as_millis()));
    }

    /// Reads the pin of `try_pin` from the local state of the peer. Returns whether the answer is marked as stale, or
    /// `None` if there is no answer.
    pub async fn is_local_read_stale(&self, peer: usize) -> Option<bool> {
        let mut client = api::pins_client::PinsClient::new(self.shared.targets[peer].grpc.clone());
        let call = api::GetRequest { cid: self.shared.cid(FIRST_FINAL_KEY - 1).to_bytes(), consistent: false };
        let reply = tokio::time::timeout(CALL_DEADLINE, client.get(call)).await;
        reply.ok()?.ok().map(|reply| reply.into_inner().stale)
    }

    /// Stops the clients. Then checks that every operation succeeds on every peer, that all peers list the same pinset,
    /// and that the recorded history is linearizable. Call this function after all faults have ended.
    pub async fn finish(self, cluster: &ChaosCluster, report: &mut Report) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await.expect("no client panics");
        }
        let healed = Instant::now();
        for peer in &self.shared.peers {
            cluster.peer_ready(*peer).await;
        }
        cluster.leader_of(&self.shared.peers).await;
        report.note(format!("all ready after {} ms", healed.elapsed().as_millis()));
        let shared = &self.shared;
        futures::future::join_all(shared.peers.iter().map(|peer| shared.check_operations(*peer))).await;
        shared.read_all_cids().await;
        shared.wait_for_equal_pinsets().await;
        let operations = shared.history.operations();
        let is_answer =
            |operation: &&Operation| operation.answered.is_some_and(|(_, answer)| answer != Answer::Refused);
        let answers = operations.iter().filter(is_answer).count();
        assert!(answers >= MIN_ANSWERS, "only {answers} of {} operations were answered", operations.len());
        report.history(&operations);
        let checked = tokio::task::spawn_blocking(move || check::linearizable(operations)).await;
        if let Err(error) = checked {
            std::panic::resume_unwind(error.into_panic());
        }
    }
}

async fn run_client(shared: Arc<Shared>, client: u64) {
    let mut random = StdRng::seed_from_u64(shared.seed.wrapping_mul(31).wrapping_add(client));
    let mut interval = tokio::time::interval(OPERATION_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let protocol = if client.is_multiple_of(3) { Protocol::Rest } else { Protocol::Grpc };
    while !shared.stop.load(Ordering::Relaxed) {
        interval.tick().await;
        let age = shared.started.elapsed().as_millis() / KEY_LIFETIME.as_millis();
        let key = age as u64 * KEYS + random.random_range(0..KEYS);
        let peer = shared.peers[random.random_range(0..shared.peers.len())];
        let request = match random.random_range(0..100) {
            0..40 => Request::Pin { name: shared.names.fetch_add(1, Ordering::Relaxed) },
            40..60 => Request::Unpin,
            _ => Request::Get,
        };
        // Operations may fail during a fault. The history records that.
        let _ = shared.operate(peer, key, request, protocol, CALL_DEADLINE).await;
    }
}

impl Shared {
    fn cid(&self, key: u64) -> Cid {
        identity_cid(&format!("chaos {} {key}", self.seed))
    }

    /// Runs one operation and records it. Fails if the operation was refused or its outcome is unknown.
    async fn operate(
        &self,
        peer: usize,
        key: u64,
        request: Request,
        protocol: Protocol,
        deadline: Duration,
    ) -> Result<Answer> {
        let (target, cid) = (&self.targets[peer], self.cid(key));
        let pending = self.history.call(peer, key, request);
        let answer = tokio::time::timeout(deadline, async {
            match protocol {
                Protocol::Grpc => target.ask_grpc(cid, request).await,
                Protocol::Rest => target.ask_rest(cid, request).await,
            }
        });
        let answer = match answer.await.unwrap_or_else(|_| Err(no_reply("ask the peer", deadline))) {
            Ok(answer) => answer,
            Err(error) if error.code == Code::NotFound && !matches!(request, Request::Pin { .. }) => Answer::NotFound,
            Err(error) => {
                // After any other error, the operation may have taken effect.
                if error.code.is_retryable() {
                    self.history.answer(pending, Answer::Refused);
                }
                return Err(error);
            }
        };
        self.history.answer(pending, answer);
        if matches!(answer, Answer::Pinned { .. } | Answer::Unpinned) {
            self.writes[peer].fetch_add(1, Ordering::Relaxed);
        }
        Ok(answer)
    }

    /// Tests every kind of operation with new CIDs, over gRPC and REST. Each operation must succeed at the first
    /// attempt.
    async fn check_operations(&self, peer: usize) {
        for round in 0..FINAL_ROUNDS {
            let key = FIRST_FINAL_KEY + round * self.targets.len() as u64 + peer as u64;
            let protocol = if round.is_multiple_of(2) { Protocol::Grpc } else { Protocol::Rest };
            let name = self.names.fetch_add(1, Ordering::Relaxed);
            for request in [Request::Pin { name }, Request::Get, Request::Unpin, Request::Get] {
                let answer = self.operate(peer, key, request, protocol, FINAL_TIMEOUT).await;
                assert!(answer.is_ok(), "after healing: {request:?} by {protocol:?} at peer {peer}: {answer:?}");
            }
        }
    }

    /// Reads every CID once more, so that the linearizability check finds lost pins.
    async fn read_all_cids(&self) {
        let keys: BTreeSet<u64> = self.history.operations().iter().map(|operation| operation.key).collect();
        let reads = keys.into_iter().enumerate().map(|(index, key)| async move {
            let peer = self.peers[index % self.peers.len()];
            let answer = self.operate(peer, key, Request::Get, Protocol::Grpc, FINAL_TIMEOUT).await;
            assert!(answer.is_ok(), "after healing: a consistent read at peer {peer}: {answer:?}");
        });
        futures::stream::iter(reads).buffer_unordered(READS_AT_ONCE).collect::<()>().await;
    }

    /// Waits until all peers list the same pins. The lists may differ at first, because operations with unknown outcome
    /// may still take effect.
    async fn wait_for_equal_pinsets(&self) {
        eventually("one pinset, the same at all peers", || async {
            let mut first: Option<BTreeMap<Vec<u8>, types::Pin>> = None;
            for peer in &self.peers {
                // The request may fail during an election.
                let listed = self.targets[*peer].list().await;
                let listed = listed.inspect_err(|error| eprintln!("list at peer {peer}: {error}")).ok()?;
                let count = listed.len();
                let here: BTreeMap<Vec<u8>, types::Pin> =
                    listed.into_iter().map(|pin| (pin.cid.clone(), pin)).collect();
                assert_eq!(here.len(), count, "peer {peer} lists a pin twice");
                match &first {
                    None => first = Some(here),
                    Some(first) => (*first == here).then_some(())?,
                }
            }
            Some(())
        })
        .await;
    }
}

fn name_text(name: u64) -> String {
    format!("n{name}")
}

fn name_of(text: &str) -> u64 {
    text.strip_prefix('n')
        .and_then(|number| number.parse().ok())
        .unwrap_or_else(|| panic!("{text:?} is not a name of this test"))
}

/// Returns the replication factors of a pin. Every second pin is replicated on all peers, the others on one or two
/// peers.
fn factors(name: u64) -> (i32, i32) {
    if name.is_multiple_of(2) { (-1, -1) } else { (1, 2) }
}

impl PeerClients {
    fn new(api: &str) -> PeerClients {
        let endpoint = Endpoint::from_shared(format!("http://{api}")).expect("an address");
        PeerClients { grpc: endpoint.connect_timeout(CALL_DEADLINE).connect_lazy(), rest: Rest::new(api) }
    }

    async fn ask_grpc(&self, cid: Cid, request: Request) -> Result<Answer> {
        let mut client = api::pins_client::PinsClient::new(self.grpc.clone());
        let answered = match request {
            Request::Pin { name } => {
                let (replication_factor_min, replication_factor_max) = factors(name);
                let options = types::PinOptions {
                    name: name_text(name),
                    replication_factor_min,
                    replication_factor_max,
                    ..types::PinOptions::default()
                };
                let pin_request = types::PinRequest {
                    cid: cid.to_bytes(),
                    r#type: types::PinType::Data as i32,
                    max_depth: -1,
                    options: Some(options),
                    ..types::PinRequest::default()
                };
                let item = api::PinItem { request: Some(pins::to_public(pin_request)), request_key: Vec::new() };
                client.pin(item).await.map(|reply| {
                    let revision = reply.into_inner().pin.map(|pin| pin.revision);
                    Answer::Pinned { revision }
                })
            }
            Request::Unpin => {
                let call = api::UnpinRequest { cid: cid.to_bytes(), request_key: Vec::new(), purge: false };
                client.unpin(call).await.map(|_| Answer::Unpinned)
            }
            Request::Get => {
                let call = api::GetRequest { cid: cid.to_bytes(), consistent: true };
                client.get(call).await.map(|reply| {
                    let pin = reply.into_inner().pin.expect("a pin");
                    let name = name_of(&pin.options.map(|options| options.name).unwrap_or_default());
                    Answer::Found { name, revision: Some(pin.revision) }
                })
            }
        };
        // If the connection is broken, `explain` returns an error code for an unknown outcome.
        answered.map_err(explain)
    }

    async fn ask_rest(&self, cid: Cid, request: Request) -> Result<Answer> {
        let line = match request {
            Request::Pin { name } => {
                let (min, max) = factors(name);
                let query = format!("name={}&replication-min={min}&replication-max={max}", name_text(name));
                format!("POST /pins/{cid}?{query}")
            }
            Request::Unpin => format!("DELETE /pins/{cid}"),
            Request::Get => format!("GET /allocations/{cid}?consistent=true"),
        };
        let answer = self.rest.send(&line).await.map_err(|error| Error::outcome_unknown(error.to_string()))?;
        match (request, answer.status) {
            (Request::Pin { .. }, 200) => Ok(Answer::Pinned { revision: None }),
            (Request::Unpin, 200) => Ok(Answer::Unpinned),
            (Request::Get, 200) => Ok(Answer::Found { name: name_of(&answer.parse::<PinJson>().name), revision: None }),
            (Request::Pin { .. } | Request::Unpin | Request::Get, _) => {
                let code = answer.header("x-pinfold-code").first().and_then(|name| Code::from_name(name));
                Err(Error::new(code.unwrap_or(Code::OutcomeUnknown), answer.text()))
            }
        }
    }

    async fn list(&self) -> Result<Vec<types::Pin>, tonic::Status> {
        let mut client = api::pins_client::PinsClient::new(self.grpc.clone())
            .max_decoding_message_size(pinfold_common::rpc::channel::MAX_MESSAGE_BYTES);
        let call = api::ListRequest { consistent: true, ..api::ListRequest::default() };
        let mut stream = client.list(call).await?.into_inner();
        let mut pins = Vec::new();
        while let Some(reply) = stream.message().await? {
            pins.extend(reply.pins);
        }
        Ok(pins)
    }
}
