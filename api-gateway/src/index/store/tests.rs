//! Tests with a real database.

use std::time::Duration;

use futures::FutureExt as _;
use pinfold_common::model::peerset::View;
use pinfold_common::model::status::{Filter, TrackerStatus};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::storage::indexed_pin::Membership;
use pinfold_proto::types::{KeyValue, PinOptions, Time};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use super::*;
use crate::index::query::{NameMatch, Query};

const PEER: &[u8] = b"peer";
const OTHER: &[u8] = b"other";

/// An open index whose writer runs in the background.
struct Open {
    store: Store,
    writing: JoinHandle<()>,
}

/// What the writer does with an index that has no pins.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    /// It collects lists, and builds the index when they are complete.
    Build,
    /// It writes each update at once.
    Write,
}

impl Open {
    async fn new(folder: &TempDir) -> Open {
        Open::start(folder, Start::Write).await
    }

    async fn start(folder: &TempDir, start: Start) -> Open {
        let peers = PeersHandle::fixed(View::default());
        let path = folder.path().join("index.db");
        let (store, mut writer) = Store::open(&path, peers, Shutdown::new()).await.unwrap();
        let closing = store.closing().clone();
        let writing = tokio::spawn(async move {
            let ended = match start {
                Start::Build => closing.race(writer.run(&crate::index::Index::default().worker)).await,
                Start::Write => closing.race(writer.write_updates(&crate::index::Index::default().worker)).await,
            };
            if let Some(failure) = ended {
                panic!("{failure}");
            }
            writer.close().await;
        });
        Open { store, writing }
    }

    async fn close(self) {
        self.store.close().await;
        self.writing.await.unwrap();
    }

    async fn put(&self, pins: Vec<Pin>) {
        let changes = pins.into_iter().map(|pin| PinsetChange::Put(pin.into())).collect();
        self.store.update(Update::Pinset { changes, cursor: None }).await.unwrap();
    }

    /// The numbers of all pins that a query finds, in pages of `limit` pins.
    async fn find(&self, query: &Query, limit: usize) -> Vec<u32> {
        let (mut found, mut before) = (Vec::new(), None);
        loop {
            let hits = self.store.search(query, &Peers::new(), before, limit).await.unwrap();
            assert!(hits.entries.len() <= limit);
            found.extend(hits.entries.iter().map(number));
            match hits.next {
                Some(next) => before = Some(next),
                None => return found,
            }
        }
    }

    async fn changes(&self, after: i64) -> Vec<(i64, IndexedPin)> {
        self.store.changes(after, after, 10_000).await.unwrap().unwrap()
    }
}

/// A pin whose CID and time are this number.
fn pin(number: u32, name: &str) -> Pin {
    let metadata = vec![KeyValue { key: "even".to_owned(), value: number.is_multiple_of(2).to_string() }];
    Pin {
        cid: number.to_be_bytes().to_vec(),
        options: Some(PinOptions { name: name.to_owned(), metadata, ..PinOptions::default() }),
        timestamp: Some(Time { seconds: number.into(), nanos: 0 }),
        allocations: vec![PEER.to_vec()],
        ..Pin::default()
    }
}

fn removed(number: u32, index: u64) -> PinsetChange {
    PinsetChange::Removed { cid: number.to_be_bytes().to_vec().into(), index }
}

fn number(entry: &IndexedPin) -> u32 {
    u32::from_be_bytes(entry.pin.as_ref().unwrap().cid.as_slice().try_into().unwrap())
}

fn info(number: u32, status: TrackerStatus) -> PinInfo {
    PinInfo { cid: number.to_be_bytes().to_vec(), status: status.to_proto().into(), ..PinInfo::default() }
}

fn statuses(peer: &[u8], infos: Vec<PinInfo>) -> Update {
    Update::Statuses { peer: peer.into(), infos, cursor: None }
}

fn named(name: NameMatch) -> Query {
    Query { names: vec![name], ..Query::default() }
}

