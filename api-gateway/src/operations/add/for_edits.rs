//! Stores the blocks of edits on the peers of a name, and finds out which of them have complete copies.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_ok;
use ipfs_unixfs::content::{BlockSource, Traversal, Visited};
use ipfs_unixfs::{Block, is_identity};
use pinfold_common::ids::{optional_cid, peers_from_bytes};
use pinfold_common::model::names::{current, holder};
use pinfold_common::model::peerset::PeerState;
use pinfold_common::model::reservation::UNPINNED_SECONDS;
use pinfold_common::{Cid, Code, Error, PeerId, Result};
use pinfold_proto::connector::{EditTerms, PutBlocks, UploadTerms};
use pinfold_proto::types::Name;
use tokio::sync::watch;

use super::confirm::wait_for_copy;
use super::placement::place;
use super::sink::{Receiver, Sink, refuse};
use super::target::{Pinned, Target};
use super::{AddContext, AddParams, Placing, version};
use crate::cluster::Cluster;

/// Time for which the replaced roots of a user with a quota are held, because they are not charged.
const SECONDS_WITH_QUOTA: u32 = 30;

/// Interval at which a waiting edit checks that its peers have not failed.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

/// The peers that get the blocks of an edit.
#[derive(Clone)]
pub struct Destinations {
    context: AddContext,
    /// The available holders of the current version, and the peers that stand in for the others.
    pub peers: Vec<PeerId>,
    min_peers: usize,
    current: Option<Cid>,
    owner: String,
    revision: u64,
    has_quota: bool,
}

/// A root that the destinations hold. Unless it is kept, they give it up when this is dropped.
pub struct Held {
    target: Arc<dyn Target>,
    receivers: Vec<Receiver>,
    /// The size of linked content.
    pub bytes: u64,
}

impl Destinations {
    pub async fn of(context: &AddContext, cluster: &Cluster, name: &Name) -> Result<Destinations> {
        Destinations::placed(context, cluster, name, &version::params(cluster, name).await?).await
    }

    /// The holders of the current version, even if they are full. `None` if its pin lists none.
    pub async fn holders_of(context: &AddContext, cluster: &Cluster, name: &Name) -> Result<Option<Destinations>> {
        let Some(cid) = optional_cid(current(name))? else { return Ok(None) };
        let pin = context.target.find_pin(&cid).await?.unwrap_or_default();
        let holders = peers_from_bytes(&pin.allocations)?;
        if holders.is_empty() {
            return Ok(None);
        }
        let min_copies = pin.options.map_or(0, |options| options.replication_factor_min);
        let min_peers = usize::try_from(min_copies).unwrap_or(0).clamp(1, holders.len());
        Destinations::on(context, cluster, name, holders, min_peers).await.map(Some)
    }

    async fn placed(context: &AddContext, cluster: &Cluster, name: &Name, params: &AddParams) -> Result<Destinations> {
        let (placement, _) = place(context, params).await?;
        let min_peers = placement.min_destinations();
        Destinations::on(context, cluster, name, placement.destinations, min_peers).await
    }

    async fn on(
        context: &AddContext,
        cluster: &Cluster,
        name: &Name,
        mut peers: Vec<PeerId>,
        min_peers: usize,
    ) -> Result<Destinations> {
        // While a version moves, its only complete copies may be on peers that get no new pins.
        let current = optional_cid(current(name))?;
        if let Some(cid) = &current {
            let pin = context.target.find_pin(cid).await?.unwrap_or_default();
            let view = cluster.view();
            let state = |peer: &PeerId| view.peerset.get(peer).map(|member| member.state);
            let draining =
                peers_from_bytes(&pin.allocations)?.into_iter().filter(|peer| state(peer) == Some(PeerState::Draining));
            let leaving = peers_from_bytes(&pin.leaving)?
                .into_iter()
                .filter(|peer| matches!(state(peer), Some(PeerState::Healthy | PeerState::Draining)));
            for peer in draining.chain(leaving) {
                if !peers.contains(&peer) {
                    peers.push(peer);
                }
            }
        }
        let has_quota = context.has_quota(&name.owner);
        let context = AddContext { budget: context.budget.of_next_upload(), ..context.clone() };
        Ok(Destinations {
            context,
            peers,
            min_peers,
            current,
            owner: holder(name).user,
            revision: name.revision,
            has_quota,
        })
    }

    /// Runs `work`, and begins again if the cluster gives up one of the peers meanwhile. A frozen peer would hold it up for
    /// minutes.
    pub async fn with<T, F: Future<Output = Result<T>>>(
        self,
        cluster: &Cluster,
        name: &Name,
        work: impl Fn(Destinations) -> F,
    ) -> Result<T> {
        let mut destinations = self;
        loop {
            tokio::select! {
                done = work(destinations.clone()) => return done,
                others = destinations.until_replaced(cluster, name) => destinations = others?,
            }
        }
    }

