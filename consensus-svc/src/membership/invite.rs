//! Adds a peer at the request of a client (`POST /peers`): this peer invites the other one, which then joins as usual.
//! A peer that cannot be reached therefore never becomes a member.

use std::time::Duration;

use pinfold_common::address::{host_port, parse_multiaddr};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::rpc::channel::{CONNECT_DEADLINE, MAX_MESSAGE_BYTES, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{AddPeerCall, InviteCall};
use pinfold_proto::types;
use tokio::time::Instant;

use crate::cluster::Cluster;

/// Deadline for the invited peer to join.
const INVITE_DEADLINE: Duration = Duration::from_secs(25);
/// Time after which a failed connection is reported, whatever the cause. It is longer than any attempt to connect.
const UNREACHABLE_AFTER: Duration = CONNECT_DEADLINE.saturating_add(Duration::from_secs(1));
/// Maximum time to wait until this peer has applied the admission of the new one.
const APPLY_DEADLINE: Duration = Duration::from_secs(5);

/// Invites a peer, waits until it has joined, and returns its row in the peerset. A peer that is already a member is
/// not invited again.
pub async fn invite(cluster: &Cluster, request: AddPeerCall) -> Result<types::Peer> {
    let peer = peer_from_bytes(&request.peer_id)?;
    let known = cluster.state.facts();
    if let Some(row) = known.peers.member(request.peer_id()) {
        return Ok(row.clone());
    }
    let address = address_of(cluster, &peer, &request.address)?;
    if known.cluster_id.is_empty() {
        return Err(Error::unavailable(
            "add a peer: this cluster does not exist yet, because its founders are still starting",
        ));
    }
    if !request.address.is_empty() {
        let testing = cluster.channels.test_connection(ServiceKind::Consensus, &peer, &address);
        hide_cause(&peer, &address, testing).await?;
    }
    ask_to_join(cluster, &peer, &address).await.map_err(|error| error.context(format!("add peer {peer}")))?;
    let mut facts = cluster.state.watch_facts();
    let applied = facts.wait_for(|facts| facts.peers.member(request.peer_id()).is_some());
    let row = match tokio::time::timeout(APPLY_DEADLINE, applied).await {
        Ok(Ok(facts)) => facts.peers.member(request.peer_id()).cloned(),
        Ok(Err(_)) | Err(_) => None,
    };
    row.ok_or_else(|| {
        Error::outcome_unknown(format!(
            "add peer {peer}: the peer has joined, but this peer's state does not show it yet"
        ))
    })
}

/// Reports every failed connection with the same message after the same time, and logs the cause. Otherwise, users of
/// the API could find out which ports are open on other machines.
async fn hide_cause(peer: &PeerId, address: &str, connecting: impl Future<Output = Result<()>>) -> Result<()> {
    let reported_at = Instant::now() + UNREACHABLE_AFTER;
    let Err(error) = connecting.await else { return Ok(()) };
    tracing::warn!(%peer, address, %error, "cannot add a peer");
    tokio::time::sleep_until(reported_at).await;
    Err(Error::unavailable(format!(
        "add peer {peer}: it does not respond at this address; the log of consensus-svc contains the cause"
    )))
}

/// Asks a peer to join this cluster. `Code::Rejected` means that the peer declines, because its own cluster has data.
pub(super) async fn ask_to_join(cluster: &Cluster, peer: &PeerId, address: &str) -> Result<()> {
    let channel = cluster.channels.to(ServiceKind::Consensus, peer, address);
    let mut client = MembershipClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let cluster_id = cluster.state.facts().cluster_id.clone();
    let call = InviteCall { cluster_id, address: cluster.config.addresses.consensus.clone() };
    match tokio::time::timeout(INVITE_DEADLINE, client.invite(call)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(explain(status)),
        Err(_) => {
            Err(Error::outcome_unknown(format!("the peer has not joined within {INVITE_DEADLINE:?}; see ctl peers ls")))
        }
    }
}

/// Returns the given address, or else the one from `cluster.peer_addresses` or the `peerstore` file.
fn address_of(cluster: &Cluster, peer: &PeerId, given: &str) -> Result<String> {
    if !given.is_empty() {
        let address = parse_multiaddr(given).map_err(|error| error.context("address"))?;
        return host_port(&address).map_err(|error| error.context("address"));
    }
    let known = cluster.config.known_peers.iter().find(|known| known.peer_id == *peer);
    known.map(|known| known.host_port.clone()).ok_or_else(|| {
        Error::rejected(format!(
            "the address of peer {peer} is unknown: specify it (ctl peers add {peer} <multiaddress>), or start \
             that peer with --bootstrap {}",
            cluster.config.multiaddresses.first().map(String::as_str).unwrap_or_default()
        ))
    })
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::identity::Identity;

    use super::*;

    // guarantees: S15
    #[tokio::test(start_paused = true)]
    async fn closed_silent_and_foreign_ports_cannot_be_told_apart() {
        let peer = Identity::generate().peer_id;
        let mut answers = Vec::new();
        for (cause, after) in [
            ("connection refused", Duration::ZERO),
            ("the server does not use TLS", Duration::from_millis(3)),
            ("no connection within 3s", CONNECT_DEADLINE),
        ] {
            let started = Instant::now();
            let connecting = async {
                tokio::time::sleep(after).await;
                Err(Error::unavailable(cause))
            };
            let error = hide_cause(&peer, "10.0.0.1:22", connecting).await.unwrap_err();
            answers.push((error, started.elapsed()));
        }
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
        assert_eq!(hide_cause(&peer, "10.0.0.1:9096", async { Ok(()) }).await, Ok(()));
    }
}
