//! Builds a new state from a stream of pins, for imports, restores and recoveries. The memory that this needs does not
//! grow with the number of pins. Nothing is synced before [`StateBuilder::finish`], because an unfinished folder is
//! deleted after a crash.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pinfold_common::files::sync_folder;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types;

use super::error::{Error, Result};
use super::log::Log;
use super::record::{LogId, Membership, Vote};
use super::state::BulkWriter;
use super::{LOG_FILE, sqlite};
use crate::pinset::unpinned::Changes;
use crate::pinset::{PeerTable, View};

/// Number of pins or pin objects to write in one transaction.
const PINS_PER_TRANSACTION: usize = 50_000;

/// Everything in the new state except its pins. It describes a cluster whose only member is this peer.
#[derive(Clone, Debug)]
pub struct InitialState {
    pub cluster_id: Vec<u8>,
    pub lineage: u64,
    /// The log of the new cluster starts after this entry, whose index is at least as high as the revision of every
    /// pin.
    pub applied: LogId,
    /// The only member of the new cluster.
    pub own: types::Peer,
    pub membership: Membership,
    pub settings: BTreeMap<String, String>,
    pub accounts: Arc<types::Accounts>,
    pub names: Arc<crate::pinset::names::Names>,
}

pub struct StateBuilder {
    folder: PathBuf,
    writer: BulkWriter,
    /// The highest CID so far. A pin with a higher CID must be new, so there is no need to look for it.
    highest: CidBytes,
    /// ID of the newest pin object so far.
    last_object: i64,
    uncommitted: usize,
}

impl StateBuilder {
    /// Starts to build a state in an empty folder.
    pub async fn new(folder: &Path) -> Result<StateBuilder> {
        sqlite::check_version().await?;
        let writer = BulkWriter::create(folder).await?;
        Ok(StateBuilder {
            folder: folder.to_owned(),
            writer,
            highest: CidBytes::default(),
            last_object: 0,
            uncommitted: 0,
        })
    }

    /// Adds pins. If a CID occurs twice, the later pin replaces the earlier one. The given values of `Pin.objects` are
    /// ignored, because [`StateBuilder::put_objects`] counts the objects of each pin.
    pub async fn put(&mut self, pins: Vec<types::Pin>) -> Result<()> {
        let mut pins: BTreeMap<CidBytes, Arc<types::Pin>> =
            pins.into_iter().map(|pin| (pin.cid().clone(), Arc::new(pin))).collect();
        let Some((last, _)) = pins.last_key_value() else { return Ok(()) };
        let last = last.clone();
        let maybe_existing = pins.keys().filter(|cid| **cid <= self.highest).cloned().collect();
        let mut view = View::default();
        let mut loaded = HashMap::new();
        self.writer.rows.load_pins(&mut view, &mut loaded, maybe_existing).await?;
        for (cid, pin) in &mut pins {
            let existing = view.pins.get(cid).and_then(Option::as_ref);
            Arc::make_mut(pin).objects = existing.map_or(0, |existing| existing.objects);
        }
        let count = pins.len();
        self.writer.put(pins, loaded).await?;
        self.highest = std::mem::take(&mut self.highest).max(last);
        self.written(count).await
    }

    /// Adds pin objects, oldest first. Their pins must have been added before.
    pub async fn put_objects(&mut self, objects: Vec<types::PinObject>) -> Result<()> {
        let cids: BTreeSet<CidBytes> = objects.iter().map(|object| object.cid().clone()).collect();
        let mut view = View::default();
        let mut loaded = HashMap::new();
        self.writer.rows.load_pins(&mut view, &mut loaded, cids.into_iter().collect()).await?;
        let mut pins: BTreeMap<CidBytes, Arc<types::Pin>> =
            view.pins.into_iter().filter_map(|(cid, pin)| Some((cid, pin?))).collect();
        for object in &objects {
            if object.id <= self.last_object {
                return Err(Error::Refused("pin objects must be in the order of their creation times".to_owned()));
            }
            self.last_object = object.id;
            let pin = pins.get_mut(object.cid());
            let pin = pin.ok_or_else(|| Error::Refused("there is a pin object without a pin".to_owned()))?;
            Arc::make_mut(pin).objects += 1;
        }
        self.writer.put(pins, loaded).await?;
        self.writer.rows.put_objects(objects.iter()).await?;
        self.writer.rows.flush().await?;
        self.written(objects.len()).await
    }

