//! Starts a second consensus-svc process on the folder of a running peer.

use std::sync::Mutex;

use pinfold_common::security::tls::ClusterSecret;

use crate::report::Report;
use crate::scenarios::EXIT_LOCKED;
use crate::single_peer::SinglePeer;

const REQUESTS: usize = 10;

/// The second process must exit with code 75. The first one must not be affected.
// guarantees: I7
#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_on_the_same_folder_exits() {
    let mut report = Report::new("double start");
    let folder = tempfile::Builder::new().prefix("pinfold-double-").tempdir().expect("a temporary folder");
    let peer = SinglePeer::prepare(&folder.path().join("peer"), &ClusterSecret::generate());
    let first = peer.start(None, None);
    peer.ready().await;
    let pinned = Mutex::default();
    peer.pin_many("before", REQUESTS, &pinned).await;
    let before = peer.status().await.expect("the first process runs");
    // The second process uses another port, so that it can only fail because of the folder.
    let mut second = peer.start_on_other_port();
    let ended = second.wait_for_exit_with_timeout().await.expect("the second process exits");
    assert_eq!(ended.code(), Some(EXIT_LOCKED), "{ended}\n{}", peer.log_tail());
    assert!(peer.log_tail().contains("another process"), "{}", peer.log_tail());
    report.fault("second process refused");
    peer.verify("after the second start", &pinned).await;
    let after = peer.status().await.expect("the first process runs");
    assert_eq!((after.node_id, after.term), (before.node_id, before.term), "the first was not disturbed");
    first.kill().await;
    let pinned = pinned.into_inner().unwrap();
    pinned.count(&mut report);
    report.finish();
}
