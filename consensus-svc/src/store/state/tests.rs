mod objects;
mod replay;
mod requests;

use std::sync::Arc;

use futures::future::join_all;
use futures::poll;
use pinfold_proto::storage::{self, command::Command as Kind};
use pinfold_proto::types;
use prost::Message as _;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _, Row};
use tempfile::TempDir;

use super::*;
use crate::pinset::{Change, ItemOutcome};
use crate::store::record::Payload;
use crate::store::record::Proposal;

const PEERS: [&[u8]; 3] = [b"peer-a", b"peer-b", b"peer-c"];

async fn open(folder: &TempDir) -> State {
    State::open(folder.path(), Failure::default()).await.unwrap()
}

fn record(index: u64, payload: Payload) -> Record {
    Record { id: LogId { term: 1, node: 1, index }, payload }
}

fn command(index: u64, kind: Kind) -> Record {
    let at = types::Time { seconds: 1_000_000 + index as i64, nanos: 0 };
    let command = storage::Command { at: Some(at), command: Some(kind) };
    record(index, Payload::Command(Arc::new(Proposal::new(command))))
}

fn found(index: u64) -> Record {
    let founders = (1..).zip(PEERS).map(|(node_id, peer)| types::Peer {
        peer_id: peer.to_vec(),
        node_id,
        state: types::peer::State::Healthy as i32,
        ..Default::default()
    });
    command(index, Kind::Found(storage::Found { cluster_id: b"cluster".to_vec(), founders: founders.collect() }))
}

fn pin(cid: &[u8], holders: &[usize]) -> types::Pin {
    types::Pin {
        cid: cid.to_vec(),
        r#type: types::PinType::Data as i32,
        allocations: holders.iter().map(|holder| PEERS[*holder].to_vec()).collect(),
        options: Some(types::PinOptions { name: "x".repeat(200), ..Default::default() }),
        ..Default::default()
    }
}

fn put(index: u64, pins: Vec<types::Pin>, expected_revision: u64) -> Record {
    let puts = pins.into_iter().map(|pin| storage::Put { pin: Some(pin), expected_revision, ..Default::default() });
    command(index, Kind::PutMany(storage::PutMany { puts: puts.collect() }))
}

fn unpin(index: u64, cid: &[u8]) -> Record {
    let unpins = vec![storage::Unpin { cid: cid.to_vec(), ..Default::default() }];
    command(index, Kind::UnpinMany(storage::UnpinMany { unpins }))
}

fn cid(number: u32) -> Vec<u8> {
    // Distribute the CIDs over the whole range, like real ones.
    number.wrapping_mul(2_654_435_761).to_be_bytes().to_vec()
}

async fn list_all(state: &State, types: &[i32]) -> Vec<types::Pin> {
    let mut pins = Vec::new();
    let mut after = Vec::new();
    loop {
        let chunk = state.list(&after, 7, types).await.unwrap();
        pins.extend(chunk.pins.iter().map(|bytes| rows::decode_pin(bytes).unwrap()));
        match chunk.next {
            Some(next) => after = next,
            None => return pins,
        }
    }
}

async fn allocated(state: &State, holder: usize) -> Vec<Vec<u8>> {
    let mut cids: Vec<Vec<u8>> = Vec::new();
    let mut after = 0;
    loop {
        let found = state.allocated_to(PEERS[holder], after, 3).await.unwrap();
        let Some(last) = found.last() else { break };
        after = last.row;
        cids.extend(found.into_iter().map(|holding| holding.pin.cid));
    }
    let (peer, counted) = (crate::pinset::tally::Subject::Peer(PEERS[holder].into()), state.count_all().await.unwrap());
    assert_eq!(state.tallies().of(&peer).pins as usize, cids.len());
    for subject in state.tallies().0.keys().chain(counted.0.keys()) {
        assert_eq!(state.tallies().of(subject), counted.of(subject), "{subject:?}");
    }
    cids.sort();
    cids
}

