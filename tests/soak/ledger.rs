//! Records which pins must exist and which pins may exist, according to the answers that the clients have received.
//!
//! Pins are created in batches. The CIDs of a batch depend only on the random seed of the run and on the number of the
//! batch. The ledger therefore stores only the numbers of the batches that exist.

use std::collections::{BTreeMap, BTreeSet};

use pinfold_common::{Cid, ids};
use pinfold_tests::content::identity_cid;

/// Number of pins in a batch.
pub const BATCH_PINS: u32 = 100;
/// Maximum time in seconds until an expired pin is removed.
const MAX_EXPIRY_DELAY_SECONDS: i64 = 60;

/// Computes the CIDs of all batches of a run.
#[derive(Clone, Debug)]
pub struct Names {
    /// The content of each CID begins with this text.
    prefix: String,
}

impl Names {
    pub fn new(seed: u64) -> Names {
        Names { prefix: format!("soak {seed:x} ") }
    }

    /// Returns a CID that contains its own content, so that no IPFS node has to fetch anything.
    pub fn cid(&self, batch: u64, item: u32) -> Cid {
        identity_cid(&format!("{}{batch} {item}", self.prefix))
    }

    /// Returns the number of the batch to which this CID belongs, or `None` if it is the CID of a file.
    fn batch_of(&self, cid: &[u8]) -> Option<u64> {
        let cid = ids::cid_from_bytes(cid).ok()?;
        let content = std::str::from_utf8(cid.hash().digest()).ok()?;
        let (batch, _item) = content.strip_prefix(self.prefix.as_str())?.split_once(' ')?;
        batch.parse().ok()
    }
}

/// A file that was added to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub number: u64,
    pub cid: Cid,
    /// Unix time. `None` if the file never expires.
    pub expires_at: Option<i64>,
}

