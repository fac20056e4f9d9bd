//! Remembers on the leader which pins wait for a successor, because the pinset records only the other direction. These
//! are hints: a reader checks the pins, and `completion` finds them again for a new leader.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;

const MAX_SUCCESSORS: usize = 100_000;
const MAX_PREDECESSORS: usize = 16;

pub fn successors(pin: &Pin) -> impl Iterator<Item = &CidBytes> {
    pin.owner_options.iter().map(|entry| entry.successor()).filter(|cid| !cid.is_empty())
}

#[derive(Default)]
pub struct Successions(Mutex<Table>);

#[derive(Default)]
struct Table {
    predecessors: HashMap<CidBytes, Vec<CidBytes>>,
    oldest_first: VecDeque<CidBytes>,
}

impl Successions {
    /// Notes the successors of all requests of a pin.
    pub fn note_all(&self, pin: &Pin) {
        successors(pin).for_each(|successor| self.note(pin.cid(), successor));
    }

    fn note(&self, predecessor: &CidBytes, successor: &CidBytes) {
        let table = &mut *self.0.lock();
        let known = table.predecessors.entry(successor.clone()).or_default();
        if known.is_empty() {
            table.oldest_first.push_back(successor.clone());
        }
        if known.iter().all(|cid| cid != predecessor) {
            known.truncate(MAX_PREDECESSORS - 1);
            known.insert(0, predecessor.clone());
        }
        if table.oldest_first.len() > MAX_SUCCESSORS
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.predecessors.remove(&oldest);
        }
    }

    pub fn predecessors(&self, successor: &CidBytes) -> Vec<CidBytes> {
        self.0.lock().predecessors.get(successor).cloned().unwrap_or_default()
    }
}
