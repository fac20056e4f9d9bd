//! The service `Holdings` reports which content this peer's IPFS node really has. When a pin moves to other peers, the
//! leader asks this service before the old copies are deleted.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use ipfs_node::Reader;
use pinfold_common::ids::{cid_from_bytes, optional_cid};
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Cid, Error};
use pinfold_proto::connector::holdings_server::Holdings;
use pinfold_proto::connector::{
    AnnounceCall, AnnounceReply, ContentsCall, ContentsReply, HoldingsCall, HoldingsReply, IncompleteCall,
    IncompleteReply, KeepersCall, KeepersReply, LacksCall, LacksReply, MeasureCall, MeasureReply, ProvidesCall,
    ProvidesReply, RemaindersCall, RemaindersReply, RemoveBlockCall, RemoveBlockReply, VerifyCall,
};
use pinfold_proto::connector::{OverlapCall, OverlapReply};
use pinfold_proto::connector::{
    PrivacyCall, PrivacyReply, SuspectsCall, SuspectsReply, UnapprovedCall, UnapprovedReply,
};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Verification;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Shared;
use crate::error::ConnectorError;
use crate::freeing::{remainders, single_blocks};
use crate::holds::contents;
use crate::tracker::holdings::PARALLEL;

/// Maximum number of CIDs per message.
const MAX_ITEMS: usize = 1000;
/// Maximum number of replies that are buffered for a slow caller.
const REPLIES: usize = 4;

pub(super) struct HoldingsService(pub Arc<Shared>);

#[tonic::async_trait]
impl Holdings for HoldingsService {
    type CheckStream = ReceiverStream<Result<HoldingsReply, Status>>;

