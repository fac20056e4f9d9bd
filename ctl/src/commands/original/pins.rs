//! `ipfs-cluster-ctl pin add`, `rm` and `update`. Unlike those of `ctl`, these commands replace all options of an
//! existing pin.

use std::time::Duration;

use pinfold_common::content_address::Content;
use pinfold_common::formats::json::{PinSource, mode_from_name};
use pinfold_common::ids::{parse_cid, parse_peer_id};
use pinfold_common::model::pin::Pin;
use pinfold_common::time::{Timestamp, parse_duration};
use pinfold_proto::{api, types};

use super::flags::Given;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinResult;
use crate::commands::pin::{self, parse_target, print_result};
use crate::commands::wait::Target;
use crate::commands::wait::Wait;

/// A pin request with its target.
pub struct Request {
    content: Content,
    request: api::PinRequest,
}

pub fn add_request(given: &Given) -> Outcome<Request> {
    let replication = given.integer("replication").filter(|copies| *copies != 0);
    let factor = |name: &str| replication.or_else(|| given.integer(name)).unwrap_or(0);
    let request = api::PinRequest {
        max_depth: Some(mode_from_name(given.text("mode").unwrap_or_default()).depth()),
        replication_factor_min: Some(factor("replication-min")),
        replication_factor_max: Some(factor("replication-max")),
        name: Some(given.text("name").unwrap_or_default().to_owned()),
        expire_at_seconds: Some(expire_at(given)?.unwrap_or(0)),
        metadata: metadata(given)?.into_iter().map(|(key, value)| types::KeyValue { key, value }).collect(),
        clear_metadata: true,
        origins: Some(api::Origins::default()),
        user_allocations: allocations(given)?,
        ..api::PinRequest::default()
    };
    Request::new(given.argument(0), request)
}

pub fn update_request(given: &Given) -> Outcome<Request> {
    let from = parse_cid(given.argument(0)).map_err(|error| Failure::local("parsing from Cid", error))?;
    let request = api::PinRequest {
        name: given.text("name").filter(|name| !name.is_empty()).map(str::to_owned),
        expire_at_seconds: expire_at(given)?,
        pin_update: from.to_bytes(),
        ..api::PinRequest::default()
    };
    Request::new(given.argument(1), request)
}

impl Request {
    fn new(target: &str, request: api::PinRequest) -> Outcome<Request> {
        Ok(Request { content: parse_target(target)?, request })
    }
}

pub async fn submit(client: &Client, encoding: Encoding, given: &Given, request: Request) -> Outcome {
    let Request { content, request } = request;
    let user_allocations = request.user_allocations.clone();
    let source = match request.pin_update.is_empty() {
        true => PinSource::Submitted { user_allocations: &user_allocations },
        false => PinSource::State,
    };
    let item = pin::add::submit(client, content, request).await?;
    let goal = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
    print_result(client, encoding, item, &result(given), source, goal).await
}

pub async fn remove(client: &Client, encoding: Encoding, given: &Given) -> Outcome {
    let item = pin::rm::submit(client, given.argument(0), false).await?;
    let requested = result(given);
    // If the content stays pinned for other users, no peer unpins it, and waiting would never end.
    let result = PinResult { wait: requested.wait && !pin::is_kept(&item), ..requested };
    print_result(client, encoding, item, &result, PinSource::State, |_| Target::Unpinned).await
}

fn result(given: &Given) -> PinResult {
    // In `ipfs-cluster-ctl`, an explicit limit of 0 means all peers. In `ctl`, -1 does.
    let wait_limit = given.integer("wait-limit").map_or(0, |limit| if limit == 0 { -1 } else { limit });
    PinResult {
        no_status: given.is_on("no-status"),
        wait: given.is_on("wait"),
        waiting: Wait { wait_limit, wait_timeout: given.duration("wait-timeout").unwrap_or_default() },
    }
}

/// Parses `--expire-in`. As in `ipfs-cluster-ctl`, an empty value means no expiry.
pub fn expire_in(given: &Given) -> Outcome<Option<Duration>> {
    let text = given.text("expire-in").filter(|text| !text.is_empty());
    text.map(parse_duration).transpose().map_err(|error| Failure::local("parsing expire-in", error))
}

fn expire_at(given: &Given) -> Outcome<Option<i64>> {
    let Some(duration) = expire_in(given)? else { return Ok(None) };
    let at = Timestamp::now().checked_add(duration);
    at.map(|at| Some(at.seconds)).ok_or_else(|| Failure::local("parsing expire-in", "too far in the future"))
}

pub fn metadata(given: &Given) -> Outcome<Vec<(String, String)>> {
    let pairs = given.texts("metadata").iter().map(|text| {
        let pair = text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        pair.ok_or_else(|| Failure::local("parsing metadata", "metadata were not in the format key=value"))
    });
    pairs.collect()
}

fn allocations(given: &Given) -> Outcome<Vec<Vec<u8>>> {
    let peers = given.text("allocations").filter(|text| !text.is_empty()).into_iter().flat_map(|text| text.split(','));
    let peers = peers.map(|peer| parse_peer_id(peer.trim()).map(|peer| peer.to_bytes()));
    let undecodable = |_| Failure::local("decoding allocations", "some peer IDs could not be decoded");
    peers.collect::<Result<_, _>>().map_err(undecodable)
}
