//! Runs garbage collection on the IPFS nodes of all members in parallel. There is no timeout here: each connector
//! limits the time for its own node.

use std::collections::HashMap;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use pinfold_common::formats::json::{GcKeyJson, GlobalRepoGcJson, RepoGcJson};
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::rpc::channel::explain_call;
use pinfold_common::{Error, Result, ids};
use pinfold_proto::api;
use pinfold_proto::connector::{GcCall, GcReply};

use super::{Scope, members};
use crate::cluster::Cluster;

/// Maximum number of removed blocks that the JSON result lists for all peers together.
const MAX_KEYS: usize = 500_000;

/// A message, and the error if the garbage collection of a peer failed.
type Event = (api::CollectGarbageReply, Option<Error>);

/// Streams the blocks that the IPFS nodes remove. The last message of each peer has `end` set.
pub fn gc_stream(cluster: &Cluster, scope: Scope) -> BoxStream<'static, api::CollectGarbageReply> {
    events(cluster, scope).map(|(reply, _)| reply).boxed()
}

/// Returns all removed blocks when garbage collection is complete. With [`Scope::AllPeers`], the result contains the
/// errors of peers. With [`Scope::Local`], an error makes the request fail.
pub async fn gc(cluster: &Cluster, scope: Scope) -> Result<GlobalRepoGcJson> {
    let mut parts: HashMap<Vec<u8>, RepoGcJson> = HashMap::new();
    let mut unused_keys = MAX_KEYS;
    let mut events = events(cluster, scope);
    while let Some((reply, error)) = events.next().await {
        if let (Scope::Local, Some(error)) = (scope, error) {
            return Err(error);
        }
        let part = match parts.get_mut(&reply.peer) {
            Some(part) => part,
            None => {
                let peer = ids::peer_from_bytes(&reply.peer)?.to_string();
                let part =
                    RepoGcJson { peer, peername: reply.peername.clone(), keys: Vec::new(), error: String::new() };
                parts.entry(reply.peer.clone()).or_insert(part)
            }
        };
        add(part, &reply, &mut unused_keys)?;
    }
    Ok(GlobalRepoGcJson { peer_map: parts.into_values().map(|part| (part.peer.clone(), part)).collect() })
}

/// Adds a message to the result of its peer. `unused_keys` is the number of blocks that can still be listed.
fn add(part: &mut RepoGcJson, reply: &api::CollectGarbageReply, unused_keys: &mut usize) -> Result<()> {
    let removed = reply.removed.iter().map(|cid| -> Result<GcKeyJson> {
        let key = ids::cid_from_bytes(cid)?.to_string();
        Ok(GcKeyJson { key: Some(key), error: String::new() })
    });
    let failed = reply.errors.iter().map(|error| Ok(GcKeyJson { key: None, error: error.clone() }));
    for key in removed.chain(failed) {
        if *unused_keys == 0 {
            part.error = format!("some removed blocks are missing here, because a response lists at most {MAX_KEYS}");
            break;
        }
        *unused_keys -= 1;
        part.keys.push(key?);
    }
    if !reply.error.is_empty() {
        part.error.clone_from(&reply.error);
    }
    Ok(())
}

fn events(cluster: &Cluster, scope: Scope) -> BoxStream<'static, Event> {
    let peers = members(&cluster.view(), cluster.own, scope);
    stream::select_all(peers.into_iter().map(|peer| collect(cluster, peer))).boxed()
}

fn collect(cluster: &Cluster, peer: PeerInfo) -> BoxStream<'static, Event> {
    let mut tracker = cluster.streams().tracker(&peer);
    let empty = api::CollectGarbageReply {
        peer: peer.peer_id.to_bytes(),
        peername: peer.name,
        ..api::CollectGarbageReply::default()
    };
    let failed = |status| explain_call("collect garbage", status);
    let opened = async move {
        let chunks: BoxStream<'static, Result<GcReply>> = match tracker.gc(GcCall {}).await {
            Ok(reply) => reply.into_inner().map(move |chunk| chunk.map_err(failed)).boxed(),
            Err(status) => stream::iter([Err(failed(status))]).boxed(),
        };
        // The stream always ends with an extra message that has `end` set, even after an error.
        stream::unfold(Some((chunks, empty)), |running| async move {
            let (mut chunks, empty) = running?;
            match chunks.next().await {
                Some(Ok(chunk)) => Some(((message(&empty, chunk), None), Some((chunks, empty)))),
                Some(Err(error)) => {
                    let last = api::CollectGarbageReply { end: true, error: error.message.clone(), ..empty };
                    Some(((last, Some(error)), None))
                }
                None => Some(((api::CollectGarbageReply { end: true, ..empty }, None), None)),
            }
        })
    };
    stream::once(opened).flatten().boxed()
}

fn message(empty: &api::CollectGarbageReply, chunk: GcReply) -> api::CollectGarbageReply {
    let mut reply = api::CollectGarbageReply { note: chunk.note, ..empty.clone() };
    for key in chunk.keys {
        if key.cid.is_empty() {
            reply.errors.push(key.error);
        } else {
            reply.removed.push(key.cid);
        }
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_peers_share_the_limit_for_listed_blocks() {
        let reply = api::CollectGarbageReply { errors: vec!["damaged".to_owned(); 2], ..Default::default() };
        let empty = RepoGcJson { peer: String::new(), peername: String::new(), keys: Vec::new(), error: String::new() };
        let (mut first, mut second) = (empty.clone(), empty);
        let mut unused_keys = 3;
        add(&mut first, &reply, &mut unused_keys).unwrap();
        add(&mut second, &reply, &mut unused_keys).unwrap();
        assert_eq!((first.keys.len(), second.keys.len()), (2, 1));
        assert!(first.error.is_empty() && second.error.contains("missing"), "{first:?} {second:?}");
    }
}
