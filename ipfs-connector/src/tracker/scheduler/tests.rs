use pinfold_common::model::pin::PinMode;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::types;

use super::ready_queues::{BATCH, EARLY_RESCAN_INTERVAL, NEWEST_INTERVAL, NEWEST_WAITING, RESCAN_INTERVAL};
use super::slots::{MAX_UNPINS, MAX_WITHOUT_SLOT};
use super::*;
use crate::tracker::plan::item::{Assignment, PinsetEntry};
use crate::tracker::plan::operation::apply_entry;
use crate::tracker::plan::rules::Rules;

const MAX_PINS: usize = 8;

/// A queued pin. Its row ID is `number`.
fn item(number: u32) -> Item {
    let pin = types::Pin {
        cid: cid(number),
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        allocations: vec![b"own".to_vec()],
        revision: 1,
        ..Default::default()
    };
    let rules = Rules {
        now_ms: 0,
        priority_max_age_ms: 0,
        priority_max_retries: 0,
        first_backoff_ms: 0,
        last_backoff_ms: 0,
        max_attempts: 0,
        queue_has_capacity: true,
        comparing: false,
        is_pinset_replaced: false,
    };
    Item { id: i64::from(number), ..apply_entry(None, PinsetEntry::of(&pin, &b"own".to_vec().into()), &rules).unwrap() }
}

fn claimed(number: u32) -> Item {
    Item { ownership: Ownership::Claimed, ..item(number) }
}

fn unpin(number: u32) -> Item {
    Item { pending: Some(Operation::Unpin), status: TrackerStatus::UnpinQueued, ..claimed(number) }
}

fn cid(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// A scheduler with a simulated table, node and clock.
struct Simulation {
    scheduler: Scheduler,
    now: Duration,
    /// Due rows by class, in order.
    table: HashMap<&'static str, Vec<Item>>,
    /// Pending reads. The test decides when they return.
    reads: Vec<(Operation, Read)>,
    hold_reads: bool,
    preparing: Vec<Item>,
    running: Vec<Start>,
    started: Vec<Start>,
    cancelled: Vec<Vec<u8>>,
    given_up: Vec<Vec<u8>>,
    written: Vec<(Item, Outcome)>,
}

fn name(class: PriorityClass) -> &'static str {
    match class {
        PriorityClass::New => "new",
        PriorityClass::EarlyRetry => "early retry",
        PriorityClass::Repin => "repin",
        PriorityClass::LateRetry => "late retry",
        PriorityClass::Unpin => "unpin",
    }
}

impl Simulation {
    fn new() -> Simulation {
        let mut simulation = Simulation {
            scheduler: Scheduler::new(MAX_PINS),
            now: Duration::from_secs(1),
            table: HashMap::new(),
            reads: Vec::new(),
            hold_reads: false,
            preparing: Vec::new(),
            running: Vec::new(),
            started: Vec::new(),
            cancelled: Vec::new(),
            given_up: Vec::new(),
            written: Vec::new(),
        };
        simulation.handle(Event::Permitted { pins: true, unpins: true });
        simulation
    }

    fn with(class: PriorityClass, items: impl IntoIterator<Item = Item>) -> Simulation {
        let mut simulation = Simulation::new();
        simulation.table.insert(name(class), items.into_iter().collect());
        simulation
    }

    fn handle(&mut self, event: Event) {
        self.scheduler.handle(event, self.now);
    }

