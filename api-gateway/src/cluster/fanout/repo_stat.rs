//! Adds up the sizes of the IPFS repositories of all members.

use futures::future::join_all;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::NodeSettingsCall;

use super::{Scope, members};
use crate::cluster::{Cluster, PEER_DEADLINE};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepoStat {
    pub size_bytes: u64,
    pub storage_max_bytes: u64,
    /// Number of blocks in the repositories of embedded nodes. Kubo nodes are left out, because counting their blocks
    /// takes too long.
    pub blocks: u64,
}

/// Members that do not respond are left out. Fails if none responds.
pub async fn repo_stat(cluster: &Cluster) -> Result<RepoStat> {
    let asked = members(&cluster.view(), cluster.own, Scope::AllPeers).into_iter().map(|peer| {
        let mut tracker = cluster.tracker(&peer);
        async move {
            call("read the size of the IPFS repository", PEER_DEADLINE, tracker.node_settings(NodeSettingsCall {}))
                .await
        }
    });
    let answers = join_all(asked).await;
    if answers.iter().all(Result::is_err) {
        let first = answers.into_iter().find_map(Result::err);
        return Err(first.unwrap_or_else(|| Error::unavailable("this peer is not a member of a cluster yet")));
    }
    Ok(answers.iter().flatten().fold(RepoStat::default(), |sum, node| RepoStat {
        size_bytes: sum.size_bytes.saturating_add(node.repo_size_bytes),
        storage_max_bytes: sum.storage_max_bytes.saturating_add(node.storage_max_bytes),
        blocks: sum.blocks.saturating_add(node.blocks),
    }))
}
