//! Adds a backup to a target. Only blocks that the target lacks are read from the cluster, so an interrupted backup
//! continues where it has stopped.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use ipfs_unixfs::Verified;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::api::{ExportReply, PeerStatus};
use pinfold_proto::types::{Reason, TrackerStatus};

use crate::Progress;
use crate::catalog::{Access, Catalog, Need};
use crate::lock::locked;
use crate::pack::{PACKS, Packer};
use crate::prune::{Pruned, Retention, expire};
use crate::snapshot::{Manifest, Snapshot, snapshots};
use crate::target::Target;
use crate::walk::{Gaps, Links, STEP, roots};

/// The maximum of one request to a peer.
const BLOCKS_PER_READ: usize = 256;
const PARALLEL_READS: usize = 4;
/// A block is missing if it cannot be read in this many attempts.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);
/// How often a backup begins with a new export, because a pin that lacks blocks has changed. The last gaps count as lost.
const ROUNDS: u32 = 3;
const DEFAULT_KEEP: usize = 7;

/// The cluster from which a backup is made.
#[async_trait::async_trait]
pub trait BackedUpCluster: Sync {
    /// The pinset with its pin objects and the users.
    async fn export(&self) -> Result<BoxStream<'static, Result<ExportReply>>>;

    /// Returns at least the first of these blocks, and as many of the next ones as one peer has. `peer` is asked first,
    /// unless it is empty.
    async fn blocks(&self, cids: Vec<Cid>, peer: &[u8]) -> Result<BoxStream<'static, Result<Verified>>>;

    async fn is_pinned(&self, cid: &[u8]) -> Result<bool>;

    /// The status of a pin on each peer.
    async fn status(&self, cid: &[u8]) -> Result<Vec<PeerStatus>>;
}

#[derive(Debug)]
pub struct Pushed {
    pub manifest: Manifest,
    pub uploaded_bytes: u64,
    /// What the cluster has lost, and earlier backups lack too.
    pub missing: Gaps,
    /// What belongs to pins that the cluster has never had in full.
    pub unfinished: Gaps,
    /// The backup exists even if old ones could not be removed.
    pub pruned: Result<Pruned>,
}

/// Keeps the newest `keep` backups of this cluster. The default is never lower than the number of the previous backup,
/// so that one backup by hand does not shorten the history of a schedule.
pub async fn push(
    target: &Target,
    cluster: &dyn BackedUpCluster,
    keep: Option<usize>,
    progress: &Progress,
) -> Result<Pushed> {
    let work = async {
        target.remove_unfinished(PACKS);
        let mut uploaded_bytes = 0;
        let mut round = 1;
        let (mut snapshot, missing, unfinished) = loop {
            let mut catalog = Catalog::load(target, Access::Write).await?;
            let mut snapshot = Snapshot::take(target, cluster.export().await?).await?;
            let mut push = Push {
                cluster,
                progress,
                packer: Packer::new(target),
                missing: Gaps::default(),
                unfinished: Gaps::default(),
                lost: HashMap::new(),
                is_outdated: false,
            };
            push.add_pins(&mut catalog, &mut snapshot).await?;
            drop(catalog);
            uploaded_bytes += push.packer.finish().await?;
            if !push.is_outdated || round == ROUNDS {
                break (snapshot, push.missing, push.unfinished);
            }
            round += 1;
        };
        (snapshot.manifest.missing_blocks, snapshot.manifest.unfinished_blocks) = (missing.blocks, unfinished.blocks);
        let earlier = snapshots(target).await?.0;
        let previous = earlier.iter().rfind(|manifest| manifest.cluster_id == snapshot.manifest.cluster_id);
        let keep = keep.unwrap_or(previous.map_or(0, |manifest| manifest.keep).max(DEFAULT_KEEP));
        snapshot.manifest.keep = keep;
        snapshot.store(target).await?;
        let retention = Retention { keep, cluster_id: Some(snapshot.manifest.cluster_id.clone()), thorough: false };
        let pruned = expire(target, &retention, &Progress::default()).await;
        Ok(Pushed { manifest: snapshot.manifest, uploaded_bytes, missing, unfinished, pruned })
    };
    locked(target, work).await
}

struct Push<'a> {
    cluster: &'a dyn BackedUpCluster,
    progress: &'a Progress,
    packer: Packer<'a>,
    missing: Gaps,
    unfinished: Gaps,
    /// Whether the pins that lack blocks may once have had them.
    lost: HashMap<Vec<u8>, bool>,
    /// Whether one of these pins may have been removed or completed since the export.
    is_outdated: bool,
}

