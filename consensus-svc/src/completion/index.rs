//! The pins for which the leader has something left to do. Contains only pure functions.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;

use pinfold_proto::ids::CidBytes;

/// Maximum number of pins. Those that have not changed for the longest time are dropped.
const MAX_PINS: usize = 100_000;

/// The revision of a pin, and its CID.
type Entry = (u64, CidBytes);

#[derive(Default)]
pub struct Index {
    by_age: BTreeSet<Entry>,
    revisions: HashMap<CidBytes, u64>,
    /// The last pin that has had its turn.
    position: Option<Entry>,
    /// Whether pins have been dropped, which only reading the whole pinset finds again.
    pub has_dropped: bool,
}

impl Index {
    pub fn insert(&mut self, cid: &CidBytes, revision: u64) {
        self.remove(cid);
        self.revisions.insert(cid.clone(), revision);
        self.by_age.insert((revision, cid.clone()));
        if self.by_age.len() > MAX_PINS
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.revisions.remove(&oldest);
            self.has_dropped = true;
        }
    }

    pub fn remove(&mut self, cid: &CidBytes) {
        if let Some(revision) = self.revisions.remove(cid) {
            self.by_age.remove(&(revision, cid.clone()));
        }
    }

    pub fn newest(&self, count: usize) -> Vec<CidBytes> {
        self.by_age.iter().rev().take(count).map(|(_, cid)| cid.clone()).collect()
    }

    /// Returns the next pins that are not among the `count` newest. After an empty page, it begins again.
    pub fn next_older(&mut self, count: usize) -> Vec<CidBytes> {
        let Some(first_new) = self.by_age.iter().nth_back(count - 1) else { return Vec::new() };
        let after = self.position.take().map_or(Bound::Unbounded, Bound::Excluded);
        let older = self.by_age.range((after, Bound::Unbounded)).take_while(|entry| *entry < first_new);
        let page: Vec<&Entry> = older.take(count).collect();
        self.position = page.last().copied().cloned();
        page.into_iter().map(|(_, cid)| cid.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cid(number: u64) -> CidBytes {
        number.to_be_bytes().to_vec().into()
    }

    #[test]
    fn the_newest_pins_come_first_and_the_others_take_turns() {
        let mut index = Index::default();
        (1..=6).for_each(|number| index.insert(&cid(number), number));
        index.insert(&cid(1), 7);
        index.remove(&cid(3));

        assert_eq!(index.newest(2), [cid(1), cid(6)]);
        let pages = [(); 4].map(|()| index.next_older(2));
        assert_eq!(pages, [vec![cid(2), cid(4)], vec![cid(5)], vec![], vec![cid(2), cid(4)]]);
    }

    #[test]
    fn a_full_index_drops_its_oldest_pin_and_says_so() {
        let mut index = Index::default();
        (0..MAX_PINS as u64).for_each(|number| index.insert(&cid(number), number));
        assert!(!index.has_dropped);

        index.insert(&cid(u64::MAX), u64::MAX);

        assert!(index.has_dropped);
        assert_eq!(index.next_older(1), [cid(1)]);
    }
}
