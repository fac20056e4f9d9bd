//! The blocks of a Kubo node, as one walk through a DAG uses them. Kubo does not hash the blocks that it reads from its
//! disk, so the connector does.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use ipfs_network::exchange::Want;
use ipfs_node::dag::LocalBlocks;
use ipfs_unixfs::{MAX_BLOCK_BYTES, Verified, links};
use pinfold_common::Cid;
use pinfold_common::ids::parse_cid;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::rpc::Call;
use super::stored::{Stored, read};
use super::{Shared, replace};
use crate::node::{NodeError, Result};

/// Number of calls that one walk or upload sends to Kubo in parallel.
pub const PARALLEL_CALLS: usize = 8;
/// Number of blocks that one walk fetches in parallel.
const PARALLEL_FETCHES: usize = 16;
/// Maximum size of a block in a walk. Kubo can store blocks that are too large for the IPFS network.
const MAX_LOCAL_BYTES: usize = 16 * MAX_BLOCK_BYTES;
/// Timeout for fetching one block from the other peers.
const PEER_DEADLINE: Duration = Duration::from_secs(60);
/// Time for which Kubo looks for a missing block on the IPFS network.
const NETWORK_DEADLINE: &str = "5s";

pub struct KuboBlocks<'a> {
    shared: &'a Shared,
    calls: Semaphore,
    fetches: Semaphore,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RefLine {
    r#ref: String,
    #[serde(default)]
    err: String,
}

impl KuboBlocks<'_> {
    pub fn new(shared: &Shared) -> KuboBlocks<'_> {
        KuboBlocks { shared, calls: Semaphore::new(PARALLEL_CALLS), fetches: Semaphore::new(PARALLEL_FETCHES) }
    }

    /// Lets Kubo fetch a block from the IPFS network. If Kubo has a damaged copy, it returns that one instead.
    async fn fetch_from_network(&self, cid: Cid) -> Option<Bytes> {
        let call = Call::new("block/get").arg(cid).option("timeout", NETWORK_DEADLINE);
        let data = self.shared.rpc.ask_bytes(call, MAX_BLOCK_BYTES, self.shared.config.request_timeout).await.ok()?;
        Verified::check(cid, data).ok().map(Verified::into_data)
    }

    /// Asks Kubo for the links of a block that the connector cannot decode.
    async fn links_from_kubo(&self, cid: &Cid) -> Result<Vec<Cid>> {
        let mut lines = self.shared.rpc.open(Call::new("refs").arg(cid).option("offline", true)).await?;
        let mut found = Vec::new();
        while let Some(line) = lines.next::<RefLine>().await? {
            if !line.err.is_empty() {
                return Err(NodeError::Damaged(format!("links of block {cid}: {}", line.err)));
            }
            let link = parse_cid(&line.r#ref);
            found.push(link.map_err(|error| NodeError::Other(format!("ipfs response (refs): {error}")))?);
        }
        Ok(found)
    }
}

#[async_trait]
impl LocalBlocks for KuboBlocks<'_> {
    async fn read(&self, cid: &Cid) -> Result<Option<Bytes>> {
        // This never fails, because the semaphore is never closed.
        let _permit = self.calls.acquire().await;
        Ok(match read(self.shared, cid, MAX_LOCAL_BYTES).await? {
            Stored::Intact(data) => Some(data),
            Stored::Damaged | Stored::Missing => None,
        })
    }

    async fn fetch(&self, want: Want) -> Result<Bytes> {
        let _permit = self.fetches.acquire().await;
        let data = match self.shared.peers.fetch(want, PEER_DEADLINE).await {
            Ok(block) => block.into_data(),
            Err(error) => return self.fetch_from_network(want.cid).await.ok_or(error),
        };
        replace::store(self.shared, want.cid, data.clone()).await?;
        Ok(data)
    }

    async fn links(&self, cid: &Cid, data: &Bytes) -> Result<Vec<Cid>> {
        if let Ok(found) = links(cid, data) {
            return Ok(found);
        }
        let _permit = self.calls.acquire().await;
        let deadline = self.shared.config.request_timeout;
        let late = |_| NodeError::Timeout(format!("ipfs node: refs {cid}: no answer within {deadline:?}"));
        timeout(deadline, self.links_from_kubo(cid)).await.map_err(late)?
    }

    fn scratch(&self) -> &Path {
        &self.shared.config.scratch
    }
}
