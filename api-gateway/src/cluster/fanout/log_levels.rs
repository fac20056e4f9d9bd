//! Reads and changes the log levels of the members.

use futures::future::join_all;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::rpc::channel::call;
use pinfold_proto::api;
use pinfold_proto::consensus::LogLevelsCall;

use super::{Scope, members};
use crate::cluster::{Cluster, PEER_DEADLINE};

/// Returns one entry for each member, in the order of their IDs. If a member does not respond, or refuses the levels,
/// its entry has `error` set.
pub async fn log_levels(cluster: &Cluster, scope: Scope, request: &LogLevelsCall) -> Vec<api::PeerLogLevels> {
    let asked =
        members(&cluster.view(), cluster.own, scope).into_iter().map(|peer| ask(cluster, peer, request.clone()));
    join_all(asked).await
}

async fn ask(cluster: &Cluster, peer: PeerInfo, request: LogLevelsCall) -> api::PeerLogLevels {
    let answer = call("change the log levels", PEER_DEADLINE, cluster.logs(&peer).levels(request)).await;
    let empty =
        api::PeerLogLevels { peer_id: peer.peer_id.to_bytes(), peername: peer.name, ..api::PeerLogLevels::default() };
    match answer {
        Ok(reply) => api::PeerLogLevels { configured: reply.configured, changed: reply.changed, ..empty },
        Err(error) => api::PeerLogLevels { error: error.message, ..empty },
    }
}