#[tokio::test]
async fn pins_of_other_peers_are_listed_without_those_that_belong_on_every_peer() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let moved = types::Pin { leaving: vec![PEERS[1].to_vec()], ..pin(b"moved", &[0]) };
    let pins = vec![pin(b"a", &[0]), pin(b"ab", &[0, 1]), pin(b"bc", &[1, 2]), pin(b"everywhere", &[]), moved];
    state.apply(vec![found(1), put(2, pins, 0)]).await.unwrap();
    let listed = async |peers: &[usize], limit: usize| {
        let peers: Vec<Vec<u8>> = peers.iter().map(|peer| PEERS[*peer].to_vec()).collect();
        let cids = state.held_by_others(&peers, limit).await.unwrap();
        let mut names: Vec<String> = cids.into_iter().map(|cid| String::from_utf8(cid).unwrap()).collect();
        names.sort_unstable();
        names
    };
    assert_eq!(listed(&[1, 2], 10).await, ["a", "moved"]);
    assert_eq!(listed(&[2], 10).await, ["a", "ab", "moved"]);
    assert!(listed(&[0, 1, 2], 10).await.is_empty());
    assert_eq!(listed(&[], 3).await.len(), 3);
}

/// A pin that was proposed as new may already exist when the log entry is applied. The existing pin then stays
/// unchanged, and the proposer gets a stale result. The other pins of the batch are written, and all counters and
/// checksums are still correct.
#[tokio::test]
async fn a_pin_proposed_as_new_may_already_exist() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1)]).await.unwrap();
    state.apply(vec![put(2, vec![pin(&cid(1), &[0]), pin(&cid(2), &[1])], 0)]).await.unwrap();
    // Peer 2 has not held a pin before, so the writer must also add it to the table `holders`.
    let batch = vec![put(3, vec![pin(&cid(3), &[2])], 0), put(4, vec![pin(&cid(2), &[2]), pin(&cid(4), &[2])], 0)];
    let outcomes = state.apply(batch).await.unwrap();
    let moved = ItemOutcome::Stale(crate::pinset::Stale::Moved);
    let Some(Outcome::Items(items)) = &outcomes[1] else { panic!() };
    assert_eq!(*items, [moved.clone(), ItemOutcome::Written(4)]);
    // If the same CID occurs twice in a batch, the second proposal is rejected.
    let batch = vec![put(5, vec![pin(&cid(5), &[0])], 0), put(6, vec![pin(&cid(5), &[1])], 0)];
    let Some(Outcome::Items(items)) = state.apply(batch).await.unwrap().remove(1) else { panic!() };
    assert_eq!(items, [moved]);

    for state in [state.clone(), open(&folder).await] {
        state.verify().await.unwrap();
        assert_eq!((state.applied_index(), state.pin_count()), (6, 5));
        let mut revisions: Vec<u64> = list_all(&state, &[]).await.iter().map(|pin| pin.revision).collect();
        revisions.sort_unstable();
        assert_eq!(revisions, [2, 2, 3, 4, 5]);
        assert_eq!(allocated(&state, 1).await, [cid(2)]);
        assert_eq!(allocated(&state, 2).await, [cid(4), cid(3)]);
    }
}

/// Queued batches are committed together, and each caller gets only its own outcomes, in order.
#[tokio::test]
async fn queued_batches_share_a_transaction() {
    const LAST: u64 = 40;
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1)]).await.unwrap();
    let answered = Arc::new(Mutex::new(Vec::new()));
    let queue = async |index: u64| {
        let (answered, now) = (answered.clone(), state.clone());
        let done: Applied = Box::new(move |outcomes| answered.lock().push((index, outcomes, now.applied_index())));
        state.queue(vec![put(index, vec![pin(&cid(index as u32), &[0])], 0)], 0, Some(done)).await.unwrap();
    };
    for index in 2..=LAST {
        queue(index).await;
    }
    state.flush().await.unwrap();
    for (place, (index, outcomes, applied)) in answered.lock().drain(..).enumerate() {
        assert_eq!((index, applied), (place as u64 + 2, LAST));
        let [Some(Outcome::Items(items))] = &outcomes.unwrap()[..] else { panic!() };
        assert_eq!(*items, [ItemOutcome::Written(index)]);
    }

    queue(LAST + 1).await;
    queue(LAST).await;
    let error = state.flush().await.unwrap_err();
    assert!(error.to_string().contains("already applied"), "{error}");
    assert!(answered.lock().is_empty(), "the outcomes are unknown");
    assert_eq!(state.applied_index(), LAST);
}

