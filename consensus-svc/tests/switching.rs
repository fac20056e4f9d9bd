//! Tests that a peer gives up its cluster for another one only if that cluster is really empty. A state can look empty
//! because it lacks the newest log entries.

use std::time::Duration;

use pinfold_common::machine::member::Member;
use pinfold_proto::consensus::{AddPeerCall, PinCall};
use pinfold_test_support::wait::{eventually, progress};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _};

use crate::harness::slow_line::{lengthen_log, slow_peer};
use crate::harness::{Cluster, Peer, pin_only_at, request};

async fn peer_alone(cluster: &Cluster) -> Peer {
    let mut peer = cluster.peer().await;
    peer.start(&[]).await;
    until_founded(&peer).await;
    peer
}

async fn until_founded(peer: &Peer) {
    eventually("it has a cluster", || async {
        let status = peer.status().await.filter(|status| status.ready);
        status.and_then(|status| status.peerset).is_some_and(|peerset| !peerset.peers.is_empty())
    })
    .await;
}

fn invitation(peer: &Peer) -> AddPeerCall {
    AddPeerCall { peer_id: peer.id(), address: peer.multiaddress() }
}

fn has_moved_its_state_aside(peer: &Peer) -> bool {
    peer.path().join("raft.old.0").exists()
}

/// Whether the cluster of this peer has ever admitted another one.
async fn has_admitted_a_peer(peer: &Peer) -> bool {
    let peerset = peer.status().await.unwrap().peerset.unwrap();
    peerset.peers.len() + peerset.removed.len() > 1
}

/// After the first entries, the state of a new member has one peer and no pins, like an empty cluster of its own.
// guarantees: F6, F12
#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_that_catches_up_does_not_join_again() {
    let cluster = Cluster::new();
    let mut founder = peer_alone(&cluster).await;
    lengthen_log(&mut founder).await;
    let mut joiner = slow_peer(&cluster).await;
    joiner.start(&[founder.multiaddress()]).await;
    eventually("it is ready, or has given up its log", || async {
        has_moved_its_state_aside(&joiner) || joiner.status().await.is_some_and(|status| status.ready)
    })
    .await;
    assert!(!has_moved_its_state_aside(&joiner));
    assert!(founder.status().await.unwrap().peerset.unwrap().removed.is_empty());
}

// guarantees: F11
#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_that_catches_up_refuses_the_invitation_of_another_cluster() {
    let cluster = Cluster::new();
    let mut founder = peer_alone(&cluster).await;
    lengthen_log(&mut founder).await;
    let other = peer_alone(&cluster).await;
    let mut joiner = slow_peer(&cluster).await;
    // The invitation makes the peer a member without `--bootstrap`.
    joiner.start(&[]).await;
    until_founded(&joiner).await;
    founder.peers().add(invitation(&joiner)).await.unwrap();
    let joined = founder.status().await.unwrap().cluster_id;
    eventually("it has switched", || async { joiner.status().await.is_some_and(|status| status.cluster_id == joined) })
        .await;

    eventually("it is ready", || async {
        other.peers().add(invitation(&joiner)).await.unwrap_err();
        joiner.status().await.is_some_and(|status| status.ready)
    })
    .await;
    assert!(!has_admitted_a_peer(&other).await);
}

/// The old membership stays with the old data, and the new one is saved together with the new, empty log.
#[tokio::test(flavor = "multi_thread")]
async fn a_switch_replaces_the_data_and_the_membership_together() {
    let cluster = Cluster::new();
    let (inviter, invited) = tokio::join!(peer_alone(&cluster), peer_alone(&cluster));
    let before = Member::load(invited.path()).unwrap().unwrap();
    inviter.peers().add(invitation(&invited)).await.unwrap();
    eventually("it has switched", || async {
        invited.status().await.is_some_and(|status| status.ready && status.cluster_id != before.cluster_id)
    })
    .await;
    assert_eq!(Member::load(&invited.path().join("raft.old.0")).unwrap(), Some(before));
}

/// After a power cut, the last pin may be only in the log. The peer applies it when it has elected itself.
// guarantees: F6
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_whose_only_pin_is_not_applied_yet_keeps_its_cluster() {
    let (cluster, others) = Cluster::started(1).await;
    let mut rich = peer_alone(&cluster).await;
    rich.stop().await.unwrap();
    let state = rich.path().join("raft/state.db");
    let without_pin = std::fs::read(&state).unwrap();
    rich.start(&[]).await;
    rich.ready().await;
    pin_only_at(&rich, 1, &rich).await;
    rich.stop().await.unwrap();
    std::fs::write(&state, without_pin).unwrap();
    let mut log = SqliteConnectOptions::new().filename(rich.path().join("raft/log.db")).connect().await.unwrap();
    let forgotten = sqlx::query("DELETE FROM facts WHERE name = 'committed'").execute(&mut log).await.unwrap();
    assert_eq!(forgotten.rows_affected(), 1);
    log.close().await.unwrap();

    rich.start(&[others[0].multiaddress()]).await;
    rich.ready().await;
    assert_eq!(rich.status().await.unwrap().pins, 1);
    pin_only_at(&others[0], 2, &others[0]).await;
    assert!(!has_admitted_a_peer(&others[0]).await);
}

/// Sends a pin at different moments of the switch. It may be refused, but must not be acknowledged and then given up.
// guarantees: F6
#[tokio::test(flavor = "multi_thread")]
async fn a_pin_that_is_acknowledged_during_the_switch_ends_it() {
    for pause_ms in 0..20 {
        let cluster = Cluster::new();
        let (inviter, invited) = tokio::join!(peer_alone(&cluster), peer_alone(&cluster));
        let own_cluster = invited.status().await.unwrap().cluster_id;
        let pinning = async {
            tokio::time::sleep(Duration::from_millis(2 * pause_ms)).await;
            let mut everywhere = request(1);
            let options = everywhere.options.as_mut().unwrap();
            (options.replication_factor_min, options.replication_factor_max) = (-1, -1);
            invited.pins().pin(PinCall { request: Some(everywhere), request_key: Vec::new() }).await
        };
        let mut asked = inviter.peers();
        let (_, pinned) = tokio::join!(asked.add(invitation(&invited)), pinning);
        if pinned.is_err() {
            continue;
        }
        // The pin belongs to the other cluster if it arrived after the switch.
        eventually("the switch is complete or revoked, and the pin exists", || async {
            let (Some(inviter), Some(invited)) = (inviter.status().await, invited.status().await) else { return false };
            let is_settled = invited.cluster_id != own_cluster || progress(inviter.peerset.unwrap().peers.len()) == 1;
            is_settled && invited.ready && progress(invited.pins) == 1
        })
        .await;
    }
}
