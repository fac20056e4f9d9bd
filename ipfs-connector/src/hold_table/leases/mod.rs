//! The holds of Kubo. A lease has the roots of one upload, which each garbage collection is told to keep. It survives a
//! restart in the journal in `tracker/leases/`, where 0.4.0 had a file for each.

mod journal;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use ipfs_blockstore::StoreError;
use ipfs_node::{Hold, Stage};
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::time::Timestamp;
use pinfold_proto::types::Reservation;
use prost::Message as _;
use tokio::task::spawn_blocking;

use self::journal::{Entry, Journal};
use super::{parse_cids, with_record};
use crate::node::{NodeError, Result};

const FOLDER: &str = "leases";
/// Maximum number of roots in all leases. If there are more, the oldest leases end early.
const MAX_ROOTS: usize = 250_000;
const PAGE: usize = 256;

struct Lease {
    hold: Hold,
    roots: Vec<Cid>,
    /// Whether it is a file of 0.4.0.
    has_file: bool,
}

/// All clones share their state.
#[derive(Clone)]
pub struct Leases {
    folder: Arc<Path>,
    table: Arc<Mutex<Table>>,
    journal: Journal,
    /// The zero of the leases' clock. A jump of the system clock must not end them.
    opened_at: Instant,
}

#[derive(Default)]
struct Table {
    /// Later leases have higher IDs.
    leases: BTreeMap<u64, Lease>,
    roots: usize,
    last_id: u64,
}

impl Table {
    fn insert(&mut self, lease: Lease) {
        self.roots += lease.roots.len();
        self.last_id = self.last_id.max(lease.hold.id);
        self.leases.insert(lease.hold.id, lease);
    }

    fn remove(&mut self, id: u64) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.roots -= lease.roots.len();
        Some(lease)
    }
}

impl Lease {
    fn of(entry: Entry) -> Lease {
        let roots = hex::decode(entry.roots).unwrap_or_default();
        let since = (entry.began_at - Timestamp::now().seconds).min(0);
        let hold = Hold { id: entry.id, since, ..Hold::default() };
        let record = entry.record.and_then(|(stage, record)| {
            Some((*Stage::ALL.get(stage)?, Reservation::decode(&hex::decode(record).ok()?[..]).ok()?))
        });
        let hold = match (record, entry.charge, entry.pinned_at) {
            (Some((stage, record)), _, _) => with_record(hold, &record, stage),
            (None, Some((user, bytes)), _) => Hold { stage: Stage::Unrecorded, user, bytes, number: 1, ..hold },
            (None, None, Some(index)) => Hold { stage: Stage::Pinned, number: index, note: roots.clone(), ..hold },
            (None, None, None) => Hold { note: roots.clone(), ..hold },
        };
        Lease { hold, roots: parse_cids(&roots), has_file: false }
    }

    fn entry(&self, now: i64) -> Entry {
        let Hold { id, stage, since, user, bytes, number, note, .. } = &self.hold;
        Entry {
            id: *id,
            began_at: Timestamp::now().seconds - (now - since),
            roots: hex::encode(self.roots.iter().flat_map(Cid::to_bytes).collect::<Vec<u8>>()),
            charge: (*stage == Stage::Unrecorded && *number == 1).then(|| (user.clone(), *bytes)),
            pinned_at: (*stage == Stage::Pinned).then_some(*number),
            record: (*stage >= Stage::Provisional).then(|| (*stage as usize, hex::encode(note))),
        }
    }
}

impl Leases {
    /// Reads the leases in the connector's folder. Writes nothing, so that it succeeds on a full disk.
    pub fn open(connector_folder: &Path) -> Result<Leases> {
        let folder = connector_folder.join(FOLDER);
        let mut table = read_files(&folder).map_err(|error| failed(&folder, &error))?;
        let (journal, entries) = Journal::open(&folder).map_err(|error| failed(&folder, &error))?;
        entries.into_iter().for_each(|entry| table.insert(Lease::of(entry)));
        Ok(Leases { folder: folder.into(), table: Arc::new(Mutex::new(table)), journal, opened_at: Instant::now() })
    }

    pub fn now(&self) -> i64 {
        self.opened_at.elapsed().as_secs().cast_signed()
    }

    /// Begins a lease, and returns its ID once it is on disk. No other lease has had that ID, not even before a restart.
    pub async fn add(&self, hold: Hold, roots: &[Cid]) -> Result<u64> {
        let mut evicted = Vec::new();
        let entry = {
            let mut table = self.table.lock();
            let id = (table.last_id + 1).max(u64::try_from(Timestamp::now().unix_nanos()).unwrap_or(0));
            let lease = Lease { hold: Hold { id, ..hold }, roots: roots.to_vec(), has_file: false };
            let entry = lease.entry(self.now());
            table.insert(lease);
            while table.roots > MAX_ROOTS
                && let Some(oldest) = table.leases.keys().next().copied()
            {
                evicted.extend(table.remove(oldest));
            }
            entry
        };
        self.erase(&evicted).await;
        let id = entry.id;
        self.journal.begin(entry).await.map_err(|error| failed(&self.folder, &error))?;
        Ok(id)
    }

    pub async fn update(&self, holds: Vec<Hold>) -> Result<()> {
        let mut entries = Vec::new();
        for hold in holds {
            let mut table = self.table.lock();
            let Some(lease) = table.leases.get_mut(&hold.id) else { continue };
            lease.hold = hold;
            if lease.hold.stage == Stage::Pinned {
                self.journal.pinned(lease.hold.id, lease.hold.number);
            } else {
                entries.push(lease.entry(self.now()));
            }
        }
        let written = futures::future::try_join_all(entries.into_iter().map(|entry| self.journal.begin(entry))).await;
        written.map(drop).map_err(|error| failed(&self.folder, &error))
    }

