use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{self, Reason};

use super::*;
use crate::tracker::plan::item::{Assignment, Ownership};
use crate::tracker::plan::operation::{self, Outcome};

const OWN: &[u8] = b"own";

fn policy() -> Policy {
    Policy {
        priority_max_age_ms: 86_400_000,
        priority_max_retries: 5,
        first_backoff_ms: 1_000,
        last_backoff_ms: 60_000,
        max_attempts: 0,
        max_queued_pins: 1_000_000,
    }
}

fn put(cid: &[u8], revision: u64, peer: &[u8]) -> Change {
    Change::Put(PinsetEntry::of(&pin(cid, revision, peer), &OWN.into()))
}

/// Adds a pin that was created just now.
fn put_recent(cid: &[u8], revision: u64) -> Change {
    let timestamp = Some(types::Time { seconds: now_ms() / 1000, nanos: 0 });
    Change::Put(PinsetEntry::of(&types::Pin { timestamp, ..pin(cid, revision, OWN) }, &OWN.into()))
}

fn pin(cid: &[u8], revision: u64, peer: &[u8]) -> types::Pin {
    types::Pin {
        cid: cid.to_vec(),
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        allocations: vec![peer.to_vec()],
        revision,
        ..Default::default()
    }
}

fn cursor(index: u64) -> Cursor {
    Cursor { cluster_id: vec![1], lineage: 1, index }
}

async fn open(folder: &Path) -> Store {
    Store::open(folder, policy(), Shutdown::new()).await.unwrap()
}

async fn only(store: &Store, cid: &[u8]) -> Option<Item> {
    store.get(&[cid.into()]).await.unwrap().remove(&cid.into())
}

#[tokio::test]
async fn a_restart_resumes_the_queue_and_the_cursor() {
    let folder = tempfile::tempdir().unwrap();
    {
        let store = open(folder.path()).await;
        assert!(store.cursor().is_none());
        assert_eq!(store.rebuilt_index(), i64::MAX as u64);
        let changes = (0..100_u8).map(|n| put(&[n], u64::from(n) + 1, OWN)).collect();
        store.follow(changes, Some(cursor(100)), ChangeOrigin::Log).await.unwrap();
        store.rebuilt_up_to(100).await.unwrap();
        store.close().await;
    }
    let store = open(folder.path()).await;
    assert_eq!(store.cursor(), Some(cursor(100)));
    assert_eq!(*store.position().borrow(), 100);
    assert_eq!(store.rebuilt_index(), 100);
    assert_eq!(store.counts().of(TrackerStatus::PinQueued), 100);
    let due = store.due(PriorityClass::Repin, i64::MAX, (i64::MIN, 0), 1000).await.unwrap();
    assert_eq!(due.len(), 100);
    let rest = store.due(PriorityClass::Repin, i64::MAX, (due[9].next_try_ms.unwrap(), due[9].id), 1000).await.unwrap();
    assert_eq!(rest, due[10..]);
}

#[tokio::test]
async fn a_result_for_an_old_revision_is_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put(b"a", 1, OWN)], Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    let before = only(&store, b"a").await.unwrap();
    let changed_rows = store.follow(vec![put(b"a", 2, OWN)], Some(cursor(2)), ChangeOrigin::Log).await.unwrap();
    assert_eq!((changed_rows[0].revision, changed_rows[0].pending), (2, Some(Operation::Pin)));
    let pinned = operation::apply_outcome(&before, Outcome::Pinned, &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::new(&before, pinned)]).await.unwrap(), [false]);
    let claimed = operation::apply_outcome(&before, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::ownership(&before, claimed)]).await.unwrap(), [false]);
    let item = only(&store, b"a").await.unwrap();
    assert_eq!((item.status, item.ownership), (TrackerStatus::PinQueued, Ownership::Unknown));

    let before = only(&store, b"a").await.unwrap();
    let claimed = operation::apply_outcome(&before, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::ownership(&before, claimed.clone())]).await.unwrap(), [true]);
    assert_eq!(only(&store, b"a").await.unwrap(), claimed);
    let pinned = operation::apply_outcome(&claimed, Outcome::Pinned, &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::new(&claimed, pinned)]).await.unwrap(), [true]);
    let item = only(&store, b"a").await.unwrap();
    assert_eq!((item.status, item.ownership), (TrackerStatus::Pinned, Ownership::Claimed));
    assert_eq!(store.counts().of(TrackerStatus::Pinned), 1);
    assert_eq!(store.counts().of(TrackerStatus::PinQueued), 0);
}

