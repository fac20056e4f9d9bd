use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use pinfold_common::formats::shared_list::hash;

use super::*;

/// The number of parts of a split folder. The next version of a part has an ID that is higher by this much.
const PARTS: u64 = 200;

/// A mirror whose pins are numbers.
#[derive(Default)]
struct World {
    mirror: u8,
    budget_bytes: u64,
    held: BTreeMap<u64, Held>,
    history: History,
    is_approved: bool,
    has_unread_folder: bool,
    /// Whether the pins are the parts of one folder.
    is_split: bool,
}

fn list(pins: Range<u64>, size_bytes: u64) -> Vec<PinSize> {
    pins.map(|id| (id, size_bytes)).collect()
}

impl World {
    fn with(budget_bytes: u64, list: &[PinSize]) -> World {
        let mut world = World { budget_bytes, ..World::default() };
        world.settle(list);
        world
    }

    fn rank(&self, id: u64) -> u64 {
        let path = if self.is_split { id % PARTS } else { id };
        hash(&[&[self.mirror], &path.to_be_bytes()])
    }

    /// One round. Its new pins stay incomplete.
    fn round(&mut self, list: &[PinSize]) -> Plan {
        let candidate = |(id, size_bytes): &PinSize| {
            let rank = self.rank(*id);
            Candidate {
                id: *id,
                rank,
                size_bytes: *size_bytes,
                is_direct: false,
                is_covered: false,
                is_part: self.is_split,
            }
        };
        let mut candidates: Vec<Candidate> = list.iter().map(candidate).collect();
        candidates.sort_by_key(|candidate| candidate.id);
        let plan = plan(&Situation {
            candidates: &candidates,
            held: &self.held.values().copied().collect::<Vec<_>>(),
            folders: &[],
            listed_folders: u64::from(self.is_split),
            is_list_known: !self.has_unread_folder,
            budget_bytes: self.budget_bytes,
            is_approved: self.is_approved,
            history: &self.history,
        });
        self.held.retain(|id, _| plan.unpin.binary_search(id).is_err());
        for (id, size_bytes) in list.iter().filter(|(id, _)| plan.pin.binary_search(id).is_ok()) {
            let size_bytes = Some(*size_bytes);
            let rank = self.is_split.then(|| self.rank(*id));
            self.held.insert(
                *id,
                Held {
                    id: *id,
                    size_bytes,
                    is_complete: false,
                    is_direct: false,
                    is_folder_block: false,
                    is_part: self.is_split,
                    rank,
                },
            );
        }
        plan
    }

    /// Lets the source deliver, until nothing changes.
    fn settle(&mut self, list: &[PinSize]) -> Plan {
        loop {
            self.held.values_mut().for_each(|held| held.is_complete = true);
            let plan = self.round(list);
            if plan.pin.is_empty() && plan.unpin.is_empty() {
                assert!(!plan.is_waiting);
                return plan;
            }
            assert!(self.bytes(|_| true) <= self.budget_bytes);
        }
    }

    fn bytes(&self, counts: fn(&Held) -> bool) -> u64 {
        self.held.values().filter(|held| counts(held)).filter_map(|held| held.size_bytes).sum()
    }

    fn ids(&self) -> Vec<u64> {
        self.held.keys().copied().collect()
    }
}

/// From one kilobyte to one gigabyte.
fn mixed(pins: Range<u64>) -> Vec<PinSize> {
    pins.map(|id| (id, 1000 << (hash(&[&id.to_be_bytes()]) % 21))).collect()
}

#[test]
fn twenty_mirrors_with_a_fifth_of_the_space_cover_the_list() {
    let list = mixed(0..20_000);
    let total = amount(Amount::default(), &list);
    let mut covered = HashSet::new();
    for mirror in 0..20 {
        let mut world = World { mirror, budget_bytes: budget(total.bytes / 5, 70 * total.pins), ..World::default() };
        world.settle(&list);
        covered.extend(world.ids());
    }
    let covered = amount(Amount::default(), list.iter().filter(|(id, _)| covered.contains(id)));
    assert!(
        covered.pins * 100 >= total.pins * 97 && covered.bytes * 100 >= total.bytes * 97,
        "{covered:?} of {total:?}"
    );
}

