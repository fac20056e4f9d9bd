mod properties;

use super::*;
use crate::tracker::plan::rules::MAX_NODE_BACKOFF_MS;

const OWN: &[u8] = b"own";

fn pin(revision: u64, allocations: &[&[u8]], leaving: &[&[u8]]) -> types::Pin {
    types::Pin {
        cid: b"cid".to_vec(),
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        options: Some(types::PinOptions { replication_factor_min: 1, replication_factor_max: 2, ..Default::default() }),
        allocations: allocations.iter().map(|peer| peer.to_vec()).collect(),
        leaving: leaving.iter().map(|peer| peer.to_vec()).collect(),
        timestamp: Some(types::Time { seconds: 1_000, nanos: 0 }),
        revision,
        ..Default::default()
    }
}

fn local(revision: u64) -> PinsetEntry {
    PinsetEntry::of(&pin(revision, &[OWN], &[]), &OWN.into())
}

fn remote(revision: u64) -> PinsetEntry {
    PinsetEntry::of(&pin(revision, &[b"other"], &[]), &OWN.into())
}

fn leaving(revision: u64) -> PinsetEntry {
    PinsetEntry::of(&pin(revision, &[b"other"], &[OWN]), &OWN.into())
}

fn rules() -> Rules {
    Rules {
        now_ms: 2_000_000,
        priority_max_age_ms: 10_000_000,
        priority_max_retries: 2,
        first_backoff_ms: 1_000,
        last_backoff_ms: 60_000,
        max_attempts: 0,
        queue_has_capacity: true,
        comparing: false,
        is_pinset_replaced: false,
    }
}

fn queued() -> Item {
    apply_entry(None, local(1), &rules()).unwrap()
}

fn claimed() -> Item {
    apply_outcome(&queued(), Outcome::Claim(Ownership::Claimed), &rules(), 0.5)
}

fn pinned() -> Item {
    apply_outcome(&claimed(), Outcome::Pinned, &rules(), 0.5)
}

#[test]
fn allocations_determine_the_assignment() {
    let mut everywhere = pin(1, &[], &[]);
    everywhere.options =
        Some(types::PinOptions { replication_factor_min: -1, replication_factor_max: -1, ..Default::default() });
    let mut meta = everywhere.clone();
    meta.r#type = types::PinType::Meta as i32;
    for (pin, assignment) in [
        (pin(1, &[OWN], &[]), Assignment::Local),
        (pin(1, &[b"other", OWN], &[]), Assignment::Local),
        (pin(1, &[b"other"], &[OWN]), Assignment::Leaving),
        (pin(1, &[b"other"], &[]), Assignment::Remote),
        (everywhere, Assignment::Local),
        (meta, Assignment::Meta),
    ] {
        assert_eq!(PinsetEntry::of(&pin, &OWN.into()).assignment, assignment);
    }
}

#[test]
fn a_pin_is_queued_claimed_pinned_and_unpinned() {
    let item = queued();
    assert_eq!(
        (item.status, item.pending, item.ownership),
        (TrackerStatus::PinQueued, Some(Operation::Pin), Ownership::Unknown)
    );
    assert!(item.priority && item.next_try_ms == Some(2_000_000));
    let item = pinned();
    assert_eq!((item.status, item.pending, item.ownership), (TrackerStatus::Pinned, None, Ownership::Claimed));
    assert_eq!(item.next_try_ms, None);
    let item = apply_removal(&item, 9, &rules());
    assert_eq!((item.status, item.pending, item.revision), (TrackerStatus::UnpinQueued, Some(Operation::Unpin), 9));
    assert!(!is_obsolete(&item));
    assert!(is_obsolete(&apply_outcome(&item, Outcome::Unpinned, &rules(), 0.5)));
}