#[tokio::test]
async fn changes_apply_in_order_and_old_ones_are_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let removed = |cid: &[u8], index| Change::Removed { cid: cid.into(), index };
    let changes = vec![
        put(b"a", 1, OWN),
        removed(b"a", 2),
        put(b"a", 3, OWN),
        put(b"b", 4, OWN),
        removed(b"b", 5),
        put(b"c", 6, b"other"),
    ];
    let changed_rows = store.follow(changes, Some(cursor(6)), ChangeOrigin::Log).await.unwrap();
    assert!(changed_rows.is_empty(), "new rows are not reported: {changed_rows:?}");
    assert_eq!(only(&store, b"a").await.unwrap().revision, 3);
    assert!(only(&store, b"b").await.is_none());
    assert_eq!(only(&store, b"c").await.unwrap().assignment, Assignment::Remote);
    store.follow(vec![removed(b"a", 2), put(b"c", 5, OWN)], None, ChangeOrigin::Log).await.unwrap();
    assert_eq!(only(&store, b"a").await.unwrap().revision, 3);
    assert_eq!(only(&store, b"c").await.unwrap().assignment, Assignment::Remote);
    store.follow(vec![removed(b"c", 7)], None, ChangeOrigin::Log).await.unwrap();
    assert!(only(&store, b"c").await.is_none());
    assert_eq!(store.counts().of(TrackerStatus::Remote), 0);
}

#[tokio::test]
async fn a_sweep_holds_unpins_for_rows_missing_from_its_range() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let total = 2 * SWEEP_CHUNK + 10;
    let cid = |n: usize| (n as u32).to_be_bytes().to_vec();
    let changes = (0..total).map(|n| put(&cid(n), 1, OWN)).collect();
    store.follow(changes, Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    let items = store.page(CidBytes::EMPTY, 0, total).await.unwrap();
    let updates = items
        .iter()
        .map(|item| operation::apply_outcome(item, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5))
        .map(|item| RowUpdate::new(&item, operation::apply_outcome(&item, Outcome::Pinned, &store.rules(), 0.5)))
        .collect();
    assert!(store.update(updates).await.unwrap().into_iter().all(|done| done));

    let keep: Vec<Vec<u8>> = vec![cid(5), cid(total - 1)];
    let (mut after, mut changed_rows) = (cid(2), 0);
    loop {
        let swept = store.sweep(after.into(), None, CidBytes::from_list(keep.clone()), 9).await.unwrap();
        changed_rows += swept.changed_rows.len();
        match swept.next {
            Some(next) => after = next.into(),
            None => break,
        }
    }
    assert_eq!(changed_rows, total - 3 - 2);
    assert_eq!(store.count_held(HoldReason::Comparing).await.unwrap(), changed_rows as u64);
    assert!(store.newest_due(PriorityClass::Unpin, i64::MAX, 1).await.unwrap().is_empty());
    store.end_comparison(cursor(9), Some("held".into())).await.unwrap();
    assert!(store.newest_due(PriorityClass::Unpin, i64::MAX, 1).await.unwrap().is_empty());
    let held = only(&store, &cid(7)).await.unwrap();
    assert_eq!((held.hold, held.error.as_str()), (Some(HoldReason::Guarded), "held"));
    assert_eq!(held.status, TrackerStatus::UnpinQueued);

    let swept = store.sweep(CidBytes::default(), Some(cid(2).into()), Vec::new(), 10).await.unwrap();
    assert_eq!((swept.changed_rows.len(), swept.next), (3, None));
    store.end_comparison(cursor(10), None).await.unwrap();
    let free = store.due(PriorityClass::Unpin, i64::MAX, (i64::MIN, 0), total).await.unwrap();
    assert_eq!(free.len(), 3, "guarded unpins stay on hold");
    assert_eq!(*store.position().borrow(), 10);
}

