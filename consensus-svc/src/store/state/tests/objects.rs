//! Tests how the database stores and finds pin objects.

use pinfold_proto::consensus::{CidFilter, FindObjectsCall, NameMatch};
use pinfold_proto::types::{KeyValue, PinObject};

use super::*;

/// Returns the time of a log entry in milliseconds (see `command`).
fn at(index: u64) -> i64 {
    (1_000_000 + index as i64) * 1000
}

fn object(user: &str, name: &str, app: &str) -> PinObject {
    let meta = vec![KeyValue { key: "app".to_owned(), value: app.to_owned() }];
    PinObject { user: user.to_owned(), name: name.to_owned(), meta, ..PinObject::default() }
}

/// Adds an object to a pin that already has `objects` objects. `revision` is the log entry that last changed the pin.
fn add(index: u64, cid: &[u8], revision: u64, objects: u64, object: PinObject) -> Record {
    let pin = types::Pin { objects: objects + 1, ..pin(cid, &[0]) };
    let object = PinObject { cid: cid.to_vec(), ..object };
    let object = Some(Box::new(object));
    let put = storage::Put { pin: Some(pin), expected_revision: revision, object, ..Default::default() };
    command(index, Kind::PutObjects(storage::PutMany { puts: vec![put] }))
}

fn remove(index: u64, cid: &[u8], revision: u64, object: i64) -> Record {
    let unpin = storage::Unpin { cid: cid.to_vec(), expected_revision: revision, object, ..Default::default() };
    command(index, Kind::RemoveObjects(storage::UnpinMany { unpins: vec![unpin] }))
}

async fn found_ids(state: &State, change: impl FnOnce(&mut FindObjectsCall)) -> Vec<i64> {
    let mut call = FindObjectsCall { limit: 10, count: true, ..FindObjectsCall::default() };
    change(&mut call);
    let found = state.find_objects(&call).await.unwrap();
    assert_eq!(found.count, found.objects.len() as u64, "{call:?}");
    found.objects.iter().map(|object| object.id).collect()
}

#[tokio::test]
async fn objects_are_found_by_every_condition() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let records = vec![
        found(1),
        add(2, b"a", 0, 0, object("ann", "Holiday in Ávila", "photos")),
        add(3, b"a", 2, 1, object("bob", "holiday", "photos")),
        add(4, b"b", 0, 0, object("ann", "Backup aaaa", "files")),
        add(5, b"c", 0, 0, object("ann", "", "files")),
    ];
    state.apply(records).await.unwrap();
    state.apply(vec![remove(6, b"c", 5, at(5))]).await.unwrap();
    assert_eq!((state.get(b"c").await.unwrap(), state.pin_count()), (None, 2), "the last object removes the pin");
    for state in [state.clone(), open(&folder).await] {
        state.verify().await.unwrap();
        assert_eq!(found_ids(&state, |_| {}).await, [at(4), at(3), at(2)], "newest first");
        assert_eq!(found_ids(&state, |call| call.user = Some("ann".to_owned())).await, [at(4), at(2)]);
        assert_eq!(found_ids(&state, |call| (call.before, call.after) = (at(4), at(2))).await, [at(3)]);
        let with_cids = async |filter: CidFilter, cids: &[&[u8]]| {
            let cids = cids.iter().map(|cid| cid.to_vec()).collect();
            found_ids(&state, |call| (call.cid_filter, call.cids) = (filter.into(), cids)).await
        };
        assert_eq!(with_cids(CidFilter::Only, &[b"a", b"x"]).await, [at(3), at(2)]);
        assert_eq!(with_cids(CidFilter::Except, &[b"a", b"x"]).await, [at(4)]);
        assert!(with_cids(CidFilter::Only, &[]).await.is_empty());
        for (name, how, expected) in [
            ("holiday", NameMatch::Exact, vec![at(3)]),
            ("HOLIDAY", NameMatch::ExactIgnoreCase, vec![at(3)]),
            ("oliday", NameMatch::Exact, vec![]),
            ("oliday", NameMatch::Partial, vec![at(3), at(2)]),
            ("Holi", NameMatch::Partial, vec![at(2)]),
            ("Holi", NameMatch::PartialIgnoreCase, vec![at(3), at(2)]),
            ("áV", NameMatch::PartialIgnoreCase, vec![at(2)]),
            ("oliday in", NameMatch::Partial, vec![at(2)]),
            ("OLIDAY IN Á", NameMatch::PartialIgnoreCase, vec![at(2)]),
            ("Á", NameMatch::Partial, vec![at(2)]),
            // The name contains each part of this text, but not the whole text.
            ("aaaaa", NameMatch::PartialIgnoreCase, vec![]),
            ("\" OR a*", NameMatch::PartialIgnoreCase, vec![]),
        ] {
            let by_name = |call: &mut FindObjectsCall| (call.name, call.r#match) = (name.to_owned(), how as i32);
            assert_eq!(found_ids(&state, by_name).await, expected, "{name} {how:?}");
        }
        let photos = vec![KeyValue { key: "app".to_owned(), value: "photos".to_owned() }];
        let by_meta = |call: &mut FindObjectsCall| (call.meta, call.user) = (photos.clone(), Some("bob".to_owned()));
        assert_eq!(found_ids(&state, by_meta).await, [at(3)]);
        assert_eq!(state.object_added_by(3, b"a").await.unwrap().unwrap().user, "bob");
        assert_eq!(state.object_added_by(5, b"c").await.unwrap(), None);
        assert_eq!(state.objects_by_id(&[at(2), at(5)]).await.unwrap().len(), 1);
    }
}