fn with_status(status: TrackerStatus) -> Query {
    Query { statuses: Filter(status.bit()), ..Query::default() }
}

// guarantees: N1
#[tokio::test]
async fn pages_contain_each_matching_pin_once_from_new_to_old() {
    const PINS: u32 = 6_000;
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put((0..PINS).map(|number| pin(number, &format!("Photo {number}"))).collect()).await;
    let status = |number| if number % 10 == 0 { TrackerStatus::PinQueued } else { TrackerStatus::Pinned };
    let infos = (0..PINS).map(|number| info(number, status(number))).collect();
    index.store.update(statuses(PEER, infos)).await.unwrap();
    let failed = (0..PINS).step_by(2_000).map(|number| info(number, TrackerStatus::PinError));
    index.store.update(statuses(OTHER, failed.collect())).await.unwrap();

    let newest = |select: fn(&u32) -> bool| (0..PINS).rev().filter(select).collect::<Vec<u32>>();
    let even = vec![KeyValue { key: "even".to_owned(), value: "true".to_owned() }];
    let on = |peer: &[u8]| Some(peer.to_vec());
    let fifth: Vec<u32> = newest(|number| number % 5 == 0);
    let cids = fifth.iter().chain([&PINS]).map(|number| number.to_be_bytes().to_vec().into()).collect();
    for (query, expected) in [
        (Query::default(), newest(|_| true)),
        (
            named(NameMatch::Part("pHOTO 59".to_owned())),
            newest(|number| matches!(*number, 59 | 590..600 | 5_900..6_000)),
        ),
        (named(NameMatch::Part("12".to_owned())), newest(|number| number.to_string().contains("12"))),
        (named(NameMatch::Beginning("P".to_owned())), newest(|_| true)),
        (named(NameMatch::Beginning("p".to_owned())), Vec::new()),
        (named(NameMatch::Whole("Photo 7".to_owned())), vec![7]),
        (Query { metadata: even.clone(), ..Query::default() }, newest(|number| number % 2 == 0)),
        (with_status(TrackerStatus::PinQueued), newest(|number| number % 10 == 0)),
        (with_status(TrackerStatus::PinError), vec![4_000, 2_000, 0]),
        (Query { peer: on(OTHER).map(PeerBytes::from), ..Query::default() }, vec![4_000, 2_000, 0]),
        (Query { peer: on(OTHER).map(PeerBytes::from), ..with_status(TrackerStatus::Pinned) }, Vec::new()),
        (
            Query { peer: on(PEER).map(PeerBytes::from), metadata: even, ..with_status(TrackerStatus::Pinned) },
            newest(|number| number % 2 == 0 && number % 10 != 0),
        ),
        (Query { since: Some(10), until: Some(12), ..Query::default() }, vec![12, 11, 10]),
        (
            Query { until: Some(100), ..named(NameMatch::Part("photo 9".to_owned())) },
            newest(|number| matches!(*number, 9 | 90..100)),
        ),
        (Query { cids: Some(cids), ..Query::default() }, fifth),
        (
            Query { cids: Some([7_u32.to_be_bytes().to_vec().into()].into()), ..with_status(TrackerStatus::PinError) },
            Vec::new(),
        ),
    ] {
        for limit in [77, 1_000] {
            assert_eq!(index.find(&query, limit).await, expected, "{query:?}, {limit} per page");
        }
    }
    index.close().await;
}

