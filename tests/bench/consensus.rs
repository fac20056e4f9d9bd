//! Clusters that consist only of consensus-svc processes. There are no monitors that could choose peers for a pin, so
//! every pin is replicated on all peers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pinfold_common::config::Overrides;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::{DigestCall, PinCall, PinManyCall, pin_result};
use pinfold_proto::types;
use pinfold_tests::consensus_peer::{ConsensusPeer, pins_client_on, request};
use pinfold_tests::content;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::Child;
use tokio::time::timeout;

use crate::clusters::TIMEOUT;
use crate::load::{Outcome, closed_loop};
use crate::rest::BenchError;

/// Number of pins in a batch.
pub const BATCH_SIZE: u64 = 100;
/// Maximum number of connections, which the clients share.
pub const CONNECTIONS: usize = 8;
/// Length of pin names, chosen so that a pin takes about 300 bytes.
const NAME_BYTES: usize = 200;
const CID_BYTES: usize = 36;
/// Prefix of a CIDv1 with codec raw and a SHA-256 hash.
const CID_HEAD: [u8; 4] = [1, 0x55, 0x12, 32];

/// Running consensus-svc processes. Dropping the value kills them.
pub struct ConsensusCluster {
    pub peers: Vec<ConsensusPeer>,
    pub processes: Vec<Child>,
}

impl ConsensusCluster {
    /// Starts a cluster and waits until it is ready. The first peer is the leader.
    pub async fn start(folder: &Path, count: usize) -> ConsensusCluster {
        let secret = ClusterSecret::generate();
        let prepare = |index: usize| ConsensusPeer::prepare(&folder.join(format!("peer{index}")), &secret, settings());
        let mut cluster = ConsensusCluster { peers: (0..count).map(prepare).collect(), processes: Vec::new() };
        for peer in &cluster.peers {
            cluster.processes.push(peer.start(cluster.peers.first().filter(|_| !cluster.processes.is_empty())));
            peer.ready().await;
        }
        cluster
    }

    pub fn leader(&self) -> &ConsensusPeer {
        &self.peers[0]
    }

    /// Stops all processes and waits for them.
    pub async fn stop(self) -> Result<Vec<ConsensusPeer>, BenchError> {
        for process in self.processes {
            end(process, Signal::TERM).await?;
        }
        Ok(self.peers)
    }
}

pub fn settings() -> Overrides {
    vec![("cluster.disable_repinning", json!(true)), ("backup.interval", json!("0s"))]
}

/// Sends a signal and waits for the process to exit.
pub async fn end(mut process: Child, signal: Signal) -> Result<(), BenchError> {
    let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or("a process has exited unexpectedly")?;
    kill_process(pid, signal)?;
    timeout(TIMEOUT, process.wait()).await??;
    Ok(())
}

/// Returns a CID that differs for each number and each run of the benchmark. Its hash looks random.
pub fn cid(number: u64) -> Vec<u8> {
    static RUN: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
    let run = RUN.get_or_init(rand::random);
    let mut cid = Vec::with_capacity(CID_BYTES);
    cid.extend(CID_HEAD);
    cid.extend(content::bytes(
        run.wrapping_add(number.wrapping_mul(0x1234_5678_9abc_def1)),
        CID_BYTES - CID_HEAD.len(),
    ));
    cid
}

pub fn pin(number: u64) -> types::PinRequest {
    let name = format!("{number:0NAME_BYTES$}");
    request(&cid(number), types::PinOptions { name, ..types::PinOptions::default() })
}

/// Lets each client create pins one after the other, with one pin per request.
pub async fn singles(peer: &ConsensusPeer, clients: usize, time: Duration, counter: &Arc<AtomicU64>) -> Outcome {
    let stubs: Vec<_> = (0..clients.min(CONNECTIONS)).map(|_| pins_client_on(peer.new_channel())).collect();
    closed_loop(clients, time, counter, move |client, number| {
        let mut stub = stubs[client % stubs.len()].clone();
        async move {
            let call = PinCall { request: Some(pin(number)), request_key: Vec::new() };
            stub.pin(call).await.is_ok()
        }
    })
    .await
}

/// Like `singles`, but with [`BATCH_SIZE`] pins per request. The rate in the result is that of requests, not of pins.
pub async fn batches(peer: &ConsensusPeer, clients: usize, time: Duration, counter: &Arc<AtomicU64>) -> Outcome {
    let stubs: Vec<_> = (0..clients.min(CONNECTIONS)).map(|_| pins_client_on(peer.new_channel())).collect();
    closed_loop(clients, time, counter, move |client, number| {
        let mut stub = stubs[client % stubs.len()].clone();
        async move {
            let first = (1 << 51) + number * BATCH_SIZE;
            let requests = (first..first + BATCH_SIZE).map(pin).collect();
            let reply = stub.pin_many(PinManyCall { requests, request_key: Vec::new() }).await;
            let is_pinned = |result: &pin_result::Result| matches!(result, pin_result::Result::Pin(_));
            reply.is_ok_and(|reply| {
                reply.into_inner().results.iter().all(|item| item.result.as_ref().is_some_and(is_pinned))
            })
        }
    })
    .await
}

/// The number of pins on a peer, and a hash of all of them.
pub async fn digest(peer: &ConsensusPeer) -> Result<(u64, Vec<u8>), BenchError> {
    let reply = PeersClient::new(peer.channel()).digest(DigestCall {}).await?.into_inner();
    Ok((reply.pins, reply.sha256))
}
