//! The state of one upload: chooses the destinations when the first block arrives, sends the blocks, reports events to
//! the client, and pins the roots at the end.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use ipfs_unixfs::{Block, Node, Verified, is_identity};
use pinfold_common::names::payer;
use pinfold_common::pin::{PinOptions, PinRequest};
use pinfold_common::{Cid, Code, Error, PeerId, Result};
use pinfold_proto::consensus::uploaded_call::State;
use pinfold_proto::types;
use tokio::sync::mpsc;

use super::measure::{Meter, Size};
use super::memory::Budget;
use super::pinning::Pinning;
use super::sink::{Sink, Stored};
use super::target::Allocation;
use super::{AddContext, AddParams, CarStats, Done, Event, Format};

/// Timeout for a client that accepts no events.
const OUTPUT_DEADLINE: Duration = Duration::from_secs(300);

/// Number of disks on which content for all peers must be before its upload succeeds, if so many peers can take it.
const MIN_COPIES_IF_EVERYWHERE: usize = 2;

/// Maximum number of top-level entries whose names go into their pins, and maximum length of such a name.
const MAX_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 255;

/// Whether an upload contains every block below its roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dag {
    Complete,
    Unknown,
}

pub(super) struct Upload<'a> {
    context: &'a AddContext,
    params: &'a AddParams,
    output: mpsc::Sender<Event>,
    /// The latest event, which has not been sent. Clients assume that the last event names the root, even if an error
    /// follows. The last event must therefore not be sent before the root is pinned.
    pending_event: Option<Event>,
    /// The destinations of the blocks, which are chosen when the first block arrives.
    open: Option<(Placement, Sink)>,
    no_pin: bool,
    size: Size,
    /// `None` before the first block, and if the upload has no user.
    meter: Option<Meter>,
    /// The names of the top-level entries.
    names: HashMap<Cid, String>,
}

