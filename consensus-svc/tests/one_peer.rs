//! Tests a cluster of one peer: pins, lists, streams of changes, expiry and restarts.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use pinfold_common::address::parse_multiaddr;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error};
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::status_reply::Role;
use pinfold_proto::consensus::*;
use pinfold_proto::types;
use pinfold_test_support::wait::{eventually, progress};
use prost::Message as _;
use tonic::Streaming;

use crate::harness::{Cluster, DEADLINE, Peer, cid, request};

async fn pin(peer: &Peer, request: types::PinRequest) -> Result<PinReply, Error> {
    let call = PinCall { request: Some(request), request_key: Vec::new() };
    Ok(peer.pins().pin(call).await.map_err(Error::from)?.into_inner())
}

async fn list(peer: &Peer, call: ListCall) -> Vec<types::Pin> {
    let mut stream = peer.pins().list(call).await.unwrap().into_inner();
    let mut pins = Vec::new();
    while let Some(reply) = stream.message().await.unwrap() {
        pins.extend(reply.pins.into_iter().map(|pin| types::Pin::decode(pin).unwrap()));
    }
    pins
}

async fn next(stream: &mut Streaming<FollowReply>) -> Message {
    let message = tokio::time::timeout(crate::harness::DEADLINE, stream.message()).await.expect("a message in time");
    message.unwrap().expect("the stream goes on").message.unwrap()
}

async fn follow(peer: &Peer, cursor: Option<Cursor>) -> Streaming<FollowReply> {
    peer.pins().follow(FollowCall { cursor }).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_peer_founds_a_cluster_and_keeps_its_pins_after_a_restart() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let peer = &mut peers[0];
    let before = peer.status().await.unwrap();
    assert_eq!((before.role(), before.leader.clone(), before.pins), (Role::Leader, peer.id(), 0));
    assert_eq!(before.cluster_id.len(), 16);

    let mut asked = request(1);
    asked.options.as_mut().unwrap().name = "one".into();
    let reply = pin(peer, asked).await.unwrap();
    let written = reply.pin.unwrap();
    assert_eq!((written.revision, written.allocations.clone()), (reply.index, vec![peer.id()]));
    let read = GetCall { cid: cid(1), min_index: reply.index, ..GetCall::default() };
    let got = peer.pins().get(read).await.unwrap().into_inner();
    assert!(!got.stale);
    assert_eq!(got.pin.as_ref().unwrap().options, written.options);
    assert_eq!(got.pin.unwrap().timestamp.unwrap().nanos, 0, "the state keeps whole seconds");

    for number in 2..600 {
        let requests = vec![request(number)];
        peer.pins().pin_many(PinManyCall { requests, request_key: Vec::new() }).await.unwrap();
        if number % 7 == 0 {
            let reply = peer.pins().unpin(UnpinCall { cid: cid(number), ..UnpinCall::default() }).await.unwrap();
            assert_eq!(reply.into_inner().pin.unwrap().cid, cid(number));
        }
    }
    let consistent = ListCall { consistency: Consistency::Linearizable as i32, ..ListCall::default() };
    let all = list(peer, consistent.clone()).await;
    assert_eq!(all.len(), 599 - 85);
    assert!(all.windows(2).all(|pair| pair[0].cid < pair[1].cid), "in key order");
    let some = list(peer, ListCall { after: cid(10), limit: 300, ..ListCall::default() }).await;
    assert_eq!((some.len(), some[0].cid.clone()), (300, cid(11)));
    let shards = ListCall { types: vec![types::PinType::Shard as i32], ..ListCall::default() };
    assert_eq!(list(peer, shards).await, vec![]);

    peer.stop().await.unwrap();
    peer.start(&[]).await;
    peer.ready().await;
    let after = peer.status().await.unwrap();
    assert_eq!((after.cluster_id, after.node_id, after.pins), (before.cluster_id, before.node_id, all.len() as u64));
    assert_eq!(list(peer, consistent).await, all);
}

