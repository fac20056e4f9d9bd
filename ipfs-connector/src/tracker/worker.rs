//! The state and functions that the tasks of the tracker share.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::byte_rate::ByteRate;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::types::Reason;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::transport::Channel;

use super::causes::Causes;
use super::meter::Unreported;
use super::pin_list_cache::PinListCache;
use super::repair_attempts::RepairAttempts;
use super::running::RunningAttempts;
use super::scheduler::{Event, PauseReason};
use super::sizes::Sizes;
use crate::health::Health;
use crate::node::{IpfsNode, NodeError};
use crate::tracker::plan::operation::Outcome;
use crate::tracker::store::Store;
use crate::trigger::Trigger;

/// Timeout of the health check after an unexpected error.
const NODE_CHECK_DEADLINE: Duration = Duration::from_secs(5);

/// A message to the task that owns the scheduler.
pub enum Message {
    Event(Event),
    /// Cancels all operations. The reply is sent when no operation is in flight any more.
    Pause {
        reason: PauseReason,
        reply: oneshot::Sender<()>,
    },
}

pub struct Worker {
    pub own: PeerId,
    pub store: Store,
    pub node: Arc<dyn IpfsNode>,
    pub holds: crate::hold_table::Table,
    pub health: Health,
    pub trigger: Trigger,
    pub causes: Causes,
    /// Whether to refuse all unpins.
    pub unpin_disable: bool,
    pub pin_list: PinListCache,
    /// Limits the number of concurrent requests that ask the node whether a CID is pinned.
    pub look_ups: Semaphore,
    pub running: RunningAttempts,
    pub repairs: RepairAttempts,
    pub sizes: Sizes,
    /// The connection to this peer's consensus-svc.
    pub consensus: Channel,
    pub repair_rate: ByteRate,
    pub unreported: Unreported,
    pub messages: mpsc::Sender<Message>,
    pub shutdown: Shutdown,
}

impl Worker {
    /// Reports an event to the scheduler.
    pub async fn report(&self, event: Event) {
        // Sending fails only after the scheduler has stopped. The table still contains all pending operations.
        let _ = self.messages.send(Message::Event(event)).await;
    }

    /// Turns the error of a call into the outcome of an attempt. After an unclassified error, checks whether the node
    /// still answers. If not, the node counts as down.
    pub async fn failure(&self, error: NodeError) -> Outcome {
        self.health.report_failure(&error);
        match error {
            NodeError::Down(text) => Outcome::NodeDown(text),
            NodeError::Refused(text) => Outcome::Refused(text),
            NodeError::Other(text) if !self.is_node_working().await => {
                self.health.report_invalid_answer();
                Outcome::NodeDown(text)
            }
            NodeError::Timeout(_)
            | NodeError::Stalled(_)
            | NodeError::Busy(_)
            | NodeError::Damaged(_)
            | NodeError::NoProviders(_)
            | NodeError::DiskFull(_)
            | NodeError::NotFound(_)
            | NodeError::Other(_) => Outcome::Failed { reason: reason_of(&error), error: error.to_string() },
        }
    }

    async fn is_node_working(&self) -> bool {
        matches!(tokio::time::timeout(NODE_CHECK_DEADLINE, self.node.id()).await, Ok(Ok(_)))
    }
}

/// Returns the machine-readable reason that is shown in a pin's status.
fn reason_of(error: &NodeError) -> Reason {
    match error {
        NodeError::Down(_) => Reason::NodeDown,
        NodeError::Timeout(_) => Reason::NodeTimeout,
        NodeError::Stalled(_) | NodeError::Busy(_) => Reason::Stalled,
        NodeError::Damaged(_) => Reason::Damaged,
        NodeError::NoProviders(_) if error.is_denied() => Reason::Refused,
        NodeError::NoProviders(_) => Reason::NoProviders,
        NodeError::DiskFull(_) => Reason::DiskFull,
        NodeError::Refused(_) => Reason::Refused,
        NodeError::NotFound(_) | NodeError::Other(_) => Reason::None,
    }
}
