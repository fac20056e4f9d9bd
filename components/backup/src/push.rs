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

use crate::catalog::{Access, Catalog, Need};
use crate::lock::Lock;
use crate::pack::Packer;
use crate::prune::{Pruned, expire};
use crate::retention::{Keep, Retention};
use crate::snapshot::{KnownGaps, Manifest, Snapshot, snapshots};
use crate::target::Target;
use crate::walk::{Gaps, Links, STEP, roots};
use crate::{Progress, reserve};

/// The maximum of one request to a peer.
const BLOCKS_PER_READ: usize = 256;
const PARALLEL_READS: usize = 4;
/// A block is missing if it cannot be read in this many attempts.
const ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);
/// How often a backup begins with a new export, because a pin that lacks blocks has changed. The last gaps count as lost.
const ROUNDS: u32 = 3;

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

/// Afterwards, removes the backups of this cluster that `keep` does not keep.
pub async fn push(target: &Target, cluster: &dyn BackedUpCluster, keep: Keep, progress: &Progress) -> Result<Pushed> {
    let lock = Lock::acquire(target).await?;
    let work = async {
        target.remove_unfinished_packs();
        reserve::keep(target).await;
        let Uploaded { mut snapshot, uploaded_bytes, missing, unfinished } = upload(target, cluster, progress).await?;

        let (earlier, _damaged) = snapshots(target).await?;
        let previous = earlier.iter().rfind(|manifest| manifest.cluster_id == snapshot.manifest.cluster_id);
        let keep = keep.or_as(previous);
        snapshot.manifest.keep = keep.last.unwrap_or(0);
        snapshot.manifest.keep_weekly = keep.weekly.unwrap_or(0);
        snapshot.manifest.keep_monthly = keep.monthly.unwrap_or(0);
        snapshot.manifest.place_after(&earlier);
        // Another holder of the lock may have deleted blocks that this backup did not upload.
        lock.check().await?;
        snapshot.store(target).await?;

        let retention = Retention { keep, cluster_id: Some(snapshot.manifest.cluster_id.clone()), thorough: false };
        let pruned = expire(target, &lock, &retention, &Progress::default()).await;
        Ok(Pushed { manifest: snapshot.manifest, uploaded_bytes, missing, unfinished, pruned })
    };
    lock.hold(work).await
}

/// A snapshot whose blocks are in the target, but which has not been stored itself.
struct Uploaded {
    snapshot: Snapshot,
    uploaded_bytes: u64,
    missing: Gaps,
    unfinished: Gaps,
}

/// Exports the pinset and uploads its blocks, up to [`ROUNDS`] times.
async fn upload(target: &Target, cluster: &dyn BackedUpCluster, progress: &Progress) -> Result<Uploaded> {
    let mut uploaded_bytes = 0;
    let mut round = 1;
    loop {
        let mut catalog = Catalog::load(target, Access::Write).await?;
        let mut snapshot = Snapshot::take(target, cluster.export().await?).await?;
        let mut push = Push {
            cluster,
            progress,
            packer: Packer::new(target),
            missing: Gaps::default(),
            unfinished: Gaps::default(),
            gaps: KnownGaps::default(),
            lost: HashMap::new(),
            is_outdated: false,
        };
        push.add_pins(&mut catalog, &mut snapshot).await?;
        drop(catalog);
        uploaded_bytes += push.packer.finish().await?;

        if !push.is_outdated || round == ROUNDS {
            snapshot.set_gaps(push.gaps);
            return Ok(Uploaded { snapshot, uploaded_bytes, missing: push.missing, unfinished: push.unfinished });
        }
        round += 1;
    }
}