#[tokio::test]
async fn pages_are_sorted_by_cid_and_filtered_by_status() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let changes = [200_u8, 3, 100, 50].map(|n| put(&[n], 1, OWN)).to_vec();
    store.follow(changes, None, ChangeOrigin::Log).await.unwrap();
    let cids = |items: Vec<Item>| items.into_iter().map(|item| item.cid[0]).collect::<Vec<_>>();
    assert_eq!(cids(store.page(CidBytes::EMPTY, 0, 10).await.unwrap()), [3, 50, 100, 200]);
    assert_eq!(cids(store.page(&vec![3].into(), 0, 2).await.unwrap()), [50, 100]);
    let item = only(&store, &[100]).await.unwrap();
    let failure = Outcome::Failed { reason: Reason::NoProviders, error: "nobody has it".into() };
    let failed = operation::apply_outcome(&item, failure, &store.rules(), 0.5);
    store.update(vec![RowUpdate::new(&item, failed)]).await.unwrap();
    assert_eq!(cids(store.in_error(CidBytes::EMPTY, 10).await.unwrap()), [100]);
    assert_eq!(cids(store.page(CidBytes::EMPTY, TrackerStatus::PinError.bit(), 10).await.unwrap()), [100]);
    assert_eq!(cids(store.page(CidBytes::EMPTY, TrackerStatus::PinQueued.bit(), 10).await.unwrap()), [3, 50, 200]);
    let item = only(&store, &[100]).await.unwrap();
    assert_eq!((item.reason, item.error.as_str(), item.attempts), (Reason::NoProviders, "nobody has it", 1));
}

#[tokio::test]
async fn the_queue_limit_applies_within_a_batch() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path(), Policy { max_queued_pins: 3, ..policy() }, Shutdown::new()).await.unwrap();
    let changes = (0..10_u8).map(|n| put(&[n], 1, OWN)).collect();
    store.follow(changes, None, ChangeOrigin::Log).await.unwrap();
    assert_eq!(store.counts().of(TrackerStatus::PinQueued), 3);
    assert_eq!(store.counts().of(TrackerStatus::PinError), 7);
}

#[tokio::test]
async fn a_restored_pinset_with_a_lower_index_is_followed() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put(b"a", 100, OWN)], Some(cursor(100)), ChangeOrigin::Log).await.unwrap();
    let item = only(&store, b"a").await.unwrap();
    let claimed = operation::apply_outcome(&item, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::new(&item, claimed)]).await.unwrap(), [true]);
    let removed = Change::Removed { cid: b"a".to_vec().into(), index: 101 };
    store.follow(vec![removed], Some(cursor(101)), ChangeOrigin::Log).await.unwrap();
    assert_eq!(only(&store, b"a").await.unwrap().status, TrackerStatus::UnpinQueued);
    let swept = store.sweep(CidBytes::default(), None, Vec::new(), 7).await.unwrap();
    assert_eq!(swept.changed_rows.len(), 1);
    store.end_comparison(Cursor { lineage: 2, ..cursor(7) }, None).await.unwrap();
    store.follow(vec![put(b"a", 8, OWN)], Some(Cursor { lineage: 2, ..cursor(8) }), ChangeOrigin::Log).await.unwrap();
    assert_eq!(only(&store, b"a").await.unwrap().status, TrackerStatus::PinQueued);
}