#[test]
fn only_claimed_pins_are_unpinned() {
    for ownership in [Ownership::Unknown, Ownership::Foreign] {
        let item = Item { ownership, ..pinned() };
        assert!(is_obsolete(&apply_removal(&item, 9, &rules())), "{ownership:?}");
        let item = apply_entry(Some(&item), remote(9), &rules()).unwrap();
        assert_eq!((item.status, item.pending), (TrackerStatus::Remote, None), "{ownership:?}");
    }
    let adopted = apply_removal(&Item { ownership: Ownership::Adopted, ..pinned() }, 9, &rules());
    assert_eq!((adopted.hold, adopted.next_try_ms), (Some(HoldReason::Adopted), None));
    assert!(adopted.error.contains("approval"), "{}", adopted.error);
    assert!(recover(&adopted, &rules()).is_none());
}

/// A pin that the first comparison does not find in the pinset is unpinned only with approval. Later removals need no
/// approval.
#[test]
fn inherited_pins_belong_to_the_cluster_once_the_pinset_has_confirmed_them() {
    let comparing = Rules { comparing: true, ..rules() };
    let inherited = inherit(&queued());
    assert_eq!((inherited.pending, inherited.next_try_ms, inherited.hold), (None, None, None));
    assert!(!is_obsolete(&inherited));

    let confirmed = apply_entry(Some(&inherited), local(9), &comparing).unwrap();
    assert_eq!((confirmed.pending, confirmed.ownership), (Some(Operation::Pin), Ownership::Inherited));
    let removed = apply_removal(&confirmed, 10, &rules());
    assert_eq!((removed.pending, removed.hold, removed.next_try_ms), (Some(Operation::Unpin), None, Some(2_000_000)));

    for held in
        [apply_removal(&inherited, 9, &comparing), apply_entry(Some(&inherited), remote(9), &comparing).unwrap()]
    {
        assert_eq!((held.pending, held.hold), (Some(Operation::Unpin), Some(HoldReason::Adopted)));
        assert_eq!(apply_removal(&held, 10, &rules()).hold, held.hold, "it stays on hold");
        assert_eq!(approve(&held, &rules()).unwrap().hold, None);
        let needed_again = apply_entry(Some(&held), local(10), &rules()).unwrap();
        assert_eq!((needed_again.pending, needed_again.hold), (Some(Operation::Pin), None));
    }
}

#[test]
fn a_pin_that_moves_to_another_peer_shows_remote_at_once() {
    let item = apply_entry(Some(&pinned()), remote(9), &rules()).unwrap();
    assert_eq!((item.status, item.pending), (TrackerStatus::Remote, Some(Operation::Unpin)));
    let failed = apply_outcome(&item, Outcome::Failed { reason: Reason::None, error: "no".into() }, &rules(), 0.5);
    assert_eq!((failed.status, failed.error.as_str()), (TrackerStatus::Remote, "no"));
    let done = apply_outcome(&item, Outcome::Unpinned, &rules(), 0.5);
    assert_eq!((done.status, done.pending, done.ownership), (TrackerStatus::Remote, None, Ownership::Unknown));
    assert!(!is_obsolete(&done));
}

/// A leaving peer may have received an upload that no other peer has yet.
#[test]
fn a_leaving_peer_keeps_its_copy_or_completes_it() {
    let kept = apply_entry(Some(&pinned()), leaving(9), &rules()).unwrap();
    assert_eq!((kept.status, kept.pending), (TrackerStatus::Pinned, None));
    let not_fetched = apply_entry(Some(&claimed()), leaving(9), &rules()).unwrap();
    assert_eq!((not_fetched.status, not_fetched.pending), (TrackerStatus::PinQueued, Some(Operation::Pin)));
    assert_eq!(not_fetched.ownership, Ownership::Claimed);
    let let_go = apply_entry(Some(&not_fetched), remote(10), &rules()).unwrap();
    assert_eq!(let_go.pending, Some(Operation::Unpin));
    let back = apply_entry(Some(&kept), local(10), &rules()).unwrap();
    assert_eq!((back.status, back.pending), (TrackerStatus::Pinned, None));
    assert_eq!(apply_entry(None, leaving(9), &rules()).unwrap().pending, Some(Operation::Pin));
}

