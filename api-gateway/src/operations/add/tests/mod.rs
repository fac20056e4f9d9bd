//! Tests of whole uploads, to a fake cluster in memory and to servers over TLS.

mod car;
mod confirm;
mod content;
mod flow;
mod golden;
mod over_tls;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use parking_lot::Mutex;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::{Pin, PinOptions, PinRequest};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::{PinnedCall, PutBlocks, PutBlocksReply};
use pinfold_proto::types::PinInfo;
use tokio::sync::mpsc;

use super::*;

/// A cluster in memory that records the calls it receives.
pub(super) struct FakeCluster {
    pub allocation: Allocation,
    /// Peers that reject all blocks.
    pub broken: Vec<PeerId>,
    /// Peers that never read any blocks.
    pub stuck: Vec<PeerId>,
    /// The time for which each batch occupies the one line to all peers.
    pub line: Option<tokio::sync::Mutex<Duration>>,
    /// Peers whose IPFS nodes collect garbage automatically. Each status request for the root gets the next status in
    /// the peer's list, or the last one if the list is used up.
    pub gc_peers: HashMap<PeerId, Vec<PinInfo>>,
    /// Peers that already hold the root because of an earlier pin. Empty if the root was not pinned before.
    pub holders: Vec<PeerId>,
    /// Receivers that are being removed.
    pub departing: Vec<PeerId>,
    pub rejects_pins: bool,
    pub keep_blocks: bool,
    pub calls: Mutex<Calls>,
}

#[derive(Default)]
pub(super) struct Calls {
    pub allocate_calls: usize,
    /// Blocks by peer, in the order of arrival.
    pub blocks: HashMap<PeerId, Vec<(Cid, Bytes)>>,
    /// Peers whose block stream ended normally.
    pub completed: Vec<PeerId>,
    pub pins: Vec<(PinRequest, Vec<u8>)>,
    pub reports: Vec<(PeerId, PinnedCall)>,
    /// Number of status requests by peer.
    pub status_requests: HashMap<PeerId, usize>,
}

impl FakeCluster {
    pub fn new(peers: &[PeerId], min: i32) -> FakeCluster {
        FakeCluster {
            allocation: Allocation { peers: peers.to_vec(), everywhere: min < 0, replication_factor_min: min },
            broken: Vec::new(),
            stuck: Vec::new(),
            line: None,
            gc_peers: HashMap::new(),
            holders: Vec::new(),
            departing: Vec::new(),
            rejects_pins: false,
            keep_blocks: true,
            calls: Mutex::default(),
        }
    }
}

#[tonic::async_trait]
impl Target for FakeCluster {
    fn members(&self) -> Vec<PeerId> {
        self.allocation.peers.clone()
    }

    async fn report_pinned(&self, peer: PeerId, report: PinnedCall) -> Result<()> {
        self.calls.lock().reports.push((peer, report));
        Ok(())
    }

    async fn allocate(&self, _: &PinOptions, _: &[PeerId], _: u64) -> Result<Allocation> {
        self.calls.lock().allocate_calls += 1;
        Ok(self.allocation.clone())
    }

    async fn put(&self, peer: PeerId, mut batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply> {
        if self.stuck.contains(&peer) {
            std::future::pending::<()>().await;
        }
        let mut reply = PutBlocksReply { unheld: self.gc_peers.contains_key(&peer), ..PutBlocksReply::default() };
        while let Some(batch) = batches.recv().await {
            if let Some(line) = &self.line {
                let time = line.lock().await;
                tokio::time::sleep(*time).await;
            }
            if self.broken.contains(&peer) {
                return Err(Error::internal("the disk is broken"));
            }
            for block in batch.blocks {
                reply.blocks += 1;
                reply.bytes += block.data.len() as u64;
                if self.keep_blocks {
                    let cid = cid_from_bytes(&block.cid)?;
                    self.calls.lock().blocks.entry(peer).or_default().push((cid, block.data));
                }
            }
        }
        self.calls.lock().completed.push(peer);
        Ok(reply)
    }

    async fn status(&self, peer: PeerId, _: &Cid, min_index: u64) -> Result<PinInfo> {
        assert_eq!(min_index, 7, "the index of the pin");
        let mut calls = self.calls.lock();
        let requests = calls.status_requests.entry(peer).or_default();
        *requests += 1;
        let statuses = &self.gc_peers[&peer];
        Ok(statuses[(*requests - 1).min(statuses.len() - 1)].clone())
    }

    async fn pin(&self, request: PinRequest, request_key: Vec<u8>) -> Result<Pinned> {
        if self.rejects_pins {
            return Err(Error::unavailable("no majority"));
        }
        self.calls.lock().pins.push((request.clone(), request_key));
        let mut pin = pin_of(request);
        if !self.holders.is_empty() {
            pin.allocations.clone_from(&self.holders);
        }
        Ok(Pinned { pin, index: 7, departing: self.departing.clone() })
    }
}

pub(super) fn pin_of(request: PinRequest) -> Pin {
    Pin {
        cid: request.cid,
        kind: request.kind,
        max_depth: request.max_depth,
        options: request.options,
        allocations: request.allocations,
        leaving: Vec::new(),
        reference: None,
        timestamp: Timestamp::default(),
        revision: 7,
        owners: Vec::new(),
        owner_options: Vec::new(),
        stored: false,
        file_name: String::new(),
        measured: false,
        size_bytes: 0,
        asks_network: false,
    }
}

/// Runs an upload and collects its events.
pub(super) async fn run(
    cluster: Arc<dyn Target>,
    own: PeerId,
    params: AddParams,
    input: Vec<Result<Input>>,
) -> (Result<Done>, Vec<Event>) {
    let context = AddContext::with_target(cluster, own);
    let (output, mut events) = mpsc::channel(16);
    let collect = async {
        let mut all = Vec::new();
        while let Some(event) = events.recv().await {
            all.push(event);
        }
        all
    };
    tokio::join!(add(&context, params, stream::iter(input), output), collect)
}

/// Returns the inputs that upload one file in pieces of 64 KiB.
pub(super) fn file(path: &str, content: &[u8]) -> Vec<Result<Input>> {
    file_with(path, Attributes::default(), content)
}

pub(super) fn file_with(path: &str, attributes: Attributes, content: &[u8]) -> Vec<Result<Input>> {
    let mut input = vec![Ok(Input::File { path: path.into(), attributes })];
    input.extend(content.chunks(64 * 1024).map(|piece| Ok(Input::Data(Bytes::copy_from_slice(piece)))));
    input.push(Ok(Input::EndOfFile));
    input
}

pub(super) fn peers(count: usize) -> Vec<PeerId> {
    (0..count).map(|_| PeerId::random()).collect()
}
