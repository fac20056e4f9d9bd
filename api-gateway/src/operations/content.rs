//! Reads content from the IPFS nodes of the cluster.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use parking_lot::Mutex;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::rpc::channel::{call, traced};
use pinfold_common::{Cid, Code, Error, PeerId, Result};
use pinfold_proto::connector::FindProvidersCall;
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::Providers;
use pinfold_transfer::Awaited;

use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::RESOLVE_DEADLINE;
use crate::cluster::fanout;

/// Time for which one gRPC request waits for a block that is on its way. Clients give up after a minute.
const ARRIVAL_TIME: Duration = Duration::from_secs(30);

/// Reads blocks from all peers of the cluster.
#[derive(Clone)]
pub struct ClusterBlocks {
    operations: Operations,
    user: User,
    /// The peer that had the previous blocks. It probably has the next ones too, so it is asked first.
    holder: Arc<Mutex<PeerId>>,
    /// The first block that was read. All others lie below it.
    root: Arc<OnceLock<Option<Cid>>>,
    memory: ReaderMemory,
}

impl ClusterBlocks {
    /// The same source for the blocks of another DAG.
    pub(super) fn below(&self, root: Cid) -> ClusterBlocks {
        ClusterBlocks { root: Arc::new(OnceLock::from(Some(root))), ..self.clone() }
    }
}

impl BlockSource for ClusterBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        if let Some(empty) = cids.first().and_then(Verified::empty) {
            return Ok(vec![empty]);
        }
        let first_peer = *self.holder.lock();
        let root = *self.root.get_or_init(|| cids.first().copied());
        let mut found = self.operations.find_blocks(&self.user, cids, first_peer, root).await?;
        let mut blocks = Vec::new();
        while let Some(next) = found.next().await {
            match next {
                Ok((peer, block)) => {
                    *self.holder.lock() = peer;
                    let cid = *block.cid();
                    blocks.push(Verified::unchanged(cid, self.memory.hold(block.into_data())));
                }
                Err(error) if blocks.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(blocks)
    }

    fn memory(&self) -> ReaderMemory {
        self.memory.clone()
    }
}

impl Operations {
    /// Streams blocks from one peer that has at least the first of them. The stream may end before the last block. To
    /// get the remaining blocks, call this function again. `first_peer` is the peer to ask before all others, by
    /// default the gateway's own. Tenants do not learn which peer has the blocks.
    pub async fn read_blocks(
        &self,
        user: &User,
        cids: Vec<Cid>,
        first_peer: Option<PeerId>,
        root: Option<Cid>,
    ) -> Result<BoxStream<'static, Result<(Option<PeerId>, Verified)>>> {
        let is_tenant = user.require_own(Permission::Read)?.tenant().is_some();
        let find = || self.find_blocks(user, cids.clone(), first_peer.unwrap_or(self.cluster.own), root);
        let found = match root {
            Some(root) => self.cluster.arrivals.read(&self.awaited(user, root, ARRIVAL_TIME), find).await?,
            None => find().await?,
        };
        Ok(found.map_ok(move |(peer, block)| ((!is_tenant).then_some(peer), block)).boxed())
    }

    pub(super) fn awaited(&self, user: &User, root: Cid, max_time: Duration) -> Awaited {
        Awaited { root, viewer: user.viewer(), min_index: self.cluster.min_index(), max_time }
    }

    /// If no peer has the first block, the error says whether it is known to exist.
    async fn find_blocks(
        &self,
        user: &User,
        cids: Vec<Cid>,
        first_peer: PeerId,
        root: Option<Cid>,
    ) -> Result<BoxStream<'static, Result<(PeerId, Verified)>>> {
        let first = cids.first().copied();
        let found = fanout::read_blocks(&self.cluster, cids, first_peer, root).await;
        let (absent, cid) = match (found, first) {
            (Err(error), Some(cid)) if error.code == Code::NotFound => (error, cid),
            (found, _) => return found,
        };
        let need = match root.filter(|root| *root != cid) {
            Some(root) => format!("is a part of {root}"),
            None if self.get(user, &cid, Consistency::Local).await.is_ok_and(|reply| reply.pin.is_some()) => {
                "is pinned".to_owned()
            }
            None => return Err(absent),
        };
        Err(Error::not_found(format!("{absent} now, although it {need}")))
    }

    /// Asks delegated routers and the DHT who provides a CID.
    /// If `discreet` is set, a node that is not public keeps the CIDs of pins away from the DHT.
    pub async fn find_providers(&self, user: &User, cid: &Cid, discreet: bool) -> Result<Providers> {
        user.require(Permission::Read)?;
        if self.is_secret(cid).await? {
            return Err(Error::rejected("this CID is private, so no router is asked for it"));
        }
        let request = traced(FindProvidersCall { cid: cid.to_bytes(), discreet });
        call("find providers", RESOLVE_DEADLINE, self.cluster.node().find_providers(request)).await
    }

    /// Returns a source of blocks from all peers, for reading files and directories. A block counts towards `memory`
    /// while it is in use.
    pub fn blocks(&self, user: &User, memory: ReaderMemory) -> Result<ClusterBlocks> {
        user.require_own(Permission::Read)?;
        let holder = Arc::new(Mutex::new(self.cluster.own));
        Ok(ClusterBlocks { operations: self.clone(), user: user.clone(), holder, root: Arc::default(), memory })
    }
}
