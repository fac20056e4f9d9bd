//! Tests of uploads to IPFS nodes with automatic garbage collection.

use pinfold_common::Code;
use pinfold_common::model::status::TrackerStatus;

use super::*;

fn info(status: TrackerStatus, blocks: u64, error: &str) -> PinInfo {
    PinInfo { status: status.to_proto() as i32, blocks, error: error.to_owned(), ..PinInfo::default() }
}

/// Three peers, of which the last two run automatic garbage collection and report the given statuses.
fn cluster(min: i32, second: Vec<PinInfo>, third: Vec<PinInfo>) -> (Vec<PeerId>, FakeCluster) {
    let peers = peers(3);
    let gc_peers = [(peers[1], second), (peers[2], third)].into();
    let cluster = FakeCluster { gc_peers, ..FakeCluster::new(&peers, min) };
    (peers, cluster)
}

/// With automatic garbage collection, an upload is complete only when the content is pinned. There is no time limit
/// while the pin makes progress. Nodes without automatic garbage collection are not asked.
// guarantees: D3
#[tokio::test(start_paused = true)]
async fn with_automatic_gc_an_upload_is_complete_only_when_pinned() {
    let queued = vec![info(TrackerStatus::PinQueued, 0, "")];
    let pinning = (1..300).map(|blocks| info(TrackerStatus::Pinning, blocks, ""));
    let pinned = vec![info(TrackerStatus::Pinned, 0, "")];
    let (peers, cluster) = cluster(3, queued.into_iter().chain(pinning).chain(pinned.clone()).collect(), pinned);
    let cluster = Arc::new(cluster);
    let (done, events) = run(cluster.clone(), peers[0], AddParams::default(), file("x", b"content")).await;
    assert_eq!((done.unwrap().failed.len(), events.len()), (0, 1));
    let requests = &cluster.calls.lock().status_requests;
    assert_eq!((requests.get(&peers[0]), requests[&peers[1]], requests[&peers[2]]), (None, 301, 1));
}

/// A pin that makes no progress counts as failed, too.
#[tokio::test(start_paused = true)]
async fn an_upload_fails_if_garbage_collection_leaves_too_few_copies() {
    let lost = vec![info(TrackerStatus::PinError, 0, "no block has arrived")];
    let stuck = vec![info(TrackerStatus::Pinning, 3, "")];
    let gone = vec![info(TrackerStatus::Unpinned, 0, "")];
    for (min, second, third) in
        [(1, &lost, &stuck), (2, &lost, &stuck), (3, &lost, &lost), (2, &stuck, &stuck), (2, &gone, &gone)]
    {
        let (peers, cluster) = cluster(min, second.clone(), third.clone());
        let cluster = Arc::new(cluster);
        let (done, events) = run(cluster.clone(), peers[0], AddParams::default(), file("x", b"content")).await;
        assert_eq!(cluster.calls.lock().pins.len(), 1, "the root is in the pinset, and the trackers keep trying");
        if min == 1 {
            let failed = done.unwrap().failed;
            assert_eq!(failed.iter().map(|(peer, _)| *peer).collect::<Vec<_>>(), peers[1..]);
            assert!(failed[0].1.ends_with("no block has arrived"), "{failed:?}");
            assert!(failed[1].1.contains("no progress for 60s"), "{failed:?}");
            continue;
        }
        let error = done.unwrap_err();
        assert!(error.message.contains("1 of 3 destinations have") && events.is_empty(), "{error} {events:?}");
        let code = if second == &stuck { Code::OutcomeUnknown } else { Code::Unavailable };
        assert_eq!(error.code, code, "{error}");
    }
}

#[tokio::test]
async fn an_upload_without_a_pin_waits_for_no_status() {
    let lost = vec![info(TrackerStatus::PinError, 0, "")];
    let (peers, cluster) = cluster(3, lost.clone(), lost);
    let params = AddParams { no_pin: true, ..AddParams::default() };
    assert!(run(Arc::new(cluster), peers[0], params, file("x", b"content")).await.0.is_ok());
}

#[tokio::test]
async fn an_upload_does_not_wait_for_peers_that_do_not_hold_the_pin() {
    let remote = vec![info(TrackerStatus::Remote, 0, "")];
    let (peers, cluster) = cluster(2, remote.clone(), remote);
    let cluster = Arc::new(FakeCluster { holders: super::peers(2), ..cluster });
    let (done, _) = run(cluster.clone(), peers[0], AddParams::default(), file("x", b"content")).await;
    assert_eq!(done.unwrap().failed, []);
    assert!(cluster.calls.lock().status_requests.is_empty());
}

/// A peer that is being removed may take the only copy with it.
#[tokio::test(start_paused = true)]
async fn a_destination_that_is_being_removed_does_not_count() {
    let peers = peers(2);
    for (departing, succeeds) in [(&peers[..0], true), (&peers[1..], false)] {
        let cluster = Arc::new(FakeCluster { departing: departing.to_vec(), ..FakeCluster::new(&peers[1..], 1) });
        let (done, _) = run(cluster.clone(), peers[0], AddParams::default(), file("x", b"content")).await;
        match done {
            Ok(_) => assert!(succeeds && cluster.calls.lock().reports.len() == 1),
            Err(error) => assert!(!succeeds && error.message.contains("is being removed"), "{error}"),
        }
    }
}
