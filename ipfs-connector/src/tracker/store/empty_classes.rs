//! Remembers which priority classes have no operations. An idle peer asks for due ones every second, and need not read
//! the table until it changes.

use parking_lot::Mutex;

use crate::tracker::plan::item::PriorityClass;

/// What a read of the table has shown about a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Emptiness {
    NothingDue,
    NothingScheduled,
}

/// The number of writes before a read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Version(u64);

#[derive(Default)]
pub(super) struct EmptyClasses(Mutex<Known>);

#[derive(Default)]
struct Known {
    version: Version,
    classes: Vec<(PriorityClass, Emptiness)>,
}

impl EmptyClasses {
    /// Call this after each write, before anybody hears of it.
    pub fn forget(&self) {
        let mut known = self.0.lock();
        known.version.0 += 1;
        known.classes.clear();
    }

    pub fn version(&self) -> Version {
        self.0.lock().version
    }

    pub fn get(&self, class: PriorityClass) -> Option<Emptiness> {
        self.0.lock().classes.iter().find(|(other, _)| *other == class).map(|(_, emptiness)| *emptiness)
    }

    /// Does nothing if the table has been written since `read_at`.
    pub fn record(&self, class: PriorityClass, emptiness: Emptiness, read_at: Version) {
        let mut known = self.0.lock();
        if known.version == read_at {
            known.classes.retain(|(other, _)| *other != class);
            known.classes.push((class, emptiness));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_outdates_finished_and_running_reads() {
        let empty = EmptyClasses::default();
        let before = empty.version();
        empty.record(PriorityClass::New, Emptiness::NothingScheduled, before);
        assert_eq!(empty.get(PriorityClass::New), Some(Emptiness::NothingScheduled));
        assert_eq!(empty.get(PriorityClass::Repin), None);

        empty.forget();
        empty.record(PriorityClass::Repin, Emptiness::NothingScheduled, before);
        assert_eq!([empty.get(PriorityClass::New), empty.get(PriorityClass::Repin)], [None, None]);
    }
}