/// The updates have more rows than the writer keeps in memory.
#[tokio::test]
async fn updates_of_the_same_pins_share_a_transaction() {
    const PINS: u32 = 6_000;
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    let report = |peer: &[u8], status| {
        index.store.update(statuses(peer, (0..PINS).map(|number| info(number, status)).collect()))
    };
    let ((), queued, pinned, failed) = tokio::join!(
        index.put((0..PINS).map(|number| pin(number, "")).collect()),
        report(PEER, TrackerStatus::PinQueued),
        report(PEER, TrackerStatus::Pinned),
        report(OTHER, TrackerStatus::PinError),
    );
    for written in [queued, pinned, failed] {
        written.unwrap();
    }
    let all: Vec<u32> = (0..PINS).rev().collect();
    for (peer, status) in [(PEER, TrackerStatus::Pinned), (OTHER, TrackerStatus::PinError)] {
        let query = Query { peer: Some(peer.into()), ..with_status(status) };
        assert_eq!(index.find(&query, 1_000).await, all);
    }
    assert_eq!(index.find(&with_status(TrackerStatus::PinQueued), 1_000).await, Vec::<u32>::new());
    index.close().await;
}

/// Pins are sorted by their times, but the writer remembers the taken positions of only about 4,000 seconds. With more
/// different times than that, it must still not give two pins the same position.
// guarantees: N1
#[tokio::test]
async fn pins_with_thousands_of_different_times_have_different_positions() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put((0..4_000).map(|number| pin(number, "")).collect()).await;
    // Each of these times belongs to two pins.
    let time = |number: u32| Some(Time { seconds: i64::from(4_000 + number % 500), nanos: 0 });
    index.put((4_000..5_000).map(|number| Pin { timestamp: time(number), ..pin(number, "") }).collect()).await;
    let mut found = index.find(&Query::default(), 1_000).await;
    found.sort_unstable();
    assert_eq!(found, (0..5_000).collect::<Vec<u32>>());
    index.close().await;
}

#[tokio::test]
async fn a_changed_pin_is_found_only_by_its_new_options_and_position() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put(vec![pin(1, "first"), pin(2, "second")]).await;
    // The pin gets another name and a later time.
    let renamed = Pin { timestamp: Some(Time { seconds: 3, nanos: 0 }), ..pin(1, "third") };
    index.put(vec![renamed.clone(), renamed]).await;
    assert_eq!(index.find(&named(NameMatch::Whole("first".to_owned())), 10).await, Vec::<u32>::new());
    assert_eq!(index.find(&named(NameMatch::Whole("third".to_owned())), 10).await, [1]);
    assert_eq!(index.find(&Query::default(), 10).await, [1, 2]);
    index.store.update(statuses(PEER, vec![info(1, TrackerStatus::Pinned)])).await.unwrap();
    assert_eq!(index.find(&with_status(TrackerStatus::Pinned), 10).await, [1]);
    index.store.update(Update::PeerLeft { peer: PEER.into() }).await.unwrap();
    assert_eq!(index.find(&with_status(TrackerStatus::Pinned), 10).await, Vec::<u32>::new());
    assert_eq!(index.find(&Query::default(), 10).await, [1, 2]);
    index.close().await;
}

/// The lists of the services, and changes that arrive before they are complete.
fn lists_and_changes() -> Vec<Update> {
    use TrackerStatus::{PinError, Pinned, Remote, UnpinError};
    const FORMER: &[u8] = b"former";
    let cursor = |index| Some(Cursor { cluster_id: vec![1], lineage: 1, index });
    let position = |change| Some(StatusCursor { run: 1, change });
    let page = |after: Option<u32>, last: Option<u32>| {
        let bytes = |number: u32| number.to_be_bytes().to_vec();
        Range { after: after.map(bytes).unwrap_or_default().into(), last: last.map(bytes).unwrap_or_default().into() }
    };
    let whole = |peer: &[u8], infos, change| Update::AllStatuses {
        peer: peer.into(),
        infos,
        range: Range::default(),
        cursor: position(change),
    };
    let renamed = Pin { revision: 9, timestamp: Some(Time { seconds: 100, nanos: 0 }), ..pin(1, "renamed") };
    let older = Pin { revision: 7, ..pin(1, "older") };
    let changes = vec![
        PinsetChange::Put(renamed.into()),
        PinsetChange::Put(older.into()),
        removed(1, 8),
        removed(2, 9),
        PinsetChange::Put(pin(7, "new").into()),
    ];
    vec![
        Update::WholePinset {
            pins: (0..4).map(|number| pin(number, "a")).collect(),
            range: page(None, Some(3)),
            cursor: None,
        },
        Update::WholePinset {
            pins: (4..7).map(|number| pin(number, "b")).collect(),
            range: page(Some(3), None),
            cursor: cursor(5),
        },
        whole(PEER, [0, 1, 3, 4, 5, 6].map(|number| info(number, Pinned)).to_vec(), 1),
        // The CIDs 8 and 9 are not in the pinset.
        whole(OTHER, vec![info(1, PinError), info(8, Pinned), info(9, UnpinError)], 1),
        Update::Pinset { changes, cursor: cursor(9) },
        Update::Statuses {
            peer: PEER.into(),
            infos: vec![info(3, PinError), info(4, Remote), info(7, Pinned)],
            cursor: position(2),
        },
        whole(FORMER, vec![info(5, Pinned), info(6, PinError), info(10, Pinned)], 1),
        Update::PeerLeft { peer: FORMER.into() },
        // This peer sends its list again.
        whole(OTHER, vec![info(5, Pinned), info(8, Pinned), info(9, UnpinError)], 2),
    ]
}

