//! Tests how the secret of a running cluster is changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pinfold_common::security::tls::ClusterSecret;
use pinfold_common::{Code, Error};
use pinfold_proto::consensus::JoinCall;
use pinfold_proto::types::rotate_secret_reply::Phase;
use pinfold_proto::types::{RotateSecretCall, RotateSecretReply};
use pinfold_test_support::wait::eventually;
use serde_json::{Value, json};

use crate::harness::{Cluster, Peer, leader, pin};

/// Starts peers whose configuration is also on disk.
async fn started(count: usize) -> (Cluster, Vec<Peer>) {
    let (cluster, peers) = Cluster::started(count).await;
    peers.iter().for_each(Peer::write_folder);
    (cluster, peers)
}

async fn rotate(peer: &Peer, start: bool) -> Result<RotateSecretReply, Error> {
    Ok(peer.secret().rotate(RotateSecretCall { start }).await?.into_inner())
}

async fn reaches(peer: &Peer, phase: Phase) {
    eventually(&format!("the change is {phase:?}"), || async {
        rotate(peer, false).await.is_ok_and(|reply| reply.phase() == phase)
    })
    .await;
}

fn secret_on_disk(peer: &Peer) -> String {
    let text = std::fs::read(peer.path().join("service.json")).unwrap();
    serde_json::from_slice::<Value>(&text).unwrap()["cluster"]["secret"].as_str().unwrap().to_owned()
}

/// Restarts the peer with the secret from its `service.json`.
async fn restart(peer: &mut Peer) {
    let secret = secret_on_disk(peer);
    peer.set("cluster.secret", json!(secret));
    peer.start(&[]).await;
}

/// No request fails while the secret is being changed. Afterwards, members can still restart, but a new peer can join
/// only with the new secret.
// guarantees: F27
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_secret_changes_while_the_cluster_accepts_pins() {
    let (mut cluster, mut peers) = started(3).await;
    let follower = (leader(&peers).await + 1) % 3;
    let is_complete = Arc::new(AtomicBool::new(false));
    let pinning = async {
        for number in 1.. {
            if is_complete.load(Ordering::Acquire) {
                return;
            }
            pin(&peers[number as usize % 3], number).await.unwrap();
        }
    };
    let changing = async {
        rotate(&peers[follower], true).await.unwrap();
        reaches(&peers[follower], Phase::Complete).await;
        is_complete.store(true, Ordering::Release);
    };
    tokio::join!(pinning, changing);

    let secret = secret_on_disk(&peers[0]);
    assert!(secret != cluster.secret.to_hex() && peers.iter().all(|peer| secret_on_disk(peer) == secret));
    let mut outdated = cluster.peer().await;
    for peer in &peers {
        let refused = outdated.membership_of(peer).join(JoinCall::default()).await.unwrap_err();
        assert_eq!(pinfold_common::rpc::channel::explain(refused).code, Code::Unauthenticated);
    }
    outdated.start(&[peers[0].multiaddress()]).await;
    eventually("it names the reason", || async {
        outdated.status().await.is_some_and(|status| status.not_ready_reason.contains("a different cluster secret"))
    })
    .await;
    cluster.secret = ClusterSecret::parse(&secret).unwrap();
    let mut joiner = cluster.peer().await;
    joiner.start(&[peers[0].multiaddress()]).await;
    joiner.ready().await;
    for peer in &mut peers {
        peer.stop().await.unwrap();
        restart(peer).await;
        peer.ready().await;
    }
}

/// Both secrets are accepted until an offline peer has received the new one. If the leader fails, the next one
/// continues the change, even if only the failed leader had the new secret.
// guarantees: F27
#[tokio::test(flavor = "multi_thread")]
async fn an_offline_peer_or_a_lost_leader_delays_the_change_but_does_not_stop_it() {
    let (cluster, mut peers) = started(3).await;
    let first = leader(&peers).await;
    let [second, offline] = [1, 2].map(|step| (first + step) % 3);
    peers[offline].stop().await.unwrap();
    rotate(&peers[first], true).await.unwrap();
    eventually("the delay is reported", || async {
        let reply = rotate(&peers[second], false).await;
        reply.is_ok_and(|reply| reply.delays.iter().map(|delay| &delay.peer_id).eq([&peers[offline].id()]))
    })
    .await;
    assert_eq!(rotate(&peers[second], false).await.unwrap().phase(), Phase::Distributing);
    pin(&peers[second], 1).await.unwrap();
    let mut joiner = cluster.peer().await;
    joiner.start(&[peers[first].multiaddress()]).await;
    eventually("no peer is admitted", || async {
        joiner.status().await.is_some_and(|status| status.not_ready_reason.contains("ctl secret rotate"))
    })
    .await;
    joiner.stop().await.unwrap();

    peers[first].stop().await.unwrap();
    std::fs::remove_file(peers[second].path().join("secrets.json")).unwrap();
    restart(&mut peers[offline]).await;
    peers[second].ready().await;
    peers[offline].ready().await;
    restart(&mut peers[first]).await;
    reaches(&peers[second], Phase::Complete).await;
    assert!(peers.iter().all(|peer| secret_on_disk(peer) == secret_on_disk(&peers[0])));
    assert_ne!(secret_on_disk(&peers[0]), cluster.secret.to_hex());
}

// guarantees: F27
#[tokio::test(flavor = "multi_thread")]
async fn nothing_changes_if_a_peer_cannot_write_the_new_secret() {
    let (cluster, peers) = Cluster::started(2).await;
    let first = leader(&peers).await;
    peers[first].write_folder();
    let refused = rotate(&peers[first], true).await.unwrap_err();
    assert_eq!(refused.code, Code::Rejected);
    assert!(refused.message.contains(&peers[1 - first].identity.peer_id.to_string()), "{refused}");
    assert_eq!(rotate(&peers[first], false).await.unwrap().phase(), Phase::Unspecified);
    assert_eq!(secret_on_disk(&peers[first]), cluster.secret.to_hex());
}
