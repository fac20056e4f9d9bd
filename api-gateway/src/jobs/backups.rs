//! Backs up the pinset with its content to `backup.target`, on a schedule.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use ipfs_unixfs::Verified;
use pinfold_backup::{BackedUpCluster, Progress, Target};
use pinfold_common::backoff::Backoff;
use pinfold_common::ids::{cid_from_bytes, peer_from_bytes};
use pinfold_common::model::content_backups::{new_disk_command, target_id};
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::api;
use pinfold_proto::consensus::{Consistency, ExportCall, StatusCall};
use pinfold_proto::types::{ContentBackups, FailedBackup, RecordBackupCall};

use crate::cluster::{Cluster, WRITE_DEADLINE, fanout, public_export};
use crate::content_backup_schedule::Schedule;

/// consensus-svc copies its whole state before it exports it.
const EXPORT_DEADLINE: Duration = Duration::from_secs(600);
/// Maximum pause after a failed backup.
const RETRY_PAUSE: Duration = Duration::from_secs(15 * 60);
/// Pause while the cluster has no leader or no pins.
const IDLE_PAUSE: Duration = Duration::from_secs(2);

/// Interval between updates of the worker's byte count.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Schedule {
    /// Runs until `shutdown`. `scratch` is a folder for temporary files.
    pub async fn run(self, cluster: Arc<Cluster>, scratch: PathBuf, shutdown: Shutdown) {
        let work = || async {
            let mut pause = Duration::ZERO;
            loop {
                let is_requested = self.worker.sleep_unless_requested(pause).await;
                pause = match self.time_left(&cluster, &scratch).await {
                    Ok(left) if !left.is_zero() && !is_requested => left,
                    Ok(_) => self.back_up(&cluster, &scratch).await,
                    Err(error) => {
                        if is_requested {
                            self.worker.fail(error);
                        }
                        IDLE_PAUSE
                    }
                };
            }
        };
        shutdown.race(self.worker.supervise(work)).await;
    }

    /// The time until the next backup is due. The cluster remembers the last one, so restarts do not matter.
    async fn time_left(&self, cluster: &Cluster, scratch: &Path) -> Result<Duration> {
        // A new cluster that is about to be restored must not write to the target.
        let status = call("count the pins", WRITE_DEADLINE, cluster.peerset().status(StatusCall::default())).await?;
        if status.pins == 0 {
            return Err(Error::unavailable("there are no pins"));
        }
        // The recorded backup may be in another target. If this one cannot be read, the backup will say why.
        let in_target = self.newest_in_target(cluster, scratch).await;
        let used_target = if in_target.is_some() { target_id(&self.target) } else { Vec::new() };
        let known = self.record(cluster, RecordBackupCall { used_target, ..RecordBackupCall::default() }).await?;
        if known.failures.iter().any(|failure| failure.peer_id == cluster.own.to_bytes()) {
            return Ok(Duration::ZERO);
        }
        let last = known.last_good_seconds.min(in_target.unwrap_or(0));
        // A time far in the future comes from a wrong clock, and must not delay the next backup until then.
        let age_seconds = Timestamp::now().seconds.abs_diff(last);
        Ok(self.interval.saturating_sub(Duration::from_secs(age_seconds)))
    }

    /// The time of the newest complete backup of this cluster in the target.
    async fn newest_in_target(&self, cluster: &Cluster, scratch: &Path) -> Option<i64> {
        let target = Target::open(&self.target, scratch).await.ok()?;
        let (manifests, _) = pinfold_backup::snapshots(&target).await.ok()?;
        let own = hex::encode(&cluster.view().peerset.cluster_id);
        let newest = manifests.iter().rfind(|manifest| manifest.cluster_id == own && manifest.is_complete())?;
        Some(newest.created.seconds)
    }

    async fn record(&self, cluster: &Cluster, request: RecordBackupCall) -> Result<ContentBackups> {
        let max_age_seconds = Some(self.interval.as_secs().saturating_mul(2).max(1));
        let request = RecordBackupCall { max_age_seconds, ..request };
        call("record the backup", WRITE_DEADLINE, cluster.space().record_backup(request)).await
    }

    /// Returns the pause until the next attempt.
    async fn back_up(&self, cluster: &Cluster, scratch: &Path) -> Duration {
        let run = self.worker.begin().await;
        let progress = Progress::default();
        let mut pushing = std::pin::pin!(self.push(cluster, scratch, &progress));
        let mut counted_bytes = 0;
        let result = loop {
            let polled = tokio::time::timeout(PROGRESS_INTERVAL, &mut pushing).await;
            let bytes = progress.bytes();
            run.count(bytes - counted_bytes);
            counted_bytes = bytes;
            if let Ok(result) = polled {
                break result;
            }
        };

        let mut outcome = own_result(cluster);
        if let Err(error) = &result {
            tracing::error!(%error, "the backup of the content has failed");
            outcome.error = error.to_string();
            if outcome.error.contains(&new_disk_command(&self.target)) {
                outcome.absent_target.clone_from(&self.target);
            }
        }
        let request = RecordBackupCall { scheduled: Some(outcome), ..RecordBackupCall::default() };
        let recorded = self.record(cluster, request).await;
        run.finish(&result);
        if result.is_ok() && recorded.is_ok() { Duration::ZERO } else { RETRY_PAUSE.min(self.interval) }
    }

    /// Writes one backup, and records it in the cluster if it is complete.
    async fn push(&self, cluster: &Cluster, scratch: &Path, progress: &Progress) -> Result<()> {
        let known = self.record(cluster, RecordBackupCall::default()).await?;
        let target = Target::for_push(&self.target, scratch, &known).await?;
        let used_target = target_id(&self.target);
        self.record(cluster, RecordBackupCall { used_target, ..RecordBackupCall::default() }).await?;
        let pushed =
            pinfold_backup::push(&target, &Source { cluster, with_keys: self.with_keys }, self.keep, progress).await?;
        if let Some(pin) = pushed.missing.pins.first() {
            let message = format!("the backup is incomplete: no available peer has all blocks of {pin}");
            return Err(Error::unavailable(message));
        }
        tracing::info!(name = pushed.manifest.name, uploaded_bytes = pushed.uploaded_bytes, "backed up the content");
        let good_seconds = pushed.manifest.created.seconds;
        self.record(cluster, RecordBackupCall { good_seconds, ..RecordBackupCall::default() }).await?;
        if let Some(backup) = pushed.pruned?.blocks_kept_for {
            tracing::warn!(backup, "no blocks are deleted until this backup has expired, because its gaps are unknown");
        }
        Ok(())
    }
}

