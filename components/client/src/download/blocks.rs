//! Reads content through the API of a peer. Every block is verified, so the peer need not be trusted.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ipfs_unixfs::content::{self, BlockSource, ReadError, Resolved};
use ipfs_unixfs::{Entity, Verified};
use pinfold_base::calls::{call, explain_call};
use pinfold_base::{Cid, Code, Error, Result};
use pinfold_proto::api;
use pinfold_proto::phrases::ON_ITS_WAY;
use tokio::sync::watch;

use super::path::ContentPath;
use crate::connection::Client;
use crate::failure::{Failure, Outcome};

const WHAT: &str = "read content";
/// Timeout for one block. The contacted peer may have to ask all other peers for the block.
const BLOCK_DEADLINE: Duration = Duration::from_secs(60);

/// Reads blocks from the IPFS nodes of the cluster.
#[derive(Clone)]
pub struct ClusterBlocks {
    client: Client,
    /// ID of the peer that had the previous blocks. This peer probably has the next blocks, too.
    holder: Arc<watch::Sender<Vec<u8>>>,
    /// The first block that was read. All others lie below it.
    root: Arc<OnceLock<Vec<u8>>>,
}

impl ClusterBlocks {
    pub fn new(client: &Client) -> ClusterBlocks {
        ClusterBlocks { client: client.clone(), holder: Arc::new(watch::Sender::new(Vec::new())), root: Arc::default() }
    }
}

impl BlockSource for ClusterBlocks {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let first_peer = self.holder.borrow().clone();
        let root = self.root.get_or_init(|| cids.first().map(Cid::to_bytes).unwrap_or_default()).clone();
        let request = api::ReadBlocksRequest { cids: cids.iter().map(Cid::to_bytes).collect(), first_peer, root };
        let mut replies = loop {
            match call(WHAT, BLOCK_DEADLINE, self.client.content().read_blocks(request.clone())).await {
                // The peer has waited already.
                Err(error) if error.message.ends_with(ON_ITS_WAY) => {}
                replies => break replies?,
            }
        };
        let mut blocks = Vec::new();
        for cid in cids {
            let block = match tokio::time::timeout(BLOCK_DEADLINE, replies.message()).await {
                Ok(Ok(Some(reply))) => {
                    self.holder.send_replace(reply.peer);
                    Verified::check(cid, reply.data).map_err(Error::from)
                }
                Ok(Ok(None)) => Err(Error::internal(format!("{WHAT}: the reply ends before block {cid}"))),
                Ok(Err(status)) => Err(explain_call(WHAT, status)),
                Err(_) => Err(Error::unavailable(format!("{WHAT}: no answer within {BLOCK_DEADLINE:?}"))),
            };
            match block {
                Ok(block) => blocks.push(block),
                Err(error) if blocks.is_empty() => return Err(error),
                Err(_) => return Ok(blocks),
            }
        }
        // A reply that is dropped before its end counts as cancelled, and HTTP/2 allows only so many of those.
        let _ = tokio::time::timeout(BLOCK_DEADLINE, replies.message()).await;
        Ok(blocks)
    }
}

/// Follows a path to a file or folder.
pub async fn resolve(blocks: &ClusterBlocks, path: &ContentPath) -> Outcome<(Resolved, Entity)> {
    let resolved = content::resolve(blocks, path.root, &path.segments).await.map_err(|error| explain(path, error))?;
    if !resolved.remainder.is_empty() {
        let why = format!("{path} leads to a value inside block {}, not to a file or folder", resolved.cid);
        return Err(Failure::local("reading the path", why));
    }
    let entity = content::load(blocks, &resolved.cid).await.map_err(|error| explain(path, error))?;
    Ok((resolved, entity))
}

/// Explains why content cannot be read, and what the user can do.
pub fn explain(path: &ContentPath, error: ReadError) -> Failure {
    let ReadError::Source(error) = error else { return Failure::Api(error.into()) };
    if error.code == Code::NotFound {
        return Failure::Api(Error::not_found(format!(
            "no peer has this content: {0}; to fetch it from the IPFS network, run `ctl pin add {1}`; if it is pinned, \
             `ctl pin verify {1}` shows what is missing",
            error.message, path.root
        )));
    }
    if error.code == Code::OutcomeUnknown { Failure::Broken(error) } else { Failure::Api(error) }
}
