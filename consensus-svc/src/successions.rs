//! Remembers on the leader which pins wait for a successor, because the pinset records only the other direction. These
//! are hints: a reader checks the pins, and `completion` finds them again for a new leader.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;

const MAX_SUCCESSORS: usize = 100_000;
const MAX_PREDECESSORS: usize = 16;

#[derive(Default)]
pub struct Successions(Mutex<Table>);

#[derive(Default)]
struct Table {
    predecessors: HashMap<Vec<u8>, Vec<Vec<u8>>>,
    oldest_first: VecDeque<Vec<u8>>,
}

impl Successions {
    pub fn note(&self, predecessor: &[u8], successor: &[u8]) {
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