#[tokio::test]
async fn callers_that_wait_for_an_index_are_counted() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let mut waiters = state.shared.waiters.subscribe();
    let wait = || {
        let state = state.clone();
        tokio::spawn(async move { state.wait_applied(1).await })
    };
    let (first, second) = (wait(), wait());
    waiters.wait_for(|waiters| *waiters == 2).await.unwrap();
    first.abort();
    waiters.wait_for(|waiters| *waiters == 1).await.unwrap();
    state.apply(vec![found(1)]).await.unwrap();
    second.await.unwrap();
    assert_eq!(*waiters.borrow(), 0);
    state.wait_applied(1).await;
}

/// Rows, indexes and counters are correct after many commands, even after a restart without a clean stop.
#[tokio::test]
async fn the_state_matches_the_applied_commands() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let outcomes = state.apply(vec![record(0, Payload::Blank), found(1)]).await.unwrap();
    assert_eq!(outcomes.len(), 2);
    assert!(outcomes[0].is_none() && outcomes[1].is_some());

    let pins = (0..200).map(|number| pin(&cid(number), &[0, 1])).collect();
    let Some(Outcome::Items(items)) = state.apply(vec![put(2, pins, 0)]).await.unwrap().remove(0) else { panic!() };
    assert!(items.iter().all(|item| *item == ItemOutcome::Written(2)));
    // One batch with all kinds of changes: it overwrites pins, removes a pin, removes another one and adds it again,
    // and adds a new pin and removes it again.
    let batch = vec![
        put(3, (0..70).map(|number| pin(&cid(number), &[1, 2])).collect(), 2),
        unpin(4, &cid(100)),
        unpin(5, &cid(101)),
        put(6, vec![pin(&cid(101), &[2])], 0),
        put(7, vec![pin(&cid(999), &[0])], 0),
        unpin(8, &cid(999)),
    ];
    state.apply(batch).await.unwrap();

    for state in [state.clone(), open(&folder).await] {
        assert_eq!((state.applied_index(), state.pin_count()), (8, 199));
        assert_eq!(state.facts().cluster_id, b"cluster");
        assert_eq!(state.facts().peers.rows.len(), 3);
        let pins = list_all(&state, &[]).await;
        let mut cids: Vec<Vec<u8>> = (0..200).filter(|number| *number != 100).map(cid).collect();
        cids.sort();
        assert_eq!(pins.iter().map(|pin| pin.cid.clone()).collect::<Vec<_>>(), cids, "complete and in CID order");
        assert_eq!(state.get(&cid(0)).await.unwrap().unwrap().revision, 3);
        assert_eq!(state.get(&cid(101)).await.unwrap().unwrap().revision, 6);
        assert_eq!(state.get(&cid(999)).await.unwrap(), None);
        assert_eq!(state.get_many(&[cid(0).into(), cid(999).into(), cid(150).into()]).await.unwrap().len(), 2);
        for (holder, peer) in PEERS.iter().enumerate() {
            let peer = peer.to_vec();
            let expected: Vec<Vec<u8>> =
                pins.iter().filter(|pin| pin.allocations.contains(&peer)).map(|pin| pin.cid.clone()).collect();
            assert_eq!(allocated(&state, holder).await, expected, "holder {holder}");
        }
        assert_eq!(list_all(&state, &[types::PinType::Meta as i32]).await, vec![]);
        assert_eq!(list_all(&state, &[types::PinType::Data as i32]).await.len(), 199);
        let row = sqlx::query("SELECT count(*) FROM allocations")
            .fetch_one(&mut *state.generation().readers.acquire().await.unwrap())
            .await
            .unwrap();
        assert_eq!(row.get::<i64, _>(0), 2 * 198 + 1, "removed pins leave no rows");
    }
}

