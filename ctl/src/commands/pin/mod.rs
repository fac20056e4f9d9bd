//! The commands `ctl pin …`.

pub mod add;
mod audit;
pub mod bulk;
pub mod conditions;
pub mod explain;
pub mod filter;
pub mod follow;
mod list_file;
pub mod ls;
pub mod notes;
pub mod options;
mod outside;
pub mod relocate;
pub mod removed;
mod requests;
pub mod rm;
pub mod set;
pub mod update;
pub mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use pinfold_common::content_address::{Content, other_version, to_cid};
use pinfold_common::formats::json::PinSource;
use pinfold_common::model::pin::Pin;
use pinfold_common::model::pin::Privacy;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code};
use pinfold_proto::{api, types};
use rand::RngExt as _;

use super::wait::{self, Target};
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
use crate::named::own_pin;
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
    /// Keep whatever somebody else's IPNS name or domain points to.
    ///
    /// The old version is unpinned only when the new one is complete. If the name does not resolve, nothing changes.
    Follow(follow::PinFollow),
    /// Unpin a CID, a path, or all pins that match --filter
    Rm(PinRm),
    /// Bring back a pin that was removed or has expired, with its label and options.
    ///
    /// This works for as long as a peer or the IPFS network has the content. `ctl pin ls --removed` lists the pins. To undo
    /// a mistaken `ctl pin rm --filter`, use the same --filter, and --since.
    Restore(removed::PinRestore),
    /// Change the options of all pins that match --filter.
    ///
    /// For example, `ctl pin set --filter name=backup-* --replication 3` changes the number of copies of these pins,
    /// and keeps their other options. To change a single pin, use `ctl pin add`.
    Set(PinSet),
    /// Pin a new version of some content, with the options of the existing pin. IPFS nodes fetch only the changed
    /// blocks
    Update(PinUpdate),
    /// Move a pin to other peers. The old copies are removed when the new ones are complete
    Move(relocate::PinMove),
    /// List all pins, search for pins, or show one pin.
    ///
    /// If you specify several conditions, a pin must meet all of them. For example, `ctl pin ls --name-contains backup
    /// --status pin_error` lists the backups that could not be pinned. Search results begin with the newest pin.
    Ls(Box<PinLs>),
    /// Explain the status of a pin on each peer, and how to fix problems
    Explain(PinExplain),
    /// Hash every block of one or many pins on every holder, and repair the copies.
    ///
    /// Blocks that are missing or damaged are fetched from other peers. If that fails, the command names the files that
    /// are affected. It exits with 1 unless the pin has enough copies afterwards, and all are complete.
    Verify(verify::PinVerify),
}

impl PinCommand {
    /// The CID of the pin that the command needs.
    pub fn existing_pin(&self) -> Option<Cid> {
        match self {
            PinCommand::Add(_) | PinCommand::Follow(_) | PinCommand::Set(_) | PinCommand::Restore(_) => None,
            PinCommand::Rm(rm) => to_cid(rm.target.as_deref()?).ok(),
            PinCommand::Update(update) => update.existing.typed(),
            PinCommand::Move(relocation) => relocation.cid.typed(),
            PinCommand::Ls(ls) => ls.cid.as_ref()?.typed(),
            PinCommand::Explain(PinExplain { cid, .. }) => cid.typed(),
            PinCommand::Verify(verify) => verify.cid.as_ref()?.typed(),
        }
    }
}

