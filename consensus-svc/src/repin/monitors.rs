//! Asks monitors which members have failed: first this peer's own monitor and, if it does not answer or suspects a
//! member, also those of other voters. A monitor that does not answer counts as suspecting nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::monitor::VerdictsCall;
use pinfold_proto::monitor::witness_client::WitnessClient;
use pinfold_proto::types;
use pinfold_proto::types::peer::State;

use super::plan::away::{MonitorReport, decode_report};
use super::plan::sites::Sites;
use crate::cluster::Cluster;
use crate::pinset::PeerTable;

/// Deadline for the answer of one monitor. A check may wait for two answers, one after the other, and must still end
/// well within [`PAUSE`](super::plan::away::PAUSE).
const DEADLINE: Duration = Duration::from_secs(1);

pub(super) struct Reports {
    pub own: Option<MonitorReport>,
    pub others: Vec<MonitorReport>,
    /// Mean size of a pin. `None` if this peer's monitor did not answer, and 0 if the size is unknown.
    pub mean_item_bytes: Option<u64>,
}

/// Returns the reports of all monitors that answered.
pub(super) async fn ask(cluster: &Cluster, peers: &PeerTable) -> Reports {
    let mut monitor = cluster.own_monitor();
    let mut mean_item_bytes = None;
    let own = match call("ask the local monitor about the members", DEADLINE, monitor.verdicts(VerdictsCall {})).await {
        Ok(reply) => {
            mean_item_bytes = Some(reply.mean_item_bytes);
            Some(decode_report(reply.verdicts))
        }
        Err(error) => {
            tracing::debug!(%error, "the local monitor does not answer");
            None
        }
    };
    let suspects: BTreeSet<&PeerBytes> = match &own {
        Some(report) => report.iter().filter(|(_, member)| member.is_suspect).map(|(peer, _)| peer).collect(),
        None => BTreeSet::new(),
    };
    if own.is_some() && suspects.is_empty() {
        return Reports { own, others: Vec::new(), mean_item_bytes };
    }
    let is_witness = |row: &&types::Peer| {
        row.voter && row.node_id != cluster.node_id && row.state() != State::Away && !suspects.contains(row.peer_id())
    };
    let asked = peers.members().filter(is_witness).map(|row| ask_voter(cluster, row));
    let others = join_all(asked).await.into_iter().flatten().collect();
    Reports { own, others, mean_item_bytes }
}

async fn ask_voter(cluster: &Cluster, row: &types::Peer) -> Option<MonitorReport> {
    let peer = peer_from_bytes(&row.peer_id).ok()?;
    let address = row.addresses.as_ref().map(|addresses| addresses.monitor.as_str()).unwrap_or_default();
    let channel = cluster.channels.to(ServiceKind::Monitor, &peer, address);
    let mut client = WitnessClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    match call("ask a voter's monitor about the members", DEADLINE, client.testify(VerdictsCall {})).await {
        Ok(reply) => Some(decode_report(reply.verdicts)),
        Err(error) => {
            tracing::debug!(%peer, %error, "a voter's monitor does not answer");
            None
        }
    }
}

pub(super) async fn sites(cluster: &Cluster) -> pinfold_common::Result<Sites> {
    let mut monitor = cluster.own_monitor();
    let reply =
        call("ask the local monitor about the disks of the peers", DEADLINE, monitor.verdicts(VerdictsCall {})).await?;
    Ok(reply.sites.into_iter().collect())
}