#[tokio::test]
async fn committed_changes_are_published_in_order() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let mut applied = state.applied();
    state.apply(vec![found(1), put(2, vec![pin(b"a", &[0])], 0), unpin(3, b"a")]).await.unwrap();
    assert!(applied.has_changed().unwrap());
    assert_eq!(*applied.borrow_and_update(), 3);
    let (changes, index) = state.recent().since(0, 10).unwrap();
    assert_eq!((changes.iter().map(Change::index).collect::<Vec<_>>(), index), (vec![2, 3], 3));
    drop(state);
    let state = open(&folder).await;
    assert!(state.recent().since(2, 10).is_none(), "older than this process");
    assert_eq!(state.recent().since(3, 10).unwrap(), (vec![], 3));
}

#[tokio::test]
async fn leaving_and_expiring_pins_are_found_by_index() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let mut leaving = pin(b"leaving", &[1]);
    leaving.leaving = vec![PEERS[0].to_vec(), PEERS[2].to_vec()];
    let mut expiring = pin(b"expiring", &[0]);
    expiring.options.as_mut().unwrap().expire_at_seconds = 500;
    state.apply(vec![found(1), put(2, vec![leaving, expiring, pin(b"other", &[0])], 0)]).await.unwrap();
    for (peer, expected) in [(0, 1), (1, 0), (2, 1)] {
        let found = state.leaving(PEERS[peer], 0, 10).await.unwrap();
        assert_eq!(found.len(), expected, "{peer}");
        for held in found {
            assert_eq!(held.pin.cid, b"leaving");
            assert!(state.leaving(PEERS[peer], held.row, 10).await.unwrap().is_empty());
        }
    }
    let mut holders = state.holders().await.unwrap();
    holders.sort();
    assert_eq!(holders, PEERS.map(<[u8]>::to_vec), "without duplicates");
    assert_eq!(allocated(&state, 0).await, vec![b"expiring".to_vec(), b"other".to_vec()]);
    assert_eq!(state.next_expiry().await.unwrap(), Some(500));
    assert!(state.expiring(499, 10).await.unwrap().is_empty());
    assert_eq!(state.expiring(500, 10).await.unwrap()[0].cid, b"expiring");
    for sql in [
        "DELETE FROM allocations WHERE (leaving, holder, pin) IN (VALUES (1,2,3),(4,5,6))",
        "SELECT v FROM pins WHERE expire_at <= 5 ORDER BY expire_at LIMIT 5",
        "SELECT pin FROM allocations WHERE leaving = 0 AND holder = 1 AND pin > 3 ORDER BY pin LIMIT 7",
        "SELECT v FROM pins WHERE cid > x'00' ORDER BY cid LIMIT 7",
    ] {
        let explain = sqlx::AssertSqlSafe(format!("EXPLAIN QUERY PLAN {sql}"));
        let rows =
            sqlx::query(explain).fetch_all(&mut *state.generation().readers.acquire().await.unwrap()).await.unwrap();
        let plan: Vec<String> = rows.iter().map(|row| row.get("detail")).collect();
        assert!(plan.iter().any(|step| step.starts_with("SEARCH")), "{sql}: {plan:?}");
        assert!(!plan.iter().any(|step| step.contains("TEMP B-TREE")), "{sql}: {plan:?}");
    }
}

#[tokio::test]
async fn a_request_key_answers_a_retry_after_a_restart() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let mut first = put(2, vec![pin(b"a", &[0])], 0);
    let Payload::Command(proposal) = &first.payload else { panic!() };
    let mut keyed = proposal.command.clone();
    let Some(Kind::PutMany(many)) = &mut keyed.command else { panic!() };
    many.puts[0].request_key = b"key".to_vec();
    first.payload = Payload::Command(Arc::new(Proposal::new(keyed.clone())));
    state.apply(vec![found(1), first]).await.unwrap();
    drop(state);
    let state = open(&folder).await;
    assert!(state.outcome_of(b"key").await.unwrap().is_some());
    assert!(state.outcome_of(b"other").await.unwrap().is_none());
    let again = record(3, Payload::Command(Arc::new(Proposal::new(keyed))));
    let outcome = state.apply(vec![again]).await.unwrap().remove(0);
    assert_eq!(outcome, Some(Outcome::Items(vec![ItemOutcome::Written(2)])), "the original outcome");
}

