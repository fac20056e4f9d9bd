//! The Delegated Routing API (<https://specs.ipfs.tech/routing/http-routing-v1/>). It tells other IPFS nodes which peers of
//! this cluster have a block, and at which addresses their gateways are.

mod address;
mod record;

use http::StatusCode;
use multiaddr::Multiaddr;
use pinfold_base::address::is_local;
use pinfold_base::ids::{parse_cid, parse_peer_id};
use pinfold_base::query::Query;
use pinfold_base::{Cid, PeerId};
use serde_json::{Value, json};

use self::record::{Filter, Record};
use super::Shared;
use super::reply::{Failure, Reply};
use crate::Neighbour;

/// Maximum number of records in a response, as the specification recommends.
const MAX_RECORDS: usize = 100;
const JSON: &str = "application/json";
/// One record per line.
const NDJSON: &str = "application/x-ndjson";
/// How long caches may keep a response. It is short, because peers may get or lose the content at any time.
const LIFETIME: &str = "public, max-age=15";

/// A request to the routing API.
pub struct RoutingRequest<'a> {
    /// The parts of the path after `/routing`.
    pub path: &'a [String],
    pub query: &'a Query<'a>,
    pub accept: &'a str,
    /// The host and scheme with which the client has reached this gateway.
    pub host: &'a str,
    pub scheme: &'a str,
}

pub async fn answer(shared: &Shared, request: &RoutingRequest<'_>) -> Result<Reply, Failure> {
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    let invalid = |error: pinfold_base::Error| Failure::new(StatusCode::UNPROCESSABLE_ENTITY, error.message);
    let client = Client::new(request);
    let (name, records) = match path.as_slice() {
        ["v1", "providers", cid] => {
            let cid = parse_cid(cid).map_err(invalid)?;
            shared.denylist.check_cids(&[cid])?;
            ("Providers", providers(shared, &client, &cid).await?)
        }
        ["v1", "peers", id] => ("Peers", peers(shared, &client, &parse_peer_id(id).map_err(invalid)?).await?),
        _ => {
            let message = "only /routing/v1/providers/<cid> and /routing/v1/peers/<id> are supported";
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, message));
        }
    };

    let filter = Filter::parse(request.query);
    let records = records.into_iter().filter_map(|record| filter.apply(record)).take(MAX_RECORDS);
    let records: Vec<Value> = records.map(|record| record.to_json()).collect();

    // The response is not streamed anyway, and Helia 7 fails on NDJSON with several records.
    let (media_type, body) = if request.accept.contains(NDJSON) && !request.accept.contains(JSON) {
        (NDJSON, records.iter().map(|record| format!("{record}\n")).collect())
    } else {
        (JSON, json!({name: records}).to_string())
    };
    let reply = Reply::new(StatusCode::OK).with("content-type", media_type);
    Ok(reply.with("cache-control", LIFETIME).body(body.into()))
}

/// Determines which addresses a client can use.
struct Client {
    reached_at: Option<Multiaddr>,
    is_local: bool,
}

impl Client {
    fn new(request: &RoutingRequest<'_>) -> Client {
        let reached_at = address::reached_at(request.host, request.scheme);
        Client { is_local: reached_at.as_ref().is_some_and(is_local), reached_at }
    }

    fn usable(&self, Neighbour { id, mut addresses, .. }: Neighbour) -> Record {
        addresses.retain(|address| self.is_local || !is_local(address));
        Record { id, addresses }
    }
}

/// Returns the peers that have a block. If there are any, this peer is always included, because its gateway also serves
/// the blocks of other peers.
async fn providers(shared: &Shared, client: &Client, cid: &Cid) -> Result<Vec<Record>, Failure> {
    let (block, others) = tokio::join!(shared.node.has_block(cid), shared.node.neighbours(Some(cid)));
    let has_block = block.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error.message))?;
    let holders = others.into_iter().filter(|other| other.has_block).map(|other| client.usable(other));
    let mut records: Vec<Record> = holders.collect();
    if has_block || !records.is_empty() {
        let at = if has_block { 0 } else { records.len() };
        records.insert(at, own_record(shared, client).await?);
    }
    Ok(records)
}

async fn peers(shared: &Shared, client: &Client, id: &PeerId) -> Result<Vec<Record>, Failure> {
    let own = own_record(shared, client).await?;
    if own.id == *id {
        return Ok(vec![own]);
    }
    let others = shared.node.neighbours(None).await.into_iter().map(|other| client.usable(other));
    Ok(others.filter(|record| record.id == *id).collect())
}

async fn own_record(shared: &Shared, client: &Client) -> Result<Record, Failure> {
    let id = shared.node.id().await.map_err(|error| Failure::new(StatusCode::BAD_GATEWAY, error.message))?;
    let announced = shared.config.announced.iter().filter(|address| client.reached_at.as_ref() != Some(*address));
    Ok(Record { id, addresses: client.reached_at.iter().chain(announced).cloned().collect() })
}
