//! Where the holds are: in the store of the embedded node, or for Kubo in a journal of leases.

mod leases;

use std::path::Path;
use std::sync::Arc;

use ipfs_node::{EmbeddedNode, Hold, Release, Stage};
use pinfold_common::Cid;
use pinfold_common::model::reservation::is_kept;
use pinfold_proto::consensus::HoldOfUpload;
use pinfold_proto::types::Reservation;
use prost::Message as _;
use tokio::sync::watch;

use self::leases::Leases;
use crate::error::Result;

/// All clones share their state.
#[derive(Clone)]
pub struct Table {
    node: Option<EmbeddedNode>,
    /// An embedded node has only those that 0.5.0 has left, until they are imported.
    pub leases: Leases,
    /// Changes whenever holds have ended.
    ended: Arc<watch::Sender<()>>,
}

/// The holds of one stage, the oldest first.
pub struct Pages<'a> {
    table: &'a Table,
    stage: Stage,
    after: u64,
}

impl Pages<'_> {
    pub async fn next(&mut self) -> Result<Option<Vec<Hold>>> {
        let page = match &self.table.node {
            Some(node) => node.store().holds_after(self.stage, self.after).await?,
            None => self.table.leases.after(self.stage, self.after),
        };
        let Some(last) = page.last() else { return Ok(None) };
        self.after = last.id;
        Ok(Some(page))
    }
}

impl Table {
    pub fn open(node: Option<EmbeddedNode>, connector_folder: &Path) -> Result<Table> {
        Ok(Table { node, leases: Leases::open(connector_folder)?, ended: Arc::default() })
    }

    pub fn embedded(&self) -> Option<&EmbeddedNode> {
        self.node.as_ref()
    }

    /// The seconds of a clock that never jumps.
    pub fn now(&self) -> i64 {
        self.node.as_ref().map_or_else(|| self.leases.now(), EmbeddedNode::running_time)
    }

    /// In seconds.
    pub fn age(&self, hold: &Hold) -> i64 {
        self.now() - hold.since
    }

    pub fn pages(&self, stage: Stage) -> Pages<'_> {
        Pages { table: self, stage, after: 0 }
    }

    pub async fn stages(&self) -> Result<Vec<Stage>> {
        let Some(node) = &self.node else { return Ok(self.leases.stages()) };
        Ok(node.store().stages().await?)
    }

    /// Returns those of the holds that exist.
    pub async fn get(&self, ids: &[u64]) -> Result<Vec<Hold>> {
        let Some(node) = &self.node else { return Ok(self.leases.get(ids)) };
        Ok(node.store().holds(ids).await?)
    }

    /// Returns the roots whose DAGs are what a hold keeps.
    pub async fn tops(&self, id: u64) -> Result<Vec<Cid>> {
        let Some(node) = &self.node else { return Ok(self.leases.roots_of(id)) };
        Ok(node.store().tops(id).await?)
    }

    /// Changes holds, unless they have ended.
    pub async fn update(&self, holds: Vec<Hold>) -> Result<()> {
        match &self.node {
            _ if holds.is_empty() => Ok(()),
            Some(node) => Ok(node.store().update_holds(holds).await?),
            None => Ok(self.leases.update(holds).await?),
        }
    }

    pub async fn end(&self, ids: &[u64], why: Release) -> Result<()> {
        match &self.node {
            _ if ids.is_empty() => return Ok(()),
            Some(node) => node.end_holds(ids, why).await?,
            None => self.leases.end(ids).await,
        }
        self.ended.send_replace(());
        Ok(())
    }

    /// Deletes holds in [`Stage::Ended`]. Leases never have that stage, because their records expire anyway.
    pub async fn forget(&self, ids: &[u64]) -> Result<()> {
        let Some(node) = self.node.as_ref().filter(|_| !ids.is_empty()) else { return Ok(()) };
        Ok(node.store().forget_holds(ids).await?)
    }

    pub fn endings(&self) -> watch::Receiver<()> {
        self.ended.subscribe()
    }
}

/// Reads binary CIDs that follow each other. A crash can leave an incomplete list in a file of 0.4.0.
pub fn parse_cids(mut bytes: &[u8]) -> Vec<Cid> {
    std::iter::from_fn(|| Cid::read_bytes(&mut bytes).ok()).collect()
}

/// The record of a hold as this peer knows it. It is empty for one that has no record.
pub fn record_of(hold: &Hold) -> Reservation {
    let note = if hold.stage >= Stage::Provisional { &hold.note[..] } else { &[] };
    let mut record = Reservation::decode(note).unwrap_or_default();
    record.copies.iter_mut().for_each(|copy| copy.hold = hold.id);
    record
}

pub fn hold_of_upload(hold: &Hold) -> HoldOfUpload {
    HoldOfUpload { hold: hold.id, upload: record_of(hold).id }
}

/// Returns a hold with this record.
pub fn with_record(hold: Hold, record: &Reservation, stage: Stage) -> Hold {
    Hold {
        stage,
        is_kept: is_kept(record),
        user: record.owner.clone(),
        bytes: record.size_bytes,
        number: record.account,
        note: record.encode_to_vec(),
        ..hold
    }
}