    /// Carries out actions until there are none. Attempts run until the test ends them.
    fn run(&mut self) {
        loop {
            let actions = self.scheduler.actions(self.now);
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.carry_out(action);
            }
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Read(operation, read) if self.hold_reads => self.reads.push((operation, read)),
            Action::Read(operation, read) => {
                let rows = self.read(read);
                self.handle(Event::RowsRead(operation, Some(rows)));
            }
            Action::Prepare(items) => self.preparing.extend(items),
            Action::Start(start) => {
                let is_running = self.running.iter().any(|running| running.item.cid == start.item.cid);
                assert!(!is_running, "two operations on one CID");
                self.running.push(start.clone());
                self.started.push(start);
            }
            Action::Write(results) => {
                let written = results.iter().map(|(item, _)| Written { cid: item.cid.clone(), is_outdated: false });
                let written = written.collect();
                for (item, _) in &results {
                    self.table.values_mut().for_each(|rows| rows.retain(|row| row.cid != item.cid));
                }
                self.written.extend(results);
                self.handle(Event::Written(written));
            }
            Action::CancelPreparation => {
                let prepared = std::mem::take(&mut self.preparing);
                self.handle(Event::Prepared(prepared.iter().map(|item| not_ready(&item.cid)).collect()));
            }
            Action::Cancel(cid) => self.cancelled.push(cid.into()),
            Action::GiveUp(cid) => self.given_up.push(cid.into()),
            Action::Forget(_) => {}
        }
    }

    fn read(&self, read: Read) -> Vec<Item> {
        match read {
            Read::Due { class, after, limit } => {
                let rows = self.table.get(name(class)).into_iter().flatten();
                rows.filter(|row| (row.next_try_ms.unwrap(), row.id) > after).take(limit).cloned().collect()
            }
            Read::Newest { limit } => self.table.get("new").into_iter().flatten().rev().take(limit).cloned().collect(),
        }
    }

    fn end(&mut self, cid: &[u8], outcome: Option<Outcome>) {
        let position =
            self.running.iter().position(|start| start.item.cid.as_slice() == cid).expect("the attempt is running");
        self.running.remove(position);
        let (fetched, took) = (Fetched::default(), Duration::from_secs(60));
        self.handle(Event::AttemptEnded(EndedAttempt { cid: cid.into(), outcome, fetched, took }));
    }

    fn running(&self) -> Vec<u32> {
        self.running.iter().map(|start| u32::from_be_bytes(start.item.cid.to_vec().try_into().unwrap())).collect()
    }
}

fn not_ready(cid: &[u8]) -> Prepared {
    Prepared { cid: cid.into(), ready: None, latency: None }
}

fn changed(item: &Item) -> Event {
    Event::RowsChanged(vec![ChangedRow::of(item)])
}

#[test]
fn all_due_rows_are_done_once_with_limited_concurrency_and_memory() {
    const ROWS: u32 = 10_000;
    let mut simulation = Simulation::with(PriorityClass::Repin, (0..ROWS).map(claimed));
    let mut most_in_memory = 0;
    loop {
        simulation.run();
        assert!(simulation.running.len() <= MAX_PINS);
        most_in_memory = most_in_memory.max(simulation.scheduler.in_flight.len());
        let Some(next) = simulation.running.first().map(|start| start.item.cid.clone()) else { break };
        simulation.end(&next, Some(Outcome::Pinned));
    }
    assert_eq!((simulation.started.len(), simulation.written.len()), (ROWS as usize, ROWS as usize));
    assert!(most_in_memory <= 2 * BATCH + MAX_PINS, "{most_in_memory} items in memory");
    assert!(simulation.scheduler.is_idle());
}

#[test]
fn a_pin_starts_only_after_its_owner_is_recorded() {
    let mut simulation = Simulation::with(PriorityClass::New, [item(1), item(2), claimed(3)]);
    simulation.run();
    assert_eq!(simulation.running(), [3]);
    assert_eq!(simulation.preparing.iter().map(|item| item.id).collect::<Vec<_>>(), [1, 2]);
    let ready = Prepared { ready: Some(claimed(1)), ..not_ready(&cid(1)) };
    simulation.handle(Event::Prepared(vec![ready, not_ready(&cid(2))]));
    simulation.table.clear();
    simulation.run();
    assert_eq!(simulation.running(), [3, 1]);
    assert_eq!(simulation.running[1].item.ownership, Ownership::Claimed);
}

#[test]
fn an_attempt_continues_if_its_row_still_asks_for_the_same_work() {
    let mut simulation = Simulation::with(PriorityClass::Repin, [claimed(1)]);
    simulation.run();
    let newer = Item { revision: 2, ..claimed(1) };
    simulation.handle(changed(&newer));
    simulation.run();
    assert!(simulation.cancelled.is_empty());
    simulation.end(&cid(1), Some(Outcome::Pinned));
    simulation.run();
    assert_eq!(simulation.written[0].0.revision, 2, "a result for the old revision would be discarded");

    for other in [
        Item { revision: 2, ..unpin(1) },
        Item { revision: 2, mode: PinMode::Direct, ..claimed(1) },
        Item { revision: 2, next_try_ms: None, ..claimed(1) },
    ] {
        let mut simulation = Simulation::with(PriorityClass::Repin, [claimed(1)]);
        simulation.run();
        simulation.handle(changed(&other));
        simulation.run();
        assert_eq!(simulation.cancelled, [cid(1)], "{other:?}");
    }
}

