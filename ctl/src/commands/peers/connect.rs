//! `ctl peers connect`: uses the certificate of the local peer, because the API refuses changes without a leader.

use std::time::Duration;

use pinfold_common::config::File;
use pinfold_common::rpc::channel::call;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::rendezvous_client::RendezvousClient;
use pinfold_proto::consensus::{ConnectCall, ConnectReply};
use serde_json::json;

use crate::cli::{Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::commands::config;
use crate::{local, output};

const CONNECT_DEADLINE: Duration = Duration::from_secs(30);

pub async fn run(global: &Global, hosts: Vec<String>) -> Outcome {
    let ConnectReply { found, problems, missing } =
        ask(global, hosts).await.map_err(|error| Failure::local("connecting the peers", error))?;
    match global.encoding() {
        Encoding::Json => {
            let found: Vec<_> =
                found.iter().map(|peer| json!({"peername": peer.peername, "address": peer.address})).collect();
            output::print_json(&json!({"found": found, "problems": problems, "missing": missing}))?;
        }
        Encoding::Text => {
            for peer in &found {
                output::print(&format!("{} is at {}\n", output::one_line(&peer.peername), peer.address))?;
            }
            problems.iter().for_each(output::note);
            if !missing.is_empty() {
                output::note(format_args!(
                    "Still not found: {}. Run this again with all addresses.",
                    missing.join(", ")
                ));
            }
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::Exit(1)) }
}

async fn ask(global: &Global, hosts: Vec<String>) -> Result<ConnectReply> {
    let file = File::load(&config::args(global)).map_err(|error| error.context("run this on the machine of a peer"))?;
    let channels = local::channels(&file)?;
    let mut client = RendezvousClient::new(channels.to(
        ServiceKind::Consensus,
        &channels.own(),
        &file.local(ServiceKind::Consensus)?,
    ));
    match call("ask the local peer", CONNECT_DEADLINE, client.connect_members(ConnectCall { hosts })).await {
        Err(error) if error.code == Code::Incompatible => {
            Err(Error::rejected("the local peer has not joined a cluster yet"))
        }
        reply => reply,
    }
}
