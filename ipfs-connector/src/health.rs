//! Keeps the last known state of the IPFS node. Regular probes and failed calls update the state. While the node is
//! down, pin and unpin operations wait instead of failing one by one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_proto::types::IpfsId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::node::{Audience, GcMode, NodeError, NodeId};

/// Number of consecutive failed probes after which the node counts as down. A single probe can fail because the node is
/// busy.
const FAILURES_TO_DOWN: u32 = 2;
/// Time for which no new pins start after the node has reported a full disk or timed out.
const PIN_PAUSE: Duration = Duration::from_secs(5);
/// Maximum length of [`State::refusal`].
const MAX_REFUSAL_BYTES: usize = 160;

/// The last known state of the node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// Whether the node is up; `None` before the first probe has ended.
    pub up: Option<bool>,
    /// The node's identity, from the last successful probe.
    pub id: Option<NodeId>,
    /// Error of the last failed probe; empty while the node is up.
    pub error: String,
    /// Warning for operators about a node that is up, for example about lost pins; empty if there is none.
    pub notice: String,
    /// Warning that comes from the node itself; empty if there is none.
    pub node_warning: String,
    /// Warning while the pins that need damaged blocks are being searched for; empty otherwise.
    pub survey_notice: &'static str,
    /// The error with which the node's disk has refused blocks, until it is known to accept them again.
    pub refusal: Option<String>,
    /// Whether an error of the node may have come from its disk, and no write has succeeded since.
    pub suspects_disk: bool,
    /// Which disk has failed, and how.
    pub disk_failure: Option<String>,
    /// Why the blocks cannot even be read: their disk has failed or is absent.
    pub unreadable: Option<String>,
    pub gc_mode: GcMode,
}

/// Warning for operators about a node that collects garbage automatically.
const AUTOMATIC_GC_WARNING: &str = "the IPFS node's automatic GC is on: it may remove uploaded blocks before they are \
                                    pinned, so uploads end only when they are pinned; to avoid this, start the node \
                                    without --enable-gc";

/// Whether the text of an error names a disk that does not work.
pub fn blames_disk(error: &NodeError) -> bool {
    let text = error.to_string().to_lowercase();
    ["read-only file system", "input/output error", "structure needs cleaning", "transport endpoint is not connected"]
        .iter()
        .any(|words| text.contains(words))
}

impl State {
    pub fn is_up(&self) -> bool {
        self.up == Some(true)
    }

    /// Converts the state to the message that other services receive.
    pub fn to_proto(&self) -> IpfsId {
        let id = self.id.as_ref();
        IpfsId {
            id: id.map(|id| id.peer_id.to_bytes()).unwrap_or_default(),
            addresses: id.map(|id| id.addresses.clone()).unwrap_or_default(),
            agent: id.map(|id| id.agent.clone()).unwrap_or_default(),
            error: match self.up {
                Some(_) => self.error.clone(),
                None => "the IPFS node has not been probed yet".to_owned(),
            },
            notice: self.notices().join("; "),
            public: id.is_some_and(|id| id.audience != Audience::Cluster),
            cut_off: id.is_some_and(|id| id.audience == Audience::CutOff),
            reachable: id.is_some_and(|id| matches!(id.audience, Audience::Reachable | Audience::ByUpnp)),
            by_upnp: id.is_some_and(|id| id.audience == Audience::ByUpnp),
            by_relay: id.is_some_and(|id| id.audience == Audience::ByRelay),
        }
    }

    fn notices(&self) -> Vec<&str> {
        let gc_warning = match self.gc_mode {
            GcMode::Automatic => AUTOMATIC_GC_WARNING,
            GcMode::Unknown | GcMode::OnRequest => "",
        };
        let all = [self.notice.as_str(), self.node_warning.as_str(), self.survey_notice, gc_warning];
        all.into_iter().filter(|notice| !notice.is_empty()).collect()
    }
}

/// Handle to the state of the IPFS node. All clones share the same state.
#[derive(Clone)]
pub struct Health {
    state: Arc<watch::Sender<State>>,
    probe_now: Arc<Notify>,
    paused_until: Arc<Mutex<Option<Instant>>>,
    /// Duration of the last successful probe.
    latency: Arc<watch::Sender<Duration>>,
    /// Number of times that the node came up or was replaced by another node. Each time, the pins on the node may have
    /// changed.
    reconnects: Arc<watch::Sender<u64>>,
}

impl Default for Health {
    fn default() -> Health {
        Health {
            state: Arc::new(watch::Sender::new(State::default())),
            probe_now: Arc::default(),
            paused_until: Arc::default(),
            latency: Arc::new(watch::Sender::new(Duration::ZERO)),
            reconnects: Arc::new(watch::Sender::new(0)),
        }
    }
}