#[test]
fn only_a_change_of_mode_repeats_a_finished_pin() {
    let item = pinned();
    assert_eq!(apply_entry(Some(&item), local(1), &rules()), None);
    let newer = apply_entry(Some(&item), local(2), &rules()).unwrap();
    assert_eq!((newer.revision, newer.pending, newer.status), (2, None, TrackerStatus::Pinned));
    let mut direct = pin(3, &[OWN], &[]);
    direct.max_depth = 0;
    let direct = apply_entry(Some(&item), PinsetEntry::of(&direct, &OWN.into()), &rules()).unwrap();
    assert_eq!((direct.pending, direct.ownership), (Some(Operation::Pin), Ownership::Claimed));
}

#[test]
fn a_cid_pinned_again_before_its_unpin_stays_claimed() {
    let item = apply_removal(&pinned(), 5, &rules());
    let item = apply_entry(Some(&item), local(6), &rules()).unwrap();
    assert_eq!(
        (item.pending, item.status, item.ownership),
        (Some(Operation::Pin), TrackerStatus::PinQueued, Ownership::Claimed)
    );
}

#[test]
fn retries_back_off_up_to_a_maximum() {
    let mut item = claimed();
    let mut waits = Vec::new();
    for _ in 0..10 {
        item =
            apply_outcome(&item, Outcome::Failed { reason: Reason::Stalled, error: "stalled".into() }, &rules(), 0.5);
        waits.push(item.next_try_ms.unwrap() - rules().now_ms);
    }
    assert_eq!(&waits[..4], &[1_000, 2_000, 4_000, 8_000]);
    assert!(waits.iter().all(|wait| *wait <= 60_000));
    assert_eq!((item.status, item.attempts, item.priority), (TrackerStatus::PinError, 10, false));
    assert_eq!(item.reason, Reason::Stalled);
    let again = recover(&item, &rules()).unwrap();
    assert_eq!((again.status, again.attempts, again.next_try_ms), (TrackerStatus::PinQueued, 10, Some(2_000_000)));
    let again = apply_entry(Some(&item), local(2), &rules()).unwrap();
    assert_eq!((again.status, again.attempts), (TrackerStatus::PinQueued, 10));
    for jitter in [0.0, 1.0] {
        let wait = rules().backoff_ms(1, Reason::Stalled, jitter);
        assert!((750..=1_250).contains(&wait), "{wait}");
    }
}

fn failed(item: &Item, reason: Reason, rules: &Rules) -> Item {
    apply_outcome(item, Outcome::Failed { reason, error: "no".into() }, rules, 0.5)
}

#[test]
fn a_pin_is_given_up_after_the_last_attempt() {
    let rules = Rules { first_backoff_ms: 60_000, last_backoff_ms: 6 * 3_600_000, max_attempts: 12, ..rules() };
    let mut item = claimed();
    let mut minutes = Vec::new();
    for _ in 1..12 {
        item = failed(&item, Reason::NoProviders, &rules);
        minutes.push((item.next_try_ms.unwrap() - rules.now_ms) / 60_000);
    }
    assert_eq!(minutes, [1, 2, 4, 8, 16, 32, 64, 128, 256, 360, 360]);
    let last = failed(&item, Reason::NoProviders, &rules);
    assert_eq!((last.status, last.next_try_ms, last.attempts), (TrackerStatus::PinError, None, 12));
    assert!(last.error.contains("given up after 12 attempts"), "{}", last.error);
    assert!(is_given_up(&last) && !is_given_up(&item));
    for again in [recover(&last, &rules).unwrap(), apply_entry(Some(&last), local(2), &rules).unwrap()] {
        assert_eq!((again.status, again.attempts), (TrackerStatus::PinQueued, 0));
        assert_eq!(again.next_try_ms, Some(rules.now_ms));
    }
}

