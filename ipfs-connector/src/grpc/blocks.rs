//! The service `Blocks` transfers raw blocks between peers. The receiving IPFS node verifies their hashes.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use pinfold_common::ids::{cid_from_bytes, optional_cid};
use pinfold_proto::connector::blocks_server::Blocks;
use pinfold_proto::connector::{BlockReply, GetBlocks, PinnedCall, PinnedReply, PutBlocks, PutBlocksReply};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Shared;
use crate::error::ConnectorError;
use crate::node::{GcMode, NodeError};

/// Maximum number of CIDs per message.
const MAX_CIDS: usize = 256;
/// Maximum number of roots in a call of `Pinned`.
const MAX_PINNED: usize = 1000;
/// Maximum number of blocks that are read ahead for a slow caller. A block has up to 2 MiB.
const READ_AHEAD: usize = 8;
/// Maximum number of replies that are buffered for a slow caller.
const REPLIES: usize = 2;

pub(super) struct BlocksService(pub Arc<Shared>);

#[tonic::async_trait]
impl Blocks for BlocksService {
    async fn put(&self, request: Request<Streaming<PutBlocks>>) -> Result<Response<PutBlocksReply>, Status> {
        let broken = |status: Status| NodeError::Other(format!("receive blocks: {}", status.message()));
        let put = self.0.uploads.store(request.into_inner().map(move |message| message.map_err(broken)).boxed()).await;
        self.0.trigger.hit();
        match put {
            Ok((report, lease)) => {
                metrics::gauge!("cluster_blocks_put").increment(1.0);
                metrics::gauge!("cluster_blocks_added").increment(report.blocks as f64);
                metrics::gauge!("cluster_blocks_added_size").increment(report.bytes as f64);
                let unheld = report.may_be_collected || self.0.health.current().gc_mode == GcMode::Automatic;
                Ok(Response::new(PutBlocksReply { blocks: report.blocks, bytes: report.bytes, unheld, lease }))
            }
            Err(error) => {
                metrics::gauge!("cluster_blocks_put_errors").increment(1.0);
                self.0.health.report_failure(&error);
                Err(ConnectorError::from(error).into())
            }
        }
    }

    async fn pinned(&self, request: Request<PinnedCall>) -> Result<Response<PinnedReply>, Status> {
        let PinnedCall { cids, index, lease } = request.into_inner();
        if cids.len() > MAX_PINNED {
            let why = format!("pinned: {} CIDs given, at most {MAX_PINNED} allowed", cids.len());
            return Err(ConnectorError::Invalid(why).into());
        }
        self.0.uploads.pinned(cids, index, lease).await;
        Ok(Response::new(PinnedReply {}))
    }

    type GetStream = ReceiverStream<Result<BlockReply, Status>>;

    async fn get(&self, request: Request<Streaming<GetBlocks>>) -> Result<Response<Self::GetStream>, Status> {
        let mut calls = request.into_inner();
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move {
            let work = async {
                while let Some(call) = calls.message().await.transpose() {
                    if let Err(status) = serve(&shared, call, &replies).await {
                        // Sending fails only if the caller has disconnected.
                        let _ = replies.send(Err(status)).await;
                        return;
                    }
                }
            };
            shared.shutdown.race(work).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Sends the blocks requested by one message, in the order of their CIDs in the message.
async fn serve(
    shared: &Shared,
    call: Result<GetBlocks, Status>,
    replies: &mpsc::Sender<Result<BlockReply, Status>>,
) -> Result<(), Status> {
    let GetBlocks { cids, root } = call?;
    optional_cid(&root)?;
    if cids.len() > MAX_CIDS {
        return Err(
            ConnectorError::Invalid(format!("blocks: {} CIDs given, at most {MAX_CIDS} allowed", cids.len())).into()
        );
    }
    let mut blocks = stream::iter(cids).map(|cid| read(shared, cid)).buffered(READ_AHEAD);
    while let Some(block) = blocks.next().await {
        let block = block?;
        if !block.found && !root.is_empty() {
            shared.tracker.verifier.suspect(&root);
        }
        if replies.send(Ok(block)).await.is_err() {
            return Err(Status::cancelled("the caller is gone"));
        }
    }
    Ok(())
}

async fn read(shared: &Shared, bytes: Vec<u8>) -> Result<BlockReply, Status> {
    let cid = cid_from_bytes(&bytes)?;
    let data = shared.node.get_block_local(&cid).await.map_err(ConnectorError::from)?;
    Ok(BlockReply { cid: bytes, found: data.is_some(), data: data.unwrap_or_default() })
}
