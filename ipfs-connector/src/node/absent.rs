//! Stands in for an embedded node whose disk is absent or has failed. It is down, so the peer takes no pins, and others
//! replace its copies.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use multiaddr::Multiaddr;
use pinfold_common::model::pin::PinMode;
use pinfold_common::program::workers::Worker;
use pinfold_common::{Cid, PeerId};

use super::{
    Blocks, Capabilities, Check, GcEvents, GcMode, IpfsNode, NodeError, NodeId, PinAdd, PinEvents, PinList, PinState,
    PutReport, RepoStat, Result, Roots, VerifyEvents,
};

const RETRY_INTERVAL: Duration = Duration::from_secs(24 * 3600);

pub struct AbsentNode {
    /// The message of all errors.
    why: String,
    scrubbing: Worker,
}

impl AbsentNode {
    pub fn new(why: String) -> AbsentNode {
        AbsentNode { why, scrubbing: Worker::in_steps("scrub", "block").startable() }
    }

    /// Lets each scrub fail that an operator starts. Never returns.
    pub async fn refuse_scrubs(&self) {
        loop {
            if self.scrubbing.sleep_unless_requested(RETRY_INTERVAL).await {
                self.scrubbing.fail(&self.why);
            }
        }
    }

    fn down<T>(&self) -> Result<T> {
        Err(NodeError::Down(self.why.clone()))
    }

    fn down_stream<T: Send + 'static>(&self) -> BoxStream<'static, Result<T>> {
        stream::iter([self.down()]).boxed()
    }
}

#[async_trait]
impl IpfsNode for AbsentNode {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { dials_peers: false, answers_at_once: true, publishes_everything: false }
    }

    fn absence(&self) -> Option<String> {
        Some(self.why.clone())
    }

    async fn id(&self) -> Result<NodeId> {
        self.down()
    }

    fn workers(&self) -> Vec<Worker> {
        vec![self.scrubbing.clone()]
    }

    async fn gateway(&self) -> Option<String> {
        None
    }

    async fn put_blocks(&self, _blocks: Blocks) -> Result<PutReport> {
        self.down()
    }

    async fn get_block_local(&self, _cid: &Cid) -> Result<Option<Bytes>> {
        self.down()
    }

    fn pin_add(&self, _request: PinAdd) -> PinEvents {
        self.down_stream()
    }

    fn verify(&self, _cid: Cid, _mode: PinMode, _check: Check) -> VerifyEvents {
        self.down_stream()
    }

    async fn damage_found(&self) {
        std::future::pending().await
    }

    async fn pin_rm(&self, _cid: &Cid) -> Result<()> {
        self.down()
    }

    async fn pin_state(&self, _cid: &Cid) -> Result<PinState> {
        self.down()
    }

    fn pin_ls(&self, _mode: PinMode) -> PinList {
        self.down_stream()
    }

    fn gc(&self, _keep: Roots) -> GcEvents {
        self.down_stream()
    }

    async fn gc_mode(&self) -> GcMode {
        GcMode::Unknown
    }

    async fn max_connections(&self) -> Result<Option<u64>> {
        self.down()
    }

    async fn repo_stat(&self) -> Result<RepoStat> {
        self.down()
    }

    async fn resolve(&self, _path: &str) -> Result<Cid> {
        self.down()
    }

    async fn swarm_connect(&self, _addresses: &[Multiaddr]) -> Result<()> {
        self.down()
    }

    async fn swarm_peers(&self) -> Result<Vec<PeerId>> {
        self.down()
    }
}
