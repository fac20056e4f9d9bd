//! The commands `ctl pin …`.

pub mod add;
pub mod bulk;
pub mod explain;
pub mod ls;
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
use crate::cli::{Encoding, Expiry, PinOptions, PinResult};
use crate::client::{Client, Failure, Outcome};
use crate::output;

/// Delay between a change and the request for its status, if `--wait` is not given. Most changes complete within this
/// time.
const STATUS_DELAY: Duration = Duration::from_secs(1);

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
