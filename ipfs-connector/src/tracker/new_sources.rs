//! Tries failed pins again when a peer joins or returns. It may have their only copy, and a back-off can last for hours.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::OptionFuture;
use pinfold_common::model::peerset::{PeerSet, PeerState, PeersHandle};
use pinfold_proto::types::Reason;
use tokio::time::{Instant, sleep_until};

use super::Tracker;
use super::plan::item::Item;
use super::plan::operation::is_given_up;

/// Time from the arrival of a peer to each retry. A peer is a member before its connector serves blocks.
const DELAYS: [Duration; 3] = [Duration::from_secs(5), Duration::from_secs(30), Duration::from_secs(120)];

/// Never returns.
pub async fn follow(tracker: &Tracker, peers: &PeersHandle) {
    let mut view = peers.subscribe();
    let mut known = BTreeSet::new();
    // The times of the coming retries, the next one last.
    let mut due: Vec<Instant> = Vec::new();
    loop {
        let present = sources(&view.borrow_and_update().peerset);
        if !known.is_empty() && !present.is_subset(&known) {
            due = DELAYS.iter().rev().map(|delay| Instant::now() + *delay).collect();
        }
        known = present;

        tokio::select! {
            Some(()) = OptionFuture::from(due.last().copied().map(sleep_until)) => due.truncate(due.len() - 1),
            // This never fails, because `peers` owns the sender.
            _ = view.changed() => continue,
        }
        if let Err(error) = tracker.retry_all(lacks_source).await {
            tracing::debug!(%error, "cannot retry the pins that have no source; they wait for their next attempt");
        }
    }
}

fn sources(peerset: &PeerSet) -> BTreeSet<u64> {
    peerset.storing().filter(|peer| peer.state != PeerState::Away).map(|peer| peer.node_id).collect()
}

pub fn lacks_source(item: &Item) -> bool {
    !is_given_up(item) && (item.is_damaged() || matches!(item.reason, Reason::NoProviders | Reason::Stalled))
}