impl File {
    pub fn exists_at(&self, now: i64) -> bool {
        self.expires_at.is_none_or(|at| at > now)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The cluster has not yet answered the request to pin the batch.
    Requested,
    /// The cluster has acknowledged all pins of the batch.
    Acknowledged,
    /// The client has started to unpin the batch.
    Removing,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    state: State,
    /// Unix time. `None` if the pins stay until the client removes them.
    expires_at: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Ledger {
    batches: BTreeMap<u64, Batch>,
    files: Vec<File>,
}

impl Ledger {
    /// Call this function before the batch is pinned.
    pub fn request(&mut self, batch: u64, expires_at: Option<i64>) {
        self.batches.insert(batch, Batch { state: State::Requested, expires_at });
    }

    pub fn acknowledge(&mut self, batch: u64) {
        self.set_state(batch, State::Acknowledged);
    }

    /// Call this function before the first pin of the batch is unpinned.
    pub fn remove(&mut self, batch: u64) {
        self.set_state(batch, State::Removing);
    }

    /// Call this function when all pins of the batch have been unpinned.
    pub fn forget(&mut self, batch: u64) {
        self.batches.remove(&batch);
    }

    fn set_state(&mut self, batch: u64, state: State) {
        if let Some(known) = self.batches.get_mut(&batch) {
            known.state = state;
        }
    }

    pub fn add_file(&mut self, file: File) {
        self.files.push(file);
    }

    /// All files that may still be pinned. Some of them may have expired.
    pub fn files(&self) -> &[File] {
        &self.files
    }

    pub fn snapshot(&self, now: i64) -> Snapshot {
        let is_required = |batch: &Batch| {
            batch.state == State::Acknowledged && batch.expires_at.is_none_or(|expires_at| expires_at > now)
        };
        let required = self.batches.iter().filter(|(_, batch)| is_required(batch));
        let files = self.files.iter().filter(|file| file.exists_at(now));
        Snapshot {
            required: required.map(|(number, _)| *number).collect(),
            possible: self.batches.keys().copied().collect(),
            files: files.map(|file| file.cid.to_bytes()).collect(),
        }
    }

    /// Removes expired batches and files from the ledger if they are no longer in the list. Fails if one of them is
    /// still in the list long after its expiry. `now` is the time at which the list was requested.
    pub fn check_expiry(&mut self, listed: &Listed, now: i64) -> Result<(), String> {
        let is_expired = |batch: &Batch, delay: i64| {
            batch.state == State::Acknowledged && batch.expires_at.is_some_and(|at| at + delay <= now)
        };
        self.batches.retain(|number, batch| !is_expired(batch, 0) || listed.batches.contains_key(number));
        self.files.retain(|file| file.exists_at(now) || listed.files.contains(&file.cid.to_bytes()));
        let late_batch = self.batches.iter().find(|(_, batch)| is_expired(batch, MAX_EXPIRY_DELAY_SECONDS));
        let late_file = self.files.iter().find(|file| !file.exists_at(now - MAX_EXPIRY_DELAY_SECONDS));
        let late = match (late_batch, late_file) {
            (Some((number, _)), _) => format!("batch {number}"),
            (None, Some(file)) => format!("file {}", file.number),
            (None, None) => return Ok(()),
        };
        Err(format!("{late} is still pinned {MAX_EXPIRY_DELAY_SECONDS} s after its expiry"))
    }
}

/// The pins that a list must contain, and those that it may contain, at one point in time.
#[derive(Clone, Debug)]
pub struct Snapshot {
    required: BTreeSet<u64>,
    possible: BTreeSet<u64>,
    /// CIDs of the files that must be pinned.
    files: BTreeSet<Vec<u8>>,
}

/// A list of all pins. Contains only the number of pins in each batch, to save memory.
#[derive(Debug, Default)]
pub struct Listed {
    batches: BTreeMap<u64, u32>,
    /// CIDs that belong to no batch.
    files: BTreeSet<Vec<u8>>,
    last: Vec<u8>,
}

impl Listed {
    /// Adds a CID to the list. The API returns CIDs in ascending order, so each CID must be greater than the previous
    /// one.
    pub fn add(&mut self, names: &Names, cid: Vec<u8>) -> Result<(), String> {
        if cid <= self.last {
            return Err("the pins are not listed in CID order".to_owned());
        }
        match names.batch_of(&cid) {
            Some(batch) => *self.batches.entry(batch).or_default() += 1,
            None => {
                self.files.insert(cid.clone());
            }
        }
        self.last = cid;
        Ok(())
    }

    /// Checks this list, which was created after the snapshot `before` and before the snapshot `after`.
    pub fn check(&self, before: &Snapshot, after: &Snapshot) -> Result<(), String> {
        self.check_required(before, after)?;
        let is_unknown = |batch: &&u64| !before.possible.contains(*batch) && !after.possible.contains(*batch);
        if let Some(batch) = self.batches.keys().find(is_unknown) {
            return Err(format!("pins of batch {batch} exist again, although they were removed"));
        }
        Ok(())
    }

    /// Like [`Listed::check`], but accepts further pins.
    pub fn check_required(&self, before: &Snapshot, after: &Snapshot) -> Result<(), String> {
        for batch in before.required.intersection(&after.required) {
            let count = self.batches.get(batch).copied().unwrap_or(0);
            if count != BATCH_PINS {
                return Err(format!("{count} of {BATCH_PINS} acknowledged pins of batch {batch} are left"));
            }
        }
        let lost = before.files.intersection(&after.files).filter(|cid| !self.files.contains(*cid)).count();
        if lost > 0 { Err(format!("{lost} files are no longer pinned")) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1000;

    fn names() -> Names {
        Names::new(7)
    }

    /// Returns a list that contains this number of pins of each batch.
    fn list(batches: &[(u64, u32)]) -> Listed {
        let items = batches.iter().flat_map(|(batch, items)| (0..*items).map(|item| names().cid(*batch, item)));
        let cids: BTreeSet<Vec<u8>> = items.map(|cid| cid.to_bytes()).collect();
        let mut listed = Listed::default();
        cids.into_iter().for_each(|cid| listed.add(&names(), cid).unwrap());
        listed
    }

    #[test]
    fn lost_pins_and_pins_that_come_back_are_found() {
        let mut ledger = Ledger::default();
        for batch in [1, 2, 3] {
            ledger.request(batch, None);
        }
        ledger.acknowledge(1);
        ledger.acknowledge(2);
        let before = ledger.snapshot(NOW);
        ledger.remove(2);
        let after = ledger.snapshot(NOW);
        for possible in [&[(1, BATCH_PINS)][..], &[(1, BATCH_PINS), (2, 5), (3, 70)]] {
            assert_eq!(list(possible).check(&before, &after), Ok(()), "{possible:?}");
        }
        for impossible in [&[(2, 5)][..], &[(1, BATCH_PINS - 1)], &[(1, BATCH_PINS), (4, 1)]] {
            assert!(list(impossible).check(&before, &after).is_err(), "{impossible:?}");
        }
        ledger.forget(2);
        let later = ledger.snapshot(NOW);
        assert!(list(&[(1, BATCH_PINS), (2, 1)]).check(&later, &later).is_err(), "batch 2 is back");
    }

    #[test]
    fn an_expired_batch_may_exist_only_for_a_while() {
        let mut ledger = Ledger::default();
        ledger.request(1, Some(NOW));
        ledger.acknowledge(1);
        let whole = list(&[(1, BATCH_PINS)]);
        let earlier = ledger.snapshot(NOW - 1);
        assert!(Listed::default().check(&earlier, &earlier).is_err(), "the batch has not expired yet");
        let snapshot = ledger.snapshot(NOW);
        assert_eq!(
            (whole.check(&snapshot, &snapshot), Listed::default().check(&snapshot, &snapshot)),
            (Ok(()), Ok(()))
        );
        assert_eq!(ledger.check_expiry(&whole, NOW), Ok(()));
        assert!(ledger.check_expiry(&whole, NOW + MAX_EXPIRY_DELAY_SECONDS).is_err());
        assert_eq!(ledger.check_expiry(&Listed::default(), NOW + MAX_EXPIRY_DELAY_SECONDS), Ok(()));
        let later = ledger.snapshot(NOW);
        assert!(whole.check(&later, &later).is_err(), "the batch is back");
    }

    #[test]
    fn files_must_be_pinned_until_they_expire_and_only_for_a_while_longer() {
        let mut ledger = Ledger::default();
        let cid = pinfold_tests::content::absent_cid(1);
        ledger.add_file(File { number: 0, cid, expires_at: Some(NOW) });
        let (earlier, later) = (ledger.snapshot(NOW - 1), ledger.snapshot(NOW));
        assert!(Listed::default().check(&earlier, &earlier).is_err());
        assert_eq!(Listed::default().check(&earlier, &later), Ok(()));
        let mut listed = Listed::default();
        listed.add(&names(), cid.to_bytes()).unwrap();
        assert_eq!(listed.check(&earlier, &earlier), Ok(()));
        assert!(listed.add(&names(), cid.to_bytes()).is_err(), "listed twice");
        assert_eq!(ledger.check_expiry(&listed, NOW), Ok(()));
        assert!(ledger.check_expiry(&listed, NOW + MAX_EXPIRY_DELAY_SECONDS).is_err());
        assert_eq!(ledger.check_expiry(&Listed::default(), NOW + MAX_EXPIRY_DELAY_SECONDS), Ok(()));
        assert!(ledger.files().is_empty());
    }
}
