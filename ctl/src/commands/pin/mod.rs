//! The commands `ctl pin …`.

pub mod add;
pub mod bulk;
pub mod conditions;
pub mod explain;
pub mod ls;
pub mod options;
mod outside;
pub mod rm;
pub mod set;
pub mod update;
pub mod verify;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use pinfold_common::json::PinSource;
use pinfold_common::pin::Pin;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, ids};
use pinfold_proto::{api, types};
use rand::Rng as _;

use super::wait::{self, Target};
use crate::cli::CidArg;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::add::PinAdd;
use crate::commands::pin::explain::PinExplain;
use crate::commands::pin::ls::PinLs;
use crate::commands::pin::options::Expiry;
use crate::commands::pin::options::PinOptions;
use crate::commands::pin::options::PinResult;
use crate::commands::pin::rm::PinRm;
use crate::commands::pin::set::PinSet;
use crate::commands::pin::update::PinUpdate;
use crate::output;

/// Delay between a change and the request for its status, if `--wait` is not given. Most changes complete within this
/// time.
const STATUS_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub struct PinArguments {
    #[command(subcommand)]
    pub command: Option<PinCommand>,
    #[command(flatten)]
    pub add: PinAdd,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum PinCommand {
    /// Pin a CID or a path, or change an existing pin.
    ///
    /// If the CID is already pinned, only the options that you specify change. To clear an option, use --name "",
    /// --expire-in never, --origins "" or --clear-metadata.
    Add(PinAdd),
    /// Unpin a CID, a path, or all pins that match --filter
    Rm(PinRm),
    /// Change the options of all pins that match --filter.
    ///
    /// For example, `ctl pin set --filter name=backup-* --replication 3` changes the number of copies of these pins,
    /// and keeps their other options. To change a single pin, use `ctl pin add`.
    Set(PinSet),
    /// Pin a new version of some content, with the options of the existing pin. IPFS nodes fetch only the changed
    /// blocks
    Update(PinUpdate),
    /// List all pins, search for pins, or show one pin.
    ///
    /// If you specify several conditions, a pin must meet all of them. For example, `ctl pin ls --name-contains backup
    /// --status pin_error` lists the backups that could not be pinned. Search results begin with the newest pin.
    Ls(Box<PinLs>),
    /// Explain the status of a pin on each peer, and how to fix problems
    Explain(PinExplain),
    /// Hash every block of a pin on every holder, and repair the copies.
    ///
    /// Blocks that are missing or damaged are fetched from other peers. If that fails, the command names the files that
    /// are affected. It exits with 1 unless every holder has a complete copy afterwards.
    Verify {
        /// CID of the pin
        cid: CidArg,
    },
}

/// Converts the command-line options of a pin.
pub fn options(arguments: &PinOptions) -> Outcome<types::PinOptions> {
    let metadata: BTreeMap<String, String> = arguments.metadata.iter().cloned().collect();
    let options = pinfold_common::pin::PinOptions {
        replication_factor_min: arguments.replication_min.unwrap_or_default(),
        replication_factor_max: arguments.replication_max.unwrap_or_default(),
        name: arguments.name.clone().unwrap_or_default(),
        shard_size_bytes: 0,
        metadata,
        pin_update: None,
        expire_at: arguments.expire_in.map(expire_at).transpose()?.unwrap_or_default(),
        origins: origins(arguments.origins.as_deref().unwrap_or_default())?,
    };
    Ok(options.into())
}

/// Returns the time at which a pin expires. A pin with the default timestamp never expires.
fn expire_at(expiry: Expiry) -> Outcome<Timestamp> {
    match expiry {
        Expiry::Never => Ok(Timestamp::default()),
        Expiry::After(duration) => Timestamp::from(SystemTime::now())
            .checked_add(duration)
            .ok_or_else(|| Failure::local("reading --expire-in", "too far in the future")),
    }
}

fn origins(texts: &[String]) -> Outcome<Vec<multiaddr::Multiaddr>> {
    let parsed = texts.iter().filter(|text| !text.is_empty()).map(|text| {
        let address = pinfold_common::address::parse_multiaddr(text);
        address.map_err(|error| Failure::local("reading --origins", error))
    });
    parsed.collect()
}

pub fn user_allocations(arguments: &PinOptions) -> Vec<Vec<u8>> {
    arguments.allocations.iter().map(|peer| peer.0.to_bytes()).collect()
}

/// Creates an idempotency key: the cluster applies requests with the same key only once.
pub fn request_key() -> Vec<u8> {
    rand::rng().random::<[u8; 16]>().to_vec()
}

/// Whether the pin still exists after an unpin request, because other users have pinned the same content.
pub fn is_kept(unpinned: &api::PinnedItem) -> bool {
    unpinned.pin.as_ref().is_some_and(|pin| pin.revision == unpinned.index)
}

/// Parses a target as a CID. Returns `None` for a path, which an IPFS node has to resolve.
pub fn parse_target(target: &str) -> Outcome<Option<Cid>> {
    if target.contains('/') {
        return Ok(None);
    }
    ids::parse_cid(target).map(Some).map_err(|error| Failure::local("parsing CID or path", error))
}

/// Creates a request that changes only the given options. The request has no CID yet. `replication` takes precedence
/// over the factors in `given`.
fn change(replication: Option<i32>, given: &PinOptions) -> Outcome<api::PinRequest> {
    let options = options(given)?;
    Ok(api::PinRequest {
        replication_factor_min: replication.or(given.replication_min),
        replication_factor_max: replication.or(given.replication_max),
        name: given.name.clone(),
        expire_at_seconds: given.expire_in.map(|_| options.expire_at_seconds),
        metadata: options.metadata,
        origins: given.origins.as_ref().map(|_| api::Origins { addresses: options.origins }),
        user_allocations: user_allocations(given),
        ..api::PinRequest::default()
    })
}

/// Waits if `--wait` is given, then prints the pin or its status.
pub async fn print_result(
    client: &Client,
    encoding: Encoding,
    item: api::PinnedItem,
    arguments: &PinResult,
    source: PinSource<'_>,
    target: impl Fn(&Pin) -> Target,
) -> Outcome {
    let pin = item.pin.ok_or_else(|| Failure::local("reading the answer", "the pin is missing"))?;
    let parsed = Pin::try_from(pin.clone())?;
    let reached = match arguments.wait {
        true => Some(wait::until(client, &parsed.cid, target(&parsed), &arguments.waiting, |_| {}).await?),
        false => None,
    };
    if arguments.no_status {
        return output::print_pin(encoding, pin, source);
    }
    let info = match reached {
        Some(info) => info,
        None => {
            tokio::time::sleep(STATUS_DELAY).await;
            let request = api::StatusRequest { cid: parsed.cid.to_bytes(), local: false, former_holders: false };
            client.pins().status(request).await?.into_inner()
        }
    };
    output::print_status(encoding, &info)
}
