//! The connection to one peer, and the queues of requests that wait for room in its window.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::PeerId;
use pinfold_common::channel::Channels;
use pinfold_common::tls::ServiceKind;
use tokio::sync::Notify;
use tonic::transport::Channel;

use crate::request::Failure;
use crate::window::Window;

/// So many requests may run whatever their size, so that the line is not idle between two large blocks.
const MIN_REQUESTS: usize = 2;
/// Minimum window for urgent requests, whose sizes are mostly guessed.
const MIN_URGENT_BYTES: u64 = 4 * 1024 * 1024;
/// Time for which a peer is not asked after it has kept a request waiting in vain.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Each lane has the whole window, and its requests begin in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Urgent,
    Bulk,
}

pub struct Link {
    state: Mutex<State>,
    /// The first request in the queue of a lane holds its lock.
    queues: [tokio::sync::Mutex<()>; 2],
    has_room: Notify,
}

struct State {
    /// Contains only the connection to this peer.
    channels: Channels,
    window: Window,
    in_flight: [InFlight; 2],
    /// Number of fetches with requests to this peer.
    fetches: u64,
    heard_at: Instant,
    timeout: Option<(Instant, Failure)>,
}

#[derive(Clone, Copy, Default)]
struct InFlight {
    requests: usize,
    bytes: u64,
}

/// Room in the window, until this is dropped.
pub struct Admission {
    link: Arc<Link>,
    lane: Lane,
    bytes: u64,
}

/// Counts a fetch among those that share the window, until this is dropped.
pub struct Share(Arc<Link>);

impl Link {
    pub fn new(channels: &Channels) -> Link {
        let now = Instant::now();
        let state = State {
            channels: channels.separate(),
            window: Window::new(now),
            in_flight: Default::default(),
            fetches: 0,
            heard_at: now,
            timeout: None,
        };
        Link { state: Mutex::new(state), queues: Default::default(), has_room: Notify::new() }
    }

    pub fn channel(&self, peer: &PeerId, address: &str) -> Channel {
        self.state.lock().channels.to(ServiceKind::Connector, peer, address)
    }

    pub fn window_bytes(&self) -> u64 {
        self.state.lock().window.bytes()
    }

    pub fn share(self: &Arc<Self>) -> Share {
        self.state.lock().fetches += 1;
        Share(self.clone())
    }

    /// Waits until a request of this size may begin.
    pub async fn admit(self: &Arc<Self>, lane: Lane, bytes: u64) -> Admission {
        let _first = self.queues[lane as usize].lock().await;
        loop {
            let has_room = self.has_room.notified();
            if self.state.lock().try_admit(lane, bytes) {
                return Admission { link: self.clone(), lane, bytes };
            }
            has_room.await;
        }
    }

    pub fn answered(&self, after: Duration) {
        self.state.lock().window.answered(after);
    }

    pub fn received(&self, bytes: usize) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.heard_at = now;
        if state.window.received(bytes as u64, now) {
            self.has_room.notify_waiters();
        }
    }

    /// The time since data has arrived for any request.
    pub fn silence(&self) -> Duration {
        self.state.lock().heard_at.elapsed()
    }

    /// Records that a request has waited in vain for this time.
    pub fn timed_out(&self, waited: Duration, failure: &Failure) {
        let mut state = self.state.lock();
        state.window.timed_out();
        if state.heard_at.elapsed() >= waited {
            state.timeout = Some((Instant::now(), failure.clone()));
            // The pauses of TCP have grown meanwhile, so a new connection notices the end of an outage sooner.
            state.channels = state.channels.separate();
        }
    }

    /// The failure because of which the peer is not asked now.
    pub fn recent_timeout(&self) -> Option<Failure> {
        let state = self.state.lock();
        let (at, failure) = state.timeout.as_ref()?;
        (at.elapsed() < PAUSE_AFTER_TIMEOUT).then(|| failure.clone())
    }
}

impl State {
    fn try_admit(&mut self, lane: Lane, bytes: u64) -> bool {
        let now = Instant::now();
        let own = self.in_flight[lane as usize];
        let fits = |window_bytes: u64| own.requests < MIN_REQUESTS || own.bytes + bytes <= window_bytes;
        let has_room = match lane {
            Lane::Urgent => fits(self.window.bytes().max(MIN_URGENT_BYTES)),
            Lane::Bulk => own.requests == 0 || (!self.window.must_drain(now) && fits(self.window.bytes())),
        };
        if !has_room {
            self.window.held_back();
            return false;
        }

        let is_empty = self.in_flight.iter().all(|lane| lane.requests == 0);
        if is_empty || (lane == Lane::Bulk && self.window.must_drain(now)) {
            self.window.start_on_empty_line(now);
        }
        self.in_flight[lane as usize] = InFlight { requests: own.requests + 1, bytes: own.bytes + bytes };
        true
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let in_flight = &mut self.link.state.lock().in_flight[self.lane as usize];
        in_flight.requests -= 1;
        in_flight.bytes -= self.bytes;
        self.link.has_room.notify_waiters();
    }
}

impl Share {
    /// The part of the window that belongs to one fetch.
    pub fn bytes(&self) -> u64 {
        let state = self.0.state.lock();
        state.window.bytes() / state.fetches
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.state.lock().fetches -= 1;
    }
}