/// Returns a pin, or `None` if the CID is not pinned.
pub async fn find(client: &Client, cid: &Cid) -> Outcome<Option<types::Pin>> {
    let send = || {
        let mut pins = client.pins();
        let request = api::GetRequest { cid: cid.to_bytes(), consistent: false };
        async move { pins.get(request).await }
    };
    match bulk::retrying(send).await {
        Ok(reply) => Ok(reply.into_inner().pin),
        Err(Failure::Api(error)) if error.code == Code::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Tells the user if a CID is not pinned, but its content is, under the other CID version.
pub async fn note_other_version(client: &Client, cid: &Cid) {
    let get = async |cid: &Cid| client.pins().get(api::GetRequest { cid: cid.to_bytes(), consistent: false }).await;
    if let Some(other) = other_version(cid)
        && get(&other).await.is_ok()
        && get(cid).await.is_err_and(|status| status.code() == tonic::Code::NotFound)
    {
        output::note(format_args!("{cid} is not pinned, but the same content is pinned as {other}"));
    }
}

/// Converts the command-line options of a pin.
pub fn options(arguments: &PinOptions) -> Outcome<types::PinOptions> {
    let metadata: BTreeMap<String, String> = arguments.metadata.iter().cloned().collect();
    let options = pinfold_common::model::pin::PinOptions {
        replication_factor_min: arguments.replication_min.unwrap_or_default(),
        replication_factor_max: arguments.replication_max.unwrap_or_default(),
        name: arguments.name.clone().unwrap_or_default(),
        shard_size_bytes: 0,
        metadata,
        pin_update: None,
        privacy: arguments.privacy.stated().map(Privacy::of),
        expire_at: arguments.expire_in.map(expire_at).transpose()?.unwrap_or_default(),
        origins: origins(arguments.origins.as_deref().unwrap_or_default())?,
    };
    Ok(options.into())
}

/// Returns the time at which a pin expires. A pin with the default timestamp never expires.
pub fn expire_at(expiry: Expiry) -> Outcome<Timestamp> {
    match expiry {
        Expiry::Never => Ok(Timestamp::default()),
        Expiry::At(time) => Ok(time),
        Expiry::After(period) => {
            period.after(Timestamp::now()).ok_or_else(|| Failure::local("reading --expire-in", "too far in the future"))
        }
    }
}

fn origins(texts: &[String]) -> Outcome<Vec<multiaddr::Multiaddr>> {
    let parsed = texts.iter().filter(|text| !text.is_empty()).map(|text| {
        let address = pinfold_common::address::parse_multiaddr(text);
        address.map_err(|error| Failure::local("reading --origins", error))
    });
    parsed.collect()
}

pub async fn user_allocations(client: &Client, arguments: &PinOptions) -> Outcome<Vec<Vec<u8>>> {
    let mut peers = Vec::new();
    for peer in &arguments.allocations {
        peers.push(peer.id(client).await?.to_bytes());
    }
    Ok(peers)
}

/// Creates an idempotency key: the cluster applies requests with the same key only once.
pub fn request_key() -> Vec<u8> {
    rand::rng().random::<[u8; 16]>().to_vec()
}

/// Whether the pin still exists after an unpin request, because other users have pinned the same content.
pub fn is_kept(unpinned: &api::PinnedItem) -> bool {
    unpinned.pin.as_ref().is_some_and(|pin| pin.revision == unpinned.index)
}

/// Like [`parse_target`], but other text may be the name of one of the caller's pins. In this case, it also returns the
/// caller, because a name stands only for the caller's own request, even if that is an administrator.
pub async fn own_target(client: &Client, target: &str) -> Outcome<(Content, Option<String>)> {
    if Content::parse(target).is_err()
        && let Some(pin) = own_pin(client, target).await?
    {
        return Ok((Content::Cid(pin.cid), pin.owner));
    }
    parse_target(target).map(|content| (content, None)).map_err(|failure| match failure {
        Failure::Local { action, message } => Failure::local(
            action,
            format!("{message}; and none of your pins has the name {:?}", pinfold_common::ids::shorten(target)),
        ),
        other => other,
    })
}

pub fn parse_target(target: &str) -> Outcome<Content> {
    match Content::parse(target) {
        // The cluster explains what is wrong with a path.
        Err(_) if target.contains('/') && !target.contains("://") => Ok(Content::Path(target.to_owned())),
        parsed => parsed.map_err(|error| Failure::local("parsing CID or path", error)),
    }
}

/// Creates a request that changes only the given options. The request has no CID yet. `replication` takes precedence
/// over the factors in `given`.
async fn change(client: &Client, replication: Option<i32>, given: &PinOptions) -> Outcome<api::PinRequest> {
    let options = options(given)?;
    given.privacy.check(client).await?;
    Ok(api::PinRequest {
        private: options.private,
        replication_factor_min: replication.or(given.replication_min),
        replication_factor_max: replication.or(given.replication_max),
        name: given.name.clone(),
        expire_at_seconds: given.expire_in.map(|_| options.expire_at_seconds),
        metadata: options.metadata,
        origins: given.origins.as_ref().map(|_| api::Origins { addresses: options.origins }),
        user_allocations: user_allocations(client, given).await?,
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
