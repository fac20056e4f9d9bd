//! Lists all pins with their status on all peers.
//!
//! Each peer streams its statuses in CID order, and the streams are merged as they arrive, so memory does not grow with
//! the pinset. After a peer has failed, all further items have a `cluster_error` entry for this peer. The list fails
//! if all peers have failed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::BoxStream;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_common::model::viewer::Viewer;
use pinfold_common::rpc::channel::explain_call;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::{RecoverAllCall, StatusAllCall};
use pinfold_proto::consensus::ListCall;
use pinfold_proto::{api, types};
use tokio::time::timeout;

use super::{Scope, error_entry, is_holder, item_of_info, item_of_pin, status_entry, storing, tracker_entry};
use crate::cluster::{Cluster, Directory, PEER_DEADLINE, pins_of};

/// Maximum number of items returned at once. A larger batch would delay its first item.
const MAX_BATCH: usize = 256;

/// Selects the pins to list.
#[derive(Clone, Debug)]
pub struct ListingRequest {
    pub scope: Scope,
    pub filter: Filter,
    /// List only pins after this CID; empty for all.
    pub after: Vec<u8>,
    /// Maximum number of pins; 0 for no limit.
    pub limit: u64,
}

/// A stream of items in CID order, in chunks.
type Chunks<T> = BoxStream<'static, Result<Vec<T>>>;

/// A stream with a buffer for its next items.
struct BufferedStream<T> {
    /// Further chunks of items. `None` after the stream has ended or failed.
    chunks: Option<Chunks<T>>,
    items: VecDeque<T>,
}

impl<T> BufferedStream<T> {
    fn new(chunks: Chunks<T>) -> BufferedStream<T> {
        BufferedStream { chunks: Some(chunks), items: VecDeque::new() }
    }

    /// Whether the next item is buffered, or the stream has ended.
    fn is_ready(&self) -> bool {
        !self.items.is_empty() || self.chunks.is_none()
    }

    /// Waits until the stream is ready.
    async fn fill(&mut self) -> Result<()> {
        while self.items.is_empty() {
            let Some(chunks) = &mut self.chunks else { return Ok(()) };
            match timeout(PEER_DEADLINE, chunks.next()).await {
                Ok(Some(Ok(items))) => self.items.extend(items),
                Ok(None) => self.chunks = None,
                Ok(Some(Err(error))) => {
                    self.chunks = None;
                    return Err(error);
                }
                Err(_) => {
                    self.chunks = None;
                    let seconds = PEER_DEADLINE.as_secs();
                    return Err(Error::outcome_unknown(format!("no reply within {seconds}s")));
                }
            }
        }
        Ok(())
    }
}

/// The statuses that one peer sends.
struct PeerStream {
    peer: PeerId,
    bytes: Vec<u8>,
    source: BufferedStream<types::PinInfo>,
    failure: Option<Error>,
}

impl PeerStream {
    /// The CID of the next item.
    fn next_cid(&self) -> Option<&[u8]> {
        self.source.items.front().map(|info| info.cid.as_slice())
    }
}

/// A running list request.
pub struct Listing {
    /// The pinset. Set only if the list includes the status `remote`, because the peers do not report this status.
    pinset: Option<BufferedStream<types::Pin>>,
    peers: Vec<PeerStream>,
    directory: Arc<Directory>,
    filter: Filter,
    /// Whose labels the items have. Tenants have lists of their own.
    viewer: Viewer,
    /// Number of items until the limit is reached.
    remaining: u64,
}

/// Lists the status of the selected pins.
pub async fn status_all(cluster: &Cluster, request: ListingRequest, viewer: Viewer) -> Listing {
    let min_index = cluster.min_index();
    let members = storing(&cluster.view(), cluster.own, request.scope);
    let peers = members.iter().map(|peer| {
        let call = StatusAllCall { after: request.after.clone(), limit: 0, filter: request.filter.0, min_index };
        let mut tracker = cluster.streams().tracker(peer);
        let open = async move { tracker.status_all(call).await };
        let chunks = chunks(open, |reply: pinfold_proto::connector::StatusAllReply| Ok(reply.infos));
        peer_stream(peer, chunks)
    });
    let peers = peers.collect();
    let pinset = request.filter.matches(TrackerStatus::Remote).then(|| {
        let call = ListCall { after: request.after.clone(), min_index, ..ListCall::default() };
        let mut pins = cluster.streams().pins();
        let open = async move { pins.list(call).await };
        BufferedStream::new(chunks(open, pins_of))
    });
    let remaining = if request.limit == 0 { u64::MAX } else { request.limit };
    Listing { pinset, peers, directory: cluster.directory().await, filter: request.filter, viewer, remaining }
}

