//! The connection to one peer, and the queues of requests that wait for room in its window.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_common::PeerId;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::tls::ServiceKind;
use tokio::sync::Notify;
use tonic::transport::Channel;

use crate::window::Window;

/// So many requests may run whatever their size, so that the line is not idle between two large blocks.
const MIN_REQUESTS: usize = 2;
/// Minimum window for urgent requests, whose sizes are mostly guessed.
const MIN_URGENT_BYTES: u64 = 4 * 1024 * 1024;
/// The time for less data tells more about the round trip than about the rate.
const MIN_MEASURED_BYTES: u64 = 200_000;
/// Time for which a peer is not asked after it has kept a request waiting in vain.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request has ended early.
#[derive(Clone, Debug)]
pub struct Failure {
    pub message: String,
    /// Whether the peer was connected, but has sent nothing.
    pub is_silence: bool,
}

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
    received_bytes: u64,
    /// While the last large request was running. 0 before the first one.
    bytes_per_second: u64,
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
    began: Instant,
    /// What the link had received until then.
    received_before: u64,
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
            received_bytes: 0,
            bytes_per_second: 0,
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

    pub fn is_near(&self) -> bool {
        const NEAR: Duration = Duration::from_millis(10);

        self.state.lock().window.round_trip().is_some_and(|time| time < NEAR)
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
                let received_before = self.state.lock().received_bytes;
                return Admission { link: self.clone(), lane, bytes, began: Instant::now(), received_before };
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
        state.received_bytes += bytes as u64;
        if state.window.received(bytes as u64, now) {
            self.has_room.notify_waiters();
        }
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.state.lock().bytes_per_second
    }

    /// The time since data has arrived for any request.
    pub fn silence(&self) -> Duration {
        self.state.lock().heard_at.elapsed()
    }

    /// Records that a request has waited in vain for this time.
    pub fn timed_out(&self, waited: Duration, failure: &Failure) {
        let mut state = self.state.lock();
        state.window.timed_out();
        // Other requests may have had their last bytes a moment later.
        if state.heard_at.elapsed() >= waited / 2 {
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
        let mut state = self.link.state.lock();
        let received = state.received_bytes - self.received_before;
        if received >= MIN_MEASURED_BYTES {
            state.bytes_per_second = (received as f64 / self.began.elapsed().as_secs_f64()) as u64;
        }
        let in_flight = &mut state.in_flight[self.lane as usize];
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