impl<'a> Upload<'a> {
    pub fn new(context: &'a AddContext, params: &'a AddParams, output: mpsc::Sender<Event>) -> Upload<'a> {
        Upload {
            context,
            params,
            output,
            pending_event: None,
            open: None,
            no_pin: params.no_pin,
            size: Size::default(),
            meter: None,
            names: HashMap::new(),
        }
    }

    pub fn budget(&self) -> &'a Budget {
        &self.context.budget
    }

    pub async fn put(&mut self, block: Block) -> Result<()> {
        if is_identity(&block.cid) {
            return Ok(());
        }
        if self.open.is_none() {
            let placement = self.allocate().await?;
            self.meter = self.new_meter(&placement);
            let sink = Sink::open(self.context, &placement.destinations, placement.min_destinations());
            self.open = Some((placement, sink));
        }
        self.size.add(&block);
        if let Some(meter) = &mut self.meter {
            meter.report(self.size.bytes, State::Running).await?;
        }
        match &mut self.open {
            Some((_, sink)) => sink.put(block).await,
            None => Ok(()),
        }
    }

    /// `None` if the upload counts towards no quota, because it has no user or restores a backup.
    fn new_meter(&self, placement: &Placement) -> Option<Meter> {
        if !self.params.saved.is_empty() {
            return None;
        }
        let owner = self.owner()?;
        let copies = match self.params.pin.replication_factor_max {
            0 if placement.is_everywhere => -1,
            0 => i32::try_from(placement.holders.len()).unwrap_or(i32::MAX),
            asked => asked,
        };
        Some(Meter::new(self.context.target.clone(), payer(&owner.user).to_owned(), copies))
    }

    /// The user or the name that will own the pins.
    fn owner(&self) -> Option<&types::Requester> {
        self.params.holder.as_ref().or(self.context.requester.as_ref())
    }

    pub async fn put_all(&mut self, blocks: &mut Vec<Block>) -> Result<()> {
        for block in blocks.drain(..) {
            self.put(block).await?;
        }
        Ok(())
    }

    /// A backup is restored even if there are fewer peers than its pins ask for.
    pub async fn choose_peers(&self) -> Result<Allocation> {
        let params = self.params;
        let allocate = async |options: PinOptions| {
            self.context.target.allocate(&options, &params.user_allocations, params.expected_bytes).await
        };
        let may_have_fewer = !params.saved.is_empty() && params.pin.replication_factor_min > 1;
        match allocate(self.options()).await {
            Err(error) if may_have_fewer && matches!(error.code, Code::NotEnoughPeers | Code::StorageFull) => {
                allocate(PinOptions { replication_factor_min: 1, ..self.options() }).await
            }
            allocated => allocated,
        }
    }

    async fn allocate(&self) -> Result<Placement> {
        let params = self.params;
        let allocation = self.choose_peers().await?;
        if allocation.peers.is_empty() {
            return Err(Error::new(Code::NotEnoughPeers, "allocate peers for the upload: no peer can store blocks"));
        }
        if !params.local || self.context.target.is_witness() {
            return Ok(Placement::on_all_holders(allocation));
        }
        // This peer stores the blocks, so it also holds the pin, unless the user has chosen other peers.
        let allocation = match params.user_allocations.is_empty() {
            true => with_peer(allocation, self.context.own),
            false => allocation,
        };
        Ok(Placement::on_one_peer(allocation, self.context.own))
    }

    fn options(&self) -> PinOptions {
        PinOptions { pin_update: None, ..self.params.pin.clone() }
    }

    /// Reports a complete file, symlink or directory.
    pub async fn added(&mut self, name: String, node: &Node) -> Result<()> {
        let allocations = self.allocations();
        self.emit(Event::Added { name, cid: node.cid, bytes: None, size: node.dag_bytes, allocations }).await
    }

    /// The peers that will hold the content. Empty before the first block.
    pub fn allocations(&self) -> Vec<PeerId> {
        self.open.as_ref().map(|(placement, _)| placement.holders.clone()).unwrap_or_default()
    }

    /// Sends the previous event, and keeps `event` until the next call.
    pub async fn emit(&mut self, event: Event) -> Result<()> {
        if let Event::Added { name, cid, .. } = &event
            && (1..=MAX_NAME_BYTES).contains(&name.len())
            && !name.contains('/')
            && self.names.len() < MAX_NAMES
        {
            self.names.insert(*cid, name.clone());
        }
        let Some(previous) = self.pending_event.replace(event) else { return Ok(()) };
        self.output
            .send_timeout(previous, OUTPUT_DEADLINE)
            .await
            .map_err(|_| Error::unavailable("add: the client disconnected"))
    }

    /// Reads blocks that the cluster has already. Returns at least the first one.
    pub async fn read_blocks(&self, cids: Vec<Cid>) -> Result<Vec<Verified>> {
        self.context.target.read_blocks(cids).await
    }

    /// Stores the content without pinning it. A lease protects the blocks below `tops` for a while.
    pub async fn keep(self, tops: Vec<Cid>) -> Result<Done> {
        Upload { no_pin: true, ..self }.finish(tops, Dag::Unknown).await
    }

    /// Stores and pins the content, then sends the last event.
    pub async fn finish(mut self, roots: Vec<Cid>, dag: Dag) -> Result<Done> {
        let last = self.pending_event.take();
        let output = self.output.clone();
        let done = self.store_and_pin(roots, dag).await?;
        if let Some(last) = last {
            // The upload has succeeded, even if the client has disconnected.
            let _ = output.send_timeout(last, OUTPUT_DEADLINE).await;
        }
        Ok(done)
    }

    /// Waits until the destinations have stored the blocks on disk, and pins the roots.
    async fn store_and_pin(mut self, mut roots: Vec<Cid>, dag: Dag) -> Result<Done> {
        let options = self.options();
        let requester = self.owner().cloned();
        let (Some((placement, sink)), Some(root)) = (self.open, roots.pop()) else {
            return Err(Error::invalid("add: nothing to store"));
        };
        let mut seen = HashSet::from([root]);
        roots.retain(|other| seen.insert(*other));
        if self.params.holder.is_some() && !roots.is_empty() {
            return Err(Error::invalid(
                "a name points to one root, but the upload has several; put them into a folder",
            ));
        }

        if self.no_pin
            && let Some(meter) = &mut self.meter
        {
            meter.report(self.size.bytes, State::Kept).await?;
        }
        let Stored { mut failed, left_behind, receivers } = sink.finish(&[&roots[..], &[root]].concat()).await?;
        if self.no_pin {
            failed.extend(left_behind.into_iter().map(|peer| (peer, Error::unavailable("the peer was too slow"))));
            return Ok(Done { root, pin: None, index: 0, failed: with_messages(failed), car: CarStats::default() });
        }

        let complete = dag == Dag::Complete;
        // Without a measurement, the first complete copy tells the size: several roots may share blocks, and a CAR file
        // may have too many.
        let measured = complete && roots.is_empty() && self.params.format == Format::Unixfs && self.size.is_exact();
        let upload = types::Upload {
            receivers: receivers.iter().map(|receiver| receiver.peer.to_bytes()).collect(),
            complete,
            measured,
            size_bytes: self.size.bytes / (roots.len() as u64 + 1),
            file_name: String::new(),
        };
        // A wrapping folder has no name, so it gets that of its only entry.
        let wraps_one_entry = self.params.wrap_with_directory && self.names.len() == 1;
        let only_name = if wraps_one_entry { self.names.values().next() } else { None };
        let failed_peers: Vec<PeerId> = failed.iter().map(|(peer, _)| *peer).collect();
        let request = PinRequest {
            options,
            kept: self.params.kept,
            user_allocations: self.params.user_allocations.clone(),
            allocations: placement.allocations(&failed_peers),
            requester,
            ..PinRequest::new(root)
        };
        let request_of = |cid: Cid| PinRequest {
            cid,
            upload: Some(types::Upload {
                file_name: self.names.get(&cid).or(only_name).cloned().unwrap_or_default(),
                ..upload.clone()
            }),
            saved: self.params.saved.get(&cid).cloned().map(Box::new),
            ..request.clone()
        };

        let pinning = Pinning {
            target: self.context.target.as_ref(),
            request: &request_of,
            request_key: self.params.request_key.clone(),
            receivers: &receivers,
            min_copies: placement.min_destinations(),
        };
        let pinned = pinning.run(&roots, root).await;
        if let Some(meter) = &mut self.meter {
            // Without a pin, the blocks stay until their lease ends. The result of the pin is the more useful error.
            let state = if pinned.is_ok() { State::Ended } else { State::Kept };
            let _ = meter.report(self.size.bytes, state).await;
        }
        let pinned = pinned?;
        failed.extend(pinned.failed);
        Ok(Done {
            root,
            pin: Some(pinned.pin),
            index: pinned.index,
            failed: with_messages(failed),
            car: CarStats::default(),
        })
    }
}

