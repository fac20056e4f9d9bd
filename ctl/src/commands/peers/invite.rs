//! `ctl peers invite`: prints the command that adds a new machine to the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use pinfold_common::address::{host_port, is_loopback};
use pinfold_common::config::{Args, FILE_NAME, File, PEER_OF_UP};
use pinfold_common::security::invitation::Invitation;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_proto::api::{IdRequest, InviteRequest, SummaryRequest};
use pinfold_proto::types::{Replacement, SurvivalCall};

use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::commands::config;
use crate::output;
use crate::peer_names::PeerArg;

#[derive(Clone, Debug, clap::Args)]
pub struct Invite {
    /// Let the new machine take over the name, the zone and the pins of this peer, which is gone for good. Such an
    /// invitation works once
    #[arg(long, value_name = "PEER")]
    pub replace: Option<PeerArg>,
    /// Replace the peer even if it has the only copy of a pin, and its data disk is lost too
    #[arg(long, requires = "replace")]
    pub force: bool,
}

pub async fn run(global: &Global, client: &Client, arguments: Invite) -> Outcome {
    let replace = PeerArg::bytes(arguments.replace.as_ref(), client).await?;
    let reply =
        client.cluster().invite(InviteRequest { replace: replace.clone(), force: arguments.force }).await?.into_inner();
    let mut invitation = reply.invitation.unwrap_or_default();
    if invitation.secret.is_empty() {
        invitation.secret = own_secret(global, &reply.secret_fingerprint)?.as_bytes().to_vec();
    }
    let invitation = Invitation::try_from(invitation)?;
    let addresses: Vec<String> = invitation.members.iter().filter_map(|member| host_port(member).ok()).collect();
    let backend = client.cluster().id(IdRequest {}).await?.into_inner().backend;
    // Suggest the same type of IPFS node as on this peer, because most clusters use one type. The operator can change
    // the printed command.
    let ipfs = if backend == "embedded" { "--ipfs embedded " } else { "" };
    let command = format!("ctl join {ipfs}{invitation}");
    match global.encoding() {
        Encoding::Text => output::print(&format!("{command}\n"))?,
        Encoding::Json => output::print_json(&serde_json::json!({
            "command": command,
            "invitation": invitation.to_string(),
            "members": invitation.members,
        }))?,
    }
    output::note(format_args!(
        "Run this command on the new machine, which joins through {}.\n\
         To run the peer with systemd or in a container, set PINFOLD_INVITATION to the last word of the command \
         instead.\n\
         The command contains the cluster secret. Treat it like a password.",
        addresses.join(" or ")
    ));
    if let Some(replacement) = &invitation.replacement {
        explain_replacement(client, &replace, replacement).await;
    }
    let has_zone = invitation.replacement.as_ref().is_some_and(|old| !old.zone.is_empty());
    let summary =
        client.cluster().summary(SummaryRequest {}).await.map(tonic::Response::into_inner).unwrap_or_default();
    let zones: BTreeSet<String> =
        summary.peers.into_iter().map(|peer| peer.zone).filter(|zone| !zone.is_empty()).collect();
    if !zones.is_empty() && !has_zone {
        let zones = Vec::from_iter(zones).join(", ");
        output::note(format_args!("Add --zone with the room or site of the new machine. Zones so far: {zones}."));
    }
    if addresses.iter().all(|address| is_loopback(address)) {
        output::note(
            "Warning: other machines cannot reach this address. Set services.consensus.announce_multiaddress to one \
             that they can reach, and restart this peer.",
        );
    }
    Ok(())
}

/// Says ahead what the leader will check at the join.
async fn explain_replacement(client: &Client, peer_id: &[u8], old: &Replacement) {
    let name = output::one_line(&old.peername);
    output::note(format_args!(
        "The new peer takes the place of {name}, at the old address or another one. If the data disk has survived, name \
         its folder with --data."
    ));
    if old.id == 0 {
        output::note(
            "Warning: no leader with 0.6.0 has recorded this invitation, so it does not end when the old peer returns.",
        );
    }
    let Ok(survival) = client.cluster().survival(SurvivalCall::default()).await.map(tonic::Response::into_inner) else {
        return;
    };
    if survival.peers.iter().any(|peer| peer.peer_id == peer_id && (peer.follows || peer.serves)) {
        output::note(format_args!("Warning: {name} is running. The new peer can join only after you have stopped it."));
    }
    let outage = survival.outages.iter().find(|outage| outage.peers == [peer_id]);
    let unreadable = outage.map_or(0, |outage| outage.unreadable_pins + outage.other_unreadable_pins);
    if unreadable > 0 {
        let then = if old.force { "They will be reported as lost" } else { "The join then needs --force here" };
        output::note(format_args!(
            "Warning: the other working peers have no copy of {}. {then}, unless the new peer has the old data disk.",
            output::count(unreadable, "pin")
        ));
    }
}

/// Reads the cluster secret from the configuration of the local peer. While the cluster has no users, the API does not
/// reveal the secret, because any program on the machine could request it.
fn own_secret(global: &Global, fingerprint: &str) -> Outcome<ClusterSecret> {
    let secret_in = |args: &Args| File::load(args).and_then(|file| file.secret());
    let of_up = secret_in(&Args { folder: Some(Path::new(PEER_OF_UP).to_owned()), ..Args::default() });
    if let Some(secret) = of_up.ok().filter(|secret| global.config.is_none() && secret.fingerprint() == fingerprint) {
        return Ok(secret);
    }
    let folder = config::folder(global)?;
    let problem = match secret_in(&config::args(global)) {
        Err(_) if !folder.join(FILE_NAME).exists() => format!("there is no peer in {}", folder.display()),
        Ok(secret) if secret.fingerprint() == fingerprint => return Ok(secret),
        Ok(_) => "the local configuration belongs to another cluster".to_owned(),
        Err(error) => error.message,
    };
    Err(Failure::local(
        "reading the cluster secret",
        format_args!(
            "{problem}\nThe API gives the secret only to administrators who have logged in. Create the first one with \
             `ctl user add`, or set the folder of the peer with --config"
        ),
    ))
}