/// After the unpin, the row of a removed pin must be deleted, and the row of a pin that has moved must stay.
#[test]
fn a_running_unpin_learns_that_its_pin_was_removed() {
    let moved = Item { assignment: Assignment::Remote, status: TrackerStatus::Remote, ..unpin(1) };
    let removed = Item { revision: 2, assignment: Assignment::Removed, ..unpin(1) };
    for (before, after) in [(&moved, &removed), (&removed, &Item { revision: 3, ..moved.clone() })] {
        let mut simulation = Simulation::with(PriorityClass::Unpin, [before.clone()]);
        simulation.run();
        simulation.handle(changed(after));
        simulation.run();
        assert!(simulation.cancelled.is_empty());
        simulation.end(&cid(1), Some(Outcome::Unpinned));
        simulation.run();
        assert_eq!(simulation.written, [(after.clone(), Outcome::Unpinned)]);
    }
}

#[test]
fn a_cancelled_pin_is_soon_followed_by_its_unpin() {
    let mut simulation = Simulation::with(PriorityClass::Repin, [claimed(1)]);
    simulation.run();
    let removed = Item { revision: 2, ..unpin(1) };
    simulation.table = HashMap::from([("unpin", vec![removed.clone()])]);
    simulation.handle(changed(&removed));
    simulation.run();
    assert_eq!(simulation.started.len(), 1, "the unpin waits until the pin has ended");
    simulation.end(&cid(1), None);
    simulation.now += EARLY_RESCAN_INTERVAL;
    simulation.run();
    let start = &simulation.running[0];
    assert_eq!((start.operation, start.is_uncertain), (Operation::Unpin, true));
    assert!(simulation.written.is_empty(), "a cancelled attempt has no result");
    simulation.end(&cid(1), Some(Outcome::Unpinned));
    simulation.run();
    simulation.table = HashMap::from([("repin", vec![Item { revision: 3, ..claimed(1) }])]);
    simulation.handle(Event::RowsChanged(Vec::new()));
    simulation.run();
    assert!(!simulation.running[0].is_uncertain);
}

#[test]
fn rows_that_change_before_their_start_are_read_again() {
    let mut simulation = Simulation::with(PriorityClass::Repin, (0..20).map(claimed).chain([item(20)]));
    simulation.run();
    assert_eq!(simulation.running().len(), MAX_PINS);
    let newer = |mut item: Item| {
        item.revision = 2;
        item
    };
    let rows = simulation.table.get_mut("repin").unwrap();
    rows[19] = newer(claimed(19));
    rows[20] = newer(item(20));
    simulation.handle(Event::RowsChanged(vec![ChangedRow::of(&newer(claimed(19))), ChangedRow::of(&newer(item(20)))]));
    // The preparation has recorded the owner of the pin, but for the old revision.
    simulation.handle(Event::Prepared(vec![Prepared { ready: Some(claimed(20)), ..not_ready(&cid(20)) }]));
    simulation.now += EARLY_RESCAN_INTERVAL;
    simulation.run();
    while let Some(next) = simulation.running.first().map(|start| start.item.cid.clone()) {
        simulation.end(&next, Some(Outcome::Pinned));
        simulation.run();
    }
    let revisions: Vec<u64> =
        simulation.written.iter().filter(|(item, _)| item.id >= 19).map(|(item, _)| item.revision).collect();
    assert_eq!(revisions, [2]);
    assert_eq!(simulation.preparing.last().map(|item| (item.id, item.revision)), Some((20, 2)));
}

#[test]
fn rows_that_change_while_they_are_read_are_read_again() {
    let mut simulation = Simulation::with(PriorityClass::Unpin, [unpin(1), unpin(2)]);
    simulation.hold_reads = true;
    simulation.run();
    let (operation, read) = *simulation.reads.iter().find(|(operation, _)| *operation == Operation::Unpin).unwrap();
    let outdated = simulation.read(read);
    simulation.table.get_mut("unpin").unwrap().remove(0);
    simulation.handle(changed(&Item { revision: 2, ..claimed(1) }));
    simulation.handle(Event::RowsRead(operation, Some(outdated)));
    simulation.hold_reads = false;
    simulation.run();
    assert_eq!(simulation.running(), [2]);
}

#[test]
fn an_operation_that_ends_while_its_row_is_read_is_not_repeated() {
    let mut simulation = Simulation::with(PriorityClass::New, [claimed(1), item(2)]);
    simulation.run();
    simulation.hold_reads = true;
    simulation.now += RESCAN_INTERVAL;
    simulation.run();
    let (operation, read) = *simulation.reads.iter().find(|(operation, _)| *operation == Operation::Pin).unwrap();
    let outdated = simulation.read(read);
    assert_eq!(outdated.len(), 2);

    simulation.end(&cid(1), Some(Outcome::Pinned));
    simulation.run();
    // The node had the second pin already.
    simulation.table.clear();
    simulation.preparing.clear();
    simulation.handle(Event::Prepared(vec![not_ready(&cid(2))]));
    simulation.handle(Event::RowsRead(operation, Some(outdated)));
    simulation.run();
    assert_eq!((simulation.started.len(), simulation.preparing.len()), (1, 0));
}

