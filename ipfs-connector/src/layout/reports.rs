//! Describes the disks for other services, and for Prometheus.

use std::collections::HashSet;

use ipfs_blockstore::store::Presence;
use ipfs_node::disks::Fault;
use ipfs_node::{DiskReport, EmbeddedNode};
use pinfold_common::disk::Disk;
use pinfold_common::disk_label::id_text;
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::{DataDisk, DiskIndex};

use super::{Layout, of_store};

pub async fn described(node: &EmbeddedNode) -> Result<Vec<DataDisk>> {
    Ok(node.store().disk_reports().await.map_err(of_store)?.into_iter().map(describe).collect())
}

pub fn parse_id(id: &str) -> Result<i64> {
    i64::from_str_radix(id, 16).map_err(|_| Error::invalid("disk: must be the ID of a disk"))
}

/// Whether a pin has a block on one of the disks with these IDs. A disk without an ID may have any missing block.
pub async fn needs_any(node: &EmbeddedNode, root: &Cid, mode: PinMode, disks: &[String]) -> Result<bool> {
    let store = node.store();
    for id in disks {
        let is_needed = if id.is_empty() {
            let presence = store.presence(&[*root]).await.map_err(of_store)?;
            presence != [Presence::Whole] && (mode, &presence[..]) != (PinMode::Direct, &[Presence::Intact])
        } else {
            store.needs_disk(root, mode, parse_id(id)?).await.map_err(of_store)?
        };
        if is_needed {
            return Ok(true);
        }
    }
    Ok(false)
}

pub fn state_of(fault: Option<Fault>) -> State {
    match fault {
        None => State::Working,
        Some(Fault::ReadOnly) => State::ReadOnly,
        Some(Fault::Failing) => State::Failed,
        Some(Fault::Hanging) => State::Hanging,
        Some(Fault::Vanished) => State::Absent,
        Some(Fault::Foreign) => State::Foreign,
    }
}

fn describe(report: DiskReport) -> DataDisk {
    DataDisk {
        id: if report.id == 0 { String::new() } else { id_text(report.id) },
        folder: report.folder.display().to_string(),
        state: state_of(report.failure.as_ref().map(|failure| failure.fault)).into(),
        cause: report.failure.map(|failure| failure.cause).unwrap_or_default(),
        size_bytes: report.space.map_or(0, |space| space.size_bytes),
        free_bytes: report.space.map_or(0, |space| space.free_bytes),
        used_bytes: report.used_bytes,
        errors: report.errors,
        scrubbed_seconds: report.scrubbed_at,
        shares_with: report.shares_with.map(|folder| folder.display().to_string()).unwrap_or_default(),
        has_index: report.has_index,
        grace_left_seconds: report.grace_left.as_secs(),
        is_leaving: report.removal.is_some(),
        obstacle: report.obstacle,
    }
}

impl Layout {
    /// Without a node, the disk of the index is not asked, because it may hang.
    pub fn describe_index(&self, node: Option<&EmbeddedNode>) -> DiskIndex {
        let state = self.state.borrow().clone();
        let space = node.and_then(|_| Disk::of(&state.index).ok());
        DiskIndex {
            folder: state.index.display().to_string(),
            size_bytes: node.map_or(0, |node| node.store().index_bytes()),
            free_bytes: space.map_or(0, |space| space.free_bytes),
            file_system_bytes: space.map_or(0, |space| space.size_bytes),
            moving_to: state.moving.map(|moving| moving.target.display().to_string()).unwrap_or_default(),
            move_error: state.move_error,
        }
    }
}

/// The folders that have had gauges.
#[derive(Default)]
pub(super) struct Gauges(HashSet<String>);

impl Gauges {
    /// A series cannot be deleted, so those of a removed disk become 0.
    pub fn publish(&mut self, reports: &[DiskReport]) {
        self.0.extend(reports.iter().map(|report| report.folder.display().to_string()));
        let removed = DiskReport::default();
        for folder in &self.0 {
            let there = reports.iter().filter(|report| report.folder.as_os_str() == folder.as_str());
            let report = there.min_by_key(|report| report.failure.is_some()).unwrap_or(&removed);
            let (size_bytes, free_bytes) = report.space.map_or((0, 0), |space| (space.size_bytes, space.free_bytes));
            metrics::gauge!("pinfold_disk_failed", "folder" => folder.clone()).set(u8::from(report.failure.is_some()));
            metrics::gauge!("pinfold_disk_size_bytes", "folder" => folder.clone()).set(size_bytes as f64);
            metrics::gauge!("pinfold_disk_free_bytes", "folder" => folder.clone()).set(free_bytes as f64);
            metrics::gauge!("pinfold_disk_used_bytes", "folder" => folder.clone()).set(report.used_bytes as f64);
            metrics::gauge!("pinfold_disk_errors", "folder" => folder.clone()).set(report.errors as f64);
            metrics::gauge!("pinfold_disk_scrubbed_timestamp_seconds", "folder" => folder.clone())
                .set(report.scrubbed_at as f64);
        }
    }
}
