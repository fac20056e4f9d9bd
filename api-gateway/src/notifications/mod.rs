//! Posts the problems of the cluster and their ends to the webhook, at least once.
//!
//! All peers follow the problems, but normally only the leader posts them. It is the *speaker*. A peer keeps its
//! messages in a file until the webhook has accepted them.

mod ledger;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::channel::call;
use pinfold_common::content_backups::is_overdue;
use pinfold_common::metric::PING;
use pinfold_common::peerset::View;
use pinfold_common::phrases::count;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::tls::ServiceKind;
use pinfold_common::{PeerId, Result, files};
use pinfold_proto::consensus::{ReplicationCall, ReplicationReply};
use pinfold_proto::monitor::{Alert, AlertsCall};
use tokio::time::Instant;

use self::ledger::{Ledger, Problems, Source};
use crate::cluster::{Cluster, READ_DEADLINE};
use crate::webhook::Webhook;

const FILE_NAME: &str = "notifications.json";
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval and timeout for counting the lost pins, which reads all pins of unavailable peers.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);
/// A peer that has had no leader for this long posts that itself.
const LEADERLESS_AFTER: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(120);

pub struct Notifier {
    cluster: Arc<Cluster>,
    webhook: Webhook,
    path: PathBuf,
    ledger: Ledger,
    saved: Ledger,
    /// When the alerts were last read.
    looked_at: Timestamp,
    had_leader_at: Instant,
    next_count: Instant,
    next_post: Instant,
    retry_delay: Duration,
}

impl Notifier {
    pub fn new(cluster: Arc<Cluster>, webhook: Webhook, folder: &Path) -> Notifier {
        let path = folder.join(FILE_NAME);
        // Without the file, the problems that last are posted again.
        let saved = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Ledger>(&bytes).ok());
        let saved = saved.unwrap_or_default();
        let now = Instant::now();
        Notifier {
            cluster,
            webhook,
            path,
            ledger: saved.clone(),
            saved,
            looked_at: Timestamp::now(),
            had_leader_at: now,
            next_count: now,
            next_post: now,
            retry_delay: INTERVAL,
        }
    }

    pub async fn run(mut self, shutdown: Shutdown) -> Result<()> {
        let rounds = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                self.look().await;
                self.save().await;
                self.post().await;
            }
        };
        shutdown.race(rounds).await;
        Ok(())
    }

    async fn look(&mut self) {
        let now = Timestamp::now();
        let view = self.cluster.view();
        let is_leaderless = view.leader.is_none() && self.had_leader_at.elapsed() >= LEADERLESS_AFTER;
        if view.leader.is_some() {
            self.had_leader_at = Instant::now();
            self.ledger.observe(Source::Leader, Problems::new(), now.seconds);
        } else if is_leaderless {
            let text = format!("{} has no leader, so nothing can be changed. Run `ctl doctor`.", self.cluster.peername);
            self.ledger.observe(Source::Leader, Problems::from([(String::new(), text)]), now.seconds);
        }

        let mut alerts = Vec::new();
        if let Ok(reply) = call("list alerts", READ_DEADLINE, self.cluster.monitor().alerts(AlertsCall {})).await {
            alerts = reply.alerts;
            self.ledger.observe(Source::Alerts, alert_problems(&alerts, self.looked_at), now.seconds);
            self.looked_at = now;
        }
        let is_speaker = is_leaderless || is_speaker(&view, &self.cluster.own, &alerts);
        let follows_counts = self.ledger.follows(Source::Pins) || self.ledger.follows(Source::Backups);
        if (is_speaker || follows_counts) && Instant::now() >= self.next_count {
            let mut pins = self.cluster.pins();
            let counting = pins.replication(ReplicationCall { list: false });
            if let Ok(counts) = call("count copies", COUNT_INTERVAL, counting).await {
                observe_counts(&mut self.ledger, counts, now);
            }
            self.next_count = Instant::now() + COUNT_INTERVAL;
        }
        self.ledger.queue(is_speaker, now.seconds);
    }

    async fn post(&mut self) {
        while let Some(text) = self.ledger.waiting.front().filter(|_| Instant::now() >= self.next_post) {
            match self.webhook.post(text).await {
                Ok(()) => {
                    self.ledger.waiting.pop_front();
                    self.retry_delay = INTERVAL;
                    self.save().await;
                }
                Err(error) => {
                    tracing::warn!(%error, waiting = self.ledger.waiting.len(), "cannot post an alert; will try again");
                    self.next_post = Instant::now() + self.retry_delay;
                    self.retry_delay = MAX_RETRY_DELAY.min(self.retry_delay * 2);
                }
            }
        }
    }

    /// A failure does not stop the messages, because one of them may be about this disk.
    async fn save(&mut self) {
        if self.ledger == self.saved {
            return;
        }
        self.saved = self.ledger.clone();
        let path = self.path.clone();
        let bytes = serde_json::to_vec(&self.ledger).unwrap_or_default();
        let writing = tokio::task::spawn_blocking(move || files::write_atomically(&path, &bytes, files::PRIVATE));
        if let Ok(Err(error)) = writing.await {
            tracing::warn!(%error, path = %self.path.display(), "cannot save the alerts that wait for the webhook");
        }
    }
}

