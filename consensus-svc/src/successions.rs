//! Remembers on the leader which pins wait for a successor, because the pinset records only the other direction. These
//! are hints: a reader checks the pins, and `completion` finds them again for a new leader.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use pinfold_proto::types::Pin;

const MAX_SUCCESSORS: usize = 100_000;
const MAX_PREDECESSORS: usize = 16;

pub fn successors(pin: &Pin) -> impl Iterator<Item = &Vec<u8>> {
    pin.owner_options.iter().map(|entry| &entry.successor).filter(|cid| !cid.is_empty())
}

#[derive(Default)]
pub struct Successions(Mutex<Table>);

#[derive(Default)]
struct Table {
    predecessors: HashMap<Vec<u8>, Vec<Vec<u8>>>,
    oldest_first: VecDeque<Vec<u8>>,
}

impl Successions {
    /// Notes the successors of all requests of a pin.
    pub fn note_all(&self, pin: &Pin) {
        successors(pin).for_each(|successor| self.note(&pin.cid, successor));
    }

    fn note(&self, predecessor: &[u8], successor: &[u8]) {
        let table = &mut *self.0.lock();
        let known = table.predecessors.entry(successor.to_vec()).or_default();
        if known.is_empty() {
            table.oldest_first.push_back(successor.to_vec());
        }
        if known.iter().all(|cid| cid != predecessor) {
            known.truncate(MAX_PREDECESSORS - 1);
            known.insert(0, predecessor.to_vec());
        }
        if table.oldest_first.len() > MAX_SUCCESSORS
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.predecessors.remove(&oldest);
        }
    }

    pub fn predecessors(&self, successor: &[u8]) -> Vec<Vec<u8>> {
        self.0.lock().predecessors.get(successor).cloned().unwrap_or_default()
    }
}
