//! The embedded node as an [`IpfsNode`]. The calls that have the same name go to the node's own methods.

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use ipfs_node::EmbeddedNode;
use multiaddr::Multiaddr;
use pinfold_common::model::pin::Exposure;
use pinfold_common::model::pin::PinMode;
use pinfold_common::program::workers::Worker;
use pinfold_common::{Cid, PeerId};

use super::{
    Blocks, Capabilities, Check, GcEvents, GcMode, IpfsNode, NodeError, NodeId, PinAdd, PinEvents, PinList, PinState,
    PutReport, Reader, RepoStat, Result, Roots, VerifyEvents,
};

#[async_trait]
impl IpfsNode for EmbeddedNode {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { dials_peers: self.network().is_some(), answers_at_once: true, publishes_everything: false }
    }

    fn embedded(&self) -> Option<&EmbeddedNode> {
        Some(self)
    }

    async fn id(&self) -> Result<NodeId> {
        Ok(self.node_id())
    }

    fn warning(&self) -> Option<String> {
        EmbeddedNode::warning(self)
    }

    fn workers(&self) -> Vec<Worker> {
        EmbeddedNode::workers(self)
    }

    async fn gateway(&self) -> Option<String> {
        self.own_gateway()
    }

    async fn put_blocks(&self, blocks: Blocks) -> Result<PutReport> {
        EmbeddedNode::put_blocks(self, blocks).await
    }

    async fn get_block_local(&self, cid: &Cid) -> Result<Option<Bytes>> {
        EmbeddedNode::get_block_local(self, cid).await
    }

    async fn get_run(&self, cids: &[Cid], reader: Reader) -> Result<Vec<Option<Bytes>>> {
        EmbeddedNode::get_run(self, cids, reader).await
    }

    fn pin_add(&self, request: PinAdd) -> PinEvents {
        EmbeddedNode::pin_add(self, request)
    }

    fn verify(&self, cid: Cid, mode: PinMode, check: Check) -> VerifyEvents {
        EmbeddedNode::verify(self, cid, mode, check)
    }

    async fn damage_found(&self) {
        EmbeddedNode::damage_found(self).await;
    }

    fn forget_fetched_blocks(&self) {
        EmbeddedNode::forget_fetched_blocks(self);
    }

    async fn pin_rm(&self, cid: &Cid) -> Result<()> {
        EmbeddedNode::pin_rm(self, cid).await
    }

    async fn narrow_pin(&self, cid: &Cid) -> Result<()> {
        let exposure = self.store().pin(cid).await?.map_or(Exposure::Nothing, |pin| pin.exposure);
        EmbeddedNode::pin_rm(self, cid).await?;
        let request = PinAdd { exposure, stays_home: true, ..PinAdd::new(*cid, PinMode::Direct) };
        EmbeddedNode::pin_add(self, request).try_for_each(|_| std::future::ready(Ok(()))).await
    }

    async fn pin_state(&self, cid: &Cid) -> Result<PinState> {
        EmbeddedNode::pin_state(self, cid).await
    }

    fn pin_ls(&self, mode: PinMode) -> PinList {
        EmbeddedNode::pin_ls(self, mode)
    }

    fn gc(&self, keep: Roots) -> GcEvents {
        EmbeddedNode::gc(self, keep)
    }

    async fn gc_mode(&self) -> GcMode {
        GcMode::OnRequest
    }

    async fn max_connections(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn repo_stat(&self) -> Result<RepoStat> {
        Ok(self.usage())
    }

    async fn resolve(&self, path: &str) -> Result<Cid> {
        EmbeddedNode::resolve(self, path).await
    }

    async fn swarm_connect(&self, addresses: &[Multiaddr]) -> Result<()> {
        if let Some(network) = self.network()
            && !network.connect(addresses).await
        {
            return Err(NodeError::NotFound("the node cannot be reached over TCP at any of its addresses".to_owned()));
        }
        Ok(())
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>> {
        let Some(network) = self.network() else { return Ok(Vec::new()) };
        Ok(network.swarm().connections().into_iter().map(|connection| connection.peer).collect())
    }
}