/// Which indexes a search uses depends on the number of CIDs and of their objects. The result must always be the same.
#[tokio::test]
async fn objects_of_many_cids_are_selected_or_left_out() {
    const CIDS: u64 = 40;
    const PER_CID: u64 = 60;
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let stored: Vec<(i64, u8, PinObject)> = (0..PER_CID * CIDS)
        .map(|n| {
            let (user, app) = (if n % 3 == 0 { "ann" } else { "bob" }, if n % 7 == 0 { "photos" } else { "files" });
            (at(n + 2), (n % CIDS) as u8, object(user, &format!("Object {n}"), app))
        })
        .collect();
    let added = (2..).zip(&stored).map(|(index, (_, cid, object))| {
        let earlier = (index - 2) / CIDS;
        add(index, &[*cid], if earlier == 0 { 0 } else { index - CIDS }, earlier, object.clone())
    });
    state.apply([found(1)].into_iter().chain(added).collect()).await.unwrap();

    let all = FindObjectsCall { limit: 300, count: true, ..FindObjectsCall::default() };
    for conditions in [
        all.clone(),
        FindObjectsCall { user: Some("ann".to_owned()), ..all.clone() },
        FindObjectsCall { meta: object("", "", "photos").meta, ..all.clone() },
        FindObjectsCall { meta: object("", "", "files").meta, ..all.clone() },
        FindObjectsCall { name: "object 1".to_owned(), r#match: NameMatch::PartialIgnoreCase.into(), ..all.clone() },
        FindObjectsCall { name: "Object 7".to_owned(), ..all.clone() },
    ] {
        let is_selected = |object: &PinObject| {
            conditions.user.as_ref().is_none_or(|user| *user == object.user)
                && conditions.meta.iter().all(|entry| object.meta.contains(entry))
                && match conditions.name.as_str() {
                    "object 1" => object.name.starts_with("Object 1"),
                    name => name.is_empty() || object.name == name,
                }
        };
        let has_conditions = !conditions.name.is_empty() || !conditions.meta.is_empty();
        for (filter, known) in
            [(CidFilter::Any, 0), (CidFilter::Only, 20), (CidFilter::Only, 38), (CidFilter::Except, 38)]
        {
            let max_counted = if filter == CidFilter::Only && has_conditions { 100 } else { 1000 };
            let is_match = |(_, cid, object): &&(i64, u8, PinObject)| {
                (*cid < known) == (filter == CidFilter::Only) && is_selected(object)
            };
            let expected: Vec<i64> = stored.iter().rev().filter(is_match).map(|(id, ..)| *id).collect();
            let cids = (0..known).chain(200..210).map(|cid| vec![cid]).collect();
            let mut call = FindObjectsCall { cid_filter: filter.into(), cids, ..conditions.clone() };
            let mut listed: Vec<i64> = Vec::new();
            loop {
                let page = state.find_objects(&call).await.unwrap();
                let left = expected.len() - listed.len();
                let counted = left.min(page.objects.len() + max_counted);
                assert!([left, counted].contains(&(page.count as usize)), "{} {left} {call:?}", page.count);
                listed.extend(page.objects.iter().map(|object| object.id));
                match page.objects.last() {
                    Some(last) if page.more => call.before = last.id,
                    Some(_) | None => break,
                }
            }
            assert_eq!(listed, expected, "{conditions:?} {filter:?} {known}");
        }
    }
}

/// A long list is counted only up to a limit, unless it contains all objects of a user.
#[tokio::test]
async fn pages_say_whether_more_follow() {
    const OBJECTS: u64 = 30;
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let added = (0..OBJECTS).map(|n| {
        let revision = if n == 0 { 0 } else { n + 1 };
        add(n + 2, b"a", revision, n, object("ann", "same", "files"))
    });
    state.apply([found(1)].into_iter().chain(added).collect()).await.unwrap();
    let mut call =
        FindObjectsCall { user: Some("ann".to_owned()), limit: 20, count: true, ..FindObjectsCall::default() };
    let first = state.find_objects(&call).await.unwrap();
    assert_eq!((first.objects.len(), first.count, first.more), (20, OBJECTS, true));
    call.before = first.objects.last().unwrap().id;
    let second = state.find_objects(&call).await.unwrap();
    assert_eq!((second.objects.len(), second.count, second.more), (10, 10, false));
}

/// If the objects are too large for one page, the remaining ones follow on the next page.
#[tokio::test]
async fn pages_of_large_objects_are_shorter() {
    const OBJECTS: u8 = 30;
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let large = PinObject { origins: vec![vec![7; 100_000]], ..object("ann", "large", "files") };
    let added = (0..OBJECTS).map(|n| add(u64::from(n) + 2, &[n], 0, 0, large.clone()));
    state.apply([found(1)].into_iter().chain(added).collect()).await.unwrap();
    let all = FindObjectsCall { limit: 1000, count: true, ..FindObjectsCall::default() };
    let cids = (0..OBJECTS).map(|n| vec![n]).collect();
    let selected =
        FindObjectsCall { name: "large".to_owned(), cid_filter: CidFilter::Only.into(), cids, ..all.clone() };
    for mut call in [all, selected] {
        let first = state.find_objects(&call).await.unwrap();
        assert_eq!((first.objects.len(), first.count, first.more), (20, OBJECTS.into(), true));
        call.before = first.objects[19].id;
        let second = state.find_objects(&call).await.unwrap();
        assert_eq!((second.objects.len(), second.count, second.more), (10, 10, false));
    }
}

/// Two objects that are added in the same millisecond get different IDs, even after a restart.
#[tokio::test]
async fn ids_are_unique_and_ascending() {
    let folder = TempDir::new().unwrap();
    let mut ids = Vec::new();
    for index in [1, 2] {
        let state = open(&folder).await;
        if index == 1 {
            state.apply(vec![found(1)]).await.unwrap();
        }
        let puts = [b"a", b"b"].map(|cid: &[u8; 1]| {
            let cid = [cid[0], index as u8];
            let object = Some(Box::new(PinObject { cid: cid.to_vec(), ..object("ann", "", "files") }));
            storage::Put { pin: Some(types::Pin { objects: 1, ..pin(&cid, &[0]) }), object, ..Default::default() }
        });
        let record = command(index + 1, Kind::PutObjects(storage::PutMany { puts: puts.to_vec() }));
        let Payload::Command(proposal) = &record.payload else { panic!() };
        let at = Some(types::Time { seconds: 5000, nanos: 0 });
        let same_time = storage::Command { at, ..proposal.command.clone() };
        let same_time = Record { id: record.id, payload: Payload::Command(Arc::new(Proposal::new(same_time))) };
        state.apply(vec![same_time]).await.unwrap();
        ids = found_ids(&state, |_| {}).await;
    }
    assert_eq!(ids, [5_000_003, 5_000_002, 5_000_001, 5_000_000]);
}

/// A backup in an older format is read without changing it. A state in use is migrated.
#[tokio::test]
async fn a_state_of_an_older_format_is_read_and_migrated() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1), put(2, vec![pin(b"a", &[0]), pin(b"b", &[1])], 0)]).await.unwrap();
    state.close().await;
    let path = folder.path().join(INITIAL_FILE);
    let mut connection = SqliteConnectOptions::new().filename(&path).connect().await.unwrap();
    let downgrade = "
        DROP TRIGGER pin_object_added;
        DROP TRIGGER pin_object_removed;
        DROP TABLE names;
        DROP TABLE removed_requests;
        DROP TABLE tallies;
        DROP TABLE pin_objects;
        DROP TABLE pin_object_words;
        DROP TABLE pin_object_counts;
        UPDATE status SET sum = NULL;
        ALTER TABLE status DROP COLUMN last_object;
        PRAGMA user_version = 3;";
    sqlx::raw_sql(downgrade).execute(&mut connection).await.unwrap();
    connection.close().await.unwrap();

    let before = std::fs::read(&path).unwrap();
    let scratch = folder.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    std::fs::write(scratch.join("CURRENT"), "left by an interrupted command").unwrap();
    let (backup, copy) = State::open_read_only(folder.path(), &scratch, Failure::default()).await.unwrap();
    assert_eq!(backup.list_dry_run(b"", 10).await.unwrap().pins.len(), 2);
    assert!(backup.list_objects_dry_run(0, 10).await.unwrap().is_empty());
    backup.close().await;
    drop(copy);
    assert!(std::fs::read(&path).unwrap() == before && !scratch.exists());

    let state = open(&folder).await;
    state.apply(vec![add(3, b"a", 2, 0, object("ann", "", "files"))]).await.unwrap();
    state.verify().await.unwrap();
    assert_eq!(found_ids(&state, |_| {}).await, [at(3)]);
}
