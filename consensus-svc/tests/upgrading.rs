//! Tests clusters whose members run different releases.

use futures::future::join_all;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error};
use pinfold_proto::consensus::{PinCall, PinManyCall, PinReply, PositionCall, UseLinkCall, pin_result};
use pinfold_proto::{WIRE_VERSION, types};
use pinfold_test_support::wait::{eventually, progress};

use crate::harness::{Cluster, Peer, cid, leader, pin, request};

/// The first wire version. It has no pin objects.
const OLD_VERSION: &str = "1.0";

/// Returns a request that needs a log command which peers with [`OLD_VERSION`] do not know.
fn new_request(number: u32) -> types::PinRequest {
    let requester = types::Requester { user: "ann".to_owned(), is_admin: false, is_tenant: false };
    let object = Some(types::ObjectRequest::default());
    types::PinRequest { requester: Some(requester), object, ..request(number) }
}

async fn pin_object(peer: &Peer, number: u32) -> Result<PinReply, Error> {
    let call = PinCall { request: Some(new_request(number)), request_key: Vec::new() };
    Ok(peer.pins().pin(call).await.map_err(Error::from)?.into_inner())
}

async fn row(peer: &Peer, of: &Peer) -> Option<types::Peer> {
    let peers = peer.status().await?.peerset?.peers;
    peers.into_iter().find(|row| row.peer_id == of.id())
}

/// While one member runs an older release, all features of that release work. A request that needs the newer release
/// fails, and the error names the member to upgrade. After the upgrade, such requests succeed, and peers with the older
/// release can no longer join.
// guarantees: E6
#[tokio::test(flavor = "multi_thread")]
async fn new_commands_wait_until_the_last_member_is_upgraded() {
    let (cluster, mut peers) = Cluster::started(3).await;
    let first = leader(&peers).await;
    let old = (first + 1) % 3;
    peers[old].stop().await.unwrap();
    peers[old].speak(OLD_VERSION);
    peers[old].start(&[]).await;
    peers[old].ready().await;
    eventually("all peers know its version", || async {
        let rows = join_all(peers.iter().map(|peer| row(peer, &peers[old]))).await;
        progress(rows.into_iter().flatten().filter(|row| row.wire_version == OLD_VERSION).count()) == peers.len()
    })
    .await;

    let name = row(&peers[first], &peers[old]).await.unwrap().name;
    for (number, peer) in (1..).zip(&peers) {
        pin(peer, number).await.unwrap();
        let refused = pin_object(peer, 100 + number).await.unwrap_err();
        assert_eq!(refused.code, Code::Incompatible, "{refused}");
        assert!(refused.message.contains("still to be upgraded") && refused.message.contains(&name), "{refused}");
    }
    // If one request in a log entry is refused, the others still succeed.
    let call = PinManyCall { requests: vec![request(10), new_request(11), request(12)], request_key: Vec::new() };
    let results = peers[first].pins().pin_many(call).await.unwrap().into_inner().results;
    let pinned = results.into_iter().map(|result| matches!(result.result, Some(pin_result::Result::Pin(_))));
    assert_eq!(pinned.collect::<Vec<_>>(), [true, false, true]);

    peers[old].stop().await.unwrap();
    peers[old].speak(WIRE_VERSION);
    peers[old].start(&[]).await;
    peers[old].ready().await;
    eventually("the request succeeds", || async { pin_object(&peers[old], 13).await.is_ok() }).await;
    assert_eq!(pin_object(&peers[first], 14).await.unwrap().pin.unwrap().cid, cid(14));
    eventually("all peers have the same pins", || async {
        let statuses = join_all(peers.iter().map(Peer::status)).await;
        progress(statuses.into_iter().flatten().filter(|status| status.pins == 7).count()) == peers.len()
    })
    .await;

    let mut late = cluster.peer().await;
    late.speak(OLD_VERSION);
    late.start(&[peers[first].multiaddress()]).await;
    eventually("the reason for its refusal", || async {
        late.status().await.is_some_and(|status| status.not_ready_reason.contains("need at least minor version"))
    })
    .await;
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
        eventually("its version is known", || async {
            row(&peers[0], &peers[0]).await.filter(|row| row.wire_version == version)
        })
        .await;
        assert_eq!(records_link(&peers[0], number, number.into()).await, version == WIRE_VERSION);
    }
    assert!(records_link(&peers[0], 3, 1).await, "content that is pinned already");
}
