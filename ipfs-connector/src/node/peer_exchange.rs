//! Fetches blocks from the connectors of other peers. The first request goes to the peer that had the previous block of
//! the same DAG. If that peer does not have the block, all other peers are asked, a few at a time.

use std::collections::HashMap;
use std::future::ready;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use ipfs_network::exchange::{BlockExchange, Want};
use ipfs_network::{FetchError, Result};
use ipfs_node::Reader;
use ipfs_unixfs::Verified;
use parking_lot::Mutex;
use pinfold_common::channel::{Channels, MAX_MESSAGE_BYTES};
use pinfold_common::peerset::{PeerState, PeersHandle};
use pinfold_common::tls::ServiceKind;
use pinfold_common::{Cid, PeerId};
use pinfold_proto::connector::GetBlocks;
use pinfold_proto::connector::blocks_client::BlocksClient;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

/// Timeout for one block from one peer. The peer only has to read its disk.
const BLOCK_DEADLINE: Duration = Duration::from_secs(10);
/// Number of peers that are asked in parallel for a block.
const PARALLEL_REQUESTS: usize = 3;
/// Time for which a peer is skipped after it failed to respond.
const SKIP_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// Time for which a peer that has sent blocks of a DAG counts as busy, and not as down, if it fails.
const HOLDER_PATIENCE: Duration = Duration::from_secs(60);
/// Maximum number of entries in `holders`. When the limit is reached, all entries are deleted.
const MAX_HOLDERS: usize = 1024;
/// Maximum number of CIDs in one message.
pub const MAX_CIDS: usize = 256;

/// Fetches blocks from all other members of the peerset.
pub struct PeerExchange {
    channels: Channels,
    peers: PeersHandle,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// Maps the root of a DAG to the peer that last had a block of this DAG, and to the time of that block.
    holders: HashMap<Cid, (PeerId, Instant)>,
    /// The last failure of each peer.
    failures: HashMap<PeerId, (Instant, FetchError)>,
}

impl PeerExchange {
    pub fn new(channels: Channels, peers: PeersHandle) -> PeerExchange {
        PeerExchange { channels, peers, history: Mutex::default() }
    }

    /// IDs and addresses of all other peers, starting with the known holder of this DAG.
    fn others(&self, root: &Cid) -> Vec<(PeerId, String)> {
        let view = self.peers.current();
        let own = self.channels.own();
        let holder = self.history.lock().holders.get(root).map(|(peer, _)| *peer);
        let mut others: Vec<_> = view
            .peerset
            .peers
            .iter()
            .filter(|peer| match peer.state {
                // Also ask peers that have failed (`Away`). They may have returned, and an attempt costs little.
                PeerState::Healthy | PeerState::Draining | PeerState::Away => peer.peer_id != own,
                PeerState::Removed => false,
            })
            .map(|peer| (peer.peer_id, peer.addresses.connector.clone()))
            .filter(|(_, address)| !address.is_empty())
            .collect();
        others.sort_by_key(|(peer, _)| Some(*peer) != holder);
        others
    }

    /// Returns the error of a peer that has just failed, and is therefore not asked.
    fn recent_failure(&self, peer: &PeerId) -> Option<FetchError> {
        let history = self.history.lock();
        history.failures.get(peer).filter(|(at, _)| at.elapsed() < SKIP_AFTER_FAILURE).map(|(_, error)| error.clone())
    }

    /// Turns a failure into `Busy` if the peer is worth waiting for: it is slow but has not failed for good, or it has
    /// just sent blocks of this DAG.
    fn judge(&self, peer: PeerId, root: &Cid, error: FetchError) -> FetchError {
        let is_live = self.peers.current().peerset.get(&peer).is_some_and(|row| row.state != PeerState::Away);
        let holder = self.history.lock().holders.get(root).copied();
        let has_sent = holder.is_some_and(|(holder, at)| holder == peer && at.elapsed() < HOLDER_PATIENCE);
        let is_busy = is_live && (has_sent || matches!(error, FetchError::Timeout(_)));
        if is_busy { FetchError::Busy(error.to_string()) } else { error }
    }

    fn remember(&self, root: Cid, peer: PeerId) {
        let mut history = self.history.lock();
        if history.holders.len() >= MAX_HOLDERS && !history.holders.contains_key(&root) {
            history.holders.clear();
        }
        history.holders.insert(root, (peer, Instant::now()));
    }

