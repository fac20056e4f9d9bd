//! Tests what the state keeps for each request of a shared pin.

use pinfold_proto::consensus::RemovalsCall;

use super::*;
use crate::pinset::tally::Subject;
use crate::store::checksum;

const NOW: i64 = 1_000_100;

fn owned(cid: &[u8], owners: &[&str]) -> types::Pin {
    types::Pin { owners: owners.iter().map(|owner| (*owner).to_owned()).collect(), ..pin(cid, &[0]) }
}

async fn removals_of(state: &State, user: &str) -> Vec<types::Removal> {
    let call = RemovalsCall { user: Some(user.to_owned()), ..RemovalsCall::default() };
    state.removals(call, NOW).await.unwrap().removals
}

#[tokio::test]
async fn the_pins_and_removals_of_format_6_are_split_into_requests() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let expiring = types::OwnerOptions { user: "bob".to_owned(), expire_at_seconds: 77, ..Default::default() };
    let shared = types::Pin { owner_options: vec![expiring], ..owned(b"a", &["ann", "bob"]) };
    state.apply(vec![found(1), put(2, vec![shared], 0)]).await.unwrap();
    state.close().await;

    let path = folder.path().join(INITIAL_FILE);
    let mut connection = SqliteConnectOptions::new().filename(&path).connect().await.unwrap();
    let downgrade = "
        DROP TABLE removed_requests;
        CREATE TABLE removals (id INTEGER PRIMARY KEY, cid, at_seconds, purged_index, v, sum);
        UPDATE pins SET expire_at = NULL;
        PRAGMA user_version = 6;";
    sqlx::raw_sql(downgrade).execute(&mut connection).await.unwrap();
    let whole = types::Removal {
        pin: Some(owned(b"b", &["ann", "bob"])),
        time: Some(types::Time { seconds: NOW, nanos: 0 }),
        user: "admin".to_owned(),
        ..types::Removal::default()
    };
    let bytes = whole.encode_to_vec();
    let insert = sqlx::query("INSERT INTO removals (v, sum) VALUES (?, ?)").bind(&bytes).bind(checksum::of(&[&bytes]));
    insert.execute(&mut connection).await.unwrap();
    connection.close().await.unwrap();

    let state = open(&folder).await;
    state.verify().await.unwrap();
    assert_eq!(state.next_expiry().await.unwrap(), Some(77));
    for user in ["ann", "bob"] {
        let [removal] = &removals_of(&state, user).await[..] else { panic!("{user} has not one removal") };
        let removed = removal.pin.clone().unwrap();
        assert_eq!((removed.owners, removed.options.unwrap().name), (vec![user.to_owned()], "x".repeat(200)));
        assert_eq!((removal.user.as_str(), state.tallies().of(&Subject::User(user.to_owned())).pins), ("admin", 1));
    }
}

#[tokio::test]
async fn a_user_who_removes_many_pins_loses_only_own_removals() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![found(1), put(2, vec![owned(b"a", &["ann"])], 0), unpin(3, b"a")]).await.unwrap();
    for round in 0..12 {
        let cids: Vec<Vec<u8>> = (0..500).map(|number| cid(round * 500 + number)).collect();
        let pins = cids.iter().map(|cid| owned(cid, &["bob"])).collect();
        let unpins = cids.into_iter().map(|cid| storage::Unpin { cid, ..Default::default() }).collect();
        let index = 4 + 2 * u64::from(round);
        let records = vec![put(index, pins, 0), command(index + 1, Kind::UnpinMany(storage::UnpinMany { unpins }))];
        state.apply(records).await.unwrap();
    }
    assert_eq!(removals_of(&state, "ann").await.len(), 1);
    let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM removed_requests");
    assert!(count.fetch_one(&mut *state.reader().await.unwrap()).await.unwrap() <= 5000);
}

#[tokio::test]
async fn purged_pins_can_be_left_out_of_the_removals() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    let pins = vec![owned(b"a", &["ann"]), owned(b"b", &["ann"])];
    let purge = storage::Unpin { cid: b"b".to_vec(), purge: true, ..Default::default() };
    let purge = command(4, Kind::UnpinMany(storage::UnpinMany { unpins: vec![purge] }));
    state.apply(vec![found(1), put(2, pins, 0), unpin(3, b"a"), purge]).await.unwrap();
    for user in [None, Some("ann".to_owned())] {
        for (without_purged, expected) in [(false, vec![4, 3]), (true, vec![3])] {
            let call = RemovalsCall { user: user.clone(), without_purged, ..RemovalsCall::default() };
            let removals = state.removals(call, NOW).await.unwrap().removals;
            assert_eq!(removals.iter().map(|removal| removal.index).collect::<Vec<_>>(), expected);
        }
    }
}
