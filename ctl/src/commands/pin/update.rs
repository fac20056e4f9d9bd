//! `ctl pin update <existing> <new>`: pins new content with the options of an existing pin, which stays pinned.

use pinfold_common::json::PinSource;
use pinfold_common::pin::Pin;

use pinfold_proto::api;

use super::add::submit;
use super::{expire_at, parse_target, print_result};

use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::commands::pin::options::{Expiry, PinResult};
use crate::commands::wait::Target;
use crate::named::PinArg;

#[derive(Clone, Debug, clap::Args)]
pub struct PinUpdate {
    /// CID of the existing pin, which stays pinned
    pub existing: PinArg,
    /// New content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: String,
    /// Name of the new pin. If empty, the name of the existing pin is used
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// Time after which the new pin expires, such as 12h or 30d, or a date
    #[arg(long, value_name = "DURATION")]
    pub expire_in: Option<Expiry>,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinUpdate) -> Outcome {
    let content = parse_target(&arguments.target)?;
    let expiry = arguments.expire_in.map(expire_at).transpose()?;
    let request = api::PinRequest {
        name: Some(arguments.name).filter(|name| !name.is_empty()),
        expire_at_seconds: expiry.map(|time| if time.is_unset() { 0 } else { time.seconds }),
        pin_update: arguments.existing.to_change(client).await?.to_bytes(),
        ..api::PinRequest::default()
    };
    let item = submit(client, content, request).await?;
    let source = PinSource::Submitted { user_allocations: &[] };
    let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &arguments.result, source, target).await
}
