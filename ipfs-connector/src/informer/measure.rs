//! Measures the metrics of this peer.

use std::time::Duration;

use pinfold_common::model::metric::{FREESPACE, NUMPIN, PINQUEUE, REPOSIZE, TAG_PREFIX};
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::Metric;

use super::{DiskMetric, Informer, refusal};
use crate::health::Health;
use crate::node::{IpfsNode, RepoStat};
use crate::tracker::store::Store;

const STAT_DEADLINE: Duration = Duration::from_secs(10);
/// A node counts as full if less than a certain share of its storage limit is free. That share is at most this large.
const MAX_RESERVE_BYTES: u64 = 10 << 30;
/// The same for the free space of the file system, which logs and growing databases need too.
const MAX_DISK_RESERVE_BYTES: u64 = 2 << 30;

/// The same for the free inodes of the file system.
const MAX_RESERVE_INODES: u64 = 10_000;

/// Returns the current metrics of an informer, or `None` if the measurement failed. The caller sets the peer and the
/// TTL.
pub async fn metrics(informer: &Informer, node: &dyn IpfsNode, health: &Health, store: &Store) -> Option<Vec<Metric>> {
    match informer {
        Informer::Disk { kind, watermark } => {
            let stat = match tokio::time::timeout(STAT_DEADLINE, node.repo_stat()).await {
                // The limit follows the working disks, so a node without one would look full.
                Ok(Ok(stat))
                    if node.embedded().is_some_and(|node| stat.disk.is_none() || !node.store().has_working_disk()) =>
                {
                    return None;
                }
                Ok(Ok(stat)) => stat.after_reclaiming(),
                Ok(Err(error)) => {
                    health.report_failure(&error);
                    tracing::debug!(%error, "failed to read the size of the IPFS repository");
                    return None;
                }
                Err(_) => {
                    tracing::debug!("failed to read the size of the IPFS repository: no answer");
                    return None;
                }
            };
            let why_full = match full_reason(*watermark, stat) {
                Some(why) => Some(why),
                None => refusal::current(node, health).await.map(|error| format!("its disk refuses blocks: {error}")),
            };
            Some(vec![disk(*kind, why_full, stat, store.counts().of(TrackerStatus::Pinned))])
        }
        Informer::PinQueue { bucket } => Some(vec![pin_queue(store.counts().of(TrackerStatus::PinQueued), *bucket)]),
        Informer::Tags(tags) => Some(
            tags.iter()
                .map(|(key, value)| Metric {
                    partitionable: true,
                    ..metric(format!("{TAG_PREFIX}{key}"), value.clone(), 0)
                })
                .collect(),
        ),
        Informer::NumPin => Some(vec![num_pin(store.counts().of(TrackerStatus::Pinned))]),
    }
}

/// Returns the disk metric. If the disk is full, the metric is marked as invalid and contains an explanation. Without
/// the metric, the connector would seem to be down.
fn disk(kind: DiskMetric, why_full: Option<String>, stat: RepoStat, pinned_items: u64) -> Metric {
    let free = stat.free_bytes();
    let measured = match kind {
        DiskMetric::Freespace => metric(FREESPACE.to_owned(), free.to_string(), signed(free)),
        DiskMetric::Reposize => metric(REPOSIZE.to_owned(), stat.size_bytes.to_string(), -signed(stat.size_bytes)),
    };
    metrics::gauge!("cluster_informer_disk").set(match kind {
        DiskMetric::Freespace => free as f64,
        DiskMetric::Reposize => stat.size_bytes as f64,
    });
    metrics::gauge!("pinfold_connector_disk_full").set(if why_full.is_some() { 1.0 } else { 0.0 });
    let capacity_bytes = stat.size_bytes.saturating_add(free);
    Metric {
        valid: why_full.is_none(),
        note: why_full.unwrap_or_default(),
        capacity_bytes,
        used_bytes: stat.size_bytes,
        pinned_items,
        ..measured
    }
}

/// Returns an explanation if the disk is too full for new pins. `watermark` is the share of space that may be used. On
/// a large disk, more may be used, because a fixed number of free bytes is enough.
fn full_reason(watermark: f64, stat: RepoStat) -> Option<String> {
    let reserve = |size: u64, most: u64| ((size as f64 * (1.0 - watermark)) as u64).min(most);
    let limit = stat.storage_max_bytes;
    let left = limit.saturating_sub(stat.size_bytes);
    if left == 0 || left < reserve(limit, MAX_RESERVE_BYTES) {
        return Some(format!("the IPFS repository uses {} of {}", size_text(stat.size_bytes), size_text(limit)));
    }
    let disk = stat.disk?;
    let is_full = disk.free_bytes == 0 || disk.free_bytes < reserve(disk.size_bytes, MAX_DISK_RESERVE_BYTES);
    if is_full {
        return Some(format!(
            "the file system has {} of {} left",
            size_text(disk.free_bytes),
            size_text(disk.size_bytes)
        ));
    }
    let inodes = disk.inodes?;
    let is_full = inodes.free == 0 || inodes.free < reserve(inodes.total, MAX_RESERVE_INODES);
    is_full.then(|| format!("the file system has {} of {} inodes left", inodes.free, inodes.total))
}

