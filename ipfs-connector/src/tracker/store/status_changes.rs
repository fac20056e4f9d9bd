//! A bounded in-memory list of the CIDs whose status has changed, for clients that follow the statuses of this peer's
//! pins. It contains no statuses, because they are read from the table when a client needs them. It has only the last
//! change of each CID, so a client that is far behind gets each pin once. After a restart, the list is empty.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use pinfold_proto::ids::CidBytes;
use tokio::sync::watch;

/// Maximum number of CIDs in the list. They take about 4 MB.
const MAX_CIDS: usize = 25_000;
/// Maximum number of changes that the list covers, including those that a later change of the same CID has replaced.
const MAX_CHANGES: usize = 2 * MAX_CIDS;

/// The changes since the start of this process, shared by all clones.
#[derive(Clone)]
pub struct StatusChanges(Arc<Shared>);

struct Shared {
    run: u64,
    latest: watch::Sender<u64>,
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    /// The CIDs of the latest changes, in order. `None` if the CID has changed again.
    cids: VecDeque<Option<Arc<[u8]>>>,
    /// The number of the last change of each CID.
    numbers: HashMap<Arc<[u8]>, u64>,
    /// Number of the latest change.
    latest: u64,
}

impl List {
    /// Number of the last change that is no longer in the list.
    fn forgotten(&self) -> u64 {
        self.latest - self.cids.len() as u64
    }

    fn push(&mut self, cid: CidBytes) {
        let oldest = self.forgotten() + 1;
        self.latest += 1;
        let moved = match self.numbers.get_mut(cid.as_slice()) {
            Some(number) => {
                let earlier = std::mem::replace(number, self.latest);
                self.cids[(earlier - oldest) as usize].take()
            }
            None => {
                let cid: Arc<[u8]> = cid.as_slice().into();
                self.numbers.insert(cid.clone(), self.latest);
                Some(cid)
            }
        };
        self.cids.push_back(moved);
        while self.numbers.len() > MAX_CIDS || self.cids.len() > MAX_CHANGES {
            if let Some(cid) = self.cids.pop_front().flatten() {
                self.numbers.remove(&cid);
            }
        }
    }
}

impl Default for StatusChanges {
    fn default() -> StatusChanges {
        let latest = watch::Sender::new(0);
        StatusChanges(Arc::new(Shared { run: rand::random(), latest, list: Mutex::default() }))
    }
}

impl StatusChanges {
    /// A random number that identifies this process. The numbers of changes are valid only for one process.
    pub fn run(&self) -> u64 {
        self.0.run
    }

    /// The number of the latest change.
    pub fn latest(&self) -> watch::Receiver<u64> {
        self.0.latest.subscribe()
    }

    pub fn record(&self, cids: impl IntoIterator<Item = CidBytes>) {
        let mut list = self.0.list.lock();
        for cid in cids {
            list.push(cid);
        }
        self.publish(&list);
    }

    /// Empties the list after a change that affects many pins. Clients then get the statuses of all pins.
    pub fn forget(&self) {
        let mut list = self.0.list.lock();
        list.cids.clear();
        list.numbers.clear();
        list.latest += 1;
        self.publish(&list);
    }

    fn publish(&self, list: &List) {
        self.0.latest.send_if_modified(|latest| std::mem::replace(latest, list.latest) != list.latest);
    }

    /// Returns at most `max` CIDs that have changed after the number `change`, and the number from which to continue.
    /// If a CID has changed several times, only its last change counts. Returns `None` if the list no longer has all
    /// changes after `change`.
    pub fn since(&self, change: u64, max: usize) -> Option<(Vec<CidBytes>, u64)> {
        let list = self.0.list.lock();
        let start = usize::try_from(change.checked_sub(list.forgotten())?).ok();
        let start = start.filter(|start| *start <= list.cids.len())?;
        let mut cids = Vec::new();
        let mut next = change;
        for cid in list.cids.range(start..) {
            if cids.len() == max {
                break;
            }
            cids.extend(cid.as_deref().map(<[u8]>::to_vec));
            next += 1;
        }
        // Sort the CIDs, because neighbouring rows of the table are read faster.
        cids.sort_unstable();
        Some((CidBytes::from_list(cids), next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cid(number: u64) -> CidBytes {
        number.to_be_bytes().to_vec().into()
    }

    #[test]
    fn a_follower_gets_each_changed_pin_once_and_learns_about_gaps() {
        let changes = StatusChanges::default();
        assert_eq!(changes.since(0, 10), Some((vec![], 0)));
        assert_eq!(changes.since(1, 10), None, "a number from the future");
        changes.record([1, 2, 1, 3].map(cid));
        assert_eq!(*changes.latest().borrow(), 4);
        assert_eq!(changes.since(0, 1), Some((vec![cid(2)], 2)), "the first pin was changed again later");
        assert_eq!(changes.since(2, 10), Some((vec![cid(1), cid(3)], 4)));
        changes.record([2, 2].map(cid));
        assert_eq!(changes.since(0, 10), Some((vec![cid(1), cid(2), cid(3)], 6)));
        assert_eq!(changes.since(6, 0), Some((vec![], 6)));
        changes.forget();
        assert_eq!(changes.since(6, 3), None);
        assert_eq!(changes.since(7, 3), Some((vec![], 7)));
        changes.record([1].map(cid));
        assert_eq!(changes.since(7, 3), Some((vec![cid(1)], 8)));
    }

    #[test]
    fn the_list_is_limited_by_its_pins_and_by_their_changes() {
        let changes = StatusChanges::default();
        changes.record((0..MAX_CIDS as u64 + 1).map(cid));
        assert_eq!(changes.since(0, 1), None);
        assert_eq!(changes.since(1, 1), Some((vec![cid(1)], 2)));

        let changes = StatusChanges::default();
        changes.record([1].map(cid));
        changes.record(std::iter::repeat_n(cid(2), MAX_CHANGES));
        assert_eq!(changes.since(0, 10), None);
        assert_eq!(changes.since(1, 10), Some((vec![cid(2)], MAX_CHANGES as u64 + 1)));
    }
}