// guarantees: N1
#[tokio::test]
async fn an_index_built_from_lists_equals_one_written_change_by_change() {
    let mut results = Vec::new();
    for start in [Start::Write, Start::Build] {
        let folder = TempDir::new().unwrap();
        let index = Open::start(&folder, start).await;
        for update in lists_and_changes() {
            index.store.update(update).await.unwrap();
        }
        index.store.set_caught_up(true);
        if start == Start::Build {
            index.store.wait_until_built().await.unwrap();
        }
        let entries = index.store.changes(0, i64::MAX, 100).await.unwrap().unwrap().into_iter().map(|(_, entry)| entry);
        let mut entries: Vec<IndexedPin> = entries.collect();
        entries.sort_by_key(number);
        for entry in &mut entries {
            entry.pin_change = 0;
            entry.replicas.iter_mut().for_each(|replica| replica.change = 0);
        }
        let mut found = Vec::new();
        for query in [
            Query::default(),
            named(NameMatch::Part("renamed".to_owned())),
            named(NameMatch::Whole("b".to_owned())),
            Query { metadata: pin(0, "").options.unwrap().metadata, ..Query::default() },
            with_status(TrackerStatus::PinError),
            with_status(TrackerStatus::UnpinError),
            Query { peer: Some(OTHER.into()), ..Query::default() },
        ] {
            found.push(index.find(&query, 2).await);
        }
        assert_eq!(found[0], [1, 7, 6, 5, 4, 3, 0]);
        index.close().await;

        // The index continues where it was, and takes in further changes.
        let index = Open::start(&folder, Start::Build).await;
        assert!(index.store.is_built());
        assert_eq!(index.store.pinset_cursor().unwrap().index, 9);
        assert_eq!(index.store.status_cursor(&OTHER.into()).unwrap().change, 2);
        assert_eq!(index.store.known_peers().len(), 2);
        index.put(vec![pin(200, "later"), pin(0, "changed")]).await;
        found.push(index.find(&Query { metadata: pin(0, "").options.unwrap().metadata, ..Query::default() }, 9).await);
        assert_eq!(found.last().unwrap(), &[200, 6, 4, 0]);
        index.close().await;
        results.push((entries, found));
    }
    assert_eq!(results[0], results[1]);
}

