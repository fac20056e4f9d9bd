//! Reads blocks from the IPFS nodes of the members. First asks one node for all blocks. If that node does not have the
//! first block, asks the other nodes for this block, a few at a time.

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_common::channel::{call, explain_call};
use pinfold_common::peerset::{PeerInfo, PeerState};
use pinfold_common::{Cid, Error, PeerId, Result};
use pinfold_proto::connector::blocks_client::BlocksClient;
use pinfold_proto::connector::{BlockReply, GetBlocks};
use tonic::Streaming;
use tonic::transport::Channel;

use super::{Scope, members};
use crate::cluster::Cluster;

const WHAT: &str = "read blocks";
/// Timeout for one block, which the peer only has to read from its disk.
const BLOCK_DEADLINE: Duration = Duration::from_secs(10);
/// Number of peers that are asked in parallel.
const PARALLEL_REQUESTS: usize = 3;

/// A block, and the peer that has it.
pub type FoundBlock = (PeerId, Verified);

/// Streams blocks from one peer that has at least the first of them. Asks `first_peer` before all others. The stream
/// may end before the last block. To get the remaining blocks, call this function again. `root` is a DAG that contains
/// the blocks.
pub async fn read_blocks(
    cluster: &Cluster,
    cids: Vec<Cid>,
    first_peer: PeerId,
    root: Option<Cid>,
) -> Result<BoxStream<'static, Result<FoundBlock>>> {
    let Some(wanted) = cids.first().copied() else { return Err(Error::invalid("cids: at least one is required")) };
    let peers = in_order(members(&cluster.view(), cluster.own, Scope::AllPeers), first_peer);
    let (first, others) = peers.split_at(peers.len().min(1));
    let mut failures = Vec::new();
    for (group, cids) in [(first, cids), (others, vec![wanted])] {
        let requests = group.iter().map(|peer| ask(cluster.streams().blocks(peer), peer, cids.clone(), root));
        let mut answers = stream::iter(requests.collect::<Vec<_>>()).buffer_unordered(PARALLEL_REQUESTS);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(blocks)) => return Ok(blocks),
                Ok(None) => {}
                Err(error) => failures.push(error.message),
            }
        }
    }
    if failures.is_empty() {
        return Err(Error::not_found(format!("no peer has block {wanted}")));
    }
    let message = format!("block {wanted}: not found, but some peers could not be asked: {}", failures.join("; "));
    Err(Error::unavailable(message))
}

/// Returns the peers in the order in which they are asked. Peers that recently failed to respond come last, because
/// each peer that is still down delays the search.
fn in_order(mut peers: Vec<PeerInfo>, first_peer: PeerId) -> Vec<PeerInfo> {
    peers.retain(|peer| peer.state != PeerState::Removed);
    peers.sort_by_key(|peer| (peer.peer_id != first_peer, peer.state == PeerState::Away));
    peers
}

/// Returns `None` if the peer does not have the first block.
async fn ask(
    mut client: BlocksClient<Channel>,
    peer: &PeerInfo,
    cids: Vec<Cid>,
    root: Option<Cid>,
) -> Result<Option<BoxStream<'static, Result<FoundBlock>>>> {
    let peer_id = peer.peer_id;
    let name = peer.name.clone();
    let root = root.map(|root| root.to_bytes()).unwrap_or_default();
    let request =
        stream::iter([GetBlocks { cids: cids.iter().map(Cid::to_bytes).collect(), root, for_stranger: false }]);
    let asked = async {
        let mut replies = call(WHAT, BLOCK_DEADLINE, client.get(request)).await?;
        let first = next(&mut replies, cids[0]).await?;
        Ok::<_, Error>(first.map(|first| (first, replies)))
    };
    let Some((first, replies)) = asked.await.map_err(|error| error.context(name))? else { return Ok(None) };
    // If a later block is missing or damaged, end the stream. The client then asks for this block again, and gets it
    // from another peer.
    let rest = stream::unfold((replies, cids.into_iter().skip(1)), |(mut replies, mut cids)| async move {
        let block = next(&mut replies, cids.next()?).await.ok()??;
        Some((Ok::<_, Error>(block), (replies, cids)))
    });
    let blocks = stream::iter([Ok(first)]).chain(rest);
    Ok(Some(blocks.map_ok(move |block| (peer_id, block)).boxed()))
}

/// Receives and verifies a block. Returns `None` if the peer does not have it.
async fn next(replies: &mut Streaming<BlockReply>, cid: Cid) -> Result<Option<Verified>> {
    let reply = tokio::time::timeout(BLOCK_DEADLINE, replies.message()).await;
    let reply = reply.map_err(|_| Error::unavailable(format!("{WHAT}: no answer within {BLOCK_DEADLINE:?}")))?;
    match reply.map_err(|status| explain_call(WHAT, status))? {
        Some(BlockReply { found: true, data, .. }) => Ok(Some(Verified::check(cid, data)?)),
        Some(_) | None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types;

    use super::*;

    #[test]
    fn failed_peers_are_asked_after_all_others() {
        use PeerState::{Away, Draining, Healthy, Removed};
        let peer = |state: PeerState| {
            let state = types::peer::State::from(state).into();
            let peer = types::Peer { peer_id: PeerId::random().to_bytes(), state, ..types::Peer::default() };
            PeerInfo::try_from(peer).unwrap()
        };
        let peers = [Away, Healthy, Removed, Draining].map(peer).to_vec();
        let states = |first: usize| {
            let ordered = in_order(peers.clone(), peers[first].peer_id);
            ordered.into_iter().map(|peer| peer.state).collect::<Vec<_>>()
        };
        assert_eq!(states(3), [Draining, Healthy, Away]);
        assert_eq!(states(0), [Away, Healthy, Draining]);
    }
}
