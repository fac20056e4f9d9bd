//! An upload target that stores nothing, for computing the CIDs of an upload.

use pinfold_common::model::pin::{PinOptions, PinRequest};
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::{PinnedCall, PutBlocks, PutBlocksReply};
use pinfold_proto::types::PinInfo;
use tokio::sync::mpsc;

use super::target::{Allocation, Pinned, Target};

pub struct HashOnly;

#[tonic::async_trait]
impl Target for HashOnly {
    fn members(&self) -> Vec<PeerId> {
        Vec::new()
    }

    async fn report_pinned(&self, _: PeerId, _: PinnedCall) -> Result<()> {
        Ok(())
    }

    /// Returns a random peer, because an upload needs a destination.
    async fn allocate(&self, _: &PinOptions, _: &[PeerId], _: u64) -> Result<Allocation> {
        Ok(Allocation { peers: vec![PeerId::random()], everywhere: true, replication_factor_min: -1 })
    }

    async fn put(&self, _: PeerId, mut batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply> {
        let mut reply = PutBlocksReply::default();
        while let Some(batch) = batches.recv().await {
            reply.blocks += batch.blocks.len() as u64;
        }
        Ok(reply)
    }

    async fn status(&self, _: PeerId, cid: &Cid, _: u64) -> Result<PinInfo> {
        Err(Error::internal(format!("{cid} was only hashed, so it has no status")))
    }

    async fn pin(&self, request: PinRequest, _: Vec<u8>) -> Result<Pinned> {
        Err(Error::internal(format!("{} was only hashed, so it cannot be pinned", request.cid)))
    }
}
