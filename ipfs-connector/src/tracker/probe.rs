//! Probes the IPFS node regularly, for the whole connector, and records the result in [`Health`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use ipfs_unixfs::codec;
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;
use pinfold_common::model::disks::NO_WORKING_DISK;
use pinfold_common::shutdown::Shutdown;
use tokio::time::Instant;

use super::identity::NodeIdentity;
use crate::disks::{Disks, Fault};
use crate::health::{Health, blames_disk};
use crate::node::{Block, Blocks, IpfsNode, NodeError, NodeId};

/// Interval between probes while the node is up.
const INTERVAL_UP: Duration = Duration::from_secs(5);
/// Interval between probes while the node is down.
const INTERVAL_DOWN: Duration = Duration::from_secs(1);
/// Timeout of a probe.
const PROBE_DEADLINE: Duration = Duration::from_secs(5);

pub struct Probe {
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    pub identity: NodeIdentity,
    pub disks: Disks,
}

/// Blocks that no node has yet, so that it must write them. They are garbage afterwards.
pub fn random_blocks(count: usize) -> Blocks {
    let blocks = stream::iter(0..count).map(|_| {
        let data = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
        Ok(Block { cid: Cid::new_v1(codec::RAW, Code::Sha2_256.digest(&data)), data })
    });
    blocks.boxed()
}

impl Probe {
    pub async fn run(self, shutdown: Shutdown) {
        let mut failures = 0;
        let mut disk_changes = self.disks.subscribe();
        loop {
            let Some(disk_failure) = shutdown.race(self.disk_failure()).await else { return };
            self.health.set_disk_failure(disk_failure.clone());
            self.health
                .set_unreadable(self.node.absence().or(disk_failure.clone().filter(|why| !self.is_read_only(why))));
            // The copies on each of several disks have their own statuses.
            let lacks_disk = self.node.embedded().is_some_and(|node| !node.store().has_working_disk());
            let disk_failure = disk_failure.or(lacks_disk.then(|| NO_WORKING_DISK.to_owned()));
            let asked_at = Instant::now();
            let asking =
                async { disk_failure.map_or(Ok(()), |why| Err(NodeError::Down(why))).and(self.node.id().await) };
            let Some(answer) = shutdown.race(tokio::time::timeout(PROBE_DEADLINE, asking)).await else { return };
            let answer =
                answer.unwrap_or_else(|_| Err(NodeError::Timeout(format!("id: no answer within {PROBE_DEADLINE:?}"))));
            let answer = match answer {
                Ok(id) => {
                    self.health.set_latency(asked_at.elapsed());
                    self.check_identity(id).await
                }
                Err(error) => Err(error),
            };
            failures = if answer.is_ok() { 0 } else { failures + 1 };
            self.health.record(answer, failures);
            self.health.set_node_warning(self.node.warning().unwrap_or_default());
            let is_settled = self.health.is_up() && failures == 0;
            let interval = if is_settled { INTERVAL_UP } else { INTERVAL_DOWN.mul_f64(0.5 + rand::random::<f64>()) };
            let pause = async {
                tokio::select! {
                    () = tokio::time::sleep(interval) => {}
                    _ = disk_changes.changed() => {}
                    () = self.health.probe_requested(), if is_settled => {}
                }
            };
            if shutdown.race(pause).await.is_none() {
                return;
            }
        }
    }

    fn is_read_only(&self, disk_failure: &str) -> bool {
        match self.disks.failure() {
            Some(failure) => failure.fault == Fault::ReadOnly,
            None => disk_failure.to_lowercase().contains("read-only"),
        }
    }

    /// The disk of Kubo is judged by Kubo's errors.
    async fn disk_failure(&self) -> Option<String> {
        let state = self.health.current();
        if let Some(failure) = self.disks.failure() {
            return Some(failure.to_string());
        }
        if self.node.name() == "embedded" || !state.suspects_disk {
            return None;
        }
        match tokio::time::timeout(PROBE_DEADLINE, self.node.put_blocks(random_blocks(1))).await {
            Ok(Err(error)) if blames_disk(&error) => {
                // The error names the block, which differs each time.
                let cause = error.to_string().rsplit(": ").next().unwrap_or_default().to_owned();
                Some(format!("the disk of Kubo has failed: {cause}"))
            }
            Ok(Ok(_) | Err(_)) => None,
            Err(_) => state.disk_failure,
        }
    }

    /// Handles a change of the node's identity. This happens before the node counts as up, because the recorded owners
    /// of pins are valid only for the previous node.
    async fn check_identity(&self, id: NodeId) -> Result<NodeId, NodeError> {
        match self.identity.check(&id).await {
            Ok(()) => Ok(id),
            Err(error) => Err(NodeError::Other(format!("cannot record the identity of the IPFS node: {error}"))),
        }
    }
}