/// Retries all failed attempts to pin or unpin content, and lists the pins concerned.
pub async fn recover_all(cluster: &Cluster, scope: Scope, viewer: Viewer) -> Listing {
    let members = storing(&cluster.view(), cluster.own, scope);
    let peers = members.iter().map(|peer| {
        let mut tracker = cluster.streams().tracker(peer);
        let open = async move { tracker.recover_all(RecoverAllCall {}).await };
        let chunks = chunks(open, |reply: pinfold_proto::connector::StatusAllReply| Ok(reply.infos));
        peer_stream(peer, chunks)
    });
    let peers = peers.collect();
    Listing {
        pinset: None,
        peers,
        directory: cluster.directory().await,
        filter: Filter::ALL,
        viewer,
        remaining: u64::MAX,
    }
}

fn peer_stream(peer: &PeerInfo, chunks: Chunks<types::PinInfo>) -> PeerStream {
    PeerStream {
        peer: peer.peer_id,
        bytes: peer.peer_id.to_bytes(),
        source: BufferedStream::new(chunks),
        failure: None,
    }
}

/// Opens a server stream on first use, and extracts the items from its messages.
fn chunks<R, T, O>(open: O, items: fn(R) -> Result<Vec<T>>) -> Chunks<T>
where
    R: Send + 'static,
    T: Send + 'static,
    O: Future<Output = Result<tonic::Response<tonic::Streaming<R>>, tonic::Status>> + Send + 'static,
{
    let opened = futures::stream::once(open).flat_map(move |opened| match opened {
        Ok(response) => response.into_inner().boxed(),
        Err(status) => futures::stream::once(async move { Err(status) }).boxed(),
    });
    opened.map(move |reply| reply.map_err(|status| explain_call("list pin statuses", status)).and_then(items)).boxed()
}

