//! Requests without a flag at a peer that has missed the first private content of the cluster.

use std::process::Stdio;
use std::time::Duration;

use pinfold_common::ids::parse_cid;
use pinfold_common::model::privacy::FIRST_PRIVATE;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api;
use pinfold_test_support::wait::eventually;
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::stored;
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;

use super::piece_cid;

#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_has_waited_at_a_stalled_peer_inherits_from_the_first_private_content() {
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let stalled = (leader + 1) % 3;
    let consensus = cluster.peer(stalled).service(ServiceKind::Consensus).unwrap();
    consensus.signal(Signal::STOP).unwrap();
    let holder = format!("user-allocations={}&replication=1", cluster.peer(leader).peer_id);
    let options = format!("{}&{holder}&private=true", stored::AS_PIECES);
    let (entry, file) = (cluster.rest(leader), stored::file(&[1, 2]));
    let route = format!("/pins/{}", piece_cid(1));

    // The upload returns only when the stalled peer obeys.
    let adding = entry.add(&options, "file", &file);
    let pinning = async {
        eventually("the private pin", || async { !entry.allocations().await.is_empty() }).await;
        let waiting = cluster.rest(stalled);
        let resuming = async {
            // Without this pause the test passes too, but the request may not have arrived in time to show a fault.
            tokio::time::sleep(Duration::from_millis(500)).await;
            consensus.signal(Signal::CONT).unwrap();
        };
        let (first, ()) = tokio::join!(waiting.post(&route), resuming);
        if first.status == 200 {
            return first;
        }
        eventually("the pin", || async { Some(waiting.post(&route).await).filter(|reply| reply.status == 200) }).await
    };
    let (_, pinned) = tokio::join!(adding, pinning);

    assert_eq!(pinned.json()["private"], true, "{}", pinned.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_ends_at_a_stalled_peer_inherits_from_the_first_private_content() {
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let stalled = cluster.peer((leader + 1) % 3);
    let holder = format!("--allocations=peer{leader}");
    let add = [&["add", "-Q", "--replication=1", "--name=tax", &holder, "-"], &stored::PIECE_ARGUMENTS[..]].concat();
    let mut upload = crate::daemon::ctl(&stalled.folder, &add, &[]);
    let mut upload = upload.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut input = upload.stdin.take().unwrap();
    input.write_all(&stored::file(&[1, 2])).await.unwrap();

    // Without the pauses the test passes too, but the steps may not overlap so as to show a fault.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let consensus = stalled.service(ServiceKind::Consensus).unwrap();
    consensus.signal(Signal::STOP).unwrap();
    let (entry, file) = (cluster.rest(leader), stored::file(&[3]));
    let options = format!("user-allocations={}&replication=1&private=true&name=tax", cluster.peer(leader).peer_id);
    let ending = async {
        eventually("the private pin", || async { !entry.allocations().await.is_empty() }).await;
        drop(input);
        tokio::time::sleep(Duration::from_millis(500)).await;
        consensus.signal(Signal::CONT).unwrap();
        upload.wait_with_output().await.unwrap()
    };
    let (_, uploaded) = tokio::join!(entry.add(&options, "file", &file), ending);

    assert!(uploaded.status.success(), "{uploaded:?}");
    let cid = String::from_utf8(uploaded.stdout).unwrap();
    let pin = entry.get(&format!("/allocations/{}", cid.trim())).await;
    assert_eq!(pin.json()["private"], true, "{}", pin.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_has_waited_at_a_stalled_peer_inherits_from_the_first_private_content() {
    let cluster = TestCluster::start(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let stalled = (leader + 1) % 3;
    let consensus = cluster.peer(stalled).service(ServiceKind::Consensus).unwrap();
    consensus.signal(Signal::STOP).unwrap();
    let holder = format!("user-allocations={}&replication=1", cluster.peer(leader).peer_id);
    let options = format!("{}&{holder}&private=true", stored::AS_PIECES);
    let (entry, file) = (cluster.rest(leader), stored::file(&[1, 2]));
    let item = |piece, private| api::PinRequest {
        cid: parse_cid(&piece_cid(piece)).unwrap().to_bytes(),
        private,
        ..Default::default()
    };
    let batch = api::PinManyRequest { requests: vec![item(9, Some(false)), item(1, None)], request_key: b"key".into() };

    let pinning = async {
        eventually("the private pin", || async { !entry.allocations().await.is_empty() }).await;
        let mut waiting = cluster.pins(stalled);
        let resuming = async {
            // Without this pause the test passes too, but the request may not have arrived in time to show a fault.
            tokio::time::sleep(Duration::from_millis(500)).await;
            consensus.signal(Signal::CONT).unwrap();
        };
        tokio::join!(waiting.pin_many(batch.clone()), resuming).0
    };
    let (_, reply) = tokio::join!(entry.add(&options, "file", &file), pinning);

    // A peer that has just woken up may have other reasons to refuse.
    assert!(!format!("{reply:?}").contains(FIRST_PRIVATE), "{reply:?}");
    eventually("the batch", || async {
        let reply = cluster.pins(stalled).pin_many(batch.clone()).await;
        reply.is_ok() && entry.allocations().await.len() == 3
    })
    .await;
    assert_eq!(entry.get(&format!("/allocations/{}", piece_cid(1))).await.json()["private"], true);
    assert_ne!(entry.get(&format!("/allocations/{}", piece_cid(9))).await.json()["private"], true);
}
