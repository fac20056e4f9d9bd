//! Lets all holders of a pin verify and repair their copies in parallel. There is no timeout here, because a large copy
//! takes hours: each connector limits the time for each block.

use futures::stream::{self, BoxStream, StreamExt as _};
use tonic::Streaming;

use pinfold_common::model::peerset::{PeerInfo, PeerState};
use pinfold_common::rpc::channel::{call, explain_call};
use pinfold_common::{Error, Result};
use pinfold_proto::api::VerifyReply;
use pinfold_proto::connector::VerifyCall;
use pinfold_proto::types::{Pin, Verification};

use super::{Scope, is_holder, storing};
use crate::cluster::{Cluster, PEER_DEADLINE};

const WHAT: &str = "verify the copy";

/// Streams the progress and the results of all holders.
pub fn verify(cluster: &Cluster, pin: &Pin) -> BoxStream<'static, VerifyReply> {
    let mut peers = storing(&cluster.view(), cluster.own, Scope::AllPeers);
    peers.retain(|peer| is_holder(pin, &peer.peer_id.to_bytes()));
    stream::select_all(peers.into_iter().map(|peer| verify_copy(cluster, peer, pin))).boxed()
}

fn verify_copy(cluster: &Cluster, peer: PeerInfo, pin: &Pin) -> BoxStream<'static, VerifyReply> {
    let mut holdings = cluster.streams().holdings(&peer);
    let request = VerifyCall { cid: pin.cid.clone(), min_index: pin.revision };
    let is_away = peer.state == PeerState::Away;
    let opened = async move {
        let opened = if is_away {
            Err(Error::unavailable("the peer is away"))
        } else {
            call(WHAT, PEER_DEADLINE, holdings.verify(request)).await
        };
        match opened {
            Ok(messages) => until_result(messages),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    };
    let empty = VerifyReply { peer: peer.peer_id.to_bytes(), peername: peer.name, ..VerifyReply::default() };
    let replies = stream::once(opened).flatten().map(move |message| match message {
        Ok(verification) => VerifyReply { verification: Some(verification), ..empty.clone() },
        Err(error) => VerifyReply { error: error.message, ..empty.clone() },
    });
    replies.boxed()
}

/// The stream always ends with a result or with an error.
fn until_result(messages: Streaming<Verification>) -> BoxStream<'static, Result<Verification>> {
    let next = |messages: Option<Streaming<Verification>>| async move {
        let mut messages = messages?;
        Some(match messages.message().await {
            Ok(Some(message)) if !message.done => (Ok(message), Some(messages)),
            Ok(Some(result)) => (Ok(result), None),
            Ok(None) => (Err(Error::unavailable(format!("{WHAT}: the peer stopped before the end"))), None),
            Err(status) => (Err(explain_call(WHAT, status)), None),
        })
    };
    stream::unfold(Some(messages), next).boxed()
}
