//! Watches a peer's pinset for changes, and counts the pins that move to other peers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ctl::local::peer::Peer;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::consensus::change::Change;
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Cursor, FollowCall};
use pinfold_proto::types;
use pinfold_tests::pins::Pinset;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use super::cluster::min_of;

/// Delay before reconnecting to the peer.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The current pinset, and statistics about its changes.
pub struct FollowedPinset {
    pub pins: Pinset,
    /// Peers that were killed and have not returned.
    pub dead: BTreeSet<Vec<u8>>,
    /// Number of changes that allocated an existing pin to an additional peer.
    pub moved: usize,
    /// Number of unnecessary moves: the pin still had its minimum number of replicas.
    pub unnecessary: usize,
    pub first_move: Option<Instant>,
    pub last_move: Option<Instant>,
}

pub struct PinsetFollower {
    pinset: Arc<Mutex<FollowedPinset>>,
    task: JoinHandle<()>,
}

impl PinsetFollower {
    /// Starts to watch the pinset of `peer`, which currently consists of `pins`.
    pub fn follow(peer: &Peer, pins: Pinset) -> PinsetFollower {
        let (dead, moved, unnecessary) = (BTreeSet::new(), 0, 0);
        let pinset = FollowedPinset { pins, dead, moved, unnecessary, first_move: None, last_move: None };
        let pinset = Arc::new(Mutex::new(pinset));
        let channel = pinfold_tests::cluster::internal_channel(peer, ServiceKind::Consensus);
        let task = tokio::spawn(follow(channel, pinset.clone()));
        PinsetFollower { pinset, task }
    }

    pub fn pinset(&self) -> MutexGuard<'_, FollowedPinset> {
        self.pinset.lock().expect("not poisoned")
    }
}

impl Drop for PinsetFollower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(channel: Channel, pinset: Arc<Mutex<FollowedPinset>>) {
    let mut client = PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let mut cursor: Option<Cursor> = None;
    loop {
        if let Ok(replies) = client.follow(FollowCall { cursor: cursor.clone() }).await {
            let mut replies = replies.into_inner();
            while let Ok(Some(reply)) = replies.message().await {
                match reply.message {
                    Some(Message::Resume(resume)) => cursor = resume.cursor,
                    Some(Message::Compare(compare)) => cursor = compare.cursor,
                    // After a long interruption, the peer sends its whole pinset. `put` counts only pins that have
                    // moved.
                    Some(Message::Page(page)) => {
                        let mut pinset = pinset.lock().expect("not poisoned");
                        page.pins.into_iter().for_each(|pin| pinset.put(pin));
                    }
                    Some(Message::Changes(changes)) => {
                        let mut pinset = pinset.lock().expect("not poisoned");
                        for change in changes.changes {
                            match change.change {
                                Some(Change::Put(pin)) => pinset.put(pin),
                                Some(Change::Removed(cid)) => drop(pinset.pins.remove(&cid)),
                                None => {}
                            }
                        }
                        cursor = changes.cursor.or(cursor);
                    }
                    Some(Message::Behind(_)) | None => {}
                }
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

impl FollowedPinset {
    fn put(&mut self, pin: types::Pin) {
        let Some(old) = self.pins.get(&pin.cid) else {
            self.pins.insert(pin.cid.clone(), pin);
            return;
        };
        if pin.allocations.iter().any(|peer| !old.allocations.contains(peer)) {
            let now = Instant::now();
            self.moved += 1;
            self.unnecessary += usize::from(self.live(old) >= min_of(old));
            self.first_move.get_or_insert(now);
            self.last_move = Some(now);
        }
        self.pins.insert(pin.cid.clone(), pin);
    }

    /// Number of replicas of the pin on running peers.
    pub fn live(&self, pin: &types::Pin) -> usize {
        pin.allocations.iter().filter(|peer| !self.dead.contains(*peer)).count()
    }

    pub fn is_below(&self, pin: &types::Pin) -> bool {
        self.live(pin) < min_of(pin)
    }
}