    async fn check(&self, request: Request<Streaming<HoldingsCall>>) -> Result<Response<Self::CheckStream>, Status> {
        let mut calls = request.into_inner();
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move {
            let work = async {
                while let Some(call) = calls.message().await.transpose() {
                    let reply = match call {
                        Ok(call) => answer(&shared, call).await.map_err(Status::from),
                        Err(status) => Err(status),
                    };
                    let failed = reply.is_err();
                    if replies.send(reply).await.is_err() || failed {
                        return;
                    }
                }
            };
            shared.shutdown.race(work).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn measure(&self, request: Request<MeasureCall>) -> Result<Response<MeasureReply>, Status> {
        let MeasureCall { items, only_roots } = request.into_inner();
        check_count(items.len())?;
        let tracker = &self.0.tracker;
        let sizes = if only_roots { tracker.measure_roots(&items).await } else { tracker.measure(&items).await? };
        Ok(Response::new(MeasureReply { sizes }))
    }

    async fn overlap(&self, request: Request<OverlapCall>) -> Result<Response<OverlapReply>, Status> {
        let OverlapCall { newer, older } = request.into_inner();
        let node = self.0.node.embedded().ok_or_else(|| Status::unavailable("this peer has no embedded node"))?;
        Ok(Response::new(crate::holds::contents::overlap(node, cid_from_bytes(&newer)?, optional_cid(&older)?).await?))
    }

    async fn incomplete(&self, request: Request<IncompleteCall>) -> Result<Response<IncompleteReply>, Status> {
        Ok(Response::new(self.0.tracker.incomplete(request.into_inner()).await?))
    }

    type VerifyStream = ReceiverStream<Result<Verification, Status>>;

    async fn verify(&self, request: Request<VerifyCall>) -> Result<Response<Self::VerifyStream>, Status> {
        let VerifyCall { cid, min_index } = request.into_inner();
        cid_from_bytes(&cid)?;
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move {
            let work = async {
                shared.tracker.wait_for_index(min_index).await;
                tokio::select! {
                    result = shared.tracker.verify(CidBytes::of(&cid), &replies) => {
                        // Sending fails only if the caller has disconnected.
                        let _ = replies.send(result.map_err(Status::from)).await;
                    }
                    () = replies.closed() => {}
                }
            };
            shared.shutdown.race(work).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lacks(&self, request: Request<LacksCall>) -> Result<Response<LacksReply>, Status> {
        let cids = request.into_inner().cids;
        check_count(cids.len())?;
        let asked: Vec<_> = cids
            .into_iter()
            .map(|cid| {
                let tracker = self.0.tracker.clone();
                async move { tracker.lacks(CidBytes::of(&cid)).await }
            })
            .collect();
        Ok(Response::new(LacksReply { lacks: stream::iter(asked).buffered(PARALLEL).collect().await }))
    }

    async fn unapproved(&self, request: Request<UnapprovedCall>) -> Result<Response<UnapprovedReply>, Status> {
        self.0.tracker.wait_for_index(request.get_ref().min_index).await;
        let count = self.0.tracker.count_held().await?;
        let weakened = if count == 0 { self.0.tracker.find_weakened().await? } else { None };
        Ok(Response::new(UnapprovedReply { count, weakened: weakened.unwrap_or_default().into() }))
    }

    async fn remainders(&self, request: Request<RemaindersCall>) -> Result<Response<RemaindersReply>, Status> {
        let items = request.into_inner().items;
        check_count(items.len())?;
        let mut pins = Vec::with_capacity(items.len());
        for item in &items {
            pins.push((cid_from_bytes(&item.cid)?, PinMode::of_depth(item.max_depth)));
        }
        let contents = remainders::of(self.0.node.as_ref(), pins).await;
        Ok(Response::new(RemaindersReply { contents: contents.into_iter().map(i32::from).collect() }))
    }

    async fn announce(&self, request: Request<AnnounceCall>) -> Result<Response<AnnounceReply>, Status> {
        let AnnounceCall { cid, user } = request.into_inner();
        let cid = cid_from_bytes(&cid)?;
        if self.0.denylist.blocks(&cid) {
            return Err(Error::not_found("the block is on a denylist").into());
        }
        single_blocks::announce(&self.0.tracker, cid, user.as_deref()).await?;
        Ok(Response::new(AnnounceReply {}))
    }

    async fn remove_block(&self, request: Request<RemoveBlockCall>) -> Result<Response<RemoveBlockReply>, Status> {
        let RemoveBlockCall { cid, only_checks } = request.into_inner();
        Ok(Response::new(single_blocks::remove(&self.0.collector, cid_from_bytes(&cid)?, only_checks).await?))
    }

    type ContentsStream = ReceiverStream<Result<ContentsReply, Status>>;

    async fn contents(&self, request: Request<ContentsCall>) -> Result<Response<Self::ContentsStream>, Status> {
        let roots = request.into_inner().roots;
        check_count(roots.len())?;
        let roots: Vec<Cid> = roots.iter().map(|root| cid_from_bytes(root)).collect::<Result<_, _>>()?;
        let shared = self.0.clone();
        let (replies, stream) = mpsc::channel(REPLIES);
        tokio::spawn(async move {
            if let Some(Err(error)) = shared.shutdown.race(contents::list(shared.node.as_ref(), &roots, &replies)).await
            {
                // Sending fails only if the caller has disconnected.
                let _ = replies.send(Err(error.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn keepers(&self, request: Request<KeepersCall>) -> Result<Response<KeepersReply>, Status> {
        Ok(Response::new(self.0.collector.holds.keepers(request.get_ref()).await?))
    }

    async fn suspects(&self, request: Request<SuspectsCall>) -> Result<Response<SuspectsReply>, Status> {
        check_count(request.get_ref().entries.len())?;
        Ok(Response::new(self.0.collector.holds.suspects(request.get_ref()).await?))
    }

    async fn privacy(&self, request: Request<PrivacyCall>) -> Result<Response<PrivacyReply>, Status> {
        check_count(request.get_ref().roots.len())?;
        // An empty call is a cache notice. It must work without a leader, too.
        if *request.get_ref() == PrivacyCall::default() {
            self.0.node.forget_fetched_blocks();
            return Ok(Response::new(PrivacyReply { obeys: true, ..PrivacyReply::default() }));
        }

        self.0.tracker.wait_for_index(request.get_ref().min_index).await;
        self.0.collector.holds.review_edits().await?;
        Ok(Response::new(self.0.privacy.report(request.into_inner()).await?))
    }

    async fn provides(&self, request: Request<ProvidesCall>) -> Result<Response<ProvidesReply>, Status> {
        let ProvidesCall { cid, needs_pin, needs_recursive_pin, for_stranger } = request.into_inner();
        let needed_pin =
            if needs_recursive_pin { Some(PinMode::Recursive) } else { needs_pin.then_some(PinMode::Direct) };
        let found = match optional_cid(&cid)? {
            Some(cid) if for_stranger => {
                let run = self.0.node.get_run(&[cid], Reader::Stranger).await.map_err(ConnectorError::from)?;
                run.iter().any(Option::is_some)
            }
            Some(cid) => has_block(&self.0, &cid, needed_pin).await?,
            None => false,
        };
        let id = self.0.node.id().await.map_err(ConnectorError::from)?;
        let gateways = self.0.gateway_addresses.clone();
        Ok(Response::new(ProvidesReply { found, ipfs_id: id.peer_id.to_bytes(), gateways }))
    }
}

async fn has_block(shared: &Shared, cid: &Cid, needed_pin: Option<PinMode>) -> Result<bool, ConnectorError> {
    if let Some(mode) = needed_pin
        && !shared.node.pin_state(cid).await?.covers(mode)
    {
        return match shared.node.embedded() {
            Some(node) => shared.rescued_copies.has(node, *cid, mode).await,
            None => Ok(false),
        };
    }
    Ok(shared.node.get_block_local(cid).await?.is_some())
}

pub(super) fn check_count(items: usize) -> Result<(), ConnectorError> {
    if items > MAX_ITEMS {
        return Err(ConnectorError::Invalid(format!("holdings: {items} CIDs given, at most {MAX_ITEMS} allowed")));
    }
    Ok(())
}

async fn answer(shared: &Shared, call: HoldingsCall) -> Result<HoldingsReply, ConnectorError> {
    check_count(call.items.len())?;
    let answers = shared.tracker.holdings(&call.items).await?;
    Ok(HoldingsReply { answers: answers.into_iter().map(i32::from).collect() })
}