/// A snapshot that is created during writes must be exactly the state at its log index. Readers must not fail while it
/// is installed.
#[tokio::test]
async fn a_snapshot_replaces_the_state() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let source = open(&from).await;
    let members = Arc::new(storage::Membership { configs: vec![storage::NodeSet { ids: vec![1] }], nodes: vec![] });
    source.apply(vec![record(0, Payload::Membership(members)), found(1)]).await.unwrap();
    for index in 2..20 {
        let pins = (0..50).map(|number| pin(&cid(index as u32 * 100 + number), &[0, 1])).collect();
        source.apply(vec![put(index, pins, 0)]).await.unwrap();
    }
    let copy = source.copy().await.unwrap();
    source.apply(vec![unpin(20, &cid(200))]).await.unwrap();
    assert_eq!(copy.meta.applied.unwrap().index, 19);

    let target = open(&to).await;
    target.apply(vec![found(1), put(2, vec![pin(b"old", &[0])], 0)]).await.unwrap();
    let mut incoming = target.receive(copy.size_bytes).await.unwrap();
    for chunk in std::fs::read(&copy.path).unwrap().chunks(10_000) {
        incoming.write(bytes::Bytes::copy_from_slice(chunk)).await.unwrap();
    }
    assert_eq!(incoming.size_bytes(), copy.size_bytes);
    let outgoing = copy.path.clone();
    let meta = copy.meta.clone();
    drop(copy);
    assert!(!outgoing.exists(), "dropped snapshots are removed");
    let received = incoming.end().await.unwrap().check(ReplacedState::WithPins).await.unwrap();
    assert_eq!(received.meta, meta);
    target.install(received).await.unwrap();
    assert_eq!((target.applied_index(), target.pin_count()), (19, 900));
    assert_eq!(target.get(b"old").await.unwrap(), None);
    assert_eq!(target.meta(), meta);
    assert!(target.recent().since(2, 10).is_none());
    target.apply(vec![unpin(20, &cid(200))]).await.unwrap();
    let same = list_all(&source, &[]).await;
    assert_eq!(list_all(&target, &[]).await, same);
    drop(target);
    let target = open(&to).await;
    assert_eq!(list_all(&target, &[]).await, same);
    assert_eq!(target.checkpoint().await.unwrap().applied.unwrap().index, 20);
}

/// State files from older versions have larger pages and keep them. Their snapshots use the current page size.
#[tokio::test]
async fn snapshots_use_the_current_page_size() {
    async fn page_bytes(path: &Path) -> i64 {
        let mut connection = sqlite::open_reader(path).await.unwrap();
        sqlx::query_scalar("PRAGMA page_size").fetch_one(&mut connection).await.unwrap()
    }
    let ours = i64::from(sqlite::STATE_PAGE_BYTES);
    for created_with in [ours, 4096] {
        let (folder, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let path = folder.path().join(INITIAL_FILE);
        if created_with != ours {
            let options = SqliteConnectOptions::new().filename(&path).create_if_missing(true).page_size(4096);
            let mut connection = options.connect().await.unwrap();
            sqlx::raw_sql(rows::TABLES).execute(&mut connection).await.unwrap();
            connection.close().await.unwrap();
        }
        let state = open(&folder).await;
        state.apply(vec![found(1), put(2, (0..500).map(|number| pin(&cid(number), &[0])).collect(), 0)]).await.unwrap();
        state.checkpoint().await.unwrap();
        assert_eq!(page_bytes(&path).await, created_with);

        let copy = state.copy().await.unwrap();
        assert_eq!(page_bytes(&copy.path).await, ours);
        let target = open(&to).await;
        let mut incoming = target.receive(copy.size_bytes).await.unwrap();
        incoming.write(std::fs::read(&copy.path).unwrap().into()).await.unwrap();
        target.install(incoming.end().await.unwrap().check(ReplacedState::WithPins).await.unwrap()).await.unwrap();
        target.verify().await.unwrap();
        assert_eq!(list_all(&target, &[]).await, list_all(&state, &[]).await);
    }
}

#[tokio::test]
async fn a_damaged_snapshot_is_rejected() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1), put(2, (0..500).map(|number| pin(&cid(number), &[0])).collect(), 0)]).await.unwrap();
    let copy = state.copy().await.unwrap();
    let mut bytes = std::fs::read(&copy.path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle..middle + 3000].fill(0xff);
    let mut incoming = state.receive(copy.size_bytes).await.unwrap();
    incoming.write(bytes.into()).await.unwrap();
    assert!(incoming.end().await.unwrap().check(ReplacedState::WithPins).await.is_err());
    let incoming = state.receive(0).await.unwrap();
    assert!(incoming.end().await.unwrap().check(ReplacedState::WithPins).await.is_err(), "empty");
    assert_eq!(std::fs::read_dir(folder.path().join("snapshots")).unwrap().count(), 1, "only the outgoing one");
    assert_eq!(state.pin_count(), 500);
}