/// If only one priority class has pending operations, it gets all concurrency slots.
#[test]
fn each_priority_class_has_its_share_of_the_slots() {
    let mut simulation = Simulation::new();
    let classes = [PriorityClass::New, PriorityClass::EarlyRetry, PriorityClass::Repin, PriorityClass::LateRetry];
    for (class, first) in classes.into_iter().zip([0, 1000, 2000, 3000]) {
        simulation.table.insert(name(class), (first..first + 400).map(claimed).collect());
    }
    simulation.run();
    while simulation.started.len() < 100 + MAX_PINS {
        let next = simulation.running[0].item.cid.clone();
        simulation.end(&next, Some(Outcome::Pinned));
        simulation.run();
    }
    let numbers: Vec<i64> = simulation.started[MAX_PINS..].iter().map(|start| start.item.id).collect();
    let count = |range: std::ops::Range<i64>| numbers.iter().filter(|number| range.contains(number)).count();
    assert_eq!((count(1000..1400), count(2000..2400), count(3000..3400)), (20, 20, 10));
    // The remaining starts are new pins: some of the oldest, and some of the newest.
    assert!(count(0..200) >= 30 && count(200..400) >= 10, "{numbers:?}");
    simulation.table.retain(|class, _| *class == "late retry");
    let before = simulation.started.len();
    while let Some(next) = simulation.running.first().map(|start| start.item.cid.clone()) {
        simulation.end(&next, Some(Outcome::Pinned));
        simulation.run();
    }
    assert!(simulation.started.len() > before + 300);
}

#[test]
fn a_new_pin_does_not_wait_behind_thousands_of_stalled_ones() {
    let mut simulation = Simulation::with(PriorityClass::New, (0..5000).map(claimed));
    simulation.run();
    simulation.table.get_mut("new").unwrap().push(claimed(5000));
    let mut stalled = 0;
    while !simulation.running().contains(&5000) {
        assert!(stalled < 3 * NEWEST_WAITING, "it waits behind {stalled} others");
        simulation.now += NEWEST_INTERVAL;
        simulation.handle(Event::Stalled(simulation.running[stalled].item.cid.clone()));
        simulation.run();
        stalled += 1;
    }
}

#[test]
fn stalled_attempts_hold_no_slot_and_too_many_of_them_are_given_up() {
    let mut simulation = Simulation::with(PriorityClass::Repin, (0..1000).map(claimed));
    simulation.run();
    for stalled in 0..MAX_WITHOUT_SLOT {
        assert_eq!(simulation.running.len(), stalled + MAX_PINS);
        simulation.handle(Event::Stalled(simulation.running[stalled].item.cid.clone()));
        simulation.run();
    }
    assert!(simulation.given_up.is_empty());
    // The first attempt receives blocks again, so the second one has now waited longest.
    simulation.handle(Event::Continued(simulation.running[0].item.cid.clone()));
    simulation.handle(Event::Stalled(simulation.running[MAX_WITHOUT_SLOT].item.cid.clone()));
    simulation.run();
    assert_eq!(simulation.given_up, [simulation.running[1].item.cid.to_vec()]);
}

#[test]
fn attempts_that_continue_get_every_other_free_slot() {
    let mut simulation = Simulation::with(PriorityClass::Repin, (0..1000).map(claimed));
    simulation.run();
    let first: Vec<Vec<u8>> = simulation.running.iter().map(|start| start.item.cid.to_vec()).collect();
    first.iter().for_each(|cid| simulation.handle(Event::Stalled(cid.clone().into())));
    simulation.run();
    first.iter().for_each(|cid| simulation.handle(Event::Continued(cid.clone().into())));
    simulation.run();
    assert_eq!((simulation.running.len(), simulation.scheduler.without_slot()), (2 * MAX_PINS, MAX_PINS));
    for _ in 0..MAX_PINS {
        let second = simulation.running[MAX_PINS].item.cid.clone();
        simulation.end(&second, Some(Outcome::Pinned));
        simulation.run();
    }
    assert_eq!(simulation.scheduler.without_slot(), MAX_PINS / 2);
    assert_eq!(simulation.started.len(), 2 * MAX_PINS + MAX_PINS / 2);
}

