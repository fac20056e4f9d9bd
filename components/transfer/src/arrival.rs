//! Lets a read wait for content that is pinned and on its way, for as long as its fetch advances.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use pinfold_common::backoff::Backoff;
use pinfold_common::content_address::other_version;
use pinfold_common::model::peerset::{PeerInfo, PeerState, PeersHandle};
use pinfold_common::model::phrases::ON_ITS_WAY;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::TrackerStatusCall;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::consensus::GetCall;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::types::{Pin, PinInfo, Reason, Time, TrackerStatus};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// A fetch advances if it has begun, or has received a block, within this many seconds.
const SILENCE_SECONDS: u64 = 30;
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// Timeout for the answer of a service.
const DEADLINE: Duration = Duration::from_secs(3);
/// Maximum number of reads that wait. Further reads fail at once.
const MAX_WAITING: usize = 256;

/// Clones share their limit.
#[derive(Clone)]
pub struct Arrivals(Arc<Shared>);

struct Shared {
    channels: Channels,
    peers: PeersHandle,
    own_consensus: String,
    own_connector: String,
    waiting: Semaphore,
}

/// What a read waits for.
pub struct Awaited {
    pub root: Cid,
    /// Only a pin that this viewer can see counts.
    pub viewer: Viewer,
    /// A log index at which the reader's own pins exist.
    pub min_index: u64,
    /// After this time, the read fails with [`ON_ITS_WAY`].
    pub max_time: Duration,
}

impl Arrivals {
    /// The addresses are those of this peer's services.
    pub fn new(channels: Channels, peers: PeersHandle, own_consensus: String, own_connector: String) -> Arrivals {
        let waiting = Semaphore::new(MAX_WAITING);
        Arrivals(Arc::new(Shared { channels, peers, own_consensus, own_connector, waiting }))
    }

    /// Repeats a read that lacks a block, while the pin of its root is being fetched.
    pub async fn read<T, F: Future<Output = Result<T>>>(&self, awaited: &Awaited, read: impl Fn() -> F) -> Result<T> {
        let began = Instant::now();
        let mut pauses = PAUSES;
        let mut permit = None;
        let mut was_advancing = false;
        loop {
            let error = match read().await {
                Err(error) if matches!(error.code, Code::NotFound | Code::Unavailable | Code::OutcomeUnknown) => error,
                outcome => return outcome,
            };
            permit = permit.or_else(|| self.0.waiting.try_acquire().ok());
            let pin = if permit.is_some() { self.pin(awaited).await } else { None };
            let may_have_arrived = was_advancing || error.code == Code::NotFound;
            let Some(pin) = pin.filter(|pin| !pin.stored || may_have_arrived) else { return Err(error) };

            let state = if pin.stored { State::Complete } else { self.state(&pin).await };
            match state {
                // The copy may have become complete after the read.
                State::Complete => return read().await,
                State::Stuck => return Err(error),
                State::Advancing if began.elapsed() >= awaited.max_time => {
                    return Err(Error::unavailable(format!("{} {ON_ITS_WAY}", awaited.root)));
                }
                State::Advancing => was_advancing = true,
            }
            sleep(pauses.pause()).await;
        }
    }

    /// A pin under the other version of the CID counts too.
    async fn pin(&self, awaited: &Awaited) -> Option<Pin> {
        let Shared { channels, own_consensus, .. } = &*self.0;
        let mut pins = PinsClient::new(channels.to(ServiceKind::Consensus, &channels.own(), own_consensus));
        for cid in [awaited.root].into_iter().chain(other_version(&awaited.root)) {
            let request = GetCall { cid: cid.to_bytes(), min_index: awaited.min_index, ..GetCall::default() };
            let pin = call("read the pin", DEADLINE, pins.get(request)).await.ok()?.pin;
            if pin.clone().is_some_and(|pin| awaited.viewer.show(pin).is_some()) {
                return pin;
            }
        }
        None
    }

    async fn state(&self, pin: &Pin) -> State {
        let view = self.0.peers.current();
        let mut answers = FuturesUnordered::new();
        for peer in view.peerset.storing() {
            let is_holder = pin.allocations.is_empty() || pin.allocations.contains(&peer.peer_id.to_bytes());
            if is_holder && peer.state != PeerState::Away {
                answers.push(self.state_on(peer, pin));
            }
        }
        while let Some(state) = answers.next().await {
            if state != State::Stuck {
                return state;
            }
        }
        State::Stuck
    }

    async fn state_on(&self, peer: &PeerInfo, pin: &Pin) -> State {
        let Shared { channels, own_connector, .. } = &*self.0;
        let address = if peer.peer_id == channels.own() { own_connector } else { &peer.addresses.connector };
        let mut tracker = TrackerClient::new(channels.to(ServiceKind::Connector, &peer.peer_id, address))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = TrackerStatusCall { cids: vec![pin.cid.clone()], min_index: pin.revision, with_verified: false };
        let reply = call("read the status of the pin", DEADLINE, tracker.status(request)).await.unwrap_or_default();
        reply.infos.first().map_or(State::Stuck, |info| State::of(info, Timestamp::now().seconds))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Complete,
    Advancing,
    Stuck,
}

impl State {
    /// A retry counts only when it receives blocks, so that content which nobody has does not hold up its readers.
    fn of(info: &PinInfo, now_seconds: i64) -> State {
        let is_recent = |time: Option<Time>| time.is_some_and(|at| at.seconds.abs_diff(now_seconds) < SILENCE_SECONDS);
        let has_just_begun = info.attempt_count <= 1 && info.reason() == Reason::None && is_recent(info.timestamp);
        let is_running = matches!(info.status(), TrackerStatus::PinQueued | TrackerStatus::Pinning);
        if info.status() == TrackerStatus::Pinned {
            State::Complete
        } else if is_running && (has_just_begun || is_recent(info.last_block)) {
            State::Advancing
        } else {
            State::Stuck
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetch_advances_at_its_first_start_and_while_blocks_arrive() {
        let state = |status: TrackerStatus, attempt_count, began, last_block: Option<i64>| {
            let time = |seconds| Time { seconds, nanos: 0 };
            let info = PinInfo {
                status: status.into(),
                attempt_count,
                timestamp: Some(time(began)),
                last_block: last_block.map(time),
                ..PinInfo::default()
            };
            State::of(&info, 1000)
        };
        assert_eq!(state(TrackerStatus::PinQueued, 0, 999, None), State::Advancing);
        assert_eq!(state(TrackerStatus::Pinning, 5, 1, Some(990)), State::Advancing);
        assert_eq!(state(TrackerStatus::Pinning, 1, 1, Some(900)), State::Stuck);
        assert_eq!(state(TrackerStatus::Pinning, 2, 999, None), State::Stuck);
        assert_eq!(state(TrackerStatus::PinError, 1, 999, Some(999)), State::Stuck);
    }
}