#[test]
fn failures_caused_by_the_node_are_retried_forever() {
    let rules = Rules { first_backoff_ms: 60_000, last_backoff_ms: 6 * 3_600_000, max_attempts: 3, ..rules() };
    let mut item = claimed();
    for _ in 0..20 {
        item = failed(&item, Reason::DiskFull, &rules);
        assert!(item.next_try_ms.unwrap() - rules.now_ms <= MAX_NODE_BACKOFF_MS);
    }
    let mut unpin = apply_removal(&pinned(), 5, &rules);
    for _ in 0..20 {
        unpin = failed(&unpin, Reason::None, &rules);
        assert!(unpin.next_try_ms.is_some(), "unpins are retried forever");
    }
}

// guarantees: C14
#[test]
fn an_old_or_often_failed_pin_loses_its_priority() {
    let item = claimed();
    assert!(item.priority);
    assert!(failed(&item, Reason::Stalled, &rules()).priority, "two failures are allowed");
    let mut often = item.clone();
    for _ in 0..3 {
        often = failed(&often, Reason::Stalled, &rules());
    }
    assert!(!often.priority);
    let old = Rules { now_ms: rules().now_ms + rules().priority_max_age_ms, ..rules() };
    assert!(!failed(&item, Reason::Stalled, &old).priority);
    assert!(!apply_entry(None, local(1), &old).unwrap().priority);
}

#[test]
fn an_unreachable_node_costs_no_attempt_and_a_refusal_is_final() {
    let waiting = apply_outcome(&claimed(), Outcome::NodeDown("connection refused".into()), &rules(), 0.5);
    assert_eq!((waiting.status, waiting.reason, waiting.attempts), (TrackerStatus::PinQueued, Reason::NodeDown, 0));
    assert!(waiting.next_try_ms.is_some());
    let refused = apply_outcome(&claimed(), Outcome::Refused("unknown codec".into()), &rules(), 0.5);
    assert_eq!((refused.status, refused.reason), (TrackerStatus::PinError, Reason::Refused));
    assert_eq!(refused.next_try_ms, None);
    assert!(recover(&refused, &rules()).unwrap().next_try_ms.is_some());
}

#[test]
fn a_lost_pin_is_pinned_again() {
    let lost = apply_outcome(&pinned(), Outcome::Lost, &rules(), 0.5);
    assert_eq!((lost.status, lost.pending), (TrackerStatus::UnexpectedlyUnpinned, Some(Operation::Pin)));
    assert_eq!((lost.ownership, lost.next_try_ms), (Ownership::Claimed, Some(2_000_000)));
    let foreign = Item { ownership: Ownership::Foreign, ..pinned() };
    assert_eq!(apply_outcome(&foreign, Outcome::Lost, &rules(), 0.5).ownership, Ownership::Unknown);
}

// guarantees: C11
#[test]
fn a_pin_beyond_the_queue_limit_fails_and_is_retried_later() {
    let full = Rules { queue_has_capacity: false, ..rules() };
    let item = apply_entry(None, local(1), &full).unwrap();
    assert_eq!((item.status, item.reason), (TrackerStatus::PinError, Reason::QueueFull));
    assert!(item.error.contains("max_pin_queue_size") && item.next_try_ms.is_some());
}

#[test]
fn a_guarded_unpin_stays_held_until_the_cid_is_pinned_again() {
    let comparing = Rules { comparing: true, ..rules() };
    let item = apply_removal(&pinned(), 5, &comparing);
    assert_eq!((item.hold, item.next_try_ms), (Some(HoldReason::Comparing), None));
    let guarded = Item { hold: Some(HoldReason::Guarded), ..item };
    let still = apply_removal(&guarded, 6, &rules());
    assert_eq!((still.hold, still.next_try_ms), (Some(HoldReason::Guarded), None));
    let back = apply_entry(Some(&guarded), local(7), &rules()).unwrap();
    assert_eq!((back.hold, back.pending), (None, Some(Operation::Pin)));
}

