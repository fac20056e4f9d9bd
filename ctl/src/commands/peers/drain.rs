//! The commands `ctl peers drain` and `ctl peers undrain`.

use pinfold_common::PeerId;
use pinfold_proto::api::DrainPeerRequest;

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;
use crate::peer_names::Members;

/// Starts draining the peer, and returns at once. `ctl peers ls` shows the progress.
pub async fn start(client: &Client, encoding: Encoding, peer: &PeerId) -> Outcome {
    change(client, encoding, peer, true).await
}

pub async fn stop(client: &Client, encoding: Encoding, peer: &PeerId) -> Outcome {
    change(client, encoding, peer, false).await
}

async fn change(client: &Client, encoding: Encoding, peer: &PeerId, draining: bool) -> Outcome {
    let request = DrainPeerRequest { peer_id: peer.to_bytes(), draining };
    let reply = client.cluster().drain_peer(request).await?.into_inner();
    let label = Members::for_results(client).await.label(peer);
    output::print_departure(encoding, &label, &reply.departure.unwrap_or_default())
}