impl Health {
    pub fn current(&self) -> State {
        self.state.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Returns a counter that increases when the node comes up or is replaced by another node. In both cases, the pins
    /// on the node may have changed.
    pub fn reconnects(&self) -> watch::Receiver<u64> {
        self.reconnects.subscribe()
    }

    /// Sets the warning for operators; an empty text removes it.
    pub fn set_notice(&self, text: String) {
        self.state.send_if_modified(|state| {
            let changed = state.notice != text;
            state.notice = text;
            changed
        });
    }

    /// Sets the warning of the node itself; an empty text removes it.
    pub fn set_node_warning(&self, text: String) {
        self.state.send_if_modified(|state| {
            let changed = state.node_warning != text;
            state.node_warning = text;
            changed
        });
    }

    pub fn set_survey_notice(&self, text: &'static str) {
        self.state.send_if_modified(|state| std::mem::replace(&mut state.survey_notice, text) != text);
    }

    /// Records the result of trying the disks.
    pub fn set_disk_failure(&self, failure: Option<String>) {
        self.state.send_if_modified(|state| {
            state.suspects_disk &= failure.is_some();
            std::mem::replace(&mut state.disk_failure, failure.clone()) != failure
        });
    }

    pub fn set_unreadable(&self, why: Option<String>) {
        self.state.send_if_modified(|state| std::mem::replace(&mut state.unreadable, why.clone()) != why);
    }

    pub fn end_refusal(&self) {
        self.state.send_if_modified(|state| state.refusal.take().is_some());
    }

    /// Sets whether the node collects garbage automatically, and logs a change.
    pub fn set_gc_mode(&self, now: GcMode) {
        self.state.send_if_modified(|state| {
            let before = state.gc_mode;
            if now == before {
                return false;
            }
            match now {
                GcMode::Automatic => tracing::warn!("{AUTOMATIC_GC_WARNING}"),
                GcMode::OnRequest if before == GcMode::Automatic => {
                    tracing::info!("the IPFS node's automatic GC is off again");
                }
                GcMode::OnRequest | GcMode::Unknown => {}
            }
            state.gc_mode = now;
            true
        });
    }

    /// Duration of the latest successful probe.
    pub fn latency(&self) -> watch::Receiver<Duration> {
        self.latency.subscribe()
    }

    /// Handles the error of a failed call. If the node seems to be down, it is probed at once. If its disk is full or
    /// the call timed out, new pins are paused.
    pub fn report_failure(&self, error: &NodeError) {
        if let NodeError::DiskFull(text) = error {
            // The text travels in a metric, which must be short. Its end names the cause.
            let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_REFUSAL_BYTES));
            let cause = &text[start..];
            self.state.send_if_modified(|state| state.refusal.replace(cause.to_owned()).is_none());
        }
        if blames_disk(error) {
            self.state.send_if_modified(|state| !std::mem::replace(&mut state.suspects_disk, true));
        }
        if matches!(error, NodeError::Down(_)) || blames_disk(error) {
            self.probe_now.notify_one();
        } else if error.is_node_trouble() {
            *self.paused_until.lock() = Some(Instant::now() + PIN_PAUSE);
        }
    }

    /// Handles an invalid answer from the node: the node is probed at once, and new pins are paused.
    pub fn report_invalid_answer(&self) {
        *self.paused_until.lock() = Some(Instant::now() + PIN_PAUSE);
        self.probe_now.notify_one();
    }

    /// Waits until the node is up.
    pub async fn wait_until_up(&self) {
        // The wait never fails, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(State::is_up).await;
    }

    pub fn is_up(&self) -> bool {
        self.state.borrow().is_up()
    }

    /// Whether new pins are paused. A pause starts when the node reports a full disk or times out.
    pub fn are_pins_paused(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| until > Instant::now())
    }

    /// Waits until an immediate probe is requested.
    pub async fn probe_requested(&self) {
        self.probe_now.notified().await;
    }

    /// Records the duration of a successful probe.
    pub fn set_latency(&self, latency: Duration) {
        self.latency.send_replace(latency);
    }

    /// Records that another node has replaced the previous one.
    pub fn node_replaced(&self, notice: String) {
        self.set_notice(notice);
        self.reconnects.send_modify(|reconnects| *reconnects += 1);
    }

    /// Records the result of a probe. `failures` is the number of consecutive failed probes.
    pub fn record(&self, answer: Result<NodeId, NodeError>, failures: u32) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            match answer {
                Ok(id) => {
                    if !state.is_up() {
                        *self.paused_until.lock() = None;
                        self.reconnects.send_modify(|reconnects| *reconnects += 1);
                        tracing::info!(node = %id.peer_id, agent = id.agent, "the IPFS node is up");
                    }
                    state.up = Some(true);
                    state.id = Some(id);
                    state.error.clear();
                }
                Err(error) => {
                    let refused = matches!(error, NodeError::Down(_));
                    if refused || failures >= FAILURES_TO_DOWN {
                        if state.up != Some(false) {
                            tracing::warn!(%error, "the IPFS node is down; work on pins is paused");
                        }
                        state.up = Some(false);
                        state.error = error.to_string();
                    }
                }
            }
            metrics::gauge!("pinfold_ipfs_up").set(if state.is_up() { 1.0 } else { 0.0 });
            *state != before
        });
    }
}
