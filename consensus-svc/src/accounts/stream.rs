//! The stream that tells the gateway the users and tokens, and whether they are up to date.

use std::sync::Arc;
use std::time::Duration;

use pinfold_common::idle::doze;
use pinfold_proto::consensus::WatchAccountsReply;
use tokio::sync::{mpsc, watch};
use tonic::Status;

use crate::cluster::{Cluster, Leadership};
use crate::store::Facts;

/// Interval between heartbeats, which show a gateway that it still receives changes of the users and tokens.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

type Replies = mpsc::Sender<Result<WatchAccountsReply, Status>>;

/// Sends all users and tokens, first immediately and then after each change, with heartbeats in between.
pub async fn watch(cluster: &Cluster, replies: Replies) {
    send_changes(cluster.node_id, cluster.state.watch_facts(), cluster.leadership.clone(), replies).await;
}

async fn send_changes(
    node_id: u64,
    mut facts: watch::Receiver<Arc<Facts>>,
    mut leadership: watch::Receiver<Leadership>,
    replies: Replies,
) {
    let mut sent: Option<u64> = None;
    loop {
        // This is read first, so that it never vouches for users and tokens from before the peer has caught up.
        let current = leadership.borrow_and_update().caught_up;
        let known = {
            let facts = facts.borrow_and_update();
            // An older state may have no users yet, or users that have been removed since.
            facts.has_admitted(node_id).then(|| facts.accounts.clone())
        };
        let news = known.filter(|accounts| sent != Some(accounts.revision));
        sent = news.as_ref().map(|accounts| accounts.revision).or(sent);
        let reply = WatchAccountsReply { accounts: news.map(|accounts| accounts.as_ref().clone()), current };
        if replies.send(Ok(reply)).await.is_err() {
            return;
        }
        tokio::select! {
            changed = facts.changed() => if changed.is_err() { return },
            // The peer reports that it is ready as soon as it has caught up, so its gateway must accept changes then.
            changed = leadership.changed() => if changed.is_err() { return },
            () = doze(HEARTBEAT_INTERVAL) => {}
            () = replies.closed() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::cluster::Leader;

    #[tokio::test(start_paused = true)]
    async fn the_gateway_learns_without_a_heartbeat_that_the_peer_has_caught_up() {
        let facts = watch::Sender::new(Arc::new(Facts::default()));
        let leadership = watch::Sender::new(Leadership::UNKNOWN);
        let (replies, mut stream) = mpsc::channel(1);
        tokio::spawn(send_changes(1, facts.subscribe(), leadership.subscribe(), replies));
        assert!(!stream.recv().await.unwrap().unwrap().current);

        let ready_since = Instant::now();
        leadership.send_replace(Leadership {
            leader: Leader::This { term: 1 },
            caught_up: true,
            ..Leadership::UNKNOWN
        });
        assert!(stream.recv().await.unwrap().unwrap().current);
        assert_eq!(ready_since.elapsed(), Duration::ZERO);
    }
}
