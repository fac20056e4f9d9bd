//! Properties of the life cycle of one CID, for any order of changes, failures and requests of operators.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Clone, Debug)]
enum Event {
    /// The pinset now has the entry that this function returns for a revision.
    Entry(fn(u64) -> PinsetEntry),
    Removal,
    Succeeds,
    Fails(Outcome),
    /// A check finds this outcome.
    Found(Outcome),
    Recover,
    Approve,
}

fn event() -> impl Strategy<Value = Event> {
    let failed = |reason| Event::Fails(Outcome::Failed { reason, error: "failed".to_owned() });
    proptest::sample::select(vec![
        Event::Entry(local),
        Event::Entry(leaving),
        Event::Entry(remote),
        Event::Removal,
        Event::Succeeds,
        Event::Succeeds,
        failed(Reason::NoProviders),
        failed(Reason::DiskFull),
        Event::Fails(Outcome::NodeDown("down".to_owned())),
        Event::Fails(Outcome::Refused("refused".to_owned())),
        Event::Found(Outcome::Lost),
        Event::Found(Outcome::Damaged("damaged".to_owned())),
        Event::Recover,
        Event::Approve,
    ])
}

/// The row of the CID, and the IPFS node.
#[derive(Debug)]
struct World {
    item: Option<Item>,
    /// Whether the node has a pin that was there before the cluster wanted one.
    is_foreign: bool,
    is_pinned: bool,
    is_intact: bool,
}

impl World {
    fn is_wanted(&self) -> bool {
        self.item.as_ref().is_some_and(|item| matches!(item.assignment, Assignment::Local | Assignment::Leaving))
    }

    fn step(&mut self, event: &Event, revision: u64, rules: &Rules) {
        let before = self.item.clone();
        let is_due = |item: &Item| item.pending.is_some() && item.next_try_ms.is_some();
        let next = match (event, &before) {
            (Event::Entry(entry), _) => apply_entry(before.as_ref(), entry(revision), rules),
            (Event::Removal, Some(item)) => Some(apply_removal(item, revision, rules)),
            (Event::Succeeds, Some(item)) if is_due(item) => Some(self.carry_out(item, rules)),
            (Event::Fails(outcome), Some(item)) if is_due(item) => {
                Some(apply_outcome(item, outcome.clone(), rules, 0.5))
            }
            (Event::Found(outcome), Some(item)) if item.is_complete() => {
                self.is_intact = false;
                if *outcome == Outcome::Lost {
                    (self.is_pinned, self.is_foreign) = (false, false);
                }
                Some(apply_outcome(item, outcome.clone(), rules, 0.5))
            }
            (Event::Recover, Some(item)) => recover(item, rules),
            (Event::Approve, Some(item)) => approve(item, rules),
            _ => None,
        };
        self.item = next.or(before).filter(|item| !is_obsolete(item));
    }

    fn carry_out(&mut self, item: &Item, rules: &Rules) -> Item {
        if item.pending == Some(Operation::Unpin) {
            assert!(!self.is_wanted() && !self.is_foreign, "unpinned: {self:?}");
            (self.is_pinned, self.is_intact) = (false, false);
            return apply_outcome(item, Outcome::Unpinned, rules, 0.5);
        }
        let owner = if self.is_foreign { Ownership::Foreign } else { Ownership::Claimed };
        (self.is_pinned, self.is_intact) = (true, true);
        apply_outcome(&apply_outcome(item, Outcome::Claim(owner), rules, 0.5), Outcome::Pinned, rules, 0.5)
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 512,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn only_intact_copies_count_and_the_node_follows_the_pinset_once_failures_end(
        events in vec((event(), proptest::bool::weighted(0.9)), 1..40),
        is_foreign: bool,
        max_attempts in 0..3_u32,
    ) {
        let mut world = World { item: None, is_foreign, is_pinned: is_foreign, is_intact: is_foreign };
        for (revision, (event, queue_has_capacity)) in (1..).zip(events) {
            world.step(&event, revision, &Rules { max_attempts, queue_has_capacity, ..rules() });
            let Some(item) = &world.item else { continue };
            prop_assert!(!item.is_complete() || world.is_intact, "{world:?}");
            let is_on_its_way = item.is_complete() || item.pending == Some(Operation::Pin);
            prop_assert_eq!(world.is_wanted(), is_on_its_way, "{:?}", world);
        }
        for event in [Event::Recover, Event::Succeeds] {
            world.step(&event, 100, &rules());
        }
        prop_assert!(world.item.as_ref().is_none_or(|item| item.pending.is_none()), "{world:?}");
        prop_assert_eq!(world.is_pinned, world.is_wanted() || world.is_foreign, "{:?}", world);
    }
}
