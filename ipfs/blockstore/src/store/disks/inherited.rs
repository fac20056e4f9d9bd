//! Protects the content of disks that come from an earlier peer or cluster without their index. Nobody knows the pins of that peer, and
//! any block may belong to one of them, so only purges delete something until an operator ends the protection.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pinfold_base::disk_label::Label;
use sqlx::SqliteConnection;

use crate::database::{set, setting};
use crate::store::collection::has_rescued;
use crate::store::{Shared, Store};
use crate::{Result, StoreError};

/// The key in the table `meta` that is 1 while the protection lasts.
pub(super) const INHERITED: &str = "inherited";
/// The key of the cluster that has used the disks before their index was lost, until another cluster uses them.
const CLUSTER_OF_DISKS: &str = "cluster_of_disks";

/// Begins the keys that name the peers whose disks have come without their index.
const DISK_OF: &str = "disk_of:";

/// 0 if a label names no cluster.
fn number_of(cluster: &str) -> i64 {
    u64::from_str_radix(cluster, 16).unwrap_or(0).cast_signed()
}

impl Shared {
    /// Call this before a disk is taken into use.
    pub(super) async fn protect_if_inherited(self: &Arc<Self>, label: &Label) -> sqlx::Result<()> {
        if self.disks.by_id(label.disk).is_some() || self.options.is_read_only {
            return Ok(());
        }
        let is_foreign = label.store != 0 && label.peer != self.options.peer;
        if is_foreign {
            set(&mut *self.database.writer.acquire().await?, &format!("{DISK_OF}{}", label.peer), 1).await?;
        }
        if label.has_inherited || is_foreign {
            return self.set_inherited(true).await;
        }
        if label.store == 0 || label.cluster.is_empty() {
            return Ok(());
        }
        set(&mut *self.database.writer.acquire().await?, CLUSTER_OF_DISKS, number_of(&label.cluster)).await?;
        let cluster = self.disks.owner.lock().cluster.clone();
        self.protect_if_restored(&cluster).await
    }

    /// A peer keeps its ID when it restores a pinset, but begins a new cluster, which may lack pins of the earlier one.
    pub(super) async fn protect_if_restored(self: &Arc<Self>, cluster: &str) -> sqlx::Result<()> {
        let earlier = setting(&mut *self.database.readers.acquire().await?, CLUSTER_OF_DISKS).await?;
        if earlier == 0 || cluster.is_empty() || earlier == number_of(cluster) {
            return Ok(());
        }
        self.set_inherited(true).await?;
        set(&mut *self.database.writer.acquire().await?, CLUSTER_OF_DISKS, 0).await
    }

    async fn set_inherited(self: &Arc<Self>, has_inherited: bool) -> sqlx::Result<()> {
        set(&mut *self.database.writer.acquire().await?, INHERITED, has_inherited.into()).await?;
        self.database.sync().await?;
        self.disks.owner.lock().has_inherited = has_inherited;
        self.relabel_all().await;
        Ok(())
    }

    /// Nothing is left to protect while pins and holds need all rescued blocks.
    pub(in crate::store) async fn keeps_inherited(&self, connection: &mut SqliteConnection) -> sqlx::Result<bool> {
        let keeps = setting(connection, INHERITED).await? != 0 && has_rescued(connection).await?;
        self.reclaiming.keeps_inherited.store(keeps, Ordering::Relaxed);
        Ok(keeps)
    }
}

impl Store {
    /// Whether all garbage stays, because it may be the content of an earlier peer.
    pub async fn keeps_inherited(&self) -> Result<bool> {
        let work = async { self.shared.keeps_inherited(&mut *self.shared.database.readers.acquire().await?).await };
        self.shared.run("look for garbage", work).await
    }

    /// The other peers whose disks have come without their index.
    pub async fn earlier_peers(&self) -> Result<Vec<String>> {
        let query = sqlx::query_scalar("SELECT substr(key, length(?1) + 1) FROM meta WHERE key GLOB ?1 || '*'");
        self.shared.run("read the index", query.bind(DISK_OF).fetch_all(&self.shared.database.readers)).await
    }

    /// Lets the inherited blocks go like those of a rebuild.
    pub async fn drop_inherited(&self) -> Result<()> {
        if self.mark(INHERITED).await? == 0 {
            return Err(StoreError::Refused("this peer keeps no blocks of an earlier peer".to_owned()));
        }
        self.shared.run("write the index", self.shared.set_inherited(false)).await?;
        self.keeps_inherited().await.map(drop)
    }
}
