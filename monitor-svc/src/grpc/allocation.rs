//! `pinfold.monitor.v1.Allocation`: allocates pins for a leader if the leader's own monitor is down.

use pinfold_common::ids::{MAX_CID_BYTES, peers_from_bytes, peers_to_bytes};
use pinfold_proto::monitor::allocation_server::Allocation;
use pinfold_proto::monitor::result::Result as WireOutcome;
use pinfold_proto::monitor::{self as wire, AllocateReply, AllocateRequest};
use tonic::{Request, Response, Status};

use crate::allocator::{Factors, Growth, Item, MAX_ITEMS, Outcome, TooFew, Unsuitable};
use crate::error::MonitorError;
use crate::state_task::StateHandle;

/// Maximum number of peers in each list of an allocation request.
const MAX_PEERS_PER_LIST: usize = 4096;

pub(super) struct AllocationService {
    pub(super) state: StateHandle,
}

#[tonic::async_trait]
impl Allocation for AllocationService {
    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateReply>, Status> {
        allocate(&self.state, request.into_inner()).await
    }
}

/// Handles allocation requests for the services `Allocation` and `Monitor`, which have different callers.
pub(super) async fn allocate(state: &StateHandle, request: AllocateRequest) -> Result<Response<AllocateReply>, Status> {
    if request.items.len() > MAX_ITEMS {
        let count = request.items.len();
        return Err(MonitorError::TooMany { what: "items in one allocation", count, limit: MAX_ITEMS }.into());
    }
    let items = request.items.into_iter().enumerate();
    let items: Vec<Item> = items.map(|(index, item)| decode(index, item)).collect::<Result<_, _>>()?;
    let outcomes = state.allocate(items).await?;
    Ok(Response::new(AllocateReply { results: outcomes.into_iter().map(encode).collect() }))
}

fn decode(index: usize, item: wire::Item) -> Result<Item, MonitorError> {
    let wrong = |why: String| MonitorError::Item { index, why };
    if item.cid.len() > MAX_CID_BYTES {
        return Err(wrong(format!("cid: longer than {MAX_CID_BYTES} bytes")));
    }
    let peers = |name: &str, list: &[Vec<u8>]| {
        if list.len() > MAX_PEERS_PER_LIST {
            return Err(wrong(format!("{name}: {} peers given, at most {MAX_PEERS_PER_LIST} allowed", list.len())));
        }
        peers_from_bytes(list).map_err(|error| wrong(format!("{name}: {error}")))
    };
    let (displacing, bytes): (Vec<Vec<u8>>, Vec<u64>) =
        item.displaceable.iter().map(|peer| (peer.peer_id.clone(), peer.bytes)).unzip();
    Ok(Item {
        factors: Factors::parse(item.replication_factor_min, item.replication_factor_max).map_err(wrong)?,
        current: peers("current", &item.current)?,
        priority: peers("priority", &item.priority)?,
        exclude: peers("exclude", &item.exclude)?,
        growth: Growth::try_from(item.growth).map_err(|_| wrong(format!("unknown growth {}", item.growth)))?,
        size_bytes: item.size_bytes,
        stocked: peers("stocked", &item.stocked)?,
        displaceable: peers("displaceable", &displacing)?.into_iter().zip(bytes).collect(),
        cid: item.cid,
    })
}

fn encode(outcome: Outcome) -> wire::Result {
    let result = match outcome {
        Outcome::Peers(peers) => WireOutcome::Peers(wire::Peers { peers: peers_to_bytes(&peers) }),
        Outcome::TooFew(TooFew { needed, wanted, candidates, unsuitable, full }) => WireOutcome::TooFew(wire::TooFew {
            needed: number(needed),
            wanted: number(wanted),
            candidates: number(candidates),
            full: number(full),
            unsuitable: unsuitable.into_iter().map(encode_unsuitable).collect(),
        }),
    };
    wire::Result { result: Some(result) }
}

fn encode_unsuitable(group: Unsuitable) -> wire::Unsuitable {
    let Unsuitable { reason, count, peers } = group;
    wire::Unsuitable { reason, count: u32::try_from(count).unwrap_or(u32::MAX), peers: peers_to_bytes(&peers) }
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