// guarantees: N1
#[tokio::test]
async fn an_interrupted_build_starts_again() {
    let folder = TempDir::new().unwrap();
    let index = Open::start(&folder, Start::Build).await;
    // Without the end of the pinset, the lists are not complete.
    let is_end =
        |update: &Update| matches!(update, Update::WholePinset { cursor: Some(_), .. } | Update::Pinset { .. });
    for update in lists_and_changes().into_iter().filter(|update| !is_end(update)) {
        index.store.update(update).await.unwrap();
    }
    index.close().await;
    let index = Open::new(&folder).await;
    assert!(!index.store.is_built() && index.store.pinset_cursor().is_none() && index.store.known_peers().is_empty());
    index.close().await;

    // The next crash happens while the collected pins are written.
    let path = folder.path().join("index.db");
    let mut connection = schema::open(&path).await.unwrap();
    sqlx::raw_sql(schema::START_BUILDING).execute(&mut connection).await.unwrap();
    sqlx::Connection::close(connection).await.unwrap();
    let opened = Store::open(&path, PeersHandle::fixed(View::default()), Shutdown::new()).await;
    assert!(matches!(opened, Err(Failure::Damaged(_))));
}

// guarantees: N1
#[tokio::test]
async fn searches_say_that_an_index_of_many_pins_is_being_built() {
    let folder = TempDir::new().unwrap();
    let index = Open::start(&folder, Start::Build).await;
    assert!(index.store.wait_until_built().now_or_never().is_none(), "an index of few pins will soon be built");
    let pins = (0..=FEW_PINS as u32).map(|number| pin(number, "")).collect();
    index.store.update(Update::WholePinset { pins, range: Range::default(), cursor: None }).await.unwrap();
    let error = index.store.wait_until_built().await.unwrap_err();
    assert_eq!(error.message, "the search index is being built: it has received 10,001 pins so far");
    index.close().await;
}

// guarantees: N2
#[tokio::test]
async fn changes_are_read_without_a_gap_after_a_restart() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put(vec![pin(1, "a"), pin(2, "b")]).await;
    let seen = *index.store.change().borrow();
    assert_eq!(index.changes(0).await.len(), 2);
    index.store.update(statuses(PEER, vec![info(2, TrackerStatus::Pinned)])).await.unwrap();
    let cursor = Cursor { cluster_id: vec![1], lineage: 1, index: 9 };
    index.store.update(Update::Pinset { changes: vec![removed(1, 9)], cursor: Some(cursor.clone()) }).await.unwrap();
    let name = index.store.name();
    index.close().await;

    let index = Open::new(&folder).await;
    assert_eq!((index.store.name(), index.store.pinset_cursor()), (name, Some(cursor)));
    assert!(*index.store.change().borrow() > seen);
    index.put(vec![pin(3, "c")]).await;
    let changes = index.changes(seen).await;
    let read: Vec<_> = changes.iter().map(|(_, entry)| (number(entry), entry.membership())).collect();
    use Membership::{Pinned, Unpinned};
    assert_eq!(read, [(2, Pinned), (1, Unpinned), (3, Pinned)]);
    assert!(changes.is_sorted_by_key(|(change, _)| *change));
    index.close().await;
}

/// An index that was far behind receives the latest version of a pin before some earlier changes.
#[tokio::test]
async fn clients_are_not_told_of_changes_that_are_older_than_the_pin() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    let version = |revision, name| Pin { revision, ..pin(1, name) };
    index.put(vec![version(9, "new")]).await;
    let seen = *index.store.change().borrow();
    let older = vec![removed(1, 5), PinsetChange::Put(version(7, "old").into())];
    index.store.update(Update::Pinset { changes: older, cursor: None }).await.unwrap();
    assert!(index.changes(seen).await.is_empty());
    // Another cluster has a log of its own, so its pinset replaces even pins with higher revisions.
    let update = Update::WholePinset { pins: vec![version(2, "other")], range: Range::default(), cursor: None };
    index.store.update(update).await.unwrap();
    assert_eq!(index.find(&named(NameMatch::Whole("other".to_owned())), 10).await, [1]);
    index.store.update(Update::Pinset { changes: vec![removed(1, 3)], cursor: None }).await.unwrap();
    assert_eq!(index.find(&Query::default(), 10).await, Vec::<u32>::new());
    index.close().await;
}