#[tokio::test]
async fn failed_pins_have_their_own_priority_class() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put_recent(b"a", 1), put_recent(b"b", 2)], Some(cursor(2)), ChangeOrigin::Log).await.unwrap();
    fail(&store, b"a").await;
    let cids = async |class| {
        let due = store.due(class, i64::MAX, (i64::MIN, 0), 10).await.unwrap();
        due.into_iter().map(|item| item.cid.to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(
        (cids(PriorityClass::New).await, cids(PriorityClass::EarlyRetry).await),
        (vec![b"b".to_vec()], vec![b"a".to_vec()])
    );
    for cid in [b"a", b"b"] {
        assert!(only(&store, cid).await.unwrap().priority);
    }
    for _ in 0..policy().priority_max_retries {
        fail(&store, b"a").await;
    }
    assert_eq!(
        (cids(PriorityClass::EarlyRetry).await, cids(PriorityClass::LateRetry).await),
        (vec![], vec![b"a".to_vec()])
    );
}

#[tokio::test]
async fn pins_do_not_wait_longer_because_the_clock_was_set_back() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put(b"a", 1, OWN), put(b"b", 2, OWN)], Some(cursor(2)), ChangeOrigin::Log).await.unwrap();
    let (queued, failed) = (only(&store, b"a").await.unwrap(), only(&store, b"b").await.unwrap());
    let in_an_hour = now_ms() + 3_600_000;
    let updates = vec![
        // This pin was queued while the clock was an hour ahead.
        RowUpdate::new(&queued, Item { changed_ms: in_an_hour, next_try_ms: Some(in_an_hour), ..queued.clone() }),
        // The next attempt of this pin is due in an hour.
        RowUpdate::new(&failed, Item { next_try_ms: Some(in_an_hour), ..failed.clone() }),
    ];
    assert_eq!(store.update(updates).await.unwrap(), [true, true]);
    store.clock_was_set_back().await.unwrap();
    let due = store.due(PriorityClass::Repin, now_ms(), (i64::MIN, 0), 10).await.unwrap();
    assert_eq!(due.into_iter().map(|item| item.cid.to_vec()).collect::<Vec<_>>(), [b"a"]);
}

async fn fail(store: &Store, cid: &[u8]) {
    let item = only(store, cid).await.unwrap();
    let outcome = Outcome::Failed { reason: Reason::NoProviders, error: "nobody has it".to_owned() };
    let failed = operation::apply_outcome(&item, outcome, &store.rules(), 0.5);
    assert_eq!(store.update(vec![RowUpdate::new(&item, failed)]).await.unwrap(), [true]);
}

/// The number of rows with each status is kept in memory, and must match the database after a failure too.
#[tokio::test]
async fn a_failed_group_of_updates_changes_no_row() {
    use sqlx::Connection as _;
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put(b"a", 1, OWN), put(b"b", 1, OWN)], Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    store.close().await;
    drop(store);
    let mut connection = schema::connect(&folder.path().join(DATABASE)).await.unwrap();
    sqlx::raw_sql(
        "CREATE TRIGGER refuse BEFORE UPDATE OF status ON items BEGIN SELECT raise(ABORT, 'refused by the test'); END",
    )
    .execute(&mut connection)
    .await
    .unwrap();
    connection.close().await.unwrap();
    let store = open(folder.path()).await;
    let (first, second) = (only(&store, b"a").await.unwrap(), only(&store, b"b").await.unwrap());
    let claimed = operation::apply_outcome(&first, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5);
    let pinned = operation::apply_outcome(&second, Outcome::Pinned, &store.rules(), 0.5);
    // The ownership is written first, in a separate statement. It must be rolled back when the other update fails.
    let updates = vec![RowUpdate::ownership(&first, claimed.clone()), RowUpdate::new(&second, pinned)];
    assert!(store.update(updates).await.is_err());
    assert_eq!(only(&store, b"a").await.unwrap(), first);
    assert_eq!(store.update(vec![RowUpdate::ownership(&first, claimed)]).await.unwrap(), [true]);
}

/// If a file is memory-mapped and the disk is full, a write kills the process with a signal.
#[tokio::test]
async fn the_database_is_not_memory_mapped() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put_recent(b"a", 1)], Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    assert!(only(&store, b"a").await.is_some());
    assert!(folder.path().join(format!("{DATABASE}-wal")).exists());
    assert!(!folder.path().join(format!("{DATABASE}-shm")).exists());
}

