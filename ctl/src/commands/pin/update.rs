//! `ctl pin update <existing> <new>`: pins new content with the options of an existing pin, which stays pinned.

use std::time::Duration;

use pinfold_common::json::PinSource;
use pinfold_common::pin::Pin;
use pinfold_common::time::Timestamp;
use pinfold_proto::api;

use super::add::submit;
use super::{parse_target, print_result};
use crate::cli;
use crate::cli::CidArg;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinResult;
use crate::commands::wait::Target;

#[derive(Clone, Debug, clap::Args)]
pub struct PinUpdate {
    /// CID of the existing pin, which stays pinned
    pub existing: CidArg,
    /// New content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: String,
    /// Name of the new pin. If empty, the name of the existing pin is used
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// Time after which the new pin expires, such as 12h or 1h30m
    #[arg(long, value_parser = cli::duration, value_name = "DURATION")]
    pub expire_in: Option<Duration>,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinUpdate) -> Outcome {
    let cid = parse_target(&arguments.target)?;
    let expire_at = match arguments.expire_in {
        None => None,
        Some(duration) => {
            let at = Timestamp::now().checked_add(duration);
            Some(at.ok_or_else(|| Failure::local("reading --expire-in", "too far in the future"))?.seconds)
        }
    };
    let request = api::PinRequest {
        cid: cid.map(|cid| cid.to_bytes()).unwrap_or_default(),
        name: Some(arguments.name).filter(|name| !name.is_empty()),
        expire_at_seconds: expire_at,
        pin_update: arguments.existing.0.to_bytes(),
        ..api::PinRequest::default()
    };
    let item = submit(client, arguments.target, cid, request).await?;
    let source = PinSource::Submitted { user_allocations: &[] };
    let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &arguments.result, source, target).await
}