/// A snapshot that fills the disk would stop this service, because the log is on the same disk.
#[tokio::test]
async fn a_snapshot_that_is_larger_than_the_free_disk_space_is_refused() {
    const TOO_LARGE: u64 = 1 << 60;
    let folder = TempDir::new().unwrap();
    let refused = open(&folder).await.receive(TOO_LARGE).await.map(drop).unwrap_err();
    assert!(refused.is_disk_full() && refused.to_string().contains("are needed"), "{refused}");
}

/// A copy does not include the free pages that remain after pins were removed.
#[tokio::test]
async fn the_used_size_of_a_state_is_that_of_its_copy() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1), put(2, (0..2000).map(|number| pin(&cid(number), &[0])).collect(), 0)]).await.unwrap();
    state.apply((0..1900).map(|number| unpin(3 + u64::from(number), &cid(number))).collect()).await.unwrap();
    let mut connection = sqlite::open_copier(&folder.path().join(INITIAL_FILE)).await.unwrap();
    let used_bytes = sqlite::used_bytes(&mut connection).await.unwrap();
    let copied_bytes = state.copy().await.unwrap().size_bytes;
    assert!((copied_bytes..3 * copied_bytes).contains(&used_bytes), "{used_bytes} of {copied_bytes} bytes");
}

#[tokio::test]
async fn a_large_snapshot_for_an_empty_state_is_verified_later() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let source = open(&from).await;
    source.apply(vec![found(1)]).await.unwrap();
    for index in 2..40 {
        let large = |number: u32| types::Pin {
            options: Some(types::PinOptions { name: "n".repeat(4000), ..Default::default() }),
            ..pin(&cid(index as u32 * 1000 + number), &[0])
        };
        source.apply(vec![put(index, (0..250).map(large).collect(), 0)]).await.unwrap();
    }
    let copy = source.copy().await.unwrap();
    let mut bytes = std::fs::read(&copy.path).unwrap();
    assert!(crate::store::sqlite::is_large(&copy.path), "{} bytes", bytes.len());
    // Change one letter of one name.
    let place = bytes.windows(8).rposition(|window| window == b"nnnnnnnn").unwrap();
    bytes[place] = b'm';

    let target = open(&to).await;
    assert!(!*target.unverified().borrow());
    let receive = async |replaced: ReplacedState| {
        let mut incoming = target.receive(copy.size_bytes).await.unwrap();
        incoming.write(bytes.clone().into()).await.unwrap();
        incoming.end().await.unwrap().check(replaced).await
    };
    assert!(matches!(receive(ReplacedState::WithPins).await, Err(Error::Damaged(_))));
    let received = receive(ReplacedState::Empty).await.unwrap();
    assert!(!received.is_verified);
    target.install(received).await.unwrap();
    assert_eq!(target.pin_count(), 38 * 250);
    assert!(*target.unverified().borrow());
    assert!(matches!(target.verify().await, Err(Error::Damaged(_))));
    assert!(*target.unverified().borrow(), "the installed snapshot is still unverified");

    assert!(matches!(receive(ReplacedState::WithPins).await, Err(Error::Damaged(_))));
    target.install(source.copy().await.unwrap()).await.unwrap();
    target.verify().await.unwrap();
    assert!(!*target.unverified().borrow());
}