/// An import begins a new log, whose indexes are lower than those that searches have waited for before.
#[tokio::test]
async fn the_index_still_pauses_after_an_import() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    for (lineage, log_index) in [(1, 100), (2, 7)] {
        let cursor = Some(Cursor { cluster_id: vec![1], lineage, index: log_index });
        index.store.update(Update::Pinset { changes: Vec::new(), cursor }).await.unwrap();
        let pause = index.store.pause(Duration::from_secs(3600));
        assert!(pause.now_or_never().is_none(), "lineage {lineage}");
        index.store.is_fresh(log_index).await;
    }
    index.close().await;
}

/// The folder `copy` has the files as they are on disk after the power failure.
#[tokio::test]
async fn followers_start_anew_if_they_have_seen_changes_that_a_power_failure_has_undone() {
    let (folder, copy) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let index = Open::new(&folder).await;
    let start = *index.store.change().borrow();
    index.put(vec![pin(1, "a")]).await;
    let kept = *index.store.change().borrow();
    for name in ["index.db", "index.db-wal"] {
        std::fs::copy(folder.path().join(name), copy.path().join(name)).unwrap();
    }
    index.put(vec![pin(2, "b")]).await;
    let undone = *index.store.change().borrow();
    assert!(!index.store.has_lost(undone).await.unwrap());
    index.close().await;

    for _ in 0..2 {
        let index = Open::new(&copy).await;
        let mut lost = Vec::new();
        for change in [start, kept, undone, *index.store.change().borrow()] {
            lost.push(index.store.has_lost(change).await.unwrap());
        }
        assert_eq!(lost, [false, false, true, false]);
        index.close().await;
    }
}

#[tokio::test]
async fn a_comparison_removes_what_the_source_no_longer_has() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put((0..3_000).map(|number| pin(number, "old")).collect()).await;
    let all = (0..3_000).map(|number| info(number, TrackerStatus::Pinned)).collect();
    index.store.update(statuses(OTHER, all)).await.unwrap();
    let range = |after: u32, last: Option<u32>| Range {
        after: after.to_be_bytes().to_vec().into(),
        last: last.map(|last| last.to_be_bytes().to_vec()).unwrap_or_default().into(),
    };
    // The other peer loses pins 1 to 1,499, except for pin 5. Then pin 9,000 replaces all pins after pin 2,000.
    let infos = vec![info(5, TrackerStatus::Pinned)];
    let update = Update::AllStatuses { peer: OTHER.into(), infos, range: range(0, Some(1_499)), cursor: None };
    index.store.update(update).await.unwrap();
    let update = Update::WholePinset { pins: vec![pin(9_000, "new")], range: range(2_000, None), cursor: None };
    index.store.update(update).await.unwrap();
    let on_other = Query { peer: Some(OTHER.into()), ..Query::default() };
    let expected: Vec<u32> = (1_500..=2_000).rev().chain([5, 0]).collect();
    assert_eq!(index.find(&on_other, 1_000).await, expected);
    assert_eq!(index.find(&Query::default(), 1_000).await.len(), 2_002);
    index.close().await;
}

/// Searches must report damage, because the writer might never read the damaged part of the file.
#[tokio::test]
async fn damage_that_a_search_finds_ends_the_writer() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("index.db");
    let (store, mut writer) = Store::open(&path, PeersHandle::fixed(View::default()), Shutdown::new()).await.unwrap();
    let mut other = schema::open(&path).await.unwrap();
    sqlx::query("INSERT INTO pins VALUES (1, x'01', 1, x'ff', 0, '')").execute(&mut other).await.unwrap();
    let found = store.search(&Query::default(), &Peers::new(), None, 10).await;
    assert!(matches!(found, Err(Failure::Damaged(_))), "{found:?}");
    let ended = tokio::time::timeout(Duration::from_secs(60), writer.run(&crate::index::Index::default().worker))
        .await
        .unwrap();
    assert!(matches!(ended, Failure::Damaged(_)), "{ended:?}");
    store.close().await;
    writer.close().await;
}

