//! The calls that an upload makes to the cluster, as a trait that tests can implement.

use std::time::Duration;

use futures::TryStreamExt as _;
use ipfs_unixfs::Verified;
use pinfold_common::ids::{peers_from_bytes, peers_to_bytes};
use pinfold_common::model::peerset::PeerState;
use pinfold_common::model::pin::{Pin, PinOptions, PinRequest};
use pinfold_common::model::reservation::RECORDS_VERSION;
use pinfold_common::rpc::channel::{call, explain, traced};
use pinfold_common::rpc::wire_version::minor;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::blocks_client::BlocksClient;
use pinfold_proto::connector::{
    OfferCall, OfferReply, PinnedCall, PutBlocks, PutBlocksReply, TrackerStatusCall, UnfinishedUploadCall,
    UnfinishedUploadReply,
};
use pinfold_proto::consensus::{AllocateCall, DecideCall, KeepUploadCall, PinCall, decide_call};
use pinfold_proto::consensus::{Consistency, ReserveCall, ReserveReply, UseLinkCall, UseLinkReply};
use pinfold_proto::types::PinInfo;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tracing::Instrument as _;

use crate::cluster::WRITE_DEADLINE;
use crate::cluster::{Cluster, PEER_DEADLINE, READ_DEADLINE, fanout};

/// Timeout for telling a peer about the pins of an upload. It is short, because the upload succeeds anyway.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum number of reports for which no upload waits.
const MAX_BACKGROUND_REPORTS: usize = 1024;
/// A report that has failed is repeated this often in the background.
const LATE_REPORTS: u32 = 60;
const LATE_REPORT_PAUSE: Duration = Duration::from_secs(2);

/// The peers that will hold an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// The peers that store the blocks. If the content will be pinned on every peer, these are all available peers.
    pub peers: Vec<PeerId>,
    pub everywhere: bool,
    /// The effective minimum number of copies; -1 if the content is pinned everywhere.
    pub replication_factor_min: i32,
}

/// A committed pin.
#[derive(Clone, Debug, PartialEq)]
pub struct Pinned {
    pub pin: Pin,
    /// Log index of the change.
    pub index: u64,
    /// Receivers of the upload that are being removed from the cluster.
    pub departing: Vec<PeerId>,
}

#[tonic::async_trait]
pub trait Target: Send + Sync + 'static {
    /// The members that store content, have not failed and are not being drained.
    fn members(&self) -> Vec<PeerId>;

    /// Whether this peer stores no content.
    fn is_witness(&self) -> bool {
        false
    }

    /// Whether all members can store the records of uploads without a pin.
    fn has_records(&self) -> bool {
        false
    }

    async fn keep(&self, _call: KeepUploadCall, _deadline: Duration) -> Result<()> {
        Ok(())
    }

    async fn reserve(&self, _call: ReserveCall) -> Result<ReserveReply> {
        Ok(ReserveReply { allowed_bytes: u64::MAX, has_ended: false })
    }

    async fn use_link(&self, _call: UseLinkCall) -> Result<UseLinkReply> {
        Err(Error::internal("upload links need a cluster"))
    }

    /// Returns the entry of the pinset for a CID.
    async fn find_pin(&self, _cid: &Cid) -> Result<Option<pinfold_proto::types::Pin>> {
        Ok(None)
    }

    /// Tells a peer that the roots of an upload are pinned.
    async fn report_pinned(&self, peer: PeerId, report: PinnedCall) -> Result<()>;

    async fn allocate(&self, options: &PinOptions, user_allocations: &[PeerId], size_bytes: u64) -> Result<Allocation>;
    /// Sends blocks to one peer until the channel closes. Success means that all blocks are on the peer's disk.
    async fn put(&self, peer: PeerId, batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply>;
    /// Waits until the peer has applied the log up to `min_index`, and returns the status of a CID on this peer.
    async fn status(&self, peer: PeerId, cid: &Cid, min_index: u64) -> Result<PinInfo>;
    async fn pin(&self, request: PinRequest, request_key: Vec<u8>) -> Result<Pinned>;

    async fn offer(&self, _peer: PeerId, _call: OfferCall, _deadline: Duration) -> Result<OfferReply> {
        Ok(OfferReply::default())
    }

    async fn unfinished(
        &self,
        _peer: PeerId,
        _call: UnfinishedUploadCall,
        _deadline: Duration,
    ) -> Result<UnfinishedUploadReply> {
        Ok(UnfinishedUploadReply::default())
    }

    /// Reads the first of these blocks from any peer, and as many of the next ones as that peer has.
    async fn read_blocks(&self, _cids: Vec<Cid>) -> Result<Vec<Verified>> {
        Err(Error::not_found("there are no peers to read from"))
    }
}

#[tonic::async_trait]
impl Target for Cluster {
    fn is_witness(&self) -> bool {
        self.view().peerset.get(&self.own).is_some_and(|own| own.witness)
    }

    fn has_records(&self) -> bool {
        // A founder that has never started has no version.
        let is_older = |version: &str| !version.is_empty() && minor(version) < RECORDS_VERSION;
        !self.view().peerset.peers.iter().any(|peer| is_older(&peer.wire_version))
    }

    async fn keep(&self, request: KeepUploadCall, deadline: Duration) -> Result<()> {
        let request = DecideCall { call: Some(decide_call::Call::KeepUpload(request)) };
        call("record the upload", deadline, self.space().decide(traced(request))).await.map(drop)
    }

    async fn reserve(&self, request: ReserveCall) -> Result<ReserveReply> {
        call("check the quota", WRITE_DEADLINE, self.space().reserve(traced(request))).await
    }

