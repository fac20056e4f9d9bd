//! A set of CIDs that forgets the oldest ones first.

use std::collections::{HashSet, VecDeque};

pub const MAX_CIDS: usize = 4096;

#[derive(Default)]
pub struct RecentCids {
    cids: HashSet<Vec<u8>>,
    oldest_first: VecDeque<Vec<u8>>,
}

impl RecentCids {
    pub fn insert(&mut self, cid: &[u8]) {
        if self.cids.insert(cid.to_vec()) {
            self.oldest_first.push_back(cid.to_vec());
            if self.oldest_first.len() > MAX_CIDS
                && let Some(oldest) = self.oldest_first.pop_front()
            {
                self.cids.remove(&oldest);
            }
        }
    }

    pub fn contains(&self, cid: &[u8]) -> bool {
        self.cids.contains(cid)
    }

    pub fn remove(&mut self, cid: &[u8]) -> bool {
        let was_known = self.cids.remove(cid);
        if was_known {
            self.oldest_first.retain(|known| known != cid);
        }
        was_known
    }
}