    async fn until_replaced(&self, cluster: &Cluster, name: &Name) -> Result<Destinations> {
        loop {
            tokio::time::sleep(REVIEW_INTERVAL).await;
            let placing =
                Placing { preferred_peers: self.peers.clone(), present_bytes: u64::MAX, ..Placing::default() };
            let params = AddParams { placing, ..version::params(cluster, name).await? };
            match Destinations::placed(&self.context, cluster, name, &params).await {
                Ok(now) if self.peers.iter().any(|peer| !now.peers.contains(peer)) => return Ok(now),
                Err(error) if error.code == Code::NotEnoughPeers => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Holds content that an edit is about to link. The destinations that lack it get it from `source`.
    pub async fn link(&self, cid: Cid, source: impl BlockSource) -> Result<Held> {
        let roots: Vec<Cid> = [cid].into_iter().chain(self.current).collect();
        let terms =
            EditTerms { owner: self.owner.clone(), seconds: UNPINNED_SECONDS as u32, is_link: true, revision: 0 };
        let mut held = self.finish(self.open(&self.peers, self.min_peers, terms.clone()), &roots).await?;
        let complete = held.complete();
        if complete.len() >= self.min_peers && !held.loses_a_copy() {
            return Ok(held);
        }

        let lacking: Vec<PeerId> =
            held.receivers.iter().map(|one| one.peer).filter(|peer| !complete.contains(peer)).collect();
        let copying = async {
            let mut sink = self.open(&lacking, lacking.len(), terms);
            let mut traversal = Traversal::new(source, cid);
            let mut visited = Visited::default();
            while let Some((edge, block)) = traversal.next().await? {
                traversal.descend(&edge, &block, |child| visited.add_cid(child, 0))?;
                if !is_identity(block.cid()) {
                    sink.put(Block { cid: *block.cid(), data: block.into_data() }).await?;
                }
            }
            self.finish(sink, &roots).await
        };
        let mut copied = match copying.await {
            Ok(copied) => copied,
            Err(error) => {
                // The hold is private, so no peer asks the IPFS network for the content until it has ended.
                held.release().await;
                return Err(error);
            }
        };
        held.bytes = held.bytes.max(copied.bytes);
        held.receivers.append(&mut copied.receivers);
        Ok(held)
    }

    /// Stores the folder blocks of an edit. Fails unless the result is as complete as the current version.
    pub async fn edit(&self, blocks: Vec<Block>, root: Cid) -> Result<Held> {
        let seconds = if self.has_quota { SECONDS_WITH_QUOTA } else { UNPINNED_SECONDS as u32 };
        let terms = EditTerms { owner: self.owner.clone(), seconds, is_link: false, revision: self.revision };
        let mut sink = self.open(&self.peers, self.min_peers, terms);
        for block in blocks {
            sink.put(block).await?;
        }
        let held = self.finish(sink, &Vec::from_iter([root].into_iter().chain(self.current))).await?;
        if held.complete().is_empty() || held.loses_a_copy() {
            return Err(Error::unavailable(
                "too few of the peers that answer have all files of this name; `ctl health` says why",
            ));
        }
        Ok(held)
    }

    fn open(&self, peers: &[PeerId], min_peers: usize, edit: EditTerms) -> Sink {
        let first =
            PutBlocks { terms: Some(UploadTerms { edit: Some(edit), ..Default::default() }), ..Default::default() };
        // Nothing stops it from outside.
        Sink::open(&self.context, peers, min_peers, &first, &watch::channel(None).1)
    }

    async fn finish(&self, sink: Sink, roots: &[Cid]) -> Result<Held> {
        let target = self.context.target.clone();
        let stored = sink.finish(target.as_ref(), roots, PutBlocks::default()).await?;
        Ok(Held { target, receivers: stored.receivers, bytes: stored.dag_bytes.unwrap_or(0) })
    }

    /// Waits until a holder has finished a pin, or until all have failed.
    pub async fn wait_for_copy(&self, pinned: &Pinned) -> Result<()> {
        let (target, pin) = (self.context.target.as_ref(), &pinned.pin);
        let holders = if pin.allocations.is_empty() { target.members() } else { pin.allocations.clone() };
        if holders.is_empty() {
            return Err(Error::unavailable("no peer can fetch it"));
        }
        let waits = holders.into_iter().map(|peer| wait_for_copy(target, peer, &pin.cid, pinned.index).boxed());
        select_ok(waits).await.map(drop)
    }
}

impl Held {
    /// The peers that have all blocks below the root.
    pub fn complete(&self) -> Vec<PeerId> {
        self.receivers.iter().filter(|one| one.whole.first() == Some(&true)).map(|one| one.peer).collect()
    }

    /// Whether a peer has all of the current version, but not of this root.
    fn loses_a_copy(&self) -> bool {
        self.receivers.iter().any(|one| one.whole == [false, true])
    }

    /// Lets the peers hold the root for its time.
    pub fn keep(mut self) {
        self.receivers.clear();
    }

    /// Ends the holds and waits for that, which dropping does not.
    async fn release(mut self) {
        refuse(self.target.as_ref(), &self.receivers, &[], 0).await;
        self.receivers.clear();
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let (target, receivers) = (self.target.clone(), std::mem::take(&mut self.receivers));
        if let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !receivers.is_empty()) {
            runtime.spawn(async move { refuse(target.as_ref(), &receivers, &[], 0).await });
        }
    }
}