#[tokio::test]
async fn a_version_1_database_is_migrated() {
    use sqlx::Connection as _;
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store.follow(vec![put_recent(b"a", 1)], Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    fail(&store, b"a").await;
    let before = only(&store, b"a").await.unwrap();
    store.close().await;
    drop(store);
    let mut old = schema::connect(&folder.path().join(DATABASE)).await.unwrap();
    sqlx::raw_sql(
        "ALTER TABLE items DROP COLUMN blocks; ALTER TABLE items DROP COLUMN bytes; \
         ALTER TABLE items DROP COLUMN last_block; DROP INDEX items_held; \
         CREATE INDEX items_held ON items (hold) WHERE hold > 0; DROP INDEX items_in_error; \
         CREATE INDEX items_in_error ON items (cid) WHERE status IN (4, 8, 4096); UPDATE items SET lane = 0; \
         DROP TABLE exposures; PRAGMA user_version = 1;",
    )
    .execute(&mut old)
    .await
    .unwrap();
    old.close().await.unwrap();
    let store = open(folder.path()).await;
    assert_eq!(store.cursor(), Some(cursor(1)));
    assert_eq!(only(&store, b"a").await.unwrap(), before);
    assert_eq!(store.in_error(CidBytes::EMPTY, 10).await.unwrap(), std::slice::from_ref(&before));
    assert_eq!(store.due(PriorityClass::EarlyRetry, i64::MAX, (i64::MIN, 0), 10).await.unwrap(), [before]);
    assert!(store.held(HoldReason::Guarded, CidBytes::EMPTY, 10).await.unwrap().is_empty());
}

/// SQLite builds a temporary table for a long `IN` list in the condition of an index, once for each written row.
#[tokio::test]
async fn writing_a_row_needs_no_temporary_table() {
    use sqlx::Row as _;
    let folder = tempfile::tempdir().unwrap();
    let mut connection = schema::connect(&folder.path().join(DATABASE)).await.unwrap();
    schema::prepare(&mut connection).await.unwrap();
    let explain = sqlx::query("EXPLAIN UPDATE items SET status = 16, hold = 0, next_try = NULL WHERE id = 1");
    let steps = explain.fetch_all(&mut connection).await.unwrap();
    assert!(steps.iter().all(|step| step.get::<&str, _>("opcode") != "OpenEphemeral"));
}

// guarantees: E8
#[tokio::test]
async fn a_database_of_a_later_version_is_refused_with_the_way_back() {
    use sqlx::Connection as _;
    let folder = tempfile::tempdir().unwrap();
    let mut later = schema::connect(&folder.path().join(DATABASE)).await.unwrap();
    sqlx::raw_sql("PRAGMA user_version = 900").execute(&mut later).await.unwrap();
    later.close().await.unwrap();
    let error = Store::open(folder.path(), policy(), Shutdown::new()).await.map(drop).unwrap_err();
    let refused = pinfold_common::Error::from(error);
    assert_eq!(refused.code, pinfold_common::Code::Incompatible);
    assert!(refused.message.contains("format 900") && refused.message.contains("tracker/"), "{refused}");
}

#[tokio::test]
async fn unpins_are_held_after_claims_were_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    assert_eq!(store.node(), None);
    let cid = |n: u8| vec![n];
    store.follow((0..20).map(|n| put(&cid(n), 1, OWN)).collect(), Some(cursor(1)), ChangeOrigin::Log).await.unwrap();
    for n in 0..10 {
        let item = only(&store, &cid(n)).await.unwrap();
        let claimed = operation::apply_outcome(&item, Outcome::Claim(Ownership::Claimed), &store.rules(), 0.5);
        let pinned = operation::apply_outcome(&claimed, Outcome::Pinned, &store.rules(), 0.5);
        store.update(vec![RowUpdate::new(&item, pinned)]).await.unwrap();
    }
    store
        .follow(vec![Change::Removed { cid: cid(3).into(), index: 2 }], Some(cursor(2)), ChangeOrigin::Log)
        .await
        .unwrap();
    store.disown_all("another node").await.unwrap();
    store.set_node(b"node".to_vec()).await.unwrap();
    let held = store.held(HoldReason::Adopted, CidBytes::EMPTY, 10).await.unwrap();
    assert_eq!(held.iter().map(|item| item.cid.clone()).collect::<Vec<_>>(), [cid(3)]);
    assert_eq!((held[0].next_try_ms, held[0].error.as_str()), (None, "another node"));
    assert_eq!(only(&store, &cid(4)).await.unwrap().ownership, Ownership::Adopted);
    assert_eq!(only(&store, &cid(14)).await.unwrap().ownership, Ownership::Unknown);
    store.close().await;
    drop(store);
    let store = open(folder.path()).await;
    assert_eq!(store.node(), Some(b"node".to_vec()));
}