struct Push<'a> {
    cluster: &'a dyn BackedUpCluster,
    progress: &'a Progress,
    packer: Packer<'a>,
    missing: Gaps,
    unfinished: Gaps,
    gaps: KnownGaps,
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

    async fn walk(&mut self, catalog: &mut Catalog, mut links: Links<'_>, were_stored: bool) -> Result<()> {
        loop {
            links.flush(catalog).await?;
            let next = catalog.next(STEP).await?;
            if next.is_empty() {
                return Ok(());
            }

            let mut new = Vec::new();
            let mut lacking = Vec::new();
            for (need, entry) in next {
                let Some(entry) = entry else {
                    new.push(need);
                    continue;
                };
                let is_damaged = entry.damaged;
                let has_links = links.follow(catalog, &need, entry).await?;
                if is_damaged {
                    new.push(need);
                } else if !has_links {
                    lacking.push(need);
                }
            }

            lacking.extend(self.copy_blocks(catalog, &mut links, new).await?);
            for need in lacking {
                self.note_lacking(&need, were_stored).await?;
            }
        }
    }

    /// Copies blocks from the cluster to the target, and follows their links. Returns the blocks whose data or links
    /// cannot be read.
    async fn copy_blocks(
        &mut self,
        catalog: &mut Catalog,
        links: &mut Links<'_>,
        mut needs: Vec<Need>,
    ) -> Result<Vec<Need>> {
        needs.sort_by(|one, other| one.peer.cmp(&other.peer));
        let mut reads = Vec::new();
        for of_one_peer in needs.chunk_by(|one, other| one.peer == other.peer) {
            for group in of_one_peer.chunks(BLOCKS_PER_READ) {
                reads.push(read(self.cluster, group.to_vec()));
            }
        }

        let mut lacking = Vec::new();
        let mut blocks = stream::iter(reads).flatten_unordered(PARALLEL_READS);
        while let Some((need, block)) = blocks.next().await {
            match block {
                Ok(block) => {
                    self.progress.add(block.data().len());
                    let entry = self.packer.add(&block).await?;
                    if !links.follow(catalog, &need, entry).await? {
                        lacking.push(need);
                    }
                }
                Err(error) => {
                    // This fails if the problem is the connection to the cluster, and not the block.
                    if error.code != Code::NotFound {
                        self.cluster.is_pinned(&need.pin).await?;
                    }
                    lacking.push(need);
                }
            }
        }
        Ok(lacking)
    }

    async fn note_lacking(&mut self, need: &Need, was_stored: bool) -> Result<()> {
        if self.lost.len() > STEP as usize {
            self.lost.clear();
        }
        if !self.lost.contains_key(&need.pin) {
            let is_pinned = self.cluster.is_pinned(&need.pin).await?;
            // The pinset does not know at once that a pin is stored, least of all after an upgrade.
            let is_lost =
                was_stored || (is_pinned && self.cluster.status(&need.pin).await?.iter().any(may_have_had_all));
            let is_as_exported = was_stored && is_pinned;
            if is_lost && !is_as_exported {
                self.is_outdated = true;
            }
            self.lost.insert(need.pin.clone(), is_lost);
        }

        if self.lost[&need.pin] {
            self.missing.add(&need.pin);
            self.gaps.missing.push(need.cid.clone());
        } else {
            self.unfinished.add(&need.pin);
            self.gaps.unfinished.push(need.cid.clone());
        }
        Ok(())
    }
}

fn may_have_had_all(peer: &PeerStatus) -> bool {
    matches!(peer.status(), TrackerStatus::Pinned | TrackerStatus::ClusterError) || peer.reason() == Reason::Damaged
}

/// Returns each of these blocks, or why it cannot be read.
fn read(cluster: &dyn BackedUpCluster, needs: Vec<Need>) -> BoxStream<'_, (Need, Result<Verified>)> {
    let reader = BlockReader { cluster, needs: needs.into(), open: None };
    let blocks = stream::unfold(reader, |mut reader| async move {
        let need = reader.needs.pop_front()?;
        let block = reader.read(&need).await;
        Some(((need, block), reader))
    });
    blocks.boxed()
}

/// Reads a list of blocks from the cluster, with as few requests as possible.
struct BlockReader<'a> {
    cluster: &'a dyn BackedUpCluster,
    /// The blocks that follow the current one.
    needs: VecDeque<Need>,
    /// The rest of the latest response.
    open: Option<BoxStream<'static, Result<Verified>>>,
}

impl BlockReader<'_> {
    async fn read(&mut self, need: &Need) -> Result<Verified> {
        if let Some(blocks) = &mut self.open
            && let Some(Ok(block)) = blocks.next().await
            && block.cid().to_bytes() == need.cid
        {
            return Ok(block);
        }

        let mut attempt = 1;
        loop {
            match self.request(need).await {
                Ok(block) => return Ok(block),
                Err(error) if error.code == Code::NotFound || attempt == ATTEMPTS => {
                    self.open = None;
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(PAUSE * attempt).await,
            }
            attempt += 1;
        }
    }

    /// Requests this block and all that follow it. Returns the first, and keeps the response open for the others.
    async fn request(&mut self, need: &Need) -> Result<Verified> {
        let cids: Vec<Cid> = std::iter::once(need)
            .chain(&self.needs)
            .map_while(|need| Cid::try_from(need.cid.as_slice()).ok())
            .collect();
        let mut blocks = self.cluster.blocks(cids, &need.peer).await?;
        match blocks.next().await.transpose()? {
            Some(block) if block.cid().to_bytes() == need.cid => {
                self.open = Some(blocks);
                Ok(block)
            }
            Some(_) | None => Err(Error::unavailable("the peer has not sent the block")),
        }
    }
}