fn pin_queue(queued: u64, bucket: u64) -> Metric {
    let units = queued.checked_div(bucket).unwrap_or(queued);
    metric(PINQUEUE.to_owned(), queued.to_string(), -signed(units))
}

/// Returns the metric `numpin`. Its weight is the negative number of pins, so that the peer with the fewest pins ranks
/// first.
fn num_pin(pinned: u64) -> Metric {
    metric(NUMPIN.to_owned(), pinned.to_string(), -signed(pinned))
}

fn metric(name: String, value: String, weight: i64) -> Metric {
    Metric { name, value, weight, valid: true, sent_at_ns: Timestamp::now().unix_nanos(), ..Metric::default() }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use ipfs_node::{EmbeddedConfig, EmbeddedNode};
    use pinfold_common::shutdown::Shutdown;

    use super::*;
    use crate::node::Disk;
    use crate::tracker::store::Policy;

    const GIB: u64 = 1 << 30;

    #[tokio::test]
    async fn a_node_without_a_working_disk_is_not_reported_as_full() {
        let root = tempfile::tempdir().unwrap();
        let config = EmbeddedConfig {
            disks: vec![root.path().join("absent")],
            ..EmbeddedConfig::new(root.path().join("index"))
        };
        let node = EmbeddedNode::open(config, Vec::new()).await.unwrap();
        let store = Store::open(root.path(), Policy::UNLIMITED, Shutdown::new()).await.unwrap();
        let informer = Informer::Disk { kind: DiskMetric::Freespace, watermark: 0.9 };

        assert_eq!(metrics(&informer, &node, &Health::default(), &store).await, None);
    }

    fn stat(size_bytes: u64, storage_max_bytes: u64) -> RepoStat {
        RepoStat { size_bytes, storage_max_bytes, reclaimable_bytes: 0, blocks: None, disk: None }
    }

    fn beside(stat: RepoStat, free_bytes: u64, size_bytes: u64) -> RepoStat {
        RepoStat { disk: Some(Disk { free_bytes, size_bytes, inodes: None }), ..stat }
    }

    fn free_space(stat: RepoStat) -> Metric {
        disk(DiskMetric::Freespace, full_reason(0.85, stat), stat, 3)
    }

    /// All values are the same as in IPFS Cluster, except that the metric `numpin` has no weight there.
    // guarantees: G2
    #[test]
    fn values_and_weights_match_those_of_ipfs_cluster() {
        let free = free_space(stat(30, 100));
        assert_eq!((free.name.as_str(), free.value.as_str(), free.weight, free.valid), ("freespace", "70", 70, true));
        assert_eq!((free.capacity_bytes, free.used_bytes, free.pinned_items), (100, 30, 3));
        let used = disk(DiskMetric::Reposize, full_reason(0.85, stat(30, 100)), stat(30, 100), 3);
        assert_eq!((used.name.as_str(), used.value.as_str(), used.weight), ("reposize", "30", -30));
        assert_eq!((used.used_bytes, used.pinned_items), (30, 3));
        let queue = pin_queue(250_000, 100_000);
        assert_eq!((queue.name.as_str(), queue.value.as_str(), queue.weight), ("pinqueue", "250000", -2));
        assert_eq!(pin_queue(7, 0).weight, -7);
        let pins = num_pin(12);
        assert_eq!((pins.name.as_str(), pins.value.as_str(), pins.weight), ("numpin", "12", -12));
    }

    // guarantees: D6
    #[test]
    fn storage_max_the_file_system_and_the_watermark_limit_the_free_space() {
        assert_eq!(free_space(beside(stat(30, 100), 50, 100)).weight, 50);
        assert_eq!(free_space(beside(stat(30, 100), 90, 100)).weight, 70);
        assert!(free_space(stat(85, 100)).valid);
        let full = free_space(stat(86, 100));
        assert_eq!((full.valid, full.weight), (false, 14));
        assert_eq!(full.note, "the IPFS repository uses 86 B of 100 B");
        let crowded = free_space(beside(stat(1, 100), 14, 100));
        assert_eq!((crowded.valid, crowded.note.as_str()), (false, "the file system has 14 B of 100 B left"));
        assert!(free_space(stat(989 * GIB, 1000 * GIB)).valid);
        assert!(!free_space(stat(991 * GIB, 1000 * GIB)).valid);
        assert!(free_space(beside(stat(1, 1000 * GIB), 3 * GIB, 1000 * GIB)).valid);
        assert!(!free_space(beside(stat(1, 1000 * GIB), GIB, 1000 * GIB)).valid);
        // With a watermark of 1, only a completely full disk counts as full.
        assert!(disk(DiskMetric::Freespace, full_reason(1.0, stat(99, 100)), stat(99, 100), 0).valid);
        for over in [stat(100, 100), stat(101, 100), beside(stat(1, 100), 0, 100)] {
            assert!(!disk(DiskMetric::Freespace, full_reason(1.0, over), over, 0).valid);
        }
        // The watermark also applies to `reposize`.
        assert!(!disk(DiskMetric::Reposize, full_reason(0.85, stat(86, 100)), stat(86, 100), 0).valid);
    }
}
