//! A set of CIDs that forgets the oldest ones first.

use std::collections::{HashSet, VecDeque};

use pinfold_proto::ids::CidBytes;

pub const MAX_CIDS: usize = 4096;

#[derive(Default)]
pub struct RecentCids {
    cids: HashSet<CidBytes>,
    oldest_first: VecDeque<CidBytes>,
}

impl RecentCids {
    pub fn insert(&mut self, cid: &CidBytes) {
        if self.cids.insert(cid.clone()) {
            self.oldest_first.push_back(cid.clone());
            if self.oldest_first.len() > MAX_CIDS
                && let Some(oldest) = self.oldest_first.pop_front()
            {
                self.cids.remove(&oldest);
            }
        }
    }

    pub fn contains(&self, cid: &CidBytes) -> bool {
        self.cids.contains(cid)
    }

    pub fn remove(&mut self, cid: &CidBytes) -> bool {
        let was_known = self.cids.remove(cid);
        if was_known {
            self.oldest_first.retain(|known| known != cid);
        }
        was_known
    }
}
