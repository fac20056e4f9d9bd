//! Uploads files to a simulated cluster, and checks that a DAG is complete when it is pinned.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use api_gateway::add::{AddContext, AddParams, Allocation, Done, Input, Pinned, Target, add};
use bytes::Bytes;
use futures::stream;
use ipfs_unixfs::{Verified, inline_data, links};
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::{Pin, PinOptions, PinRequest};
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::{PinnedCall, PutBlocks, PutBlocksReply};
use pinfold_proto::types::{self, PinInfo};
use tokio::sync::mpsc;

/// A simulated cluster with one peer, which stores every block in memory.
#[derive(Default)]
struct Blocks(Mutex<HashMap<Cid, Bytes>>);

#[async_trait::async_trait]
impl Target for Blocks {
    fn members(&self) -> Vec<PeerId> {
        Vec::new()
    }

    async fn report_pinned(&self, _: PeerId, _: PinnedCall) -> Result<()> {
        Ok(())
    }

    async fn allocate(&self, _: &PinOptions, _: &[PeerId], _: u64) -> Result<Allocation> {
        Ok(Allocation { peers: vec![PeerId::random()], everywhere: false, replication_factor_min: 1 })
    }

    async fn put(&self, _: PeerId, mut batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply> {
        let mut reply = PutBlocksReply::default();
        while let Some(batch) = batches.recv().await {
            reply.blocks += batch.blocks.len() as u64;
            let mut blocks = self.0.lock().expect("no panic while locked");
            for block in batch.blocks {
                blocks.insert(cid_from_bytes(&block.cid)?, block.data);
            }
        }
        Ok(reply)
    }

    async fn status(&self, _: PeerId, _: &Cid, _: u64) -> Result<PinInfo> {
        Err(Error::internal("a peer that holds the blocks until they are pinned is not asked for a status"))
    }

    async fn pin(&self, request: PinRequest, _: Vec<u8>) -> Result<Pinned> {
        self.check_dag(request.cid);
        let pin = Pin::try_from(types::Pin { cid: request.cid.to_bytes(), ..types::Pin::default() })?;
        Ok(Pinned { pin: Pin { allocations: request.allocations, ..pin }, index: 1, departing: Vec::new() })
    }
}

impl Blocks {
    /// Panics if a block of the DAG is missing or does not match its CID.
    fn check_dag(&self, root: Cid) {
        let blocks = self.0.lock().expect("no panic while locked");
        let mut pending = vec![root];
        let mut seen = HashSet::new();
        while let Some(cid) = pending.pop() {
            if !seen.insert(cid) {
                continue;
            }
            let data = match inline_data(&cid) {
                Some(data) => Bytes::copy_from_slice(data),
                None => blocks.get(&cid).unwrap_or_else(|| panic!("the block {cid} is missing")).clone(),
            };
            let block = Verified::check(cid, data).expect("a block that matches its CID");
            pending.extend(links(&cid, block.data()).expect("a valid block"));
        }
    }
}

/// Uploads and pins the input. Without a pin, a CAR file may be incomplete.
pub fn upload(params: AddParams, input: Vec<Input>) -> Result<Done> {
    let context = AddContext::with_target(Arc::new(Blocks::default()), PeerId::random());
    let (output, mut events) = mpsc::channel(16);
    crate::run(async {
        let read_events = async { while events.recv().await.is_some() {} };
        tokio::join!(add(&context, params, stream::iter(input.into_iter().map(Ok)), output), read_events).0
    })
}