#[test]
fn pins_and_unpins_do_not_wait_for_each_other() {
    let mut simulation = Simulation::with(PriorityClass::Unpin, (0..100).map(unpin));
    simulation.table.insert(name(PriorityClass::Repin), (100..5000).map(claimed).collect());
    simulation.run();
    assert_eq!(simulation.running.len(), MAX_PINS + MAX_UNPINS);
    simulation.handle(Event::Permitted { pins: false, unpins: true });
    for number in 0..100 {
        assert!(simulation.running().contains(&number));
        simulation.end(&cid(number), Some(Outcome::Unpinned));
        simulation.run();
    }
    assert_eq!(simulation.running.len(), MAX_PINS);
}

#[test]
fn a_pause_cancels_everything_and_starts_nothing_until_the_last_reason_is_gone() {
    let mut simulation = Simulation::with(PriorityClass::Repin, (0..20).map(claimed).chain([item(20)]));
    simulation.run();
    simulation.hold_reads = true;
    simulation.handle(Event::RowsChanged(Vec::new()));
    simulation.run();
    simulation.handle(Event::Pause(PauseReason::NodeReplaced));
    simulation.run();
    assert_eq!(simulation.cancelled.len(), MAX_PINS);
    assert!(!simulation.scheduler.is_idle());
    for (operation, read) in std::mem::take(&mut simulation.reads) {
        let rows = simulation.read(read);
        simulation.handle(Event::RowsRead(operation, Some(rows)));
    }
    let first = simulation.running[0].item.cid.clone();
    simulation.end(&first, Some(Outcome::Pinned));
    for cid in std::mem::take(&mut simulation.cancelled).into_iter().filter(|cid| first != *cid) {
        simulation.end(&cid, None);
    }
    simulation.run();
    assert!(simulation.scheduler.is_idle());
    assert_eq!(simulation.written.len(), 1, "a result that is known is written");

    simulation.hold_reads = false;
    simulation.handle(Event::Pause(PauseReason::PinsetReplaced));
    simulation.handle(Event::Resume(PauseReason::NodeReplaced));
    simulation.run();
    assert!(simulation.scheduler.is_idle());
    simulation.handle(Event::Resume(PauseReason::PinsetReplaced));
    simulation.now += EARLY_RESCAN_INTERVAL;
    simulation.run();
    assert_eq!(simulation.running.len(), MAX_PINS);
    assert_eq!(simulation.preparing.len(), 1);
}

#[test]
fn an_attempt_after_an_unreachable_node_checks_first() {
    let mut simulation = Simulation::with(PriorityClass::Repin, [claimed(1)]);
    simulation.run();
    simulation.end(&cid(1), Some(Outcome::NodeDown("connection reset".to_owned())));
    simulation.run();
    simulation.table.insert("repin", vec![claimed(1)]);
    simulation.now += RESCAN_INTERVAL;
    simulation.run();
    assert!(simulation.running[0].is_uncertain);
}

#[test]
fn only_the_latest_uncertain_cids_are_remembered() {
    let mut uncertain = RecentCids::default();
    for number in 0..=recent::MAX_CIDS as u32 {
        uncertain.insert(&cid(number).into());
    }
    assert!(!uncertain.remove(&cid(0).into()), "the oldest CID is forgotten");
    assert!(uncertain.remove(&cid(1).into()));
    assert!(!uncertain.remove(&cid(1).into()));
}

#[test]
fn uploaded_and_small_pins_pass_long_transfers() {
    let mut simulation = Simulation::with(PriorityClass::New, (0..20).map(claimed));
    simulation.run();
    assert_eq!(simulation.running.len(), MAX_PINS);

    let (large, uploaded, direct) = (claimed(20), claimed(21), Item { mode: PinMode::Direct, ..claimed(22) });
    simulation.handle(Event::Uploaded(vec![cid(21).into()]));
    for item in [large, uploaded, direct] {
        simulation.handle(changed(&item));
        simulation.table.get_mut("new").unwrap().push(item);
    }
    simulation.run();
    assert_eq!(simulation.running.len(), MAX_PINS, "the slots may become free at any moment");
    simulation.now += BLOCKED_AFTER;
    simulation.run();
    let mut extra = simulation.running().split_off(MAX_PINS);
    extra.sort_unstable();
    assert_eq!(extra, [21, 22]);

    simulation.end(&cid(21), Some(Outcome::Pinned));
    simulation.run();
    assert_eq!(simulation.running.len(), MAX_PINS + 1, "no long transfer gets the extra slot");
}
