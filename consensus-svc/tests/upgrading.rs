//! Tests clusters whose members run different releases.

use pinfold_common::Code;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::{PinCall, PositionCall, RemovePeerCall, UseLinkCall};
use pinfold_proto::{WIRE_VERSION, types};
use pinfold_test_support::wait::{eventually, progress};

use crate::harness::{Cluster, Peer, cid, leader, pin, request};

/// The wire version of 0.4.0, which is older than the previous release.
const OLD_VERSION: &str = "1.3";

/// Three voters. The first one has founded the cluster with [`OLD_VERSION`], and makes it refuse pins.
async fn with_an_old_member() -> (Cluster, Vec<Peer>) {
    let cluster = Cluster::new();
    let mut peers = vec![cluster.peer().await, cluster.peer().await, cluster.peer().await];
    peers[0].speak(OLD_VERSION);
    peers[0].start(&[]).await;
    peers[0].ready().await;
    let founder = [peers[0].multiaddress()];
    for peer in &mut peers[1..] {
        peer.start(&founder).await;
        peer.ready().await;
    }
    let rows = eventually("three voters", || async {
        let rows = peers[1].status().await?.peerset?.peers;
        (progress(rows.iter().filter(|row| row.voter).count()) == 3).then_some(rows)
    })
    .await;
    let name = &rows.iter().find(|row| row.peer_id == peers[0].id()).unwrap().name;

    peers[0].stop().await.unwrap();
    leader(&peers[1..]).await;
    for peer in &peers[1..] {
        let refused = pin(peer, 1).await.unwrap_err();
        assert_eq!(refused.code, Code::Incompatible, "{refused}");
        assert!(refused.message.contains("still to be upgraded") && refused.message.contains(name), "{refused}");
    }
    (cluster, peers)
}

// guarantees: E6
#[tokio::test(flavor = "multi_thread")]
async fn new_commands_wait_until_the_last_member_is_upgraded() {
    let (cluster, mut peers) = with_an_old_member().await;
    peers[0].speak(WIRE_VERSION);
    peers[0].start(&[]).await;
    peers[0].ready().await;
    pin(&peers[0], 1).await.unwrap();

    let mut late = cluster.peer().await;
    late.speak(OLD_VERSION);
    late.start(&[peers[1].multiaddress()]).await;
    eventually("the reason for its refusal", || async {
        late.status().await.is_some_and(|status| status.not_ready_reason.contains("need at least minor version"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_member_of_an_old_release_can_be_removed() {
    let (cluster, peers) = with_an_old_member().await;
    cluster.monitors.peers.lock().retain(|peer| *peer != peers[0].id());
    let call = RemovePeerCall { peer_id: peers[0].id(), force: false, wait_ms: 20_000, ..Default::default() };
    peers[1].peers().remove(call).await.unwrap();
    pin(&peers[1], 1).await.unwrap();
}

/// Pins an upload of a link, and returns whether the link then has this result.
async fn records_link(peer: &Peer, link: u8, number: u32) -> bool {
    let id = vec![link];
    let expire_at_seconds = Timestamp::now().seconds;
    let link = Some(types::UsedLink { id: id.clone(), expire_at_seconds });
    let upload = types::Upload { receivers: vec![peer.id()], only_adds: true, link, ..types::Upload::default() };
    let request = Some(types::PinRequest { upload: Some(upload), ..request(number) });
    peer.pins().pin(PinCall { request, request_key: Vec::new() }).await.unwrap();

    let lineage = peer.pins().position(PositionCall::default()).await.unwrap().into_inner().lineage;
    let call = UseLinkCall { id, expire_at_seconds, lineage, ..UseLinkCall::default() };
    let used = peer.space().use_link(call).await.unwrap().into_inner();
    used.is_pinned && used.root == cid(number)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entry_of_a_pin_records_its_upload_link_once_all_members_can_apply_that() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    for (number, version) in [(1, "1.6"), (2, WIRE_VERSION)] {
        peers[0].stop().await.unwrap();
        peers[0].speak(version);
        peers[0].start(&[]).await;
        peers[0].ready().await;
        assert_eq!(records_link(&peers[0], number, number.into()).await, version == WIRE_VERSION);
    }
    assert!(records_link(&peers[0], 3, 1).await, "content that is pinned already");
}
