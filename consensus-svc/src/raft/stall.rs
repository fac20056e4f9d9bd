//! Detects that the disk of the leader hangs. Its heartbeats need no disk, so the other voters would never start an
//! election, although it can no longer decide or apply any change.

use std::time::Duration;

use tokio::sync::watch;

use super::status::RaftStatus;
use crate::store::State;

/// Number of checks within the time for which an operation on the state may run.
const CHECKS_PER_LIMIT: u32 = 10;

/// Returns when this node has led for `limit`, and a read or write of its state has been running for as long. The result
/// is the duration of this operation, or `None` if the node has stopped.
pub async fn as_leader(state: &State, mut status: watch::Receiver<RaftStatus>, limit: Duration) -> Option<Duration> {
    while status.wait_for(RaftStatus::is_leader).await.is_ok() {
        // If all disks are slow, the leadership must not move on at once.
        tokio::time::sleep(limit).await;
        while status.borrow().is_leader() {
            let waited = state.longest_operation();
            if waited >= limit {
                return Some(waited);
            }
            tokio::time::sleep(limit / CHECKS_PER_LIMIT).await;
        }
    }
    None
}