/// The leader speaks. While its monitor or its gateway is down, it cannot, so the first peer without such an alert does.
fn is_speaker(view: &View, own: &PeerId, alerts: &[Alert]) -> bool {
    let silencing = [PING, ServiceKind::Gateway.name()];
    let has_alert = |peer: &PeerId| {
        let id = peer.to_bytes();
        alerts.iter().any(|alert| {
            alert.peer_id == id && alert.resolved_at.is_none() && silencing.contains(&alert.subject.as_str())
        })
    };
    let Some(leader) = &view.leader else { return false };
    let peers = view.peerset.peers.iter().map(|peer| &peer.peer_id);
    leader == own || has_alert(leader) && peers.filter(|peer| !has_alert(peer)).min() == Some(own)
}

/// The alerts that fire, and those that have begun and ended since `looked_at`.
fn alert_problems(alerts: &[Alert], looked_at: Timestamp) -> Problems {
    let is_new = |alert: &Alert| alert.triggered_at.is_some_and(|at| Timestamp::from(at) > looked_at);
    let current = alerts.iter().filter(|alert| alert.resolved_at.is_none() || is_new(alert));
    current.map(|alert| (format!("{} {}", hex::encode(&alert.peer_id), alert.subject), alert.what.clone())).collect()
}

fn observe_counts(ledger: &mut Ledger, counts: ReplicationReply, now: Timestamp) {
    if counts.lost > 0 {
        let text = format!("{} without a complete copy in reach. Run `ctl health`.", count(counts.lost, "pin"));
        ledger.observe(Source::Pins, Problems::from([("lost".to_owned(), text)]), now.seconds);
    } else if !counts.partial {
        // An incomplete count does not show that the pins are back.
        ledger.observe(Source::Pins, Problems::new(), now.seconds);
    }

    let mut problems = Problems::new();
    let backups = counts.backups.unwrap_or_default();
    if is_overdue(&backups, now.seconds) {
        problems.insert("overdue".to_owned(), "the backup with content is overdue. Run `ctl doctor`.".to_owned());
    }
    for failure in backups.failures {
        let text = format!("the backup on {} has failed: {}", failure.peername, failure.error);
        problems.insert(format!("backup {}", hex::encode(&failure.peer_id)), text);
    }
    ledger.observe(Source::Backups, problems, now.seconds);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_count_ends_the_alert_about_lost_pins() {
        let mut ledger = Ledger::default();
        let mut messages_after = |lost, partial| {
            let now = Timestamp::from_seconds(1);
            observe_counts(&mut ledger, ReplicationReply { lost, partial, ..ReplicationReply::default() }, now);
            ledger.queue(true, now.seconds);
            ledger.waiting.len()
        };
        assert_eq!([messages_after(2, false), messages_after(0, true), messages_after(0, false)], [1, 1, 2]);
    }
}
