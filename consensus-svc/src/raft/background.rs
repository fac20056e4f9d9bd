//! Two background loops of a node. One turns openraft's metrics into [`RaftStatus`], and the other purges the log.

use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver as _;
use pinfold_common::idle::doze;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::config::RaftConfig;
use super::contact::Contacts;
use super::network::LostEntries;
use super::progress::Progress;
use super::state_machine::Raft;
use super::status::{LEADER_TIMEOUT_FACTOR, RaftStatus, Role, status_of};
use crate::store::State;

/// Minimum time between two status updates. Every log entry changes the metrics several times, and every update wakes
/// all waiting tasks. A new role, term or leader is published immediately.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which to check whether the log must be purged.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);
/// If the number of new entries reaches `snapshot_threshold` times this factor, the next checkpoint does not wait for
/// `snapshot_interval`.
const URGENT_FACTOR: u64 = 16;

/// Sets the first status and starts both loops. They stop when the node stops.
pub fn spawn(
    raft: &Raft,
    state: &State,
    config: &RaftConfig,
    contacts: &Contacts,
    lost_entries: LostEntries,
    status: watch::Sender<RaftStatus>,
    stopping: &CancellationToken,
) {
    let mut observer = Observer {
        raft: raft.clone(),
        state: state.clone(),
        contacts: contacts.clone(),
        lost_entries,
        quorum_timeout: 2 * config.election_timeout_max,
        progress: Progress::default(),
    };
    status.send_replace(observer.status());
    let purging = purge_log(raft.clone(), config.clone(), status.subscribe(), stopping.clone());
    let publishing = publish(observer, config.clone(), status, stopping.clone());
    // Run both loops in one task. If either panics, the status channel closes, and that ends the service.
    tokio::spawn(async move { tokio::join!(publishing, purging) });
}

/// Everything from which the status follows.
struct Observer {
    raft: Raft,
    state: State,
    contacts: Contacts,
    lost_entries: LostEntries,
    quorum_timeout: Duration,
    progress: Progress,
}

impl Observer {
    fn status(&mut self) -> RaftStatus {
        let applied = self.state.meta().applied;
        let mut status = status_of(&self.raft.metrics().borrow_watched(), applied, &self.contacts, self.quorum_timeout);
        let now = Instant::now();
        let slack = self.contacts.slack(status.leader.as_ref().map(|leader| leader.node_id));
        // A leader that has failed is forgotten before this time is over.
        let patience = (LEADER_TIMEOUT_FACTOR + 1) * self.quorum_timeout + slack;
        status.following = self.progress.own(&status, self.contacts.last_append(), patience, now);
        let has_lost_entries = |node| self.lost_entries.is_current(node, self.contacts.last(node));
        status.stragglers = self.progress.stragglers(&status, has_lost_entries, now);
        status
    }
}

async fn publish(
    mut observer: Observer,
    config: RaftConfig,
    status: watch::Sender<RaftStatus>,
    stopping: CancellationToken,
) {
    let mut metrics = observer.raft.metrics();
    let mut server = observer.raft.server_metrics();
    let mut applied = observer.state.applied();
    loop {
        let next_update = Instant::now() + MIN_UPDATE_INTERVAL;
        applied.mark_unchanged();
        let now = observer.status();
        let has_ended = now.role == Role::Stopped;
        observer.contacts.retain(|node_id| now.is_member(node_id));
        status.send_if_modified(|before| {
            let is_changed = *before != now;
            *before = now;
            is_changed
        });
        if has_ended {
            return;
        }
        // Also wake up at regular intervals, because a quorum can be lost without any change of the metrics.
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                status.send_modify(|status| status.role = Role::Stopped);
                return;
            },
            // This cannot fail, because the state owns the sender, and this loop keeps the state alive.
            Ok(()) = applied.changed() => {}
            () = doze(config.election_timeout_min) => {}
            () = stopping.cancelled() => {
                status.send_modify(|status| status.role = Role::Stopped);
                return;
            }
        }
        // If the channel is closed, the next iteration handles that.
        if let Some(left) = next_update.checked_duration_since(Instant::now()) {
            let _ = tokio::time::timeout(left, server.changed()).await;
        }
    }
}

/// Requests a checkpoint when enough entries were applied since the last one. openraft then purges the log. It ignores
/// the request while a snapshot is being sent, so the request is repeated later.
async fn purge_log(raft: Raft, config: RaftConfig, status: watch::Receiver<RaftStatus>, stopping: CancellationToken) {
    let mut last = Instant::now();
    let interval = BACKLOG_INTERVAL.min(config.snapshot_interval);
    while stopping.run_until_cancelled(doze(interval)).await.is_some() {
        let backlog = {
            let status = status.borrow();
            if status.role == Role::Stopped {
                return;
            }
            status.applied_index.saturating_sub(status.snapshot_index)
        };
        let is_due = backlog >= config.snapshot_threshold && last.elapsed() >= config.snapshot_interval;
        if is_due || backlog >= config.snapshot_threshold.saturating_mul(URGENT_FACTOR) {
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            last = Instant::now();
        }
    }
}