    async fn use_link(&self, request: UseLinkCall) -> Result<UseLinkReply> {
        call("check the upload link", WRITE_DEADLINE, self.space().use_link(traced(request))).await
    }

    async fn find_pin(&self, cid: &Cid) -> Result<Option<pinfold_proto::types::Pin>> {
        Ok(self.get(cid.to_bytes(), Consistency::Local).await?.pin)
    }

    fn members(&self) -> Vec<PeerId> {
        let view = self.view();
        view.peerset.storing().filter(|peer| peer.state == PeerState::Healthy).map(|peer| peer.peer_id).collect()
    }

    async fn report_pinned(&self, peer: PeerId, report: PinnedCall) -> Result<()> {
        static BACKGROUND: Semaphore = Semaphore::const_new(MAX_BACKGROUND_REPORTS);
        // A receiver has already retried the pins that were waiting for the blocks. But a client that repeats an upload
        // with a key must find it ended.
        let can_wait = report.hold != 0 && report.upload.is_empty() && !report.is_refused;
        let reporting = send_report(self.blocks(&self.member(&peer)?), report);
        let Some(permit) = BACKGROUND.try_acquire().ok().filter(|_| can_wait) else { return reporting.await };
        let in_background = async move {
            if let Err(error) = reporting.await {
                tracing::debug!(%peer, %error, "cannot report that an upload is pinned");
            }
            drop(permit);
        };
        tokio::spawn(in_background.in_current_span());
        Ok(())
    }

    async fn allocate(&self, options: &PinOptions, user_allocations: &[PeerId], size_bytes: u64) -> Result<Allocation> {
        const WHAT: &str = "allocate peers for the upload";
        let request = AllocateCall {
            options: Some(options.clone().into()),
            user_allocations: peers_to_bytes(user_allocations),
            size_bytes,
        };
        let is_alone = self.view().peerset.peers.len() == 1;
        let reply = match self.last_allocation.get(&request).filter(|_| is_alone) {
            Some(reply) => reply,
            None => {
                let reply = call(WHAT, READ_DEADLINE, self.pins().allocate_for_add(traced(request.clone()))).await?;
                self.last_allocation.set(request, reply.clone());
                reply
            }
        };
        Ok(Allocation {
            peers: peers_from_bytes(&reply.allocations).map_err(|error| error.context(WHAT))?,
            everywhere: reply.everywhere,
            replication_factor_min: reply.replication_factor_min,
        })
    }

    /// This call has no timeout, because it takes as long as the upload. The caller detects a stalled peer.
    async fn put(&self, peer: PeerId, batches: mpsc::Receiver<PutBlocks>) -> Result<PutBlocksReply> {
        const WHAT: &str = "put blocks";
        let member = self.member(&peer).map_err(|error| error.context(WHAT))?;
        match self.blocks_for_upload(&member).put(traced(ReceiverStream::new(batches))).await {
            Ok(reply) => Ok(reply.into_inner()),
            Err(status) => Err(explain(status).context(WHAT)),
        }
    }

    async fn offer(&self, peer: PeerId, request: OfferCall, deadline: Duration) -> Result<OfferReply> {
        call("offer blocks", deadline, self.blocks_for_upload(&self.member(&peer)?).offer(traced(request))).await
    }

    async fn unfinished(
        &self,
        peer: PeerId,
        request: UnfinishedUploadCall,
        deadline: Duration,
    ) -> Result<UnfinishedUploadReply> {
        call("find an unfinished upload", deadline, self.blocks(&self.member(&peer)?).unfinished(traced(request))).await
    }

    async fn status(&self, peer: PeerId, cid: &Cid, min_index: u64) -> Result<PinInfo> {
        const WHAT: &str = "read the status of the pin";
        let member = self.member(&peer).map_err(|error| error.context(WHAT))?;
        let request = TrackerStatusCall { cids: vec![cid.to_bytes()], min_index, with_verified: false };
        let infos = call(WHAT, PEER_DEADLINE, self.tracker(&member).status(traced(request))).await?.infos;
        infos.into_iter().next().ok_or_else(|| Error::internal(format!("{WHAT}: the reply is empty")))
    }

    async fn read_blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let found = fanout::read_blocks(self, cids, self.own, None).await?;
        found.map_ok(|(_, block)| block).try_collect().await
    }

    async fn pin(&self, request: PinRequest, request_key: Vec<u8>) -> Result<Pinned> {
        let reply = Cluster::pin(self, PinCall { request: Some(request.into()), request_key }).await?;
        let pin = reply.pin.ok_or_else(|| Error::internal("the reply of consensus-svc contains no pin"))?;
        Ok(Pinned { pin: pin.try_into()?, index: reply.index, departing: peers_from_bytes(&reply.departing)? })
    }
}

async fn send_report(mut blocks: BlocksClient<Channel>, report: PinnedCall) -> Result<()> {
    const WHAT: &str = "report the pins of an upload";
    let reported = call(WHAT, REPORT_DEADLINE, blocks.pinned(traced(report.clone()))).await;
    if reported.is_err() && (report.hold != 0 || report.spare_hold != 0) {
        // Otherwise, the peer serves the content for an hour, even if it is refused or unpinned.
        tokio::spawn(async move {
            for _ in 0..LATE_REPORTS {
                if call(WHAT, PEER_DEADLINE, blocks.pinned(report.clone())).await.is_ok() {
                    return;
                }
                tokio::time::sleep(LATE_REPORT_PAUSE).await;
            }
        });
    }
    reported.map(drop)
}
