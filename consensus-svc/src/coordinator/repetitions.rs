//! Remembers which unfetched pins have been requested again. Such a request is accepted without a log entry, so only the leader
//! can keep the first requester from taking the pin back.

use std::collections::HashSet;

use pinfold_common::{Error, Result};
use pinfold_proto::types::Pin;

const MAX_PINS: usize = 10_000;

#[derive(Default)]
pub(super) struct Repetitions {
    term: u64,
    /// `cids` is complete for the pins with a higher revision.
    since_index: u64,
    cids: HashSet<(Vec<u8>, u64)>,
}

impl Repetitions {
    /// Must precede each batch.
    pub fn prepare(&mut self, term: u64, applied_index: u64) {
        if self.term != term || self.cids.len() > MAX_PINS {
            *self = Repetitions { term, since_index: applied_index, cids: HashSet::new() };
        }
    }

    pub fn note(&mut self, pin: &Pin) {
        if !pin.stored && pin.revision > self.since_index {
            self.cids.insert((pin.cid.clone(), pin.revision));
        }
    }

    pub fn check_may_take_back(&self, pin: &Pin, revision: u64) -> Result<()> {
        let may_be_repeated = revision <= self.since_index || self.cids.contains(&(pin.cid.clone(), revision));
        if pin.stored || pin.revision != revision || may_be_repeated {
            return Err(Error::rejected("the pin stays, because somebody else may count on it"));
        }
        Ok(())
    }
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
}
