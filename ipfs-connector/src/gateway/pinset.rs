//! Looks up in this peer's pinset whether the cluster has promised to keep content.

use std::time::Duration;

use ipfs_gateway::Standing;
use pinfold_common::content_address::other_version;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{GetCall, RemovalsCall};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;

/// Timeout for a turn, and for each request.
const DEADLINE: Duration = Duration::from_secs(2);
/// Maximum number of look-ups at the same time, so that strangers cannot flood consensus-svc.
const PARALLEL_LOOKUPS: usize = 16;

pub struct Pinset {
    consensus: Channel,
    turns: Semaphore,
}

impl Pinset {
    pub fn new(consensus: Channel) -> Pinset {
        Pinset { consensus, turns: Semaphore::new(PARALLEL_LOOKUPS) }
    }

    /// A pin under the other version of the CID counts too, because subdomains always have version 1.
    pub async fn standing(&self, root: &Cid) -> Result<Standing> {
        let turn = timeout(DEADLINE, self.turns.acquire()).await;
        let Ok(Ok(_turn)) = turn else { return Err(Error::unavailable("too many look-ups in the pinset")) };
        let mut pins = PinsClient::new(self.consensus.clone());
        let cids: Vec<Vec<u8>> = [*root].into_iter().chain(other_version(root)).map(|cid| cid.to_bytes()).collect();
        for cid in cids.clone() {
            if call("read the pin", DEADLINE, pins.get(GetCall { cid, ..GetCall::default() })).await?.pin.is_some() {
                return Ok(Standing::Pinned);
            }
        }
        for cid in cids {
            let request = RemovalsCall { selection: Some(Selection::Cid(cid)), ..RemovalsCall::default() };
            if !call("list removals", DEADLINE, pins.removals(request)).await?.removals.is_empty() {
                return Ok(Standing::Removed);
            }
        }
        Ok(Standing::Unknown)
    }
}
