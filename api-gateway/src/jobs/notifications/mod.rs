//! Posts the findings of the verdict and their ends to the webhook, at least once.
//!
//! All peers follow the problems, but normally only the acting one posts them. It is the *speaker*. A peer keeps its
//! messages in a file until the webhook has accepted them.

mod delivery;
mod ledger;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::files;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_doctor::{Doctor, Verdict};
use pinfold_proto::monitor::Alert;
use tokio::time::Instant;

use self::delivery::{Delivery, PAUSE};
use self::ledger::Ledger;
use super::acting;
use crate::cluster::Cluster;
use crate::cluster::private_cids::without_private_cids;
use crate::webhook::Webhook;

const FILE_NAME: &str = "notifications.json";
/// Maximum number of requests after one verdict, so that a backlog does not hold up the next verdict.
const POSTS_AT_ONCE: usize = 10;

pub struct Notifier {
    cluster: Arc<Cluster>,
    doctor: Doctor,
    webhook: Webhook,
    path: PathBuf,
    /// `monitor.notify_after`
    delay: Duration,
    ledger: Ledger,
    saved: Ledger,
    started: Instant,
    had_leader_at: Instant,
    next_post: Instant,
    delivery: Delivery,
}

impl Notifier {
    pub fn new(cluster: Arc<Cluster>, doctor: Doctor, webhook: Webhook, folder: &Path, delay: Duration) -> Notifier {
        let path = folder.join(FILE_NAME);
        // Without the file, the problems that last are posted again.
        let saved = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Ledger>(&bytes).ok());
        let saved = saved.unwrap_or_default();
        let now = Instant::now();
        Notifier {
            cluster,
            doctor,
            webhook,
            path,
            delay,
            ledger: saved.clone(),
            saved,
            started: now,
            had_leader_at: now,
            next_post: now,
            delivery: Delivery::default(),
        }
    }

    /// Posts what is due after this verdict. The alerts show which peers cannot post.
    pub async fn notify(&mut self, verdict: &Verdict, alerts: &[Alert]) {
        let view = self.cluster.view();
        if view.leader.is_some() {
            self.had_leader_at = Instant::now();
        }
        let is_leaderless = view.leader.is_none() && self.had_leader_at.elapsed() >= self.delay;
        let can_post = |peer: &PeerInfo| !verdict.without_webhook.contains(&peer.peer_id);
        let is_speaker = is_leaderless || acting::acts(&self.cluster.own, &view, alerts, can_post);
        self.ledger.update(verdict, is_speaker, self.started.elapsed(), self.delay);
        self.save().await;
        self.post().await;
    }

    async fn post(&mut self) {
        for _ in 0..POSTS_AT_ONCE {
            let is_due = self.next_post <= Instant::now() + PAUSE;
            let Some(text) = self.ledger.waiting.front().filter(|_| is_due) else { return };
            tokio::time::sleep_until(self.next_post).await;
            let shown = without_private_cids(&self.cluster, self.delivery.text(text)).await;
            let result = self.webhook.post(&shown).await;
            let next = self.delivery.record(&result);
            self.next_post = Instant::now() + next.pause;
            match result.map_err(|failure| failure.error) {
                Ok(()) => self.doctor.set_webhook_problem(None),
                Err(error) if next.is_done => {
                    tracing::warn!(%error, ?text, "gave up a message that the webhook refuses");
                    self.doctor.set_webhook_problem(None);
                }
                Err(error) => {
                    tracing::warn!(%error, waiting = self.ledger.waiting.len(), "cannot post an alert; will try again");
                    self.doctor.set_webhook_problem(Some(error.message));
                }
            }
            if next.is_done {
                self.ledger.waiting.pop_front();
                self.save().await;
            }
        }
    }

    /// A failure does not stop the messages, because one of them may be about this disk.
    async fn save(&mut self) {
        let durable = self.ledger.durable();
        if durable == self.saved {
            return;
        }
        self.saved = durable;
        let path = self.path.clone();
        let bytes = serde_json::to_vec(&self.saved).unwrap_or_default();
        let writing = tokio::task::spawn_blocking(move || files::write_atomically(&path, &bytes, files::PRIVATE));
        if let Ok(Err(error)) = writing.await {
            tracing::warn!(%error, path = %self.path.display(), "cannot save the alerts that wait for the webhook");
        }
    }
}