    async fn ask(&self, peer: PeerId, address: String, want: Want, reader: Reader) -> Result<Option<Verified>> {
        if let Some(error) = self.recent_failure(&peer) {
            return Err(self.judge(peer, &want.root, error));
        }
        // The request runs to its end even if another peer is faster. HTTP/2 closes a connection on which too many
        // requests are cancelled.
        let channel = self.channels.to(ServiceKind::Connector, &peer, &address);
        let answer = match tokio::spawn(timeout(BLOCK_DEADLINE, request(channel, want, reader))).await {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(status))) => Err(FetchError::Down(format!("{peer}: {}", status.message()))),
            Ok(Err(_)) => Err(FetchError::Timeout(format!("{peer}: no answer within {BLOCK_DEADLINE:?}"))),
            Err(error) => Err(FetchError::Other(format!("{peer}: {error}"))),
        };
        let answer = answer.map_err(|error| {
            self.history.lock().failures.insert(peer, (Instant::now(), error.clone()));
            self.judge(peer, &want.root, error)
        })?;
        let Some(data) = answer else { return Ok(None) };
        let block = Verified::check(want.cid, data).map_err(|error| {
            // Wrong data means that the peer has a fault, possibly on its disk.
            tracing::error!(%peer, %error, "received an invalid block from another peer");
            FetchError::Refused(format!("{peer}: {error}"))
        })?;
        self.remember(want.root, peer);
        Ok(Some(block))
    }
}

fn client(channel: Channel) -> BlocksClient<Channel> {
    BlocksClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Streams the blocks that a peer has. Ends at the first problem; single requests then find out what it is.
fn request_many(channel: Channel, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Verified> {
    let call = |cids: &[Cid]| GetBlocks {
        cids: cids.iter().map(Cid::to_bytes).collect(),
        root: root.to_bytes(),
        for_stranger: false,
    };
    let calls: Vec<GetBlocks> = cids.chunks(MAX_CIDS).map(call).collect();
    let opening = async move {
        timeout(BLOCK_DEADLINE, client(channel).get(stream::iter(calls)))
            .await
            .ok()?
            .ok()
            .map(tonic::Response::into_inner)
    };
    let replies = stream::once(opening)
        .filter_map(ready)
        .flat_map(|replies| tokio_stream::StreamExt::timeout(replies, BLOCK_DEADLINE));
    let replies = replies.map(|reply| reply.ok()?.ok()).take_while(|reply| ready(reply.is_some())).filter_map(ready);
    // The replies come first, so that their end is read. Otherwise, the request would count as cancelled.
    let found = replies.zip(stream::iter(cids).chain(stream::iter([root]))).filter(|(reply, _)| ready(reply.found));
    found.filter_map(|(reply, cid)| ready(Verified::check(cid, reply.data).ok())).boxed()
}

async fn request(channel: Channel, want: Want, reader: Reader) -> Result<Option<Bytes>, tonic::Status> {
    let cids = vec![want.cid.to_bytes()];
    let root = want.root.to_bytes();
    let wanted = stream::iter([GetBlocks { cids, root, for_stranger: reader == Reader::Stranger }]);
    let mut answers = client(channel).get(wanted).await?.into_inner();
    let answer = answers.message().await?;
    // Read the end of the stream, because dropping it earlier would cancel the request.
    answers.message().await?;
    Ok(answer.filter(|answer| answer.found).map(|answer| answer.data))
}

#[async_trait]
impl BlockExchange for PeerExchange {
    fn name(&self) -> &'static str {
        "other peers"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        self.ask_all(want, Reader::Member).await
    }

    async fn fetch_for_stranger(&self, want: Want) -> Result<Option<Verified>> {
        self.ask_all(want, Reader::Stranger).await
    }

    /// Asks the peer that had the previous block of the DAG. If there is none yet, single requests find one.
    fn fetch_many(&self, root: Cid, cids: Vec<Cid>) -> BoxStream<'static, Verified> {
        let holder = self.history.lock().holders.get(&root).map(|(peer, _)| *peer);
        let holder = self
            .others(&root)
            .into_iter()
            .next()
            .filter(|(peer, _)| Some(*peer) == holder && self.recent_failure(peer).is_none());
        let Some((peer, address)) = holder else { return stream::empty().boxed() };
        self.remember(root, peer);
        request_many(self.channels.to(ServiceKind::Connector, &peer, &address), root, cids)
    }
}

impl PeerExchange {
    async fn ask_all(&self, want: Want, reader: Reader) -> Result<Option<Verified>> {
        let others = self.others(&want.root);
        let mut last_error = None;
        let has_holder = self.history.lock().holders.contains_key(&want.root);
        let (first, rest) = others.split_at(if has_holder { others.len().min(1) } else { 0 });
        let groups = [first, rest].into_iter().filter(|group| !group.is_empty());
        for group in groups {
            let requests = stream::iter(group.to_vec()).map(|(peer, address)| self.ask(peer, address, want, reader));
            let mut answers = requests.buffer_unordered(PARALLEL_REQUESTS);
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok(Some(block)) => return Ok(Some(block)),
                    Ok(None) => {}
                    Err(_) if matches!(last_error, Some(FetchError::Busy(_))) => {}
                    Err(error) => last_error = Some(error),
                }
            }
        }
        last_error.map_or(Ok(None), Err)
    }
}
