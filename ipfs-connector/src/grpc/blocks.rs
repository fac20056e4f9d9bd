//! The service `Blocks` transfers raw blocks between peers. The receiving IPFS node verifies their hashes.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use ipfs_node::Received;
use pinfold_common::Cid;
use pinfold_common::ids::{cid_from_bytes, optional_cid};
use pinfold_proto::connector::blocks_server::Blocks;
use pinfold_proto::connector::{
    BlockReply, GetBlocks, OfferCall, OfferReply, PinnedCall, PinnedReply, PutBlocks, PutBlocksReply,
    UnfinishedUploadCall, UnfinishedUploadReply,
};
use pinfold_proto::ids::CidBytes;
use pinfold_transfer::MAX_CIDS;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Shared;
use crate::error::ConnectorError;
use crate::node::{GcMode, NodeError, PutReport, Reader};
use crate::receiving::{Stored, offers};

/// Maximum number of roots in a call of `Pinned`.
const MAX_PINNED: usize = 1000;

/// Maximum number of runs of blocks that are buffered for a slow caller.
const REPLIES: usize = 1;

pub(super) struct BlocksService(pub Arc<Shared>);

#[tonic::async_trait]
impl Blocks for BlocksService {
    async fn put(&self, request: Request<Streaming<PutBlocks>>) -> Result<Response<PutBlocksReply>, Status> {
        let broken = |status: Status| NodeError::Other(format!("receive blocks: {}", status.message()));
        let messages = request.into_inner().map(move |message| message.map_err(broken));
        let put = self.0.uploads.store(messages.boxed()).await;
        self.0.trigger.hit();
        match put {
            Ok(Stored { report, hold, parts, verdict, edit }) => {
                metrics::gauge!("cluster_blocks_put").increment(1.0);
                metrics::gauge!("cluster_blocks_added").increment(report.blocks as f64);
                metrics::gauge!("cluster_blocks_added_size").increment(report.bytes as f64);
                let unheld = report.may_be_collected || self.0.health.current().gc_mode == GcMode::Automatic;
                let (complete, dag_bytes) = match verdict {
                    Some(Received::Complete { bytes }) => (Some(true), bytes),
                    Some(Received::Incomplete) => (Some(false), None),
                    None => (None, edit.bytes),
                };
                let PutReport { blocks, bytes, .. } = report;
                let parts = parts.iter().map(Cid::to_bytes).collect();
                let cannot_keep = self.0.node.embedded().is_none();
                Ok(Response::new(PutBlocksReply {
                    blocks,
                    bytes,
                    unheld,
                    hold,
                    complete,
                    dag_bytes,
                    parts,
                    cannot_keep,
                    whole: edit.whole,
                }))
            }
            Err(error) => {
                metrics::gauge!("cluster_blocks_put_errors").increment(1.0);
                if let ConnectorError::Node(error) = &error {
                    self.0.health.report_failure(error);
                }
                Err(error.into())
            }
        }
    }

    async fn offer(&self, request: Request<OfferCall>) -> Result<Response<OfferReply>, Status> {
        Ok(Response::new(offers::answer(&self.0.tracker, request.into_inner()).await?))
    }

    async fn unfinished(
        &self,
        request: Request<UnfinishedUploadCall>,
    ) -> Result<Response<UnfinishedUploadReply>, Status> {
        let UnfinishedUploadCall { upload, end } = request.into_inner();
        if end {
            match upload.is_empty() {
                true => {
                    self.0.tracker.catch_up().await;
                    self.0.collector.compare_holds().await;
                }
                false => self.0.uploads.end(&upload).await.map_err(ConnectorError::from)?,
            }
        }
        let node = self.0.node.embedded();
        let has_upload = node.is_some_and(|node| node.store().has_upload(&upload));
        Ok(Response::new(UnfinishedUploadReply { keeps_uploads: node.is_some(), has_upload }))
    }

    async fn pinned(&self, request: Request<PinnedCall>) -> Result<Response<PinnedReply>, Status> {
        let news = request.into_inner();
        if news.cids.len() > MAX_PINNED {
            let why = format!("pinned: {} CIDs given, at most {MAX_PINNED} allowed", news.cids.len());
            return Err(ConnectorError::Invalid(why).into());
        }
        self.0.uploads.pinned(news).await?;
        Ok(Response::new(PinnedReply {}))
    }

    type GetStream = BoxStream<'static, Result<BlockReply, Status>>;

    async fn get(&self, request: Request<Streaming<GetBlocks>>) -> Result<Response<Self::GetStream>, Status> {
        let mut calls = request.into_inner();
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move {
            let work = async {
                while let Some(call) = calls.message().await.transpose() {
                    if let Err(status) = serve(&shared, call, &replies).await {
                        // Sending fails only if the caller has disconnected.
                        let _ = replies.send(vec![Err(status)]).await;
                        return;
                    }
                }
            };
            shared.shutdown.race(work).await;
        });
        Ok(Response::new(ReceiverStream::new(stream).flat_map(stream::iter).boxed()))
    }
}

/// Sends the blocks requested by one message, in the order of their CIDs in the message.
async fn serve(
    shared: &Shared,
    call: Result<GetBlocks, Status>,
    replies: &mpsc::Sender<Vec<Result<BlockReply, Status>>>,
) -> Result<(), Status> {
    let GetBlocks { cids, root, for_stranger, for_copy, max_bytes } = call?;
    optional_cid(&root)?;
    if cids.len() > MAX_CIDS {
        return Err(
            ConnectorError::Invalid(format!("blocks: {} CIDs given, at most {MAX_CIDS} allowed", cids.len())).into()
        );
    }
    let reader = if for_stranger { Reader::Stranger } else { Reader::Member };
    let mut left: Vec<Cid> = cids.iter().map(|cid| cid_from_bytes(cid)).collect::<Result<_, _>>()?;
    let mut allowed_bytes = if max_bytes == 0 { u64::MAX } else { max_bytes };
    while !left.is_empty() && allowed_bytes > 0 {
        let mut run = shared.node.get_run(&left, reader).await.map_err(ConnectorError::from)?;
        if run.contains(&None) && !root.is_empty() {
            shared.tracker.verifier.suspect(CidBytes::of(&root));
        }
        if let Some(node) = shared.node.embedded().filter(|_| for_copy) {
            node.add_cached(&left, &mut run).await;
        }
        run.retain(|data| {
            let is_allowed = allowed_bytes > 0;
            allowed_bytes = allowed_bytes.saturating_sub(data.as_ref().map_or(0, Bytes::len) as u64);
            is_allowed
        });
        let reply = |(cid, data): (Cid, Option<Bytes>)| {
            Ok(BlockReply { cid: cid.to_bytes(), found: data.is_some(), data: data.unwrap_or_default() })
        };
        let batch = left.drain(..run.len()).zip(run).map(reply).collect();
        if replies.send(batch).await.is_err() {
            return Err(Status::cancelled("the caller is gone"));
        }
    }
    Ok(())
}
