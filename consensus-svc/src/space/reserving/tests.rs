use std::sync::Arc;

use super::*;
use crate::pinset::reservations::{cancelled, of_user, sum};

const MB: u64 = 1_000_000;
const ID: u64 = 7;

#[derive(Default)]
struct World {
    all: Reservations,
    quota_bytes: Option<u64>,
    pinned_bytes: u64,
    now_seconds: i64,
    log_entries: usize,
}

impl World {
    fn with_quota(megabytes: u64) -> World {
        World { quota_bytes: Some(megabytes * MB), ..World::default() }
    }

    fn decide(&mut self, id: u64, decide: impl Fn(&Context) -> Result<Decision>) -> Result<ReserveReply> {
        let World { quota_bytes, pinned_bytes, now_seconds, .. } = *self;
        let uploads = of_user(&self.all, "bob").collect();
        let charge = Charge { user: "bob", quota_bytes, pinned_bytes, uploads, unpinned_bytes: 0 };
        let Decision { after, reply } = decide(&Context { reservations: &self.all, charge, storing: 3, now_seconds })?;
        let after = after.map(Arc::new);
        self.log_entries += usize::from(after.as_ref() != self.all.get(&id));
        match after {
            Some(after) => self.all.insert(id, after),
            None => self.all.remove(&id),
        };
        Ok(reply)
    }

    fn send(&mut self, call: &ReserveCall) -> Result<ReserveReply> {
        self.decide(call.upload.as_ref().unwrap().id, |context| upload(call, context))
    }

    fn keep_blocks(&mut self, bytes: u64, grows: bool) -> Result<ReserveReply> {
        let call = ReserveBlocksCall { user: "bob".to_owned(), peer_id: vec![1], bytes, grows, upload: 0 };
        self.decide(1, |context| blocks(1, String::new(), &call, context))
    }

    fn charged(&self) -> u64 {
        sum(of_user(&self.all, "bob"))
    }

    fn cancel(&mut self, id: u64) {
        self.all.insert(id, Arc::new(cancelled(&self.all[&id], self.now_seconds)));
    }
}

fn call(step: Step, attempt: u64, sent_bytes: u64) -> ReserveCall {
    let upload = Reservation { id: ID, owner: "bob".to_owned(), key: vec![1], ..Reservation::default() };
    ReserveCall { upload: Some(upload), attempt, sent_bytes, copies: 1, step: step.into(), ..ReserveCall::default() }
}

fn known(step: Step, attempt: u64, sent_bytes: u64) -> ReserveCall {
    ReserveCall { is_known: true, ..call(step, attempt, sent_bytes) }
}

#[test]
fn an_upload_of_a_terabyte_needs_few_log_entries_and_may_use_the_whole_quota() {
    let mut world = World::with_quota(1_000_000);
    let mut sent = 8 * MB;
    while let Ok(reply) = world.send(&call(Step::Grow, 1, sent)) {
        assert!((sent..=1_000_000 * MB).contains(&reply.allowed_bytes));
        sent = reply.allowed_bytes + MB / 4;
    }
    assert!(sent > 1_000_000 * MB && world.log_entries < 45, "{sent} in {}", world.log_entries);
}

#[test]
fn an_interrupted_upload_is_charged_for_what_its_attempts_have_sent_with_all_copies() {
    let mut world = World::with_quota(100);
    let everywhere = |call| ReserveCall { copies: -1, ..call };
    world.send(&everywhere(call(Step::Grow, 1, 9 * MB))).unwrap();
    assert_eq!(world.charged(), 54 * MB);
    world.send(&everywhere(known(Step::Pause, 1, 10 * MB))).unwrap();
    world.send(&everywhere(call(Step::Pause, 2, 2 * MB))).unwrap();
    assert_eq!((world.charged(), world.all[&ID].expire_at_seconds), (36 * MB, INTERRUPTED_SECONDS));
    assert_eq!(world.send(&everywhere(call(Step::Pause, 3, 22 * MB))).unwrap_err().code, Code::OverQuota);

    world.send(&ReserveCall { is_fresh: true, ..call(Step::Pause, 4, MB) }).unwrap();
    assert_eq!(world.charged(), MB, "the peers have dropped the earlier attempts");
}

#[test]
fn an_attempt_that_has_died_does_not_block_its_successor_and_one_that_lives_pays_again() {
    let mut world = World::with_quota(100);
    world.send(&call(Step::Grow, 1, 40 * MB)).unwrap();
    world.send(&call(Step::Grow, 2, 55 * MB)).unwrap();
    assert_eq!(world.send(&known(Step::Renew, 1, 60 * MB)).unwrap_err().code, Code::OverQuota);
}

#[test]
fn a_renewal_needs_a_log_entry_only_now_and_then_and_revives_nothing() {
    let mut world = World::default();
    world.send(&call(Step::Grow, 1, 9 * MB)).unwrap();
    for now_seconds in (0..=RENEWAL_SECONDS).step_by(5) {
        world.now_seconds = now_seconds;
        world.send(&known(Step::Renew, 1, 10 * MB)).unwrap();
    }
    assert_eq!(world.log_entries, 2);

    world.send(&known(Step::End, 1, 10 * MB)).unwrap();
    for step in [Step::Renew, Step::Grow, Step::Pause] {
        assert!(world.send(&known(step, 1, 30 * MB)).unwrap().has_ended && world.all.is_empty());
    }
}

#[test]
fn a_cancelled_upload_stops_and_the_same_command_begins_a_new_one() {
    let mut world = World::with_quota(30);
    world.send(&call(Step::Grow, 1, 24 * MB)).unwrap();
    world.cancel(ID);
    assert_eq!(world.charged(), 0);
    assert_eq!(world.send(&known(Step::Renew, 1, 24 * MB)), Err(cancelled_upload()));
    world.send(&call(Step::Pause, 2, 15 * MB)).unwrap();
    assert_eq!(world.charged(), 15 * MB);
}

#[test]
fn the_blocks_of_a_peer_with_the_previous_release_share_a_reservation() {
    let mut world = World::with_quota(10);
    let mut allowed = 0;
    for bytes in (1..=6000).map(|blocks| blocks * 1000) {
        if bytes > allowed {
            allowed = world.keep_blocks(bytes, true).unwrap().allowed_bytes;
        }
    }
    assert!(world.log_entries < 10, "{}", world.log_entries);
    assert_eq!(world.keep_blocks(12 * MB, true).unwrap_err().code, Code::OverQuota);
    assert_eq!(world.send(&call(Step::Grow, 1, 9 * MB)).unwrap_err().code, Code::OverQuota);

    world.cancel(1);
    assert_eq!(world.keep_blocks(3 * MB, false).unwrap(), ENDED);
    assert!(world.all.is_empty());
}

#[test]
fn no_answer_makes_a_peer_with_the_previous_release_delete_blocks() {
    let mut world = World::with_quota(20);
    let elsewhere =
        ReserveBlocksCall { user: "bob".to_owned(), peer_id: vec![2], bytes: 6 * MB, grows: true, upload: 0 };
    world.decide(2, |context| blocks(2, String::new(), &elsewhere, context)).unwrap();
    world.keep_blocks(6 * MB, true).unwrap();

    for megabytes in [15, 20, 500] {
        world.pinned_bytes = megabytes * MB;
        assert_eq!(world.keep_blocks(6 * MB, false).unwrap().allowed_bytes, 6 * MB);
    }
}
