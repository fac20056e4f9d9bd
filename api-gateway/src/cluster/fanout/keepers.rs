//! Asks the peers which pins and uploads have a block.

use std::collections::BTreeSet;

use futures::future::join_all;
use pinfold_proto::connector::{KeepersCall, SuspectsCall};

use super::Patience;
use crate::cluster::Cluster;

#[derive(Default)]
pub struct Keepers {
    /// The CIDs of some of the pins.
    pub pins: Vec<Vec<u8>>,
    /// The IDs of some of the uploads.
    pub uploads: Vec<u64>,
    /// The block is left from private content that has been removed.
    pub was_private: bool,
    /// A private pin that the pinset has lost has the block.
    pub is_held_in_private: bool,
    /// The IDs of the peers that have not answered, or cannot tell.
    pub silent: Vec<Vec<u8>>,
}

impl Keepers {
    pub fn exist(&self) -> bool {
        !self.uploads.is_empty() || !self.pins.is_empty()
    }
}

pub async fn keepers(cluster: &Cluster, call: &KeepersCall) -> Keepers {
    let view = cluster.view();
    let asked = view.peerset.storing().map(|peer| async move {
        let mut holdings = cluster.streams().holdings(peer);
        let request = holdings.keepers(call.clone());
        cluster.silent_peers.ask(&peer.peer_id, Patience::Short, "find what keeps the content", request).await
    });
    let mut all = Keepers::default();
    for (peer, reply) in view.peerset.storing().zip(join_all(asked).await) {
        match reply {
            Ok(reply) => {
                all.pins.extend(reply.pins);
                all.uploads.extend(reply.uploads);
                all.was_private |= reply.was_private;
                all.is_held_in_private |= reply.is_held_in_private;
                if reply.is_unsure {
                    all.silent.push(peer.peer_id.to_bytes());
                }
            }
            Err(_) => all.silent.push(peer.peer_id.to_bytes()),
        }
    }
    all
}

/// The entries about which it is worth asking [`keepers`]. If a peer does not answer, that is all of them.
pub async fn suspects(cluster: &Cluster, call: &SuspectsCall) -> BTreeSet<Vec<u8>> {
    let view = cluster.view();
    let asked = view.peerset.storing().map(|peer| async move {
        let mut holdings = cluster.streams().holdings(peer);
        let request = holdings.suspects(call.clone());
        let reply = cluster.silent_peers.ask(&peer.peer_id, Patience::Short, "look for private entries", request).await;
        reply.map_or_else(|_| call.entries.clone(), |reply| reply.entries)
    });
    join_all(asked).await.into_iter().flatten().collect()
}
