//! Follows the status of the pins on each peer, through the trackers of all members.

use std::collections::HashSet;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::model::peerset::View;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{FollowStatusCall, FollowStatusReply, StatusCursor};
use pinfold_proto::ids::PeerBytes;
use tokio::time::timeout;

use super::BACKOFF;
use super::OPEN_DEADLINE;
use crate::index::FollowedServices;
use crate::index::store::{Contact, Range, Store, Update};

/// If writing a message to the index takes longer than this, the peer's statuses count as incomplete until it is done.
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// Follows all members until the caller drops this future.
pub async fn follow(store: &Store, services: &FollowedServices) {
    // Wait for the pinset, because writing a status is faster if the index already contains the pin.
    store.wait_for_pinset().await;
    let mut views = services.peers.subscribe();
    let mut followed: HashSet<PeerId> = HashSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let view = views.borrow_and_update().clone();
        let members = view.peerset.peers.iter().map(|peer| peer.peer_id);
        // Until consensus-svc has responded for the first time, the list of members may be empty. An empty list does
        // not mean that all peers have left.
        let former = store.known_peers().into_iter().filter(|_| !view.peerset.peers.is_empty());
        for peer in members.chain(former.filter_map(|peer| peer_from_bytes(&peer).ok())) {
            if followed.insert(peer) {
                running.push(follow_peer(store, services, peer));
            }
        }
        tokio::select! {
            changed = views.changed() => if changed.is_err() {
                // The service is stopping, so wait until this future is dropped.
                pending::<()>().await;
            },
            Some(peer) = running.next(), if !running.is_empty() => {
                followed.remove(&peer);
            }
        }
    }
}

/// Follows a peer until it leaves the cluster, and then removes its statuses.
async fn follow_peer(store: &Store, services: &FollowedServices, peer: PeerId) -> PeerId {
    let bytes = PeerBytes::from(peer);
    let mut backoff = BACKOFF;
    loop {
        let Some(address) = connector_address(services, &services.peers.current(), &peer) else {
            if store.update(Update::PeerLeft { peer: bytes }).await.is_err() {
                // The index is closed, so wait until this future is dropped.
                pending::<()>().await;
            }
            return peer;
        };
        store.expect_statuses(&bytes);
        if store.status_cursor(&bytes).is_none() {
            // Store a position for the peer before its first status. The index then knows the peer, and can remove its
            // statuses even if the peer leaves while this gateway is stopped. The tracker does not recognise this
            // position, so it sends its whole list.
            let cursor = Some(StatusCursor::default());
            let recorded = store.update(Update::Statuses { peer: bytes.clone(), infos: Vec::new(), cursor }).await;
            if let Err(error) = recorded {
                tracing::debug!(%error, %peer, "the search index could not record a peer");
            }
        }
        let mut views = services.peers.subscribe();
        let moved = views.wait_for(|view| connector_address(services, view, &peer).as_ref() != Some(&address));
        let mut answered = false;
        let ended = tokio::select! {
            ended = session(store, services, &peer, &address, &mut answered) => ended,
            _ = moved => Ok(()),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, %peer, "the search index lost the connection to an ipfs-connector; reconnecting");
        }
        match answered {
            true => backoff.reset(),
            false => store.set_contact(&bytes, Contact::Unreachable),
        }
        tokio::time::sleep(backoff.random_pause()).await;
    }
}

/// The address of a member's connector. `None` if the peer is not a member.
fn connector_address(services: &FollowedServices, view: &View, peer: &PeerId) -> Option<String> {
    let member = view.peerset.get(peer)?;
    let is_own = *peer == services.channels.own();
    let address = if is_own { &services.connector } else { &member.addresses.connector };
    Some(address.clone())
}

async fn session(
    store: &Store,
    services: &FollowedServices,
    peer: &PeerId,
    address: &str,
    answered: &mut bool,
) -> Result<()> {
    const FOLLOWING: &str = "follow the status of the pins";
    let bytes = PeerBytes::from(peer);
    let channel = services.channels.to(ServiceKind::Connector, peer, address);
    let mut client = TrackerClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let request = FollowStatusCall { cursor: store.status_cursor(&bytes) };
    let mut messages = call(FOLLOWING, OPEN_DEADLINE, client.follow(request)).await?;
    while let Some(reply) = messages.message().await.map_err(|status| explain(status).context(FOLLOWING))? {
        *answered = true;
        let FollowStatusReply { infos, page, cursor, more } = reply;
        // The tracker sends a cursor with the last page of the complete list, and with every change after it.
        let is_complete = cursor.is_some() && !more;
        let peer = bytes.clone();
        if cursor.is_none() || cursor != store.status_cursor(&bytes) {
            let update = match page {
                Some(page) => {
                    let range = Range { after: page.after.into(), last: page.last.into() };
                    Update::AllStatuses { peer, infos, range, cursor }
                }
                None => Update::Statuses { peer, infos, cursor },
            };
            let mut update = pin!(store.update(update));
            match timeout(MAX_SILENCE, &mut update).await {
                Ok(updated) => updated?,
                Err(_) => {
                    store.set_contact(&bytes, Contact::Incomplete);
                    update.await?;
                }
            }
        }
        store.set_contact(&bytes, if is_complete { Contact::Complete } else { Contact::Incomplete });
    }
    Err(Error::unavailable("the connector ended the stream"))
}