#[test]
fn only_held_unpins_can_be_approved() {
    let adopted = apply_removal(&Item { ownership: Ownership::Adopted, ..pinned() }, 9, &rules());
    let guarded =
        Item { hold: Some(HoldReason::Guarded), ..apply_removal(&pinned(), 5, &Rules { comparing: true, ..rules() }) };
    for held in [adopted, guarded] {
        let approved = approve(&held, &rules()).unwrap();
        assert_eq!((approved.hold, approved.ownership), (None, Ownership::Claimed));
        assert_eq!((approved.pending, approved.next_try_ms), (Some(Operation::Unpin), Some(rules().now_ms)));
    }
    let comparing = apply_removal(&pinned(), 5, &Rules { comparing: true, ..rules() });
    for free in [pinned(), queued(), comparing] {
        assert_eq!(approve(&free, &rules()), None);
    }
}

#[test]
fn long_errors_are_cut_between_characters() {
    let cut = shorten("é".repeat(2 * MAX_ERROR_BYTES));
    assert!(cut.len() <= MAX_ERROR_BYTES && cut.chars().all(|c| c == 'é'));
}

#[test]
fn only_an_attempt_that_gets_further_resets_the_back_off() {
    let fetched = |blocks: u64| Fetched { blocks, bytes: 0, last_block_ms: None };
    for (blocks, attempts, recorded) in [(9, 5, 10), (10, 5, 10), (11, 0, 11)] {
        let mut item = Item { attempts: 5, fetched: fetched(10), ..claimed() };
        record_progress(&mut item, fetched(blocks));
        assert_eq!((item.attempts, item.fetched.blocks), (attempts, recorded));
    }
}

#[test]
fn only_its_owner_takes_over_a_pin_that_waits_for_approval() {
    let of = |owner: &str, revision: u64| {
        PinsetEntry::of(&types::Pin { owners: vec![owner.to_owned()], ..pin(revision, &[OWN], &[]) }, &OWN.into())
    };
    let lost = apply_removal(&Item { pin: of("ann", 1).pin, ..pinned() }, 2, &rules());
    let held = Item { hold: Some(HoldReason::Guarded), next_try_ms: None, ..lost };

    for (owner, hold) in [("ann", None), ("eve", Some(HoldReason::Adopted))] {
        let queued = apply_entry(Some(&held), of(owner, 3), &rules()).unwrap();
        let again = apply_outcome(&queued, Outcome::Pinned, &rules(), 0.5);
        assert_eq!(apply_removal(&again, 4, &rules()).hold, hold, "{owner}");
    }
}

#[test]
fn a_direct_pin_does_not_take_over_a_recursive_pin_that_waits_for_approval() {
    let of = |max_depth: i32, revision: u64| {
        PinsetEntry::of(&types::Pin { max_depth, ..pin(revision, &[OWN], &[]) }, &OWN.into())
    };
    let lost = apply_removal(&Item { pin: of(-1, 1).pin, mode: PinMode::Recursive, ..pinned() }, 2, &rules());
    let held = Item { hold: Some(HoldReason::Guarded), next_try_ms: None, ..lost };

    for (max_depth, ownership) in [(-1, Ownership::Claimed), (0, Ownership::Adopted)] {
        assert_eq!(apply_entry(Some(&held), of(max_depth, 3), &rules()).unwrap().ownership, ownership);
    }
}

#[test]
fn no_user_takes_over_a_held_pin_that_lists_no_owner() {
    for objects in [0, 1] {
        let unlisted = PinsetEntry::of(&types::Pin { objects, ..pin(1, &[OWN], &[]) }, &OWN.into());
        let lost = apply_removal(&Item { pin: unlisted.pin, ..pinned() }, 2, &rules());
        let held = Item { hold: Some(HoldReason::Guarded), next_try_ms: None, ..lost };

        let of_eve = types::Pin { owners: vec!["eve".to_owned()], ..pin(3, &[OWN], &[]) };
        let queued = apply_entry(Some(&held), PinsetEntry::of(&of_eve, &OWN.into()), &rules()).unwrap();
        let again = apply_outcome(&queued, Outcome::Pinned, &rules(), 0.5);
        assert_eq!(apply_removal(&again, 4, &rules()).hold, Some(HoldReason::Adopted), "{objects}");
    }
}

