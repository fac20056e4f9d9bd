//! Reads blocks from the IPFS nodes of the members.

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use ipfs_unixfs::Verified;
use pinfold_common::model::phrases::OUT_OF_REACH;
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_transfer::{Purpose, Shortfall, Wanted};

use crate::cluster::Cluster;

/// A block, and the peer that has it.
pub type FoundBlock = (PeerId, Verified);

/// Streams blocks, and fails unless a peer has the first of them. Asks `first_peer` before all others. The stream may
/// end before the last block. To get the remaining blocks, call this function again. `root` is a DAG that contains the
/// blocks.
pub async fn read_blocks(
    cluster: &Cluster,
    cids: Vec<Cid>,
    first_peer: PeerId,
    root: Option<Cid>,
) -> Result<BoxStream<'static, Result<FoundBlock>>> {
    let Some(cid) = cids.first().copied() else { return Err(Error::invalid("cids: at least one is required")) };
    let wanted = Wanted { cids, root, first_peer: Some(first_peer), purpose: Purpose::Read };
    let mut blocks = cluster.transfers.fetch(wanted).in_order().boxed();
    let first = blocks.next().await.transpose().map_err(|shortfall| missing(&cid, &shortfall))?;
    let rest = blocks.filter_map(|found| std::future::ready(found.ok()));
    Ok(stream::iter(first).chain(rest).map(Ok).boxed())
}

fn missing(cid: &Cid, shortfall: &Shortfall) -> Error {
    if shortfall.failures.is_empty() {
        return Error::not_found(format!("no peer has block {cid}"));
    }
    let failures = shortfall.failures.join("; ");
    Error::unavailable(format!("block {cid}: {OUT_OF_REACH}: {failures}"))
}
