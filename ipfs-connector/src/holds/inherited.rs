//! Restores the holds of earlier peers whose disks have come here without their index. These peers may still be members.

use std::collections::HashSet;

use futures::future::try_join_all;
use ipfs_node::EmbeddedNode;
use pinfold_common::PeerId;
use tokio::time::Instant;

use super::Holds;
use super::missing::all_copies;
use crate::error::Result;

/// A search rests this many times as long as it has worked.
const REST_FACTOR: u32 = 100;

/// What has been searched in the present log.
#[derive(Default)]
pub(super) struct Search {
    /// The earlier peers whose copies have all been found. Those of the others may be on a disk that is yet to be read.
    finished: HashSet<PeerId>,
    pub rests_until: Option<Instant>,
}

impl Holds {
    pub(super) async fn restore_inherited(&self, node: &EmbeddedNode, search: &mut Search) -> Result<()> {
        let began = Instant::now();
        if search.rests_until.is_some_and(|until| began < until) {
            return Ok(());
        }
        for peer in node.store().earlier_peers().await?.iter().filter_map(|peer| peer.parse().ok()) {
            if search.finished.contains(&peer) {
                continue;
            }
            let has_found_all = self.restore_copies_of(node, peer).await?;
            // A hold reaches the blocks below its tops only when their links are known.
            node.store().hash_needed().await?;
            if has_found_all {
                search.finished.insert(peer);
            }
        }
        search.rests_until = Some(Instant::now() + began.elapsed() * REST_FACTOR);
        Ok(())
    }

    /// Returns whether it has found them all.
    async fn restore_copies_of(&self, node: &EmbeddedNode, peer: PeerId) -> Result<bool> {
        let peer_bytes = peer.to_bytes();
        let mut has_found_all = true;
        let mut after = None;
        loop {
            let page = self.list_records(&peer, after).await?;
            let Some(next) = page.next else { return Ok(has_found_all) };
            after = Some(next);

            let known = self.known_holds(&page.reservations).await?;
            let mut restoring = Vec::new();
            for record in &page.reservations {
                for copy in all_copies(record).filter(|copy| copy.peer_id == peer_bytes) {
                    restoring.push(self.restore_once(node, record, copy, known.contains(&copy.hold)));
                }
            }
            has_found_all &= try_join_all(restoring).await?.into_iter().all(|is_found| is_found);
        }
    }
}
