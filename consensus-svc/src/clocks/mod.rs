//! Compares the clocks of the leader and of the other voters. `plan` decides up to which time anything may expire.

pub mod plan;

use std::time::Duration;

use pinfold_common::rpc::channel::call;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::VerdictsCall;

use self::plan::Clocks;
use crate::cluster::Cluster;

/// Deadline for asking the monitor for the voters' clocks.
const VERDICTS_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the clocks of the voters. If the monitor does not answer, only the leader's clock is known.
pub async fn read(cluster: &Cluster, leader: i64) -> Clocks {
    let facts = cluster.state.facts();
    let voters: Vec<&PeerBytes> = facts
        .peers
        .members()
        .filter(|row| row.voter && row.node_id != cluster.node_id)
        .map(|row| row.peer_id())
        .collect();
    if voters.is_empty() {
        return Clocks { leader, others: Vec::new(), other_voters: 0 };
    }
    let mut monitor = cluster.own_monitor();
    let verdicts = match call("ask for the voters' clocks", VERDICTS_DEADLINE, monitor.verdicts(VerdictsCall {})).await
    {
        Ok(reply) => reply.verdicts,
        Err(error) => {
            tracing::debug!(%error, "cannot read the voters' clocks");
            Vec::new()
        }
    };
    let others = verdicts
        .iter()
        .filter(|verdict| voters.contains(&verdict.peer_id()))
        .filter_map(|verdict| verdict.wall_clock.map(|clock| clock.seconds))
        .collect();
    Clocks { leader, others, other_voters: voters.len() }
}
