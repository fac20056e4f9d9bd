//! What the uploads without a pin cost that lie within a pin of their user. Only the leader remembers this, and finds it
//! again if it must.

use std::collections::HashMap;

use parking_lot::Mutex;
use pinfold_proto::ids::CidBytes;

/// With more credits, all are forgotten.
const MAX_CREDITS: usize = 10_000;

#[derive(Clone, Copy)]
pub struct Credit {
    pub bytes: u64,
    /// The log index at which the uploads were found.
    pub index: u64,
}

/// By account and pin.
#[derive(Default)]
pub struct Credits(Mutex<HashMap<(u64, CidBytes), Credit>>);

impl Credits {
    pub fn get(&self, account: u64, cid: &CidBytes) -> Option<Credit> {
        self.0.lock().get(&(account, cid.clone())).copied()
    }

    pub fn set(&self, account: u64, cid: CidBytes, credit: Credit) {
        let mut credits = self.0.lock();
        if credits.len() >= MAX_CREDITS {
            credits.clear();
        }
        credits.insert((account, cid), credit);
    }
}
