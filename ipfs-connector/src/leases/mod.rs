//! Leases protect the blocks of an upload from garbage collection until the IPFS node has pinned them. Each lease has
//! the roots of one upload. It survives a restart in the journal in `tracker/leases/`, where 0.4.0 had a file for each.
//!
//! This module only stores leases. `collection` decides when they end.

mod journal;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipfs_blockstore::StoreError;
use ipfs_node::Finished;
use parking_lot::Mutex;
use pinfold_common::Cid;
use pinfold_common::time::Timestamp;
use tokio::task::spawn_blocking;

use self::journal::{Entry, Journal};
use crate::node::{NodeError, Result};

const FOLDER: &str = "leases";
/// Maximum number of roots in all leases. If there are more, the oldest leases end early.
const MAX_ROOTS: usize = 250_000;

#[derive(Clone, Debug)]
pub struct Lease {
    pub id: u64,
    /// Binary CIDs.
    pub roots: Arc<[Vec<u8>]>,
    /// Its age at the time `known_since`. A jump of the system clock must not end it.
    earlier_age: Duration,
    known_since: Instant,
    /// The log index at which the pinset contains the roots. `None` until the gateway has reported it.
    pub pinned_at: Option<u64>,
    /// `None` unless the blocks have no pin, and their user has a quota.
    pub charge: Option<Charge>,
    /// What holds the blocks in an embedded node, until the process ends.
    pub upload: Option<Finished>,
    /// For an upload without a pin, until the process ends: its size, or 0 if it has got a pin later.
    pub unpinned_bytes: Option<u64>,
    /// Whether it is a file of 0.4.0.
    has_file: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub user: String,
    pub bytes: u64,
}

impl Lease {
    fn new(id: u64, roots: Vec<Vec<u8>>, earlier_age: Duration, charge: Option<Charge>) -> Lease {
        Lease {
            id,
            roots: roots.into(),
            earlier_age,
            known_since: Instant::now(),
            pinned_at: None,
            charge,
            upload: None,
            unpinned_bytes: None,
            has_file: false,
        }
    }

    pub fn age(&self) -> Duration {
        self.earlier_age.saturating_add(self.known_since.elapsed())
    }
}

/// All clones share their state.
#[derive(Clone)]
pub struct Leases {
    folder: Arc<Path>,
    table: Arc<Mutex<Table>>,
    journal: Journal,
}

#[derive(Default)]
struct Table {
    /// Later leases have higher IDs.
    leases: BTreeMap<u64, Lease>,
    roots: usize,
    last_id: u64,
    /// The sum of the charges of each user.
    charged: BTreeMap<String, u64>,
}

impl Table {
    fn insert(&mut self, lease: Lease) {
        self.roots += lease.roots.len();
        self.last_id = self.last_id.max(lease.id);
        if let Some(charge) = &lease.charge {
            *self.charged.entry(charge.user.clone()).or_default() += charge.bytes;
        }
        self.leases.insert(lease.id, lease);
    }

    fn remove(&mut self, id: u64) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.roots -= lease.roots.len();
        if let Some(charge) = &lease.charge
            && let Some(sum) = self.charged.get_mut(&charge.user)
        {
            *sum -= charge.bytes;
        }
        Some(lease)
    }
}

impl Leases {
    /// Reads the leases in the connector's folder. Writes nothing, so that it succeeds on a full disk.
    pub fn open(connector_folder: &Path) -> Result<Leases> {
        let folder = connector_folder.join(FOLDER);
        let mut table = read_files(&folder).map_err(|error| failed(&folder, &error))?;
        let (journal, entries) = Journal::open(&folder).map_err(|error| failed(&folder, &error))?;
        for Entry { id, began_at, roots, charge, pinned_at } in entries {
            let age = Duration::from_secs(u64::try_from(Timestamp::now().seconds - began_at).unwrap_or(0));
            let charge = charge.map(|(user, bytes)| Charge { user, bytes });
            let roots = parse_roots(&hex::decode(roots).unwrap_or_default());
            table.insert(Lease { pinned_at, ..Lease::new(id, roots, age, charge) });
        }
        Ok(Leases { folder: folder.into(), table: Arc::new(Mutex::new(table)), journal })
    }

    /// Returns an ID that no other lease has had, not even before a restart.
    pub fn new_id(&self) -> u64 {
        let mut table = self.table.lock();
        table.last_id = (table.last_id + 1).max(u64::try_from(Timestamp::now().unix_nanos()).unwrap_or(0));
        table.last_id
    }

    /// Begins a lease, and returns once it is on disk.
    pub async fn add(&self, id: u64, roots: Vec<Vec<u8>>, charge: Option<Charge>) -> Result<()> {
        let entry = Entry {
            id,
            began_at: Timestamp::now().seconds,
            roots: hex::encode(roots.concat()),
            charge: charge.clone().map(|Charge { user, bytes }| (user, bytes)),
            pinned_at: None,
        };
        let lease = Lease::new(id, roots, Duration::ZERO, charge);
        let mut evicted = Vec::new();
        {
            let mut table = self.table.lock();
            table.insert(lease);
            while table.roots > MAX_ROOTS
                && let Some(oldest) = table.leases.keys().next().copied()
            {
                evicted.extend(table.remove(oldest));
            }
        }
        self.erase(&evicted).await;
        self.journal.begin(entry).await.map_err(|error| failed(&self.folder, &error))
    }

    /// Records that the pinset contains the roots of a lease from this log index on.
    pub fn set_pinned(&self, id: u64, index: u64) {
        if let Some(lease) = self.table.lock().leases.get_mut(&id) {
            lease.pinned_at = Some(index);
            self.journal.pinned(id, index);
        }
    }

