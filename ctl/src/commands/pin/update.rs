//! `ctl pin update <existing> <new>`: pins new content with the options of an existing pin, which stays pinned.

use pinfold_common::content_address::Content;
use pinfold_common::formats::json::PinSource;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::Pin;
use pinfold_common::model::privacy::is_private;

use pinfold_proto::api;

use super::add::submit;
use super::{expire_at, parse_target, print_result};
use crate::commands::privacy::PrivacyFlags;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::{Expiry, PinResult};
use crate::commands::wait::Target;
use crate::named::PinArg;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct PinUpdate {
    /// CID of the existing pin, which stays pinned
    pub existing: PinArg,
    /// New content to pin: a CID, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH")]
    pub target: String,
    /// Label of the new pin. If empty, the label of the existing pin is used
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub name: String,
    /// Time after which the new pin expires, such as 12h, 30d, 6mo or 10y, or a date
    #[arg(long, value_name = "DURATION")]
    pub expire_in: Option<Expiry>,
    /// Number of copies of the new pin; 0 for the configured default, -1 for a copy on every peer. If omitted, the
    /// number of the existing pin is used
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i32).range(-1..))]
    pub replication: Option<i32>,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinUpdate) -> Outcome {
    let content = parse_target(&arguments.target)?;
    let expiry = arguments.expire_in.map(expire_at).transpose()?;
    let existing = arguments.existing.to_change(client).await?;
    let request = api::PinRequest {
        name: Some(arguments.name).filter(|name| !name.is_empty()),
        expire_at_seconds: expiry.map(|time| if time.is_unset() { 0 } else { time.seconds }),
        pin_update: existing.cid.to_bytes(),
        owner: existing.owner.clone(),
        ..api::PinRequest::default()
    };
    let mut item = submit(client, content, request.clone()).await?;
    super::notes::expiry_of(&request, &item);
    if let Some(copies) = arguments.replication {
        item = set_copies(client, &item, copies, existing.owner).await?;
    }
    if let Some(pin) = &item.pin {
        PrivacyFlags::default().report_on_pin(client, &cid_from_bytes(&pin.cid)?, is_private(pin), false).await?;
    }
    let source = PinSource::Submitted { user_allocations: &[] };
    let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &arguments.result, source, target).await
}

/// Changes the number of copies of the new pin. This needs a second request, because an update always takes the number
/// of the existing pin, as in IPFS Cluster.
async fn set_copies(
    client: &Client,
    updated: &api::PinnedItem,
    copies: i32,
    owner: Option<String>,
) -> Outcome<api::PinnedItem> {
    let pin = updated.pin.as_ref().ok_or_else(|| Failure::local("reading the answer", "the pin is missing"))?;
    let cid = cid_from_bytes(&pin.cid)?;
    let request = api::PinRequest {
        replication_factor_min: Some(copies),
        replication_factor_max: Some(copies),
        owner,
        ..api::PinRequest::default()
    };
    submit(client, Content::Cid(cid), request).await.inspect_err(|_| {
        output::note(format_args!(
            "{cid} is pinned with as many copies as the existing pin; to change that, use `ctl pin add --replication`"
        ));
    })
}