/// Adds an unknown field to a command.
fn with_unknown_field(record: Record) -> Record {
    let Payload::Command(proposal) = &record.payload else { panic!("not a command") };
    let mut command = proposal.command.encode_to_vec();
    prost::encoding::uint64::encode(900, &1, &mut command);
    let mut entry = storage::Entry { log_id: Some(record.id.to_proto()), payload: None }.encode_to_vec();
    prost::encoding::bytes::encode(3, &command, &mut entry);
    Record::decode(entry.into()).unwrap()
}

/// A peer must not skip log entries that it does not know, because its state would then differ from that of the other
/// peers. It must apply no entry of the batch, so that a later release can apply all of them.
// guarantees: E7
#[tokio::test]
async fn an_unknown_command_or_field_stops_the_state_without_a_change() {
    let unknown = record(3, Payload::Command(Arc::new(Proposal::new(storage::Command::default()))));
    for unknown in [unknown, with_unknown_field(put(3, vec![pin(b"b", &[0])], 0))] {
        let folder = TempDir::new().unwrap();
        let state = open(&folder).await;
        state.apply(vec![found(1)]).await.unwrap();
        let stopped = state.apply(vec![put(2, vec![pin(b"a", &[0])], 0), unknown]).await;
        assert!(matches!(stopped, Err(Error::Halt(_))), "{stopped:?}");
        assert!(state.failure().get().is_some());
        assert!(state.apply(vec![unpin(4, b"a")]).await.is_err(), "later writes fail");
        drop(state);
        let again = open(&folder).await;
        assert_eq!((again.applied_index(), again.pin_count()), (1, 0));
    }
}

/// During an upgrade, a peer with the new release can load a snapshot from a peer with the old one, but not the other
/// way round.
// guarantees: E3
#[tokio::test]
async fn a_snapshot_of_an_older_format_is_migrated_and_a_newer_one_refused() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let source = open(&from).await;
    source.apply(vec![found(1), put(2, vec![pin(b"a", &[0]), pin(b"b", &[1])], 0)]).await.unwrap();
    let target = open(&to).await;
    target.apply(vec![found(1), put(2, vec![pin(b"old", &[0])], 0)]).await.unwrap();
    // Changes a copy of the source's state with SQL statements, and sends it to the target as a snapshot.
    let receive = async |sql: &'static str| {
        let copy = source.copy().await.unwrap();
        let mut connection = sqlite::open_builder(&copy.path).await.unwrap();
        sqlx::raw_sql(sql).execute(&mut connection).await.unwrap();
        connection.close().await.unwrap();
        let mut incoming = target.receive(copy.size_bytes).await.unwrap();
        incoming.write(std::fs::read(&copy.path).unwrap().into()).await.unwrap();
        incoming.end().await.unwrap().check(ReplacedState::WithPins).await
    };
    let newer = receive("PRAGMA user_version = 900").await.map(drop);
    assert!(matches!(newer, Err(Error::Newer(_))), "{newer:?}");
    let features = "INSERT INTO settings (name, value) VALUES ('wire_version.minor', '900')";
    let newer = receive(features).await.map(drop);
    assert!(matches!(newer, Err(Error::Newer(_))), "{newer:?}");

    let format_3 = "DROP TABLE names; DROP TABLE removed_requests; DROP TABLE tallies; \
                    DROP TABLE pin_objects; DROP TABLE pin_object_words; DROP TABLE pin_object_counts; \
                    UPDATE status SET sum = NULL; ALTER TABLE status DROP COLUMN last_object; PRAGMA user_version = 3";
    target.install(receive(format_3).await.unwrap()).await.unwrap();
    target.apply(vec![put(3, vec![pin(b"c", &[0])], 0)]).await.unwrap();
    target.verify().await.unwrap();
    drop(target);
    let again = open(&to).await;
    assert_eq!((again.applied_index(), again.pin_count()), (3, 3));
}

#[tokio::test]
async fn digests_that_wait_for_each_other_leave_the_read_connections_to_others() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let turn = state.shared.digests.lock().await;
    let mut digests = Box::pin(join_all((0..MAX_READERS).map(|_| state.digest())));
    assert!(poll!(digests.as_mut()).is_pending());
    let mut readers = Vec::new();
    for _ in 0..MAX_READERS {
        readers.push(state.reader().await.unwrap());
    }
    drop((turn, readers));
    assert!(digests.await.iter().all(|digest| digest.is_ok()));
}
