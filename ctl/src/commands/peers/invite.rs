//! `ctl peers invite`: prints the command that adds a new machine to the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use pinfold_common::address::{host_port, is_loopback};
use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::invitation::Invitation;
use pinfold_common::tls::ClusterSecret;
use pinfold_proto::api::{IdRequest, InviteRequest, SummaryRequest};

use crate::cli::{Encoding, Global};
use crate::client::{Client, Failure, Outcome};
use crate::commands::config;
use crate::output;

pub async fn run(global: &Global, client: &Client) -> Outcome {
    let reply = client.cluster().invite(InviteRequest::default()).await?.into_inner();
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
    let summary =
        client.cluster().summary(SummaryRequest {}).await.map(tonic::Response::into_inner).unwrap_or_default();
    let zones: BTreeSet<String> =
        summary.peers.into_iter().map(|peer| peer.zone).filter(|zone| !zone.is_empty()).collect();
    if !zones.is_empty() {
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

/// Reads the cluster secret from the configuration of the local peer. While the cluster has no users, the API does not
/// reveal the secret, because any program on the machine could request it.
fn own_secret(global: &Global, fingerprint: &str) -> Outcome<ClusterSecret> {
    let secret_in = |args: &Args| File::load(args).and_then(|file| file.secret());
    let of_up = secret_in(&Args { folder: Some(Path::new(config::PEER_OF_UP).to_owned()), ..Args::default() });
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
