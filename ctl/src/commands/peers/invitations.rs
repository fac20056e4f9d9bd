//! `ctl peers invitations`: lists or withdraws the invitations that replace a peer.

use pinfold_common::ids::peer_from_bytes;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::InvitationsCall;
use serde_json::json;

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::output;
use crate::peer_names::PeerArg;

pub async fn run(client: &Client, encoding: Encoding, withdraw: Option<PeerArg>) -> Outcome {
    let request = InvitationsCall { withdraw: PeerArg::bytes(withdraw.as_ref(), client).await?, open: Vec::new() };
    let invitations = client.cluster().invitations(request).await?.into_inner().invitations;
    if withdraw.is_some() {
        output::note(
            "The invitations no longer replace that peer. They still contain the cluster secret; see `ctl secret rotate`.",
        );
    }
    let (mut objects, mut text) = (Vec::new(), String::new());
    for invitation in invitations {
        let peer = peer_from_bytes(&invitation.peer_id)?.to_string();
        let created = Timestamp::from_seconds(invitation.created_seconds).to_string();
        text += &format!("{peer} | {} | can be replaced since {created}\n", output::one_line(&invitation.peername));
        objects.push(json!({"peer": peer, "peername": invitation.peername, "created": created}));
    }
    match encoding {
        Encoding::Json => output::print_json(&objects),
        Encoding::Text if text.is_empty() => output::print("No invitation to replace a peer is open.\n"),
        Encoding::Text => output::print(&text),
    }
}