#[test]
fn a_mirror_keeps_its_part_when_the_list_changes() {
    let mut world = World::with(amount(Amount::default(), &mixed(0..20_000)).bytes / 5, &mixed(0..20_000));
    let before = world.ids();
    world.settle(&mixed(0..20_200));
    assert!(before.iter().filter(|id| !world.held.contains_key(id)).count() < before.len() / 20);
}

// guarantees: P5
#[test]
fn an_old_version_stays_until_the_new_one_is_complete() {
    let mut world = World::with(20, &[(1, 6)]);
    for _ in 0..2 {
        assert!(world.round(&[(2, 6)]).is_waiting);
        assert_eq!(world.ids(), [1, 2]);
    }
    assert_eq!((world.settle(&[(2, 6)]).held_removals, world.ids()), (0, vec![2]));
}

// guarantees: P5
#[test]
fn a_mirror_asks_if_the_new_version_does_not_fit_beside_the_old_one() {
    for (pins, size_bytes) in [(1, 600), (90, 10)] {
        let mut world = World::with(900, &list(0..pins, size_bytes));
        let next = list(1..pins + 1, size_bytes);
        let plan = world.settle(&next);
        assert_eq!((plan.held_removals, plan.lacks_room, world.ids()), (1, true, (0..pins).collect()));
        world.is_approved = true;
        assert_eq!((world.settle(&next).held_removals, world.ids()), (0, (1..=pins).collect()));
    }
}

#[test]
fn a_growing_list_moves_a_full_mirror_in_steps_and_without_a_question() {
    let mut world = World::with(800, &list(0..100, 10));
    let grown = list(0..1000, 10);
    for _ in 0..5 {
        let plan = world.round(&grown);
        assert_eq!((plan.held_removals, plan.removed_pins), (0, 0));
        assert_eq!(world.bytes(|held| held.is_complete), 700, "the source delivers nothing");
    }
    assert_eq!(world.settle(&grown).held_removals, 0);
    assert_eq!(world.ids(), World::with(800, &grown).ids());
}

#[test]
fn a_full_mirror_follows_a_small_removal() {
    let mut pins = list(0..200, 10);
    let mut world = World::with(800, &pins);
    let gone = world.ids()[0];
    pins.retain(|(id, _)| *id != gone);
    assert_eq!((world.round(&pins).removed_pins, world.held.len()), (1, 80));
}

#[test]
fn a_listed_pin_is_not_given_up_for_sizes_that_the_list_claims() {
    let mut world = World::with(900, &[(1, 600)]);
    let plan = world.settle(&[(1, 6000), (2, 600)]);
    assert_eq!((plan.held_removals, world.ids()), (0, vec![1]));
}

#[test]
fn nothing_is_removed_while_a_folder_has_not_been_read() {
    let mut world = World::with(900, &list(0..50, 10));
    (world.has_unread_folder, world.is_approved) = (true, true);
    assert_eq!((world.settle(&[]).held_removals, world.held.len()), (0, 50));
}

#[test]
fn less_space_is_followed_at_once() {
    let pins = list(0..4, 200);
    let mut world = World::with(900, &pins);
    (world.budget_bytes, world.is_approved) = (500, true);
    assert_eq!(world.settle(&pins).kept, Amount { pins: 2, bytes: 400 });
}

#[test]
fn new_versions_of_all_parts_of_a_folder_need_no_approval_unless_it_shrinks_much() {
    let mut world = World { budget_bytes: 800, is_split: true, ..World::default() };
    world.settle(&list(0..200, 10));
    assert_eq!(world.settle(&list(200..400, 10)).held_removals, 0);
    assert!(world.ids().len() == 80 && world.ids()[0] >= 200);
    assert_eq!(world.settle(&list(400..410, 10)).held_removals, 80);
}

#[test]
fn the_first_parts_of_a_mirror_are_always_there_in_one_version() {
    let mut world = World { budget_bytes: 800, is_split: true, ..World::default() };
    world.settle(&list(0..PARTS, 10));
    let mut first = world.ids();
    first.sort_by_key(|id| world.rank(*id));
    first.truncate(70);
    while world.ids()[0] < PARTS {
        world.round(&list(PARTS..2 * PARTS, 10));
        let has = |id: u64| world.held.get(&id).is_some_and(|held| held.is_complete);
        assert!(first.iter().all(|id| has(*id) || has(id + PARTS)));
        world.held.values_mut().for_each(|held| held.is_complete = true);
    }
}