/// Pinning a CID again with the same options still asks for allocations, because they may have changed. If the request
/// changes or omits an option, the pin is written again.
#[tokio::test(flavor = "multi_thread")]
async fn an_identical_repin_writes_no_log_entry() {
    let (cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let mut named = request(1);
    let options = named.options.as_mut().unwrap();
    options.name = "one".into();
    options.metadata = ["a", "b"].map(|key| types::KeyValue { key: key.into(), value: key.into() }).to_vec();
    let first = pin(peer, named.clone()).await.unwrap().pin.unwrap();
    // The leader does not look for an existing pin, because all pins of the last batch were new. Only `apply` notices
    // that this CID is already pinned.
    assert_eq!(pin(peer, named.clone()).await.unwrap().pin.unwrap().revision, first.revision);
    let before = peer.status().await.unwrap().last_log_index;
    let mut turned = named.clone();
    turned.options.as_mut().unwrap().metadata.reverse();
    for same in [named.clone(), turned] {
        let asked_before = cluster.monitors.items.load(Ordering::Acquire);
        let reply = pin(peer, same).await.unwrap();
        assert!(reply.index >= first.revision);
        let again = reply.pin.unwrap();
        assert_eq!(
            (again.revision, again.timestamp.unwrap().seconds),
            (first.revision, first.timestamp.unwrap().seconds)
        );
        assert!(cluster.monitors.items.load(Ordering::Acquire) > asked_before);
    }
    assert_eq!(peer.status().await.unwrap().last_log_index, before);
    for (what, entries) in [(request(1), 1), (request(1), 1), (named, 2)] {
        pin(peer, what).await.unwrap();
        assert_eq!(peer.status().await.unwrap().last_log_index - before, entries);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expiries_in_the_past_and_impossible_depths_are_refused() {
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    pin(peer, request(1)).await.unwrap();
    let mut past = request(2);
    (past.options.as_mut().unwrap().pin_update, past.options.as_mut().unwrap().expire_at_seconds) =
        (cid(1), 1_577_836_800);
    let error = pin(peer, past).await.unwrap_err();
    assert_eq!((error.code, error.message.as_str()), (Code::Rejected, "pin.ExpireAt set before current time"));
    let deep = types::PinRequest { max_depth: 2, ..request(3) };
    let error = pin(peer, deep).await.unwrap_err();
    assert_eq!((error.code.http(), error.message.as_str()), (400, "max_depth: 2 is neither -1 nor 0"));
    assert_eq!(peer.status().await.unwrap().pins, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_item_fails_with_its_own_error_and_the_rest_of_the_batch_is_pinned() {
    let (cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let mut too_many = request(1);
    too_many.options.as_mut().unwrap().replication_factor_min = 3;
    too_many.options.as_mut().unwrap().replication_factor_max = 3;
    let error = pin(peer, too_many.clone()).await.unwrap_err();
    assert_eq!(error.code, Code::NotEnoughPeers);
    assert_eq!(
        error.message,
        "not enough peers to allocate CID. Needed at least: 3. Wanted at most: 3. Available candidates: 1. \
         See logs for more info."
    );
    let unpin = peer.pins().unpin(UnpinCall { cid: cid(9), ..UnpinCall::default() }).await;
    assert_eq!(Error::from(unpin.unwrap_err()), Error::not_in_pinset());

    let garbage = types::PinRequest { cid: vec![1, 2, 3], ..request(0) };
    let requests = vec![request(2), garbage, too_many, request(2), request(3)];
    let reply = peer.pins().pin_many(PinManyCall { requests, request_key: b"key".to_vec() }).await.unwrap();
    let codes: Vec<Option<String>> = reply
        .into_inner()
        .results
        .into_iter()
        .map(|result| match result.result.unwrap() {
            pin_result::Result::Pin(_) => None,
            pin_result::Result::Failure(failure) => Some(failure.code),
        })
        .collect();
    let (invalid, too_few) = (Some("invalid_argument".to_owned()), Some("not_enough_peers".to_owned()));
    assert_eq!(codes, vec![None, invalid.clone(), too_few, invalid, None]);

    // While the monitor is down, the error must tell the client to try again later, not that there are too few peers.
    cluster.monitors.is_down.store(true, Ordering::Release);
    assert_eq!(pin(peer, request(4)).await.unwrap_err().code, Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_with_the_same_key_gets_the_first_result() {
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let keyed = PinCall { request: Some(request(1)), request_key: b"pin".to_vec() };
    let first = peer.pins().pin(keyed.clone()).await.unwrap().into_inner();
    let unpin = UnpinCall { cid: cid(1), request_key: b"unpin".to_vec(), ..UnpinCall::default() };
    let removed = peer.pins().unpin(unpin.clone()).await.unwrap().into_inner();
    let again = peer.pins().unpin(unpin).await.unwrap().into_inner();
    assert_eq!(removed.pin, again.pin);
    let retried = peer.pins().pin(keyed).await.unwrap().into_inner();
    assert_eq!(retried.pin.unwrap().revision, first.pin.unwrap().revision);
    assert_eq!(peer.status().await.unwrap().pins, 0, "the retry does not restore the pin");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_batch_gets_the_first_results_even_if_a_pin_is_gone() {
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let batch = PinManyCall { requests: (0..600).map(request).collect(), request_key: b"batch".to_vec() };
    let pin_all = async || -> Vec<(Vec<u8>, u64)> {
        let results = peer.pins().pin_many(batch.clone()).await.unwrap().into_inner().results;
        let cid_and_revision = |result: PinResult| match result.result.unwrap() {
            pin_result::Result::Pin(pin) => (pin.cid, pin.revision),
            pin_result::Result::Failure(failure) => panic!("{failure:?}"),
        };
        results.into_iter().map(cid_and_revision).collect()
    };
    let first = pin_all().await;
    peer.pins().unpin(UnpinCall { cid: cid(7), ..UnpinCall::default() }).await.unwrap();
    assert_eq!(pin_all().await, first);
    assert_eq!(peer.status().await.unwrap().pins, 599);
}

/// A retry must succeed even if it contains only the ID of the pin object, which the first attempt has removed.
#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_pin_object_can_be_retried_without_its_cid() {
    const UNKNOWN: i64 = 7;
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let mut objects = Vec::new();
    for _ in 0..2 {
        let asked = types::PinRequest { object: Some(types::ObjectRequest::default()), ..request(1) };
        objects.push(pin(peer, asked).await.unwrap().object.unwrap().id);
    }
    let remove = async |cid: Vec<u8>, object: i64| {
        let call = UnpinCall { cid, object, request_key: b"key".to_vec(), ..UnpinCall::default() };
        peer.pins().unpin(call).await.map(drop).map_err(Error::from)
    };
    for object in &objects {
        remove(cid(1), *object).await.unwrap();
    }
    assert_eq!(peer.status().await.unwrap().pins, 0, "both objects are gone");
    for object in objects {
        remove(Vec::new(), object).await.unwrap();
    }
    assert_eq!(remove(Vec::new(), UNKNOWN).await.unwrap_err().code, Code::NotFound);
}

/// The removed pins are stored with the request key, and every later request with this key reads all of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_key_cannot_remove_any_number_of_large_pins() {
    const PINS: u32 = 100;
    const PIN_BYTES: usize = 16_000;
    const EXPECTED: usize = (1 << 20) / PIN_BYTES + 1;
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let large = |number: u32| {
        let mut large = request(number);
        let entry = types::KeyValue { key: "large".into(), value: "x".repeat(PIN_BYTES) };
        large.options.as_mut().unwrap().metadata = vec![entry];
        large
    };
    let call = PinManyCall { requests: (0..PINS).map(large).collect(), request_key: Vec::new() };
    peer.pins().pin_many(call).await.unwrap();
    let unpin = |number: u32, key: &str| {
        let call = UnpinCall { cid: cid(number), request_key: key.into(), ..UnpinCall::default() };
        let mut pins = peer.pins();
        async move { pins.unpin(call).await.map(drop).map_err(Error::from) }
    };
    let results = join_all((0..PINS).map(|number| unpin(number, "key"))).await;
    let removed = results.iter().filter(|result| result.is_ok()).count();
    assert!((EXPECTED - 2..=EXPECTED).contains(&removed), "{removed} of {PINS} pins were removed");
    for (number, result) in (0..).zip(results) {
        let Err(refused) = result else {
            unpin(number, "key").await.expect("a retry gets the first result");
            continue;
        };
        assert!(refused.code == Code::InvalidArgument && refused.message.contains("request_key"), "{refused}");
        unpin(number, "another key").await.unwrap();
    }
}

/// A client without a cursor gets the whole pinset, and one with a recent cursor gets only the missing changes. A
/// client whose cursor is ahead of this peer waits. Changes arrive in log order.
#[tokio::test(flavor = "multi_thread")]
async fn followers_miss_no_change() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let peer = &mut peers[0];
    let requests = (0..1000).map(request).collect();
    peer.pins().pin_many(PinManyCall { requests, request_key: Vec::new() }).await.unwrap();

    let mut stream = follow(peer, None).await;
    let Message::Compare(compare) = next(&mut stream).await else { panic!("not a comparison") };
    let mut seen = Vec::new();
    loop {
        let Message::Page(page) = next(&mut stream).await else { panic!("not a page") };
        assert_eq!(page.cursor, compare.cursor);
        seen.extend(page.pins.into_iter().map(|pin| pin.cid));
        if page.end {
            break;
        }
        assert_eq!(seen.last(), Some(&page.last));
    }
    assert_eq!(seen.len(), 1000);
    let Message::Changes(first) = next(&mut stream).await else { panic!("not changes") };
    assert!(first.caught_up && first.changes.is_empty());

    pin(peer, request(5000)).await.unwrap();
    peer.pins().unpin(UnpinCall { cid: cid(3), ..UnpinCall::default() }).await.unwrap();
    let (mut changes, mut cursor) = (Vec::new(), None);
    while changes.len() < 2 {
        let Message::Changes(more) = next(&mut stream).await else { panic!("not changes") };
        changes.extend(more.changes);
        cursor = more.cursor;
    }
    assert!(matches!(&changes[0].change, Some(change::Change::Put(pin)) if pin.cid == cid(5000)));
    assert!(matches!(&changes[1].change, Some(change::Change::Removed(gone)) if *gone == cid(3)));
    drop(stream);

    pin(peer, request(5001)).await.unwrap();
    let mut stream = follow(peer, cursor.clone()).await;
    assert!(matches!(next(&mut stream).await, Message::Resume(_)));
    let Message::Changes(missed) = next(&mut stream).await else { panic!("not changes") };
    assert_eq!(missed.changes.len(), 1);

    let cursor = cursor.unwrap();
    let ahead = Cursor { index: cursor.index + 2, ..cursor.clone() };
    let mut stream = follow(peer, Some(ahead)).await;
    assert!(matches!(next(&mut stream).await, Message::Behind(_)));
    pin(peer, request(5002)).await.unwrap();
    assert!(matches!(next(&mut stream).await, Message::Resume(_)));

    let foreign = Cursor { lineage: cursor.lineage + 1, ..cursor.clone() };
    assert!(matches!(next(&mut follow(peer, Some(foreign)).await).await, Message::Compare(_)));

    // After a restart, recent changes are no longer in memory, so an older cursor needs the whole pinset.
    peer.stop().await.unwrap();
    peer.start(&[]).await;
    peer.ready().await;
    assert!(matches!(next(&mut follow(peer, Some(cursor)).await).await, Message::Compare(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_log_entries_and_allocations() {
    let (cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let before = peer.status().await.unwrap().last_log_index;
    let clients = (0..64).map(|client: u32| {
        let mut pins = peer.pins();
        tokio::spawn(async move {
            for number in 0..20 {
                let call = PinCall { request: Some(request(client * 1000 + number)), request_key: Vec::new() };
                pins.pin(call).await.unwrap();
            }
            let shared = PinCall { request: Some(request(999_999)), request_key: Vec::new() };
            pins.pin(shared).await.unwrap();
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
    let status = peer.status().await.unwrap();
    assert_eq!(status.pins, 64 * 20 + 1);
    let entries = status.last_log_index - before;
    assert!(entries < 64 * 20 / 4, "{entries} entries for {} pins", 64 * 20);
    let calls = cluster.monitors.calls.load(Ordering::Acquire);
    assert!(calls < 64 * 20 / 4, "{calls} allocations");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_is_removed_after_its_expiry_time() {
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let now = pinfold_common::time::Timestamp::now().seconds;
    let mut soon = request(1);
    soon.options.as_mut().unwrap().expire_at_seconds = now + 5;
    let mut late = request(2);
    late.options.as_mut().unwrap().expire_at_seconds = now + 3600;
    pin(peer, soon).await.unwrap();
    pin(peer, late).await.unwrap();
    eventually("one pin expires", || async { peer.status().await.is_some_and(|status| progress(status.pins) == 1) })
        .await;
    let kept = peer.pins().get(GetCall { cid: cid(2), ..GetCall::default() }).await.unwrap().into_inner();
    assert!(kept.pin.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_pins_expire_together_but_not_those_that_were_extended() {
    const PINS: u32 = 2000;
    const EXTENDED: u32 = 100;
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let now = pinfold_common::time::Timestamp::now().seconds;
    let pin_until = async |numbers: std::ops::Range<u32>, expire_at_seconds: i64| {
        let requests = numbers.map(|number| {
            let mut asked = request(number);
            asked.options.as_mut().unwrap().expire_at_seconds = expire_at_seconds;
            asked
        });
        let call = PinManyCall { requests: requests.collect(), request_key: Vec::new() };
        let reply = peer.pins().pin_many(call).await.unwrap().into_inner();
        assert!(reply.results.iter().all(|item| matches!(item.result, Some(pin_result::Result::Pin(_)))));
    };
    for first in (0..PINS).step_by(1000) {
        pin_until(first..first + 1000, now + 10).await;
    }
    pin_until(0..EXTENDED, now + 3600).await;
    eventually("pins expire", || async {
        peer.status().await.is_some_and(|status| status.pins <= u64::from(EXTENDED))
    })
    .await;
    let left = list(peer, ListCall::default()).await;
    assert_eq!(left.into_iter().map(|pin| pin.cid).collect::<Vec<_>>(), (0..EXTENDED).map(cid).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_lost_its_log_or_its_membership_refuses_to_start() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let peer = &mut peers[0];
    peer.stop().await.unwrap();
    let member = peer.path().join("member.json");
    let kept = std::fs::read(&member).unwrap();
    std::fs::remove_file(&member).unwrap();
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err();
    assert!(matches!(refused, consensus_svc::error::Error::Refused(_)), "{refused}");
    std::fs::write(&member, kept).unwrap();
    std::fs::remove_dir_all(peer.path().join("raft")).unwrap();
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err();
    assert!(matches!(refused, consensus_svc::error::Error::Refused(_)), "{refused}");
}

/// A peer must not start without its log, even if its state came from a snapshot and can be opened.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_has_only_its_old_state_refuses_to_start() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let peer = &mut peers[0];
    peer.stop().await.unwrap();
    let raft = peer.path().join("raft");
    std::fs::rename(raft.join("state.db"), raft.join("state-1.db")).unwrap();
    std::fs::write(raft.join("CURRENT"), "state-1.db").unwrap();
    std::fs::remove_file(raft.join("log.db")).unwrap();
    std::fs::remove_file(peer.path().join("member.json")).unwrap();
    peer.start(&[]).await;
    let refused = peer.ended().await.unwrap_err();
    assert!(matches!(refused, consensus_svc::error::Error::Refused(_)), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_that_reaches_no_member_reports_it_and_can_be_stopped() {
    let cluster = Cluster::new();
    let (nobody, mut peer) = (cluster.peer().await, cluster.peer().await);
    peer.start(&[nobody.multiaddress()]).await;
    eventually("it reports why it is not ready", || async {
        peer.status().await.is_some_and(|status| {
            status.role() == Role::Joining && !status.ready && status.not_ready_reason.contains(&nobody.address)
        })
    })
    .await;
    tokio::time::timeout(crate::harness::DEADLINE, peer.stop()).await.unwrap().unwrap();
}

/// With `pin_update`, a small request can create many large pins. These must be split into several log entries and
/// messages, and a request must not create more of them than fit into its answer.
#[tokio::test(flavor = "multi_thread")]
async fn many_large_pins_fit_into_log_entries_lists_and_streams() {
    let (_cluster, peers) = Cluster::started(1).await;
    let peer = &peers[0];
    let mut source = request(0);
    let entry = types::KeyValue { key: "large".into(), value: "x".repeat(16_000) };
    let origin = |parts: usize| parse_multiaddr(&"/ip6/::".repeat(parts)).unwrap().to_vec();
    let options = source.options.as_mut().unwrap();
    (options.metadata, options.origins) = (vec![entry], vec![origin(60); 64]);
    let mut too_large = source.clone();
    too_large.options.as_mut().unwrap().origins[0] = origin(100);
    assert_eq!(pin(peer, too_large).await.unwrap_err().code, Code::InvalidArgument);
    pin(peer, source).await.unwrap();
    let before = peer.status().await.unwrap().last_log_index;
    let Message::Compare(start) = next(&mut follow(peer, None).await).await else { panic!("not a comparison") };
    let copy = |number: u32| {
        let mut copy = request(number);
        copy.options.as_mut().unwrap().pin_update = cid(0);
        copy
    };
    let mut done = 0;
    for first in [1, 1001] {
        let requests = (first..first + 1000).map(copy).collect();
        let reply = peer.pins().pin_many(PinManyCall { requests, request_key: Vec::new() }).await;
        let results = reply.unwrap().into_inner().results;
        let pinned = results.iter().filter(|result| matches!(result.result, Some(pin_result::Result::Pin(_)))).count();
        assert!((60..100).contains(&pinned), "{pinned} of 1000 fit in an answer");
        done += pinned;
    }
    let status = peer.status().await.unwrap();
    assert_eq!(status.pins, done as u64 + 1);
    assert!(status.last_log_index - before >= 10, "log entries of about a megabyte");
    assert_eq!(list(peer, ListCall::default()).await.len(), done + 1);
    let mut export = peer.state().export(ExportCall::default()).await.unwrap().into_inner();
    let mut exported = 0;
    while let Some(reply) = export.message().await.unwrap() {
        exported += reply.pins.len();
    }
    assert_eq!(exported, done + 1);
    let mut stream = follow(peer, None).await;
    let mut seen = 0;
    loop {
        if let Message::Page(page) = next(&mut stream).await {
            seen += page.pins.len();
            if page.end {
                break;
            }
        }
    }
    assert_eq!(seen, done + 1);

    // Not all of these changes are kept in memory, so the client gets them from the log.
    let mut stream = follow(peer, start.cursor).await;
    assert!(matches!(next(&mut stream).await, Message::Resume(_)));
    let mut changed = BTreeSet::new();
    loop {
        let Message::Changes(more) = next(&mut stream).await else { panic!("not changes") };
        changed.extend(more.changes.into_iter().filter_map(|change| match change.change? {
            change::Change::Put(pin) => Some(pin.cid),
            change::Change::Removed(_) => None,
        }));
        if more.caught_up {
            assert!(more.cursor.unwrap().index >= status.last_log_index);
            break;
        }
    }
    assert_eq!(changed.len(), done);
}

/// A founder leads for a moment before it has founded its cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_founder_is_not_ready_before_its_cluster_exists() {
    for _ in 0..5 {
        let cluster = Cluster::new();
        let mut peer = cluster.peer().await;
        peer.start(&[]).await;
        let mut views = peer.peers().watch(WatchCall {}).await.unwrap().into_inner();
        let first_ready = async {
            loop {
                match views.message().await.unwrap().unwrap() {
                    view if view.ready => return view,
                    _ => {}
                }
            }
        };
        let view = tokio::time::timeout(DEADLINE, first_ready).await.unwrap();
        assert_eq!(view.peerset.unwrap().peers.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_upload_with_a_link_does_not_bring_back_its_removed_pin() {
    let (_cluster, peers) = Cluster::started(1).await;
    let link = Some(types::UsedLink { id: vec![1], expire_at_seconds: Timestamp::now().seconds });
    let upload = types::Upload { receivers: vec![peers[0].id()], only_adds: true, link, ..types::Upload::default() };
    let with_link = types::PinRequest { upload: Some(upload), ..request(1) };
    pin(&peers[0], with_link.clone()).await.unwrap();
    pin(&peers[0], with_link.clone()).await.unwrap();
    peers[0].pins().unpin(UnpinCall { cid: cid(1), ..UnpinCall::default() }).await.unwrap();

    let refusal = pin(&peers[0], with_link).await.unwrap_err();

    assert_eq!(refusal.code, Code::Rejected, "{refusal}");
    assert!(list(&peers[0], ListCall::default()).await.is_empty());
}