    /// Adds removals, oldest first.
    pub async fn put_removals(&mut self, removals: &[types::Removal], accounts: &types::Accounts) -> Result<()> {
        self.writer.rows.put_removals(removals, accounts).await?;
        self.writer.rows.flush().await?;
        self.written(removals.len()).await
    }

    /// Returns those of these records of uploads without a pin that have been added.
    pub async fn records(&mut self, ids: impl IntoIterator<Item = u64>) -> Result<Vec<types::Reservation>> {
        if !self.writer.rows.has_upload_tables {
            return Ok(Vec::new());
        }
        self.writer.rows.records(ids).await
    }

    /// Adds the holds that their peers must end, and the pins that are to replace uploads.
    pub async fn put_upload_changes(&mut self, changes: Changes) -> Result<()> {
        self.writer.rows.write_unpinned(&changes, &View::default()).await?;
        self.writer.rows.flush().await?;
        self.written(changes.ended_holds.len() + changes.pins.len()).await
    }

    /// Adds records of uploads without a pin. A record replaces an earlier one with the same ID.
    pub async fn put_records(&mut self, records: Vec<types::Reservation>) -> Result<()> {
        let changes = Changes { records: records.iter().map(|record| record.id).collect(), ..Changes::default() };
        let mut view = View::default();
        view.unpinned.extend(records.into_iter().map(|record| (record.id, Some(record))));
        self.writer.rows.write_unpinned(&changes, &view).await?;
        self.writer.rows.flush().await?;
        self.written(changes.records.len()).await
    }

    /// Records that rows were written, and commits the transaction if it has become large.
    async fn written(&mut self, rows: usize) -> Result<()> {
        self.uncommitted += rows;
        if self.uncommitted >= PINS_PER_TRANSACTION {
            self.writer.commit_batch().await?;
            self.uncommitted = 0;
        }
        Ok(())
    }

    /// Writes everything except the pins, syncs the files and returns the number of pins.
    pub async fn finish(self, initial: &InitialState) -> Result<u64> {
        let mut peers = PeerTable { index: initial.applied.index, ..PeerTable::default() };
        peers.rows.insert(initial.own.node_id, initial.own.clone());
        let view = View {
            cluster_id: initial.cluster_id.clone(),
            lineage: initial.lineage,
            peers,
            settings: initial.settings.clone(),
            accounts: initial.accounts.clone(),
            names: initial.names.clone(),
            last_object: self.last_object,
            ..View::default()
        };
        let pins = self.writer.finish(initial.applied, view, &initial.membership).await?;
        let vote = Vote { term: initial.applied.term, node: initial.own.node_id, committed: false };
        Log::create_after(&self.folder, initial.applied, vote).await?;
        for name in [super::state::INITIAL_FILE, LOG_FILE] {
            let synced = std::fs::File::open(self.folder.join(name)).and_then(|file| file.sync_all());
            synced.map_err(Error::io("sync the new state"))?;
        }
        sync_folder(&self.folder).map_err(Error::io("sync the folder of the new state"))?;
        Ok(pins)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the pin had a wrong number of objects, the new state would be treated as damaged.
    #[tokio::test]
    async fn a_pin_that_occurs_twice_keeps_its_objects() {
        let folder = tempfile::tempdir().unwrap();
        let mut builder = StateBuilder::new(folder.path()).await.unwrap();
        let pin = types::Pin { cid: vec![1], objects: 7, ..types::Pin::default() };
        builder.put(vec![pin.clone()]).await.unwrap();
        let object = types::PinObject { id: 1, cid: vec![1], ..types::PinObject::default() };
        builder.put_objects(vec![object]).await.unwrap();
        builder.put(vec![pin]).await.unwrap();
        let (mut view, mut loaded) = (View::default(), HashMap::new());
        builder.writer.rows.load_pins(&mut view, &mut loaded, vec![vec![1].into()]).await.unwrap();
        assert_eq!(view.pins[&CidBytes::from(vec![1_u8])].as_ref().unwrap().objects, 1);
    }
}