#[tokio::test]
async fn clients_that_start_with_all_pins_get_no_earlier_removals() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put(vec![pin(1, "a"), pin(2, "b")]).await;
    let remove = |number: u32| Update::Pinset { changes: vec![removed(number, 9)], cursor: None };
    index.store.update(remove(1)).await.unwrap();
    let start = *index.store.change().borrow();
    let numbers = async || {
        let changes = index.store.changes(0, start, 10).await.unwrap().unwrap();
        changes.iter().map(|(_, entry)| number(entry)).collect::<Vec<u32>>()
    };
    assert_eq!(numbers().await, [2]);
    index.store.update(remove(2)).await.unwrap();
    assert_eq!(numbers().await, [2], "the removal of this pin");
    index.close().await;
}

#[tokio::test]
async fn a_damaged_database_is_reported_as_damaged() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("index.db");
    std::fs::write(&path, "this is no database, but it is long enough to look at".repeat(100)).unwrap();
    let open = async || Store::open(&path, PeersHandle::fixed(View::default()), Shutdown::new()).await;
    assert!(matches!(open().await, Err(Failure::Damaged(_))));
    remove(&path);
    let (store, writer) = open().await.unwrap();
    let fresh = tokio::time::timeout(Duration::from_secs(60), store.is_fresh(1)).await.unwrap();
    assert!(!fresh, "the index has not followed anything yet");
    store.close().await;
    writer.close().await;
}

/// A peer that lags behind can report a copy just after the pin was removed.
#[tokio::test]
async fn a_late_status_does_not_hide_the_removal_of_its_pin() {
    let folder = TempDir::new().unwrap();
    let index = Open::new(&folder).await;
    index.put(vec![pin(1, "short-lived")]).await;
    let seen = *index.store.change().borrow();

    // Both updates are queued before the writer runs, so they share a transaction.
    let removal = index.store.update(Update::Pinset { changes: vec![removed(1, 2)], cursor: None });
    let status = index.store.update(statuses(PEER, vec![info(1, TrackerStatus::Pinned)]));
    tokio::try_join!(removal, status).unwrap();
    index.store.update(statuses(PEER, vec![info(1, TrackerStatus::Unpinned)])).await.unwrap();

    let changes = index.changes(seen).await;
    let changes: Vec<_> = changes.iter().map(|(_, entry)| (number(entry), entry.membership())).collect();
    assert_eq!(changes, [(1, Membership::Unpinned)]);
    index.close().await;
}

#[tokio::test]
async fn the_file_shrinks_after_many_pins_were_removed() {
    const PINS: u32 = 10_000;
    let folder = TempDir::new().unwrap();
    let size = || std::fs::metadata(folder.path().join("index.db")).unwrap().len();
    let index = Open::new(&folder).await;
    index.put((0..PINS).map(|number| pin(number, "")).collect()).await;
    let failure = |number| PinInfo { error: "x".repeat(1_000), ..info(number, TrackerStatus::PinError) };
    index.store.update(statuses(PEER, (0..PINS).map(failure).collect())).await.unwrap();
    index.close().await;
    let full = size();

    let index = Open::new(&folder).await;
    let changes = (0..PINS).map(|number| removed(number, 1)).collect();
    index.store.update(Update::Pinset { changes, cursor: None }).await.unwrap();
    let gone = (0..PINS).map(|number| info(number, TrackerStatus::Unpinned)).collect();
    index.store.update(statuses(PEER, gone)).await.unwrap();
    index.close().await;
    assert!(size() < full / 2, "{} of {full} bytes", size());
}

#[tokio::test]
async fn pins_of_one_second_are_found_in_the_order_of_the_log() {
    let folder = TempDir::new().unwrap();
    let open = Open::new(&folder).await;
    let changed = |number, revision| Pin { revision, timestamp: pin(1, "").timestamp, ..pin(number, "letters") };
    open.put(vec![changed(2, 10), changed(3, 11), changed(1, 12)]).await;
    assert_eq!(open.find(&Query::default(), 10).await, [1, 3, 2]);
    open.close().await;
}
