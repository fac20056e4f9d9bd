//! What one other node wants from this one.

use std::cmp::Reverse;
use std::collections::HashMap;

use parking_lot::Mutex;
use pinfold_base::Cid;
use tokio::sync::Notify;

use super::message::{Kind, MAX_WANTS, Wanted};

#[derive(Default)]
pub struct Ledger {
    wants: Mutex<HashMap<Cid, Entry>>,
    has_changed: Notify,
}

#[derive(Clone, Copy)]
struct Entry {
    wanted: Wanted,
    /// Whether the block was missing when it was last looked for.
    is_unmet: bool,
}

impl Ledger {
    /// Wants beyond the limit are dropped, as in Kubo.
    pub fn change(&self, changes: Vec<(Cid, Option<Wanted>)>, is_full: bool) {
        if changes.is_empty() && !is_full {
            return;
        }
        let mut wants = self.wants.lock();
        if is_full {
            wants.clear();
        }
        for (cid, wanted) in changes {
            let earlier = wants.remove(&cid);
            let Some(mut wanted) = wanted else { continue };
            if wants.len() >= MAX_WANTS {
                continue;
            }
            if earlier.is_some_and(|entry| entry.wanted.kind == Kind::Block) {
                wanted.kind = Kind::Block;
            }
            wants.insert(cid, Entry { wanted, is_unmet: false });
        }
        self.has_changed.notify_one();
    }

    pub fn clear(&self) {
        self.change(Vec::new(), true);
    }

    pub async fn changed(&self) {
        self.has_changed.notified().await;
    }

    /// The most urgent wants that have not been answered.
    pub fn next(&self, count: usize) -> Vec<(Cid, Wanted)> {
        let wants = self.wants.lock();
        let mut open: Vec<_> = wants.iter().filter(|(_, entry)| !entry.is_unmet).collect();
        open.sort_unstable_by_key(|(_, entry)| Reverse(entry.wanted.priority));
        open.into_iter().take(count).map(|(cid, entry)| (*cid, entry.wanted)).collect()
    }

    /// Ends a want, unless it has changed in the meantime.
    pub fn answered(&self, cid: &Cid, wanted: Wanted) {
        let mut wants = self.wants.lock();
        if wants.get(cid).is_some_and(|entry| entry.wanted == wanted) {
            wants.remove(cid);
        }
    }

    /// Keeps a want for a missing block until `retry_unmet`. The node gets no second DONT_HAVE for it.
    pub fn mark_unmet(&self, cid: &Cid) {
        if let Some(entry) = self.wants.lock().get_mut(cid) {
            entry.is_unmet = true;
            entry.wanted.send_dont_have = false;
        }
    }

    pub fn has_unmet(&self) -> bool {
        self.wants.lock().values().any(|entry| entry.is_unmet)
    }

    pub fn retry_unmet(&self) {
        for entry in self.wants.lock().values_mut() {
            entry.is_unmet = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::block;

    fn want(number: u32, kind: Kind) -> (Cid, Option<Wanted>) {
        (*block(number, 4).cid(), Some(Wanted { kind, priority: number.cast_signed(), send_dont_have: true }))
    }

    #[test]
    fn wants_are_limited_sorted_cancelled_and_replaced() {
        let ledger = Ledger::default();
        ledger.change((0..3000).map(|number| want(number, Kind::Block)).collect(), false);
        assert_eq!(ledger.next(usize::MAX).len(), MAX_WANTS);
        ledger.change(vec![(want(1023, Kind::Block).0, None), want(1022, Kind::Have)], false);
        let (cid, wanted) = want(1022, Kind::Block);
        assert_eq!(ledger.next(1), [(cid, wanted.unwrap())]);
        ledger.change(vec![want(5000, Kind::Have)], true);
        assert_eq!(ledger.next(usize::MAX).len(), 1);
    }

    #[test]
    fn a_want_for_the_block_survives_the_answer_to_an_earlier_question() {
        let ledger = Ledger::default();
        ledger.change(vec![want(1, Kind::Have)], false);
        let (cid, asked) = ledger.next(1)[0];
        ledger.change(vec![want(1, Kind::Block)], false);
        ledger.answered(&cid, asked);
        assert_eq!(ledger.next(1)[0].1.kind, Kind::Block);
    }
}
