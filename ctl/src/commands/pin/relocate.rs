//! `ctl pin move`: gives a pin to other peers.

use pinfold_common::formats::json::PinSource;
use pinfold_common::model::pin::Pin;
use pinfold_proto::{api, types};

use super::options::PinResult;
use super::print_result;
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::commands::wait::Target;
use crate::named::PinArg;
use crate::peer_names::PeerArg;

#[derive(Clone, Debug, clap::Args)]
pub struct PinMove {
    /// CID of the pin
    pub cid: PinArg,
    /// The new holders, separated by commas. If they are fewer than the pin's minimum, some present holders stay
    #[arg(long, required = true, value_delimiter = ',', value_name = "PEER,…")]
    pub to: Vec<PeerArg>,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinMove) -> Outcome {
    let mut peers = Vec::new();
    for peer in &arguments.to {
        peers.push(peer.id(client).await?.to_bytes());
    }
    let cid = arguments.cid.to_change(client).await?.cid.to_bytes();
    let pin = client.repin().r#move(types::MoveCall { cid, peers }).await?.into_inner();
    let item = api::PinnedItem { index: pin.revision, pin: Some(pin), ..api::PinnedItem::default() };
    // The old holders keep their copies during the move, so they would satisfy a minimum at once.
    let target = |_: &Pin| Target::Pinned { minimum: -1 };
    print_result(client, encoding, item, &arguments.result, PinSource::State, target).await
}