impl Push<'_> {
    async fn add_pins(&mut self, catalog: &mut Catalog, snapshot: &mut Snapshot) -> Result<()> {
        // A block that both kinds of pin need must count for the stored one.
        for were_stored in [true, false] {
            let mut links = Links::default();
            for pin in snapshot.pins_that(were_stored)? {
                links.add(catalog, roots(&pin?)).await?;
            }
            self.walk(catalog, links, were_stored).await?;
        }
        Ok(())
    }

    async fn walk(&mut self, catalog: &mut Catalog, mut links: Links, were_stored: bool) -> Result<()> {
        loop {
            links.flush(catalog).await?;
            let next = catalog.next(STEP).await?;
            if next.is_empty() {
                return Ok(());
            }
            let mut new = Vec::new();
            let mut lacking = Vec::new();
            for (need, entry) in next {
                match entry {
                    None => new.push(need),
                    Some(entry) if !links.follow(catalog, &need, entry.clone()).await? => lacking.push(need),
                    Some(_) => {}
                }
            }
            new.sort_by(|one, other| one.peer.cmp(&other.peer));
            let groups =
                new.chunk_by(|one, other| one.peer == other.peer).flat_map(|group| group.chunks(BLOCKS_PER_READ));
            let reads: Vec<_> = groups.map(|group| read(self.cluster, group.to_vec())).collect();
            let mut blocks = stream::iter(reads).flatten_unordered(PARALLEL_READS);
            while let Some((need, block)) = blocks.next().await {
                let is_whole = match block {
                    Ok(block) => {
                        self.progress.add(block.data().len());
                        let entry = self.packer.add(&block).await?;
                        links.follow(catalog, &need, entry).await?
                    }
                    Err(error) => {
                        // This fails if the problem is the connection to the cluster, and not the block.
                        if error.code != Code::NotFound {
                            self.cluster.is_pinned(&need.pin).await?;
                        }
                        false
                    }
                };
                lacking.extend((!is_whole).then_some(need));
            }
            for need in lacking {
                self.note_lacking(&need, were_stored).await?;
            }
        }
    }

    async fn note_lacking(&mut self, need: &Need, was_stored: bool) -> Result<()> {
        if self.lost.len() > STEP as usize {
            self.lost.clear();
        }
        if !self.lost.contains_key(&need.pin) {
            let is_pinned = self.cluster.is_pinned(&need.pin).await?;
            // The pinset does not know at once that a pin is stored, least of all after an upgrade.
            let is_lost = was_stored || is_pinned && self.cluster.status(&need.pin).await?.iter().any(may_have_had_all);
            self.is_outdated |= is_lost && !(was_stored && is_pinned);
            self.lost.insert(need.pin.clone(), is_lost);
        }
        if self.lost[&need.pin] { &mut self.missing } else { &mut self.unfinished }.add(need);
        Ok(())
    }
}

fn may_have_had_all(peer: &PeerStatus) -> bool {
    matches!(peer.status(), TrackerStatus::Pinned | TrackerStatus::ClusterError) || peer.reason() == Reason::Damaged
}

/// Returns each of these blocks, or why it cannot be read.
fn read(cluster: &dyn BackedUpCluster, needs: Vec<Need>) -> BoxStream<'_, (Need, Result<Verified>)> {
    type Open = Option<BoxStream<'static, Result<Verified>>>;
    let start: (VecDeque<Need>, Open) = (needs.into(), None);
    let blocks = stream::unfold(start, move |(mut needs, mut open)| async move {
        let need = needs.pop_front()?;
        let is_wanted = |block: &Verified| block.cid().to_bytes() == need.cid;
        if let Some(blocks) = &mut open
            && let Some(Ok(block)) = blocks.next().await
            && is_wanted(&block)
        {
            return Some(((need, Ok(block)), (needs, open)));
        }
        let cids =
            || std::iter::once(&need).chain(&needs).map_while(|need| Cid::try_from(need.cid.as_slice()).ok()).collect();
        let mut attempt = 1;
        let error = loop {
            let first = async {
                let mut blocks = cluster.blocks(cids(), &need.peer).await?;
                let first = blocks.next().await.transpose()?.filter(is_wanted);
                Ok::<_, Error>((first.ok_or_else(|| Error::unavailable("the peer has not sent the block"))?, blocks))
            };
            match first.await {
                Ok((block, blocks)) => return Some(((need, Ok(block)), (needs, Some(blocks)))),
                Err(error) if error.code == Code::NotFound || attempt == ATTEMPTS => break error,
                Err(_) => tokio::time::sleep(PAUSE * attempt).await,
            }
            attempt += 1;
        };
        Some(((need, Err(error)), (needs, None)))
    });
    blocks.boxed()
}