impl Listing {
    /// The stream ends after an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Vec<api::GlobalPinInfo>>> {
        futures::stream::unfold(self, async |mut listing| Some((listing.next().await?, listing))).boxed()
    }

    /// Waits for the next item, and returns it with all further items that are available. Returns `None` after the last
    /// item, and after an error.
    async fn next(&mut self) -> Option<Result<Vec<api::GlobalPinInfo>>> {
        let mut batch = Vec::new();
        while self.remaining > 0 {
            self.skip_unpinned();
            if !self.is_ready() {
                if !batch.is_empty() {
                    break;
                }
                if let Err(error) = self.fill().await {
                    self.remaining = 0;
                    return Some(Err(error));
                }
                // Start over, because the new statuses may also belong to CIDs that must be skipped.
                continue;
            }
            let Some(item) = self.next_item() else { break };
            if let Some(item) = item {
                self.remaining -= 1;
                batch.push(item);
                if batch.len() == MAX_BATCH {
                    break;
                }
            }
        }
        if batch.is_empty() { None } else { Some(Ok(batch)) }
    }

    fn is_ready(&self) -> bool {
        self.pinset.as_ref().is_none_or(BufferedStream::is_ready)
            && self.peers.iter().all(|peer| peer.source.is_ready())
    }

    async fn fill(&mut self) -> Result<()> {
        let pinset = async {
            match &mut self.pinset {
                Some(pinset) => pinset.fill().await,
                None => Ok(()),
            }
        };
        let peers = join_all(self.peers.iter_mut().map(|peer| async {
            if let Err(error) = peer.source.fill().await {
                peer.failure = Some(error);
            }
        }));
        let (pinset, _) = tokio::join!(pinset, peers);
        pinset?;
        match self.peers.iter().map(|peer| peer.failure.clone()).collect::<Option<Vec<Error>>>() {
            Some(failures) => failures.into_iter().next().map_or(Ok(()), Err),
            None => Ok(()),
        }
    }

    /// Drops the statuses of CIDs before the next pin, because these CIDs are no longer in the pinset.
    fn skip_unpinned(&mut self) {
        let Some(pin) = self.pinset.as_ref().and_then(|pinset| pinset.items.front()) else { return };
        for peer in &mut self.peers {
            while peer.next_cid().is_some_and(|cid| cid < pin.cid.as_slice()) {
                peer.source.items.pop_front();
            }
        }
    }

    /// Merges the entries of the next CID. All streams must be ready. Returns `None` at the end, and `Some(None)` if
    /// the filter excludes the CID.
    fn next_item(&mut self) -> Option<Option<api::GlobalPinInfo>> {
        match &mut self.pinset {
            Some(pinset) => {
                let pin = pinset.items.pop_front()?;
                Some(self.item_of(&pin))
            }
            None => {
                let cid = self.peers.iter().filter_map(PeerStream::next_cid).min()?.to_vec();
                Some(self.item_of_trackers(&cid))
            }
        }
    }

    /// Takes each peer's status of the next CID.
    fn answers(&mut self, cid: &[u8]) -> Vec<Option<types::PinInfo>> {
        let take =
            |peer: &mut PeerStream| if peer.next_cid() == Some(cid) { peer.source.items.pop_front() } else { None };
        self.peers.iter_mut().map(take).collect()
    }

    fn item_of(&mut self, pin: &types::Pin) -> Option<api::GlobalPinInfo> {
        let answers = self.answers(&pin.cid);
        let at = pin.timestamp.map(Timestamp::from).unwrap_or_default();
        let entries = self.peers.iter().zip(answers).filter_map(|(peer, answer)| match (answer, &peer.failure) {
            (Some(info), _) => {
                let is_selected = self.filter.matches(TrackerStatus::from_proto(info.status));
                is_selected.then(|| tracker_entry(&peer.peer, &info, &self.directory))
            }
            (None, Some(error)) => Some(error_entry(&peer.peer, &error.message, Timestamp::now(), &self.directory)),
            (None, None) => {
                let status = self.implied_status(pin, &peer.bytes)?;
                Some(status_entry(&peer.peer, status, at, &self.directory))
            }
        });
        let entries: Vec<api::PeerStatus> = entries.collect();
        // A peer that reports `cluster_error` itself gives a reason.
        let has_answer = entries.iter().any(|entry| {
            entry.status != TrackerStatus::ClusterError.to_proto() as i32 || entry.reason() != types::Reason::None
        });
        // With a filter, at least one peer must have reported a matching status. Errors alone do not match.
        if entries.is_empty() || self.filter != Filter::ALL && !has_answer {
            return None;
        }
        Some(item_of_pin(&*self.viewer.sees(pin)?, entries))
    }

    /// Derives the status of a pin on a peer that has not reported one. Returns `None` if the peer may have left out
    /// the pin because of the filter.
    fn implied_status(&self, pin: &types::Pin, peer: &[u8]) -> Option<TrackerStatus> {
        if !is_holder(pin, peer) {
            return Some(TrackerStatus::Remote);
        }
        if self.filter != Filter::ALL {
            return None;
        }
        match types::PinType::try_from(pin.r#type) {
            Ok(types::PinType::Meta) => Some(TrackerStatus::Sharded),
            // The peer has not applied this pin from the log yet.
            Ok(_) | Err(_) => Some(TrackerStatus::PinQueued),
        }
    }

    fn item_of_trackers(&mut self, cid: &[u8]) -> Option<api::GlobalPinInfo> {
        let answers = self.answers(cid);
        let best = answers.iter().flatten().max_by_key(|info| {
            let status = TrackerStatus::from_proto(info.status);
            !matches!(status, TrackerStatus::ClusterError | TrackerStatus::Undefined)
        });
        let best = best?.clone();
        let entries = self.peers.iter().zip(answers).filter_map(|(peer, answer)| match (answer, &peer.failure) {
            (Some(info), _) => Some(tracker_entry(&peer.peer, &info, &self.directory)),
            (None, Some(error)) => Some(error_entry(&peer.peer, &error.message, Timestamp::now(), &self.directory)),
            (None, None) => None,
        });
        Some(item_of_info(&best, &self.viewer, entries.collect()))
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use pinfold_common::security::identity::Identity;

    use super::*;

    fn info(cid: u8, status: TrackerStatus) -> types::PinInfo {
        types::PinInfo { cid: vec![cid], status: status.to_proto() as i32, ..types::PinInfo::default() }
    }

    fn pin(cid: u8, allocations: &[&PeerStream]) -> types::Pin {
        let allocations = allocations.iter().map(|peer| peer.bytes.clone()).collect();
        types::Pin { cid: vec![cid], r#type: types::PinType::Data as i32, allocations, ..types::Pin::default() }
    }

    fn peer(chunks: Vec<Result<Vec<types::PinInfo>>>) -> PeerStream {
        let peer = Identity::generate().peer_id;
        PeerStream {
            peer,
            bytes: peer.to_bytes(),
            source: BufferedStream::new(stream::iter(chunks).boxed()),
            failure: None,
        }
    }

    fn listing(pinset: Option<Vec<types::Pin>>, peers: Vec<PeerStream>, filter: Filter) -> Listing {
        let pinset =
            pinset.map(|pins| BufferedStream::new(stream::iter(pins.into_iter().map(|pin| Ok(vec![pin]))).boxed()));
        Listing { pinset, peers, directory: Arc::default(), filter, remaining: u64::MAX, viewer: Viewer::Anonymous }
    }

    /// Reads the whole list. Items are returned as CID and statuses in peer order.
    async fn read(mut listing: Listing) -> Result<Vec<(u8, Vec<&'static str>)>> {
        let mut items = Vec::new();
        while let Some(batch) = listing.next().await {
            items.extend(batch?.into_iter().map(|item| {
                let statuses = item.peers.iter().map(|peer| TrackerStatus::from_proto(peer.status).name()).collect();
                (item.cid[0], statuses)
            }));
        }
        Ok(items)
    }

    #[tokio::test]
    async fn streams_are_merged_by_cid_and_missing_statuses_follow_from_the_pinset() {
        use TrackerStatus::{Pinned, Pinning, UnpinError};
        let a = peer(vec![Ok(vec![info(1, Pinned)]), Ok(vec![]), Ok(vec![info(2, UnpinError), info(4, Pinning)])]);
        let b = peer(vec![Ok(vec![info(3, Pinned), info(4, Pinned)])]);
        let pins = vec![pin(1, &[&a]), pin(3, &[]), pin(4, &[]), pin(5, &[&b])];
        let items = read(listing(Some(pins), vec![a, b], Filter::ALL)).await.unwrap();
        assert_eq!(
            items,
            [
                (1, vec!["pinned", "remote"]),
                (3, vec!["pin_queued", "pinned"]),
                (4, vec!["pinning", "pinned"]),
                (5, vec!["remote", "pin_queued"]),
            ]
        );
    }

    /// A peer can report a CID that is being unpinned in one message, and the next pin in a later one.
    #[tokio::test]
    async fn a_cid_that_is_being_unpinned_does_not_hide_the_status_of_the_next_pin() {
        use TrackerStatus::{Pinned, UnpinQueued};
        let a = peer(vec![Ok(vec![info(1, UnpinQueued)]), Ok(vec![info(2, UnpinQueued)]), Ok(vec![info(3, Pinned)])]);
        let items = read(listing(Some(vec![pin(3, &[])]), vec![a], Filter::ALL)).await.unwrap();
        assert_eq!(items, [(3, vec!["pinned"])]);
    }

    #[tokio::test]
    async fn a_filter_selects_entries_and_drops_items_without_any() {
        use TrackerStatus::{PinError, Pinned};
        let streams = || {
            let a = peer(vec![Ok(vec![info(1, PinError), info(7, TrackerStatus::UnpinError)])]);
            (a, peer(vec![Ok(vec![info(1, Pinned), info(2, Pinned)])]))
        };
        let (a, b) = streams();
        // The trackers have already applied the filter.
        let items = read(listing(None, vec![a, b], Filter(14 | 16))).await.unwrap();
        assert_eq!(items, [(1, vec!["pin_error", "pinned"]), (2, vec!["pinned"]), (7, vec!["unpin_error"])]);
        let (a, b) = streams();
        let pins = vec![pin(1, &[&a, &b]), pin(2, &[&b])];
        let items = read(listing(Some(pins), vec![a, b], Filter(16 | 256))).await.unwrap();
        assert_eq!(items, [(1, vec!["pinned"]), (2, vec!["remote", "pinned"])]);
    }

    #[tokio::test]
    async fn a_failed_peer_has_error_entries_and_the_list_fails_if_all_peers_fail() {
        use TrackerStatus::Pinned;
        let broken = || Err(Error::unavailable("gone"));
        let a = peer(vec![Ok(vec![info(1, Pinned)]), broken()]);
        let b = peer(vec![Ok(vec![info(1, Pinned)]), Ok(vec![info(2, Pinned)])]);
        let items = read(listing(None, vec![a, b], Filter::ALL)).await.unwrap();
        assert_eq!(items, [(1, vec!["pinned", "pinned"]), (2, vec!["cluster_error", "pinned"])]);
        let pins = vec![pin(1, &[])];
        let error = read(listing(Some(pins), vec![peer(vec![broken()]), peer(vec![broken()])], Filter::ALL)).await;
        assert_eq!(error.unwrap_err().message, "gone");
        assert_eq!(read(listing(None, vec![peer(vec![])], Filter::ALL)).await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_list_ends_at_its_limit() {
        let a = peer(vec![Ok((0..100).map(|cid| info(cid, TrackerStatus::Pinned)).collect())]);
        let mut listing = listing(None, vec![a], Filter::ALL);
        listing.remaining = 7;
        assert_eq!(read(listing).await.unwrap().len(), 7);
    }
}