fn with_messages(failed: Vec<(PeerId, Error)>) -> Vec<(PeerId, String)> {
    failed.into_iter().map(|(peer, error)| (peer, error.message)).collect()
}

/// The peers that receive the blocks and the pin of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Placement {
    /// The peers to which the blocks are sent.
    destinations: Vec<PeerId>,
    /// The peers that will hold the pin.
    holders: Vec<PeerId>,
    is_everywhere: bool,
    /// Minimum number of copies.
    min_copies: usize,
}

impl Placement {
    /// Sends the blocks to every holder.
    fn on_all_holders(allocation: Allocation) -> Placement {
        Placement { destinations: allocation.peers.clone(), ..Placement::of(allocation) }
    }

    /// Sends the blocks only to `own`. The other holders fetch them later.
    fn on_one_peer(allocation: Allocation, own: PeerId) -> Placement {
        Placement { destinations: vec![own], ..Placement::of(allocation) }
    }

    fn of(allocation: Allocation) -> Placement {
        Placement {
            destinations: Vec::new(),
            holders: allocation.peers,
            is_everywhere: allocation.everywhere,
            min_copies: usize::try_from(allocation.replication_factor_min).unwrap_or(0),
        }
    }

    /// Minimum number of destinations that must store all blocks. A local upload has only one.
    fn min_destinations(&self) -> usize {
        let wanted = if self.is_everywhere { MIN_COPIES_IF_EVERYWHERE } else { self.min_copies };
        wanted.clamp(1, self.destinations.len().max(1))
    }

    /// The allocations of the pin: all holders that did not fail, or none for content that is pinned everywhere.
    fn allocations(&self, failed: &[PeerId]) -> Vec<PeerId> {
        if self.is_everywhere {
            return Vec::new();
        }
        self.holders.iter().filter(|peer| !failed.contains(peer)).copied().collect()
    }
}

/// Makes sure that `peer` is in the allocation, by replacing the last peer if necessary.
fn with_peer(mut allocation: Allocation, peer: PeerId) -> Allocation {
    if !allocation.peers.contains(&peer) {
        allocation.peers.pop();
        allocation.peers.push(peer);
    }
    allocation
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocation(peers: &[PeerId], min: i32) -> Allocation {
        Allocation { peers: peers.to_vec(), everywhere: min < 0, replication_factor_min: min }
    }

    #[test]
    fn failed_destinations_get_no_pin() {
        let peers: Vec<PeerId> = (0..3).map(|_| PeerId::random()).collect();
        let two = Placement::on_all_holders(allocation(&peers, 2));
        assert_eq!(two.allocations(&[]), peers);
        assert_eq!(two.allocations(&[peers[0]]), [peers[1], peers[2]]);
        let everywhere = Placement::on_all_holders(allocation(&peers, -1));
        assert_eq!(everywhere.destinations, peers);
        assert!(everywhere.allocations(&[peers[0]]).is_empty());
    }

    #[test]
    fn content_for_all_peers_needs_two_disks_if_there_are_two() {
        let peers: Vec<PeerId> = (0..3).map(|_| PeerId::random()).collect();
        let needed = |count: usize, min| Placement::on_all_holders(allocation(&peers[..count], min)).min_destinations();
        assert_eq!([needed(1, -1), needed(2, -1), needed(3, -1), needed(3, 1), needed(3, 3)], [1, 2, 2, 1, 3]);
        assert_eq!(Placement::on_one_peer(allocation(&peers, -1), peers[0]).min_destinations(), 1);
    }

    #[test]
    fn a_local_upload_is_always_allocated_to_this_peer() {
        let peers: Vec<PeerId> = (0..2).map(|_| PeerId::random()).collect();
        let own = PeerId::random();
        let forced = Placement::on_one_peer(with_peer(allocation(&peers, 1), own), own);
        assert_eq!(forced.destinations, [own]);
        assert_eq!(forced.allocations(&[]), [peers[0], own]);
        assert_eq!(with_peer(allocation(&peers, 1), peers[0]).peers, peers);
    }
}
