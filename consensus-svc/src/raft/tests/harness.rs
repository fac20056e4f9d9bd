//! Runs nodes with stores in temporary folders, and stops or kills them.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::program::server;
use pinfold_common::rpc::audience::{MemberStatus, Members};
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::raft_client::RaftClient;
use pinfold_proto::storage::{self, Introduction, KnownNode};
use pinfold_test_support::wait::eventually;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::pinset::Outcome;
use crate::raft::{Admitter, Links, Node, NodeAndPeer, ProposeError, RaftConfig, Start, service};
use crate::store::{State, Stores};

pub const CLUSTER_ID: &[u8] = b"a test cluster";
/// Maximum time to wait for an expected event.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Settings with which no follower starts an election during a test, not even on a busy machine. The first leader is
/// elected at once.
pub fn without_elections() -> RaftConfig {
    RaftConfig { election_timeout_min: 5 * DEADLINE, election_timeout_max: 6 * DEADLINE, ..RaftConfig::default() }
}

impl Node {
    /// Proposes a command in the current term.
    pub async fn propose(&self, command: storage::Command) -> Result<(u64, Outcome), ProposeError> {
        let term = self.status().borrow().term;
        self.propose_in_term(command, term).await
    }
}

struct EveryPeer;

impl Members for EveryPeer {
    fn member_status(&self, _: &PeerId) -> MemberStatus {
        MemberStatus::Member
    }
}

pub struct Process {
    pub folder: TempDir,
    pub node_id: u64,
    pub port: u16,
    identity: Identity,
    introduction: Introduction,
    running: Option<Running>,
}

struct Running {
    node: Node,
    shutdown: Shutdown,
    server: JoinHandle<()>,
    tls: Arc<Tls>,
}

pub struct Cluster {
    pub processes: Vec<Process>,
    /// What every founder knows.
    founders: Introduction,
    secret: ClusterSecret,
    config: RaftConfig,
}

impl Process {
    pub fn node(&self) -> &Node {
        &self.running.as_ref().expect("the process is running").node
    }

    pub fn state(&self) -> &State {
        &self.node().stores().state
    }

    pub fn peer_id(&self) -> PeerId {
        self.identity.peer_id
    }

    pub fn address(&self) -> NodeAndPeer {
        let address = format!("127.0.0.1:{}", self.port);
        NodeAndPeer { node_id: self.node_id, peer_id: self.peer_id(), address }
    }

    /// Returns a client that authenticates with this process's certificate.
    pub fn client_to(&self, other: &Process) -> RaftClient<Channel> {
        RaftClient::new(Channels::new(self.running.as_ref().expect("the process is running").tls.clone()).to(
            ServiceKind::Consensus,
            &other.peer_id(),
            &other.address().address,
        ))
    }
}

impl Cluster {
    /// Starts `count` voters and waits for a leader. The first node creates the cluster.
    pub async fn founded(count: u64, config: RaftConfig) -> Cluster {
        let identities: Vec<(u64, Identity)> = (1..=count).map(|node_id| (node_id, Identity::generate())).collect();
        let known = |(node_id, identity): &(u64, Identity)| KnownNode {
            node_id: *node_id,
            peer_id: identity.peer_id.to_bytes(),
        };
        let members = identities.iter().map(known).collect();
        let founders = Introduction { members, index: 1, ..Introduction::default() };
        let secret = ClusterSecret::generate();
        let mut cluster = Cluster { processes: Vec::new(), founders: founders.clone(), secret, config };
        for (node_id, identity) in identities {
            cluster.start_process(node_id, identity, founders.clone()).await;
        }
        let founders: Vec<NodeAndPeer> = cluster.processes.iter().map(Process::address).collect();
        cluster.processes[0].node().initialize(&founders).await.unwrap();
        cluster.leader().await;
        cluster
    }

    /// Starts a process that knows the cluster's first nodes, although they do not know this process.
    pub async fn add_process(&mut self, node_id: u64) -> &Process {
        self.start_process(node_id, Identity::generate(), self.founders.clone()).await
    }

