//! Remembers which unfetched pins have been requested again. Such a request is accepted without a log entry, so only the leader
//! can keep the first requester from taking the pin back. Also remembers what changed pins were before, so that a call that
//! fails later can take its change back.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use pinfold_common::{Error, Result};
use pinfold_proto::types::Pin;
use prost::Message as _;

use super::Draft;

const MAX_PINS: usize = 10_000;
/// Maximum total size of the earlier states of pins.
const MAX_EARLIER_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Repetitions {
    term: u64,
    /// `cids` is complete for the pins with a higher revision.
    since_index: u64,
    cids: HashSet<(Vec<u8>, u64)>,
    /// By CID: the pin before its last change, unless that change has been requested again.
    earlier: HashMap<Vec<u8>, Arc<Pin>>,
    /// What has been added to `earlier` since it was last emptied.
    earlier_bytes: usize,
}

impl Repetitions {
    /// Must precede each batch.
    pub fn prepare(&mut self, term: u64, applied_index: u64) {
        if self.term != term || self.cids.len() > MAX_PINS {
            *self = Repetitions { term, since_index: applied_index, ..Repetitions::default() };
        }
    }

    pub fn note_change(&mut self, draft: &Draft) {
        let Some(earlier) = &draft.existing else {
            self.earlier.remove(&draft.pin.cid);
            return;
        };
        if self.earlier_bytes > MAX_EARLIER_BYTES {
            self.earlier.clear();
            self.earlier_bytes = 0;
        }
        self.earlier_bytes += earlier.encoded_len();
        self.earlier.insert(earlier.cid.clone(), earlier.clone());
    }

    /// Returns what a pin was before the change with this revision, which must be its last one.
    pub fn before_change(&self, pin: &Pin, revision: u64) -> Result<Arc<Pin>> {
        self.earlier.get(&pin.cid).filter(|_| pin.revision == revision).cloned().ok_or_else(stays)
    }

    pub fn note(&mut self, pin: &Pin) {
        self.earlier.remove(&pin.cid);
        if !pin.stored && pin.revision > self.since_index {
            self.cids.insert((pin.cid.clone(), pin.revision));
        }
    }

    pub fn check_may_take_back(&self, pin: &Pin, revision: u64) -> Result<()> {
        let may_be_repeated = revision <= self.since_index || self.cids.contains(&(pin.cid.clone(), revision));
        if pin.stored || pin.revision != revision || may_be_repeated {
            return Err(stays());
        }
        Ok(())
    }
}

fn stays() -> Error {
    Error::rejected("the pin stays, because somebody else may count on it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_is_taken_back_only_if_this_leader_has_seen_all_its_requests() {
        let [alone, repeated] = [1, 2].map(|cid| Pin { cid: vec![cid], revision: 8, ..Pin::default() });
        let mut repetitions = Repetitions::default();
        repetitions.prepare(1, 7);
        repetitions.note(&repeated);
        repetitions.prepare(1, 9);
        assert!(repetitions.check_may_take_back(&alone, 8).is_ok());
        assert!(repetitions.check_may_take_back(&repeated, 8).is_err());

        repetitions.prepare(2, 10);
        assert!(repetitions.check_may_take_back(&alone, 8).is_err());
    }

    #[test]
    fn only_the_last_change_is_reverted_and_only_if_nobody_has_repeated_it() {
        let direct = Arc::new(Pin { cid: vec![1], revision: 5, ..Pin::default() });
        let recursive = Pin { max_depth: -1, revision: 8, ..direct.as_ref().clone() };
        let mut repetitions = Repetitions::default();
        repetitions.note_change(&Draft::new(recursive.clone(), Some(direct.clone()), &Default::default()));
        assert_eq!(repetitions.before_change(&recursive, 8), Ok(direct));
        assert_eq!(repetitions.before_change(&Pin { revision: 9, ..recursive.clone() }, 8), Err(stays()));

        repetitions.note(&recursive);
        assert_eq!(repetitions.before_change(&recursive, 8), Err(stays()));
    }
}
