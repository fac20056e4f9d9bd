//! Notices a second process with the identity and the state of a member, as after cloning a virtual machine. The two
//! would vote independently under one node ID, so the one at the member's address stays, and the other one stops.

use std::time::Duration;

use pinfold_common::machine::interfaces;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::{IdentifyCall, IdentifyReply};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::Config;
use crate::pinset::PeerTable;

/// It is short, because a peer that has moved waits this long for its old address.
const ORIGINAL_DEADLINE: Duration = Duration::from_millis(1500);
const IDENTIFY_DEADLINE: Duration = Duration::from_secs(5);

pub async fn identify(channels: &Channels, peer: &PeerId, address: &str) -> Result<IdentifyReply> {
    let mut client = MembershipClient::new(channels.to(ServiceKind::Consensus, peer, address));
    call("ask a peer for its cluster", IDENTIFY_DEADLINE, client.identify(IdentifyCall {})).await
}

/// Whether a process other than `instance` answers for `peer` at this address.
pub async fn has_other_instance(channels: &Channels, peer: &PeerId, address: &str, instance: u64) -> bool {
    match timeout(ORIGINAL_DEADLINE, identify(channels, peer, address)).await {
        Ok(Ok(reply)) => reply.instance != instance,
        // The process has proved the identity, and is of another release.
        Ok(Err(error)) => error.code == pinfold_common::Code::Incompatible,
        Err(_) => false,
    }
}

/// Before the start of Raft: returns the address of this node in the peerset, if another process runs there.
pub async fn find_original(config: &Config, channels: &Channels, peers: &PeerTable, node_id: u64) -> Option<String> {
    let address = peers.node(node_id)?.addresses.as_ref()?.consensus.clone();
    if address == config.addresses.consensus && is_on_this_machine(&address).await {
        return None;
    }
    has_other_instance(&channels.separate(), &config.identity.peer_id, &address, config.instance)
        .await
        .then_some(address)
}

async fn is_on_this_machine(host_port: &str) -> bool {
    let Ok(Ok(mut resolved)) = timeout(ORIGINAL_DEADLINE, lookup_host(host_port)).await else { return false };
    let own = interfaces::addresses();
    resolved.any(|address| address.ip().is_loopback() || own.contains(&address.ip()))
}

/// Why a clone stops.
pub fn clone_text(config: &Config, original: &str) -> String {
    format!(
        "this is a clone, or a clone has taken its place: a peer with the same identity is running at {original}. If this \
         machine is the original, or the peer is to move here, stop that one, and start this one again. Only on a copy, \
         delete {} and the content of the data folder, and join with an invitation",
        config.folder.display()
    )
}
