//! Looks up in this peer's pinset whether the cluster has promised to keep content, and waits for such content.
//! Private pins and their removals do not exist for it.

use std::time::Duration;

use ipfs_gateway::{AnyBlockSource, Search, Standing};
use ipfs_unixfs::Verified;
use ipfs_unixfs::content::BlockSource;
use pinfold_common::Code;
use pinfold_common::content_address::other_version;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::model::names::holding_name;
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::viewer::Viewer;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::consensus::ReadNamesCall;
use pinfold_proto::consensus::names_client::NamesClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::removals_call::Selection;
use pinfold_proto::consensus::{GetCall, RemovalsCall};
use pinfold_proto::types::Removal;
use pinfold_transfer::{Arrivals, Awaited};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::Holders;

/// Timeout for a turn, and for each request.
const DEADLINE: Duration = Duration::from_secs(2);
/// Maximum number of look-ups at the same time, so that strangers cannot flood consensus-svc.
const PARALLEL_LOOKUPS: usize = 16;

pub struct Pinset {
    consensus: Channel,
    turns: Semaphore,
    arrivals: Arrivals,
}

impl Pinset {
    pub fn new(consensus: Channel, arrivals: Arrivals) -> Pinset {
        Pinset { consensus, turns: Semaphore::new(PARALLEL_LOOKUPS), arrivals }
    }

    /// Lets a search in all sources wait while the pin of `root` is on its way.
    pub fn awaiting(&self, blocks: impl BlockSource, root: Cid, search: Search) -> AnyBlockSource {
        match search {
            Search::OwnDisk => AnyBlockSource::new(blocks),
            Search::AllSources => AnyBlockSource::new(AwaitedBlocks { blocks, root, arrivals: self.arrivals.clone() }),
        }
    }

    /// Content within a pin counts as pinned.
    pub async fn standing(&self, root: &Cid, holders: &Holders) -> Result<Standing> {
        match self.listed(root).await? {
            Standing::Unknown if holders.is_part_of_pin(root).await => Ok(Standing::Pinned),
            standing => Ok(standing),
        }
    }

    /// A pin under the other version of the CID counts too, because subdomains always have version 1.
    async fn listed(&self, root: &Cid) -> Result<Standing> {
        let turn = timeout(DEADLINE, self.turns.acquire()).await;
        let Ok(Ok(_turn)) = turn else { return Err(Error::unavailable("too many look-ups in the pinset")) };
        let mut pins = PinsClient::new(self.consensus.clone());
        let cids: Vec<Vec<u8>> = [*root].into_iter().chain(other_version(root)).map(|cid| cid.to_bytes()).collect();
        let mut has_private_pin = false;
        for cid in cids.clone() {
            match call("read the pin", DEADLINE, pins.get(GetCall { cid, ..GetCall::default() })).await?.pin {
                Some(pin) if is_private(&pin) => has_private_pin = true,
                Some(_) => return Ok(Standing::Pinned),
                None => {}
            }
        }
        for cid in cids {
            let request = RemovalsCall { selection: Some(Selection::Cid(cid)), ..RemovalsCall::default() };
            let removals = call("list removals", DEADLINE, pins.removals(request)).await?.removals;
            for removal in removals.iter().filter(|_| !has_private_pin) {
                if self.was_public(removal).await? {
                    return Ok(Standing::Removed);
                }
            }
        }
        Ok(Standing::Unknown)
    }

    /// The earlier versions of a name become private with it.
    async fn was_public(&self, removal: &Removal) -> Result<bool> {
        if removal.pin.as_ref().is_some_and(is_private) {
            return Ok(false);
        }
        let Some(label) = holding_name(&removal.owner) else { return Ok(true) };
        let request = ReadNamesCall { name: label.to_owned(), ..ReadNamesCall::default() };
        match call("read the name", DEADLINE, NamesClient::new(self.consensus.clone()).read(request)).await {
            Err(error) if error.code == Code::NotFound => Ok(true),
            reply => Ok(!reply?.names.iter().any(|name| name.private)),
        }
    }
}

#[derive(Clone)]
struct AwaitedBlocks<S> {
    blocks: S,
    root: Cid,
    arrivals: Arrivals,
}

impl<S: BlockSource> BlockSource for AwaitedBlocks<S> {
    async fn blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        let awaited = Awaited { root: self.root, viewer: Viewer::Stranger, min_index: 0, max_time: Duration::MAX };
        self.arrivals.read(&awaited, || self.blocks.blocks(cids.clone())).await
    }

    fn memory(&self) -> ReaderMemory {
        self.blocks.memory()
    }
}
