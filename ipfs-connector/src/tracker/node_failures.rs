//! Updates the search indexes when the IPFS node goes down or comes back. This changes the status of every queued
//! operation, or with a failed disk of every copy, without a write to the tracker's table. The indexes would not notice
//! it otherwise.

use pinfold_common::model::status::TrackerStatus;
use pinfold_common::shutdown::Shutdown;

use crate::health::Health;
use crate::tracker::store::Store;

/// Runs until `shutdown`.
pub async fn watch(store: Store, health: Health, shutdown: Shutdown) {
    let mut states = health.subscribe();
    let mut was_down = states.borrow_and_update().up == Some(false);
    let mut was_unreadable = false;
    states.mark_changed();
    let work = async {
        // The channel never closes, because `health` owns its sender.
        while states.changed().await.is_ok() {
            let is_down = states.borrow_and_update().up == Some(false);
            let waiting =
                [TrackerStatus::PinQueued, TrackerStatus::UnpinQueued].map(|status| store.counts().of(status));
            let is_unreadable = states.borrow().unreadable.is_some();
            if (is_down != was_down && waiting != [0, 0]) || is_unreadable != was_unreadable {
                store.status_changes().forget();
            }
            was_down = is_down;
            was_unreadable = is_unreadable;
        }
    };
    shutdown.race(work).await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pinfold_common::security::identity::Identity;
    use pinfold_proto::types::Pin;
    use tokio::time::timeout;

    use super::*;
    use crate::node::{NodeError, NodeId};
    use crate::tracker::plan::item::PinsetEntry;
    use crate::tracker::store::{Change, ChangeOrigin, Policy};

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn indexes_get_the_statuses_again_when_the_node_fails_or_returns() {
        const OWN: &[u8] = b"own";
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), Policy::UNLIMITED, Shutdown::new()).await.unwrap();
        let pin = Pin { cid: b"cid".to_vec(), allocations: vec![OWN.to_vec()], revision: 1, ..Pin::default() };
        store.follow(vec![Change::Put(PinsetEntry::of(&pin, &OWN.into()))], None, ChangeOrigin::Log).await.unwrap();
        let (health, changes) = (Health::default(), store.status_changes());
        let peer_id = Identity::generate().peer_id;
        let node =
            NodeId { peer_id, addresses: Vec::new(), agent: String::new(), audience: crate::node::Audience::Cluster };
        let test = async {
            for answer in [Err(NodeError::Down("refused".to_owned())), Ok(node)] {
                let before = *changes.latest().borrow();
                health.record(answer, 1);
                let mut latest = changes.latest();
                timeout(TIMEOUT, latest.wait_for(|latest| *latest > before)).await.unwrap().unwrap();
                assert!(changes.since(before, 1).is_none());
            }
        };
        tokio::select! {
            biased;
            () = watch(store.clone(), health.clone(), Shutdown::new()) => panic!("stopped"),
            () = test => {}
        }
        store.close().await;
    }
}
