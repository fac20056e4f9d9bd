//! Tests of entries that are answered before they are written.

use super::*;
use crate::pinset::{KEY_LIFE_SECONDS, Stale};

/// Looks up all entries and queues each of them in a batch of its own, as the leader does. Returns each outcome
/// together with the index that the state had applied when it gave this answer.
async fn answers(state: &State, records: Vec<Record>) -> Vec<(Option<Outcome>, u64)> {
    records.iter().for_each(|record| look_up(state, record));
    let mut answers = Vec::new();
    for record in records {
        let (done, answer) = oneshot::channel();
        let applied = state.applied();
        let done = move |outcomes: Result<Vec<_>>| drop(done.send((outcomes.unwrap().remove(0), *applied.borrow())));
        state.queue(vec![record], 0, Some(Box::new(done))).await.unwrap();
        answers.push(answer);
    }
    join_all(answers).await.into_iter().map(Result::unwrap).collect()
}

fn look_up(state: &State, record: &Record) {
    let Payload::Command(proposal) = &record.payload else { panic!("not a command") };
    state.look_up(proposal);
}

fn voters(ids: &[u64]) -> Record {
    let configs = vec![storage::NodeSet { ids: ids.to_vec() }];
    record(0, Payload::Membership(Arc::new(storage::Membership { configs, nodes: Vec::new() })))
}

fn keyed_put(index: u64, at_seconds: i64, number: u32, key: &[u8]) -> Record {
    let put = storage::Put { pin: Some(pin(&cid(number), &[0])), request_key: key.to_vec(), ..Default::default() };
    let at = Some(types::Time { seconds: at_seconds, nanos: 0 });
    let command = storage::Command { at, command: Some(Kind::PutMany(storage::PutMany { puts: vec![put] })) };
    record(index, Payload::Command(Arc::new(Proposal::new(command))))
}

#[tokio::test]
async fn a_new_pin_is_answered_before_it_is_written_and_reads_wait_for_it() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![voters(&[1, 2, 3]), found(1)]).await.unwrap();
    for index in 2..20 {
        let cid = cid(index as u32);
        let answered = answers(&state, vec![put(index, vec![pin(&cid, &[0])], 0)]).await;
        assert_eq!(answered, [(Some(Outcome::Items(vec![ItemOutcome::Written(index)])), index - 1)]);
        assert!(state.may_have_pins());
        match index % 2 {
            0 => assert!(state.get(&cid).await.unwrap().is_some()),
            _ => assert_eq!(state.copy().await.unwrap().pin_count, index - 1),
        }
    }
}

#[tokio::test]
async fn early_answers_equal_the_outcomes_of_the_transaction() {
    const NOW: i64 = 1_000_000;
    let written = ItemOutcome::Written;
    let moved = ItemOutcome::Stale(Stale::Moved);
    for (case, records, last) in [
        ("a pin on disk", vec![keyed_put(3, NOW, 1, b"")], moved.clone()),
        ("a key on disk", vec![keyed_put(3, NOW, 1, b"old")], written(2)),
        ("a delayed pin", vec![keyed_put(3, NOW, 2, b""), keyed_put(4, NOW, 2, b"")], moved.clone()),
        ("a delayed key", vec![keyed_put(3, NOW, 2, b"new"), keyed_put(4, NOW, 2, b"new")], written(3)),
        ("a delayed removal", vec![unpin(3, &cid(1)), keyed_put(4, NOW, 1, b"")], written(4)),
        (
            "a key that expired before the clock was set back",
            vec![keyed_put(3, NOW + 2 * KEY_LIFE_SECONDS, 2, b""), keyed_put(4, NOW, 1, b"old")],
            moved,
        ),
    ] {
        let folder = TempDir::new().unwrap();
        let state = open(&folder).await;
        state.apply(vec![voters(&[1, 2, 3]), found(1), keyed_put(2, NOW, 1, b"old")]).await.unwrap();
        let (outcome, _) = answers(&state, records).await.pop().unwrap();
        assert_eq!(outcome, Some(Outcome::Items(vec![last])), "{case}");
    }
}

#[tokio::test]
async fn rows_are_loaded_again_after_a_transaction() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![voters(&[1, 2, 3]), found(1), put(2, vec![pin(b"a", &[0])], 0)]).await.unwrap();
    let again = put(4, vec![pin(b"a", &[1])], 0);
    look_up(&state, &again);
    state.apply(vec![unpin(3, b"a")]).await.unwrap();
    assert_eq!(state.apply(vec![again]).await.unwrap(), [Some(Outcome::Items(vec![ItemOutcome::Written(4)]))]);
}

#[tokio::test]
async fn a_single_voter_writes_a_pin_before_it_answers() {
    let folder = TempDir::new().unwrap();
    let state = open(&folder).await;
    state.apply(vec![voters(&[1]), found(1)]).await.unwrap();
    let answered = answers(&state, vec![put(2, vec![pin(b"a", &[0])], 0)]).await;
    assert_eq!(answered, [(Some(Outcome::Items(vec![ItemOutcome::Written(2)])), 2)]);
}
