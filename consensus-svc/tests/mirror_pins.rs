//! Two gateways act for the same mirror.

use pinfold_common::{Code, Error};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{ChangeNameCall, ChangeNameReply, Consistency, GetCall, MirrorPins, Mirrored, PinCall};
use pinfold_proto::types::{ConfigureName, Following, MirrorPart, Name};

use crate::harness::{Cluster, Peer, cid, request};

async fn change(peer: &Peer, change: Change, as_read: Option<&Name>) -> Result<ChangeNameReply, Code> {
    let call =
        ChangeNameCall { requester: None, change: Some(change), as_read: as_read.cloned(), private_by_default: false };
    peer.names().change(call).await.map(tonic::Response::into_inner).map_err(|status| Error::from(status).code)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slower_of_two_acting_peers_undoes_nothing() {
    let (_cluster, peers) = Cluster::started(2).await;
    let configure = ConfigureName {
        name: "mirror".to_owned(),
        following: Some(Following { path: "/ipns/example.org".to_owned(), ..Following::default() }),
        mirror_space_bytes: Some(1 << 30),
        ..ConfigureName::default()
    };
    let read = change(&peers[0], Change::Configure(configure), None).await.unwrap().name.unwrap();
    let nothing = MirrorPins { name: read.name.clone(), ..MirrorPins::default() };
    let pin = |name: &str| {
        let mut request = request(1);
        request.options.get_or_insert_default().name = name.to_owned();
        Change::MirrorPins(MirrorPins { pins: vec![request], ..nothing.clone() })
    };
    let unpin = |read_index| Change::MirrorPins(MirrorPins { unpins: vec![cid(1)], read_index, ..nothing.clone() });
    let owners = async || {
        let call = GetCall { cid: cid(1), consistency: Consistency::Linearizable.into(), min_index: 0 };
        peers[0].pins().get(call).await.unwrap().into_inner().pin.unwrap().owners
    };

    // The slower peer has read the pin before the other one has chosen it anew.
    let early = change(&peers[0], pin("whole"), Some(&read)).await.unwrap().index;
    let late = change(&peers[0], pin("part"), Some(&read)).await.unwrap().index;
    assert_eq!(change(&peers[1], unpin(early), Some(&read)).await, Err(Code::Rejected));

    // After the report of the other peer, its own round counts for nothing.
    let report = |pins| {
        Change::Mirrored(Mirrored { name: read.name.clone(), part: Some(MirrorPart { pins, ..MirrorPart::default() }) })
    };
    let current = change(&peers[0], report(1), Some(&read)).await.unwrap().name.unwrap();
    assert_eq!(change(&peers[1], unpin(late), Some(&read)).await, Err(Code::Rejected));
    assert_eq!(change(&peers[1], report(0), Some(&read)).await, Err(Code::Rejected));
    assert_eq!(change(&peers[1], unpin(late), None).await, Err(Code::InvalidArgument));
    assert_eq!(owners().await.len(), 1);

    // Somebody else's request for the same CID does not keep the mirror from ending its own.
    peers[0].pins().pin(PinCall { request: Some(request(1)), ..PinCall::default() }).await.unwrap();
    change(&peers[1], unpin(late), Some(&current)).await.unwrap();
    assert!(owners().await.iter().all(String::is_empty), "only the anonymous request is left");
}