    /// Like [`Cluster::add_process`], but the new process can prove that the node `admitted_by` has admitted it.
    pub async fn admit_process(&mut self, node_id: u64, admitted_by: u64) -> &Process {
        let identity = Identity::generate();
        let member = self.process(admitted_by);
        let admitter = Admitter { identity: &member.identity, node_id: admitted_by, proof: &member.introduction.proof };
        let proof = admitter.admit(CLUSTER_ID, node_id, &identity.peer_id.to_bytes()).unwrap();
        self.start_process(node_id, identity, Introduction { proof, ..self.founders.clone() }).await
    }

    async fn start_process(&mut self, node_id: u64, identity: Identity, introduction: Introduction) -> &Process {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let folder = TempDir::new().unwrap();
        let mut process = Process { folder, node_id, port, identity, introduction, running: None };
        process.running = Some(self.start(&process, listener).await);
        self.processes.push(process);
        self.processes.last().unwrap()
    }

    async fn start(&self, process: &Process, listener: TcpListener) -> Running {
        let tls = Tls::new(&self.secret, &process.identity, ServiceKind::Consensus).unwrap();
        let stores = Stores::open(&process.folder.path().join("raft")).await.unwrap();
        let start = Start {
            config: self.config.clone(),
            cluster_id: CLUSTER_ID.to_vec(),
            node_id: process.node_id,
            stores,
            links: Links::new(&tls, &Default::default()),
            introduction: process.introduction.clone(),
        };
        let node = Node::start(start).await.unwrap();
        let shutdown = Shutdown::new();
        let routes = tonic::service::Routes::new(service(&node));
        let serving = server::serve(listener, tls.clone(), Arc::new(EveryPeer), routes, shutdown.clone());
        let server = tokio::spawn(async move { serving.await.unwrap() });
        Running { node, shutdown, server, tls }
    }

    pub fn process(&self, node_id: u64) -> &Process {
        self.processes.iter().find(|process| process.node_id == node_id).unwrap()
    }

    /// Waits for a leader that is ready for reads.
    pub async fn leader(&self) -> &Process {
        self.leader_other_than(u64::MAX).await
    }

    pub async fn leader_other_than(&self, node_id: u64) -> &Process {
        let find = || {
            let mut running = self.processes.iter().filter(|process| process.running.is_some());
            running.find(|process| process.node_id != node_id && process.node().status().borrow().is_ready_to_lead)
        };
        eventually("a leader", async || find().is_some()).await;
        find().unwrap()
    }

    fn take(&mut self, node_id: u64) -> Running {
        let process = self.processes.iter_mut().find(|process| process.node_id == node_id);
        process.unwrap().running.take().expect("the process is running")
    }

    /// Simulates `kill -9`. The node does not transfer its leadership, and its stores are neither flushed nor closed.
    pub async fn kill(&mut self, node_id: u64) {
        let running = self.take(node_id);
        running.server.abort();
        running.node.stop().await;
        running.shutdown.trigger();
    }

    pub async fn stop(&mut self, node_id: u64) {
        let running = self.take(node_id);
        running.node.shutdown().await;
        running.shutdown.trigger();
        running.server.await.unwrap();
    }

    pub async fn restart(&mut self, node_id: u64) {
        let process = self.process(node_id);
        let port = process.port;
        let listener = eventually("the port is free", || TcpListener::bind(("127.0.0.1", port))).await;
        let running = self.start(process, listener).await;
        self.processes.iter_mut().find(|process| process.node_id == node_id).unwrap().running = Some(running);
    }

    pub async fn shutdown(mut self) {
        let ids: Vec<u64> =
            self.processes.iter().filter(|process| process.running.is_some()).map(|process| process.node_id).collect();
        for id in ids {
            tokio::time::timeout(DEADLINE, self.stop(id)).await.expect("the process stops");
        }
    }
}
