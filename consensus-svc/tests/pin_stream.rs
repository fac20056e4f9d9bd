//! Tests the stream on which a gateway sends its requests for single pins.

use std::collections::BTreeMap;

use pinfold_common::{Code, Error};
use pinfold_proto::consensus::*;
use pinfold_proto::types;
use pinfold_test_support::wait::eventually;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::harness::{Cluster, DEADLINE, Peer, cid, request};

struct Stream {
    calls: mpsc::Sender<PinStreamCall>,
    replies: Streaming<PinStreamReply>,
}

impl Stream {
    async fn open(peer: &Peer) -> Stream {
        let (calls, queued) = mpsc::channel(1);
        let replies = peer.pin_stream().open(ReceiverStream::new(queued)).await.unwrap().into_inner();
        Stream { calls, replies }
    }

    async fn pin(&self, number: u64, request: types::PinRequest) {
        let call = PinCall { request: Some(request), request_key: Vec::new() };
        self.calls.send(PinStreamCall { number, call: Some(call) }).await.unwrap();
    }

    /// Returns the number of the next reply and the CID of its pin, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<(u64, Result<Vec<u8>, Code>)> {
        let reply = tokio::time::timeout(DEADLINE, self.replies.message()).await.expect("a reply in time").unwrap()?;
        let result = match reply.result.unwrap() {
            pin_stream_reply::Result::Reply(reply) => Ok(reply.pin.unwrap().cid),
            pin_stream_reply::Result::Failure(failure) => Err(Error::from(failure).code),
        };
        Some((reply.number, result))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_has_its_own_result_and_the_stream_ends_when_the_peer_stops() {
    let (_cluster, mut peers) = Cluster::started(1).await;
    let mut stream = Stream::open(&peers[0]).await;
    let mut expected = BTreeMap::from([(0, Err(Code::InvalidArgument))]);
    stream.pin(0, types::PinRequest { cid: vec![0xff], ..request(0) }).await;
    for number in 1..50 {
        stream.pin(number.into(), request(number)).await;
        expected.insert(number.into(), Ok(cid(number)));
    }
    let mut results = BTreeMap::new();
    while results.len() < expected.len() {
        results.extend([stream.next().await.unwrap()]);
    }
    assert_eq!(results, expected);

    peers[0].stop().await.unwrap();
    assert_eq!(stream.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_cancelled_while_there_is_no_leader_is_not_carried_out() {
    let wait_for_leader = ("consensus.raft.wait_for_leader_timeout", json!("60s"));
    let (_cluster, mut peers) = Cluster::started_with(2, &[wait_for_leader]).await;
    let leader = crate::harness::leader(&peers).await;
    let follower = 1 - leader;
    peers[leader].stop().await.unwrap();
    let is_unready = || async { peers[follower].status().await.is_some_and(|status| !status.ready) };
    eventually("the leader is lost", is_unready).await;

    let mut stream = Stream::open(&peers[follower]).await;
    stream.pin(1, request(1)).await;
    // An invalid request is answered at once. Its reply shows that the messages before it were read.
    stream.pin(2, types::PinRequest::default()).await;
    assert_eq!(stream.next().await, Some((2, Err(Code::InvalidArgument))));
    stream.calls.send(PinStreamCall { number: 1, call: None }).await.unwrap();
    stream.pin(3, types::PinRequest::default()).await;
    assert_eq!(stream.next().await, Some((3, Err(Code::InvalidArgument))));

    peers[leader].start(&[]).await;
    stream.pin(4, request(4)).await;
    assert_eq!(stream.next().await, Some((4, Ok(cid(4)))));
    let read = GetCall { cid: cid(1), consistency: Consistency::Linearizable.into(), min_index: 0 };
    assert_eq!(peers[follower].pins().get(read).await.unwrap().into_inner().pin, None);
}