#[test]
fn a_guarded_unpin_keeps_its_reason_when_the_cid_is_pinned_elsewhere() {
    let lost = apply_removal(&pinned(), 2, &rules());
    let held = Item { hold: Some(HoldReason::Guarded), next_try_ms: None, error: "on hold".to_owned(), ..lost };
    let elsewhere =
        PinsetEntry { assignment: Assignment::Remote, ..PinsetEntry::of(&pin(3, &[OWN], &[]), &OWN.into()) };
    let after = apply_entry(Some(&held), elsewhere, &rules()).unwrap();
    assert_eq!((after.hold, after.error), (held.hold, held.error));
}

#[test]
fn a_restored_pin_that_asks_for_less_ends_only_with_approval() {
    let of = |owners: &[&str], max_depth: i32, expire_at_seconds: i64, revision: u64| {
        let mut pin = pin(revision, &[OWN], &[]);
        pin.owners = owners.iter().map(|owner| (*owner).to_owned()).collect();
        pin.max_depth = max_depth;
        pin.options.get_or_insert_default().expire_at_seconds = expire_at_seconds;
        PinsetEntry::of(&pin, &OWN.into())
    };
    let known = Item { pin: of(&["ann", "bob"], -1, 5_000, 9).pin, ..pinned() };
    let widened = Item { ownership: Ownership::Widened, ..known.clone() };
    let found_on_disk = Item { pin: Vec::new(), ..inherit(&queued()) };
    let comparing = Rules { comparing: true, ..rules() };
    let restored = Rules { is_pinset_replaced: true, ..comparing };

    for (item, entry, is_weaker) in [
        (&known, of(&["ann", "bob"], -1, 5_000, 2), false),
        (&known, of(&["ann", "bob", "eve"], -1, 0, 2), false),
        (&known, of(&["ann"], -1, 5_000, 2), true),
        (&known, of(&["ann", "bob"], 0, 5_000, 2), true),
        (&known, of(&["ann", "bob"], -1, 4_000, 2), true),
        (&widened, of(&["ann", "bob"], -1, 5_000, 2), false),
        (&widened, of(&["ann"], -1, 5_000, 2), true),
        (&found_on_disk, of(&["ann"], -1, 4_000, 2), false),
        (&found_on_disk, of(&["ann"], -1, 1_000, 2), true),
        (&found_on_disk, of(&["ann"], 0, 0, 2), true),
    ] {
        let after = apply_entry(Some(item), entry.clone(), &restored).unwrap();
        assert_eq!(apply_removal(&after, 3, &rules()).hold.is_some(), is_weaker, "{item:?} becomes {entry:?}");
    }
    let also_pinned = Item { pin: of(&["ann", "ann:blog"], -1, 0, 9).pin, ..pinned() };
    let only_version = apply_entry(Some(&also_pinned), of(&["ann:blog"], -1, 0, 2), &restored).unwrap();
    assert_eq!(only_version.ownership, Ownership::Adopted);

    let changed_by_user = apply_entry(Some(&known), of(&["ann"], 0, 4_000, 10), &comparing).unwrap();
    assert_eq!(changed_by_user.ownership, Ownership::Claimed);

    for item in [known, widened] {
        let held = Item { hold: Some(HoldReason::Guarded), ..apply_removal(&item, 10, &rules()) };
        let of_another_user = apply_entry(Some(&held), of(&["eve"], -1, 0, 11), &rules()).unwrap();
        assert_eq!(of_another_user.ownership, Ownership::Adopted, "{item:?}");
    }
}