/// The result of this peer's schedule, without an error.
fn own_result(cluster: &Cluster) -> FailedBackup {
    let peername = cluster.view().peerset.get(&cluster.own).map(|own| own.name.clone()).unwrap_or_default();
    FailedBackup { peer_id: cluster.own.to_bytes(), peername, ..FailedBackup::default() }
}

/// Ends the failure of a schedule that this peer no longer has.
pub async fn withdraw_failure(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        let mut backoff = Backoff::new(IDLE_PAUSE, RETRY_PAUSE);
        loop {
            tokio::time::sleep(backoff.pause()).await;
            let request = RecordBackupCall { scheduled: Some(own_result(&cluster)), ..RecordBackupCall::default() };
            if call("record the backup", WRITE_DEADLINE, cluster.space().record_backup(request)).await.is_ok() {
                return;
            }
        }
    };
    shutdown.race(work).await;
}

struct Source<'a> {
    cluster: &'a Cluster,
    with_keys: bool,
}

#[tonic::async_trait]
impl BackedUpCluster for Source<'_> {
    async fn export(&self) -> Result<BoxStream<'static, Result<api::ExportReply>>> {
        const WHAT: &str = "export the pinset";
        let request = ExportCall { consistent: true, objects: true, accounts: true, name_keys: self.with_keys };
        let replies = call(WHAT, EXPORT_DEADLINE, self.cluster.streams().state().export(request)).await?;
        let cluster_id = self.cluster.view().peerset.cluster_id.clone();
        Ok(replies
            .map_ok(move |reply| public_export(reply, &cluster_id))
            .map_err(|status| explain_call(WHAT, status))
            .boxed())
    }

    async fn blocks(&self, cids: Vec<Cid>, peer: &[u8]) -> Result<BoxStream<'static, Result<Verified>>> {
        let blocks =
            fanout::read_blocks(self.cluster, cids, peer_from_bytes(peer).unwrap_or(self.cluster.own), None).await?;
        Ok(blocks.map_ok(|(_, block)| block).boxed())
    }

    async fn status(&self, cid: &[u8]) -> Result<Vec<api::PeerStatus>> {
        let pin = self.cluster.get(cid.to_vec(), Consistency::Local).await?.pin;
        let cid = cid_from_bytes(cid)?;
        let status =
            fanout::status_one(self.cluster, &cid, pin, fanout::Scope::AllPeers, fanout::Asked::Holders).await?;
        Ok(status.peers)
    }

    async fn is_pinned(&self, cid: &[u8]) -> Result<bool> {
        Ok(self.cluster.get(cid.to_vec(), Consistency::Linearizable).await?.pin.is_some())
    }
}