    pub fn set_upload(&self, id: u64, upload: Finished) {
        if let Some(lease) = self.table.lock().leases.get_mut(&id) {
            lease.upload = Some(upload);
        }
    }

    pub fn set_unpinned_bytes(&self, id: u64, bytes: u64) {
        if let Some(lease) = self.table.lock().leases.get_mut(&id) {
            lease.unpinned_bytes = Some(bytes);
        }
    }

    pub fn has(&self, id: u64) -> bool {
        self.table.lock().leases.contains_key(&id)
    }

    pub fn upload_of(&self, id: u64) -> Option<Finished> {
        self.table.lock().leases.get(&id)?.upload
    }

    /// The sum of the charges of each user who has had some.
    pub fn charged(&self) -> BTreeMap<String, u64> {
        self.table.lock().charged.clone()
    }

    pub fn charged_to(&self, user: &str) -> u64 {
        self.table.lock().charged.get(user).copied().unwrap_or(0)
    }

    /// Returns the leases for which `is_wanted` is true, the oldest first.
    pub fn select(&self, is_wanted: impl Fn(&Lease) -> bool) -> Vec<Lease> {
        self.table.lock().leases.values().filter(|lease| is_wanted(lease)).cloned().collect()
    }

    pub async fn end(&self, ids: Vec<u64>) {
        let ended: Vec<Lease> = ids.into_iter().filter_map(|id| self.table.lock().remove(id)).collect();
        self.erase(&ended).await;
    }

    async fn erase(&self, leases: &[Lease]) {
        let ids = |has_file| leases.iter().filter(|lease| lease.has_file == has_file).map(|lease| lease.id).collect();
        let (of_files, of_journal): (Vec<u64>, Vec<u64>) = (ids(true), ids(false));
        if !of_journal.is_empty() {
            self.journal.end(of_journal).await;
        }
        if !of_files.is_empty() {
            let folder = self.folder.clone();
            // A file that cannot be deleted becomes a lease again at the next start, and then expires.
            let delete = move || of_files.iter().for_each(|id| drop(fs::remove_file(folder.join(id.to_string()))));
            let _ = spawn_blocking(delete).await;
        }
    }
}

/// A crash can leave an incomplete list. Its upload was not acknowledged.
fn parse_roots(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| Cid::read_bytes(&mut bytes).ok()).map(|cid| cid.to_bytes()).collect()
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
        let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
        table.insert(Lease { has_file: true, ..Lease::new(id, parse_roots(&fs::read(entry.path())?), age, None) });
    }
    Ok(table)
}

fn failed(folder: &Path, error: &io::Error) -> NodeError {
    StoreError::of_disk(&format!("cannot use the leases of uploads in {}", folder.display()), error).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leases_survive_a_restart_until_they_end() {
        let folder = tempfile::tempdir().unwrap();
        let roots = ["bafkqaaa", "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn"];
        let roots = roots.map(|text| text.parse::<Cid>().unwrap().to_bytes()).to_vec();
        let leases = Leases::open(folder.path()).unwrap();
        let (ended, kept) = (leases.new_id(), leases.new_id());
        leases.add(ended, roots[..1].to_vec(), Some(Charge { user: "a.b".to_owned(), bytes: 5 })).await.unwrap();
        leases.add(kept, roots.clone(), Some(Charge { user: "a.b".to_owned(), bytes: 7 })).await.unwrap();
        leases.end(vec![ended]).await;

        let leases = Leases::open(folder.path()).unwrap();
        let found: Vec<_> = leases.select(|_| true).into_iter().map(|lease| (lease.id, lease.roots.to_vec())).collect();
        assert_eq!(found, [(kept, roots)]);
        assert!(leases.new_id() > kept);
        assert_eq!(leases.charged_to("a.b"), 7);
    }

    #[tokio::test]
    async fn a_lease_knows_of_its_pin_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let leases = Leases::open(folder.path()).unwrap();
        leases.add(1, Vec::new(), None).await.unwrap();
        leases.set_pinned(1, 40);
        leases.add(2, Vec::new(), None).await.unwrap();

        let found = Leases::open(folder.path()).unwrap().select(|_| true);
        assert_eq!(found.iter().map(|lease| lease.pinned_at).collect::<Vec<_>>(), [Some(40), None]);
    }

    #[tokio::test]
    async fn a_write_with_a_wrong_clock_does_not_age_the_other_leases() {
        let folder = tempfile::tempdir().unwrap();
        Leases::open(folder.path()).unwrap().add(1, Vec::new(), None).await.unwrap();
        let journal = fs::File::open(folder.path().join(FOLDER).join("journal")).unwrap();
        journal.set_modified(std::time::UNIX_EPOCH).unwrap();

        assert!(Leases::open(folder.path()).unwrap().select(|_| true)[0].age() < ipfs_node::DEFAULT_PROTECTION);
    }

    #[tokio::test]
    async fn a_file_of_0_4_0_is_a_lease_until_it_ends() {
        let folder = tempfile::tempdir().unwrap();
        let root = "bafkqaaa".parse::<Cid>().unwrap().to_bytes();
        fs::create_dir(folder.path().join(FOLDER)).unwrap();
        fs::write(folder.path().join(FOLDER).join("17"), &root).unwrap();

        let leases = Leases::open(folder.path()).unwrap();
        assert_eq!(*leases.select(|lease| lease.id == 17)[0].roots, [root]);
        leases.end(vec![17]).await;
        assert!(!Leases::open(folder.path()).unwrap().has(17));
    }
}