    pub fn get(&self, ids: &[u64]) -> Vec<Hold> {
        let table = self.table.lock();
        ids.iter().filter_map(|id| table.leases.get(id)).map(|lease| lease.hold.clone()).collect()
    }

    pub fn after(&self, stage: Stage, after: u64) -> Vec<Hold> {
        let table = self.table.lock();
        let later = table.leases.range(after + 1..).map(|(_, lease)| &lease.hold);
        later.filter(|hold| hold.stage == stage).take(PAGE).cloned().collect()
    }

    pub fn stages(&self) -> Vec<Stage> {
        let stages: BTreeSet<Stage> = self.table.lock().leases.values().map(|lease| lease.hold.stage).collect();
        stages.into_iter().collect()
    }

    pub fn roots_of(&self, id: u64) -> Vec<Cid> {
        self.table.lock().leases.get(&id).map(|lease| lease.roots.clone()).unwrap_or_default()
    }

    /// The oldest comes first.
    pub fn all(&self) -> Vec<(Hold, Vec<Cid>)> {
        self.table.lock().leases.values().map(|lease| (lease.hold.clone(), lease.roots.clone())).collect()
    }

    pub async fn end(&self, ids: &[u64]) {
        let ended: Vec<Lease> = ids.iter().filter_map(|id| self.table.lock().remove(*id)).collect();
        self.erase(&ended).await;
    }

    async fn erase(&self, leases: &[Lease]) {
        if !leases.is_empty() {
            self.journal.end(leases.iter().map(|lease| lease.hold.id).collect()).await;
        }
        for lease in leases.iter().filter(|lease| lease.has_file) {
            let path = self.folder.join(lease.hold.id.to_string());
            // A file that cannot be deleted becomes a lease again at the next start, and then expires.
            let _ = spawn_blocking(move || fs::remove_file(path)).await;
        }
    }
}

/// Reads the leases of 0.4.0.
fn read_files(folder: &Path) -> io::Result<Table> {
    let mut table = Table::default();
    if !folder.exists() {
        return Ok(table);
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default().as_secs();
        let note = fs::read(entry.path())?;
        let roots = parse_cids(&note);
        table.insert(Lease {
            hold: Hold { id, since: -age.cast_signed(), note, ..Hold::default() },
            roots,
            has_file: true,
        });
    }
    Ok(table)
}

fn failed(folder: &Path, error: &io::Error) -> NodeError {
    StoreError::of_disk(&format!("cannot use the leases of uploads in {}", folder.display()), error).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roots() -> Vec<Cid> {
        ["bafkqaaa", "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn"].map(|text| text.parse().unwrap()).to_vec()
    }

    #[tokio::test]
    async fn leases_survive_a_restart_until_they_end() {
        let folder = tempfile::tempdir().unwrap();
        let leases = Leases::open(folder.path()).unwrap();
        let record = Reservation { owner: "a.b".to_owned(), size_bytes: 7, ..Reservation::default() };
        let hold = with_record(Hold::default(), &record, Stage::Provisional);
        let ended = leases.add(hold.clone(), &roots()[..1]).await.unwrap();
        let id = leases.add(hold.clone(), &roots()).await.unwrap();
        leases.end(&[ended]).await;
        let kept = Hold { id, stage: Stage::Recorded, ..hold };
        leases.update(vec![kept.clone()]).await.unwrap();

        let leases = Leases::open(folder.path()).unwrap();
        let found: Vec<_> = leases.all().into_iter().map(|(hold, roots)| (Hold { since: 0, ..hold }, roots)).collect();
        assert_eq!(found, [(kept, roots())]);
        assert!(leases.add(Hold::default(), &[]).await.unwrap() > id);
    }

    #[tokio::test]
    async fn a_lease_knows_of_its_pin_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let leases = Leases::open(folder.path()).unwrap();
        let id = leases.add(Hold::default(), &[]).await.unwrap();
        leases.update(vec![Hold { id, stage: Stage::Pinned, number: 40, ..Hold::default() }]).await.unwrap();
        leases.add(Hold::default(), &[]).await.unwrap();

        let found = Leases::open(folder.path()).unwrap().all();
        let found: Vec<_> = found.iter().map(|(hold, _)| (hold.stage, hold.number)).collect();
        assert_eq!(found, [(Stage::Pinned, 40), (Stage::Waiting, 0)]);
    }

    #[tokio::test]
    async fn a_write_with_a_wrong_clock_does_not_age_the_other_leases() {
        let folder = tempfile::tempdir().unwrap();
        Leases::open(folder.path()).unwrap().add(Hold::default(), &[]).await.unwrap();
        let journal = fs::File::open(folder.path().join(FOLDER).join("journal")).unwrap();
        journal.set_modified(std::time::UNIX_EPOCH).unwrap();

        assert!(Leases::open(folder.path()).unwrap().all()[0].0.since > -3600);
    }

    #[tokio::test]
    async fn a_file_of_0_4_0_is_a_lease_until_it_ends() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join(FOLDER)).unwrap();
        fs::write(folder.path().join(FOLDER).join("17"), roots()[0].to_bytes()).unwrap();

        let leases = Leases::open(folder.path()).unwrap();
        assert_eq!(leases.roots_of(17), roots()[..1]);
        leases.end(&[17]).await;
        assert!(Leases::open(folder.path()).unwrap().all().is_empty());
    }
}
